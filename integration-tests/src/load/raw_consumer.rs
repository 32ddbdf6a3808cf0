//! A raw-protocol consumer that holds messages and reports which attachment holds each (G6).
//!
//! The bundled client cannot serve here: it reattaches silently, and drops a connection that
//! exceeds the prefetch, which would hide violations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bellwether_protocol::client::{
    AttachConsumerWith, BrokerFrame, Claim, ClientFrame, ConsumerAttached, ConsumerTerms, Deliver,
    Request, Response, Settle, Settlement,
};
use bellwether_protocol::error::{self, ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, OffsetRange, QueueId, RequestId};
use bellwether_protocol::names::QueueName;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::consume::{Choice, ConsumerSpec};
use crate::checker::{
    Answer, Attachment, DetachReason, MessageId, Moment, Outcome, QueueIndex, Recipient, Settling,
    Terms,
};
use crate::driver::Driver;
use crate::recorder::Recorder;
use crate::stamp;
use crate::wire::Wire;

/// The handle of the only consumer on the connection.
const HANDLE: ConsumerHandle = ConsumerHandle(1);
/// The prefetch of a consumer that pulls, which is more than it ever holds.
const PULLED_MAX: u32 = 65_535;
/// The time between two settles, in milliseconds. It is long enough for a faulty leader to deliver
/// the held messages to another consumer.
const HOLDS_MS: std::ops::RangeInclusive<u64> = 10..=200;
/// The retry delay after a failed attach. A new leader waits at most 2 s for claims.
const RETRY_DELAY: Duration = Duration::from_millis(30);
/// Like any client, it leaves a broker that has frozen. A shorter pause ends while it is attached.
const SILENCE_MAX: Duration = Duration::from_secs(8);

pub(super) async fn run(
    driver: Driver,
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    name: &str,
    spec: ConsumerSpec,
    stop: CancellationToken,
) -> Result<()> {
    let mut raw_consumer = RawConsumer {
        random: StdRng::seed_from_u64(spec.seed),
        name: QueueName::new(name)?,
        driver,
        recorder,
        queue,
        spec,
        unsettled: BTreeMap::new(),
        sent: BTreeMap::new(),
        last: None,
    };
    while !stop.is_cancelled() {
        let attached = tokio::select! {
            attached = timeout(SILENCE_MAX, raw_consumer.attach()) => attached.unwrap_or_else(|late| Err(late.into())),
            () = stop.cancelled() => break,
        };
        match attached {
            Ok(session) => raw_consumer.serve(session, &stop).await,
            Err(why) => {
                raw_consumer
                    .recorder
                    .note(&format!("a raw consumer of {name} could not attach: {why:#}"));
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    raw_consumer.forget("the consumer left");
    Ok(())
}

struct RawConsumer {
    driver: Driver,
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    name: QueueName,
    spec: ConsumerSpec,
    random: StdRng,
    /// Held, unsettled messages by offset.
    unsettled: BTreeMap<u64, MessageId>,
    /// Unanswered settles by number.
    sent: BTreeMap<u64, Sent>,
    /// The queue id and epoch of the last attachment.
    last: Option<(QueueId, Epoch)>,
}

struct Sent {
    at: Moment,
    settling: Settling,
    messages: Vec<(u64, MessageId)>,
}

/// An attachment and its connection.
struct Session {
    wire: Wire,
    at: Attachment,
    epoch: Epoch,
    settles: u64,
    /// The `TakenBack` frames read. Without this count, a late settle could apply to a redelivery.
    take_backs: u64,
    /// Whether a pull is in progress.
    pulls: bool,
    /// The unanswered time check, and when it was sent.
    time_check: Option<(RequestId, Duration)>,
    /// When the last answered time check was sent. The broker writes every later frame after that.
    written_after: Duration,
}

impl RawConsumer {
    /// Attaches to the leader, usually with a claim of the messages still held.
    async fn attach(&mut self) -> Result<Session> {
        let address = self.driver.leader_address(self.name.as_str()).await?;
        let mut wire = Wire::connect(&address).await?;
        // Never claim with an ack timeout, because the checker would not know when it started.
        if self.spec.pulls_within.is_some() || self.random.random_bool(0.3) {
            self.forget("the consumer did not claim it");
        }
        let (response, before) = wire.request(self.request()).await?;
        let Response::ConsumerAttached(answer) = response else {
            bail!("an attach was answered with {response:?}");
        };
        if self.last.is_some_and(|(queue, epoch)| queue == answer.queue && epoch > answer.epoch) {
            bail!("{address} led in epoch {}, and does not know that it was deposed", answer.epoch);
        }
        let terms = match self.spec.pulls_within {
            Some(within) => Terms::Pulls { within },
            None => Terms::Pushed { prefetch: self.spec.prefetch },
        };
        let at = self.recorder.attached(self.queue, answer.epoch.0, terms);
        let mut session = Session {
            wire,
            at,
            epoch: answer.epoch,
            settles: 0,
            take_backs: 0,
            pulls: false,
            time_check: None,
            written_after: Duration::ZERO,
        };
        self.apply_claim_result(&session, &answer);
        for frame in before {
            if let Err(why) = self.handle_frame(&mut session, frame) {
                self.recorder.detached(at, DetachReason::Lost, &why);
                bail!(why);
            }
        }
        Ok(session)
    }

    fn request(&self) -> Request {
        let (consumer, queue, claim) = (HANDLE, self.name.clone(), self.claim());
        let (prefetch_bytes, priority) = (0, 0);
        let Some(within) = self.spec.pulls_within else {
            let prefetch = self.spec.prefetch;
            return Request::AttachConsumer {
                consumer,
                queue,
                prefetch,
                prefetch_bytes,
                claim,
                priority,
            };
        };
        let ack_timeout_ms = u32::try_from(within.as_millis()).unwrap_or(u32::MAX);
        let terms = ConsumerTerms { pulls: true, ack_timeout_ms, moves: false };
        Request::AttachConsumerWith(AttachConsumerWith {
            consumer,
            queue,
            prefetch: PULLED_MAX,
            prefetch_bytes,
            claim,
            priority,
            terms,
        })
    }

    /// Claims held messages and those with an unanswered ack or reject. Requeued messages are left
    /// out, because any consumer may have them.
    fn claim(&self) -> Option<Claim> {
        let (queue, epoch) = self.last?;
        let settled = self.sent.values().filter(|sent| sent.settling == Settling::Final);
        let settled = settled.flat_map(|sent| sent.messages.iter().map(|(offset, _)| *offset));
        let ranges = ranges(self.unsettled.keys().copied().chain(settled).collect());
        (!ranges.is_empty()).then_some(Claim { queue, epoch, ranges })
    }

    /// Applies the leader's answer to the claim: which messages are still held and which are
    /// settled. The rest are released.
    fn apply_claim_result(&mut self, session: &Session, answer: &ConsumerAttached) {
        let within = |ranges: &[OffsetRange], offset: u64| {
            ranges.iter().any(|range| (range.first.0..range.end.0).contains(&offset))
        };
        let (mut done, mut unknown) = (Vec::new(), Vec::new());
        let sent = std::mem::take(&mut self.sent).into_values();
        for (offset, message) in
            sent.filter(|sent| sent.settling == Settling::Final).flat_map(|sent| sent.messages)
        {
            if within(&answer.held, offset) {
                // The settle did not happen, so the consumer settles the message again.
                self.unsettled.insert(offset, message);
            } else if within(&answer.settled, offset) {
                done.push(message);
            } else {
                unknown.push(message);
            }
        }
        let epoch = answer.epoch.0;
        self.recorder.settled(
            self.queue,
            &done,
            epoch,
            Outcome::Done,
            "reported by the next leader",
        );
        self.recorder.settled(self.queue, &unknown, epoch, Outcome::Unknown, "its leader was lost");
        self.unsettled.retain(|offset, _| within(&answer.held, *offset));
        for (offset, message) in &self.unsettled {
            self.recorder.claimed(session.at, *message, *offset);
        }
        self.last = Some((answer.queue, answer.epoch));
    }

    /// Releases all held messages, and records unanswered settles as unknown.
    fn forget(&mut self, why: &str) {
        self.unsettled.clear();
        let epoch = self.last.map_or(0, |(_, epoch)| epoch.0);
        for sent in std::mem::take(&mut self.sent).into_values() {
            if sent.settling == Settling::Final {
                let messages = messages(&sent);
                self.recorder.settled(self.queue, &messages, epoch, Outcome::Unknown, why);
            }
        }
    }

    /// Consumes until the consumer leaves, loses its leader or is stopped.
    async fn serve(&mut self, mut session: Session, stop: &CancellationToken) {
        let stays = match self.spec.leaves_after {
            0 => u64::MAX,
            about => self.random.random_range(about / 2..=about * 2),
        };
        let mut taken = 0;
        let mut settle_at = Instant::now();
        let (reason, why) = loop {
            if taken >= stays {
                break (DetachReason::Left, "the consumer leaves".to_owned());
            }
            let lost = tokio::select! {
                frame = session.wire.frame() => match frame {
                    Ok(Some(frame)) => self.handle_frame(&mut session, frame).map(|got| taken += got),
                    Ok(None) => Err("the broker closed the connection".to_owned()),
                    Err(error) => Err(format!("{error:#}")),
                },
                () = tokio::time::sleep_until(settle_at) => {
                    let holds = self.random.random_range(HOLDS_MS);
                    settle_at = Instant::now() + Duration::from_millis(holds);
                    self.pull_and_settle(&mut session).await.map_err(|error| format!("{error:#}"))
                }
                () = stop.cancelled() => break (DetachReason::Left, "the load stops".to_owned()),
            };
            if let Err(why) = lost {
                break (DetachReason::Lost, why);
            }
        };
        // Record this before the connection closes, because the leader may redeliver from then on.
        self.recorder.detached(session.at, reason, &why);
    }

    async fn pull_and_settle(&mut self, session: &mut Session) -> Result<()> {
        if self.spec.pulls_within.is_some() && !session.pulls {
            session.pulls = true;
            self.recorder.asks(session.at, self.spec.prefetch);
            let messages = self.spec.prefetch;
            session.wire.begin(Request::Pull { consumer: HANDLE, messages, waits: true }).await?;
        }
        if let Some((_, sent_at)) = session.time_check {
            ensure!(self.recorder.elapsed() < sent_at + SILENCE_MAX, "the broker is silent");
        } else {
            // Any request that the broker answers at once would do.
            let sent_at = self.recorder.elapsed();
            let id = session.wire.begin(Request::CountObjects).await?;
            session.time_check = Some((id, sent_at));
        }
        self.settle_some(session).await
    }

    /// Handles a frame. Returns the number of messages in it, or why the attachment ended.
    fn handle_frame(&mut self, session: &mut Session, frame: BrokerFrame) -> Result<u64, String> {
        if let BrokerFrame::Response { id, .. } | BrokerFrame::Failure { id, .. } = &frame
            && let Some((_, sent_at)) = session.time_check.take_if(|(asked, _)| asked == id)
        {
            session.written_after = sent_at;
            return Ok(0);
        }
        match frame {
            BrokerFrame::Deliver(deliver) => return Ok(self.take(session, deliver)),
            BrokerFrame::Settled { up_to, .. } => {
                let later = self.sent.split_off(&(up_to + 1));
                for sent in std::mem::replace(&mut self.sent, later).into_values() {
                    self.answered(session, &sent, Answer::Done, Outcome::Done, "");
                }
            }
            BrokerFrame::SettleFailed { number, error, .. } => {
                if let Some(sent) = self.sent.remove(&number) {
                    let outcome = match error.outcome {
                        error::Outcome::NotDone => Outcome::NotDone,
                        error::Outcome::Unknown => Outcome::Unknown,
                    };
                    let answer = Answer::of(outcome, error.code == ErrorCode::Stale);
                    self.answered(session, &sent, answer, outcome, &error.message);
                    // A settle is atomic, so messages that are still held need another one. With an
                    // ack timeout, the leader requeues them anyway.
                    if answer == Answer::Stale && self.spec.pulls_within.is_none() {
                        self.unsettled.extend(sent.messages);
                    }
                }
            }
            BrokerFrame::TakenBack { ranges, .. } => {
                session.take_backs += 1;
                for offset in ranges.iter().flat_map(|range| range.first.0..range.end.0) {
                    self.unsettled.remove(&offset);
                }
            }
            BrokerFrame::Response { response: Response::Pulled { total, .. }, .. } => {
                session.pulls = false;
                self.recorder.pulled(session.at, total);
            }
            BrokerFrame::Failure { error, .. } => return Err(error.message),
            BrokerFrame::ConsumerClosed { error: ErrorBody { message, .. }, .. } => {
                return Err(message);
            }
            _ => {}
        }
        Ok(0)
    }

    fn take(&mut self, session: &Session, deliver: Deliver) -> u64 {
        self.recorder.delivery_written(session.at, deliver.epoch.0, session.written_after);
        let mut taken = 0;
        for run in deliver.runs {
            for (offset, body) in (run.first.0..).zip(run.messages.iter().map(|one| one.body)) {
                let (message, to) = (stamp::read(&body), Recipient::Exact(session.at));
                let (epoch, marks) = (deliver.epoch.0, (run.redelivered, run.returns));
                self.recorder.delivered(self.queue, to, message.clone(), offset, epoch, marks);
                // An invalid body is a violation, and is never settled.
                self.unsettled.extend(message.ok().map(|message| (offset, message)));
                taken += 1;
            }
        }
        taken
    }

    fn answered(
        &self,
        session: &Session,
        sent: &Sent,
        answer: Answer,
        outcome: Outcome,
        why: &str,
    ) {
        self.recorder.answered(session.at, sent.at, &sent.messages, answer);
        if sent.settling == Settling::Final {
            let epoch = session.epoch.0;
            self.recorder.settled(self.queue, &messages(sent), epoch, outcome, why);
        }
    }

    /// Settles a random subset of the held messages, or sends a heartbeat if there are none.
    async fn settle_some(&mut self, session: &mut Session) -> Result<()> {
        if self.unsettled.is_empty() {
            return session.wire.send(ClientFrame::Heartbeat).await;
        }
        let mut chosen: Vec<u64> = self.unsettled.keys().copied().collect();
        chosen.shuffle(&mut self.random);
        chosen.truncate(self.random.random_range(1..=chosen.len()));
        let mut by_choice: BTreeMap<Choice, Vec<u64>> = BTreeMap::new();
        for offset in chosen {
            by_choice.entry(self.spec.choose(&mut self.random)).or_default().push(offset);
        }
        for (choice, offsets) in by_choice {
            let (settlement, settling) = match choice {
                Choice::Forget => {
                    self.unsettled.retain(|offset, _| !offsets.contains(offset));
                    continue;
                }
                Choice::Ack => (Settlement::Ack, Settling::Final),
                Choice::Reject => (Settlement::Reject, Settling::Final),
                Choice::Return => (Settlement::Return, Settling::Return),
            };
            let taken = offsets.iter().filter_map(|offset| self.unsettled.remove_entry(offset));
            let messages: Vec<_> = taken.collect();
            let at = self.recorder.settling(session.at, &messages, settling);
            session.settles += 1;
            self.sent.insert(session.settles, Sent { at, settling, messages });
            let settle = Settle {
                consumer: HANDLE,
                number: session.settles,
                epoch: session.epoch,
                settlement,
                ranges: ranges(offsets),
                to: None,
                take_backs: Some(session.take_backs),
                failure: None,
            };
            session.wire.send(ClientFrame::Settle(settle)).await?;
        }
        Ok(())
    }
}

fn messages(sent: &Sent) -> Vec<MessageId> {
    sent.messages.iter().map(|(_, message)| *message).collect()
}

/// Merges offsets into the fewest ascending ranges.
fn ranges(mut offsets: Vec<u64>) -> Vec<OffsetRange> {
    offsets.sort_unstable();
    offsets.dedup();
    let mut ranges: Vec<OffsetRange> = Vec::new();
    for offset in offsets {
        match ranges.last_mut() {
            Some(last) if last.end.0 == offset => last.end = Offset(offset + 1),
            _ => ranges.push(OffsetRange::new(Offset(offset), Offset(offset + 1))),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unordered_offsets_merge_into_ranges() {
        let found = ranges(vec![7, 3, 1, 2, 8, 3]);
        let expected = [(1, 4), (7, 9)];
        assert_eq!(
            found,
            expected.map(|(first, end)| OffsetRange::new(Offset(first), Offset(end)))
        );
        assert_eq!(ranges(Vec::new()), []);
    }
}

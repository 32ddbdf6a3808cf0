//! A native consumer. It acks most deliveries, requeues or rejects some, and can leave and
//! reattach.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::checker::{MessageId, Outcome, QueueIndex, Recipient};
use crate::driver::{Driver, Failure, Inbox, Parcel, Settling};
use crate::recorder::Recorder;
use crate::stamp;

/// The most settles that can await an answer.
const SETTLING_MAX: usize = 2_000;
/// The retry delay after a failed attach or a detach.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The timeout for sending a reply. The requester may be gone, or its broker frozen.
const REPLIES_WITHIN: Duration = Duration::from_secs(2);

/// A consumer's behaviour.
#[derive(Clone, Debug)]
pub struct ConsumerSpec {
    pub prefetch: u32,
    /// The ack timeout of a consumer that pulls `prefetch` messages at a time. With `None`, the
    /// broker pushes messages and there is no timeout.
    pub pulls_within: Option<Duration>,
    /// Deliveries requeued per thousand.
    pub returns_per_mille: u32,
    /// Deliveries rejected per thousand.
    pub rejects_per_mille: u32,
    /// Deliveries per thousand left unsettled until their ack timeout. Only for a consumer that
    /// pulls.
    pub hangs_per_mille: u32,
    /// Whether the deliveries are requests that the consumer replies to.
    pub replies: bool,
    /// After about this many deliveries, the consumer leaves without settling and reattaches. With
    /// 0, it stays.
    pub leaves_after: u64,
    /// Seeds the random choices above.
    pub seed: u64,
}

impl Default for ConsumerSpec {
    fn default() -> ConsumerSpec {
        ConsumerSpec {
            prefetch: 500,
            pulls_within: None,
            returns_per_mille: 0,
            rejects_per_mille: 0,
            hangs_per_mille: 0,
            replies: false,
            leaves_after: 0,
            seed: 1,
        }
    }
}

/// What the consumer does with a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Choice {
    Ack,
    Reject,
    Return,
    /// Leave it unsettled until its ack timeout.
    Forget,
}

impl ConsumerSpec {
    pub(super) fn choose(&self, random: &mut StdRng) -> Choice {
        let mut drawn = random.random_range(0..1_000);
        for (per_mille, choice) in [
            (self.returns_per_mille, Choice::Return),
            (self.rejects_per_mille, Choice::Reject),
            (self.hangs_per_mille, Choice::Forget),
        ] {
            if drawn < per_mille {
                return choice;
            }
            drawn -= per_mille;
        }
        Choice::Ack
    }
}

struct Settle {
    settling: Settling,
    message: MessageId,
    offset: u64,
    epoch: u64,
    choice: Choice,
}

pub(super) async fn run(
    driver: Driver,
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    name: &str,
    spec: ConsumerSpec,
    stop: CancellationToken,
) -> Result<()> {
    let (mut consumer, waiting) = Consumer::new(recorder, queue, spec);
    while !stop.is_cancelled() {
        let attached = tokio::select! {
            attached = attach(&driver, name, &consumer.spec) => attached,
            () = stop.cancelled() => break,
        };
        match attached {
            Ok(inbox) => consumer.serve(inbox, &stop).await?,
            Err(failure) => {
                consumer
                    .recorder
                    .note(&format!("a consumer of {name} could not attach: {}", failure.why));
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    drop(consumer);
    waiting.await?;
    Ok(())
}

/// Consumes from `inbox` until stopped or permanently detached.
pub(super) async fn serve(
    inbox: Inbox,
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    spec: ConsumerSpec,
    stop: CancellationToken,
) -> Result<()> {
    let (mut consumer, waiting) = Consumer::new(recorder, queue, spec);
    consumer.serve(inbox, &stop).await?;
    drop(consumer);
    waiting.await?;
    Ok(())
}

async fn attach(driver: &Driver, queue: &str, spec: &ConsumerSpec) -> Result<Inbox, Failure> {
    match spec.pulls_within {
        Some(time) => driver.puller(queue, spec.prefetch, time).await,
        None => driver.consumer(queue, spec.prefetch).await,
    }
}

struct Consumer {
    me: Recipient,
    random: StdRng,
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    spec: ConsumerSpec,
    settles: mpsc::Sender<Settle>,
    /// Deliveries deliberately left unsettled, with their arrival times.
    forgotten: VecDeque<(Instant, MessageId, Parcel)>,
}

impl Consumer {
    /// Also returns the task that records the outcomes of the consumer's settles.
    fn new(
        recorder: Arc<Recorder>,
        queue: QueueIndex,
        spec: ConsumerSpec,
    ) -> (Consumer, JoinHandle<()>) {
        let (settles, settled) = mpsc::channel(SETTLING_MAX);
        let waiting = tokio::spawn(record_settles(Arc::clone(&recorder), queue, settled));
        let me = recorder.consumer(queue, spec.prefetch, spec.pulls_within.is_some());
        let random = StdRng::seed_from_u64(spec.seed);
        let forgotten = VecDeque::new();
        (Consumer { me, random, recorder, queue, spec, settles, forgotten }, waiting)
    }

    /// Consumes until the consumer leaves, is detached or is stopped.
    async fn serve(&mut self, mut inbox: Inbox, stop: &CancellationToken) -> Result<()> {
        let stays = match self.spec.leaves_after {
            0 => u64::MAX,
            about => self.random.random_range(about / 2..=about * 2),
        };
        let mut taken = 0;
        while taken < stays {
            let parcel = tokio::select! {
                parcel = inbox.next() => parcel,
                () = stop.cancelled() => break,
            };
            let Some(parcel) = parcel else {
                self.recorder.note("a consumer was detached");
                tokio::time::sleep(RETRY_DELAY).await;
                return Ok(());
            };
            taken += 1;
            self.handle_delivery(parcel).await?;
        }
        self.forgotten.clear();
        // Closing requeues the prefetched messages that were not read.
        inbox.close().await;
        Ok(())
    }

    async fn handle_delivery(&mut self, parcel: Parcel) -> Result<()> {
        let (offset, epoch) = (parcel.offset(), parcel.epoch());
        let message = stamp::read_with_key(parcel.body(), parcel.routing_key());
        let marks = (parcel.redelivered(), parcel.returns());
        let told = message.clone();
        self.recorder.delivered(self.queue, self.me, told, offset, epoch, marks);
        let Ok(message) = message else {
            // The checker has recorded the invalid body, so remove the message from the queue.
            drop(parcel.reject());
            return Ok(());
        };
        match self.spec.choose(&mut self.random) {
            Choice::Forget => {
                self.recorder
                    .note(&format!("{message} @{offset} is left unsettled past its ack timeout"));
                self.forgotten.push_back((Instant::now(), message, parcel));
            }
            Choice::Ack if self.spec.replies => {
                // Later deliveries must not wait until the requester has the reply.
                tokio::spawn(reply(parcel, message, self.settles.clone()));
            }
            choice => self.settles.send(Settle::of(parcel, message, choice)).await?,
        }
        self.ack_overdue().await
    }

    /// Acks deliveries whose ack timeout has passed. The leader refuses the ack if another consumer
    /// now holds the message.
    async fn ack_overdue(&mut self) -> Result<()> {
        let Some(within) = self.spec.pulls_within else { return Ok(()) };
        while self.forgotten.front().is_some_and(|(since, ..)| since.elapsed() > within * 2) {
            if let Some((_, message, parcel)) = self.forgotten.pop_front() {
                self.settles.send(Settle::of(parcel, message, Choice::Ack)).await?;
            }
        }
        Ok(())
    }
}

impl Settle {
    fn of(parcel: Parcel, message: MessageId, choice: Choice) -> Settle {
        let (offset, epoch) = (parcel.offset(), parcel.epoch());
        let settling = match choice {
            Choice::Ack => parcel.ack(),
            Choice::Reject => parcel.reject(),
            Choice::Return | Choice::Forget => parcel.return_(),
        };
        Settle { settling, message, offset, epoch, choice }
    }
}

/// Echoes the request's body, then acks the request even if the requester is gone.
async fn reply(parcel: Parcel, message: MessageId, settles: mpsc::Sender<Settle>) {
    let body = parcel.body().clone();
    if let Ok(Err(failure)) = tokio::time::timeout(REPLIES_WITHIN, parcel.reply(body)).await {
        tracing::debug!(why = failure.why, "sending a reply failed");
    }
    // The channel closes only when the load has stopped.
    settles.send(Settle::of(parcel, message, Choice::Ack)).await.ok();
}

async fn record_settles(
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    mut settles: mpsc::Receiver<Settle>,
) {
    while let Some(Settle { mut settling, message, offset, epoch, choice }) = settles.recv().await {
        let answer = (&mut settling).await;
        // A later leader than the one that delivered may have confirmed the settle.
        let epoch = settling.epoch().unwrap_or(epoch);
        let (outcome, why) = match answer {
            Ok(()) => (Outcome::Done, String::new()),
            Err(failure) => (failure.outcome, failure.why),
        };
        match choice {
            Choice::Ack => recorder.settled(queue, &[message], epoch, outcome, &why),
            Choice::Reject => recorder.rejected(message, (queue, offset), epoch, outcome, &why),
            Choice::Return | Choice::Forget => {
                recorder.note(&format!("requeue of {message} in e{epoch}: {outcome:?} {why}"))
            }
        }
    }
}

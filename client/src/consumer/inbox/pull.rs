//! Consumer requests beyond push delivery: pulling, extending ack deadlines, moving selected
//! messages and handling revocations.

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{Basis, Extend, Request, Response};
use bellwether_protocol::error::{ErrorCode, Outcome};
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, OffsetRange};
use bellwether_protocol::message::Message;

use super::{Attachment, Inbox, Run, State};
use crate::consumer::delivery::{Delivery, Settled};
use crate::consumer::disposition::Disposition;
use crate::consumer::ranges::Ranges;
use crate::consumer::settles::single_offset;
use crate::consumer::unsettled::Generation;
use crate::error::{CallError, ConsumeError, MoveFailure, SettleError, unexpected};
use crate::link::{Answer, Link, LinkId};

impl Inbox {
    /// Waits until `find` returns a value.
    pub(super) async fn wait_until<T>(&self, mut find: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            // Register before checking, so that a change in between is not missed.
            changed.as_mut().enable();
            let found = find(&mut self.state.lock());
            match found {
                Some(found) => return found,
                None => changed.await,
            }
        }
    }

    /// Waits until the consumer is attached, and returns its connection and handle.
    pub(in crate::consumer) async fn attachment(
        &self,
    ) -> Result<(Arc<Link>, ConsumerHandle), ConsumeError> {
        self.wait_until(|state| {
            if state.ended || state.closed {
                return Some(Err(state.end.take().unwrap_or(ConsumeError::Closed)));
            }
            let is_up = |here: &&Attachment| here.claim_resolved && !here.link.is_closed();
            let here = state.attachment.as_ref().filter(is_up)?;
            Some(Ok((Arc::clone(&here.link), here.handle)))
        })
        .await
    }

    /// Why a request to the leader may be unanswered.
    pub(in crate::consumer) fn stall_reason(&self) -> String {
        let is_attached = self.state.lock().attachment.as_ref().is_some_and(|a| a.claim_resolved);
        let reason = match is_attached {
            true => "the queue's leader is not delivering; it may have too few in-sync replicas",
            false => "no leader of the queue has answered",
        };
        reason.to_owned()
    }

    /// Waits until `total` messages have arrived on this attachment, or it ends.
    pub(in crate::consumer) async fn wait_for_arrivals(
        &self,
        link: LinkId,
        handle: ConsumerHandle,
        total: u64,
    ) {
        let has = |state: &mut State| state.received >= total || !state.is_attached(link, handle);
        self.wait_until(|state| has(state).then_some(())).await;
    }

    /// Takes up to `max` buffered deliveries.
    pub(in crate::consumer) fn take_up_to(&self, max: u32) -> Vec<Delivery> {
        let mut state = self.state.lock();
        (0..max).map_while(|_| state.take_next()).collect()
    }

    /// Extends the ack deadline of `deliveries` at the current leader.
    pub(in crate::consumer) async fn extend(
        &self,
        deliveries: Vec<(Generation, Offset)>,
        time: Duration,
    ) -> Result<(), SettleError> {
        let for_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let asking = async {
            loop {
                let attached = self.attachment().await;
                let (link, consumer) = attached.map_err(|error| closed(&error))?;
                let Some((epoch, ranges)) = self.state.lock().to_extend(&deliveries)? else {
                    continue;
                };
                if ranges.is_empty() {
                    return Ok(());
                }
                let extend = Extend { consumer, epoch, for_ms, ranges };
                match link.call(Request::Extend(extend)).await {
                    Answer::Response(_) => return Ok(()),
                    // Retry at the next leader, which restarts the ack timeout.
                    Answer::Lost { .. } => {}
                    Answer::Failure(error) if needs_new_leader(error.code) => {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                    Answer::Failure(error) => return Err(SettleError::refused(&error)),
                }
            }
        };
        match tokio::time::timeout(self.timeout, asking).await {
            Ok(extended) => extended,
            Err(_) => Err(SettleError::TimedOut { waited: self.timeout }),
        }
    }

    /// Reserves the ready messages in `ranges` and moves them. Returns each frame's message count
    /// and confirm future.
    pub(in crate::consumer) async fn move_selected(
        self: &Arc<Self>,
        ranges: Vec<OffsetRange>,
        basis: Option<Basis>,
        disposition: &Disposition,
    ) -> Result<Vec<(u64, Settled)>, MoveFailure> {
        let asking = async {
            loop {
                let (link, consumer) = self.attachment().await?;
                let take = Request::Take { consumer, ranges: ranges.clone(), basis };
                match link.call(take).await {
                    Answer::Response(Response::Taken { held, .. }) => {
                        // If the attachment ended, the messages were requeued; retry.
                        if let Some(moving) = self.settle_taken(&link, consumer, held, disposition)
                        {
                            return Ok(moving);
                        }
                    }
                    Answer::Response(other) => return Err(unexpected(&other).into()),
                    Answer::Lost { .. } => {}
                    Answer::Failure(error) if needs_new_leader(error.code) => {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                    Answer::Failure(error) => return Err(CallError::Refused(error).into()),
                }
            }
        };
        match tokio::time::timeout(self.timeout, asking).await {
            Ok(moving) => moving,
            Err(_) => {
                let last = self.stall_reason();
                Err(CallError::DeadlineExceeded { waited: self.timeout, last }.into())
            }
        }
    }

    fn settle_taken(
        self: &Arc<Self>,
        link: &Arc<Link>,
        consumer: ConsumerHandle,
        held: Vec<OffsetRange>,
        disposition: &Disposition,
    ) -> Option<Vec<(u64, Settled)>> {
        let mut state = self.state.lock();
        if !state.is_attached(link.id(), consumer) {
            return None;
        }
        let frames = state.settle_counted(disposition, held);
        let line = state.link_to_schedule();
        drop(state);
        self.schedule_write(line);
        let settled = |ticket| Settled::new(Arc::clone(self), Some(ticket), 0);
        Some(frames.into_iter().map(|(ticket, messages)| (messages, settled(ticket))).collect())
    }

    /// Handles messages that the broker revoked after their ack timeout or a release.
    pub(crate) fn on_revoked(&self, link: LinkId, handle: ConsumerHandle, ranges: &[OffsetRange]) {
        let mut state = self.state.lock();
        if !state.is_attached(link, handle) {
            return;
        }
        tracing::debug!(?ranges, "deliveries were taken back");
        state.held.on_revoked(ranges);
        state.settles.on_revoked(ranges);
        let arrived = std::mem::take(&mut state.arrived);
        let revoked: Ranges = ranges.iter().copied().collect();
        state.arrived = arrived.into_iter().flat_map(|run| run.without(&revoked)).collect();
        state.buffered = state.arrived.iter().map(|run| run.messages.len() as u64).sum();
    }
}

/// The delay before retrying while the leader is changing.
const RETRY_DELAY: Duration = Duration::from_millis(20);

fn needs_new_leader(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::NotLeader | ErrorCode::NoSuchConsumer | ErrorCode::ShuttingDown)
}

fn closed(error: &ConsumeError) -> SettleError {
    debug_assert_ne!(
        error.outcome(),
        Outcome::Unknown,
        "the end of a consumer is a definite outcome"
    );
    SettleError::Stale { stale: 1, message: format!("the consumer has ended: {error}") }
}

impl State {
    /// The epoch and ranges for an extend request, or `None` if the attachment has ended.
    fn to_extend(
        &self,
        deliveries: &[(Generation, Offset)],
    ) -> Result<Option<(Epoch, Vec<OffsetRange>)>, SettleError> {
        let stale = deliveries.iter().filter(|(serial, offset)| !self.held.has(*serial, *offset));
        let stale = stale.count() as u64;
        if stale > 0 {
            let message = "already settled, or revoked after the ack timeout".to_owned();
            return Err(SettleError::Stale { stale, message });
        }
        let epoch = self.attachment.as_ref().and_then(|here| here.epoch);
        let ranges: Ranges = deliveries.iter().map(|(_, offset)| single_offset(*offset)).collect();
        Ok(epoch.map(|epoch| (epoch, ranges.into_vec())))
    }
}

impl Run {
    /// Returns the runs that remain after removing `ranges`.
    fn without(self, ranges: &Ranges) -> Vec<Run> {
        let Run { origin, next, messages, expires_at } = self;
        let (mut runs, mut kept, mut first) = (Vec::new(), Vec::<Message>::new(), next);
        let mut keep = |kept: &mut Vec<Message>, first: Offset| {
            if !kept.is_empty() {
                let (origin, messages) = (Arc::clone(&origin), std::mem::take(kept).into_iter());
                runs.push(Run { origin, next: first, messages, expires_at });
            }
        };
        for (at, message) in messages.enumerate() {
            let offset = next.plus(at as u64);
            if ranges.intersect(single_offset(offset)).next().is_some() {
                keep(&mut kept, first);
                first = offset.plus(1);
            } else {
                kept.push(message);
            }
        }
        keep(&mut kept, first);
        runs
    }
}

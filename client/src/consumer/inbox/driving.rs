//! The driver side of the inbox: attaching, claiming earlier deliveries and detaching.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::client::{
    CLAIM_MESSAGES_MAX, Claim, ConsumerAttached, ConsumerHistory, Request, SETTLE_RANGES_MAX,
};
use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::ids::ConsumerHandle;

use super::release::Releases;
use super::{AttachOutcome, Attachment, Inbox, Work};
use crate::consumer::ranges::Ranges;
use crate::consumer::settles::ClaimResult;
use crate::error::ConsumeError;
use crate::link::Link;

impl Inbox {
    pub(in crate::consumer) async fn wait_for_work(&self) {
        self.driver_wakeup.notified().await;
    }

    pub(in crate::consumer) fn work(&self) -> Work {
        let state = self.state.lock();
        if state.closed {
            Work::Closed
        } else if state.ended {
            Work::Ended
        } else if state.attachment.is_none() {
            Work::Reattach
        } else {
            Work::None
        }
    }

    pub(in crate::consumer) fn take_hint(&self) -> Option<BrokerAddress> {
        self.state.lock().hint.take()
    }

    /// Starts accepting deliveries on this attachment. Called before the attach request is sent,
    /// because deliveries may arrive before its response is processed.
    pub(in crate::consumer) fn attach(&self, link: &Arc<Link>, handle: ConsumerHandle) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        state.forget_attachment("the consumer reattached", &mut wake);
        let link = Arc::clone(link);
        let releases = Releases::new(self.prefetch);
        state.attachment =
            Some(Attachment { link, handle, epoch: None, claim_resolved: false, releases });
        state.queued = false;
        state.was_served |= std::mem::take(&mut state.received) > 0;
        self.unlock_and_wake(state, wake);
    }

    /// What a new leader needs to give this consumer its place again.
    pub(in crate::consumer) fn history(&self) -> ConsumerHistory {
        let state = self.state.lock();
        let age_ms = |at: Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        ConsumerHistory { age_ms: state.placed_at.map(age_ms), was_served: state.was_served }
    }

    /// The offsets from earlier leaders that this consumer wants to keep, including those with
    /// unconfirmed settles.
    pub(in crate::consumer) fn claim(&self) -> Option<Claim> {
        let state = self.state.lock();
        let (queue, epoch) = state.known?;
        let mut all: Ranges = state.settles.pending().collect();
        for range in state.held.earlier() {
            if all.len() == SETTLE_RANGES_MAX {
                break;
            }
            all.insert(range);
        }
        let mut ranges = all.into_vec();
        // Offsets beyond the limits are redelivered.
        ranges.truncate(SETTLE_RANGES_MAX);
        let mut messages = 0;
        ranges.retain(|range| {
            messages += range.count();
            messages <= CLAIM_MESSAGES_MAX
        });
        (!ranges.is_empty()).then_some(Claim { queue, epoch, ranges })
    }

    /// Applies the broker's attach response.
    pub(in crate::consumer) fn on_attached(
        self: &Arc<Self>,
        answer: ConsumerAttached,
    ) -> AttachOutcome {
        let ConsumerAttached { epoch, queue, held, settled } = answer;
        let mut state = self.state.lock();
        if state.known.is_some_and(|(known, _)| known != queue) {
            return AttachOutcome::AnotherQueue;
        }
        if epoch < state.highest_epoch {
            return AttachOutcome::Deposed;
        }
        if state.observe_epoch(epoch) {
            // The epoch changed before the response was processed.
            let why = format!("deliveries continued after epoch {epoch}");
            self.drop_attachment(state, &why);
            return AttachOutcome::Done;
        }
        let mut requeued: Ranges = held.iter().copied().collect();
        requeued.take_out(state.held.earlier().chain(state.settles.pending()));
        let verdict = ClaimResult {
            held: held.into_iter().collect(),
            settled: settled.into_iter().collect(),
            requeued,
        };
        let mut wake = Vec::new();
        state.held.retain_earlier(&verdict.held);
        state.settles.apply_claim_result(&verdict, &mut wake);
        // A leader puts a consumer that it has lost and seen again behind the others.
        if state.known.replace((queue, epoch)).is_none_or(|(_, before)| before == epoch) {
            (state.placed_at, state.was_served) = (Some(Instant::now()), false);
        }
        if let Some(here) = &mut state.attachment {
            here.claim_resolved = true;
        }
        wake.extend(state.reader.take());
        let (line, is_stopped) = (state.link_to_schedule(), state.stopped);
        self.unlock_and_wake(state, wake);
        self.schedule_write(line);
        if is_stopped {
            self.release_all();
        }
        AttachOutcome::Done
    }

    /// Drops the attachment.
    pub(in crate::consumer) fn detach(&self, why: &str) -> Option<(Arc<Link>, ConsumerHandle)> {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        let gone = state.forget_attachment(why, &mut wake);
        self.unlock_and_wake(state, wake);
        let gone = gone?;
        gone.link.forget_consumer(gone.handle);
        Some((gone.link, gone.handle))
    }

    /// Makes the driver reattach, so that the broker requeues everything it holds for this
    /// consumer, including messages the client never learned of. Pending settles may or may not be
    /// applied.
    pub(in crate::consumer) fn force_reattach(&self) {
        let why = "the consumer requeued its unsettled messages";
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        state.settles.fail_all(why, &mut wake);
        self.unlock_and_wake(state, wake);
        if let Some((link, consumer)) = self.detach(why) {
            link.send_and_forget(Request::DetachConsumer { consumer });
        }
        self.driver_wakeup.notify_one();
    }

    /// Ends the attachment permanently.
    pub(in crate::consumer) fn leave(&self) -> Option<(Arc<Link>, ConsumerHandle)> {
        self.state.lock().ended = true;
        self.detach("the consumer was closed")
    }

    /// Records that the driver has finished or is gone. Unless the stream has ended, `error` ends
    /// it.
    pub(in crate::consumer) fn on_driver_ended(&self, error: ConsumeError) {
        self.end(error);
        self.state.lock().left = true;
        self.changed.notify_waiters();
    }

    /// Ends the stream with `error`.
    pub(in crate::consumer) fn end(&self, error: ConsumeError) {
        let mut state = self.state.lock();
        if !state.ended && !state.stopped {
            state.end = Some(error);
        }
        state.ended = true;
        self.drop_attachment(state, "the consumer has ended");
    }
}

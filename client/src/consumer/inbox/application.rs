//! The application side of the inbox: receiving and settling deliveries.

use std::sync::Arc;
use std::task::{Context, Poll};

use bellwether_protocol::client::Settlement;
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};

use super::{Attachment, Inbox, State};
use crate::consumer::delivery::Delivery;
use crate::consumer::disposition::Disposition;
use crate::consumer::ranges::Ranges;
use crate::consumer::settles::{Settles, Ticket, single_offset};
use crate::consumer::unsettled::Generation;
use crate::error::ConsumeError;

impl Inbox {
    pub(in crate::consumer) fn poll_next(
        &self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Delivery, ConsumeError>>> {
        let mut state = self.state.lock();
        if state.suspect_expiry() {
            self.expiry_suspected.notify_one();
        }
        if let Some(delivery) = state.take_next() {
            return Poll::Ready(Some(Ok(delivery)));
        }
        if let Some(end) = state.end.take() {
            return Poll::Ready(Some(Err(end)));
        }
        if state.ended || state.stopped {
            return Poll::Ready(None);
        }
        state.reader = Some(context.waker().clone());
        Poll::Pending
    }

    /// Settles one delivery. Returns `None` if it is stale.
    pub(in crate::consumer) fn settle(
        self: &Arc<Self>,
        generation: Generation,
        disposition: Disposition,
        offset: Offset,
    ) -> Option<Ticket> {
        let mut state = self.state.lock();
        if !state.held.remove(generation, offset) {
            return None;
        }
        let ticket = state.settles.add(disposition, single_offset(offset));
        state.settles.add_receipt(ticket);
        let line = state.link_to_schedule();
        drop(state);
        self.schedule_write(line);
        Some(ticket)
    }

    /// Requeues a dropped delivery without waiting for a confirm.
    pub(in crate::consumer) fn requeue_dropped(
        self: &Arc<Self>,
        generation: Generation,
        requeue: Disposition,
        offset: Offset,
    ) {
        let mut state = self.state.lock();
        // After close, the detach requeues it. Another message could fill the freed prefetch,
        // and its requeue count would then rise too.
        if state.closed || !state.held.remove(generation, offset) {
            return;
        }
        state.settles.add(requeue, single_offset(offset));
        let line = state.link_to_schedule();
        drop(state);
        self.schedule_write(line);
    }

    /// Treats `deliveries` as if the application had never been handed them. Stop the consumer
    /// next.
    pub(in crate::consumer) fn take_back(&self, deliveries: Vec<(Generation, Offset)>) {
        let mut state = self.state.lock();
        for (generation, offset) in deliveries {
            state.held.remove(generation, offset);
        }
    }

    /// Settles `offset` and the held offsets that were delivered before it. Returns `None` if that
    /// delivery is stale.
    pub(in crate::consumer) fn settle_up_to(
        self: &Arc<Self>,
        generation: Generation,
        settlement: Settlement,
        offset: Offset,
    ) -> Option<Vec<Ticket>> {
        let mut state = self.state.lock();
        let ranges = state.held.take_up_to(generation, offset);
        if ranges.is_empty() {
            return None;
        }
        let tickets = state.settle_ranges(&settlement.into(), ranges);
        let line = state.link_to_schedule();
        drop(state);
        self.schedule_write(line);
        Some(tickets)
    }

    /// Settles `deliveries`. Returns the tickets and the number of stale deliveries.
    pub(in crate::consumer) fn settle_all(
        self: &Arc<Self>,
        disposition: &Disposition,
        deliveries: impl Iterator<Item = (Generation, Offset)>,
    ) -> (Vec<Ticket>, u64) {
        let mut stale = 0;
        let mut ranges = Ranges::default();
        let mut state = self.state.lock();
        for (generation, offset) in deliveries {
            if state.held.remove(generation, offset) {
                ranges.insert(single_offset(offset));
            } else {
                stale += 1;
            }
        }
        let tickets = state.settle_ranges(disposition, ranges.into_vec());
        let line = state.link_to_schedule();
        drop(state);
        self.schedule_write(line);
        (tickets, stale)
    }

    /// The highest epoch seen.
    pub(in crate::consumer) fn epoch(&self) -> Epoch {
        self.state.lock().highest_epoch
    }

    pub(in crate::consumer) fn with_settles<T>(&self, then: impl FnOnce(&mut Settles) -> T) -> T {
        then(&mut self.state.lock().settles)
    }

    pub(in crate::consumer) fn mark_queue_as_owned(&self) {
        self.state.lock().owns_queue = true;
    }

    /// Stops the consumer, and has the driver detach it, which requeues the messages that the
    /// application holds.
    pub(in crate::consumer) fn close(&self) {
        self.stop();
        let mut state = self.state.lock();
        state.closed = true;
        state.begin_closing();
        drop(state);
        self.driver_wakeup.notify_one();
        self.changed.notify_waiters();
    }

    /// Stops the consumer because its client is closing. The stream ends with that error.
    pub(super) fn stop_with_client(&self) {
        let mut state = self.state.lock();
        if !state.ended && !state.stopped {
            state.end = Some(ConsumeError::Closed);
        }
        // The client first waits for its publishes, and a settle can fail meanwhile.
        state.begin_closing();
        drop(state);
        self.stop();
    }

    /// Closes the consumer, and waits until the driver has resolved every settle and detached.
    pub(in crate::consumer) async fn finish(&self) {
        self.close();
        self.wait_until(|state| state.left.then_some(())).await;
    }

    /// Waits until every settle is resolved (`true`) or the attachment is lost (`false`).
    pub(in crate::consumer) async fn settled_or_lost(&self) -> bool {
        loop {
            let quiet = self.settles_resolved.notified();
            tokio::pin!(quiet);
            quiet.as_mut().enable();
            let (settled, lost) = {
                let state = self.state.lock();
                (state.settles.is_empty(), state.attachment.is_none())
            };
            if settled || lost {
                return settled;
            }
            quiet.await;
        }
    }
}

impl State {
    fn begin_closing(&mut self) {
        if !self.owns_queue {
            self.settles.begin_closing();
        }
    }

    pub(super) fn take_next(&mut self) -> Option<Delivery> {
        let is_undecided =
            |here: &Attachment| !here.claim_resolved || here.releases.holds_back_deliveries();
        if self.attachment.as_ref().is_some_and(is_undecided) {
            return None;
        }
        loop {
            let run = self.arrived.front_mut()?;
            let Some(message) = run.messages.next() else {
                self.arrived.pop_front();
                continue;
            };
            let offset = run.next;
            run.next = offset.plus(1);
            self.buffered -= 1;
            self.handed_out += 1;
            let delivery = Delivery::new(Arc::clone(&run.origin), offset, message);
            self.held.insert_for(run.origin.serial, single_offset(offset));
            return Some(delivery);
        }
    }

    pub(super) fn settle_ranges(
        &mut self,
        disposition: &Disposition,
        ranges: Vec<OffsetRange>,
    ) -> Vec<Ticket> {
        let frames = self.settle_counted(disposition, ranges).into_iter();
        frames.map(|(ticket, _)| ticket).collect()
    }

    /// Queues the settles. Returns each frame's ticket and how many of the messages it carries.
    pub(super) fn settle_counted(
        &mut self,
        disposition: &Disposition,
        ranges: Vec<OffsetRange>,
    ) -> Vec<(Ticket, u64)> {
        let mut frames: Vec<(Ticket, u64)> = Vec::new();
        for part in ranges.into_iter().flat_map(|range| disposition.parts(range)) {
            let ticket = self.settles.add(disposition.clone(), part);
            match frames.last_mut().filter(|(last, _)| *last == ticket) {
                Some((_, messages)) => *messages += part.count(),
                None => {
                    self.settles.add_receipt(ticket);
                    frames.push((ticket, part.count()));
                }
            }
        }
        frames
    }
}

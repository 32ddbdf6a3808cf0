//! What receipts ask the window. A receipt polls by sequence number: a resolved message that is not
//! among the failures is confirmed.

use std::task::{Poll, Waker};

use bellwether_protocol::ids::{Seq, SeqRange};

use super::Window;
use crate::error::PublishError;
use crate::producer::slot::Slot;

impl Window {
    /// Polls a message's outcome, registering `waker` if it is pending. A failure is returned only
    /// once.
    pub(crate) fn poll(&mut self, seq: Seq, waker: &Waker) -> Poll<Result<(), PublishError>> {
        if let Some(error) = self.failures.take(seq.0) {
            return Poll::Ready(Err(error));
        }
        match self.slot(seq) {
            Some(slot) if !slot.resolved => {
                if slot.waker.as_ref().is_none_or(|known| !known.will_wake(waker)) {
                    slot.waker = Some(waker.clone());
                }
                Poll::Pending
            }
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Records that the message's receipt was dropped.
    pub(crate) fn receipt_dropped(&mut self, seq: Seq) {
        self.take_duplicate(seq);
        match self.slot(seq) {
            Some(slot) if !slot.resolved => {
                slot.receipt = false;
                slot.waker = None;
            }
            _ => self.failures.receipt_dropped(seq.0),
        }
    }

    /// Records that a queue has dropped these messages by their keys.
    pub(crate) fn mark_duplicates(&mut self, ranges: &[SeqRange]) {
        for range in ranges {
            for seq in
                range.first.0.max(self.lowest())..range.last.0.saturating_add(1).min(self.next)
            {
                if self.slot(Seq(seq)).is_some_and(|slot| slot.receipt && !slot.resolved) {
                    self.duplicates.insert(seq);
                }
            }
        }
    }

    /// Whether a queue has dropped the message by its key. This is returned only once.
    pub(crate) fn take_duplicate(&mut self, seq: Seq) -> bool {
        !self.duplicates.is_empty() && self.duplicates.remove(&seq.0)
    }

    /// The queue count for the last send of a message, if still recorded.
    pub(crate) fn queues_of(&self, seq: Seq) -> Option<u32> {
        self.routes.queues_of(seq)
    }

    fn slot(&mut self, seq: Seq) -> Option<&mut Slot> {
        if let Some(open) = self.open.as_mut().filter(|open| open.first <= seq.0) {
            return open.slots.get_mut((seq.0 - open.first) as usize);
        }
        if self.batches.front().is_none_or(|batch| seq.0 < batch.first) {
            return None;
        }
        let at = self.batches.partition_point(|batch| batch.end() <= seq.0);
        let batch = self.batches.get_mut(at)?;
        batch.slots.get_mut(seq.0.checked_sub(batch.first)? as usize)
    }
}

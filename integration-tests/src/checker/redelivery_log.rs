//! Compares a message's deliveries with each other and with its settle.
//!
//! The checks use epochs and requeue counts, never the order of reports, because one consumer may
//! report a delivery after another has reported the next.

use std::collections::BTreeMap;

use super::{Checker, Consumers, Delivered, MessageId, Place, QueueIndex, Violation};

/// The most messages tracked per queue, far more than its consumers hold. The limit is needed
/// because some settles are never confirmed.
pub(super) const MESSAGES_MAX: usize = 1 << 14;
/// The most deliveries tracked per message. Few messages have more.
const DELIVERIES_MAX: usize = 16;

/// A queue's deliveries that are not known to be settled, by offset. Evicted ones are not checked.
#[derive(Debug, Default)]
pub(super) struct RedeliveryLog(BTreeMap<(u64, MessageId), Vec<DeliveryFlags>>);

/// The epoch and requeue count of each requeued offset's latest delivery, also after its settle.
/// The lowest offsets are evicted.
#[derive(Debug, Default)]
pub(super) struct RequeueCounts(BTreeMap<u64, (u64, u32)>);

impl RequeueCounts {
    /// Records a delivery. Returns whether the message was requeued after it, and the redelivery
    /// was reported first. A later leader's delivery is the later one, whatever its count.
    pub fn is_overtaken(&mut self, offset: u64, epoch: u64, returns: u32) -> bool {
        let (latest_epoch, latest_returns) = self.0.get(&offset).copied().unwrap_or_default();
        if returns > 0 && (epoch, returns) > (latest_epoch, latest_returns) {
            self.0.insert(offset, (epoch, returns));
            if self.0.len() > MESSAGES_MAX {
                self.0.pop_first();
            }
        }
        epoch <= latest_epoch && returns < latest_returns
    }
}

#[derive(Clone, Copy, Debug)]
struct DeliveryFlags {
    epoch: u64,
    returns: u32,
    redelivered: bool,
}

impl RedeliveryLog {
    /// Records a delivery, and returns the message's previously reported deliveries.
    fn add(&mut self, offset: u64, message: MessageId, marks: DeliveryFlags) -> &[DeliveryFlags] {
        if self.0.len() == MESSAGES_MAX {
            self.0.pop_first();
        }
        let all = self.0.entry((offset, message)).or_default();
        if all.len() == DELIVERIES_MAX {
            all.remove(0);
        }
        all.push(marks);
        &all[..all.len() - 1]
    }

    /// The number of tracked messages.
    #[cfg(test)]
    pub fn held(&self) -> usize {
        self.0.len()
    }
}

impl DeliveryFlags {
    /// Orders the deliveries of one message as the leaders made them.
    fn turn(self) -> (u64, u32) {
        (self.epoch, self.returns)
    }

    /// Whether the later of the two deliveries lacks the `redelivered` flag.
    fn later_lacks_flag(self, other: DeliveryFlags) -> bool {
        let later = std::cmp::max_by_key(self, other, |marks| (marks.turn(), marks.redelivered));
        !later.redelivered
    }
}

impl Checker {
    /// Checks the flag and requeue count of a delivery from a queue without dead letters or moves
    /// (G5).
    pub(super) fn check_flags(&mut self, message: MessageId, delivered: &Delivered) {
        let Delivered { queue, offset, epoch, returns, redelivered, .. } = *delivered;
        let marks = DeliveryFlags { epoch, returns, redelivered };
        let history = &mut self.queues[queue.0];
        let others = history.redelivery_log.add(offset, message, marks);
        // A sole consumer's delivery order is known, so `delivered_again` checks its flag.
        let unmarked = history.consumers == Consumers::Several
            && others.iter().any(|other| marks.later_lacks_flag(*other));
        // A leader redelivers a message only after committing its requeue, whatever caused that. A
        // requeue may be lost between two epochs.
        let uncounted = others.iter().any(|other| other.turn() == marks.turn());
        if unmarked {
            self.broken(Violation::NotMarkedRedelivered {
                queue: self.name(queue),
                message,
                offset,
            });
        }
        if uncounted {
            let queue = self.name(queue);
            self.broken(Violation::ReturnNotCounted { queue, message, epoch, returns });
        }
    }

    /// Checks that no later leader delivered a message whose settle was confirmed in `epoch` or
    /// earlier (G2, G3).
    pub(super) fn compare_epochs(&mut self, message: MessageId, queue: QueueIndex, epoch: u64) {
        let place = self.stream(queue, message).map(|stream| stream.place(message.number));
        let Some(Place::At(offset)) = place else { return };
        let all =
            self.queues[queue.0].redelivery_log.0.remove(&(offset, message)).unwrap_or_default();
        let latest = all.iter().map(|marks| marks.epoch).max();
        if let Some(delivered_in_epoch) = latest.filter(|latest| *latest > epoch) {
            self.broken(Violation::Resurrected {
                queue: self.name(queue),
                message,
                settled_in_epoch: epoch,
                delivered_in_epoch,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a delivery is overtaken by one of epoch 2 with two requeues.
    fn is_overtaken(epoch: u64, returns: u32) -> bool {
        let mut counts = RequeueCounts::default();
        assert!(!counts.is_overtaken(7, 2, 2));
        counts.is_overtaken(7, epoch, returns)
    }

    #[test]
    fn later_leaders_delivery_is_not_excused_by_a_lower_requeue_count() {
        assert!(!is_overtaken(3, 0));
        assert!(!is_overtaken(3, 1));
    }

    #[test]
    fn earlier_delivery_is_overtaken_only_if_a_requeue_followed_it() {
        assert!(is_overtaken(2, 1));
        assert!(is_overtaken(1, 0));
        assert!(!is_overtaken(1, 2));
    }
}

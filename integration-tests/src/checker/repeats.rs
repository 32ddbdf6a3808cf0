//! The deliveries of one message, held against each other and against its settle. They are judged by their epochs and counts, never by the order in
//! which they were told: a consumer may look at its delivery after another one has looked at the next.

use std::collections::BTreeMap;

use super::{Checker, Consumers, Delivered, MessageId, Place, QueueIndex, Violation};

/// Messages of one queue whose deliveries are remembered: many more than its consumers hold. Of some no settle is ever confirmed.
pub(super) const MESSAGES_MAX: usize = 1 << 14;
/// Deliveries that are remembered of one message. Few come more often.
const DELIVERIES_MAX: usize = 16;

/// What was delivered from one queue and is not known to be settled, by offset. What is forgotten is held against nobody.
#[derive(Debug, Default)]
pub(super) struct Repeats(BTreeMap<(u64, MessageId), Vec<Marks>>);

#[derive(Clone, Copy, Debug)]
struct Marks {
    epoch: u64,
    returns: u32,
    redelivered: bool,
}

impl Repeats {
    /// Remembers a delivery, and says which ones were told before it.
    fn add(&mut self, offset: u64, message: MessageId, marks: Marks) -> &[Marks] {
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

    /// Of how many messages deliveries are held.
    #[cfg(test)]
    pub fn held(&self) -> usize {
        self.0.len()
    }
}

impl Marks {
    /// Its place among the deliveries of its message, as the leaders made them.
    fn turn(self) -> (u64, u32) {
        (self.epoch, self.returns)
    }

    /// Whether the later one of the two has no mark.
    fn lack_the_mark(self, other: Marks) -> bool {
        let later = std::cmp::max_by_key(self, other, |marks| (marks.turn(), marks.redelivered));
        !later.redelivered
    }
}

impl Checker {
    /// A consumer got a message that does not wander (promise G5).
    pub(super) fn compare_marks(&mut self, message: MessageId, delivered: &Delivered) {
        let Delivered { queue, offset, epoch, returns, redelivered, .. } = *delivered;
        let marks = Marks { epoch, returns, redelivered };
        let history = &mut self.queues[queue.0];
        let others = history.repeats.add(offset, message, marks);
        // Of a single consumer the order is known, and the mark is judged by that.
        let unmarked = history.consumers == Consumers::Several
            && others.iter().any(|other| marks.lack_the_mark(*other));
        // A leader hands a message out again only when its return is committed, whoever asked for it. Between two epochs a return may be lost.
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

    /// Its settle was confirmed, in this epoch at the latest: no later leader can have had it (promises G2, G3).
    pub(super) fn compare_epochs(&mut self, message: MessageId, queue: QueueIndex, epoch: u64) {
        let place = self.stream(queue, message).map(|stream| stream.place(message.number));
        let Some(Place::At(offset)) = place else { return };
        let all = self.queues[queue.0].repeats.0.remove(&(offset, message)).unwrap_or_default();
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

//! Checks that each group's messages are delivered one at a time and in order (G14).
//!
//! - A message is delivered only after the acks of all earlier stored messages were sent.
//! - Its delivery proves that those removals are committed, so no later epoch delivers them again.
//!   A repeat from the same or an earlier epoch is legitimate: a consumer may read it late, from a
//!   deposed leader or a broken connection.
//!
//! An unclean election could undo a committed removal. Chaos forces none on these queues.

use std::collections::{BTreeMap, HashMap};

use super::{MessageId, Violation};

/// The groups of one queue with one producer.
#[derive(Debug)]
pub struct GroupOrder {
    queue: String,
    groups: HashMap<u64, Group>,
}

#[derive(Debug, Default)]
struct Group {
    unacked: BTreeMap<MessageId, Unacked>,
    /// The last message in publish order that each epoch delivered.
    furthest: BTreeMap<u64, MessageId>,
}

#[derive(Debug, Default)]
struct Unacked {
    /// Confirmed or delivered. Any other publish may have failed, and holds nothing back.
    is_stored: bool,
    overtaken_by: Option<MessageId>,
}

impl GroupOrder {
    #[must_use]
    pub fn new(queue: &str) -> GroupOrder {
        GroupOrder { queue: queue.to_owned(), groups: HashMap::new() }
    }

    /// Call this before the message is sent.
    pub fn publish(&mut self, group: u64, message: MessageId) {
        self.groups.entry(group).or_default().unacked.insert(message, Unacked::default());
    }

    /// Records that the message is stored, which is a violation if another has overtaken it.
    pub fn confirmed(&mut self, group: u64, message: MessageId) -> Option<Violation> {
        let unacked = self.groups.get_mut(&group)?.unacked.get_mut(&message)?;
        unacked.is_stored = true;
        let later = unacked.overtaken_by.take()?;
        Some(self.violation(format!("{later} was delivered before {message} was acked")))
    }

    pub fn delivered(&mut self, group: u64, message: MessageId, epoch: u64) -> Option<Violation> {
        let overtaken = self.confirmed(group, message);
        let group = self.groups.get_mut(&group)?;
        let furthest = group.furthest.entry(epoch).or_insert(message);
        *furthest = message.max(*furthest);
        let mut what = None;
        if let Some((before, later)) = group.furthest.range(..epoch).find(|(_, it)| **it > message)
        {
            what = Some(format!(
                "{message} was delivered in epoch {epoch}, after {later} in epoch {before}"
            ));
        }
        for (earlier, unacked) in group.unacked.range_mut(..message) {
            if unacked.is_stored {
                what = Some(format!("{message} was delivered before {earlier} was acked"));
            } else {
                unacked.overtaken_by = Some(message);
            }
        }
        overtaken.or(what.map(|what| self.violation(what)))
    }

    /// Call this before the ack is sent.
    pub fn ack(&mut self, group: u64, message: MessageId) {
        self.groups.entry(group).or_default().unacked.remove(&message);
    }

    fn violation(&self, what: String) -> Violation {
        Violation::GroupOrder { queue: self.queue.clone(), what }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: MessageId = MessageId { producer: 0, number: 1 };
    const SECOND: MessageId = MessageId { producer: 0, number: 2 };

    fn two_in_group_zero() -> GroupOrder {
        let mut order = GroupOrder::new("orders");
        order.publish(0, FIRST);
        order.publish(0, SECOND);
        order
    }

    #[test]
    fn delivery_before_the_previous_ack_is_reported() {
        let mut order = two_in_group_zero();
        assert_eq!(order.delivered(0, FIRST, 1), None);
        assert_eq!(order.delivered(0, FIRST, 2), None, "a redelivery");
        let other = MessageId { producer: 0, number: 3 };
        order.publish(1, other);
        assert_eq!(order.delivered(1, other, 2), None, "another group");
        assert_eq!(order.delivered(0, SECOND, 2).unwrap().kind(), "group_order");
    }

    #[test]
    fn skipped_message_is_reported_once_it_is_known_to_be_stored() {
        let skipped = || {
            let mut order = two_in_group_zero();
            assert_eq!(order.delivered(0, SECOND, 1), None, "the first publish may have failed");
            order
        };
        assert!(skipped().confirmed(0, FIRST).is_some());
        assert!(skipped().delivered(0, FIRST, 1).is_some());
    }

    #[test]
    fn repeat_after_the_successor_is_reported_only_in_a_later_epoch() {
        let mut order = two_in_group_zero();
        assert_eq!(order.delivered(0, FIRST, 2), None);
        order.ack(0, FIRST);
        assert_eq!(order.delivered(0, SECOND, 2), None);
        let reported = [1, 2, 3].map(|epoch| order.delivered(0, FIRST, epoch).is_some());
        assert_eq!(reported, [false, false, true]);
    }
}

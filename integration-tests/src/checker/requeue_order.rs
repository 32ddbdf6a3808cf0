//! Checks that later messages do not overtake a requeued one (guarantee G5), for one attachment to
//! a queue without priorities, retry delays or moves.
//!
//! Deliveries in flight may pass a requeue. But before the leader has seen the requeue, it can have
//! dispatched only the prefetch plus the messages settled earlier. A later message beyond that
//! number has overtaken the requeued one if it arrives before that one's next delivery.

use std::collections::BTreeMap;

use super::Terms;

/// Requeues tracked per attachment. Those that went to other consumers never come back here.
const REQUEUES_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct RequeueOrder {
    received: u64,
    /// The most messages that the leader can have dispatched, given the settles sent so far.
    allowed: u64,
    /// The requeue count of each held message, by offset.
    held: BTreeMap<u64, u32>,
    requeued: BTreeMap<u64, Requeued>,
}

#[derive(Debug)]
struct Requeued {
    /// The requeue count of its next delivery.
    returns: u32,
    allowed_before: u64,
    overtaken_by: Option<u64>,
}

impl RequeueOrder {
    /// `None` for a consumer whose deliveries are not bounded by its own settles.
    pub fn new(terms: Terms) -> Option<RequeueOrder> {
        match terms {
            Terms::Pushed { prefetch } => {
                Some(RequeueOrder { allowed: prefetch.into(), ..RequeueOrder::default() })
            }
            Terms::Pulls { .. } => None,
        }
    }

    /// Records a settle that is about to be sent.
    pub fn settling(&mut self, offsets: &[u64], requeues: bool) {
        for offset in offsets {
            if let Some(returns) = self.held.remove(offset).filter(|_| requeues) {
                let (returns, allowed_before) = (returns + 1, self.allowed);
                self.requeued
                    .insert(*offset, Requeued { returns, allowed_before, overtaken_by: None });
            }
        }
        self.allowed += offsets.len() as u64;
        while self.requeued.len() > REQUEUES_MAX {
            self.requeued.pop_first();
        }
    }

    /// Records a delivery, and returns the offset of a message that has overtaken it.
    pub fn delivered(&mut self, offset: u64, returns: u32) -> Option<u64> {
        self.received += 1;
        self.held.insert(offset, returns);
        for (_, earlier) in self.requeued.range_mut(..offset) {
            if self.received > earlier.allowed_before {
                earlier.overtaken_by.get_or_insert(offset);
            }
        }
        // With a higher count, another consumer had it in between, perhaps in time.
        self.requeued.remove(&offset).filter(|one| one.returns == returns)?.overtaken_by
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Receives message 1, requeues it, then receives and acks `(offset, returns)` pairs.
    fn overtaker(prefetch: u32, deliveries: &[(u64, u32)]) -> Option<u64> {
        let mut order = RequeueOrder::new(prefetch.into()).unwrap();
        order.delivered(1, 0);
        order.settling(&[1], true);
        deliveries.iter().find_map(|&(offset, returns)| {
            let overtaker = order.delivered(offset, returns);
            order.settling(&[offset], false);
            overtaker
        })
    }

    #[test]
    fn message_dispatched_after_a_requeue_must_not_pass_it() {
        assert_eq!(overtaker(1, &[(2, 0), (1, 1)]), Some(2));
        assert_eq!(overtaker(2, &[(2, 0), (3, 0), (1, 1)]), Some(3));
        assert_eq!(overtaker(1, &[(1, 1), (2, 0)]), None);
    }

    #[test]
    fn messages_in_flight_or_behind_another_consumers_delivery_may_pass() {
        assert_eq!(overtaker(3, &[(2, 0), (3, 0), (1, 1)]), None);
        assert_eq!(overtaker(1, &[(2, 0), (1, 2)]), None);
    }
}

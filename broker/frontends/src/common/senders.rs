//! What a connection tells the deduplicating queues that it publishes to: its user, and which of
//! their messages it holds or has just settled. A publish is then judged after the connection's
//! earlier settles and before its later ones, without waiting for either (G26).

use std::sync::Arc;

use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_queue::merged;
use bellwether_shard::names::QueueKind;

use super::outbound::{Deduplicating, Route};
use super::topology::Client;

/// The most ranges in each list of a [`Sender`], which every attempt carries.
const RANGES_MAX: usize = 256;

/// The messages that a transaction acks or rejects once its publishes are stored.
#[derive(Clone, Copy, Default)]
pub(crate) enum Settling<'a> {
    #[default]
    Nothing,
    These(&'a [(QueueId, OffsetRange)]),
    /// Possibly any that the connection holds.
    AnyHeld,
}

impl Client {
    /// The value of [`Route::deduplicating`] for these queues.
    pub fn deduplicating(&self, queues: &[QueueId]) -> Vec<Deduplicating> {
        let target = |(queue, is_by_message_id): (QueueId, bool)| {
            // Without a user, the messages of different users can share a batch.
            let user = self.admission.user().filter(|_| is_by_message_id);
            let sender = Sender { user: user.map(|user| user.name.clone()), ..Sender::default() };
            Deduplicating { queue, is_by_message_id, sender: Arc::new(sender) }
        };
        self.service.catalog.deduplicating(queues).into_iter().map(target).collect()
    }

    /// `route` with the connection's current deliveries, if any of them matter to its queues.
    pub(crate) fn with_deliveries(
        &self,
        route: &Route,
        settling: Settling<'_>,
    ) -> Option<Arc<Route>> {
        let mut changed: Option<Route> = None;
        for (at, target) in route.deduplicating.iter().enumerate() {
            if let Some(sender) = self.current_sender(target, settling) {
                changed.get_or_insert_with(|| route.clone()).deduplicating[at].sender =
                    Arc::new(sender);
            }
        }
        changed.map(Arc::new)
    }

    fn current_sender(&self, target: &Deduplicating, settling: Settling<'_>) -> Option<Sender> {
        if QueueKind::of(target.queue).is_stream() {
            return None;
        }
        let (mut held, mut settled) = self.inbox_budget.held_and_settling(target.queue);
        match settling {
            Settling::Nothing => {}
            Settling::These(all) => {
                let own = all.iter().filter(|(queue, _)| *queue == target.queue);
                settled.extend(own.map(|(_, range)| *range));
            }
            Settling::AnyHeld => settled.extend_from_slice(&held),
        }
        if !target.is_by_message_id {
            held.clear();
        }
        if held.is_empty() && settled.is_empty() {
            return None;
        }
        Some(Sender {
            held: bounded(held),
            settled: bounded(settled),
            ..Sender::clone(&target.sender)
        })
    }
}

/// Sorts `ranges`, and joins those beyond [`RANGES_MAX`]. An offset too many can let a duplicate
/// through, but drops nothing.
fn bounded(ranges: Vec<OffsetRange>) -> Vec<OffsetRange> {
    let mut ranges = merged(ranges);
    if ranges.len() > RANGES_MAX {
        let end = ranges[ranges.len() - 1].end;
        ranges.truncate(RANGES_MAX);
        ranges[RANGES_MAX - 1].end = end;
    }
    ranges.shrink_to_fit();
    ranges
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    #[test]
    fn bounded_ranges_keep_every_offset() {
        let even = (0..1_000).rev().map(|at| Offset(2 * at));
        let settled = bounded(even.clone().map(|at| OffsetRange::new(at, at.plus(1))).collect());
        let sender = Sender { settled, ..Sender::default() };
        assert_eq!(sender.settled.len(), RANGES_MAX);
        assert_eq!(even.filter(|at| sender.has_settled(*at)).count(), 1_000);
        assert!(!sender.has_settled(Offset(1)) && !sender.has_settled(Offset(1_999)));
    }
}

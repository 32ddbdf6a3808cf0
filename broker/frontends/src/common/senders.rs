//! What a connection tells the deduplicating queues that it publishes to: its user, and which of
//! their messages it has received or just removed. A publish is then judged after the connection's
//! earlier settles and before its later ones, without waiting for either (G26).

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_cluster::metadata::KeyCheck;
use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_queue::merged;
use bellwether_shard::names::QueueKind;

use super::outbound::{Deduplicating, Route};
use super::topology::Client;

/// The most ranges in each list of a [`Sender`], which every attempt carries.
const RANGES_MAX: usize = 256;

/// The same for a delay queue, which stores the list in each record.
const STORED_RANGES_MAX: usize = 16;

/// The messages that a transaction removes once its publishes are stored.
#[derive(Default)]
pub(crate) struct Settling(BTreeMap<QueueId, Vec<OffsetRange>>);

impl Settling {
    pub fn add(&mut self, queue: QueueId, offsets: Vec<OffsetRange>) {
        let known = self.0.entry(queue).or_default();
        known.extend(offsets);
        *known = bounded(std::mem::take(known), RANGES_MAX);
    }
}

impl Client {
    /// The value of [`Route::deduplicating`] for these queues.
    pub fn deduplicating(&self, queues: &[QueueId]) -> Vec<Deduplicating> {
        let target = |(queue, check): (QueueId, KeyCheck)| {
            // Without a user, the messages of different users can share a batch.
            let user = self.admission.user().filter(|_| check != KeyCheck::Header);
            let sender = Sender { user: user.map(|user| user.name.clone()), ..Sender::default() };
            Deduplicating { queue, check, sender: Arc::new(sender) }
        };
        self.service.catalog.deduplicating(queues).into_iter().map(target).collect()
    }

    /// `route` with the connection's current deliveries, if any of them matter to its queues.
    pub(crate) fn with_deliveries(&self, route: &Route, settling: &Settling) -> Option<Arc<Route>> {
        let mut changed: Option<Route> = None;
        for (at, target) in route.deduplicating.iter().enumerate() {
            if let Some(sender) = self.current_sender(target, settling) {
                changed.get_or_insert_with(|| route.clone()).deduplicating[at].sender =
                    Arc::new(sender);
            }
        }
        changed.map(Arc::new)
    }

    fn current_sender(&self, target: &Deduplicating, settling: &Settling) -> Option<Sender> {
        if QueueKind::of(target.queue).is_stream() {
            return None;
        }
        if target.check == KeyCheck::Deferred {
            // The bindings at the end of the delay decide which queue these are compared with.
            let held = bounded(self.inbox_budget.received_anywhere(), STORED_RANGES_MAX);
            return (!held.is_empty()).then(|| Sender { held, ..Sender::clone(&target.sender) });
        }
        let (mut held, mut settled) = self.inbox_budget.received_and_leaving(target.queue);
        if let Some(offsets) = settling.0.get(&target.queue) {
            settled.extend_from_slice(offsets);
        }
        if target.check == KeyCheck::Header {
            held.clear();
        }
        if held.is_empty() && settled.is_empty() {
            return None;
        }
        Some(Sender {
            held: bounded(held, RANGES_MAX),
            settled: bounded(settled, RANGES_MAX),
            ..Sender::clone(&target.sender)
        })
    }
}

/// Sorts `ranges`, and joins those beyond `max`. An offset too many can let a duplicate
/// through, but drops nothing.
fn bounded(ranges: Vec<OffsetRange>, max: usize) -> Vec<OffsetRange> {
    let mut ranges = merged(ranges);
    if ranges.len() > max {
        let end = ranges[ranges.len() - 1].end;
        ranges.truncate(max);
        ranges[max - 1].end = end;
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
        let settled =
            bounded(even.clone().map(|at| OffsetRange::new(at, at.plus(1))).collect(), RANGES_MAX);
        let sender = Sender { settled, ..Sender::default() };
        assert_eq!(sender.settled.len(), RANGES_MAX);
        assert_eq!(even.filter(|at| sender.has_settled(*at)).count(), 1_000);
        assert!(!sender.has_settled(Offset(1)) && !sender.has_settled(Offset(1_999)));
    }
}

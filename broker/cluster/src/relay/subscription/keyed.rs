//! What a connection remembers of its deliveries from deduplicating queues. Its publishes tell the
//! leader, which would otherwise drop a job that a worker publishes again (guarantee G26).

use std::collections::BTreeMap;

use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::{DeliveredRun, RequeueCause, Settlement};
use bellwether_protocol::deduplication::DeduplicateBy;
use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_queue::{OffsetSet, merged};
use bellwether_shard::names::QueueKind;

use crate::relay::leaders::ClusterView;
use crate::relay::state::SubscriptionState;

/// The most ranges that [`Received`] keeps of one queue.
const RECEIVED_RANGES_MAX: usize = 32;

/// [`KeyedDeliveries::last`] is pruned when it has doubled, and grown by this many offsets.
const PRUNE_MARGIN: u64 = 256;

/// The settings of a deduplicating queue that matter to its consumers.
#[derive(Clone, Copy, Default)]
pub(in crate::relay) struct KeyRules {
    is_by_message_id: bool,
    delivery_limit: Option<u32>,
    /// A release has a retry delay, so it counts toward the limit.
    counts_releases: bool,
}

impl KeyRules {
    pub fn of(definition: &QueueDefinition) -> Option<KeyRules> {
        let QueueDefinition { queue, behavior, limits, .. } = definition;
        let settings = behavior.deduplication.as_ref()?;
        let limit = limits.delivery_limit.filter(|limit| *limit > 0);
        let rules = KeyRules {
            is_by_message_id: settings.by == DeduplicateBy::MessageId,
            delivery_limit: if behavior.forbids_requeue { Some(0) } else { limit },
            counts_releases: behavior.returned_delay_ms > 0,
        };
        (!QueueKind::of(*queue).is_stream()).then_some(rules)
    }
}

/// One subscription's deliveries. It stays empty unless the queue deduplicates.
#[derive(Default)]
pub(super) struct KeyedDeliveries {
    rules: KeyRules,
    /// The version of the catalog from which `rules` were read.
    version: Option<u64>,
    /// The messages that were taken at their delivery limit, so that a requeue removes them.
    last: OffsetSet,
    prune_above: u64,
}

impl KeyedDeliveries {
    pub fn refresh(&mut self, queue: QueueId, cluster: &dyn ClusterView) {
        let version = Some(cluster.definitions_version());
        if self.version != version {
            self.version = version;
            self.rules = cluster.key_rules(queue).unwrap_or_default();
        }
    }

    /// Returns the run's offsets if they belong in [`Received`].
    pub fn on_taken(
        &mut self,
        run: &DeliveredRun,
        state: &SubscriptionState,
    ) -> Option<OffsetRange> {
        let offsets = OffsetRange::new(run.first, run.first.plus(run.messages.count().into()));
        if self.rules.delivery_limit.is_some_and(|limit| run.returns >= limit) {
            self.last.insert(offsets);
            self.prune(state);
        }
        self.rules.is_by_message_id.then_some(offsets)
    }

    /// Those of `offsets` that leave the queue through a settle of this kind.
    pub fn removed_by(
        &self,
        (settlement, cause): (Settlement, RequeueCause),
        offsets: OffsetRange,
    ) -> Vec<OffsetRange> {
        if settlement != Settlement::Return {
            return vec![offsets];
        }
        let counts = match cause {
            RequeueCause::Failed | RequeueCause::Returned => true,
            RequeueCause::Released => self.rules.counts_releases,
            RequeueCause::Unsent => false,
        };
        if counts { self.last.runs(offsets).collect() } else { Vec::new() }
    }

    /// The messages that leave the queue through settles that are not known to be committed.
    pub fn leaving(&self, state: &SubscriptionState) -> Vec<OffsetRange> {
        let removed = state.settling().flat_map(|(kind, offsets)| self.removed_by(kind, offsets));
        if self.last.is_empty() {
            return removed.collect();
        }
        let mut leaving = OffsetSet::default();
        leaving.extend(removed);
        // The last delivery can overtake the confirm of the requeue before it.
        for held in state.offsets_of(0..u64::MAX) {
            leaving.remove(held);
        }
        leaving.iter().collect()
    }

    fn prune(&mut self, state: &SubscriptionState) {
        if self.last.len() <= self.prune_above {
            return;
        }
        let before = std::mem::take(&mut self.last);
        let settling = state.settling().map(|(_, offsets)| offsets);
        for offsets in state.offsets_of(0..u64::MAX).chain(settling) {
            self.last.extend(before.runs(offsets));
        }
        self.prune_above = 2 * self.last.len() + PRUNE_MARGIN;
    }
}

/// The messages that a connection has received from queues that deduplicate by message id.
#[derive(Default)]
pub(super) struct Received(BTreeMap<QueueId, Vec<OffsetRange>>);

impl Received {
    /// At the limit, the two oldest ranges are joined. An offset too many drops no message.
    pub fn add(&mut self, queue: QueueId, offsets: OffsetRange, exists: impl Fn(QueueId) -> bool) {
        if !self.0.contains_key(&queue) {
            self.0.retain(|known, _| exists(*known));
        }
        let ranges = self.0.entry(queue).or_default();
        ranges.push(offsets);
        *ranges = merged(std::mem::take(ranges));
        if ranges.len() > RECEIVED_RANGES_MAX {
            let oldest = ranges.remove(0);
            ranges[0].first = oldest.first;
        }
    }

    pub fn of(&self, queue: QueueId) -> Vec<OffsetRange> {
        self.0.get(&queue).cloned().unwrap_or_default()
    }

    pub fn of_all_queues(&self) -> Vec<OffsetRange> {
        self.0.values().flatten().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::client::ConsumerAttached;
    use bellwether_protocol::ids::Epoch;

    use super::*;
    use crate::relay::state::Event;
    use crate::relay::state::tests::{PUSH, QUEUE, ranges, run};

    #[test]
    fn only_a_counted_requeue_of_the_last_delivery_removes_a_message() {
        let rules = KeyRules { delivery_limit: Some(1), ..KeyRules::default() };
        let mut keyed = KeyedDeliveries { rules, ..KeyedDeliveries::default() };
        let mut state = SubscriptionState::new(QUEUE, PUSH);
        let attachment = state.begin_attachment();
        let epoch = Epoch(1);
        let answer =
            ConsumerAttached { epoch, queue: QUEUE, held: Vec::new(), settled: Vec::new() };
        state.handle_event(attachment, Event::Attached(answer));
        for (offset, returns, cause, leaving) in [
            (3, 1, RequeueCause::Released, Vec::new()),
            (5, 0, RequeueCause::Failed, Vec::new()),
            (5, 1, RequeueCause::Returned, ranges(&[(5, 6)])),
        ] {
            let delivered = DeliveredRun { returns, ..run(offset..offset + 1) };
            state.handle_event(attachment, Event::Delivered(epoch, vec![delivered]));
            let taken = state.take(1).unwrap();
            assert_eq!(keyed.on_taken(&taken.run, &state), None);
            assert!(keyed.leaving(&state).is_empty(), "before {cause:?}");
            let ids = taken.first_id..taken.first_id + 1;
            state.settle_as((Settlement::Return, cause), &[ids]);
            assert_eq!(keyed.leaving(&state), leaving, "after {cause:?}");
        }
    }

    #[test]
    fn received_offsets_are_bounded_and_kept_until_their_queue_is_deleted() {
        let mut received = Received::default();
        for at in 0..100 {
            received.add(QUEUE, ranges(&[(2 * at, 2 * at + 1)])[0], |_| true);
        }
        assert_eq!(received.of(QUEUE).len(), RECEIVED_RANGES_MAX);
        assert_eq!(received.of(QUEUE)[..2], ranges(&[(0, 137), (138, 139)])[..]);
        let other = ranges(&[(7, 8)]);
        received.add(QueueId(uuid::Uuid::from_u128(999)), other[0], |queue| queue != QUEUE);
        assert_eq!(received.of_all_queues(), other);
    }
}

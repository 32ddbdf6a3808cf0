//! Per-broker load (replicas and preferred leaderships), and the candidates for replica placement.

use std::collections::HashSet;

use bellwether_coordinator::placement::{BrokerLoad, DiskSpace};
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::client::Drain;
use bellwether_protocol::ids::BrokerId;

use super::{Tree, holders};

/// The number of replicas and preferred leaderships assigned to a broker.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    replicas: u32,
    leaders: u32,
    /// The number of queues whose replica set or ISR includes the broker.
    assigned_or_in_sync: u32,
}

/// The live brokers, split by whether they can take replicas of a new queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlacementCandidates {
    /// Brokers that can hold a replica.
    pub brokers: Vec<BrokerLoad>,
    /// Brokers that are being drained of their replicas, or retired.
    pub draining: Vec<BrokerId>,
}

impl Tree {
    pub(super) fn count_load(&mut self, before: Option<&QueueState>, after: Option<&QueueState>) {
        for (state, counts) in [(before, false), (after, true)] {
            let Some(state) = state else { continue };
            let change = |count: &mut u32| {
                *count = if counts { *count + 1 } else { count.saturating_sub(1) };
            };
            for broker in &state.replicas {
                change(&mut self.loads.entry(*broker).or_default().replicas);
            }
            if let Some(first) = state.replicas.first() {
                change(&mut self.loads.entry(*first).or_default().leaders);
            }
            for broker in holders(state) {
                change(&mut self.loads.entry(broker).or_default().assigned_or_in_sync);
            }
        }
    }

    /// Brokers that are in the replica set or ISR of any queue.
    pub fn replica_holders(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.loads
            .iter()
            .filter(|(_, load)| load.assigned_or_in_sync > 0)
            .map(|(broker, _)| *broker)
    }

    /// Offline brokers that have replicas or are being drained. Excludes retired brokers that have
    /// no replicas left.
    pub fn absent(&self) -> Vec<BrokerId> {
        let drained = self.drained.keys().filter(|broker| !self.retired.contains(broker));
        let mut absent: Vec<BrokerId> = self.replica_holders().chain(drained.copied()).collect();
        absent.retain(|broker| self.broker_by_id(*broker).is_none());
        absent.sort_unstable();
        absent.dedup();
        absent
    }

    /// The number of queues whose replica set or ISR includes the broker.
    pub fn replica_count(&self, broker: BrokerId) -> u32 {
        self.loads.get(&broker).map_or(0, |load| load.assigned_or_in_sync)
    }

    /// The brokers that could take a replica if all were live: those that have joined, and are
    /// neither retired nor drained of replicas.
    pub fn replica_capacity(&self) -> usize {
        let takes_replicas = |broker: &&BrokerId| self.drained.get(broker) != Some(&Drain::Copies);
        self.joined.difference(&self.retired).filter(takes_replicas).count()
    }

    /// The placement candidates for a new queue. A broker drained only of leaderships still takes
    /// replicas.
    pub fn placement_candidates(&self, short_of_space: &[BrokerId]) -> PlacementCandidates {
        let mut candidates = PlacementCandidates::default();
        let mut seen = HashSet::new();
        for record in self.brokers.values() {
            let broker = record.incarnation.broker;
            // Two incarnations of one broker may briefly be registered together.
            if !seen.insert(broker) {
                continue;
            }
            let drain = self.drained.get(&broker);
            if drain == Some(&Drain::Copies) {
                candidates.draining.push(broker);
                continue;
            }
            let load = self.loads.get(&broker).copied().unwrap_or_default();
            candidates.brokers.push(BrokerLoad {
                broker,
                rack: record.rack.clone(),
                replicas: load.replicas,
                leaders: load.leaders,
                may_lead: drain.is_none() && record.slow.is_none(),
                space: match (record.disk_full, short_of_space.contains(&broker)) {
                    (true, _) => DiskSpace::Full,
                    (false, true) => DiskSpace::Short,
                    (false, false) => DiskSpace::Ample,
                },
            });
        }
        candidates
    }
}

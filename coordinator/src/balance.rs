//! Rebalancing of replicas and leaders: replaces replicas on leaving brokers, adds missing ones,
//! and spreads replicas and leaders evenly. The planner is pure and deterministic: it maps a
//! cluster view to new queue states.
//!
//! A reassignment changes only the replica set. A new replica catches up and joins the ISR, a
//! removed one leaves once all others are in sync, and the first replica takes over as leader after
//! the rebalance delay. Leaders and followers do this on their own, so it does not matter which
//! broker plans, or whether any does.

mod estimate;
mod leaders;

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::{BrokerId, QueueId};

use self::leaders::{LeaderGraph, is_even, prefer};
use crate::coordinator::Version;
use crate::placement::tie_breaker;
use crate::records::QueueState;

/// What a broker may be assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerAvailability {
    /// May hold replicas and lead.
    Active,
    /// Not live but may return. Its replicas stay assigned.
    Offline,
    /// Keeps its replicas but must not lead.
    FollowerOnly,
    /// Must hold nothing: it is being drained, or has been offline for too long.
    Leaving,
}

/// A broker that is live or is assigned a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerView {
    pub broker: BrokerId,
    pub rack: Option<String>,
    pub availability: BrokerAvailability,
}

/// A queue's current state and replication settings.
#[derive(Clone, Copy, Debug)]
pub struct QueueView<'a> {
    pub queue: QueueId,
    /// The requested number of replicas.
    pub wanted: u8,
    /// The requested `min_isr`. The state's value may be lower while replicas are missing.
    pub min_isr: u8,
    pub state: &'a QueueState,
    pub version: Version,
}

/// A queue state to write, and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub queue: QueueId,
    pub version: Version,
    pub state: QueueState,
    pub why: ChangeReason,
}

/// The reason for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeReason {
    /// A replica moves off a leaving broker.
    ReplaceReplica { from: BrokerId, to: BrokerId },
    /// The queue has fewer replicas than requested.
    AddReplica { to: BrokerId },
    /// One broker holds more than its share.
    BalanceReplicas { from: BrokerId, to: BrokerId },
    /// Two replicas share a rack while another rack has none.
    SpreadRacks { from: BrokerId, to: BrokerId },
    /// The preferred leader changes.
    MoveLeader { from: BrokerId, to: BrokerId },
    /// Enough replicas are in sync to restore the requested `min_isr`.
    RaiseMinIsr { to: u8 },
}

/// A snapshot of brokers and queues to plan from.
#[derive(Debug)]
pub struct ClusterView<'a> {
    brokers: BTreeMap<BrokerId, BrokerView>,
    queues: Vec<QueueView<'a>>,
}

impl<'a> ClusterView<'a> {
    #[must_use]
    pub fn new(
        brokers: impl IntoIterator<Item = BrokerView>,
        queues: Vec<QueueView<'a>>,
    ) -> ClusterView<'a> {
        let brokers = brokers.into_iter().map(|view| (view.broker, view)).collect();
        ClusterView { brokers, queues }
    }

    /// The next replica reassignment, if any.
    #[must_use]
    pub fn next_replica_change(&self) -> Option<Change> {
        self.next_replica_changes(1, |_| false).pop()
    }

    /// Up to `max` reassignments of different queues, none of which `is_moving` already. In priority
    /// order: leaving brokers and missing replicas, least redundant queue first; rack spread; even
    /// load.
    #[must_use]
    pub fn next_replica_changes(
        &self,
        max: usize,
        is_moving: impl Fn(QueueId) -> bool,
    ) -> Vec<Change> {
        let mut loads = self.loads(|state| &state.replicas);
        let mut queues: Vec<_> =
            self.queues.iter().copied().filter(|view| !is_moving(view.queue)).collect();
        queues.sort_by_key(
            |view| if self.needs_repair(view) { view.state.isr.len() } else { usize::MAX },
        );
        let mut rest = ClusterView { brokers: self.brokers.clone(), queues };
        let mut changes = Vec::new();
        while changes.len() < max
            && let Some(change) = rest.first_replica_change(&loads)
            && let Some(at) = rest.queues.iter().position(|view| view.queue == change.queue)
        {
            for broker in &rest.queues.remove(at).state.replicas {
                loads.entry(*broker).and_modify(|load| *load -= 1);
            }
            for broker in &change.state.replicas {
                loads.entry(*broker).and_modify(|load| *load += 1);
            }
            changes.push(change);
        }
        changes
    }

    fn needs_repair(&self, view: &QueueView<'_>) -> bool {
        let leaves = |broker: &BrokerId| self.availability(*broker) == BrokerAvailability::Leaving;
        view.state.replicas.len() < usize::from(view.wanted)
            || view.state.replicas.iter().any(leaves)
    }

    fn first_replica_change(&self, loads: &BTreeMap<BrokerId, u32>) -> Option<Change> {
        let repair = |view| self.replace(view, loads).or_else(|| self.add(view, loads));
        (self.queues.iter().find_map(repair))
            .or_else(|| self.next_rack_change(loads))
            .or_else(|| self.balance_replicas(loads))
    }

    /// Up to `max` changes of preferred leader.
    #[must_use]
    pub fn next_leader_changes(&self, max: usize) -> Vec<Change> {
        let mut loads = self.loads(|state| &state.replicas[..state.replicas.len().min(1)]);
        let is_to_give_up = |first: BrokerId| {
            matches!(
                self.availability(first),
                BrokerAvailability::Leaving | BrokerAvailability::FollowerOnly
            )
        };
        let mut firsts = self.queues.iter().filter_map(|view| view.state.replicas.first());
        if is_even(&loads) && !firsts.any(|first| is_to_give_up(*first)) {
            // Fast path for the usual case: the code below clones every replica set.
            return Vec::new();
        }
        let mut replica_sets: Vec<Vec<BrokerId>> =
            self.queues.iter().map(|view| view.state.replicas.clone()).collect();
        for (view, replicas) in self.queues.iter().zip(&mut replica_sets) {
            let Some(first) = replicas.first().copied() else { continue };
            if is_to_give_up(first)
                && let Some(to) = self.best_leader(view, replicas, &loads)
            {
                prefer(replicas, to);
                *loads.entry(to).or_default() += 1;
            }
        }
        self.queues
            .iter()
            .zip(LeaderGraph::new(replica_sets, loads).balance(max))
            .filter(|(view, replicas)| *replicas != view.state.replicas)
            .take(max)
            .map(|(view, replicas)| {
                let why =
                    ChangeReason::MoveLeader { from: view.state.replicas[0], to: replicas[0] };
                change(view, QueueState { replicas, ..view.state.clone() }, why)
            })
            .collect()
    }

    /// Restores `min_isr` for queues whose ISR has reached the requested number of replicas.
    #[must_use]
    pub fn min_isr_to_raise(&self) -> Vec<Change> {
        self.queues
            .iter()
            .filter(|view| view.state.min_isr < view.min_isr)
            .filter(|view| view.state.isr.len() >= usize::from(view.wanted))
            .map(|view| {
                let state = QueueState { min_isr: view.min_isr, ..view.state.clone() };
                change(view, state, ChangeReason::RaiseMinIsr { to: view.min_isr })
            })
            .collect()
    }

    fn availability(&self, broker: BrokerId) -> BrokerAvailability {
        self.brokers.get(&broker).map_or(BrokerAvailability::Offline, |view| view.availability)
    }

    /// For each active broker, the number of queues for which `named` lists it.
    fn loads(&self, named: impl Fn(&'a QueueState) -> &'a [BrokerId]) -> BTreeMap<BrokerId, u32> {
        let serving =
            self.brokers.values().filter(|view| view.availability == BrokerAvailability::Active);
        let mut loads: BTreeMap<BrokerId, u32> = serving.map(|view| (view.broker, 0)).collect();
        for broker in self.queues.iter().flat_map(|view| named(view.state)) {
            if let Some(load) = loads.get_mut(broker) {
                *load += 1;
            }
        }
        loads
    }

    /// The best broker for a replica in addition to `others`: prefers an unused rack, then the
    /// lowest load.
    fn best_holder(
        &self,
        view: &QueueView<'_>,
        others: &[BrokerId],
        loads: &BTreeMap<BrokerId, u32>,
    ) -> Option<BrokerId> {
        let candidates = loads.keys().filter(|broker| !others.contains(broker));
        let key = |broker: &BrokerId| {
            (self.shares_rack(*broker, others), loads[broker], tie_breaker(view.queue, *broker))
        };
        candidates.min_by_key(|broker| key(broker)).copied()
    }

    fn rack(&self, broker: BrokerId) -> Option<&str> {
        self.brokers.get(&broker)?.rack.as_deref()
    }

    fn shares_rack(&self, broker: BrokerId, others: &[BrokerId]) -> bool {
        let mine = self.rack(broker);
        mine.is_some() && others.iter().any(|other| self.rack(*other) == mine)
    }

    fn best_leader(
        &self,
        view: &QueueView<'_>,
        replicas: &[BrokerId],
        loads: &BTreeMap<BrokerId, u32>,
    ) -> Option<BrokerId> {
        let candidates = replicas.iter().filter(|broker| loads.contains_key(broker));
        candidates.min_by_key(|broker| (loads[broker], tie_breaker(view.queue, **broker))).copied()
    }

    fn replace(&self, view: &QueueView<'_>, loads: &BTreeMap<BrokerId, u32>) -> Option<Change> {
        let leaves = |broker: &BrokerId| self.availability(*broker) == BrokerAvailability::Leaving;
        let at = view.state.replicas.iter().position(leaves)?;
        self.swap(view, at, loads, |from, to| ChangeReason::ReplaceReplica { from, to })
    }

    fn add(&self, view: &QueueView<'_>, loads: &BTreeMap<BrokerId, u32>) -> Option<Change> {
        let replicas = &view.state.replicas;
        if replicas.len() >= usize::from(view.wanted) {
            return None;
        }
        let to = self.best_holder(view, replicas, loads)?;
        let mut state = view.state.clone();
        state.replicas.push(to);
        Some(change(view, state, ChangeReason::AddReplica { to }))
    }

    /// Skips the queues that already use every rack. With fewer racks than replicas, each of them
    /// would otherwise cost a search through all brokers.
    fn next_rack_change(&self, loads: &BTreeMap<BrokerId, u32>) -> Option<Change> {
        if self.brokers.values().all(|view| view.rack.is_none()) {
            return None;
        }
        let racks: BTreeSet<Option<&str>> = loads.keys().map(|broker| self.rack(*broker)).collect();
        let misses_a_rack = |view: &&QueueView<'_>| {
            let is_used = |rack| view.state.replicas.iter().any(|one| self.rack(*one) == rack);
            racks.iter().any(|rack| rack.is_none() || !is_used(*rack))
        };
        self.queues.iter().filter(misses_a_rack).find_map(|view| self.spread_racks(view, loads))
    }

    /// Moves one of two replicas that share a rack to an unused rack. Picks the later one, because
    /// the first is the preferred leader.
    fn spread_racks(
        &self,
        view: &QueueView<'_>,
        loads: &BTreeMap<BrokerId, u32>,
    ) -> Option<Change> {
        let replicas = &view.state.replicas;
        let without = |at: usize| {
            let mut others = replicas.clone();
            others.remove(at);
            others
        };
        let at =
            (0..replicas.len()).rev().find(|at| self.shares_rack(replicas[*at], &without(*at)))?;
        let to = self.best_holder(view, &without(at), loads)?;
        if to == replicas[at] || self.shares_rack(to, &without(at)) {
            return None;
        }
        self.swap(view, at, loads, |from, to| ChangeReason::SpreadRacks { from, to })
    }

    fn balance_replicas(&self, loads: &BTreeMap<BrokerId, u32>) -> Option<Change> {
        let (light, least) = loads.iter().min_by_key(|(_, load)| **load)?;
        // Try brokers by descending load: the fullest may share all its queues with the emptiest.
        let mut heavy: Vec<_> = loads.iter().filter(|(_, load)| **load >= least + 2).collect();
        heavy.sort_by_key(|(broker, load)| (std::cmp::Reverse(**load), **broker));
        heavy.into_iter().find_map(|(from, _)| {
            self.queues.iter().find_map(|view| {
                let replicas = &view.state.replicas;
                let at = replicas.iter().position(|broker| broker == from)?;
                let mut others = replicas.clone();
                others.remove(at);
                let worse = self.shares_rack(*light, &others) && !self.shares_rack(*from, &others);
                if others.contains(light) || worse {
                    return None;
                }
                let mut state = view.state.clone();
                state.replicas[at] = *light;
                Some(change(view, state, ChangeReason::BalanceReplicas { from: *from, to: *light }))
            })
        })
    }

    fn swap(
        &self,
        view: &QueueView<'_>,
        at: usize,
        loads: &BTreeMap<BrokerId, u32>,
        why: impl Fn(BrokerId, BrokerId) -> ChangeReason,
    ) -> Option<Change> {
        let from = view.state.replicas[at];
        let mut others = view.state.replicas.clone();
        others.remove(at);
        let mut taken = others.clone();
        taken.push(from);
        let to = self.best_holder(view, &others, loads).filter(|to| !taken.contains(to))?;
        let mut state = view.state.clone();
        state.replicas[at] = to;
        Some(change(view, state, why(from, to)))
    }
}

fn change(view: &QueueView<'_>, state: QueueState, why: ChangeReason) -> Change {
    Change { queue: view.queue, version: view.version, state, why }
}

/// Previews the first `max` changes in order, assuming that each succeeds and nothing else happens.
#[must_use]
pub fn preview(
    brokers: &[BrokerView],
    queues: &[QueueView<'_>],
    max: usize,
) -> Vec<(QueueId, ChangeReason)> {
    let mut states: Vec<QueueState> = queues.iter().map(|view| view.state.clone()).collect();
    let places: BTreeMap<QueueId, usize> =
        queues.iter().enumerate().map(|(at, view)| (view.queue, at)).collect();
    let mut steps = Vec::new();
    while steps.len() < max {
        let views = queues.iter().zip(&states);
        let views = views.map(|(view, state)| QueueView { state, ..*view }).collect();
        let picture = ClusterView::new(brokers.to_vec(), views);
        let next = match picture.next_replica_change() {
            Some(copy) => vec![copy],
            None => picture.next_leader_changes(max - steps.len()),
        };
        if next.is_empty() {
            break;
        }
        for change in next {
            states[places[&change.queue]] = change.state;
            steps.push((change.queue, change.why));
        }
    }
    steps
}

#[cfg(test)]
mod tests;

//! Leader balancing: a working copy of the replica sets, indexed by the pairs of brokers between
//! which a leadership can move. The index is built once, so the cost of a move does not depend on
//! the number of queues.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bellwether_protocol::ids::BrokerId;

/// Leader changes in the order of their application: a queue's index and its new preferred leader.
type Chain = Vec<(usize, BrokerId)>;

pub(super) struct LeaderGraph {
    replica_sets: Vec<Vec<BrokerId>>,
    /// The number of queues that prefer each active broker.
    loads: BTreeMap<BrokerId, u32>,
    /// For two active brokers, the queues that prefer the first and have a replica on the second.
    edges: BTreeMap<(BrokerId, BrokerId), BTreeSet<usize>>,
}

impl LeaderGraph {
    pub fn new(replica_sets: Vec<Vec<BrokerId>>, loads: BTreeMap<BrokerId, u32>) -> LeaderGraph {
        let mut graph = LeaderGraph { replica_sets, loads, edges: BTreeMap::new() };
        if !is_even(&graph.loads) {
            (0..graph.replica_sets.len()).for_each(|queue| graph.index(queue, true));
        }
        graph
    }

    /// Shifts up to `max` leaderships to brokers that lead at least two fewer queues, and returns
    /// the replica sets.
    pub fn balance(mut self, max: usize) -> Vec<Vec<BrokerId>> {
        for _ in 0..max {
            let Some(chain) = self.next_chain() else { break };
            for (queue, to) in chain {
                self.index(queue, false);
                *self.loads.entry(self.replica_sets[queue][0]).or_default() -= 1;
                prefer(&mut self.replica_sets[queue], to);
                *self.loads.entry(to).or_default() += 1;
                self.index(queue, true);
            }
        }
        self.replica_sets
    }

    /// Adds a queue to its edges, or removes it from them.
    fn index(&mut self, queue: usize, add: bool) {
        let Some((from, others)) = self.replica_sets[queue].split_first() else { return };
        for to in others.iter().filter(|to| self.loads.contains_key(to)) {
            let queues = self.edges.entry((*from, *to)).or_default();
            match add {
                true => queues.insert(queue),
                false => queues.remove(&queue),
            };
        }
    }

    /// The changes that shift one leadership off the busiest broker that can lose one, directly or
    /// through other brokers.
    fn next_chain(&self) -> Option<Chain> {
        let least = self.loads.values().min()?;
        let mut heavy: Vec<_> = self.loads.iter().filter(|(_, load)| **load >= least + 2).collect();
        heavy.sort_by_key(|(broker, load)| (std::cmp::Reverse(**load), **broker));
        heavy.into_iter().find_map(|(from, _)| self.shortest_chain(*from))
    }

    fn shortest_chain(&self, from: BrokerId) -> Option<Chain> {
        let mut came: BTreeMap<BrokerId, (BrokerId, usize)> = BTreeMap::new();
        let mut open = VecDeque::from([from]);
        while let Some(broker) = open.pop_front() {
            if self.loads[&broker] + 2 <= self.loads[&from] {
                let mut chain = Vec::new();
                let mut to = broker;
                while to != from {
                    let (before, queue) = came[&to];
                    chain.push((queue, to));
                    to = before;
                }
                return Some(chain);
            }
            let edges = self.edges.range((broker, BrokerId(0))..=(broker, BrokerId(u32::MAX)));
            for (to, queue) in edges.filter_map(|((_, to), queues)| Some((*to, *queues.first()?))) {
                if to != from && !came.contains_key(&to) {
                    came.insert(to, (broker, queue));
                    open.push_back(to);
                }
            }
        }
        None
    }
}

/// Moves `broker` to the front of `replicas`.
pub(super) fn prefer(replicas: &mut [BrokerId], broker: BrokerId) {
    if let Some(at) = replicas.iter().position(|one| *one == broker) {
        replicas[..=at].rotate_right(1);
    }
}

/// Whether all loads are within one of each other.
pub(super) fn is_even(loads: &BTreeMap<BrokerId, u32>) -> bool {
    loads.values().max().zip(loads.values().min()).is_none_or(|(max, least)| max - least < 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loads(sets: &[Vec<BrokerId>], brokers: u32) -> BTreeMap<BrokerId, u32> {
        let leads = |broker| sets.iter().filter(|set| set[0] == broker).count() as u32;
        (0..brokers).map(BrokerId).map(|broker| (broker, leads(broker))).collect()
    }

    #[test]
    fn updated_index_plans_like_one_that_is_rebuilt_for_each_move() {
        // A ring of 12 brokers in which only every third one leads.
        let set = |n: u32| [0, 1, 3].map(|next| BrokerId((n * 3 + next) % 12)).to_vec();
        let mut sets: Vec<_> = (0..240).map(set).collect();
        sets.extend((0..12).map(|n| vec![BrokerId(n), BrokerId((n + 1) % 12)]));
        let at_once = LeaderGraph::new(sets.clone(), loads(&sets, 12)).balance(100);
        assert_ne!(at_once, sets);
        for _ in 0..100 {
            sets = LeaderGraph::new(sets.clone(), loads(&sets, 12)).balance(1);
        }
        assert_eq!(at_once, sets);
    }
}

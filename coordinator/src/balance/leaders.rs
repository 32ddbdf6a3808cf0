//! Evens out the numbers of leaderships. The queues are indexed by the pairs of brokers between
//! which a leadership can move, so the cost of a move does not depend on the number of queues.

use std::cmp::Reverse;
use std::collections::VecDeque;

use bellwether_protocol::client::MoveKind;

use super::layout::{Broker, BrokerIndex, QueueIndex};
use super::moves::Reason;
use super::round::Round;
use super::tolerance::Tolerance;

pub(super) struct LeaderGraph {
    tolerance: Tolerance,
    /// The brokers that may still give up a leadership.
    sources: Vec<BrokerIndex>,
    /// For two brokers, the queues that prefer the first and have a replica on the second, the
    /// smallest last.
    edges: Vec<Vec<Vec<QueueIndex>>>,
}

impl LeaderGraph {
    pub fn new(round: &Round<'_>, tolerance: Tolerance) -> LeaderGraph {
        let layout = &round.layout;
        let receivers = layout.brokers.iter().filter(|broker| broker.can_receive());
        let least = receivers.map(|broker| broker.leaders).min().unwrap_or(u64::MAX);
        let has_surplus =
            |one: &Broker| one.is_active() && tolerance.is_exceeded(one.leaders, least);
        let sources = layout.brokers_where(has_surplus);
        if sources.is_empty() {
            return LeaderGraph { tolerance, sources, edges: Vec::new() };
        }
        let mut edges = vec![vec![Vec::new(); layout.brokers.len()]; layout.brokers.len()];
        for (index, queue) in layout.queues.iter().enumerate().rev() {
            let Some((from, others)) = queue.replicas.split_first() else { continue };
            // A handover is pending, which an operator may be waiting for.
            if queue.is_pinned() || !queue.view.state.is_led_by_preferred() {
                continue;
            }
            for to in others {
                if layout.brokers[*to].can_receive() {
                    edges[*from][*to].push(index);
                }
            }
        }
        LeaderGraph { tolerance, sources, edges }
    }

    /// Shifts one leadership off the broker with the most, directly or through other brokers.
    /// Returns whether that was possible.
    pub fn shift_one(&mut self, round: &mut Round<'_>) -> bool {
        self.sources.sort_by_key(|from| (round.layout.brokers[*from].leaders, Reverse(*from)));
        while let Some(from) = self.sources.last().copied() {
            if let Some(chain) = self.shortest_chain(round, from) {
                for (queue, to) in chain {
                    round.layout.move_leader(queue, to, Reason::Counts);
                }
                return true;
            }
            self.sources.pop();
        }
        false
    }

    /// The queues and their new leaders on the shortest path to a broker with clearly fewer.
    fn shortest_chain(
        &mut self,
        round: &Round<'_>,
        from: BrokerIndex,
    ) -> Option<Vec<(QueueIndex, BrokerIndex)>> {
        let brokers = &round.layout.brokers;
        let mut fewest_first = round.layout.brokers_where(Broker::can_receive);
        fewest_first.sort_by_key(|broker| brokers[*broker].leaders);
        let mut reached_by: Vec<Option<(BrokerIndex, QueueIndex)>> = vec![None; brokers.len()];
        let mut open = VecDeque::from([from]);
        while let Some(mut broker) = open.pop_front() {
            if self.tolerance.is_exceeded(brokers[from].leaders, brokers[broker].leaders) {
                let mut chain = Vec::new();
                while let Some((before, queue)) = reached_by[broker] {
                    chain.push((queue, broker));
                    broker = before;
                }
                return Some(chain);
            }
            for to in fewest_first.iter().copied() {
                if to != from
                    && reached_by[to].is_none()
                    && let Some(queue) = self.smallest_between(round, broker, to)
                {
                    reached_by[to] = Some((broker, queue));
                    open.push_back(to);
                }
            }
        }
        None
    }

    /// Also drops the smaller queues whose leadership cannot move that way.
    fn smallest_between(
        &mut self,
        round: &Round<'_>,
        from: BrokerIndex,
        to: BrokerIndex,
    ) -> Option<QueueIndex> {
        let queues = &mut self.edges[from][to];
        while let Some(index) = queues.last().copied() {
            let queue = &round.layout.queues[index];
            if queue.replicas[0] == from
                && self.tolerance.admits_load(&round.layout.brokers[to], queue.leadership_load())
                && !round.would_return(index, MoveKind::Leadership, to)
            {
                return Some(index);
            }
            queues.pop();
        }
        None
    }
}

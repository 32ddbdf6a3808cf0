//! A model of a cluster. It applies the planner's changes, checks their invariants, and lets new
//! replicas catch up at the default snapshot rate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_protocol::ids::{BrokerId, QueueId};
use uuid::Uuid;

use super::{GB, MB, member, placed_on};
use crate::balance::{
    BrokerAvailability, BrokerFigures, BrokerView, Change, ClusterView, Memory, Move, Obstacle,
    Plan, QueueFigures, QueueView, Reason, Scope, plan, preview,
};
use crate::records::QueueState;

const TRANSFER_BYTES_PER_SECOND: u64 = 64 * MB;

#[derive(Default)]
pub struct World {
    /// Broker `n` is at index `n`.
    pub brokers: Vec<BrokerView>,
    pub queues: Vec<Queue>,
    pub dead: BTreeSet<BrokerId>,
    pub scope: Scope,
    pub needs_two_racks: bool,
    pub memory: Memory,
    pub now: Duration,
    pub obstacles: Vec<Obstacle>,
    declared: u128,
}

pub struct Queue {
    pub id: QueueId,
    pub state: QueueState,
    pub wanted: u8,
    pub pinned: Vec<BrokerId>,
    pub figures: QueueFigures,
    /// The bytes that each new replica has received.
    received: BTreeMap<BrokerId, u64>,
}

impl World {
    /// One broker with 100 GB for each character, which is its rack. A dot stands for no rack.
    pub fn new(racks: &str) -> World {
        let mut world = World::default();
        for rack in racks.chars() {
            world.add_broker(rack, 100 * GB);
        }
        world
    }

    pub fn add_broker(&mut self, rack: char, capacity_bytes: u64) {
        self.brokers.push(BrokerView {
            rack: (rack != '.').then(|| rack.to_string()),
            figures: Some(BrokerFigures { capacity_bytes, ..BrokerFigures::default() }),
            ..BrokerView::new(BrokerId(self.brokers.len() as u32), BrokerAvailability::Active)
        });
    }

    pub fn add_queue(&mut self, replicas: &[u32], bytes: u64) -> &mut Queue {
        self.declared += 1;
        self.queues.push(Queue {
            id: QueueId(Uuid::from_u128(self.declared)),
            state: placed_on(replicas),
            wanted: replicas.len() as u8,
            pinned: Vec::new(),
            figures: QueueFigures { bytes, ..QueueFigures::default() },
            received: BTreeMap::new(),
        });
        self.queues.last_mut().unwrap()
    }

    /// Adds queues with three replicas, evenly over the present brokers.
    pub fn add_queues(&mut self, count: u32, bytes: u64) {
        let brokers = self.brokers.len() as u32;
        for first in 0..count {
            self.add_queue(&[0, 1, 2].map(|next| (first + next) % brokers), bytes);
        }
    }

    pub fn kill(&mut self, broker: usize) {
        self.brokers[broker].availability = BrokerAvailability::Offline;
        self.dead.insert(self.brokers[broker].broker);
        self.advance(0);
    }

    pub fn restart(&mut self, broker: usize) {
        self.brokers[broker].availability = BrokerAvailability::Active;
        self.dead.remove(&self.brokers[broker].broker);
    }

    pub fn retire(&mut self, broker: usize) {
        self.brokers[broker].availability = BrokerAvailability::Leaving;
    }

    pub fn capacity(&self, broker: usize) -> u64 {
        self.brokers[broker].figures.unwrap().capacity_bytes
    }

    pub fn set_capacity(&mut self, broker: usize, bytes: u64) {
        self.brokers[broker].figures.as_mut().unwrap().capacity_bytes = bytes;
    }

    pub fn preview(&self) -> Plan {
        preview(&self.view(), &self.memory, self.now, 200)
    }

    /// Plans and writes one round.
    pub fn round(&mut self) -> Vec<Move> {
        let mut memory = std::mem::take(&mut self.memory);
        let plan = plan(&self.view(), &mut memory, self.now);
        self.memory = memory;
        self.obstacles = plan.obstacles;
        for change in &plan.changes {
            self.apply(change);
        }
        plan.changes.into_iter().flat_map(|change| change.moves).collect()
    }

    /// Runs a round every 2 s.
    pub fn run(&mut self, seconds: u64) -> Vec<Move> {
        let mut moves = Vec::new();
        for _ in 0..seconds / 2 {
            moves.extend(self.round());
            self.advance(2);
        }
        moves
    }

    /// Does what leaders and followers do.
    pub fn advance(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        for Queue { state, figures, received, .. } in &mut self.queues {
            if state.isr.iter().all(|one| self.dead.contains(&one.broker)) {
                continue;
            }
            state.isr.retain(|one| !self.dead.contains(&one.broker));
            for broker in state.replicas.clone() {
                if !state.is_in_sync(broker) && !self.dead.contains(&broker) {
                    let bytes = received.entry(broker).or_default();
                    *bytes += seconds * TRANSFER_BYTES_PER_SECOND;
                    if *bytes > figures.bytes {
                        state.isr.push(member(broker));
                    }
                }
            }
            if state.is_in_sync(state.replicas[0]) && !state.is_led_by_preferred() {
                state.leader.as_mut().unwrap().broker = state.replicas[0];
                state.given_up.clear();
            }
            if state.replicas.iter().all(|broker| state.is_in_sync(*broker)) {
                state.isr.retain(|one| state.replicas.contains(&one.broker));
                received.clear();
            }
        }
    }

    /// For each broker, the sum of `value` over its replicas. `value` is told whether one leads.
    pub fn totals(&self, value: impl Fn(&Queue, bool) -> u64) -> Vec<u64> {
        let mut totals = vec![0; self.brokers.len()];
        for queue in &self.queues {
            for (position, broker) in queue.state.replicas.iter().enumerate() {
                totals[broker.0 as usize] += value(queue, position == 0);
            }
        }
        totals
    }

    pub fn replicas(&self) -> Vec<u64> {
        self.totals(|_, _| 1)
    }

    pub fn leaders(&self) -> Vec<u64> {
        self.totals(|_, leads| leads.into())
    }

    pub fn loads(&self) -> Vec<u64> {
        self.totals(|queue, leads| if leads { queue.leader_load() } else { queue.figures.written })
    }

    /// Counts a moving replica in full at both ends.
    pub fn stored(&self) -> Vec<u64> {
        let mut stored = self.totals(|queue, _| queue.figures.bytes);
        for queue in &self.queues {
            for broker in queue.state.departing() {
                stored[broker.0 as usize] += queue.figures.bytes;
            }
        }
        stored
    }

    /// The number of racks that hold a replica.
    pub fn spread(&self, state: &QueueState) -> usize {
        let rack = |broker: &BrokerId| self.brokers[broker.0 as usize].rack.as_ref().ok_or(*broker);
        state.replicas.iter().map(rack).collect::<BTreeSet<_>>().len()
    }

    fn view(&self) -> ClusterView<'_> {
        let mut brokers = self.brokers.clone();
        for view in brokers.iter_mut().filter(|view| self.dead.contains(&view.broker)) {
            *view = BrokerView::new(view.broker, view.availability);
        }
        let queues = self.queues.iter().map(|queue| QueueView {
            wanted: queue.wanted,
            min_isr: 2,
            needs_two_racks: self.needs_two_racks,
            pinned: &queue.pinned,
            is_led: queue.state.isr.iter().any(|one| !self.dead.contains(&one.broker)),
            figures: queue.figures,
            ..QueueView::new(queue.id, &queue.state)
        });
        ClusterView { brokers, queues: queues.collect(), scope: self.scope }
    }

    fn apply(&mut self, change: &Change) {
        let at = self.queues.binary_search_by_key(&change.queue, |queue| queue.id).unwrap();
        let (old, new) = (&self.queues[at].state, &change.state);
        assert_eq!(new.isr, old.isr, "{change:?}");
        let distinct = BTreeSet::from_iter(&new.replicas).len();
        assert!(distinct == new.replicas.len() && distinct >= old.replicas.len(), "{change:?}");
        let is_repair = |one: &Move| matches!(one.reason, Reason::Repair | Reason::Cancelled);
        assert!(
            self.spread(new) >= self.spread(old) || change.moves.iter().any(is_repair),
            "{change:?}"
        );
        self.memory.record(change, self.now);
        self.queues[at].state = new.clone();
    }
}

impl Queue {
    /// Publishes and consumes this many bytes per second.
    pub fn set_traffic(&mut self, bytes_per_second: u64) {
        self.figures.written = bytes_per_second;
        self.figures.delivered = bytes_per_second;
    }

    pub fn leader_load(&self) -> u64 {
        self.figures.written * self.state.replicas.len() as u64 + self.figures.delivered
    }

    pub fn brokers(&self) -> Vec<u32> {
        self.state.replicas.iter().map(|broker| broker.0).collect()
    }
}

pub fn reasons(moves: &[Move]) -> Vec<Reason> {
    moves.iter().map(|one| one.reason).collect()
}

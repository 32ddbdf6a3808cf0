//! The layout: a working copy of the replica sets, with each broker's totals as they will be once
//! all moves have finished. The passes try moves on it, and can undo them.

use std::collections::BTreeMap;

use bellwether_protocol::client::MoveKind;
use bellwether_protocol::ids::BrokerId;

use super::moves::{Change, Move, Reason};
use super::view::{BrokerAvailability, BrokerView, QueueView};
use crate::records::QueueState;

/// The size that even an empty replica counts for, so that it needs some space.
const REPLICA_BYTES_MIN: u64 = 4_096;

/// A position in [`Layout::brokers`].
pub(super) type BrokerIndex = usize;
/// A position in [`Layout::queues`].
pub(super) type QueueIndex = usize;

pub(super) struct Layout<'a> {
    /// Sorted by id.
    pub brokers: Vec<Broker>,
    /// The smallest first.
    pub queues: Vec<Queue<'a>>,
    steps: Vec<Step>,
}

pub(super) struct Broker {
    pub id: BrokerId,
    /// A broker without a rack has one of its own.
    pub rack: usize,
    pub has_rack: bool,
    pub availability: BrokerAvailability,
    pub is_full: bool,
    pub capacity: Option<u64>,
    /// The size of the replicas that are assigned to it.
    pub assigned_bytes: u64,
    /// The size of the logs that it still holds besides.
    pub lingering_bytes: u64,
    /// The bytes per second that it writes and sends.
    pub load: u64,
    pub replicas: u64,
    pub leaders: u64,
    /// Its queues at the start of the round, the smallest first.
    pub queues: Vec<QueueIndex>,
}

pub(super) struct Queue<'a> {
    pub view: &'a QueueView<'a>,
    /// The preferred leader first.
    pub replicas: Vec<BrokerIndex>,
    pub isr: Vec<BrokerIndex>,
    pub bytes: u64,
    /// At the start of the round it had a leader, and its ISR was its replica set.
    pub is_settled: bool,
}

/// A planned move, with what is needed to undo it.
struct Step {
    queue: QueueIndex,
    before: Vec<BrokerIndex>,
    planned: Move,
}

impl Broker {
    pub fn is_active(&self) -> bool {
        self.availability == BrokerAvailability::Active
    }

    /// Whether replicas and leaderships may move here.
    pub fn can_receive(&self) -> bool {
        self.is_active() && !self.is_full
    }

    /// `bytes` as a fraction of the capacity, or 0 if that is unknown.
    pub fn fraction(&self, bytes: u64) -> f64 {
        self.capacity.map_or(0.0, |capacity| bytes as f64 / capacity.max(1) as f64)
    }

    /// The fraction of the capacity in use once all moves have finished.
    pub fn usage(&self) -> f64 {
        self.fraction(self.assigned_bytes)
    }
}

impl Queue<'_> {
    pub fn is_pinned(&self) -> bool {
        !self.view.pinned.is_empty()
    }

    /// The load that moves with the leadership.
    pub fn leadership_load(&self) -> u64 {
        self.view.figures.sent(self.replicas.len())
    }

    /// The load of the replica on `broker`.
    pub fn load_on(&self, broker: BrokerIndex) -> u64 {
        let leads = self.replicas.first() == Some(&broker);
        self.view.figures.written + if leads { self.leadership_load() } else { 0 }
    }
}

impl<'a> Layout<'a> {
    /// Leaves out a queue that names a broker which `brokers` lacks.
    pub fn new(brokers: &[BrokerView], queues: &'a [QueueView<'a>]) -> Layout<'a> {
        let mut layout = Layout {
            brokers: empty_brokers(brokers),
            queues: Vec::with_capacity(queues.len()),
            steps: Vec::new(),
        };
        let mut views: Vec<&QueueView<'_>> = queues.iter().collect();
        views.sort_by_cached_key(|view| (view.figures.bytes, view.queue.0.as_u128()));
        for view in views {
            let Some(queue) = layout.resolve(view) else { continue };
            let index = layout.queues.len();
            for broker in &queue.replicas {
                layout.brokers[*broker].queues.push(index);
            }
            layout.queues.push(queue);
            layout.account(index, u64::saturating_add);
        }
        layout
    }

    pub fn index_of(&self, broker: BrokerId) -> Option<BrokerIndex> {
        self.brokers.binary_search_by_key(&broker, |one| one.id).ok()
    }

    pub fn brokers_where(&self, holds: impl Fn(&Broker) -> bool) -> Vec<BrokerIndex> {
        (0..self.brokers.len()).filter(|index| holds(&self.brokers[*index])).collect()
    }

    /// The highest fraction of its capacity that `to` may reach if it receives a replica of `queue`.
    pub fn usage_with(&self, queue: QueueIndex, to: BrokerIndex) -> f64 {
        let queue = &self.queues[queue];
        let added = if queue.isr.contains(&to) { 0 } else { queue.bytes };
        let broker = &self.brokers[to];
        broker.fraction(broker.assigned_bytes + broker.lingering_bytes + added)
    }

    /// The replicas of `queue` in the rack of `broker`, without the one on `except`.
    pub fn replicas_in_rack(
        &self,
        queue: QueueIndex,
        broker: BrokerIndex,
        except: Option<BrokerIndex>,
    ) -> usize {
        let rack = self.brokers[broker].rack;
        let replicas = self.queues[queue].replicas.iter();
        replicas
            .filter(|other| self.brokers[**other].rack == rack && Some(**other) != except)
            .count()
    }

    /// Whether `to` lacks a replica of `queue`, and can replace `from` without making the spread
    /// over racks less even.
    pub fn keeps_spread(&self, queue: QueueIndex, from: BrokerIndex, to: BrokerIndex) -> bool {
        let neighbors = |broker| self.replicas_in_rack(queue, broker, Some(from));
        neighbors(to) <= neighbors(from)
            && !self.queues[queue].replicas.contains(&to)
            && !self.breaks_rack_floor(queue, from, to)
    }

    /// Whether replacing `from` with `to` would take the second rack from a queue that needs it
    /// (G27). A broker without a rack could be in any, so it takes no replica of such a queue.
    pub fn breaks_rack_floor(&self, queue: QueueIndex, from: BrokerIndex, to: BrokerIndex) -> bool {
        let Queue { view, replicas, .. } = &self.queues[queue];
        let joins_the_others = || {
            self.brokers[from].rack != self.brokers[to].rack
                && self.replicas_in_rack(queue, to, Some(from)) + 1 == replicas.len()
        };
        view.needs_two_racks && (!self.brokers[to].has_rack || joins_the_others())
    }

    /// Puts `to` in the place of `from`, or adds it if there is no source.
    pub fn move_replica(
        &mut self,
        queue: QueueIndex,
        from: Option<BrokerIndex>,
        to: BrokerIndex,
        reason: Reason,
    ) {
        let mut replicas = self.queues[queue].replicas.clone();
        debug_assert!(!replicas.contains(&to), "a broker holds one replica of a queue");
        match replicas.iter().position(|broker| Some(*broker) == from) {
            Some(at) => replicas[at] = to,
            None => replicas.push(to),
        }
        let planned = self.describe(queue, MoveKind::Copy, from, to, reason);
        let before = self.set_replicas(queue, replicas);
        self.steps.push(Step { queue, before, planned });
    }

    /// Makes the replica on `to` the preferred leader.
    pub fn move_leader(&mut self, queue: QueueIndex, to: BrokerIndex, reason: Reason) {
        let mut replicas = self.queues[queue].replicas.clone();
        let planned = self.describe(queue, MoveKind::Leadership, Some(replicas[0]), to, reason);
        replicas.sort_by_key(|broker| *broker != to);
        let before = self.set_replicas(queue, replicas);
        self.steps.push(Step { queue, before, planned });
    }

    /// The moves of this round, in order.
    pub fn planned(&self) -> impl ExactSizeIterator<Item = (QueueIndex, &Move)> {
        self.steps.iter().map(|step| (step.queue, &step.planned))
    }

    /// Undoes all but the first `kept` moves.
    pub fn undo_after(&mut self, kept: usize) {
        for step in self.steps.split_off(kept).into_iter().rev() {
            self.set_replicas(step.queue, step.before);
        }
    }

    /// The states to write: those of the moves, and those that restore the requested `min_isr`.
    pub fn changes(&self) -> Vec<Change> {
        let mut changes: Vec<Change> = Vec::new();
        let mut positions = BTreeMap::new();
        for (queue, planned) in self.planned() {
            let at = *positions.entry(queue).or_insert(changes.len());
            if at == changes.len() {
                changes.push(self.change(queue));
            }
            changes[at].moves.push(*planned);
        }
        for queue in 0..self.queues.len() {
            if self.corrects_min_isr(queue) && !positions.contains_key(&queue) {
                changes.push(self.change(queue));
            }
        }
        changes
    }

    fn resolve(&self, view: &'a QueueView<'a>) -> Option<Queue<'a>> {
        let mut replicas = Vec::with_capacity(view.state.replicas.len());
        for broker in &view.state.replicas {
            replicas.push(self.index_of(*broker)?);
        }
        let mut isr = Vec::with_capacity(view.state.isr.len());
        for member in &view.state.isr {
            isr.push(self.index_of(member.broker)?);
        }
        let is_well = |broker: &BrokerIndex| {
            isr.contains(broker)
                && self.brokers[*broker].availability != BrokerAvailability::Offline
        };
        let is_settled = view.is_led && isr.len() == replicas.len() && replicas.iter().all(is_well);
        let bytes = view.figures.bytes.max(REPLICA_BYTES_MIN);
        Some(Queue { view, replicas, isr, bytes, is_settled })
    }

    fn describe(
        &self,
        queue: QueueIndex,
        kind: MoveKind,
        from: Option<BrokerIndex>,
        to: BrokerIndex,
        reason: Reason,
    ) -> Move {
        let from = from.map(|from| self.brokers[from].id);
        Move { queue: self.queues[queue].view.queue, kind, from, to: self.brokers[to].id, reason }
    }

    /// Returns the previous replica set.
    fn set_replicas(&mut self, queue: QueueIndex, replicas: Vec<BrokerIndex>) -> Vec<BrokerIndex> {
        self.account(queue, u64::saturating_sub);
        let before = std::mem::replace(&mut self.queues[queue].replicas, replicas);
        self.account(queue, u64::saturating_add);
        before
    }

    /// Adds a queue to its brokers' totals, or subtracts it.
    fn account(&mut self, queue: QueueIndex, apply: impl Fn(u64, u64) -> u64) {
        let queue = &self.queues[queue];
        for (position, index) in queue.replicas.iter().enumerate() {
            let broker = &mut self.brokers[*index];
            broker.assigned_bytes = apply(broker.assigned_bytes, queue.bytes);
            broker.load = apply(broker.load, queue.load_on(*index));
            broker.replicas = apply(broker.replicas, 1);
            broker.leaders = apply(broker.leaders, u64::from(position == 0));
        }
        for index in queue.isr.iter().filter(|index| !queue.replicas.contains(index)) {
            let broker = &mut self.brokers[*index];
            broker.lingering_bytes = apply(broker.lingering_bytes, queue.bytes);
        }
    }

    /// Whether `min_isr` is too high, or is lowered and the requested one could be met (G1).
    /// Members that are offline, full or moving away are about to leave the ISR, and do not count.
    fn corrects_min_isr(&self, queue: QueueIndex) -> bool {
        let Queue { view, isr, replicas, .. } = &self.queues[queue];
        if view.lowers_min_isr && view.state.min_isr > view.min_isr {
            return true;
        }
        let staying = isr.iter().filter(|index| {
            let broker = &self.brokers[**index];
            let is_usable = broker.availability != BrokerAvailability::Offline && !broker.is_full;
            is_usable && replicas.contains(index)
        });
        view.state.min_isr < view.min_isr && staying.count() >= usize::from(view.min_isr)
    }

    fn change(&self, queue: QueueIndex) -> Change {
        let Queue { view, replicas, .. } = &self.queues[queue];
        let min_isr = if self.corrects_min_isr(queue) { view.min_isr } else { view.state.min_isr };
        let replicas = replicas.iter().map(|broker| self.brokers[*broker].id).collect();
        let state = QueueState { replicas, min_isr, ..view.state.clone() };
        Change { queue: view.queue, version: view.version, state, moves: Vec::new() }
    }
}

fn empty_brokers(views: &[BrokerView]) -> Vec<Broker> {
    let views: BTreeMap<BrokerId, &BrokerView> =
        views.iter().map(|view| (view.broker, view)).collect();
    let mut racks = BTreeMap::new();
    let brokers = views.into_values().enumerate().map(|(index, view)| {
        let figures = view.figures.unwrap_or_default();
        Broker {
            id: view.broker,
            rack: view.rack.as_ref().map_or(index, |rack| *racks.entry(rack).or_insert(index)),
            has_rack: view.rack.is_some(),
            availability: view.availability,
            is_full: view.is_full,
            capacity: view.figures.map(|figures| figures.capacity_bytes),
            assigned_bytes: 0,
            lingering_bytes: figures.other_bytes,
            load: figures.other_load,
            replicas: 0,
            leaders: 0,
            queues: Vec::new(),
        }
    });
    brokers.collect()
}

//! What the planner remembers between rounds: the moves under way, where queues have recently left,
//! and how long each imbalance has lasted. None of it is stored. A new controller finds the moves
//! in the queues' states, and starts the timers again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_protocol::client::MoveKind;
use bellwether_protocol::ids::{BrokerId, QueueId};

use super::moves::{Change, Move, Reason};
use super::view::{BrokerAvailability, BrokerView, QueueView};
use crate::records::QueueState;

/// How long balancing does not undo a move, unless the brokers change.
const NO_RETURN: Duration = Duration::from_mins(10);
/// How long after a change of the brokers the counts are evened out at least. A returning broker's
/// replicas need time to catch up.
const AFTER_BROKER_CHANGE: Duration = Duration::from_secs(30);

/// The planner's state between rounds.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    running: BTreeMap<QueueId, Vec<Running>>,
    /// Until when a replica, or a leadership, does not return to a broker.
    left_replicas: BTreeMap<(QueueId, BrokerId), Duration>,
    left_leaders: BTreeMap<(QueueId, BrokerId), Duration>,
    /// The last known racks. An offline broker has no registration that names its own.
    racks: BTreeMap<BrokerId, String>,
    /// The brokers that could receive replicas in the last round.
    receivers: BTreeSet<BrokerId>,
    /// Set while the counts are being evened out, which goes on at least until then.
    pub(super) evening_until: Option<Duration>,
    pub(super) uneven_since: Option<Duration>,
    pub(super) overloaded: Timers,
    pub(super) full: Timers,
}

/// A replica move, until its source has left the ISR.
#[derive(Clone, Copy, Debug)]
pub(super) struct Running {
    pub planned: Move,
    pub since: Duration,
    /// The destination has joined the ISR.
    has_arrived: bool,
}

/// Since when a condition has held for each broker.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers(BTreeMap<BrokerId, Duration>);

impl Timers {
    /// Starts or continues the timers of `brokers`, and stops all others.
    pub fn update(&mut self, brokers: impl Iterator<Item = BrokerId>, now: Duration) {
        let since = |broker| (broker, self.0.get(&broker).copied().unwrap_or(now));
        self.0 = brokers.map(since).collect();
    }

    pub fn stop(&mut self, broker: BrokerId) {
        self.0.remove(&broker);
    }

    pub fn elapsed(&self, broker: BrokerId, now: Duration) -> Duration {
        self.0.get(&broker).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }
}

impl Memory {
    /// Notes a change that was written.
    pub fn record(&mut self, change: &Change, now: Duration) {
        for planned in &change.moves {
            self.start(*planned, &change.state, now);
        }
    }

    /// The replica moves whose destination has yet to join the ISR.
    pub fn running(&self) -> impl Iterator<Item = &Move> {
        self.running.keys().flat_map(|queue| self.running_of(*queue)).map(|one| &one.planned)
    }

    pub(super) fn running_of(&self, queue: QueueId) -> impl Iterator<Item = &Running> {
        self.running.get(&queue).into_iter().flatten().filter(|one| !one.has_arrived)
    }

    /// Whether moving to `to` would undo a recent move.
    pub(super) fn would_return(&self, queue: QueueId, kind: MoveKind, to: BrokerId) -> bool {
        match kind {
            MoveKind::Copy => self.left_replicas.contains_key(&(queue, to)),
            MoveKind::Leadership => self.left_leaders.contains_key(&(queue, to)),
        }
    }

    pub(super) fn evens_counts(&self) -> bool {
        self.evening_until.is_some()
    }

    /// Notices a change of the brokers, and returns them with their last known racks.
    pub(super) fn observe_brokers(
        &mut self,
        views: &[BrokerView],
        now: Duration,
    ) -> Vec<BrokerView> {
        let is_active = |view: &BrokerView| view.availability == BrokerAvailability::Active;
        let receivers = views.iter().filter(|view| is_active(view) && view.figures.is_some());
        let receivers: BTreeSet<BrokerId> = receivers.map(|view| view.broker).collect();
        let has_changed = receivers != self.receivers;
        if has_changed {
            self.receivers = receivers;
            self.evening_until = Some(now + AFTER_BROKER_CHANGE);
        }
        for left in [&mut self.left_replicas, &mut self.left_leaders] {
            left.retain(|_, until| now < *until && !has_changed);
        }
        let mut views = views.to_vec();
        for view in views.iter_mut().filter(|view| view.rack.is_none() && !is_active(view)) {
            view.rack = self.racks.remove(&view.broker);
        }
        self.racks =
            views.iter().filter_map(|view| Some((view.broker, view.rack.clone()?))).collect();
        views
    }

    /// Compares the moves with the queues' states. Returns those that have just finished.
    pub(super) fn observe_moves(
        &mut self,
        queues: &[QueueView<'_>],
        now: Duration,
    ) -> Vec<(Move, Duration)> {
        let mut before = std::mem::take(&mut self.running);
        let mut finished = Vec::new();
        for &QueueView { queue, state, .. } in queues {
            let has_sources = state.departing().next().is_some();
            for mut running in before.remove(&queue).unwrap_or_default() {
                let to = running.planned.to;
                if !running.has_arrived && state.is_in_sync(to) {
                    running.has_arrived = true;
                    finished.push((running.planned, now.saturating_sub(running.since)));
                }
                if state.replicas.contains(&to) && (has_sources || !running.has_arrived) {
                    self.running.entry(queue).or_default().push(running);
                }
            }
            if has_sources {
                self.adopt(queue, state, now);
            }
        }
        finished
    }

    /// Starts to track the moves of `queue` that an operator or an earlier controller wrote.
    fn adopt(&mut self, queue: QueueId, state: &QueueState, now: Duration) {
        let known = self.running.get(&queue).cloned().unwrap_or_default();
        let is_new = |broker: &BrokerId| {
            known.iter().all(|one| one.planned.from != Some(*broker) && one.planned.to != *broker)
        };
        let lagging = state.replicas.iter().copied().filter(|broker| !state.is_in_sync(*broker));
        let mut lagging: Vec<BrokerId> = lagging.filter(is_new).collect();
        let sources: Vec<BrokerId> = state.departing().filter(is_new).collect();
        if lagging.len() > sources.len() {
            // An old replica lags too. Taking one that restarts for a dead destination would evict it.
            lagging.retain(|broker| self.receivers.contains(broker));
        }
        for (from, to) in sources.into_iter().zip(lagging) {
            let planned = Move {
                queue,
                kind: MoveKind::Copy,
                from: Some(from),
                to,
                reason: Reason::Requested,
            };
            self.start(planned, state, now);
        }
    }

    fn start(&mut self, planned: Move, state: &QueueState, now: Duration) {
        let left = match planned.kind {
            MoveKind::Copy => {
                let running = self.running.entry(planned.queue).or_default();
                running.push(Running {
                    planned,
                    since: now,
                    has_arrived: state.is_in_sync(planned.to),
                });
                running.retain(|one| state.replicas.contains(&one.planned.to));
                &mut self.left_replicas
            }
            // Even counts of leaders can need a return, once replicas have moved.
            MoveKind::Leadership if planned.reason == Reason::Counts => return,
            MoveKind::Leadership => &mut self.left_leaders,
        };
        if let Some(from) = planned.from {
            left.insert((planned.queue, from), now + NO_RETURN);
        }
    }
}

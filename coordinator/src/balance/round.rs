//! One planning round: the layout, and the rules that all passes share about how many moves may run
//! and where a replica may go.

use std::time::Duration;

use bellwether_protocol::client::MoveKind;

use super::layout::{BrokerIndex, Layout, QueueIndex};
use super::memory::{Memory, Running};
use super::moves::{Move, Reason, Urgency};
use super::view::BrokerAvailability;
use crate::placement::tie_breaker;

/// How long an imbalance must last before anything moves for it.
pub(super) const LASTING: Duration = Duration::from_secs(20);
/// The fraction of its capacity up to which balancing fills a broker.
pub(super) const USAGE_COMFORTABLE: f64 = 0.7;
/// The fraction of its capacity above which a broker sheds replicas.
pub(super) const USAGE_HIGH: f64 = 0.8;
/// The fraction of its capacity up to which a repair or a relief fills a broker.
pub(super) const USAGE_MAX: f64 = 0.97;
/// A replica below this fraction of a broker's capacity may balance it up to [`USAGE_HIGH`].
const USAGE_NEGLIGIBLE: f64 = 0.001;

/// A replica move starts only while fewer than this many run that are at least as urgent. They share
/// each sender's `snapshot-bytes-per-second`, so more of them would help only small replicas.
const MOVES_MAX: usize = 16;
/// How long a move counts toward [`MOVES_MAX`], so that a stalled one holds up no others for good.
const MOVE_TIMEOUT: Duration = Duration::from_mins(10);
/// Balancing sends nothing more to a broker that awaits this much. That leaves bandwidth for repairs.
const INCOMING_BYTES_MAX: u64 = 256 << 20;
/// Changes of preferred leader per round. Each costs a write and a handover.
const LEADERS_MAX: usize = 256;
/// From this many bytes per second on, a queue's new place is chosen by load instead of counts.
const BUSY_QUEUE_LOAD: u64 = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Live,
    /// Plans this many replica moves, and waits for nothing.
    Preview(usize),
}

pub(super) struct Round<'a> {
    pub layout: Layout<'a>,
    pub memory: &'a mut Memory,
    pub now: Duration,
    /// The replica moves of earlier rounds.
    pub running: Vec<(QueueIndex, Running)>,
    /// Those of them that can make progress.
    advancing: Vec<(QueueIndex, Move)>,
    pace: Pace,
}

impl<'a> Round<'a> {
    pub fn new(layout: Layout<'a>, memory: &'a mut Memory, now: Duration, pace: Pace) -> Round<'a> {
        let mut running = Vec::new();
        for (index, queue) in layout.queues.iter().enumerate() {
            if !queue.is_settled {
                running.extend(memory.running_of(queue.view.queue).map(|one| (index, *one)));
            }
        }
        let advances = |(queue, one): &&(QueueIndex, Running)| {
            layout.queues[*queue].view.is_led
                && now < one.since + MOVE_TIMEOUT
                && layout.index_of(one.planned.to).is_some_and(|to| can_finish_moves(&layout, to))
        };
        let advancing = running.iter().filter(advances).map(|(queue, one)| (*queue, one.planned));
        let advancing = advancing.collect();
        Round { layout, memory, now, running, advancing, pace }
    }

    /// Whether an imbalance that began `elapsed` ago calls for moves.
    pub fn has_lasted(&self, elapsed: Duration) -> bool {
        elapsed >= LASTING || self.pace != Pace::Live
    }

    /// Whether no replica is on its way.
    pub fn is_quiet(&self) -> bool {
        self.transfers().next().is_none()
    }

    /// Whether another replica move may start for `reason`.
    pub fn has_slot(&self, reason: Reason) -> bool {
        if let Pace::Preview(max) = self.pace {
            return self.transfers().count() < self.advancing.len() + max;
        }
        let urgencies = || self.transfers().map(|(_, one)| one.reason.urgency());
        let yields = reason.urgency() == Urgency::Balance
            && urgencies().any(|other| other == Urgency::Repair);
        !yields && urgencies().filter(|other| *other >= reason.urgency()).count() < MOVES_MAX
    }

    pub fn has_leader_slot(&self) -> bool {
        let moves = self.layout.planned().filter(|(_, one)| one.kind == MoveKind::Leadership);
        moves.count() < LEADERS_MAX
    }

    /// Whether `to` must receive what it awaits before balancing sends it more.
    pub fn is_saturated(&self, to: BrokerIndex) -> bool {
        let incoming = self.transfers().filter(|(_, one)| one.to == self.layout.brokers[to].id);
        let bytes: u64 = incoming.map(|(queue, _)| self.layout.queues[queue].bytes).sum();
        self.pace == Pace::Live && bytes >= INCOMING_BYTES_MAX
    }

    /// The brokers to which balancing may move replicas.
    pub fn receivers(&self) -> Vec<BrokerIndex> {
        self.layout.brokers_where(|broker| {
            broker.can_receive() && broker.capacity.is_some() && broker.usage() < USAGE_HIGH
        })
    }

    /// Whether balancing may take the replica of `queue` from `from`. Its size must be known.
    pub fn is_movable(&self, queue: QueueIndex, from: BrokerIndex) -> bool {
        let queue = &self.layout.queues[queue];
        queue.is_settled
            && !queue.is_pinned()
            && queue.replicas.contains(&from)
            && queue.isr.contains(&from)
            && self.layout.brokers[from].capacity.is_some()
    }

    /// Whether `to` would stay clear of shedding with a replica of `queue`.
    pub fn fits_comfortably(&self, queue: QueueIndex, to: BrokerIndex) -> bool {
        let share = self.layout.brokers[to].fraction(self.layout.queues[queue].bytes);
        let limit = if share < USAGE_NEGLIGIBLE { USAGE_HIGH } else { USAGE_COMFORTABLE };
        self.layout.usage_with(queue, to) <= limit
    }

    /// Whether the move would undo one of this round or of a recent one.
    pub fn would_return(&self, queue: QueueIndex, kind: MoveKind, to: BrokerIndex) -> bool {
        let view = self.layout.queues[queue].view;
        let to = self.layout.brokers[to].id;
        let was_there = match kind {
            MoveKind::Copy => view.state.replicas.contains(&to),
            MoveKind::Leadership => view.state.replicas.first() == Some(&to),
        };
        was_there || self.memory.would_return(view.queue, kind, to)
    }

    /// The best of `candidates` for a replica that has to leave `from` or is missing.
    pub fn best_destination(
        &self,
        queue: QueueIndex,
        from: Option<BrokerIndex>,
        candidates: impl Iterator<Item = BrokerIndex>,
    ) -> Option<BrokerIndex> {
        let layout = &self.layout;
        candidates.min_by_key(|to| {
            let broker = &layout.brokers[*to];
            let crowding = (layout.usage_with(queue, *to).max(USAGE_COMFORTABLE) * 1_000.0) as u64;
            let needs_transfer = !layout.queues[queue].isr.contains(to);
            (
                layout.replicas_in_rack(queue, *to, from),
                broker.capacity.is_none(),
                crowding,
                self.would_return(queue, MoveKind::Copy, *to) && needs_transfer,
                needs_transfer,
                self.relevant_load(queue, *to),
                broker.replicas,
                tie_breaker(layout.queues[queue].view.queue, broker.id),
            )
        })
    }

    /// The load of `broker` if `queue` is busy enough for that to matter, and otherwise 0.
    pub fn relevant_load(&self, queue: QueueIndex, broker: BrokerIndex) -> u64 {
        let is_busy = self.layout.queues[queue].leadership_load() >= BUSY_QUEUE_LOAD;
        if is_busy { self.layout.brokers[broker].load } else { 0 }
    }

    /// The moves of this round and of earlier ones that transfer data.
    fn transfers(&self) -> impl Iterator<Item = (QueueIndex, &Move)> {
        let earlier = self.advancing.iter().map(|(queue, one)| (*queue, one));
        let all = earlier.chain(self.layout.planned());
        all.filter(|(_, one)| one.kind == MoveKind::Copy && one.reason != Reason::Cancelled)
    }
}

/// Whether `broker` is there, stays, and has space for everything that it is assigned.
pub(super) fn can_finish_moves(layout: &Layout<'_>, broker: BrokerIndex) -> bool {
    let broker = &layout.brokers[broker];
    match broker.availability {
        BrokerAvailability::Active | BrokerAvailability::FollowerOnly => {
            !broker.is_full && broker.usage() <= 1.0
        }
        BrokerAvailability::Offline | BrokerAvailability::Leaving => false,
    }
}

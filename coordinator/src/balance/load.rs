//! The load pass: relieves brokers that write and send clearly more than their share. It tries a
//! leadership first, then a replica, and at last an exchange in which the receiver passes on other
//! load. Every relief leaves all brokers involved below the load that the source had.

use std::cmp::Reverse;
use std::time::Duration;

use bellwether_protocol::client::MoveKind;

use super::layout::{Broker, BrokerIndex, Layout, QueueIndex};
use super::moves::Reason;
use super::round::{LASTING, Round};

/// The least excess over a broker's share that matters, in bytes per second.
const EXCESS_MIN: u64 = 1_000_000;
/// The least excess that matters, in percent of the share.
const EXCESS_PERCENT: u64 = 10;
/// A move must take at least this part of the excess away.
const EXCESS_PARTS: u64 = 1_000;
/// After this long, an overload justifies the transfer of a replica of any size.
const PAYBACK_MAX: Duration = Duration::from_hours(1);
/// How many of a broker's busiest queues are candidates in one round.
const CANDIDATES_MAX: usize = 256;
/// Bounds on the search for an exchange: the first moves that are tried, the receivers among them
/// for each queue, and the moves with which a receiver passes load on.
const OPENINGS_MAX: usize = 48;
const RECEIVERS_MAX: usize = 6;
const PASSED_ON_MAX: usize = 6;

/// A possible move, and the load that it shifts.
#[derive(Clone, Copy)]
struct Shift {
    queue: QueueIndex,
    kind: MoveKind,
    from: BrokerIndex,
    to: BrokerIndex,
    load: u64,
}

struct Search {
    mean: u64,
    /// Each broker's queues that have traffic and may move, the busiest first.
    candidates: Vec<Vec<QueueIndex>>,
    /// The brokers that may receive replicas.
    receivers: Vec<BrokerIndex>,
    /// How long the overload has lasted. A replica moves only once its traffic in that time
    /// outweighs its size, so a short burst transfers no large queue.
    lasted: Duration,
}

pub(super) fn run(round: &mut Round<'_>) {
    let mean = mean(&round.layout);
    let mut overloaded =
        round.layout.brokers_where(|one| one.is_active() && one.load > mean + tolerance(mean));
    if overloaded.is_empty() {
        return round.memory.overloaded.update(std::iter::empty(), round.now);
    }
    let mut search = Search::new(round, mean);
    overloaded.retain(|broker| search.could_relieve(round, *broker));
    let ids = overloaded.iter().map(|broker| round.layout.brokers[*broker].id);
    round.memory.overloaded.update(ids, round.now);
    while round.has_leader_slot() {
        overloaded.sort_by_key(|broker| round.layout.brokers[*broker].load);
        let Some(from) = overloaded.pop() else { break };
        let lasted = round.memory.overloaded.elapsed(round.layout.brokers[from].id, round.now);
        let is_relieved = round.layout.brokers[from].load <= ceiling(search.share(round, from));
        if is_relieved || !round.has_lasted(lasted) {
            continue;
        }
        search.lasted = lasted.max(LASTING);
        let has_slot = round.has_slot(Reason::Load);
        search.receivers.retain(|to| has_slot && !round.is_saturated(*to));
        if search.relieve(round, from) {
            overloaded.push(from);
        }
    }
}

/// The mean load of the active brokers.
pub(super) fn mean(layout: &Layout<'_>) -> u64 {
    let active = layout.brokers_where(Broker::is_active);
    let total: u64 = active.iter().map(|broker| layout.brokers[*broker].load).sum();
    total.checked_div(active.len() as u64).unwrap_or(0)
}

/// The load up to which a broker with this share is well clear of an overload.
pub(super) fn ceiling(share: u64) -> u64 {
    share + tolerance(share) / 2
}

fn tolerance(share: u64) -> u64 {
    EXCESS_MIN.max(share / 100 * EXCESS_PERCENT)
}

impl Search {
    fn new(round: &Round<'_>, mean: u64) -> Search {
        let Layout { brokers, queues, .. } = &round.layout;
        let busiest = |broker: BrokerIndex| {
            let mut busy = Vec::new();
            for index in &brokers[broker].queues {
                let queue = &queues[*index];
                if queue.is_settled && !queue.is_pinned() && queue.load_on(broker) > 0 {
                    busy.push((Reverse(queue.load_on(broker)), *index));
                }
            }
            if busy.len() > CANDIDATES_MAX {
                busy.select_nth_unstable(CANDIDATES_MAX);
                busy.truncate(CANDIDATES_MAX);
            }
            busy.sort_unstable();
            busy.into_iter().map(|(_, index)| index).collect()
        };
        let candidates = (0..brokers.len()).map(busiest).collect();
        Search { mean, candidates, receivers: round.receivers(), lasted: PAYBACK_MAX }
    }

    /// The mean load, or that of the broker's busiest replica, which cannot be split.
    fn share(&self, round: &Round<'_>, broker: BrokerIndex) -> u64 {
        let queues = self.candidates[broker].iter().map(|queue| &round.layout.queues[*queue]);
        let held = queues.filter(|queue| queue.replicas.contains(&broker));
        held.map(|queue| queue.load_on(broker)).fold(self.mean, u64::max)
    }

    /// Whether `from` is overloaded and a relief exists. Changes nothing.
    fn could_relieve(&self, round: &mut Round<'_>, from: BrokerIndex) -> bool {
        let share = self.share(round, from);
        let planned = round.layout.planned().len();
        let could =
            round.layout.brokers[from].load > share + tolerance(share) && self.relieve(round, from);
        round.layout.undo_after(planned);
        could
    }

    /// Plans one relief of `from`, if there is any.
    fn relieve(&self, round: &mut Round<'_>, from: BrokerIndex) -> bool {
        let load = round.layout.brokers[from].load;
        let limit = load.saturating_sub(tolerance(load) / 2);
        let least = load.saturating_sub(self.share(round, from)) / EXCESS_PARTS;
        let best = |kind| self.best_shift(round, kind, from, least, limit);
        if let Some(shift) = best(MoveKind::Leadership).or_else(|| best(MoveKind::Copy)) {
            shift.apply(&mut round.layout);
            return true;
        }
        // Only the busiest broker is worth the search for an exchange, and its several moves.
        let is_busiest =
            round.layout.brokers.iter().all(|one| !one.is_active() || one.load <= load);
        if !is_busiest {
            return false;
        }
        let openings = self.openings(round, from, load - limit);
        openings.into_iter().any(|opening| self.try_exchange(round, opening, limit))
    }

    /// The move of more than `least` that levels its two brokers best, and keeps its receiver
    /// within `limit`.
    fn best_shift(
        &self,
        round: &Round<'_>,
        kind: MoveKind,
        from: BrokerIndex,
        least: u64,
        limit: u64,
    ) -> Option<Shift> {
        let receivers = self.idlest_receivers(round);
        let shifts = self.candidates[from]
            .iter()
            .filter_map(|queue| self.shifts(round, *queue, kind, from, &receivers, limit).next());
        shifts.filter(|shift| shift.load > least).min_by_key(|shift| shift.peak(&round.layout))
    }

    /// The first moves of the exchanges to try, leaderships first.
    fn openings(&self, round: &Round<'_>, from: BrokerIndex, least: u64) -> Vec<Shift> {
        let receivers = self.idlest_receivers(round);
        let mut openings = Vec::new();
        for kind in [MoveKind::Leadership, MoveKind::Copy] {
            for queue in &self.candidates[from] {
                let shifts = self.shifts(round, *queue, kind, from, &receivers, u64::MAX);
                openings.extend(shifts.take(RECEIVERS_MAX).filter(|shift| shift.load >= least));
            }
        }
        openings.sort_by_key(|shift| (shift.kind == MoveKind::Copy, shift.peak(&round.layout)));
        openings.truncate(OPENINGS_MAX);
        openings
    }

    /// Plans `opening` if its receiver can pass on enough to get within `limit`.
    fn try_exchange(&self, round: &mut Round<'_>, opening: Shift, limit: u64) -> bool {
        let planned = round.layout.planned().len();
        opening.apply(&mut round.layout);
        for _ in 0..PASSED_ON_MAX {
            let excess = round.layout.brokers[opening.to].load.saturating_sub(limit);
            let best = |kind| self.best_shift(round, kind, opening.to, 0, limit);
            let shifts = [MoveKind::Leadership, MoveKind::Copy].into_iter().filter_map(best);
            let Some(shift) = shifts.min_by_key(|shift| excess.saturating_sub(shift.load)) else {
                break;
            };
            shift.apply(&mut round.layout);
            if shift.load >= excess {
                return true;
            }
        }
        round.layout.undo_after(planned);
        false
    }

    fn idlest_receivers(&self, round: &Round<'_>) -> Vec<BrokerIndex> {
        let mut receivers = self.receivers.clone();
        receivers.sort_by_key(|to| round.layout.brokers[*to].load);
        receivers
    }

    /// The permitted moves of one queue that keep the receiver within `limit`, the idlest first.
    fn shifts(
        &self,
        round: &Round<'_>,
        index: QueueIndex,
        kind: MoveKind,
        from: BrokerIndex,
        idlest_receivers: &[BrokerIndex],
        limit: u64,
    ) -> impl Iterator<Item = Shift> {
        let layout = &round.layout;
        let queue = &layout.queues[index];
        let (load, receivers) = match kind {
            MoveKind::Leadership if queue.replicas[0] == from => {
                let mut followers = queue.replicas[1..].to_vec();
                followers.sort_by_key(|to| layout.brokers[*to].load);
                (queue.leadership_load(), followers)
            }
            MoveKind::Copy
                if round.is_movable(index, from) && self.pays_back(layout, index, from) =>
            {
                (queue.load_on(from), idlest_receivers.to_vec())
            }
            MoveKind::Leadership | MoveKind::Copy => (0, Vec::new()),
        };
        let is_permitted = move |to: &BrokerIndex| match kind {
            MoveKind::Leadership => layout.brokers[*to].can_receive(),
            MoveKind::Copy => {
                layout.keeps_spread(index, from, *to) && round.fits_comfortably(index, *to)
            }
        };
        receivers
            .into_iter()
            .take_while(move |to| layout.brokers[*to].load + load <= limit)
            .filter(move |to| is_permitted(to) && !round.would_return(index, kind, *to))
            .map(move |to| Shift { queue: index, kind, from, to, load })
    }

    fn pays_back(&self, layout: &Layout<'_>, queue: QueueIndex, from: BrokerIndex) -> bool {
        let queue = &layout.queues[queue];
        self.lasted >= PAYBACK_MAX || queue.bytes <= queue.load_on(from) * self.lasted.as_secs()
    }
}

impl Shift {
    /// The higher of the two brokers' loads after the move.
    fn peak(&self, layout: &Layout<'_>) -> u64 {
        (layout.brokers[self.from].load - self.load).max(layout.brokers[self.to].load + self.load)
    }

    fn apply(self, layout: &mut Layout<'_>) {
        match self.kind {
            MoveKind::Leadership => layout.move_leader(self.queue, self.to, Reason::Load),
            MoveKind::Copy => {
                layout.move_replica(self.queue, Some(self.from), self.to, Reason::Load)
            }
        }
    }
}

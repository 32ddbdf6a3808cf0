//! The counts pass: evens out the numbers of replicas and leaderships, with the smallest queues.
//! It starts when the brokers change or a clear difference lasts, and then continues to a finer
//! tolerance. Queues that come and go therefore move nothing.

use std::collections::BTreeMap;

use bellwether_protocol::client::MoveKind;

use super::layout::{Broker, BrokerIndex, QueueIndex};
use super::leaders::LeaderGraph;
use super::moves::Reason;
use super::round::Round;
use super::tolerance::Tolerance;

/// A replica up to this size is cheap to move.
const SMALL_BYTES: u64 = 1 << 20;
/// How many of each rack's emptiest brokers are tried for a replica.
const RECEIVERS_PER_RACK: usize = 3;

pub(super) fn run(round: &mut Round<'_>) {
    if round.memory.evening_until.is_none() && has_lasting_difference(round) {
        round.memory.uneven_since = None;
        round.memory.evening_until = Some(round.now);
    }
    let Some(until) = round.memory.evening_until else { return };
    let tolerance = Tolerance::fine(&round.layout);
    let mut sources = round.layout.brokers_where(Broker::is_active);
    while round.has_slot(Reason::Counts)
        && let Some((queue, from, to)) = next_move(round, &mut sources, tolerance)
    {
        round.layout.move_replica(queue, Some(from), to, Reason::Counts);
    }
    // Leaderships move with their replicas, so they are evened out last.
    if sources.is_empty() {
        let mut graph = LeaderGraph::new(round, tolerance);
        while round.has_leader_slot() && graph.shift_one(round) {}
    }
    if round.now >= until && round.is_quiet() && round.layout.planned().len() == 0 {
        round.memory.evening_until = None;
    }
}

fn has_lasting_difference(round: &mut Round<'_>) -> bool {
    let tolerance = Tolerance::coarse(&round.layout);
    let mut sources = round.layout.brokers_where(Broker::is_active);
    let planned = round.layout.planned().len();
    let is_uneven = next_move(round, &mut sources, tolerance).is_some()
        || LeaderGraph::new(round, tolerance).shift_one(round);
    round.layout.undo_after(planned);
    let since = round.memory.uneven_since.unwrap_or(round.now);
    round.memory.uneven_since = is_uneven.then_some(since);
    is_uneven && round.has_lasted(round.now.saturating_sub(since))
}

/// A move off the fullest of `sources` that has one. Removes the fuller ones from `sources`.
fn next_move(
    round: &Round<'_>,
    sources: &mut Vec<BrokerIndex>,
    tolerance: Tolerance,
) -> Option<(QueueIndex, BrokerIndex, BrokerIndex)> {
    let brokers = &round.layout.brokers;
    let mut receivers = round.receivers();
    receivers.sort_by_key(|to| brokers[*to].replicas);
    let mut per_rack: BTreeMap<usize, usize> = BTreeMap::new();
    receivers.retain(|to| {
        let taken = per_rack.entry(brokers[*to].rack).or_default();
        *taken += 1;
        *taken <= RECEIVERS_PER_RACK
    });
    sources.sort_by_key(|from| brokers[*from].replicas);
    while let Some(from) = sources.last().copied() {
        let found = smallest_move(round, from, &receivers, tolerance);
        if let Some((queue, to)) = found.filter(|(_, to)| !round.is_saturated(*to)) {
            return Some((queue, from, to));
        }
        sources.pop();
    }
    None
}

/// The smallest replica on `from` that one of `receivers`, the emptiest first, should take.
fn smallest_move(
    round: &Round<'_>,
    from: BrokerIndex,
    receivers: &[BrokerIndex],
    tolerance: Tolerance,
) -> Option<(QueueIndex, BrokerIndex)> {
    let layout = &round.layout;
    let emptier = |tolerance: Tolerance| {
        let count = |broker: BrokerIndex| layout.brokers[broker].replicas;
        &receivers[..receivers.partition_point(|to| tolerance.is_exceeded(count(from), count(*to)))]
    };
    let for_small = emptier(tolerance);
    let mut for_large = emptier(tolerance.for_large_replicas());
    for index in layout.brokers[from].queues.iter().copied() {
        let queue = &layout.queues[index];
        let is_small = queue.bytes <= SMALL_BYTES;
        let receivers = if is_small { for_small } else { for_large };
        if receivers.is_empty() {
            break;
        }
        if queue.is_pinned() || !queue.view.is_led || !queue.replicas.contains(&from) {
            continue;
        }
        for to in receivers.iter().copied() {
            let suits = tolerance.admits_load(&layout.brokers[to], queue.load_on(from))
                && layout.keeps_spread(index, from, to)
                && round.fits_comfortably(index, to);
            if !suits {
                continue;
            }
            if round.is_movable(index, from) && !round.would_return(index, MoveKind::Copy, to) {
                return Some((index, to));
            }
            if is_small {
                // Waiting for this replica is cheaper than moving a large one.
                for_large = &[];
            }
        }
    }
    None
}

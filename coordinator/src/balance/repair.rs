//! The repair pass: ends moves that cannot finish, replaces and adds replicas, moves leaderships off
//! drained brokers, spreads replicas over racks and returns pinned queues to their brokers.

use std::collections::BTreeSet;

use super::layout::{Broker, BrokerIndex, Layout, QueueIndex};
use super::moves::{Obstacle, Reason};
use super::round::{Round, USAGE_HIGH, USAGE_MAX, can_finish_moves};
use super::view::BrokerAvailability;
use crate::placement::tie_breaker;

/// An epoch can list only 16 removed replicas, and further ones keep their logs. After this many,
/// a change of leader starts a new epoch.
const REMOVALS_MAX: usize = 8;

pub(super) fn run(round: &mut Round<'_>) -> Vec<Obstacle> {
    end_dead_moves(round);
    let obstacle = restore_redundancy(round);
    move_drained_leaders(round);
    spread_over_racks(round);
    for queue in 0..round.layout.queues.len() {
        match round.layout.queues[queue].view.state.given_up.len() {
            ..REMOVALS_MAX => restore_pin(round, queue),
            REMOVALS_MAX.. => start_new_epoch(round, queue),
        }
    }
    Vec::from_iter(obstacle)
}

/// The replicas that `queue` needs: the source of each, or `None` for a missing one.
pub(super) fn needs(layout: &Layout<'_>, queue: QueueIndex) -> Vec<Option<BrokerIndex>> {
    let queue = &layout.queues[queue];
    let mut needs = Vec::new();
    for broker in &queue.replicas {
        // An election awaits only the brokers that the state names, and this one may hold what the
        // ISR has lost (G21).
        let may_be_awaited = !queue.view.is_led && !queue.isr.contains(broker);
        if layout.brokers[*broker].availability == BrokerAvailability::Leaving && !may_be_awaited {
            needs.push(Some(*broker));
        }
    }
    needs.extend((queue.replicas.len()..usize::from(queue.view.wanted)).map(|_| None));
    needs
}

/// Returns a replica to its source if that is still in sync, or else sends it elsewhere.
fn end_dead_moves(round: &mut Round<'_>) {
    let receivers = round.layout.brokers_where(Broker::can_receive);
    for (index, running) in round.running.clone() {
        let layout = &round.layout;
        let queue = &layout.queues[index];
        let Some(dead) = layout.index_of(running.planned.to) else { continue };
        if can_finish_moves(layout, dead) || !queue.replicas.contains(&dead) {
            continue;
        }
        let source = running.planned.from.and_then(|from| layout.index_of(from));
        let source =
            source.filter(|from| queue.isr.contains(from) && !queue.replicas.contains(from));
        if let Some(source) = source {
            round.layout.move_replica(index, Some(dead), source, Reason::Cancelled);
        } else if round.has_slot(Reason::Repair)
            && let Some(to) = destination(round, index, Some(dead), &receivers)
        {
            round.layout.move_replica(index, Some(dead), to, Reason::Repair);
        }
    }
}

/// Repairs the least redundant queues first.
fn restore_redundancy(round: &mut Round<'_>) -> Option<Obstacle> {
    let layout = &round.layout;
    let active = layout.brokers_where(Broker::is_active);
    let receivers = layout.brokers_where(|one| one.can_receive() && one.usage() < USAGE_MAX);
    let mut queues: Vec<QueueIndex> =
        (0..layout.queues.len()).filter(|queue| !needs(layout, *queue).is_empty()).collect();
    queues
        .sort_by_key(|queue| (!layout.queues[*queue].view.is_led, layout.queues[*queue].isr.len()));
    let mut blocked = Vec::new();
    let mut has_slot = round.has_slot(Reason::Repair);
    for queue in queues {
        for from in needs(&round.layout, queue) {
            if !has_slot {
                break;
            }
            let Some(to) = destination(round, queue, from, &receivers) else {
                // A lack of brokers is reported by `crate::stuck`.
                if active.iter().any(|to| may_replace(&round.layout, queue, from, *to)) {
                    blocked.push(round.layout.queues[queue].view.queue);
                }
                break;
            };
            round.layout.move_replica(queue, from, to, Reason::Repair);
            has_slot = round.has_slot(Reason::Repair);
        }
    }
    Some(Obstacle::NoSpaceForRepair { first: *blocked.first()?, queues: blocked.len() as u64 })
}

fn destination(
    round: &Round<'_>,
    queue: QueueIndex,
    from: Option<BrokerIndex>,
    receivers: &[BrokerIndex],
) -> Option<BrokerIndex> {
    let layout = &round.layout;
    let fits = |to: &BrokerIndex| {
        may_replace(layout, queue, from, *to) && layout.usage_with(queue, *to) <= USAGE_MAX
    };
    round.best_destination(queue, from, receivers.iter().copied().filter(fits))
}

/// Whether `to` could take the replica of `from`, or a missing one, if it had the space.
fn may_replace(
    layout: &Layout<'_>,
    queue: QueueIndex,
    from: Option<BrokerIndex>,
    to: BrokerIndex,
) -> bool {
    !layout.queues[queue].replicas.contains(&to)
        && from.is_none_or(|from| !layout.breaks_rack_floor(queue, from, to))
}

fn move_drained_leaders(round: &mut Round<'_>) {
    for index in 0..round.layout.queues.len() {
        let Layout { brokers, queues, .. } = &round.layout;
        let Some((first, others)) = queues[index].replicas.split_first() else { continue };
        // A leader hands over only to the preferred one, and cannot while that is offline.
        let stand_in =
            queues[index].view.state.leader.and_then(|it| round.layout.index_of(it.broker));
        let leader = match brokers[*first].availability {
            BrokerAvailability::Offline => stand_in.unwrap_or(*first),
            _ => *first,
        };
        match brokers[leader].availability {
            BrokerAvailability::Active | BrokerAvailability::Offline => continue,
            BrokerAvailability::FollowerOnly | BrokerAvailability::Leaving => {}
        }
        let candidates = others.iter().copied().filter(|to| brokers[*to].is_active());
        let best = candidates.min_by_key(|to| {
            let broker = &brokers[*to];
            let tie = tie_breaker(queues[index].view.queue, broker.id);
            (broker.is_full, round.relevant_load(index, *to), broker.leaders, tie)
        });
        let Some(to) = best else { continue };
        if !round.has_leader_slot() {
            return;
        }
        round.layout.move_leader(index, to, Reason::Drain);
    }
}

/// Moves a replica from a queue's fullest rack to one that has at least two fewer. Picks the last
/// one, because the first is the preferred leader.
fn spread_over_racks(round: &mut Round<'_>) {
    let receivers = round.receivers();
    // With fewer racks than replicas, this spares every queue a search through all brokers.
    let mut racks = BTreeSet::new();
    let mut one_per_rack = receivers.clone();
    one_per_rack.retain(|broker| racks.insert(round.layout.brokers[*broker].rack));
    for queue in 0..round.layout.queues.len() {
        let layout = &round.layout;
        let replicas = &layout.queues[queue].replicas;
        let in_rack = |broker: &BrokerIndex| layout.replicas_in_rack(queue, *broker, None);
        let fullest = replicas.iter().copied().max_by_key(in_rack);
        let Some(from) = fullest.filter(|from| round.is_movable(queue, *from)) else { continue };
        let in_fullest_rack = in_rack(&from);
        let is_emptier = |to: &BrokerIndex| in_rack(to) + 1 < in_fullest_rack;
        if in_fullest_rack == 1 || !one_per_rack.iter().any(is_emptier) {
            continue;
        }
        let candidates = receivers.iter().copied().filter(is_emptier);
        let candidates = candidates.filter(|to| {
            may_replace(layout, queue, Some(from), *to)
                && layout.usage_with(queue, *to) <= USAGE_HIGH
        });
        let Some(to) = round.best_destination(queue, Some(from), candidates) else { continue };
        if !round.has_slot(Reason::Racks) {
            return;
        }
        round.layout.move_replica(queue, Some(from), to, Reason::Racks);
    }
}

/// Takes one step back toward the pinned brokers, after a repair or a drain moved the queue away.
fn restore_pin(round: &mut Round<'_>, index: QueueIndex) {
    let layout = &round.layout;
    let queue = &layout.queues[index];
    let Some(leader) = queue.view.pinned.first().filter(|_| queue.is_settled) else { return };
    let usable = |id| layout.index_of(id).filter(|broker| layout.brokers[*broker].can_receive());
    let mut replicas = queue.replicas.iter().copied();
    let substitute = replicas.find(|one| !queue.view.pinned.contains(&layout.brokers[*one].id));
    let mut pinned = queue.view.pinned.iter().copied().filter_map(usable);
    let missing = pinned.find(|to| {
        !queue.replicas.contains(to)
            && layout.brokers[*to].capacity.is_some()
            && layout.usage_with(index, *to) <= USAGE_HIGH
    });
    if let (Some(from), Some(to)) = (substitute, missing)
        && round.has_slot(Reason::Pin)
    {
        round.layout.move_replica(index, Some(from), to, Reason::Pin);
    } else if let Some(to) = usable(*leader)
        && queue.replicas.iter().skip(1).any(|follower| *follower == to)
        && round.has_leader_slot()
    {
        round.layout.move_leader(index, to, Reason::Pin);
    }
}

fn start_new_epoch(round: &mut Round<'_>, index: QueueIndex) {
    let Layout { brokers, queues, .. } = &round.layout;
    let queue = &queues[index];
    let Some((first, others)) = queue.replicas.split_first() else { return };
    let keeps_leading = queue.view.state.leader.is_some_and(|one| one.broker == brokers[*first].id);
    let mut successors = others.iter().copied().filter(|to| queue.isr.contains(to));
    if let Some(to) = successors.find(|to| brokers[*to].can_receive())
        && keeps_leading
        && round.has_leader_slot()
    {
        round.layout.move_leader(index, to, Reason::Repair);
    }
}

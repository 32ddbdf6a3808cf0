//! The space pass: moves replicas off brokers whose disks are filling or full. A destination always
//! ends up emptier than the source was, so no replica comes back.

use bellwether_protocol::client::MoveKind;
use bellwether_protocol::ids::BrokerId;

use super::layout::{Broker, BrokerIndex, Layout, QueueIndex};
use super::moves::{Obstacle, Reason};
use super::round::{LASTING, Round, USAGE_COMFORTABLE, USAGE_HIGH, USAGE_MAX};
use super::view::BrokerAvailability;

/// A replica that frees less than this part of the surplus stays, unless the disk is full.
const SURPLUS_PARTS: u64 = 10_000;

pub(super) fn run(round: &mut Round<'_>) -> Vec<Obstacle> {
    distrust_full_brokers(round);
    let mut crowded = round.layout.brokers_where(|broker| match broker.availability {
        BrokerAvailability::Active | BrokerAvailability::FollowerOnly => {
            broker.usage() > USAGE_HIGH
        }
        BrokerAvailability::Offline | BrokerAvailability::Leaving => false,
    });
    let mut obstacles = Vec::new();
    while round.has_slot(Reason::Space) {
        let brokers = &round.layout.brokers;
        crowded.sort_by(|one, other| brokers[*one].usage().total_cmp(&brokers[*other].usage()));
        let Some(from) = crowded.pop() else { break };
        if let Some((queue, to)) = next_move(round, from) {
            round.memory.full.stop(brokers[from].id);
            round.layout.move_replica(queue, Some(from), to, Reason::Space);
            crowded.push(from);
        } else if brokers[from].usage() > USAGE_HIGH && brokers.len() > 1 {
            obstacles.push(Obstacle::NoRelief(brokers[from].id));
        }
    }
    obstacles
}

pub(super) fn short_of_space(layout: &Layout<'_>) -> Vec<BrokerId> {
    let short = layout.brokers.iter().filter(|broker| broker.usage() > USAGE_HIGH);
    short.map(|broker| broker.id).collect()
}

/// A broker's capacity counts on compaction, and on the deletion of the replicas that it has shed.
/// If it stays full although nothing is on its way out, it has no more than it is assigned.
fn distrust_full_brokers(round: &mut Round<'_>) {
    let is_stuck = |broker: &&Broker| {
        let is_shedding = round.running.iter().any(|(_, one)| one.planned.from == Some(broker.id));
        broker.is_full && broker.capacity.is_some() && broker.usage() <= USAGE_HIGH && !is_shedding
    };
    let stuck = round.layout.brokers.iter().filter(is_stuck);
    round.memory.full.update(stuck.map(|broker| broker.id), round.now);
    for broker in &mut round.layout.brokers {
        if round.memory.full.elapsed(broker.id, round.now) >= LASTING {
            broker.capacity = Some(broker.assigned_bytes);
        }
    }
}

/// Prefers the largest replica that does not free far more than is needed.
fn next_move(round: &Round<'_>, from: BrokerIndex) -> Option<(QueueIndex, BrokerIndex)> {
    let layout = &round.layout;
    let source = &layout.brokers[from];
    let surplus = source.assigned_bytes.checked_sub(bytes_at(source, USAGE_COMFORTABLE))?;
    let limit = destination_limit(source.usage());
    let free = |broker: &Broker| {
        bytes_at(broker, limit).saturating_sub(broker.assigned_bytes + broker.lingering_bytes)
    };
    let receivers = layout.brokers_where(|broker| broker.can_receive() && free(broker) > 0);
    let bytes_max = receivers.iter().map(|to| free(&layout.brokers[*to])).max()?;
    let bytes_min = if source.is_full { 0 } else { surplus / SURPLUS_PARTS };
    let is_candidate = |index: &QueueIndex| {
        let queue = &layout.queues[*index];
        // A full follower is out of sync, but so is one that is still on its way here.
        let is_here = queue.isr.contains(&from)
            || round.memory.running_of(queue.view.queue).all(|one| one.planned.to != source.id);
        (bytes_min..=bytes_max).contains(&queue.bytes)
            && queue.view.is_led
            && !queue.is_pinned()
            && queue.replicas.contains(&from)
            && is_here
    };
    let modest = source.queues.partition_point(|queue| layout.queues[*queue].bytes <= 2 * surplus);
    let (modest, large) = source.queues.split_at(modest);
    let large = if source.usage() > USAGE_HIGH { large } else { &[] };
    modest.iter().rev().chain(large).copied().filter(is_candidate).find_map(|queue| {
        let fits = |to: &BrokerIndex| {
            layout.keeps_spread(queue, from, *to)
                && layout.usage_with(queue, *to) <= limit
                && !round.would_return(queue, MoveKind::Copy, *to)
        };
        let candidates = receivers.iter().copied().filter(fits);
        Some((queue, round.best_destination(queue, Some(from), candidates)?))
    })
}

/// How full a destination may get. The fuller the source, the smaller the gain that is worth a move.
fn destination_limit(source_usage: f64) -> f64 {
    if source_usage <= USAGE_HIGH {
        return USAGE_COMFORTABLE;
    }
    let gain = ((1.0 - source_usage) / 3.0).max(0.01);
    (source_usage - gain).min(USAGE_MAX)
}

fn bytes_at(broker: &Broker, usage: f64) -> u64 {
    (broker.capacity.unwrap_or(0) as f64 * usage) as u64
}

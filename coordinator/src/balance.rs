//! The balancer's planner: decides which replicas and leaderships move. It is pure and
//! deterministic. A round maps a view of the cluster, the time and the planner's [`Memory`] to new
//! queue states, in passes of descending priority:
//!
//! 1. `repair` ends moves that cannot finish, and restores redundancy, rack spread and pins.
//! 2. `space` relieves disks that are filling.
//! 3. `load` relieves brokers that carry more traffic than their share.
//! 4. `counts` and `leaders` even out the numbers of replicas and leaderships.
//!
//! A move changes only the replica set. A new replica catches up and joins the ISR, a removed one
//! leaves once all others are in sync, and the first replica takes over as leader after the
//! rebalance delay. Leaders and followers do this on their own, so it does not matter which broker
//! plans, or whether any does.
//!
//! *Invariants:*
//! - No change touches the ISR or shortens the replica set (G1).
//! - A destination has space for the replica, after all moves under way.
//! - Only `repair` may lower a queue's spread over racks, and never below the rack floor (G27).
//! - No pass creates an imbalance that an earlier pass would act on, so a steady cluster settles.

mod counts;
mod estimate;
mod layout;
mod leaders;
mod load;
mod memory;
mod moves;
mod repair;
mod round;
mod space;
mod tolerance;
mod view;

use std::time::Duration;

use bellwether_protocol::ids::{BrokerId, QueueId};

use self::layout::Layout;
pub use self::memory::Memory;
pub use self::moves::{Change, Move, Obstacle, Plan, Reason};
use self::round::{Pace, Round, USAGE_MAX};
pub use self::view::{
    BrokerAvailability, BrokerFigures, BrokerView, ClusterView, QueueFigures, QueueView, Scope,
};

/// Plans one round. `now` counts from any fixed moment. The caller writes the changes, passes those
/// that were applied to [`Memory::record`], and plans again only from a view that shows them.
#[must_use]
pub fn plan(cluster: &ClusterView<'_>, memory: &mut Memory, now: Duration) -> Plan {
    run(cluster, memory, now, Pace::Live)
}

/// Plans about `max` replica moves at once, as if the present imbalances had lasted long enough.
#[must_use]
pub fn preview(cluster: &ClusterView<'_>, memory: &Memory, now: Duration, max: usize) -> Plan {
    run(cluster, &mut memory.clone(), now, Pace::Preview(max))
}

/// The replica moves under way, including those that `memory` has not seen yet.
#[must_use]
pub fn running(cluster: &ClusterView<'_>, memory: &Memory, now: Duration) -> Vec<Move> {
    let mut memory = memory.clone();
    memory.observe_brokers(&cluster.brokers, now);
    memory.observe_moves(&cluster.queues, now);
    memory.running().copied().collect()
}

/// The first of `brokers` that has no replica of `queue` and no space for one.
#[must_use]
pub fn lacks_space(
    cluster: &ClusterView<'_>,
    queue: QueueId,
    brokers: &[BrokerId],
) -> Option<BrokerId> {
    let layout = Layout::new(&cluster.brokers, &cluster.queues);
    let queue = layout.queues.iter().position(|one| one.view.queue == queue)?;
    let lacks = |to| {
        !layout.queues[queue].replicas.contains(&to) && layout.usage_with(queue, to) > USAGE_MAX
    };
    brokers.iter().copied().find(|broker| layout.index_of(*broker).is_some_and(lacks))
}

fn run(cluster: &ClusterView<'_>, memory: &mut Memory, now: Duration, pace: Pace) -> Plan {
    let layout = Layout::new(&memory.observe_brokers(&cluster.brokers, now), &cluster.queues);
    let finished = memory.observe_moves(&cluster.queues, now);
    let mut round = Round::new(layout, memory, now, pace);
    let mut obstacles = repair::run(&mut round);
    if cluster.scope == Scope::All {
        obstacles.extend(space::run(&mut round));
        load::run(&mut round);
        counts::run(&mut round);
    }
    let evens_counts = cluster.scope == Scope::All && round.memory.evens_counts();
    Plan {
        changes: round.layout.changes(),
        finished,
        obstacles,
        short_of_space: space::short_of_space(&round.layout),
        unplanned: estimate::moves_left(&round.layout, evens_counts),
    }
}

#[cfg(test)]
pub(crate) mod tests;

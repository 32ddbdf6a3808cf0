//! Liveness (G10): one fair, fault-free schedule from any state, which takes all enabled steps in
//! turn.
//!
//! The checker's `eventually` is unsuitable: it treats a revisited state as a success, and this
//! protocol has cycles (a failed candidate returns to its earlier state). So each state is checked
//! separately. From it, with no more faults, requests are answered, brokers restart and read, and a
//! leader that can confirm must emerge.

use crate::partitions::Partition;
use crate::protocol::{Protocol, Step};
use crate::world::{BROKERS, Id, Isr, Role, World};

/// The step limit for recovery: about ten steps per broker, several times over.
const STEPS_MAX: usize = 120;
/// Ends a run of endless elections before it exceeds the epochs that a state can record.
const LAST_EPOCH: u8 = 6;

/// Whether the queue gets a leader that all ISR members follow and that has confirmed its entire
/// log. Also true if no ISR member has its disk, because G10 does not apply then.
#[must_use]
pub fn finds_a_leader(protocol: &Protocol, world: &World) -> bool {
    let survives = |(member, store): (Id, u8)| world.brokers[member].store == store;
    if world.state.deleted.is_some() || !world.state.isr.members().any(survives) {
        return true;
    }
    is_settled(protocol, &run(protocol, world, Partition::NONE, LAST_EPOCH), Partition::NONE)
}

/// Takes the steps that `partition` allows, until the queue has settled, no step is left or the
/// epoch exceeds `last_epoch`.
pub(crate) fn run(
    protocol: &Protocol,
    world: &World,
    partition: Partition,
    last_epoch: u8,
) -> World {
    let mut world = *world;
    for _ in 0..STEPS_MAX {
        if is_settled(protocol, &world, partition) || world.state.epoch > last_epoch {
            break;
        }
        let Some(step) = next(protocol, &world, partition) else { break };
        world = protocol.apply(&world, step);
    }
    world
}

fn leader(world: &World) -> Option<Id> {
    let incarnation = world.state.leader?;
    let broker = &world.brokers[Id::from(incarnation.broker)];
    let leads = matches!(broker.role, Role::Leads { .. })
        && broker.incarnation == incarnation.number
        && !broker.expired
        && broker.seen.epoch == world.state.epoch;
    leads.then_some(Id::from(incarnation.broker))
}

/// The number of members of `isr` that do not follow `leader` with the listed store.
fn missing(
    protocol: &Protocol,
    world: &World,
    leader: Id,
    isr: Isr,
    partition: Partition,
) -> usize {
    isr.members()
        .filter(|(member, store)| {
            let follows = protocol.agreed_leader_of(world, *member) == Some(leader)
                && partition.connects(*member, leader);
            *member != leader && (!follows || world.brokers[*member].store != *store)
        })
        .count()
}

pub(crate) fn is_settled(protocol: &Protocol, world: &World, partition: Partition) -> bool {
    let Some(leader) = leader(world) else { return false };
    let broker = &world.brokers[leader];
    broker.pending.is_none()
        && broker.serves().is_some()
        && broker.high_watermark == broker.log.len()
        && broker.seen.isr.len() >= protocol.bounds.min_isr
        && missing(protocol, world, leader, broker.seen.isr, partition) == 0
}

fn next(protocol: &Protocol, world: &World, partition: Partition) -> Option<Step> {
    let ids = 0..BROKERS;
    let everybody = |step: &dyn Fn(Id) -> Option<Step>| ids.clone().find_map(step);
    everybody(&|broker| {
        (world.brokers[broker].role == Role::Down).then_some(Step::Restart { broker })
    })
    .or_else(|| {
        everybody(&|broker| {
            world.brokers[broker].expired.then_some(Step::NewIncarnation { broker })
        })
    })
    .or_else(|| everybody(&|asked_by| world.in_flight[asked_by].map(|_| Step::Decide { asked_by })))
    .or_else(|| {
        everybody(&|broker| protocol.may_read(world, broker).then_some(Step::Read { broker }))
    })
    .or_else(|| match leader(world) {
        Some(leader) => replicate(protocol, world, |id| partition.connects(id, leader))
            .or_else(|| everybody(&|follower| protocol.reaction_to(world, follower)))
            .or_else(|| protocol.voucher_timeout(world, leader))
            .or_else(|| change(protocol, world, leader, partition))
            .or_else(|| campaign(protocol, world, |id| partition.outvotes(protocol, id, leader))),
        None => campaign(protocol, world, |_| true),
    })
}

fn replicate(
    protocol: &Protocol,
    world: &World,
    reaches_leader: impl Fn(Id) -> bool,
) -> Option<Step> {
    (0..BROKERS).filter(|id| reaches_leader(*id)).find_map(|id| {
        let step = |may: bool, step: Step| may.then_some(step);
        step(protocol.may_sync(world, id), Step::Sync { broker: id })
            .or_else(|| step(protocol.may_agree(world, id), Step::Agree { follower: id }))
            .or_else(|| step(protocol.may_fetch(world, id), Step::Fetch { follower: id }))
            .or_else(|| {
                step(protocol.may_confirm(world, id).is_some(), Step::Confirm { leader: id })
            })
    })
}

/// An ISR change that removes or replaces a member that does not follow.
fn change(protocol: &Protocol, world: &World, leader: Id, partition: Partition) -> Option<Step> {
    let mut best =
        (missing(protocol, world, leader, world.brokers[leader].seen.isr, partition), None);
    protocol.changes(world, leader, |isr| {
        let left = missing(protocol, world, leader, isr, partition);
        if left < best.0 {
            best = (left, Some(Step::Change { leader, isr }));
        }
    });
    best.1
}

fn campaign(protocol: &Protocol, world: &World, has_cause: impl Fn(Id) -> bool) -> Option<Step> {
    let candidate = (0..BROKERS)
        .filter(|id| has_cause(*id) && protocol.may_campaign(world, *id))
        .max_by_key(|id| protocol.position(world, *id))?;
    Some(Step::Campaign { candidate })
}

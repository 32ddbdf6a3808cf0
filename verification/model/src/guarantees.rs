//! The guarantees, as properties of a model state.

use stateright::Property;

use crate::checked::Checked;
use crate::liveness;
use crate::log::{Log, RecordKind};
use crate::partitions;
use crate::world::{BROKERS, Id, World};

/// G1: everything that was ever committed is on the disk of every member of the present ISR whose
/// disk survives undamaged, and on the disk of the leader that serves.
pub const ON_EVERY_DISK: &str = "G1: confirmed records are on the disk of every in-sync replica";
/// G1: as long as fewer than `min_isr` disks were lost or damaged, an intact member of the ISR is left.
pub const A_REPLICA_SURVIVES: &str =
    "G1: while fewer than min_isr disks are lost, an in-sync replica survives";
/// G1 is waived for a damaged sole survivor, but the operator learns of the loss.
pub const NEVER_SILENT: &str = "G1: no replica drops confirmed records unless the queue is tainted";
/// G2: the first half.
pub const ONE_LEADER: &str = "G2: at most one broker leads an epoch";
/// G2: the second half. G1 ensures that the successor has what the deposed leader confirms, because
/// the successor is in the ISR.
pub const DEPOSED: &str =
    "G2: a deposed leader confirms nothing that it appended after its deposition";
/// G3: this covers leaders of the same or a later epoch, and deposed leaders.
pub const SETTLED: &str = "G3: nobody may deliver a message whose settle is confirmed";
/// G4: the first half.
pub const ONLY_COMMITTED: &str = "G4: only committed messages may be delivered";
/// G4: the second half.
pub const NEVER_REFUSED: &str = "G4: a refused message is never confirmed";
/// G5: every leader delivers in log order, so the order of committed records must never change.
pub const IN_ORDER: &str = "G5: the committed log is append-only";
/// G8: the leader's half. A deposed leader may still confirm earlier appends, which were deleted
/// with the queue.
pub const NOT_INTO_DELETED: &str = "G8: nothing is confirmed that was appended to a deleted queue";
/// G8: the disks' half.
pub const NO_REPLICA_LEFT: &str = "G8: no disk holds a replica once the tombstone lists no store";
/// G10: see [`liveness`].
pub const LEADER_FOUND: &str = "G10: when faults end, a leader is found that can confirm";
/// See [`partitions`].
pub const MAJORITY_CONFIRMS: &str = "partition: a connected majority gets a leader that confirms";
/// See [`partitions`].
pub const NO_FLAPPING: &str = "partition: elections stop";
/// The high watermark rule of the replication crate.
pub const NEVER_TRUNCATED: &str =
    "G12: no replica is asked to truncate records that it knows are committed";
/// Not a guarantee: shows that a search made progress.
pub const LAST_EPOCH_CONFIRMS: &str = "reached: a message confirmed in the last epoch";

pub(crate) fn all(checked: &Checked) -> Vec<Property<Checked>> {
    let mut properties = vec![
        Property::always(ON_EVERY_DISK, |_, world: &World| on_every_disk(world)),
        Property::always(A_REPLICA_SURVIVES, a_replica_survives),
        Property::always(ONE_LEADER, |_, world: &World| !world.past.broken.two_leaders),
        Property::always(DEPOSED, |_, world: &World| !world.past.broken.confirmed_after_deposition),
        Property::always(NEVER_REFUSED, |_, world: &World| !world.past.broken.confirmed_refused),
        Property::always(IN_ORDER, |_, world: &World| {
            world.past.waived || !world.past.broken.reordered
        }),
        Property::always(NEVER_TRUNCATED, |_, world: &World| {
            world.past.waived || !world.past.broken.truncated_committed
        }),
        Property::sometimes(LAST_EPOCH_CONFIRMS, last_epoch_confirms),
    ];
    if checked.protocol.bounds.deliveries {
        properties.push(Property::always(SETTLED, settled_are_not_delivered));
        properties.push(Property::always(ONLY_COMMITTED, only_committed_are_delivered));
    }
    if checked.protocol.bounds.verification {
        properties.push(Property::always(NEVER_SILENT, |_, world: &World| {
            !world.past.broken.lost_silently
        }));
    }
    if checked.protocol.bounds.deletes {
        properties.push(Property::always(NOT_INTO_DELETED, |_, world: &World| {
            !world.past.broken.confirmed_after_delete
        }));
        properties
            .push(Property::always(NO_REPLICA_LEFT, |_, world: &World| no_replica_is_left(world)));
    }
    if checked.protocol.bounds.calm {
        properties.push(Property::always(LEADER_FOUND, |checked: &Checked, world: &World| {
            liveness::finds_a_leader(&checked.protocol, world)
        }));
    }
    if checked.protocol.bounds.partitions {
        properties.push(Property::always(MAJORITY_CONFIRMS, |checked: &Checked, world: &World| {
            partitions::majority_confirms(&checked.protocol, world)
        }));
        properties.push(Property::always(NO_FLAPPING, |checked: &Checked, world: &World| {
            partitions::elections_stop(&checked.protocol, world)
        }));
    }
    properties
}

fn on_every_disk(world: &World) -> bool {
    let confirmed = world.past.confirmed();
    world.state.deleted.is_some()
        || world.past.waived
        || world.state.isr.members().all(|(member, store)| {
            let broker = &world.brokers[member];
            let serves = broker.serves().is_some() && broker.seen.epoch == world.state.epoch;
            let may_lack_records = broker.faulty && !serves;
            broker.store != store || may_lack_records || broker.disk.starts_with(confirmed)
        })
}

fn a_replica_survives(checked: &Checked, world: &World) -> bool {
    let left = |(member, store): (Id, u8)| {
        world.brokers[member].store == store && !world.brokers[member].faulty
    };
    let has_faulty_disk = world.brokers.iter().any(|broker| broker.faulty);
    let lost = if has_faulty_disk { 1 } else { world.spent.wipes };
    lost >= checked.protocol.bounds.min_isr
        || world.past.waived
        || world.state.isr.members().any(left)
}

/// Whether `is_valid` holds for every leader that may deliver.
fn all_deliveries(checked: &Checked, world: &World, is_valid: impl Fn(Id, Log) -> bool) -> bool {
    let protocol = &checked.protocol;
    (0..BROKERS)
        .filter(|id| protocol.may_deliver(world, *id))
        .all(|id| is_valid(id, protocol.delivers_from(world, id)))
}

/// A leader withholds a message once it has appended its settle, committed or not.
fn settled_are_not_delivered(checked: &Checked, world: &World) -> bool {
    all_deliveries(checked, world, |leader, log| {
        log.records().all(|record| match record.what {
            RecordKind::Message(number) => {
                let settle = RecordKind::Settle(number);
                world.brokers[leader].log.holds(settle) || !world.past.committed.holds(settle)
            }
            RecordKind::EpochStart | RecordKind::Settle(_) => true,
        })
    })
}

fn only_committed_are_delivered(checked: &Checked, world: &World) -> bool {
    all_deliveries(checked, world, |_, log| {
        world.past.committed.starts_with(log.without_final_starts())
    })
}

fn no_replica_is_left(world: &World) -> bool {
    world.state.deleted != Some(0)
        || world.brokers.iter().all(|broker| broker.disk.is_empty() && broker.log.is_empty())
}

fn last_epoch_confirms(checked: &Checked, world: &World) -> bool {
    let epoch = checked.protocol.bounds.epochs;
    world
        .past
        .committed
        .records()
        .any(|record| record.epoch == epoch && matches!(record.what, RecordKind::Message(_)))
}

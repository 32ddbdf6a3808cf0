//! Silent damage: a broker restarts without data that it had synced, and keeps its store id.
//!
//! The log becomes a prefix of itself, possibly an empty one, or reverts to a tail that it has
//! truncated since. The high watermark becomes any earlier one. Nobody can see the disk of a broker
//! that is down, so the damage and the restart are one step. All disk faults of a run hit the same
//! broker.

use crate::log::Log;
use crate::protocol::{Protocol, Step};
use crate::world::{BROKERS, Id, Role, World};

impl Protocol {
    /// Whether this broker's disk may fail. Searches without verification may lose several disks.
    pub(crate) fn may_fail_disk(&self, world: &World, id: Id) -> bool {
        (0..BROKERS).all(|other| other == id || !world.brokers[other].faulty)
    }

    pub(crate) fn enabled_damage(&self, world: &World, id: Id, steps: &mut Vec<Step>) {
        let broker = &world.brokers[id];
        if broker.role != Role::Down || !self.may_be_damaged(world, id) {
            return;
        }
        let (current, earlier) = (broker.disk, broker.before_truncation);
        let shortened = (0..current.len()).map(|end| current.prefix(end));
        let first_truncated = earlier.shared_with(current) + 1;
        let reverted = (first_truncated..=earlier.len()).map(|end| earlier.prefix(end));
        for log in shortened.chain(reverted) {
            let highest = broker.high_watermark.min(log.shared_with(current));
            for high_watermark in 0..=highest {
                steps.push(Step::Damage { broker: id, log, high_watermark });
            }
        }
    }

    pub(crate) fn damage(&self, world: &mut World, id: Id, log: Log, high_watermark: u8) {
        world.spent.damages += 1;
        let broker = &mut world.brokers[id];
        (broker.disk, broker.log, broker.high_watermark) = (log, log, high_watermark);
        broker.faulty = true;
        for other in 0..BROKERS {
            // Forget what no later damage can restore, so that equal states compare equal.
            if !self.may_be_damaged(world, other) {
                world.brokers[other].before_truncation = Log::default();
            }
        }
        self.restart(world, id);
    }

    /// Records that a follower truncated the log `before`, which later damage may bring back.
    pub(crate) fn remember_truncation(&self, world: &mut World, id: Id, before: Log) {
        if before != world.brokers[id].log && self.may_be_damaged(world, id) {
            world.brokers[id].before_truncation = before;
        }
    }

    /// Kills every running broker at once.
    pub(crate) fn blackout(&self, world: &mut World) {
        world.spent.blackouts += 1;
        for id in 0..BROKERS {
            if world.brokers[id].role != Role::Down {
                self.crash(world, id, true);
            }
        }
    }

    fn may_be_damaged(&self, world: &World, id: Id) -> bool {
        world.spent.damages < self.bounds.damages && self.may_fail_disk(world, id)
    }
}

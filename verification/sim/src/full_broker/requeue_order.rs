//! Checks that a shard dispatches no message past an uncommitted requeue (guarantee G5). The
//! requeues are read from the log, so that the check does not rely on the state machine's tracking.

use std::collections::BTreeMap;

use bellwether_log::Record;
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::process::FullBroker;
use super::shadow::read;
use crate::ports::Fact;

/// The messages that each attached consumer holds.
pub(super) type Holdings = BTreeMap<u64, Vec<OffsetRange>>;

impl FullBroker {
    /// Leaves out consumers that are still attaching, because their claims are no dispatch.
    pub(super) fn holdings(&self) -> Holdings {
        let Some(machine) = self.shard.machine(self.queue) else { return Holdings::new() };
        let attached = self.consumers.iter().filter(|(_, consumer)| consumer.is_attached());
        attached.map(|(key, _)| (*key, machine.held_by(*key))).collect()
    }

    /// The violation, if the turn since `before` dispatched past a requeue. A turn appends its
    /// requeues before it dispatches.
    pub(super) fn overtaking(&self, before: &Holdings) -> Option<Fact> {
        // In a grouped queue, a requeue holds back only its own group, which G14 covers.
        let machine = self.shard.machine(self.queue).filter(|_| !self.workload.has_groups())?;
        let newest = before.iter().filter_map(|(key, held)| {
            let was_held = |at: &Offset| held.iter().any(|run| (run.first..run.end).contains(at));
            let now = machine.held_by(*key).into_iter();
            now.flat_map(|run| run.first.0..run.end.0).map(Offset).rfind(|at| !was_held(at))
        });
        let delivered = newest.max()?;
        let logs = self.shard.logs();
        let uncommitted = read(logs, self.queue, machine.applied(), logs.end(self.queue));
        let requeued = uncommitted.iter().filter_map(|batch| {
            let Ok(Record::Requeue { ranges }) = batch.record() else { return None };
            ranges.first().map(|range| range.first)
        });
        let requeued = requeued.min()?;
        (requeued < delivered).then_some(Fact::Overtakes { delivered, requeued })
    }
}

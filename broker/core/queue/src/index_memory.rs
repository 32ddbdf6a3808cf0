//! Estimates the memory of the indexes that grow with a queue's backlog.

use bellwether_log::{Enqueue, MessageAttributes};

use crate::Queue;

/// The memory per scheduled message, per message behind its group's head, and per group.
const DUE_TIME_BYTES: u64 = 8;
const MEMBER_BYTES: u64 = 22;
const GROUP_BYTES: u64 = 100;

/// The memory per run of equal expiry times, of equal sizes, and of equal requeue counts or retry
/// times.
const EXPIRY_BYTES: u64 = 16;
const SIZE_BYTES: u64 = 8;
pub(crate) const RANGE_BYTES: u64 = 48;

/// The memory per kept message on the leader.
const KEPT_BYTES: u64 = 100;

impl Queue {
    /// An estimate of the indexes' memory, in constant time.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        let state = &self.state;
        let groups = &self.state.index.groups;
        state.scheduled.len() * DUE_TIME_BYTES
            + groups.behind().len() * MEMBER_BYTES
            + groups.len() as u64 * GROUP_BYTES
            + state.deadlines.len() as u64 * EXPIRY_BYTES
            + state.sizes.run_count() as u64 * SIZE_BYTES
            + (state.requeue_counts.range_count() + state.delays.len()) as u64 * RANGE_BYTES
            + state.kept_until.len() as u64 * RANGE_BYTES
            + self.kept_count() * KEPT_BYTES
            + state.dead_letters.backlogs().memory_bytes()
            + state.annotations.bytes() as u64
    }

    /// About the most that applying `enqueue` adds to [`Queue::index_bytes`].
    #[must_use]
    pub fn index_bytes_of(enqueue: &Enqueue) -> u64 {
        let of_run = |run: &MessageAttributes| {
            let count = u64::from(run.count);
            run.due_ms.map_or(0, |_| count * DUE_TIME_BYTES)
                + run.group.map_or(0, |_| GROUP_BYTES + count * MEMBER_BYTES)
                + run.expires_ms.map_or(0, |_| EXPIRY_BYTES)
                + u64::from(run.bytes > 0) * SIZE_BYTES
        };
        enqueue.attributes.iter().map(of_run).sum()
    }
}

//! Rebuilds the message index of a restored queue from its enqueue records.

use bellwether_log::Enqueue;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::Queue;
use crate::guard::Guard;
use crate::offset_set::OffsetSet;
use crate::ranges::merged;
use crate::state::State;

/// Maximum runs that one step of a rebuild asks for.
const REBUILD_RUNS_MAX: usize = 4096;

impl Queue {
    /// Whether the index is complete. Until then, the messages that it lacks are not delivered.
    #[must_use]
    pub fn is_indexed(&self) -> bool {
        self.state.index.missing_from().is_none()
    }

    /// The next messages to pass to [`Queue::rebuild_index`]. Empty once the index is complete.
    #[must_use]
    pub fn unindexed(&mut self) -> Vec<OffsetRange> {
        let Some(from) = self.state.index.missing_from() else { return Vec::new() };
        let runs = self.state.needing_index(from, REBUILD_RUNS_MAX);
        if runs.is_empty() {
            self.state.index.set_missing_from(None);
        }
        runs
    }

    /// Indexes the applied enqueue at `base`, which may have lost messages to compaction. The
    /// caller passes, in order, the records that hold the messages of [`Queue::unindexed`].
    pub fn rebuild_index(&mut self, base: Offset, enqueue: &Enqueue) {
        let Some(from) = self.state.index.missing_from() else { return };
        let end = base.plus(enqueue.messages.count().into());
        if end <= from || end > self.state.applied {
            return;
        }
        let moved = self.state.moved();
        let State { index, scheduled, unsettled, .. } = &mut self.state;
        let is_scheduled = |offset| offset >= from && scheduled.has(offset);
        let is_retained = |offset| offset >= from && (unsettled.has(offset) || moved.has(offset));
        index.add(base, enqueue, is_scheduled, is_retained);
        self.state.continue_rebuild(end);
        self.guards.held(Guard::IndexRebuilt);
        if let Some(serving) = &mut self.serving {
            serving.waiting.unblock(OffsetRange::new(from, end), &self.state);
        }
    }
}

impl State {
    /// Starts the rebuild of a restored queue's index.
    pub fn begin_rebuild(&mut self) {
        self.continue_rebuild(Offset(0));
    }

    fn continue_rebuild(&mut self, from: Offset) {
        self.index.set_missing_from(self.needing_index(from, 1).first().map(|_| from));
    }

    /// The first `max` runs from `from` on that the index covers. A message that is being moved to
    /// another queue keeps its place in its group, because the move may fail.
    fn needing_index(&self, from: Offset, max: usize) -> Vec<OffsetRange> {
        let within = OffsetRange::new(from, self.applied);
        if !self.is_grouped {
            return self.scheduled.runs(within).take(max).collect();
        }
        let moved = self.moved();
        let mut runs =
            merged(self.unsettled.runs(within).take(max).chain(moved.runs(within)).collect());
        runs.truncate(max);
        runs
    }

    fn moved(&self) -> OffsetSet {
        self.dead_letters.moved().collect()
    }
}

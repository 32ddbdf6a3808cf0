//! The message index: the due time of each scheduled message, and the group of each message in a
//! grouped queue.
//!
//! Every replica keeps it, so that a new leader can deliver at once. Checkpoints leave it out: for
//! ten million messages it would outgrow a journal segment. A restored queue rebuilds it from the
//! enqueue records of its unsettled messages instead, in offset order.

mod due_times;
mod groups;

use bellwether_log::Enqueue;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::offset_set::OffsetSet;
use crate::state::State;
use crate::{Guard, Queue, merged};
use due_times::DueTimes;
use groups::GroupIndex;

/// Maximum runs that one step of a rebuild asks for.
const REBUILD_RUNS_MAX: usize = 4096;

/// The memory per scheduled message, per message behind a head, and per group.
const DUE_TIME_BYTES: u64 = 8;
const MEMBER_BYTES: u64 = 22;
const GROUP_BYTES: u64 = 100;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Index {
    pub due_times: DueTimes,
    pub groups: GroupIndex,
    /// During a rebuild, no message from this offset on is indexed.
    missing_from: Option<Offset>,
}

impl Index {
    /// The offsets that are not indexed yet. Empty unless the index is being rebuilt.
    pub fn missing(&self) -> OffsetRange {
        OffsetRange::new(self.missing_from.unwrap_or(Offset(u64::MAX)), Offset(u64::MAX))
    }

    /// Indexes a record that was just applied, unless the rebuild must reach it first.
    pub fn on_enqueued(&mut self, base: Offset, enqueue: &Enqueue) {
        if self.missing_from.is_none() {
            self.add(base, enqueue, |_| true, |_| true);
        }
    }

    fn add(
        &mut self,
        base: Offset,
        enqueue: &Enqueue,
        is_scheduled: impl Fn(Offset) -> bool,
        is_retained: impl Fn(Offset) -> bool,
    ) {
        let offsets = |run: OffsetRange| (run.first.0..run.end.0).map(Offset);
        for (run, mark) in enqueue.attribute_runs(base) {
            if let Some(due_ms) = mark.due_ms {
                let scheduled = offsets(run).filter(|offset| is_scheduled(*offset));
                scheduled.for_each(|offset| self.due_times.insert(due_ms, offset));
            }
        }
        let grouped = enqueue.attribute_runs(base).filter_map(|(run, it)| Some((run, it.group?)));
        let members = grouped.flat_map(|(run, group)| offsets(run).map(move |at| (at, group)));
        self.groups.extend(members.filter(|(offset, _)| is_retained(*offset)));
    }
}

impl State {
    /// Starts the rebuild of a restored queue's index.
    pub fn begin_rebuild(&mut self) {
        self.continue_rebuild(Offset(0));
    }

    fn continue_rebuild(&mut self, from: Offset) {
        self.index.missing_from = self.needing_index(from, 1).first().map(|_| from);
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

impl Queue {
    /// Whether the index is complete. Until then, the messages that it lacks are not delivered.
    #[must_use]
    pub fn is_indexed(&self) -> bool {
        self.state.index.missing_from.is_none()
    }

    /// An estimate of the index's memory.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        let State { scheduled, index: Index { groups, .. }, .. } = &self.state;
        let grouped = groups.behind().len() * MEMBER_BYTES + groups.len() as u64 * GROUP_BYTES;
        scheduled.len() * DUE_TIME_BYTES + grouped
    }

    /// The next messages to pass to [`Queue::rebuild_index`]. Empty once the index is complete.
    #[must_use]
    pub fn unindexed(&mut self) -> Vec<OffsetRange> {
        let Some(from) = self.state.index.missing_from else { return Vec::new() };
        let runs = self.state.needing_index(from, REBUILD_RUNS_MAX);
        if runs.is_empty() {
            self.state.index.missing_from = None;
        }
        runs
    }

    /// Indexes the applied enqueue at `base`, which may have lost messages to compaction. The
    /// caller passes, in order, the records that hold the messages of [`Queue::unindexed`].
    pub fn rebuild_index(&mut self, base: Offset, enqueue: &Enqueue) {
        let Some(from) = self.state.index.missing_from else { return };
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
            serving.unblock(OffsetRange::new(from, end), &self.state);
        }
    }
}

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

use due_times::DueTimes;
use groups::GroupIndex;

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

    pub fn missing_from(&self) -> Option<Offset> {
        self.missing_from
    }

    pub fn set_missing_from(&mut self, from: Option<Offset>) {
        self.missing_from = from;
    }

    /// Indexes a record that was just applied, unless the rebuild must reach it first.
    pub fn on_enqueued(&mut self, base: Offset, enqueue: &Enqueue) {
        if self.missing_from.is_none() {
            self.add(base, enqueue, |_| true, |_| true);
        }
    }

    pub fn add(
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

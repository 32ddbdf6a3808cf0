//! The ids of taken, unsettled messages, and their offsets. An id names one delivery, whereas an
//! offset can be delivered again. A late settle therefore never applies to a later delivery.

use std::collections::BTreeMap;
use std::ops::Range;

use bellwether_protocol::ids::OffsetRange;

use super::ranges::intersect;

/// Runs of consecutive ids with consecutive offsets. The leader's limit on messages in flight
/// bounds their number.
#[derive(Debug, Default)]
pub(super) struct Ids {
    /// Keyed by the id after the run, so that settling in order leaves the key unchanged.
    runs: BTreeMap<u64, OffsetRange>,
    next: u64,
    count: u64,
}

impl Ids {
    pub fn offsets(&self) -> impl Iterator<Item = OffsetRange> {
        self.runs.values().copied()
    }

    /// The offsets of the known ones among `ids`.
    pub fn offsets_of(&self, ids: Range<u64>) -> impl Iterator<Item = OffsetRange> {
        self.runs.range(ids.start + 1..).map_while(move |(&end_id, run)| {
            let first_id = end_id - run.count();
            let offset = |id: u64| run.first.plus(id.clamp(first_id, end_id) - first_id);
            (first_id < ids.end).then(|| OffsetRange::new(offset(ids.start), offset(ids.end)))
        })
    }

    /// The id of the next message.
    pub fn next(&self) -> u64 {
        self.next
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// Assigns the next ids to `offsets` and returns the first.
    pub fn assign(&mut self, mut offsets: OffsetRange) -> u64 {
        let first = self.next;
        self.next += offsets.count();
        self.count += offsets.count();
        if let Some(last) = self.runs.last_entry()
            && *last.key() == first
            && last.get().end == offsets.first
        {
            offsets.first = last.remove().first;
        }
        self.runs.insert(self.next, offsets);
        first
    }

    /// Removes `ids` and passes their offsets to `removed`. Ignores unknown ids.
    pub fn remove(&mut self, mut ids: Range<u64>, mut removed: impl FnMut(OffsetRange)) {
        while !ids.is_empty() {
            let Some((&end_id, run)) = self.runs.range_mut(ids.start + 1..).next() else { return };
            let (whole, first_id) = (*run, end_id - run.count());
            if first_id >= ids.end {
                return;
            }
            let (from, to) = (ids.start.max(first_id), ids.end.min(end_id));
            let offset = |id: u64| whole.first.plus(id - first_id);
            removed(OffsetRange::new(offset(from), offset(to)));
            self.count -= to - from;
            if to < end_id {
                run.first = offset(to);
            } else {
                self.runs.remove(&end_id);
            }
            if from > first_id {
                self.runs.insert(from, OffsetRange::new(whole.first, offset(from)));
            }
            ids.start = to;
        }
    }

    /// Forgets the ids whose offsets are not in `held`.
    pub fn retain(&mut self, held: &[OffsetRange]) {
        for (end_id, run) in std::mem::take(&mut self.runs) {
            for kept in intersect(held, run) {
                self.runs.insert(end_id - (run.end.0 - kept.end.0), kept);
            }
        }
        self.count = self.offsets().map(|run| run.count()).sum();
    }
}

//! The unacknowledged deliveries of one subscription, as runs of consecutive ids.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

/// Deliveries and when they were made. Later deliveries have higher ids.
#[derive(Clone, Debug, Default)]
pub struct Unacked {
    /// The end and the time of each run, by its first id.
    runs: BTreeMap<u64, (u64, Instant)>,
    count: u64,
}

impl Unacked {
    pub fn insert(&mut self, ids: Range<u64>, at: Instant) {
        if !ids.is_empty() {
            self.count += ids.end - ids.start;
            self.runs.insert(ids.start, (ids.end, at));
        }
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// When the oldest delivery was made.
    pub fn oldest(&self) -> Option<Instant> {
        self.runs.values().next().map(|(_, at)| *at)
    }

    pub fn contains(&self, id: u64) -> bool {
        self.run_of(id).is_some()
    }

    /// Removes `id`, and with `cumulative` all earlier ids. Returns what it removed, in order,
    /// which is nothing if `id` is not there.
    pub fn remove(&mut self, id: u64, cumulative: bool) -> Vec<Range<u64>> {
        let Some((run, at)) = self.run_of(id) else { return Vec::new() };
        // The run is split: the ids on either side of the removed ones are inserted again.
        self.runs.remove(&run.start);
        self.count -= run.end - run.start;
        self.insert(id + 1..run.end, at);
        let first = if cumulative { run.start } else { id };
        self.insert(run.start..first, at);
        let mut removed = Vec::new();
        while cumulative
            && let Some(earlier) = self.runs.first_entry()
            && *earlier.key() < id
        {
            let (start, (end, _)) = earlier.remove_entry();
            self.count -= end - start;
            removed.push(start..end);
        }
        removed.push(first..id + 1);
        removed
    }

    fn run_of(&self, id: u64) -> Option<(Range<u64>, Instant)> {
        let (start, (end, at)) = self.runs.range(..=id).next_back()?;
        (id < *end).then_some((*start..*end, *at))
    }
}

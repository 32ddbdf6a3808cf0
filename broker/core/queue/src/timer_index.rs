//! A timer index: a due time per offset, ordered by time. Used for ack timeouts and retry delays.

use std::collections::BTreeSet;

use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::range_map::RangeMap;

/// A due time for each of many offsets. The cost of an update depends on the ranges it touches, not
/// on the size of the index.
///
/// *Invariant:* `order` has exactly one entry for each range in `times`.
#[derive(Debug, Default)]
pub(crate) struct TimerIndex {
    times: RangeMap<u64>,
    /// (Due time, first offset) of each range.
    order: BTreeSet<(u64, Offset)>,
}

impl TimerIndex {
    /// The earliest due time.
    pub fn first(&self) -> Option<u64> {
        self.order.first().map(|(at, _)| *at)
    }

    /// Sets the due time of every offset in `range`, replacing any earlier one.
    pub fn set(&mut self, range: OffsetRange, at: u64) {
        self.change(range, |times| times.set(range, at));
    }

    /// Sets the due time to `at` for the offsets in `range` whose current time satisfies `matches`.
    pub fn replace(&mut self, range: OffsetRange, matches: impl Fn(u64) -> bool, at: u64) {
        if range.count() == 0 {
            return;
        }
        let runs = self.times.touching(range).filter(|(_, at)| matches(*at));
        let cut =
            |run: OffsetRange| OffsetRange::new(run.first.max(range.first), run.end.min(range.end));
        let parts: Vec<_> = runs.map(|(run, _)| cut(run)).collect();
        parts.into_iter().for_each(|part| self.set(part, at));
    }

    /// Removes the due times of `range`.
    pub fn remove(&mut self, range: OffsetRange) {
        self.change(range, |times| times.remove(range));
    }

    /// Removes and returns the earliest run, if it is due at `now`.
    pub fn pop(&mut self, now: u64) -> Option<OffsetRange> {
        let (_, first) = *self.order.first().filter(|(at, _)| *at <= now)?;
        let run = OffsetRange::new(first, self.times.at(first).1);
        self.remove(run);
        Some(run)
    }

    fn change(&mut self, range: OffsetRange, change: impl FnOnce(&mut RangeMap<u64>)) {
        if range.count() == 0 {
            return;
        }
        // The change may split or merge adjacent ranges, so reindex those too.
        for (run, at) in self.times.touching(range) {
            self.order.remove(&(at, run.first));
        }
        change(&mut self.times);
        for (run, at) in self.times.touching(range) {
            self.order.insert((at, run.first));
        }
    }

    /// The number of ranges.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        assert_eq!(self.order.len(), self.times.len());
        self.order.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 300, rng_seed: proptest::test_runner::RngSeed::Fixed(12),
            failure_persistence: None, ..Default::default()
        })]

        /// Compares the index with an array of deadlines.
        #[test]
        fn each_offset_fires_once_at_its_latest_deadline(
            steps in proptest::collection::vec((0..4_u64, 0..60_u64, 0..30_u64), 1..40)
        ) {
            let (mut timetable, mut model) = (TimerIndex::default(), [0_u64; 100]);
            for (at, first, length) in steps {
                model[first as usize..(first + length) as usize].fill(at);
                let range = OffsetRange::new(Offset(first), Offset(first + length));
                if at > 0 { timetable.set(range, at) } else { timetable.remove(range) }
                let ranges = model.chunk_by(|one, next| one == next).filter(|run| run[0] > 0);
                prop_assert_eq!(timetable.len(), ranges.count());
            }
            for now in 1..4 {
                while let Some(run) = timetable.pop(now) {
                    for offset in run.first.0..run.end.0 {
                        prop_assert_eq!(std::mem::take(&mut model[offset as usize]), now);
                    }
                }
                prop_assert!(!model.contains(&now));
            }
            prop_assert_eq!(timetable.len(), 0);
        }
    }
}

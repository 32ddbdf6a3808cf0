//! A set of offsets stored as sorted ranges, used for held and settled messages. Usually it is one
//! sliding range.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use bellwether_protocol::ids::{Offset, OffsetRange};

/// Sorted offset ranges that neither overlap nor touch.
#[derive(Debug, Default)]
pub(crate) struct Ranges {
    /// The ranges below `last`, by their end.
    earlier: BTreeMap<Offset, OffsetRange>,
    /// The highest range. It is kept apart, so that settling in order needs no tree.
    last: Option<OffsetRange>,
    count: u64,
}

impl FromIterator<OffsetRange> for Ranges {
    fn from_iter<I: IntoIterator<Item = OffsetRange>>(parts: I) -> Ranges {
        let mut ranges = Ranges::default();
        for range in parts {
            ranges.insert(range);
        }
        ranges
    }
}

impl Ranges {
    /// The number of ranges.
    pub(crate) fn len(&self) -> usize {
        self.earlier.len() + usize::from(self.last.is_some())
    }

    /// The number of offsets.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn into_vec(self) -> Vec<OffsetRange> {
        self.iter().collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.earlier.values().copied().chain(self.last)
    }

    /// The parts of `range` that are in the set.
    pub(crate) fn intersect(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        let earlier = self.earlier.range((Excluded(range.first), Unbounded)).map(|(_, it)| *it);
        let last = self.last.filter(|last| last.end > range.first);
        let known = earlier.chain(last).take_while(move |known| known.first < range.end);
        known.map(move |known| {
            OffsetRange::new(known.first.max(range.first), known.end.min(range.end))
        })
    }

    /// Removes `these` and returns the offsets that were present.
    pub(crate) fn take_out(&mut self, these: impl Iterator<Item = OffsetRange>) -> Ranges {
        let taken: Ranges = these.flat_map(|range| self.intersect(range)).collect();
        for offset in taken.iter().flat_map(|range| range.first.0..range.end.0) {
            self.remove(Offset(offset));
        }
        taken
    }

    pub(crate) fn clear(&mut self) {
        *self = Ranges::default();
    }

    /// Adds a range, merging it with any that it overlaps or touches.
    pub(crate) fn insert(&mut self, mut new: OffsetRange) {
        if let Some(last) = &mut self.last
            && last.end == new.first
        {
            // Fast path: consumers usually settle in order.
            last.end = new.end;
            self.count += new.count();
            return;
        }
        while let Some(known) = self.reaching(new.first).filter(|known| known.first <= new.end) {
            self.delete(known);
            new = OffsetRange::new(new.first.min(known.first), new.end.max(known.end));
        }
        self.add(new);
    }

    /// Removes one offset. Returns whether it was present.
    pub(crate) fn remove(&mut self, offset: Offset) -> bool {
        let next = offset.plus(1);
        let lowest = match self.earlier.first_entry() {
            Some(entry) => Some(entry.into_mut()),
            None => self.last.as_mut(),
        };
        if let Some(lowest) = lowest.filter(|range| range.first == offset && next < range.end) {
            lowest.first = next;
            self.count -= 1;
            return true;
        }
        let Some(range) = self.reaching(next).filter(|range| range.first <= offset) else {
            return false;
        };
        self.delete(range);
        self.add(OffsetRange::new(range.first, offset));
        self.add(OffsetRange::new(next, range.end));
        true
    }

    /// The first range that ends at or above `end`.
    fn reaching(&self, end: Offset) -> Option<OffsetRange> {
        let last = self.last.filter(|last| last.end >= end)?;
        Some(self.earlier.range(end..).next().map_or(last, |(_, range)| *range))
    }

    /// Stores a range that touches no other, unless it is empty.
    fn add(&mut self, range: OffsetRange) {
        if range.count() == 0 {
            return;
        }
        self.count += range.count();
        let lower = match self.last {
            Some(last) if last.end > range.end => Some(range),
            Some(_) | None => self.last.replace(range),
        };
        if let Some(lower) = lower {
            self.earlier.insert(lower.end, lower);
        }
    }

    /// Deletes one of the stored ranges.
    fn delete(&mut self, range: OffsetRange) {
        self.count -= range.count();
        if self.last == Some(range) {
            self.last = self.earlier.pop_last().map(|(_, highest)| highest);
        } else {
            self.earlier.remove(&range.end);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn offsets(ranges: &Ranges) -> BTreeSet<u64> {
        ranges.iter().flat_map(|range| range.first.0..range.end.0).collect()
    }

    fn is_normalized(ranges: &Ranges) -> bool {
        ranges.iter().all(|range| range.count() > 0)
            && Vec::from_iter(ranges.iter())
                .array_windows()
                .all(|[earlier, later]| earlier.end < later.first)
    }

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u64, u64),
        Remove(u64),
        TakeBelow(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..60_u64, 1..6_u64).prop_map(|(first, count)| Step::Insert(first, count)),
            4 => (0..66_u64).prop_map(Step::Remove),
            1 => (1..66_u64).prop_map(Step::TakeBelow),
        ]
    }

    proptest! {
        #[test]
        fn ranges_behave_like_a_set_of_offsets(steps in proptest::collection::vec(step(), 0..60)) {
            let mut ranges = Ranges::default();
            let mut model = BTreeSet::new();
            for step in steps {
                match step {
                    Step::Insert(first, count) => {
                        ranges.insert(OffsetRange::new(Offset(first), Offset(first + count)));
                        model.extend(first..first + count);
                    }
                    Step::Remove(offset) => {
                        prop_assert_eq!(ranges.remove(Offset(offset)), model.remove(&offset));
                    }
                    Step::TakeBelow(end) => {
                        let taken = ranges.take_out([OffsetRange::new(Offset(0), Offset(end))].into_iter());
                        let kept = model.split_off(&end);
                        prop_assert_eq!(offsets(&taken), std::mem::replace(&mut model, kept));
                    }
                }
                prop_assert_eq!(ranges.count(), model.len() as u64);
                prop_assert!(is_normalized(&ranges));
                let middle = ranges.intersect(OffsetRange::new(Offset(20), Offset(40)));
                let middle: BTreeSet<u64> = middle.flat_map(|part| part.first.0..part.end.0).collect();
                prop_assert!(middle.iter().eq(model.range(20..40)));
                prop_assert_eq!(offsets(&ranges), model.clone());
            }
        }
    }
}

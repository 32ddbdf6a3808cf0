//! A range map: a value per offset, run-length encoded as ranges of adjacent offsets with equal
//! values.

use std::collections::BTreeMap;

use bellwether_protocol::ids::{Offset, OffsetRange};

/// A sparse map from offsets to values.
///
/// *Invariant:* ranges are not empty and do not overlap, and no two adjacent ranges have the same
/// value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RangeMap<V> {
    /// Maps a range's first offset to its end and its value.
    ranges: BTreeMap<u64, (u64, V)>,
}

impl<V> Default for RangeMap<V> {
    fn default() -> RangeMap<V> {
        RangeMap { ranges: BTreeMap::new() }
    }
}

impl<V: Copy + PartialEq> RangeMap<V> {
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The number of ranges.
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// The value at `offset`, and the end of the run of offsets that share it.
    pub fn at(&self, offset: Offset) -> (Option<V>, Offset) {
        if let Some((_, &(end, value))) = self.ranges.range(..=offset.0).next_back()
            && end > offset.0
        {
            return (Some(value), Offset(end));
        }
        let next = self.ranges.range(offset.0..).next();
        (None, Offset(next.map_or(u64::MAX, |(first, _)| *first)))
    }

    /// Sets the value of every offset in `range`, replacing any earlier one.
    pub fn set(&mut self, range: OffsetRange, value: V) {
        if range.count() == 0 {
            return;
        }
        self.remove(range);
        self.ranges.insert(range.first.0, (range.end.0, value));
        self.join(range.first.0);
        self.join(range.end.0);
    }

    /// Removes the values of all offsets in `range`.
    pub fn remove(&mut self, range: OffsetRange) {
        if self.ranges.is_empty() || range.count() == 0 {
            return;
        }
        self.split(range.first.0);
        self.split(range.end.0);
        while let Some((&first, _)) = self.ranges.range(range.first.0..range.end.0).next() {
            self.ranges.remove(&first);
        }
    }

    /// Splits `range` into parts that each have a single value or none.
    pub fn parts(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        let mut first = range.first;
        std::iter::from_fn(move || {
            let part = OffsetRange::new(first, self.at(first).1.min(range.end).max(first));
            first = part.end;
            (part.count() > 0).then_some(part)
        })
    }

    /// The ranges with their values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (OffsetRange, V)> + '_ {
        self.ranges
            .iter()
            .map(|(first, (end, value))| (OffsetRange::new(Offset(*first), Offset(*end)), *value))
    }

    /// The ranges that overlap or adjoin `range`, in order. `range` must not be empty.
    pub fn touching(&self, range: OffsetRange) -> impl Iterator<Item = (OffsetRange, V)> + '_ {
        let before = self.ranges.range(..range.first.0).next_back();
        let before = before.filter(|(_, (end, _))| *end >= range.first.0);
        let others = self.ranges.range(range.first.0..=range.end.0);
        before
            .into_iter()
            .chain(others)
            .map(|(first, (end, value))| (OffsetRange::new(Offset(*first), Offset(*end)), *value))
    }

    /// The inverse of [`RangeMap::iter`]. `None` if the ranges are invalid.
    pub fn from_ranges(ranges: &[(OffsetRange, V)]) -> Option<RangeMap<V>> {
        let mut map = RangeMap::default();
        let mut behind = 0;
        for (range, value) in ranges {
            if range.first.0 < behind || range.count() == 0 {
                return None;
            }
            behind = range.end.0;
            map.ranges.insert(range.first.0, (range.end.0, *value));
        }
        Some(map)
    }

    /// Splits the range that spans `at`, if there is one.
    fn split(&mut self, at: u64) {
        if let Some((&first, &(end, value))) = self.ranges.range(..at).next_back()
            && end > at
        {
            self.ranges.insert(first, (at, value));
            self.ranges.insert(at, (end, value));
        }
    }

    /// Merges the range that begins at `at` into the previous one, if they are adjacent and have
    /// the same value.
    fn join(&mut self, at: u64) {
        let Some(&(end, value)) = self.ranges.get(&at) else { return };
        if let Some((_, before)) = self.ranges.range_mut(..at).next_back()
            && *before == (at, value)
        {
            before.0 = end;
            self.ranges.remove(&at);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(first: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(first), Offset(end))
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 300, rng_seed: proptest::test_runner::RngSeed::Fixed(12),
            failure_persistence: None, ..Default::default()
        })]

        #[test]
        fn matches_an_array_model(
            steps in proptest::collection::vec((0..4_u8, 0..60_u64, 0..30_u64), 1..40)
        ) {
            let (mut map, mut model) = (RangeMap::default(), vec![0_u8; 100]);
            for (value, first, length) in steps {
                model[first as usize..(first + length) as usize].fill(value);
                let range = range(first, first + length);
                if value > 0 { map.set(range, value) } else { map.remove(range) }
            }
            for (offset, value) in model.iter().enumerate() {
                let (found, until) = map.at(Offset(offset as u64));
                prop_assert_eq!(found.unwrap_or(0), *value);
                let stretch = model[offset..].iter().take_while(|other| *other == value).count();
                prop_assert_eq!(until.0.min(100), (offset + stretch) as u64);
            }
            let ranges: Vec<_> = map.iter().collect();
            prop_assert_eq!(ranges.len(), map.len());
            prop_assert_eq!(RangeMap::from_ranges(&ranges), Some(map));
        }
    }
}

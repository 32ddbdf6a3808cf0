//! A set of offsets stored as Roaring bitmaps, so that a million waiting messages take at most a
//! few hundred KiB.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX};
use roaring::RoaringBitmap;

/// The low bits of an offset, which address it within one of Roaring's containers.
const CONTAINER_MASK: u32 = 0xffff;

/// A range up to this long is short. Roaring counts a range from the start of its container, which
/// costs more than visiting a short range's offsets.
const SHORT_RANGE_MAX: u64 = 64;

/// A hole that is cut at a multiple of this offset compresses its container. It is prime, so that
/// acks of every second, third or tenth message all meet it.
const COMPRESS_STRIDE: u32 = 1021;

/// A set of offsets with range operations. An offset's upper 32 bits select the bitmap, and its
/// lower 32 bits the bit.
///
/// *Invariant:* no bitmap is empty, and `len` is the sum of their lengths.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OffsetSet {
    bitmaps: BTreeMap<u32, RoaringBitmap>,
    len: u64,
}

impl OffsetSet {
    /// The number of offsets.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds a range and returns the number of new offsets.
    pub fn insert(&mut self, range: OffsetRange) -> u64 {
        let mut added = 0;
        for (high, low) in halves(range) {
            added += self.bitmaps.entry(high).or_default().insert_range(low);
        }
        self.len += added;
        added
    }

    /// Removes a range and returns the number of offsets removed.
    pub fn remove(&mut self, range: OffsetRange) -> u64 {
        let mut removed = 0;
        let mut emptied = Vec::new();
        for (high, bitmap) in self.bitmaps.range_mut(highs(range)) {
            if let Some(low) = low_half(*high, range) {
                removed += remove_from(bitmap, low);
                if bitmap.is_empty() {
                    emptied.push(*high);
                }
            }
        }
        for high in emptied {
            self.bitmaps.remove(&high);
        }
        self.len -= removed;
        removed
    }

    /// Whether the set contains all of `range`.
    #[must_use]
    pub fn contains(&self, range: OffsetRange) -> bool {
        halves(range).all(|(high, low)| {
            self.bitmaps.get(&high).is_some_and(|bitmap| bitmap.contains_range(low))
        })
    }

    /// Whether the set contains this offset.
    #[must_use]
    pub fn has(&self, offset: Offset) -> bool {
        let bitmap = self.bitmaps.get(&((offset.0 >> 32) as u32));
        bitmap.is_some_and(|bitmap| bitmap.contains(offset.0 as u32))
    }

    /// Whether the set has no offsets outside `range`.
    #[must_use]
    pub fn lies_within(&self, range: OffsetRange) -> bool {
        self.count_in(range) == self.len
    }

    /// The number of offsets in the set that lie in `range`.
    #[must_use]
    pub fn count_in(&self, range: OffsetRange) -> u64 {
        if range.count() <= SHORT_RANGE_MAX {
            return self.runs(range).map(|run| run.count()).sum();
        }
        let bitmaps = self.bitmaps.range(highs(range));
        let counts = bitmaps.filter_map(|(high, bitmap)| {
            low_half(*high, range).map(|low| bitmap.range_cardinality(low))
        });
        counts.sum()
    }

    /// The lowest offset.
    #[must_use]
    pub fn first(&self) -> Option<Offset> {
        self.next_run(ALL_OFFSETS, 1).map(|run| run.first)
    }

    /// The offset that has `index` lower ones.
    #[must_use]
    pub fn nth(&self, mut index: u64) -> Option<Offset> {
        for (high, bitmap) in &self.bitmaps {
            if let Some(low) = u32::try_from(index).ok().and_then(|index| bitmap.select(index)) {
                return Some(Offset(u64::from(*high) << 32 | u64::from(low)));
            }
            index -= bitmap.len();
        }
        None
    }

    /// The first run of consecutive offsets within `within`, limited to `max` offsets.
    #[must_use]
    pub fn next_run(&self, within: OffsetRange, max: u64) -> Option<OffsetRange> {
        if max == 0 {
            return None;
        }
        let max = u32::try_from(max).unwrap_or(u32::MAX);
        self.bitmaps.range(highs(within)).find_map(|(high, bitmap)| {
            let low = low_half(*high, within)?;
            let first = bitmap.range(low.clone()).next()?;
            // Bound the scan, because a run may be millions of offsets long.
            let last = first.saturating_add(max - 1).min(*low.end());
            let run = bitmap.range(first..=last).next_range()?;
            let base = u64::from(*high) << 32;
            let (first, last) = (base + u64::from(*run.start()), base + u64::from(*run.end()));
            Some(OffsetRange::new(Offset(first), Offset(last + 1)))
        })
    }

    /// The runs of consecutive offsets within `within`, in order.
    pub fn runs(&self, within: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        let mut from = within.first;
        std::iter::from_fn(move || {
            let run = self.next_run(OffsetRange::new(from, within.end), u64::MAX)?;
            from = run.end;
            Some(run)
        })
    }

    /// All runs, in order.
    pub fn iter(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.runs(ALL_OFFSETS)
    }

    /// The set difference: the offsets that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &OffsetSet) -> OffsetSet {
        let mut left = OffsetSet::default();
        for (high, bitmap) in &self.bitmaps {
            let rest = match other.bitmaps.get(high) {
                Some(others) => bitmap - others,
                None => bitmap.clone(),
            };
            if !rest.is_empty() {
                left.len += rest.len();
                left.bitmaps.insert(*high, rest);
            }
        }
        left
    }

    /// Chooses the smallest form for each part of the set.
    pub(crate) fn compress(&mut self) {
        for bitmap in self.bitmaps.values_mut() {
            bitmap.optimize();
        }
    }

    /// Serializes the bitmaps in Roaring's portable format. Equal sets give equal bytes, regardless
    /// of how they were built.
    #[must_use]
    pub(crate) fn to_parts(&self) -> Vec<(u32, Vec<u8>)> {
        let part = |(high, bitmap): (&u32, &RoaringBitmap)| {
            let bitmap = canonical(bitmap);
            let mut bytes = Vec::with_capacity(bitmap.serialized_size());
            bitmap.serialize_into(&mut bytes).expect("writing to a Vec cannot fail");
            (*high, bytes)
        };
        self.bitmaps.iter().map(part).collect()
    }

    /// The inverse of [`OffsetSet::to_parts`]. `None` if the parts are invalid.
    #[must_use]
    pub(crate) fn from_parts(parts: Vec<(u32, Vec<u8>)>) -> Option<OffsetSet> {
        let mut set = OffsetSet::default();
        for (high, bytes) in parts {
            let bitmap = RoaringBitmap::deserialize_from(&bytes[..]).ok()?;
            bitmap.internal_validate().ok()?;
            if bitmap.is_empty() || u64::from(high) > POSITION_MAX >> 32 {
                return None;
            }
            set.len += bitmap.len();
            if set.bitmaps.insert(high, bitmap).is_some() {
                return None;
            }
        }
        Some(set)
    }
}

impl Extend<OffsetRange> for OffsetSet {
    fn extend<T: IntoIterator<Item = OffsetRange>>(&mut self, ranges: T) {
        ranges.into_iter().for_each(|range| _ = self.insert(range));
    }
}

impl FromIterator<OffsetRange> for OffsetSet {
    fn from_iter<T: IntoIterator<Item = OffsetRange>>(ranges: T) -> OffsetSet {
        let mut set = OffsetSet::default();
        set.extend(ranges);
        set
    }
}

/// Removes `range` and returns the number of offsets removed.
fn remove_from(bitmap: &mut RoaringBitmap, range: RangeInclusive<u32>) -> u64 {
    let (first, last) = (*range.start(), *range.end());
    // `remove_range` visits every container.
    let removed =
        if first == last { bitmap.remove(first).into() } else { bitmap.remove_range(range) };
    let is_sampled = (1..=SHORT_RANGE_MAX).contains(&removed) && first % COMPRESS_STRIDE == 0;
    if is_sampled && bitmap.contains(first.wrapping_sub(1)) && bitmap.contains(last.wrapping_add(1))
    {
        compress_container(bitmap, first);
    }
    removed
}

/// Gives the container of `offset` its smallest form. Roaring would keep a list of runs however
/// many holes it has, and shift up to 128 KiB of that list for each further one.
#[cold]
fn compress_container(bitmap: &mut RoaringBitmap, offset: u32) {
    let range = offset & !CONTAINER_MASK..=offset | CONTAINER_MASK;
    let mut mask = RoaringBitmap::new();
    mask.insert_range(range.clone());
    let mut container = &*bitmap & &mask;
    container.optimize();
    bitmap.remove_range(range);
    *bitmap |= &container;
}

/// The bitmap in its smallest form. `optimize` alone keeps a container's current form if runs and an
/// array have the same size, so containers that fit an array are made one first. Expanding the others
/// would take a bit per offset.
fn canonical(bitmap: &RoaringBitmap) -> RoaringBitmap {
    const ARRAY_OFFSETS_MAX: u64 = 4096;
    let next = |first: &u32| bitmap.range((first | CONTAINER_MASK).checked_add(1)?..).next();
    let containers =
        std::iter::successors(bitmap.min(), next).map(|first| first..=first | CONTAINER_MASK);
    let small = containers.filter(|one| bitmap.range_cardinality(one.clone()) <= ARRAY_OFFSETS_MAX);
    let arrays: RoaringBitmap = small.flat_map(|one| bitmap.range(one)).collect();
    let mut canonical = (bitmap - &arrays) | arrays;
    canonical.optimize();
    canonical
}

/// The runs of consecutive offsets among ascending ones.
pub(crate) fn runs_of(offsets: &[Offset]) -> impl Iterator<Item = OffsetRange> + '_ {
    let runs = offsets.chunk_by(|one, next| one.plus(1) == *next);
    runs.map(|run| OffsetRange::new(run[0], run[0].plus(run.len() as u64)))
}

/// The first `max` offsets of `runs`.
pub(crate) fn first_offsets(
    runs: impl Iterator<Item = OffsetRange>,
    max: u64,
) -> impl Iterator<Item = OffsetRange> {
    runs.scan(max, |left, run| {
        let count = run.count().min(*left);
        *left -= count;
        (count > 0).then(|| OffsetRange::new(run.first, run.first.plus(count)))
    })
}

/// Every offset that a log can hold. `u64::MAX` is excluded, because a log's end is an offset too.
pub(crate) const ALL_OFFSETS: OffsetRange = OffsetRange { first: Offset(0), end: Offset(u64::MAX) };

/// The upper halves that a range touches. May include one that it does not touch.
fn highs(range: OffsetRange) -> RangeInclusive<u32> {
    let last = range.end.0.max(range.first.0);
    ((range.first.0 >> 32) as u32)..=((last >> 32) as u32)
}

/// The lower halves of the offsets of `range` whose upper half is `high`.
fn low_half(high: u32, range: OffsetRange) -> Option<RangeInclusive<u32>> {
    let base = u64::from(high) << 32;
    let first = range.first.0.max(base);
    let last = range.end.0.checked_sub(1)?.min(base + u64::from(u32::MAX));
    (first <= last).then_some((first as u32)..=(last as u32))
}

fn halves(range: OffsetRange) -> impl Iterator<Item = (u32, RangeInclusive<u32>)> {
    highs(range).filter_map(move |high| Some((high, low_half(high, range)?)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn range(first: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(first), Offset(end))
    }

    /// Close to a bitmap boundary, so that tests cover both sides of it.
    const NEAR: u64 = (1 << 32) - 500;

    fn runs_of(model: &BTreeSet<u64>, within: OffsetRange) -> Vec<OffsetRange> {
        let mut runs: Vec<OffsetRange> = Vec::new();
        for offset in model.range(within.first.0..within.end.0.max(within.first.0)) {
            match runs.last_mut() {
                Some(run) if run.end.0 == *offset && *offset != 1 << 32 => run.end.0 += 1,
                _ => runs.push(range(*offset, offset + 1)),
            }
        }
        runs
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 300, rng_seed: proptest::test_runner::RngSeed::Fixed(11),
            failure_persistence: None, ..Default::default()
        })]

        #[test]
        fn matches_a_set_model(
            steps in proptest::collection::vec((any::<bool>(), 0..1000_u64, 0..300_u64), 1..30),
            within in (0..1100_u64, 0..1100_u64), max in 0..50_u64,
        ) {
            let (mut set, mut model) = (OffsetSet::default(), BTreeSet::new());
            for (insert, first, length) in steps {
                let (first, end) = (NEAR + first, NEAR + first + length);
                let before = model.len() as u64;
                if insert {
                    model.extend(first..end);
                    prop_assert_eq!(set.insert(range(first, end)), model.len() as u64 - before);
                } else {
                    model.retain(|offset| !(first..end).contains(offset));
                    prop_assert_eq!(set.remove(range(first, end)), before - model.len() as u64);
                }
            }
            prop_assert_eq!(set.len(), model.len() as u64);
            let within = range(NEAR + within.0, NEAR + within.1);
            let runs = runs_of(&model, within);
            prop_assert_eq!(set.runs(within).collect::<Vec<_>>(), runs.clone());
            prop_assert_eq!(set.count_in(within), runs.iter().map(|run| run.count()).sum::<u64>());
            let has_all = (within.first.0..within.end.0).all(|offset| model.contains(&offset));
            prop_assert_eq!(set.contains(within), has_all);
            let next = runs.first().filter(|_| max > 0).map(|run| {
                range(run.first.0, run.end.0.min(run.first.0 + max))
            });
            prop_assert_eq!(set.next_run(within, max), next);
            prop_assert_eq!(&OffsetSet::from_parts(set.to_parts()).unwrap(), &set);
            let mut others = OffsetSet::default();
            others.insert(within);
            let left = set.without(&others);
            set.remove(within);
            prop_assert_eq!(left, set);
        }

        #[test]
        fn equal_sets_give_equal_bytes(
            mut ranges in proptest::collection::vec((0..200_000_u64, 1..9_000_u64), 1..12)
        ) {
            let built = |ranges: &[(u64, u64)]| {
                let mut set = OffsetSet::default();
                for (first, length) in ranges {
                    set.insert(range(*first, first + length));
                }
                OffsetSet::from_parts(set.to_parts()).unwrap()
            };
            let one = built(&ranges);
            ranges.reverse();
            let mut other = built(&ranges);
            other.insert(range(500_000, 600_000));
            other.remove(range(400_000, 700_000));
            prop_assert_eq!(one.to_parts(), other.to_parts());
        }

        #[test]
        fn arbitrary_parts_do_not_cause_a_panic(parts in proptest::collection::vec(
            (any::<u32>(), proptest::collection::vec(any::<u8>(), 0..80)), 0..3)
        ) {
            drop(OffsetSet::from_parts(parts));
        }
    }

    /// Three consecutive offsets take six bytes as a run and as an array.
    #[test]
    fn compression_shrinks_long_runs_and_leaves_the_stored_bytes_unchanged() {
        let offsets = (0..200_000).filter(|offset| offset % 10_000 > 0).chain(300_000..300_003);
        let plain: OffsetSet = offsets.map(|offset| range(offset, offset + 1)).collect();
        let mut compressed = plain.clone();
        compressed.insert(range(300_003, 300_100));
        compressed.compress();
        compressed.remove(range(300_003, 300_100));
        assert!(compressed.bitmaps[&0].serialized_size() < 200);
        assert_eq!(compressed.to_parts(), plain.to_parts());
    }

    #[test]
    fn a_million_waiting_messages_take_a_bit_each() {
        let mut set = OffsetSet::default();
        for batch in 0..10_000_u64 {
            set.insert(range(batch * 100, batch * 100 + 100));
        }
        for offset in (0..1_000_000).step_by(2) {
            set.remove(range(offset, offset + 1));
        }
        let bytes: usize = set.to_parts().iter().map(|(_, bytes)| bytes.len()).sum();
        assert!(bytes < 140_000, "{bytes} bytes");
    }

    #[test]
    fn scattered_removals_leave_no_long_list_of_runs() {
        for stride in [2, 3, 10] {
            let mut set = OffsetSet::from_iter([range(0, 200_000)]);
            let mut holes = OffsetSet::default();
            for offset in (70_000..130_000).rev().step_by(stride) {
                assert_eq!(set.remove(range(offset, offset + 1)), 1);
                holes.insert(range(offset, offset + 1));
            }
            assert!(set.bitmaps[&0].serialized_size() < 9_000, "stride {stride}");
            let expected = OffsetSet::from_iter([range(0, 200_000)]).without(&holes);
            assert_eq!(set.to_parts(), expected.to_parts());
            assert_eq!(set, expected);
        }
    }
}

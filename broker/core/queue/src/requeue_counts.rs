//! Requeue counts: how many times each unsettled message was requeued, stored as ranges of equal
//! counts. They drive the delivery limit for poison messages, and the retry backoff.

use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::range_map::RangeMap;
use crate::ranges::merged;

/// The requeue counts that are above zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequeueCounts(RangeMap<u32>);

impl RequeueCounts {
    /// The number of ranges with equal counts.
    pub(crate) fn range_count(&self) -> usize {
        self.0.len()
    }

    /// The count at `offset`, and the end of the run of offsets that share it.
    #[must_use]
    pub fn at(&self, offset: Offset) -> (u32, Offset) {
        let (count, until) = self.0.at(offset);
        (count.unwrap_or(0), until)
    }

    /// Increments the count of every message in `range`.
    pub fn increment(&mut self, range: OffsetRange) {
        let mut at = range.first;
        while at < range.end {
            let (count, same_until) = self.at(at);
            let end = same_until.min(range.end);
            self.0.set(OffsetRange::new(at, end), count.saturating_add(1));
            at = end;
        }
    }

    /// Sets the count of every message in `range`. It must be above zero.
    pub fn set(&mut self, range: OffsetRange, count: u32) {
        self.0.set(range, count);
    }

    /// Splits the ascending `ranges` into the messages requeued fewer than `limit` times, and the
    /// rest.
    #[must_use]
    pub fn split_at(
        &self,
        ranges: &[OffsetRange],
        limit: u32,
    ) -> (Vec<OffsetRange>, Vec<OffsetRange>) {
        let (mut below, mut rest) = (Vec::new(), Vec::new());
        for (part, count) in self.counts_in(ranges) {
            if count < limit { &mut below } else { &mut rest }.push(part);
        }
        (merged(below), merged(rest))
    }

    /// Splits `ranges` into parts with equal counts.
    pub(crate) fn counts_in<'a>(
        &'a self,
        ranges: &'a [OffsetRange],
    ) -> impl Iterator<Item = (OffsetRange, u32)> + 'a {
        let parts = ranges.iter().flat_map(|range| self.0.parts(*range));
        parts.map(|part| (part, self.at(part.first).0))
    }

    /// Removes the counts of the settled messages in `range`.
    pub fn remove(&mut self, range: OffsetRange) {
        self.0.remove(range);
    }

    /// The ranges with their counts, in order.
    pub fn iter(&self) -> impl Iterator<Item = (OffsetRange, u32)> + '_ {
        self.0.iter()
    }

    /// The inverse of [`RequeueCounts::iter`]. `None` if the ranges are invalid.
    #[must_use]
    pub(crate) fn from_ranges(ranges: &[(OffsetRange, u32)]) -> Option<RequeueCounts> {
        let counts = RangeMap::from_ranges(ranges)?;
        ranges.iter().all(|(_, count)| *count > 0).then_some(RequeueCounts(counts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(first), Offset(end))
    }

    #[test]
    fn messages_requeued_one_by_one_are_stored_as_one_range() {
        let mut returns = RequeueCounts::default();
        for offset in [3, 1, 2, 4] {
            returns.increment(range(offset, offset + 1));
        }
        assert_eq!(returns.iter().collect::<Vec<_>>(), [(range(1, 5), 1)]);
        returns.increment(range(0, 3));
        assert_eq!(
            returns.iter().collect::<Vec<_>>(),
            [(range(0, 1), 1), (range(1, 3), 2), (range(3, 5), 1)]
        );
        let (below, rest) = returns.split_at(&[range(0, 2), range(4, 7)], 2);
        assert_eq!((below, rest), (vec![range(0, 1), range(4, 7)], vec![range(1, 2)]));
    }
}

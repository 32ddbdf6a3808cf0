//! Salvage gaps: the log offsets that a queue's salvages could not read. A salvaged log keeps its
//! epochs, so only this record tells a returning replica which of its messages the leader lacks
//! (guarantee G23).

use bellwether_protocol::ids::{Offset, OffsetRange};
use serde::{Deserialize, Serialize};

/// The most ranges in the queue state, which every broker reads.
const GAPS_MAX: usize = 32;

/// Ranges that cover every gap, each as its first and its end offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvageGaps(Vec<(u64, u64)>);

impl SalvageGaps {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ranges(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.0.iter().map(|(first, end)| OffsetRange::new(Offset(*first), Offset(*end)))
    }

    /// Adds a gap. Beyond the limit, the two nearest ranges become one.
    pub fn add(&mut self, gap: OffsetRange) {
        let ranges = &mut self.0;
        ranges.push((gap.first.0, gap.end.0));
        ranges.sort_unstable();
        while let Some((distance, at)) = nearest(ranges)
            && (distance == 0 || ranges.len() > GAPS_MAX)
        {
            let (_, end) = ranges.remove(at + 1);
            ranges[at].1 = ranges[at].1.max(end);
        }
    }
}

/// The smallest distance between two neighbours, and the index of the first.
fn nearest(ranges: &[(u64, u64)]) -> Option<(u64, usize)> {
    let distances = ranges.windows(2).map(|pair| pair[1].0.saturating_sub(pair[0].1));
    distances.zip(0..).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounded_ranges_cover_every_gap() {
        let mut gaps = SalvageGaps::default();
        let squares = || (0..100).map(|n| Offset(n * n));
        for first in squares() {
            gaps.add(OffsetRange::new(first, first.plus(1)));
        }
        let covers =
            |offset: Offset| gaps.ranges().any(|gap| (gap.first..gap.end).contains(&offset));
        assert_eq!(gaps.ranges().count(), GAPS_MAX);
        assert!(squares().all(covers));
        assert!(!covers(Offset(99 * 99 - 1)));
    }

    #[test]
    fn stored_form_is_a_list_of_pairs() {
        let mut gaps: SalvageGaps = serde_json::from_str("[[3,5],[9,12]]").unwrap();
        gaps.add(OffsetRange::new(Offset(4), Offset(7)));
        assert_eq!(serde_json::to_string(&gaps).unwrap(), "[[3,7],[9,12]]");
    }
}

//! What was taken back from a consumer lately. A settle names offsets, and these may be with the same consumer again when it arrives: only the number
//! of take-backs that its client had heard of tells which delivery it is about (promise G6).

use std::collections::VecDeque;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;

/// Ranges that are remembered of one consumer: 6 KiB. A settle that has crossed more is refused whatever it names, and its messages come again.
const RANGES_MAX: usize = 256;

/// The take-backs of one consumer, numbered from one.
#[derive(Debug, Default)]
pub(crate) struct TakenBack {
    /// How many there were.
    count: u64,
    /// Ascending by number.
    recent: VecDeque<(u64, OffsetRange)>,
    /// The last one that is not remembered whole.
    forgotten: u64,
}

impl TakenBack {
    /// The consumer is told of these, in one frame.
    pub fn add(&mut self, ranges: &[OffsetRange]) {
        self.count += 1;
        for range in ranges {
            if self.recent.len() == RANGES_MAX
                && let Some((oldest, _)) = self.recent.pop_front()
            {
                self.forgotten = oldest;
            }
            self.recent.push_back((self.count, *range));
        }
    }

    /// Refuses a settle of `ranges`, which ascend, if one of them may have been taken back after the first `heard` times.
    pub fn check(&self, heard: u64, ranges: &[OffsetRange]) -> Result<(), ErrorBody> {
        let is_named = |gone: &OffsetRange| {
            let next = ranges.partition_point(|range| range.end <= gone.first);
            ranges.get(next).is_some_and(|range| range.first < gone.end)
        };
        let mut crossed = self.recent.iter().rev().take_while(|(number, _)| *number > heard);
        if heard < self.forgotten || crossed.any(|(_, gone)| is_named(gone)) {
            let words = "messages went back to the queue while this settle was on its way, for the consumer's time was over; none is settled, and they come again";
            return Err(ErrorBody::not_done(ErrorCode::Stale, words));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    fn range(first: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(first), Offset(end))
    }

    #[test]
    fn only_a_settle_that_names_what_it_has_crossed_is_refused() {
        let mut taken = TakenBack::default();
        taken.add(&[range(1, 2), range(4, 6)]);
        taken.add(&[range(8, 9)]);
        assert!(taken.check(0, &[range(0, 1), range(2, 4), range(6, 8), range(9, 20)]).is_ok());
        assert!(taken.check(0, &[range(0, 1), range(5, 7)]).is_err());
        assert!(taken.check(1, &[range(0, 8)]).is_ok());
        assert!(taken.check(1, &[range(0, 20)]).is_err());
        assert!(taken.check(2, &[range(0, 20)]).is_ok());
    }

    #[test]
    fn a_settle_that_has_crossed_more_than_is_remembered_is_refused() {
        let mut taken = TakenBack::default();
        (0..=RANGES_MAX as u64).for_each(|offset| taken.add(&[range(offset, offset + 1)]));
        assert_eq!(taken.recent.len(), RANGES_MAX);
        assert!(taken.check(0, &[range(0, 1)]).is_err());
        assert!(taken.check(1, &[range(0, 1)]).is_ok());
    }
}

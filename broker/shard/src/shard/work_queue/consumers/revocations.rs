//! Tracks the messages recently revoked from a consumer by its ack timeout. A revoked offset may be
//! redelivered to the same consumer before its settle arrives. Only the number of revocations that
//! the client had seen tells which delivery the settle refers to (guarantee G6).

use std::collections::VecDeque;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;

/// Maximum ranges tracked per consumer (6 KiB). A settle that predates more than these is always
/// rejected, and its messages are redelivered.
const RANGES_MAX: usize = 256;

/// One consumer's revocations, numbered from 1.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    /// The total number of revocations.
    count: u64,
    /// The revoked ranges, in order of revocation number.
    recent: VecDeque<(u64, OffsetRange)>,
    /// The latest revocation that is no longer fully tracked.
    forgotten: u64,
}

impl Revocations {
    /// Records one revocation, which is sent to the consumer as one frame.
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

    /// Rejects a settle if any of its ascending `ranges` may have been revoked after the first
    /// `seen` revocations.
    pub fn check(&self, seen: u64, ranges: &[OffsetRange]) -> Result<(), ErrorBody> {
        let is_named = |gone: &OffsetRange| {
            let next = ranges.partition_point(|range| range.end <= gone.first);
            ranges.get(next).is_some_and(|range| range.first < gone.end)
        };
        let mut crossed = self.recent.iter().rev().take_while(|(number, _)| *number > seen);
        if seen < self.forgotten || crossed.any(|(_, gone)| is_named(gone)) {
            let text = "the ack timeout expired and messages were requeued while this settle was \
                        in flight; nothing was settled, and they will be redelivered";
            return Err(ErrorBody::not_done(ErrorCode::Stale, text));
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
    fn settle_is_rejected_only_if_it_overlaps_an_unseen_revocation() {
        let mut revocations = Revocations::default();
        revocations.add(&[range(1, 2), range(4, 6)]);
        revocations.add(&[range(8, 9)]);
        assert!(
            revocations.check(0, &[range(0, 1), range(2, 4), range(6, 8), range(9, 20)]).is_ok()
        );
        assert!(revocations.check(0, &[range(0, 1), range(5, 7)]).is_err());
        assert!(revocations.check(1, &[range(0, 8)]).is_ok());
        assert!(revocations.check(1, &[range(0, 20)]).is_err());
        assert!(revocations.check(2, &[range(0, 20)]).is_ok());
    }

    #[test]
    fn settle_older_than_the_tracked_revocations_is_rejected() {
        let mut revocations = Revocations::default();
        (0..=RANGES_MAX as u64).for_each(|offset| revocations.add(&[range(offset, offset + 1)]));
        assert_eq!(revocations.recent.len(), RANGES_MAX);
        assert!(revocations.check(0, &[range(0, 1)]).is_err());
        assert!(revocations.check(1, &[range(0, 1)]).is_ok());
    }
}

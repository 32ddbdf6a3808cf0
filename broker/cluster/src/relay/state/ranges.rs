//! Operations on ascending, non-overlapping offset ranges.

use bellwether_protocol::client::{CLAIM_MESSAGES_MAX, SETTLE_RANGES_MAX};
use bellwether_protocol::ids::OffsetRange;

/// The parts of `range` that are in `set`.
pub(super) fn intersect(
    set: &[OffsetRange],
    range: OffsetRange,
) -> impl Iterator<Item = OffsetRange> {
    let from = set.partition_point(|part| part.end <= range.first);
    let overlapping = set[from..].iter().take_while(move |part| part.first < range.end);
    overlapping
        .map(move |part| OffsetRange::new(part.first.max(range.first), part.end.min(range.end)))
}

/// The lowest offsets of `ranges` that fit in one claim. The leader would refuse a larger one.
pub(super) fn within_claim_limits(mut ranges: Vec<OffsetRange>) -> Vec<OffsetRange> {
    ranges.truncate(SETTLE_RANGES_MAX);
    let mut left = CLAIM_MESSAGES_MAX;
    ranges.retain_mut(|range| {
        range.end = range.end.min(range.first.plus(left));
        left -= range.count();
        range.count() > 0
    });
    ranges
}

//! Lists of offset ranges, as requests and records carry them.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange};

/// Merges `ranges` into the fewest ascending ranges. Used to combine the settles of one turn into
/// one record.
#[must_use]
pub fn merged(mut ranges: Vec<OffsetRange>) -> Vec<OffsetRange> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let touches = next.first <= kept.end;
        if touches {
            kept.end = kept.end.max(next.end);
        }
        touches
    });
    ranges
}

pub(crate) fn expect_ascending(ranges: &[OffsetRange]) -> Result<(), ErrorBody> {
    let mut behind = Offset(0);
    for range in ranges {
        if range.first < behind || range.count() == 0 {
            let message =
                "the ranges of a settle must ascend, must not overlap and must not be empty";
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, message));
        }
        behind = range.end;
    }
    if ranges.is_empty() {
        let message = "a settle must name at least one range of offsets";
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, message));
    }
    Ok(())
}

//! The clock offsets in a checkpoint:
//!
//! ```text
//! | version: u8 = 10 | a list of OffsetV10 in postcard | a checkpoint of version 1 to 9 |
//! ```

use bellwether_log::ClockOffset;

use crate::ClockOffsets;

/// (First log time, Unix time minus log time, whether it is provisional).
pub(super) type OffsetV10 = (u64, i64, bool);

pub(super) fn encode(offsets: &ClockOffsets) -> Vec<OffsetV10> {
    let changes = offsets.changes().iter();
    changes.map(|change| (change.from_ms, change.offset_ms, change.is_provisional)).collect()
}

/// The inverse of [`encode`]. `None` if the input is invalid.
pub(super) fn decode(stored: Vec<OffsetV10>) -> Option<ClockOffsets> {
    let change =
        |(from_ms, offset_ms, is_provisional)| ClockOffset { from_ms, offset_ms, is_provisional };
    ClockOffsets::from_changes(stored.into_iter().map(change).collect())
}

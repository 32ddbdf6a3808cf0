//! A stream's cursor. A *gap* is a run of unacknowledged messages below an acknowledged one.

use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX};
use bellwether_protocol::names::CursorName;

/// Maximum gaps of a cursor: 256, which take 4 KiB in each of its records. Acknowledgements beyond
/// the last one are not stored, so those messages may be read again.
pub const CURSOR_GAPS_MAX: usize = 256;

/// The stored progress of a stream's named reader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The stream offset of the first message that is not acknowledged.
    pub offset: Offset,
    /// The acknowledged messages beyond `offset`. A gap precedes each range.
    pub acked: Vec<OffsetRange>,
    /// The id of the last active reader, which alone may resume beyond `offset`.
    pub reader: Option<u64>,
    /// Whether that reader is attached, so that the next leader must wait for it.
    pub is_held: bool,
}

impl Cursor {
    /// Whether `acked` ascends with a gap before each range, and is within the limits.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let end = self.acked.iter().try_fold(self.offset, |end, range| {
            (end < range.first && range.first < range.end).then_some(range.end)
        });
        self.acked.len() <= CURSOR_GAPS_MAX && end.is_some_and(|end| end.0 <= POSITION_MAX)
    }

    /// All offsets that its readers have finished with, in order. The first range may be empty.
    pub fn finished(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        std::iter::once(OffsetRange::new(Offset(0), self.offset)).chain(self.acked.iter().copied())
    }
}

pub(crate) fn have_gaps(changes: &[(CursorName, Option<Cursor>)]) -> bool {
    changes.iter().flat_map(|(_, cursor)| cursor).any(|cursor| !cursor.acked.is_empty())
}

//! A stream's cursor. A *gap* is a run of unacknowledged messages below an acknowledged one.

use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX};
use bellwether_protocol::names::CursorName;

/// Maximum gaps of a cursor: 256, which take 4 KiB in each of its records. Acknowledgements beyond
/// the last one are not stored, so those messages may be read again.
pub const CURSOR_GAPS_MAX: usize = 256;

/// The high bits of [`Cursor::reader`] while a reset to offset 0 awaits its first stored offset.
/// Reader ids are random, so the other bits still identify the reader.
const REPLAY_TAG: u64 = 0x5245_504c_0000_0000;
const REPLAY_TAG_BITS: u64 = 0xffff_ffff_0000_0000;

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
    /// Makes `reader` the active one. `replays` is kept for [`Cursor::replays`].
    pub fn hold(&mut self, reader: u64, replays: bool) {
        let is_tagged = replays && self.offset == Offset(0);
        self.reader = Some(if is_tagged { with_replay_tag(reader) } else { reader });
        self.is_held = true;
    }

    /// Whether `reader` was the last active one.
    #[must_use]
    pub fn was_read_by(&self, reader: u64) -> bool {
        self.reader.is_some_and(|last| last == reader || last == with_replay_tag(reader))
    }

    /// Whether it was reset to offset 0. A group that has stored no offset yet is at 0 too.
    #[must_use]
    pub fn replays(&self) -> bool {
        self.offset == Offset(0) && self.reader.is_none_or(|id| id == with_replay_tag(id))
    }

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

fn with_replay_tag(reader: u64) -> u64 {
    REPLAY_TAG | (reader & !REPLAY_TAG_BITS)
}

pub(crate) fn have_gaps(changes: &[(CursorName, Option<Cursor>)]) -> bool {
    changes.iter().flat_map(|(_, cursor)| cursor).any(|cursor| !cursor.acked.is_empty())
}

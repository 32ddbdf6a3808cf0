//! Spans: the entries of a stream's sparse index. A span stands for up to 2 MiB of batches, so the
//! index follows the stream's size on disk and not its message count.
//!
//! A span's batches are committed, lie in one segment and have one generation. Their offsets may
//! have gaps, where compaction has dropped records, but no other entry of the log lies in a gap.

mod listing;
mod table;

pub use listing::{ListingCache, all_entries};
pub use table::SpanTable;

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};

use crate::format::{ENTRY_BYTES, SegmentSeq, Stamp};
use crate::index::{IndexEntry, Location};

/// The disk space of a batch's two directory entries.
pub const FRAMING_BYTES: u64 = 2 * ENTRY_BYTES as u64;

/// The most disk space that a span of several batches takes. It bounds the work of listing a span,
/// and of the compaction step that copies one.
const SPAN_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// Whether this is the id of a stream, whose messages are removed oldest first and whose index is
/// sparse. The id says so, because recovery runs before any definition is known.
#[must_use]
pub fn has_sparse_index(queue: QueueId) -> bool {
    queue.0.get_version_num() == 0xd && queue.0.get_variant() == uuid::Variant::RFC4122
}

/// A summary of neighbouring batches of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub base: Offset,
    pub segment: SegmentSeq,
    generation: Stamp,
    /// The sum of the batches' fingerprints. It verifies a partial read of an index file.
    fingerprint: u64,
    /// The offsets from `base` to the end of the last batch, and of the last batch of messages.
    count: u32,
    message_count: u32,
    /// The number of messages.
    pub messages: u32,
    /// The part of the segment that holds the batches, among other entries.
    position: u32,
    pub end_position: u32,
    pub batches: u16,
    pub message_batches: u16,
    pub bytes: u32,
    pub message_bytes: u32,
    /// The length of the largest batch.
    pub batch_bytes_max: u32,
}

impl Span {
    /// The span of one batch.
    pub fn of(entry: &IndexEntry, generation: Stamp) -> Span {
        let Location { segment, position, length, count, has_messages } = entry.location;
        Span {
            base: entry.base,
            segment,
            generation,
            fingerprint: fingerprint(entry),
            count,
            message_count: if has_messages { count } else { 0 },
            messages: if has_messages { count } else { 0 },
            position,
            end_position: position.saturating_add(length),
            batches: 1,
            message_batches: has_messages.into(),
            bytes: length,
            message_bytes: if has_messages { length } else { 0 },
            batch_bytes_max: length,
        }
    }

    pub fn end(&self) -> Offset {
        self.base.plus(self.count.into())
    }

    pub fn offsets(&self) -> OffsetRange {
        OffsetRange::new(self.base, self.end())
    }

    /// The span as if it were one batch. That can be read only if it is one.
    pub fn outline(&self) -> IndexEntry {
        let Span { base, segment, position, count, bytes: length, .. } = *self;
        let has_messages = self.message_batches > 0;
        IndexEntry { base, location: Location { segment, position, length, count, has_messages } }
    }

    /// The share of `total` that falls on the messages from `from` on. It is an estimate if `from`
    /// lies among them.
    pub fn share_from(&self, from: Offset, total: u64) -> u64 {
        let count = u64::from(self.message_count);
        total * count.saturating_sub(from.0.saturating_sub(self.base.0)) / count.max(1)
    }

    /// This span and the next one as one, if they fit. The log must have nothing between them.
    pub fn joined(&self, next: &Span) -> Option<Span> {
        let fits = (self.segment, self.generation) == (next.segment, next.generation)
            && self.end() <= next.base
            && self.disk_bytes() + next.disk_bytes() <= SPAN_BYTES_MAX;
        let count = u32::try_from(fits.then(|| next.end().0 - self.base.0)?).ok()?;
        Some(Span {
            fingerprint: self.fingerprint.wrapping_add(next.fingerprint),
            count,
            message_count: match next.message_count {
                0 => self.message_count,
                later => count - next.count + later,
            },
            messages: self.messages + next.messages,
            position: self.position.min(next.position),
            end_position: self.end_position.max(next.end_position),
            batches: self.batches + next.batches,
            message_batches: self.message_batches + next.message_batches,
            bytes: self.bytes + next.bytes,
            message_bytes: self.message_bytes + next.message_bytes,
            batch_bytes_max: self.batch_bytes_max.max(next.batch_bytes_max),
            ..*self
        })
    }

    fn disk_bytes(&self) -> u64 {
        u64::from(self.bytes) + FRAMING_BYTES * u64::from(self.batches)
    }
}

/// A hash of everything that the index knows of a batch.
fn fingerprint(entry: &IndexEntry) -> u64 {
    let Location { position, length, count, has_messages, .. } = entry.location;
    let pair = |high: u32, low: u32| u64::from(high) << 32 | u64::from(low);
    let words = [entry.base.0, pair(position, length), pair(count, has_messages.into()), 0];
    words.into_iter().fold(1, |hash: u64, word| {
        let mixed = (hash ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        mixed ^ mixed >> 32
    })
}

//! A stream's view of the state machine. Its unsettled messages are the retained ones, and only a
//! `Trim` record removes any, from the front.
//!
//! A message's *stream offset* is the number of messages that were enqueued before it. Unlike its
//! log offset, that skips the other records. It follows from the committed log alone, so it is the
//! same on every replica (guarantee G16). A restored stream counts on from the original's offsets.

use std::collections::BTreeMap;

use bellwether_log::Cursor;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::names::CursorName;

use crate::Queue;

/// Maximum runs that one read asks for.
const READ_RUNS_MAX: usize = 1024;

impl Queue {
    /// The stream offsets of the retained messages.
    #[must_use]
    pub fn stream_offsets(&self) -> OffsetRange {
        let end = self.state.enqueued + self.state.backup.skipped;
        OffsetRange::new(Offset(end - self.state.unsettled.len()), Offset(end))
    }

    /// The stream offset of the first retained message at or after a log offset, or the stream's end.
    #[must_use]
    pub fn to_stream_offset(&self, log_offset: Offset) -> Offset {
        let earlier = self.state.unsettled.count_in(OffsetRange::new(Offset(0), log_offset));
        self.stream_offsets().first.plus(earlier)
    }

    /// The log offset of the first retained message at or after a stream offset, or the applied
    /// offset.
    #[must_use]
    pub fn to_log_offset(&self, stream_offset: Offset) -> Offset {
        let index = stream_offset.0.saturating_sub(self.stream_offsets().first.0);
        self.state.unsettled.nth(index).unwrap_or(self.state.applied)
    }

    /// The log offsets of up to `max` of the first retained messages in `within`.
    #[must_use]
    pub fn retained_in(&self, mut within: OffsetRange, mut max: u64) -> Vec<OffsetRange> {
        let next = || {
            let run = self.state.unsettled.next_run(within, max)?;
            (within.first, max) = (run.end, max - run.count());
            Some(run)
        };
        std::iter::from_fn(next).take(READ_RUNS_MAX).collect()
    }

    /// The log offsets from the oldest retained message on, including those of other records.
    #[must_use]
    pub fn retained_extent(&self) -> OffsetRange {
        OffsetRange::new(
            self.state.unsettled.first().unwrap_or(self.state.applied),
            self.state.applied,
        )
    }

    /// Stores the retained offsets as runs where that is smaller than a bit for each.
    pub fn compress_offsets(&mut self) {
        self.state.unsettled.compress();
    }

    /// The committed cursors.
    #[must_use]
    pub fn cursors(&self) -> &BTreeMap<CursorName, Cursor> {
        &self.state.cursors
    }

    /// The retained messages that a cursor's readers have not finished with.
    #[must_use]
    pub fn lag(&self, cursor: &Cursor) -> u64 {
        let OffsetRange { first, end } = self.stream_offsets();
        let retained =
            |range: OffsetRange| range.end.min(end).0.saturating_sub(range.first.max(first).0);
        end.0 - first.0 - cursor.finished().map(retained).sum::<u64>()
    }
}

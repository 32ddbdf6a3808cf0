//! The journal thread's side of corruption handling. When the scrubber reports a segment, the
//! thread stops writing to it, verifies its metadata records and asks the shards who needs the
//! affected data. Compaction then empties the segment, verifying each copy so that corruption never
//! spreads.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bellwether_protocol::ids::QueueId;

use super::Writer;
use super::compactor::read_metadata;
use crate::format::{BLOCK, SegmentSeq};
use crate::read::ReadError;
use crate::segment::Segment;
use crate::shared::Completion;

impl Writer {
    pub(super) fn handle_corruption(
        &mut self,
        seq: SegmentSeq,
        corrupt_ranges: Vec<Range<u64>>,
    ) -> io::Result<()> {
        if self.segments.active().seq == seq && !self.segments.roll()? {
            // There is no space for another segment. The next scrub pass reports the corruption
            // again.
            return Ok(());
        }
        if self.segments.is_open_cold(seq) {
            self.segments.seal_cold()?;
        }
        let Some(sealed) = self.segments.sealed.get_mut(&seq) else { return Ok(()) };
        sealed.corrupt = true;
        self.segments.changed = true;
        let segment = Arc::clone(&sealed.segment);
        if corrupt_ranges.iter().any(|harm| harm.start < BLOCK) {
            // Without its header the segment is unreadable, and a crash before compaction would
            // mark every log corrupt.
            self.segments.write_header(&segment)?;
        }
        let corrupt_ranges: Arc<[Range<u64>]> = corrupt_ranges.into();
        let lost = self.corrupt_metadata(&segment, &corrupt_ranges);
        let mut outcomes = Vec::new();
        for shard in 0..self.shared.shards() {
            // Tell every shard. Those without a log for the queue ignore it.
            outcomes.extend(lost.iter().map(|(queue, what)| {
                (shard, Completion::MetadataCorrupt { queue: *queue, what: what.clone() })
            }));
            let (segment, corrupt_ranges) = (Arc::clone(&segment), Arc::clone(&corrupt_ranges));
            outcomes.push((shard, Completion::SegmentCorrupt { segment, corrupt_ranges }));
        }
        self.shared.notify_shards(outcomes);
        Ok(())
    }

    /// The current metadata records that are corrupt. Tombstones are skipped, because the compactor
    /// re-encodes them.
    fn corrupt_metadata(
        &self,
        segment: &Segment,
        corrupt_ranges: &[Range<u64>],
    ) -> Vec<(QueueId, String)> {
        let mut lost = Vec::new();
        for register in self.metadata.needed_in(segment.seq) {
            let from = u64::from(register.position);
            let end = from + u64::from(register.header.length);
            let touched = corrupt_ranges.iter().any(|harm| harm.start < end && from < harm.end);
            if touched
                && !register.is_tombstone()
                && let Err(error @ ReadError::Damaged { .. }) = read_metadata(segment, &register)
            {
                lost.push((register.header.queue, error.to_string()));
            }
        }
        lost
    }
}

//! Early reuse: under heavy load, the journal frees a dead segment before `dead_bytes_max` asks for
//! it, so that the next segment is not a new file.
//!
//! A write to a new file makes the kernel allocate pages for its cache, and the file system record
//! which blocks are written. A recycled file needs neither. The journal decides once per segment,
//! after half of it, which leaves the other half for the compaction.
//!
//! This is an ordinary compaction with two restrictions. It keeps every record that a lagging
//! replica needs (G10), and it gives up unless there is next to nothing to copy.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use super::Writer;
use crate::DiskLevel;
use crate::format::SegmentSeq;
use crate::shared::CompactionCause;

/// Measures how fast the first half of each active segment is written.
pub struct FillRate {
    /// 0 disables early reuse.
    bytes_per_second_min: u64,
    segment: Option<SegmentSeq>,
    /// The time of the segment's first group, and the bytes left after it. `None` once the rate
    /// has been measured.
    first_group: Option<(Instant, u64)>,
}

impl FillRate {
    pub fn new(bytes_per_second_min: u64) -> FillRate {
        FillRate { bytes_per_second_min, segment: None, first_group: None }
    }

    /// Records a group that has left `remaining` bytes in `segment`. Returns `true` at most once per
    /// segment: when `half` bytes have followed its first group, at the minimum rate or faster.
    fn record_group(
        &mut self,
        now: Instant,
        segment: SegmentSeq,
        remaining: u64,
        half: u64,
    ) -> bool {
        if self.bytes_per_second_min > 0 && self.segment.replace(segment) != Some(segment) {
            self.first_group = Some((now, remaining));
        }
        let measured = self.first_group.take_if(|(_, before)| *before >= remaining + half);
        let Some((began, before)) = measured else { return false };
        let seconds = now.saturating_duration_since(began).as_secs_f64();
        (before - remaining) as f64 >= self.bytes_per_second_min as f64 * seconds
    }
}

impl Writer {
    /// Starts to free a dead segment if the next one will be needed soon, and would be a new file.
    /// Call it after each group of the active segment.
    pub(super) fn reuse_early(&mut self) {
        let segments = &self.segments;
        let (remaining, half) = (segments.remaining_bytes(), segments.segment_bytes() / 2);
        if !self.fill_rate.record_group(self.now, segments.active().seq, remaining, half) {
            return;
        }
        // A salvage may need the dead data of a corrupt log.
        let is_healthy =
            self.shared.level() == DiskLevel::Ok && self.shared.corrupt_logs.load(Relaxed) == 0;
        if is_healthy
            && !segments.has_written_spare()
            && let Some(segment) = self.compactor.choose_dead(segments)
        {
            self.request_plans(&segment, CompactionCause::EarlyReuse);
        }
    }
}

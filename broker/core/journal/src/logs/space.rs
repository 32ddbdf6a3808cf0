//! Admission by disk space. The journal writes its entries in order, so one that does not fit blocks
//! the checkpoints and tombstones that would free space. A shard therefore asks before it appends.

use std::sync::atomic::Ordering::Relaxed;

use super::Logs;

/// How much space an append must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Headroom {
    /// One and a half segments: compaction can empty any segment, and settles never run out of space.
    Ample,
    /// Half a segment: enough for a purge or a delete, and to compact segments that are mostly dead.
    Minimal,
}

impl Logs {
    /// Whether `bytes` more can be appended, after everything that already waits for the disk.
    #[must_use]
    pub fn has_space_for(&self, bytes: u64, headroom: Headroom) -> bool {
        let kept = match headroom {
            Headroom::Ample => self.segment_bytes() / 2 * 3,
            Headroom::Minimal => self.segment_bytes() / 2,
        };
        let waiting = self.shared.metrics.waiting_bytes.load(Relaxed) + self.buffered_bytes;
        bytes.saturating_add(waiting + kept) <= self.shared.writable_bytes.load(Relaxed)
    }

    /// Whether `bytes` more would leave half a segment of the reserve, even if another program took
    /// all free space before the waiting entries are written.
    #[must_use]
    pub fn is_covered_by_reserve(&self, bytes: u64) -> bool {
        let waiting = self.shared.metrics.waiting_bytes.load(Relaxed) + self.buffered_bytes;
        bytes + waiting <= self.segment_bytes() / 2 * 3
    }

    /// The live bytes that the journal can hold before its disk is low, counting what compaction can
    /// free. `None` until the disk has been measured.
    #[must_use]
    pub fn capacity_bytes(&self) -> Option<u64> {
        let metrics = &self.shared.metrics;
        let free = metrics.disk_free_bytes.load(Relaxed);
        let is_measured = free > 0 || self.shared.level() != crate::DiskLevel::Ok;
        let own = metrics.live_bytes.load(Relaxed) + self.shared.reclaimable_bytes();
        let low = self.shared.disk_low_bytes.load(Relaxed);
        is_measured.then_some(free.saturating_add(own).saturating_sub(low))
    }

    /// The free space below which publishes are refused.
    #[must_use]
    pub fn disk_low_bytes(&self) -> u64 {
        self.shared.disk_low_bytes.load(Relaxed)
    }

    /// The file system's free space, as last measured.
    #[must_use]
    pub fn disk_free_bytes(&self) -> u64 {
        self.shared.metrics.disk_free_bytes.load(Relaxed)
    }

    /// Asks compaction to free the dead bytes that it keeps while the disk is not low.
    pub fn request_space(&self) {
        self.shared.is_space_wanted.store(true, Relaxed);
    }

    /// [`JournalConfig::segment_bytes`](crate::JournalConfig::segment_bytes), the unit in which
    /// space is freed.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.shared.segment_bytes
    }
}

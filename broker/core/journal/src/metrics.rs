//! Journal metrics, readable at any time from any thread.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::shared::Shared;

/// Upper bounds of the sync latency buckets, in microseconds; the last bucket has none.
pub const SYNC_BUCKETS_US: [u64; 11] =
    [100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 500_000];

/// Counters and gauges of one journal. Counters never decrease.
#[derive(Debug, Default)]
pub struct JournalMetrics {
    /// Group commits, which equals the fdatasync calls on the write path.
    pub syncs: AtomicU64,
    /// Batches and metadata records made durable.
    pub entries: AtomicU64,
    /// Bytes written, headers and padding included.
    pub bytes_written: AtomicU64,
    /// Time spent in fdatasync on the write path, in microseconds.
    pub sync_us_total: AtomicU64,
    /// fdatasync calls by latency: one bucket per bound in [`SYNC_BUCKETS_US`], plus one for slower
    /// calls. Not cumulative.
    pub sync_us_buckets: [AtomicU64; SYNC_BUCKETS_US.len() + 1],
    /// Bytes appended but not yet durable.
    pub waiting_bytes: AtomicU64,
    /// Bytes in the batch caches of all shards.
    pub cache_bytes: AtomicU64,
    /// The percentage of their size that the caches leave to others. The journal's owner sets it.
    pub cache_yield_percent: AtomicU64,
    /// Bytes in all segment files, spares included.
    pub disk_bytes: AtomicU64,
    /// Bytes of unsettled messages and current checkpoints on disk.
    pub live_bytes: AtomicU64,
    /// Segment files in use.
    pub segments: AtomicU64,
    /// Bytes copied by compaction.
    pub moved_bytes: AtomicU64,
    /// Bytes of checkpoints, and of their copies.
    pub checkpoint_bytes: AtomicU64,
    /// Bytes of the batches that the shards have appended or staged.
    pub appended_bytes: AtomicU64,
    /// Segments freed by compaction.
    pub segments_freed: AtomicU64,
    /// Corrupt segments that have not been compacted yet.
    pub segments_damaged: AtomicU64,
    /// Bytes read by the scrubber.
    pub scrub_bytes: AtomicU64,
    /// Completed scrub passes.
    pub scrub_passes: AtomicU64,
    /// Corrupt locations found in synced data by the scrubber or by recovery. Both may count the
    /// same one.
    pub damage_found: AtomicU64,
    /// Free bytes on the file system, as last measured.
    pub disk_free_bytes: AtomicU64,
    busy: Busy,
    /// One lock, so that a reader never sees a count without its time.
    sync_totals: Mutex<(u64, Duration)>,
    /// The journal, once it has started.
    pub(crate) journal: OnceLock<Weak<Shared>>,
}

/// When the journal thread began its current operation.
#[derive(Debug)]
struct Busy {
    /// The reference point for `since`.
    base: Instant,
    /// Microseconds after `base`, plus 1. 0 means idle.
    since: AtomicU64,
}

impl Default for Busy {
    fn default() -> Busy {
        Busy { base: Instant::now(), since: AtomicU64::new(0) }
    }
}

impl JournalMetrics {
    /// How long the thread has spent on the current group or maintenance run. `None` if it is idle.
    /// A long time indicates a stalled disk.
    #[must_use]
    pub fn busy_for(&self) -> Option<Duration> {
        let since = self.busy.since.load(Relaxed).checked_sub(1)?;
        Some(self.busy.base.elapsed().saturating_sub(Duration::from_micros(since)))
    }

    /// The bytes of batches, copies and checkpoints per byte of appended batches, since the start.
    #[must_use]
    pub fn write_amplification(&self) -> f64 {
        let extra = self.moved_bytes.load(Relaxed) + self.checkpoint_bytes.load(Relaxed);
        match self.appended_bytes.load(Relaxed) {
            0 => 1.0,
            appended => 1.0 + extra as f64 / appended as f64,
        }
    }

    /// The number of group commits and probes, and the time that their writes and syncs took.
    #[must_use]
    pub fn sync_totals(&self) -> (u64, Duration) {
        *self.sync_totals.lock()
    }

    /// Makes the journal thread add one sample to [`JournalMetrics::sync_totals`]. If it has no group
    /// to write, it rewrites and syncs its sync marker, which takes no space. Never blocks.
    pub fn request_probe_sync(&self) {
        if let Some(shared) = self.journal.get().and_then(Weak::upgrade) {
            shared.request_probe();
        }
    }

    pub(crate) fn add_to_sync_totals(&self, took: Duration) {
        let mut totals = self.sync_totals.lock();
        *totals = (totals.0 + 1, totals.1 + took);
    }

    /// Records that the thread starts an operation, which covers at most one group.
    pub(crate) fn mark_busy(&self) {
        let now = u64::try_from(self.busy.base.elapsed().as_micros()).unwrap_or(u64::MAX - 1);
        self.busy.since.store(now + 1, Relaxed);
    }

    /// Records that the thread is waiting for work.
    pub(crate) fn mark_idle(&self) {
        self.busy.since.store(0, Relaxed);
    }

    pub(crate) fn record_sync(&self, took: Duration, entries: u64, bytes: u64) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = SYNC_BUCKETS_US.partition_point(|bound| *bound < us);
        self.sync_us_buckets[bucket].fetch_add(1, Relaxed);
        self.sync_us_total.fetch_add(us, Relaxed);
        self.syncs.fetch_add(1, Relaxed);
        self.entries.fetch_add(entries, Relaxed);
        self.bytes_written.fetch_add(bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_thread_is_never_reported_busy() {
        let metrics = JournalMetrics::default();
        assert_eq!(metrics.busy_for(), None);
        metrics.mark_busy();
        let first = metrics.busy_for().unwrap();
        assert!(metrics.busy_for().unwrap() >= first);
        metrics.mark_idle();
        assert_eq!(metrics.busy_for(), None);
    }
}

//! Journal settings, with their defaults and validation.

use std::path::PathBuf;
use std::time::Duration;

const MIB: u64 = 1024 * 1024;

/// The journal's location and its disk and memory limits.
#[derive(Clone, Debug)]
pub struct JournalConfig {
    /// The data directory. Created if missing.
    pub dir: PathBuf,
    /// Size of a segment file in bytes; default 64 MiB. Must hold the largest batch (just over 16
    /// MiB) and the largest checkpoint. Smaller segments are freed sooner, larger ones roll less
    /// often.
    pub segment_bytes: u64,
    /// Compaction starts when dead bytes exceed this plus half of the live bytes; default 384 MiB.
    /// A higher value lets followers catch up from the log, without a snapshot, after a longer
    /// absence.
    pub dead_bytes_max: u64,
    /// From this write rate on, a dead segment is freed before `dead_bytes_max` is reached, to
    /// become the next segment. 0, the default here, disables that.
    pub early_reuse_bytes_per_second: u64,
    /// While idle, the journal fills its future files with zeros until it has this size in bytes,
    /// once per start. 0, the default here, disables that.
    pub prepare_bytes: u64,
    /// Size in bytes of the cache of recent batches, across all shards; default 64 MiB.
    pub cache_bytes: u64,
    /// What the cache counts per batch besides its bytes; default 160. That covers its slots in two
    /// lists, their spare capacity and its buffer's reference count.
    pub cached_batch_overhead: u64,
    /// An open segment is sealed early once its entry list takes this many bytes of memory, if it
    /// is a quarter full and the disk is not low; default 32 MiB.
    pub entry_list_bytes_max: u64,
    /// Limit on appended bytes that are not yet durable, across all shards; default 32 MiB. At the
    /// limit [`Logs::has_capacity`](crate::Logs::has_capacity) returns `false` (backpressure). At
    /// most half a segment, so that the waiting entries still fit when the disk fills.
    pub waiting_bytes_max: u64,
    /// A checkpoint is due when a queue's log has grown by this many bytes since the last one;
    /// default 16 MiB. Bounds the replay at restart.
    pub checkpoint_bytes: u64,
    /// The same threshold in batches; default 20,000.
    pub checkpoint_batches: u64,
    /// Publishes are refused when the file system has fewer free bytes than this; default 256 MiB.
    pub disk_low_bytes: u64,
    /// The scrubber's read rate in bytes per second. 0, the default here, disables scrubbing.
    pub scrub_bytes_per_second: u64,
    /// The time over which the scrubber spreads a pass; default one day.
    pub scrub_period: Duration,
    /// [`Logs::is_disk_filling`](crate::Logs::is_disk_filling) returns `true` below this many free
    /// bytes; default 1 GiB.
    pub disk_warn_bytes: u64,
}

impl JournalConfig {
    /// The default settings for the data directory `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> JournalConfig {
        JournalConfig {
            dir: dir.into(),
            segment_bytes: 64 * MIB,
            dead_bytes_max: 384 * MIB,
            early_reuse_bytes_per_second: 0,
            prepare_bytes: 0,
            cache_bytes: 64 * MIB,
            cached_batch_overhead: 160,
            entry_list_bytes_max: 32 * MIB,
            waiting_bytes_max: 32 * MIB,
            checkpoint_bytes: 16 * MIB,
            checkpoint_batches: 20_000,
            disk_low_bytes: 256 * MIB,
            disk_warn_bytes: 1024 * MIB,
            scrub_bytes_per_second: 0,
            scrub_period: Duration::from_hours(24),
        }
    }
}

/// Maximum segment size: positions are 32 bits, and recovery reads the newest segment in full.
const SEGMENT_BYTES_MAX: u64 = 1024 * MIB;

/// Minimum segment size in bytes: fits the largest batch, and a checkpoint of 100,000 producers.
pub const SEGMENT_BYTES_MIN: u64 = 32 * MIB;

impl JournalConfig {
    /// Validates the settings.
    pub(crate) fn check(&self) -> Result<(), String> {
        let bytes = self.segment_bytes;
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes) {
            let range = format!("{SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}");
            return Err(format!("segment_bytes is {bytes}; the allowed range is {range}"));
        }
        if self.waiting_bytes_max > bytes / 2 {
            let most = bytes / 2;
            return Err(format!(
                "waiting_bytes_max is {}; the maximum is {most}, half a segment",
                self.waiting_bytes_max
            ));
        }
        Ok(())
    }
}

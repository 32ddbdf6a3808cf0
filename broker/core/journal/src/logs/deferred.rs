//! Deferred appends, for logs that a restart deletes. Nobody waits for their sync, so they gather
//! and share one write.

use bellwether_log::Batch;

use super::Logs;

/// With more bytes than this on their way to the disk, every log waits for its syncs. That bounds
/// the memory, and the delay for other logs.
const IN_FLIGHT_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// Deferred appends are flushed at this size.
const DEFERRED_BYTES_MAX: u64 = IN_FLIGHT_BYTES_MAX / 4;

impl Logs {
    /// Like [`Logs::append`], but [`Logs::flush_if_needed`] may leave the batch buffered.
    pub fn append_deferred(&mut self, batch: Batch) {
        self.append(batch);
        self.deferred += 1;
    }

    /// Whether the disk keeps up, so that deferred appends may be used before they are durable.
    #[must_use]
    pub fn may_run_ahead(&self) -> bool {
        self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }

    /// Flushes unless only a few deferred appends are buffered. Call [`Logs::flush`] regularly too.
    pub fn flush_if_needed(&mut self) {
        let may_wait = self.buffered.len() == self.deferred
            && self.buffered_bytes < DEFERRED_BYTES_MAX
            && self.may_run_ahead();
        if may_wait {
            self.report_cache_bytes();
        } else {
            self.flush();
        }
    }
}

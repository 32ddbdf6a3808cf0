//! Memory accounting: the sizes of a shard's indexes, and its part of the shared cache gauge.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bellwether_protocol::ids::QueueId;

use super::Logs;

/// This shard's current contribution to the gauges.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReportedMemory {
    cache: u64,
}

impl Logs {
    /// Approximate memory use in bytes of this queue's index.
    #[must_use]
    pub fn index_bytes(&self, queue: QueueId) -> u64 {
        self.logs.get(&queue).map_or(0, |log| log.index_bytes())
    }

    /// The disk space of this queue's unsettled messages, with their share of the batch headers.
    /// The messages of one batch count as equal in size.
    #[must_use]
    pub fn live_bytes(&self, queue: QueueId) -> u64 {
        self.logs.get(&queue).map_or(0, |log| log.live_bytes())
    }

    /// Gives up the part of the cache that others need, and updates the gauge of cache memory.
    pub(super) fn report_cache_bytes(&mut self) {
        if self.cache.yield_percent(self.shared.metrics.cache_yield_percent.load(Relaxed)) {
            self.trim_cache();
        }
        update_gauge(
            &self.shared.metrics.cache_bytes,
            &mut self.reported.cache,
            self.cache.bytes(),
        );
    }
}

fn update_gauge(shared: &AtomicU64, reported: &mut u64, now: u64) {
    if now >= *reported {
        shared.fetch_add(now - *reported, Relaxed);
    } else {
        shared.fetch_sub(*reported - now, Relaxed);
    }
    *reported = now;
}

//! Memory accounting: adds a shard's cache and index sizes to the gauges that all shards share.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bellwether_protocol::ids::{OffsetRange, QueueId};

use super::Logs;

/// This shard's current contribution to the gauges.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReportedMemory {
    cache: u64,
    indexes: u64,
}

impl Logs {
    /// Updates the gauge of index memory. `others` is that of the shard's indexes outside the
    /// journal. Visits every log, so call it about once a second.
    pub fn report_index_bytes(&mut self, others: u64) {
        let indexes = others + self.logs.values().map(|log| log.index_bytes()).sum::<u64>();
        update_gauge(&self.shared.metrics.index_bytes, &mut self.reported.indexes, indexes);
    }

    /// Approximate memory use in bytes of this queue's index, which holds the location of each
    /// stored batch.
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

    /// The disk space of the durable batches that hold messages within `range`.
    #[must_use]
    pub fn stored_bytes(&self, queue: QueueId, range: OffsetRange) -> u64 {
        let Some(log) = self.logs.get(&queue) else { return 0 };
        let batches =
            std::iter::successors(log.find_from(range.first), |batch| log.find_from(batch.end()));
        let within = batches.take_while(|batch| batch.base < range.end).map(|batch| batch.location);
        within.filter(|batch| batch.has_messages).map(|batch| u64::from(batch.length)).sum()
    }

    /// Updates the gauge of cache memory.
    pub(super) fn report_cache_bytes(&mut self) {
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

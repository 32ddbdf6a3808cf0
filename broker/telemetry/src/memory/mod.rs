//! Memory accounting and the memory alarm. Memory is counted in named pools, per buffer or batch
//! and never per message. Each pool has a limit. Above the total limit, no publish credit is
//! granted until consumers have drained the queues.

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
mod allocator;
mod copies;
mod full_queues;
mod intake;
mod key_tables;
mod monitor;
mod overdraft;
mod permits;
mod retries;
mod spare;
mod stalled;
mod system;
mod transactions;
mod uploads;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

pub use copies::{Copies, CopyCharge, CopyTotals};
pub use full_queues::SpaceWait;
pub use intake::{
    LARGE_MESSAGE_BYTES, SENT_PUBLISH_WEIGHT, SMALL_MESSAGE_BYTES_MAX, is_near_reserve,
};
pub use monitor::{Sources, watch};
pub use permits::{DeliverySize, PermitWaiter, PlaceInLine};
pub use retries::{MemoryRetry, RETRY_INTERVAL_MIN};
pub use spare::{SHRINK_INTERVAL, SPARE_ENTRIES_MAX, free_if_large};
pub use stalled::ClientOutput;
pub use system::{MachineMemory, machine_memory};
use tokio::sync::Notify;
pub use transactions::TransactionMemory;
pub use uploads::{Upload, Uploader};

use super::metrics::Gauge;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// The smallest workable limit: two maximum-size messages, a cache, and the minimum of the other
/// pools.
pub const MEMORY_LIMIT_MIN: u64 = 96 * MIB;

/// The default limit as a percentage of system memory. The rest is left for the page cache, which
/// serves lagging consumers, for uncounted memory and for other processes.
pub const MEMORY_LIMIT_PERCENT: u64 = 40;

/// Minimum size of the pool for partial large frames: the largest frame fits twice for one virtual
/// host, and once more for another.
const FRAME_POOL_MIN: u64 = 54 * MIB;

/// Percentages of the limit at which credit stops and resumes. The hysteresis keeps the producers
/// of a full broker from flapping.
const STOP_PERCENT: u64 = 100;
/// See [`STOP_PERCENT`].
const RESUME_PERCENT: u64 = 90;

macro_rules! pools {
    ($($(#[$doc:meta])* $variant:ident $name:literal;)*) => {
        /// A memory pool.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Pool {
            $($(#[$doc])* $variant,)*
        }

        impl Pool {
            /// All pools, in documentation order.
            pub const ALL: &'static [Pool] = &[$(Pool::$variant),*];

            /// The pool's label value in metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Pool::$variant => $name,)* }
            }
        }
    };
}

pools! {
    /// Recent journal batches.
    Cache "journal_cache";
    /// Batches waiting to be written to disk.
    Journal "journal_waiting";
    /// Publishes received but not yet answered.
    Publishes "publishes";
    /// Dead letters in transit to other queues.
    DeadLetters "dead_letters";
    /// Deliveries waiting for clients to read them, and the write buffers.
    Outboxes "client_outboxes";
    /// Responses and confirms waiting for clients to read them.
    Answers "client_answers";
    /// Frames waiting to be written to other brokers.
    Peers "peer_outboxes";
    /// Data read from this disk, or from a leader's for a snapshot, that has not been handed over.
    Reads "disk_reads";
    /// Read buffers, unanswered requests, open transactions and TLS state of connections.
    Connections "connections";
    /// Reservations for partially received large frames.
    Frames "large_frames";
    /// Connections that have not completed the handshake.
    Handshakes "handshakes";
    /// The indexes of each queue's messages: their locations on disk, times, groups and counts.
    Queues "queue_indexes";
    /// The producers and keys that each queue remembers for deduplication, and streams' cursors.
    Producers "producer_tables";
    /// MQTT sessions, retained messages, and the messages that wait for topic subscribers.
    Topics "topics";
    /// The messages that shovels and federation links hold, or that wait for a link's full target.
    Links "links";
}

/// A stream's cursor in the state machine and on the leader, with a name of usual length.
pub const CURSOR_BYTES: u64 = 512;

/// The limits of all pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolLimits {
    /// The limit of all pools together.
    pub total: u64,
    limits: [u64; Pool::ALL.len()],
}

impl PoolLimits {
    /// Splits `total` among the pools. A pool with its own setting never gets more than that
    /// setting.
    #[must_use]
    pub fn split(total: u64, cache_bytes: u64, publish_bytes: u64) -> PoolLimits {
        let percent = |share: u64| total / 100 * share;
        let limit = |pool| match pool {
            Pool::Cache => cache_bytes.min(percent(25)),
            Pool::Journal => (32 * MIB).min(percent(10)),
            Pool::Publishes => publish_bytes.min(percent(20)),
            Pool::DeadLetters => percent(5),
            Pool::Outboxes => percent(15),
            Pool::Peers => percent(10),
            Pool::Links => percent(30),
            Pool::Reads => percent(10),
            Pool::Answers => percent(5).max(4 * MIB),
            // A TLS handshake takes 48 KiB, so over 100 fit even at the minimum limit.
            Pool::Handshakes => percent(8),
            Pool::Connections | Pool::Producers => percent(20),
            Pool::Frames => percent(15).max(FRAME_POOL_MIN),
            Pool::Queues | Pool::Topics => percent(25),
        };
        let mut limits = [0; Pool::ALL.len()];
        for (place, pool) in limits.iter_mut().zip(Pool::ALL) {
            *place = limit(*pool);
        }
        PoolLimits { total, limits }
    }

    /// The limit of one pool.
    #[must_use]
    pub fn of(&self, pool: Pool) -> u64 {
        self.limits[pool as usize]
    }
}

/// Current memory usage. Counting never blocks, and happens once per buffer or batch.
#[derive(Debug, Default)]
pub struct Memory {
    held: [Gauge; Pool::ALL.len()],
    limits: OnceLock<PoolLimits>,
    above: AtomicBool,
    /// Notified when a client has read responses, which may free capacity in their pool. Has one
    /// waiter at a time.
    pub answers_read: Notify,
    pub permits: permits::Permits,
    latest_retry: retries::LatestRetry,
    pub uploads: uploads::Uploads,
    pub copies: copies::CopyTotals,
    pub full_queues: full_queues::FullQueues,
    transactions: transactions::OpenTransactions,
    pub overdraft: overdraft::Overdraft,
    pub clients: stalled::StalledClients,
    /// The replicas that share [`Pool::Queues`].
    pub replicas: Gauge,
    /// The key tables in [`Pool::Producers`].
    pub key_tables: key_tables::KeyTables,
}

impl Memory {
    /// Sets the limits. Call once, before anything is counted. Without limits no pool is ever full.
    pub fn set_limits(&self, limits: PoolLimits) {
        self.limits.get_or_init(|| limits);
    }

    /// The bytes held in a pool.
    pub fn held(&self, pool: Pool) -> &Gauge {
        &self.held[pool as usize]
    }

    /// The limit of a pool, if one is set.
    #[must_use]
    pub fn limit_of(&self, pool: Pool) -> Option<u64> {
        self.limits.get().map(|limits| limits.of(pool))
    }

    /// The cursors that fit into half of [`Pool::Producers`]. They are never forgotten, so they
    /// must leave room for deduplication.
    #[must_use]
    pub fn cursors_max(&self) -> Option<u64> {
        self.limit_of(Pool::Producers).map(|limit| limit / 2 / CURSOR_BYTES)
    }

    /// The limit of all pools together, if one is set.
    #[must_use]
    pub fn total_limit(&self) -> Option<u64> {
        self.limits.get().map(|limits| limits.total)
    }

    /// The bytes held in all pools.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.held.iter().map(Gauge::get).sum()
    }

    /// Whether a pool has reached its limit.
    #[must_use]
    pub fn is_full(&self, pool: Pool) -> bool {
        self.limit_of(pool).is_some_and(|limit| self.held(pool).get() >= limit)
    }

    /// Waits until the response pool has capacity. Only one task may wait at a time.
    pub async fn wait_for_response_capacity(&self) {
        while self.is_full(Pool::Answers) {
            self.answers_read.notified().await;
        }
    }

    /// Whether the memory alarm stops all publishers. No publish credit is then granted, while
    /// deliveries, settles and deletes continue so that memory drains.
    #[must_use]
    pub fn is_above_limit(&self) -> bool {
        self.above.load(Ordering::Relaxed)
    }

    /// Re-evaluates the memory alarm, with hysteresis. Returns the new state if it changed.
    pub fn update_alarm(&self) -> Option<bool> {
        let limit = self.total_limit()?;
        let total: u64 = Pool::ALL.iter().map(|pool| self.counted(*pool)).sum();
        let was = self.is_above_limit();
        let is = match was {
            false => total >= limit / 100 * STOP_PERCENT || self.peer_pool_is_full(),
            true => total >= limit / 100 * RESUME_PERCENT || self.peer_pool_is_full(),
        };
        self.above.store(is, Ordering::Relaxed);
        (is != was).then_some(is)
    }

    /// The bytes of a pool that count toward stopping publishers. That frees no producer, so tables
    /// that only another broker can shrink would stop them for good if they counted in full.
    fn counted(&self, pool: Pool) -> u64 {
        let share = self.limit_of(pool).filter(|_| pool == Pool::Producers);
        self.held(pool).get().min(share.unwrap_or(u64::MAX))
    }

    /// Whether the alarm is on while large frames exceed their pool.
    fn has_alarm_with_overdraft(&self) -> bool {
        self.is_above_limit() && self.uploads.is_overdrawn()
    }

    /// The peer pool has no other backpressure, and only fewer publishes can shrink it.
    fn peer_pool_is_full(&self) -> bool {
        self.is_full(Pool::Peers)
    }
}

impl super::metrics::Metrics {
    /// Whether operators see a memory alarm: large messages wait, or all of them do.
    #[must_use]
    pub fn has_memory_alarm(&self) -> bool {
        self.memory_above_limit.get() > 0
    }
}

/// Bytes charged to a pool until this is dropped.
#[derive(Debug)]
pub struct MemoryCharge {
    metrics: std::sync::Arc<super::metrics::Metrics>,
    pool: Pool,
    bytes: u64,
}

impl MemoryCharge {
    /// Charges `bytes` to `pool`.
    #[must_use]
    pub fn new(
        metrics: &std::sync::Arc<super::metrics::Metrics>,
        pool: Pool,
        bytes: u64,
    ) -> MemoryCharge {
        metrics.memory.held(pool).add(bytes);
        MemoryCharge { metrics: metrics.clone(), pool, bytes }
    }

    /// The bytes charged.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The metrics that hold its pool.
    #[must_use]
    pub fn metrics(&self) -> &std::sync::Arc<super::metrics::Metrics> {
        &self.metrics
    }

    /// Changes the charge to `bytes`.
    pub fn set(&mut self, bytes: u64) {
        let held = self.metrics.memory.held(self.pool);
        match bytes.checked_sub(self.bytes) {
            Some(0) => return,
            Some(more) => held.add(more),
            None => held.subtract(self.bytes - bytes),
        }
        self.bytes = bytes;
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::metrics::Metrics;

    fn limited(total: u64) -> Arc<Metrics> {
        let metrics = Arc::new(Metrics::default());
        metrics.memory.set_limits(PoolLimits::split(total, 64 * MIB, 64 * MIB));
        metrics
    }

    #[test]
    fn credit_stops_at_the_limit_and_resumes_only_well_below_it() {
        let metrics = limited(1000 * MIB);
        let memory = &metrics.memory;
        let mut held = MemoryCharge::new(&metrics, Pool::Outboxes, 999 * MIB);
        assert_eq!((memory.update_alarm(), memory.is_above_limit()), (None, false));
        held.set(1000 * MIB);
        assert_eq!((memory.update_alarm(), memory.is_above_limit()), (Some(true), true));
        held.set(900 * MIB);
        assert_eq!((memory.update_alarm(), memory.is_above_limit()), (None, true));
        held.set(899 * MIB);
        assert_eq!((memory.update_alarm(), memory.is_above_limit()), (Some(false), false));
    }

    #[test]
    fn full_peer_pool_stops_credit_but_full_queue_pool_does_not() {
        let metrics = limited(1000 * MIB);
        let _index = MemoryCharge::new(&metrics, Pool::Queues, 250 * MIB);
        assert_eq!(
            metrics.memory.update_alarm(),
            None,
            "queue memory alone must not raise the alarm"
        );
        let mut held = MemoryCharge::new(&metrics, Pool::Peers, 100 * MIB);
        assert_eq!(metrics.memory.update_alarm(), Some(true));
        held.set(99 * MIB);
        assert_eq!(metrics.memory.update_alarm(), Some(false));
    }

    #[test]
    fn producer_tables_count_toward_the_alarm_but_cannot_raise_it_alone() {
        let metrics = limited(1000 * MIB);
        let _tables = MemoryCharge::new(&metrics, Pool::Producers, 2000 * MIB);
        assert_eq!(metrics.memory.update_alarm(), None);
        let _others = MemoryCharge::new(&metrics, Pool::Outboxes, 800 * MIB);
        assert_eq!(metrics.memory.update_alarm(), Some(true));
    }

    #[test]
    fn dropping_a_guard_releases_its_memory() {
        let metrics = limited(1000 * MIB);
        let mut held = MemoryCharge::new(&metrics, Pool::Reads, 10);
        held.set(7);
        assert_eq!(metrics.memory.held(Pool::Reads).get(), 7);
        drop(held);
        assert_eq!(metrics.memory.total(), 0);
    }

    #[test]
    fn without_a_limit_memory_is_never_exceeded() {
        let metrics = Arc::new(Metrics::default());
        let _held = MemoryCharge::new(&metrics, Pool::Queues, u64::MAX / 2);
        assert_eq!((metrics.memory.update_alarm(), metrics.memory.is_above_limit()), (None, false));
        assert!(!metrics.memory.is_full(Pool::Queues));
    }

    /// Logs and metrics name the full pool, and the operator looks up the remedy in the manual.
    #[test]
    fn every_pool_has_a_row_in_the_manual() {
        let handbook = include_str!("../../../../docs/internals/memory.md").lines();
        let rows = handbook.skip_while(|line| !line.starts_with("| pool | holds |")).skip(2);
        let shown = rows.map_while(|row| row.strip_prefix("| `")?.split('`').next());
        assert!(
            shown.eq(Pool::ALL.iter().map(|pool| pool.name())),
            "the manual must list the pools in the order of Pool::ALL"
        );
    }

    #[test]
    fn small_limit_fits_the_largest_message_and_respects_the_settings() {
        let limits = PoolLimits::split(MEMORY_LIMIT_MIN, 64 * MIB, 64 * MIB);
        assert!(limits.of(Pool::Frames) >= 36 * MIB);
        assert!(limits.of(Pool::Cache) <= MEMORY_LIMIT_MIN / 4);
        let limits = PoolLimits::split(64 * 1024 * MIB, 64 * MIB, 32 * MIB);
        assert_eq!((limits.of(Pool::Cache), limits.of(Pool::Publishes)), (64 * MIB, 32 * MIB));
    }
}

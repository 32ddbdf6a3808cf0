//! The memory monitor: periodically evaluates the memory alarm and reports changes in the log and
//! the metrics. It also grants delivery permits, and closes stalled clients when memory is short.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bellwether_journal::JournalMetrics;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Pool;
use super::stalled::SAMPLE_INTERVAL;
use crate::beat;
use crate::log_rate_limit::SharedLogRateLimiter;
use crate::metrics::Metrics;

/// Between polls, producers may still use the credit that they were granted, which bounds the
/// overshoot.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The interval while the memory in use stays the same.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reading the allocator's total visits all its arenas.
const ALLOCATOR_INTERVAL: Duration = Duration::from_secs(1);

/// The metrics that the monitor reads.
pub struct Sources {
    pub metrics: Arc<Metrics>,
    pub journal: Arc<JournalMetrics>,
}

/// Runs the monitor until `stop`.
pub async fn watch(sources: Sources, stop: CancellationToken) {
    let evictions = SharedLogRateLimiter::default();
    tokio::select! {
        () = keep_polling(&sources) => {}
        () = every(SAMPLE_INTERVAL, || sources.check_clients(&evictions)) => {}
        () = every(ALLOCATOR_INTERVAL, || sources.sample_allocator()) => {}
        () = sources.metrics.memory.grant_permits() => {}
        () = stop.cancelled() => {}
    }
}

async fn keep_polling(sources: &Sources) {
    #[cfg(all(feature = "jemalloc", target_os = "linux"))]
    let mut allocator = super::allocator::Regulator::default();
    let runtime = tokio::runtime::Handle::current().metrics();
    let memory = &sources.metrics.memory;
    let mut last_total = None;
    let mut interval = POLL_INTERVAL;
    loop {
        sources.metrics.tasks.set(runtime.num_alive_tasks() as u64);
        sources.poll(interval);
        let total = memory.total();
        let is_steady = last_total.replace(total) == Some(total);
        let is_idle = is_steady && !memory.is_above_limit() && !memory.has_alarm_with_overdraft();
        #[cfg(all(feature = "jemalloc", target_os = "linux"))]
        allocator.poll(memory.total_limit(), is_idle);
        interval = if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL };
        beat::sleep(interval).await;
    }
}

async fn every(interval: Duration, mut work: impl FnMut()) {
    loop {
        work();
        beat::sleep(interval).await;
    }
}

impl Sources {
    /// A stalled client is closed only while others wait for memory that no client is reading. A
    /// blocking AMQP client reads nothing while it processes a message, and is otherwise harmless.
    fn check_clients(&self, evictions: &SharedLogRateLimiter) {
        let (metrics, memory) = (&self.metrics, &self.metrics.memory);
        metrics.connections_stalled.set(memory.clients.sample());
        metrics.consumers_awaiting_memory.set(memory.waiting_consumers());
        if !memory.take_delivery_pressure() && !memory.is_above_limit() {
            return;
        }
        let (held, limit) = (memory.held(Pool::Outboxes).get(), memory.limit_of(Pool::Outboxes));
        let stuck = held.saturating_sub(memory.clients.shed());
        let connections = memory.clients.evict(stuck.saturating_sub(limit.unwrap_or(u64::MAX)));
        metrics.connections_evicted.add(connections);
        if connections > 0
            && let Some(times) = evictions.record()
        {
            warn!(
                connections,
                held,
                limit,
                times,
                "closed clients that do not read their deliveries, because others wait for the memory (client_outboxes)"
            );
        }
    }

    fn sample_allocator(&self) {
        #[cfg(all(feature = "jemalloc", target_os = "linux"))]
        match bellwether_allocator::allocated_bytes() {
            Ok(allocated) => {
                let uncounted = allocated.saturating_sub(self.metrics.memory.total());
                self.metrics.memory_allocated.set(allocated);
                self.metrics.memory_uncounted.set(uncounted);
            }
            Err(error) => tracing::debug!(%error, "could not read the allocator's total"),
        }
    }

    fn poll(&self, elapsed: Duration) {
        self.metrics.stream_cursors_max.set(self.metrics.memory.cursors_max().unwrap_or(0));
        let Sources { metrics, journal } = self;
        let memory = &metrics.memory;
        memory.held(Pool::Cache).set(journal.cache_bytes.load(Relaxed));
        memory.held(Pool::Journal).set(journal.waiting_bytes.load(Relaxed));
        memory.held(Pool::Publishes).set(metrics.publish_bytes_in_flight.get());
        memory.overdraft.record(elapsed, memory.has_alarm_with_overdraft());
        let Some(above) = memory.update_alarm() else { return };
        let limit = memory.total_limit().unwrap_or(u64::MAX);
        metrics.memory_above_limit.set(u64::from(above));
        if above {
            warn!(
                held = memory.total(),
                limit,
                largest = largest_pool(metrics),
                "the memory limit is reached: withholding publish credit until consumers drain the queues"
            );
        } else {
            info!(
                held = memory.total(),
                limit, "below the memory limit: granting publish credit again"
            );
        }
    }
}

/// The name of the pool that holds the most memory.
fn largest_pool(metrics: &Metrics) -> &'static str {
    let held = |pool: &&Pool| metrics.memory.held(**pool).get();
    Pool::ALL.iter().max_by_key(held).map_or("none", |pool| pool.name())
}

#[cfg(test)]
mod tests {
    use super::super::PoolLimits;
    use super::*;

    #[test]
    fn excess_memory_use_and_its_end_are_reported() {
        let sources = Sources { metrics: Arc::default(), journal: Arc::default() };
        sources.metrics.memory.set_limits(PoolLimits::split(100 << 20, 1 << 20, 1 << 20));
        sources.journal.cache_bytes.store(101 << 20, Relaxed);
        sources.poll(POLL_INTERVAL);
        assert!(sources.metrics.memory.is_above_limit());
        assert_eq!(sources.metrics.memory_above_limit.get(), 1);
        sources.journal.cache_bytes.store(0, Relaxed);
        sources.poll(POLL_INTERVAL);
        assert!(!sources.metrics.memory.is_above_limit());
        assert_eq!(sources.metrics.memory_above_limit.get(), 0);
    }
}

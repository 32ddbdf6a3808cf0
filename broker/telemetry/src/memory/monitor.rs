//! The memory monitor: periodically evaluates the memory alarm and reports changes in the log and
//! the metrics. It also grants delivery permits, and closes stalled clients when memory is short.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bellwether_journal::JournalMetrics;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Pool;
use super::intake::{cache_yield_percent, is_at_reserve};
use super::stalled::SAMPLE_INTERVAL;
use crate::beat;
use crate::log_rate_limit::SharedLogRateLimiter;
use crate::metrics::Metrics;

/// Between polls, producers may still use the credit that they were granted, which bounds the
/// overshoot.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The interval while the memory in use stays the same.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// For how long large messages must wait, or not wait, before the alarm follows. A burst of them
/// reaches the reserve for a moment.
const RESERVE_ALARM_DELAY: Duration = Duration::from_secs(1);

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
    let mut reserve = ReserveAlarm::default();
    loop {
        sources.metrics.tasks.set(runtime.num_alive_tasks() as u64);
        sources.poll(interval, &mut reserve);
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

/// The part of the alarm that stops only large messages.
#[derive(Default)]
struct ReserveAlarm {
    is_set: bool,
    /// For how long the broker's state has differed from `is_set`.
    differs_for: Duration,
}

impl ReserveAlarm {
    fn update(&mut self, is_at_reserve: bool, elapsed: Duration) -> bool {
        let differs = is_at_reserve != self.is_set;
        self.differs_for = if differs { self.differs_for + elapsed } else { Duration::ZERO };
        if self.differs_for >= RESERVE_ALARM_DELAY {
            *self = ReserveAlarm { is_set: is_at_reserve, differs_for: Duration::ZERO };
        }
        self.is_set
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

    fn poll(&self, elapsed: Duration, reserve: &mut ReserveAlarm) {
        self.metrics.stream_cursors_max.set(self.metrics.memory.cursors_max().unwrap_or(0));
        let Sources { metrics, journal } = self;
        let memory = &metrics.memory;
        memory.held(Pool::Cache).set(journal.cache_bytes.load(Relaxed));
        memory.held(Pool::Journal).set(journal.waiting_bytes.load(Relaxed));
        memory.held(Pool::Publishes).set(metrics.publish_bytes_in_flight.get());
        memory.overdraft.record(elapsed, memory.has_alarm_with_overdraft());
        journal.cache_yield_percent.store(cache_yield_percent(metrics), Relaxed);
        let stops_all = memory.update_alarm() == Some(true);
        let stops_large = reserve.update(is_at_reserve(metrics), elapsed);
        let is_set = memory.is_above_limit() || stops_large;
        if is_set == metrics.has_memory_alarm() && !stops_all {
            return;
        }
        let limit = memory.total_limit().unwrap_or(u64::MAX);
        metrics.memory_above_limit.set(u64::from(is_set));
        if stops_all {
            warn!(
                held = memory.total(),
                limit,
                largest = largest_pool(metrics),
                "the memory limit is reached: withholding publish credit until consumers drain the queues"
            );
        } else if is_set {
            warn!(
                held = memory.total(),
                limit,
                "unconfirmed publishes fill the memory limit: large messages wait; look for a \
                 queue that is full or has no leader"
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
        sources.poll(POLL_INTERVAL, &mut ReserveAlarm::default());
        assert!(sources.metrics.memory.is_above_limit());
        assert_eq!(sources.metrics.memory_above_limit.get(), 1);
        sources.journal.cache_bytes.store(0, Relaxed);
        sources.poll(POLL_INTERVAL, &mut ReserveAlarm::default());
        assert!(!sources.metrics.memory.is_above_limit());
        assert_eq!(sources.metrics.memory_above_limit.get(), 0);
    }

    #[test]
    fn large_messages_that_wait_for_a_second_raise_the_alarm_without_stopping_small_ones() {
        let sources = Sources { metrics: Arc::default(), journal: Arc::default() };
        let (metrics, mut reserve) = (&sources.metrics, ReserveAlarm::default());
        metrics.memory.set_limits(PoolLimits::split(100 << 20, 25 << 20, 1 << 20));
        let mut poll_with = |publishes: u64| {
            metrics.publish_bytes_in_flight.set(publishes << 20);
            sources.poll(RESERVE_ALARM_DELAY / 2, &mut reserve);
            assert!(!metrics.memory.is_above_limit());
            metrics.has_memory_alarm()
        };
        let alarms = [80, 0, 80, 80, 0, 80, 0, 0, 80].map(&mut poll_with);
        assert_eq!(alarms, [false, false, false, true, true, true, true, false, false]);
        assert_eq!(sources.journal.cache_yield_percent.load(Relaxed), 87);
    }
}

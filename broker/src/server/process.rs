//! The broker process: the configuration, telemetry and task tracker that every component shares.

use std::sync::Arc;
use std::time::Instant;

use bellwether_cluster::config::reload::LiveConfig;
use bellwether_cluster::config::{BrokerConfig, Listeners};
use bellwether_cluster::listener::fd_limit;
use bellwether_cluster::monitoring::{Health, Scraper};
use bellwether_telemetry::memory::{self, PoolLimits};
use bellwether_telemetry::metrics::Metrics;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

use super::announce::Condition;
use super::background_tasks::admin;
use super::statistics;

pub(super) struct Process {
    pub started: Instant,
    /// The configuration at the start. `live` follows reloads.
    pub config: BrokerConfig,
    pub live: LiveConfig,
    /// The protocol and the address of each listener.
    pub bound: Vec<(String, String)>,
    pub metrics: Arc<Metrics>,
    pub scraper: Arc<Scraper>,
    pub health: Arc<Health>,
    /// What this broker announces about itself in its registration.
    pub condition: watch::Sender<Condition>,
    pub tracker: TaskTracker,
    /// Cancelled once the queues have been handed over.
    pub stop: CancellationToken,
}

impl Process {
    /// Sets the limits, and serves probes and metrics at once, because recovery can take long.
    pub fn start(live: LiveConfig, health: Arc<Health>, listeners: &mut Listeners) -> Process {
        let started = Instant::now();
        let mut config = BrokerConfig::clone(&live.config.borrow());
        config.limits.connections_max = fd_limit::fit_connections(config.limits.connections_max);
        let bound = statistics::listeners(listeners);
        let metrics = Arc::new(Metrics::default());
        set_memory_limits(&config, &metrics);
        metrics.coordinator_open.set(u64::from(config.coordinator_open));
        let scraper = Arc::new(Scraper::new(metrics.clone(), &config.telemetry));
        let tracker = TaskTracker::new();
        let stop = CancellationToken::new();
        for listener in listeners.admin.drain(..) {
            tracker.spawn(admin(listener, scraper.clone(), health.clone(), stop.clone()));
        }
        let condition = watch::Sender::new(Condition::default());
        Process { started, config, live, bound, metrics, scraper, health, condition, tracker, stop }
    }

    /// Runs a task that does not watch [`Process::stop`] itself, and drops it at the stop.
    pub fn spawn_until_stop(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(self.stop.clone().run_until_cancelled_owned(task));
    }
}

/// Divides the memory limit among the pools and logs the result.
fn set_memory_limits(config: &BrokerConfig, metrics: &Metrics) {
    let (limit, source) = config.limits.bounds.memory_limit_in_force();
    let limits = pool_limits(config);
    info!(limit, source, cache = limits.of(memory::Pool::Cache), "memory limit set");
    metrics.memory.set_limits(limits);
}

pub(super) fn pool_limits(config: &BrokerConfig) -> PoolLimits {
    let (limit, _) = config.limits.bounds.memory_limit_in_force();
    let publishes = config.limits.publish_bytes_in_flight_max;
    PoolLimits::split(limit, config.storage.cache_bytes, publishes)
}

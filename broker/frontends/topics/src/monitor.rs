//! The monitor: the one timer that all idle hubs of a broker share. It starts a hub for each new
//! topic log, and wakes a hub when something outside its log gives it work.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bellwether_cluster::config::SessionLimits;
use bellwether_protocol::ids::BrokerId;
use bellwether_telemetry::beat;
use bellwether_telemetry::memory::Pool;

use super::hub::Hub;
use super::{Hubs, lagging, limits, offline, quota, steward};
use bellwether_frontends_common::Service;

const INTERVAL: Duration = Duration::from_millis(200);

/// How often the hubs are checked although nothing has changed. That finds a hub which was loading
/// or busy at the last change.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// What the duties of every steward depend on.
#[derive(PartialEq, Eq)]
struct Conditions {
    live_brokers: Vec<BrokerId>,
    dead_brokers: Vec<BrokerId>,
    users_version: u64,
    limits: SessionLimits,
    expiry_max_ms: Option<u64>,
}

pub(super) async fn run(hubs: Arc<Hubs>) {
    let service = &hubs.service;
    let catalog_version = service.catalog.changes();
    let mut last_conditions = Conditions::of(service);
    let mut last_hints = None;
    let mut swept_at = Instant::now();
    let mut logs = Vec::new();
    loop {
        let conditions = Conditions::of(service);
        let concerns_all = conditions != last_conditions;
        let is_pool_full = service.metrics.memory.is_full(Pool::Topics);
        let hints = Some((*catalog_version.borrow(), hubs.ledger.sum(), is_pool_full));
        let is_partitioned = service.check_leaders_reachable(logs.iter().copied()).is_err();
        let may_concern_some = hints != last_hints || is_partitioned;
        if concerns_all || may_concern_some || swept_at.elapsed() >= SWEEP_INTERVAL {
            logs = hubs.discover();
            for hub in hubs.loaded() {
                // A busy hub is asked at a later sweep.
                if !hub.is_applying() && has_new_subscriptions(&hub) {
                    hubs.subscriptions_version.fetch_add(1, Ordering::Relaxed);
                }
                if concerns_all || has_work(&hub, is_pool_full) {
                    hub.activity.wake();
                }
            }
            swept_at = Instant::now();
        }
        last_conditions = conditions;
        last_hints = hints;
        beat::sleep(INTERVAL).await;
    }
}

fn has_new_subscriptions(hub: &Hub) -> bool {
    let added = hub.machine().subscriptions_added();
    hub.subscriptions_seen.swap(added, Ordering::Relaxed) != added
}

fn has_work(hub: &Hub, is_pool_full: bool) -> bool {
    // Waking a busy hub is cheaper than waiting for its state.
    if hub.is_applying() || hub.is_outdated() || !hub.reaches_leader() {
        return true;
    }
    let must_drop_cache = is_pool_full && hub.machine().cached_bytes() > 0;
    must_drop_cache || (steward::leads(hub) && has_duties(hub))
}

fn has_duties(hub: &Hub) -> bool {
    steward::take_missed_duties(hub)
        || steward::lacks_feed(hub)
        || quota::is_due(hub)
        || offline::is_crowded(hub)
        || limits::are_due(hub)
        || lagging::is_allowance_due(hub)
}

impl Conditions {
    fn of(service: &Service) -> Conditions {
        let catalog = &service.catalog;
        Conditions {
            live_brokers: steward::live_brokers(service),
            dead_brokers: steward::dead_brokers(service),
            users_version: catalog.users_version(),
            limits: catalog.broker_config().protocols.sessions,
            expiry_max_ms: offline::expiry_max_ms(service),
        }
    }
}

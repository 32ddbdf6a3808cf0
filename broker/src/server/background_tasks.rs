//! Background tasks that run for the life of the broker: readiness, propagation of the session
//! state, and periodic metric updates.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bellwether_cluster::metadata::session::IncarnationSession;
use bellwether_cluster::metadata::{Catalog, Declarations};
use bellwether_cluster::monitoring::{Health, HealthIssue, Scraper};
use bellwether_cluster::salvage::record_set_aside_files;
use bellwether_journal::disk::Disk;
use bellwether_journal::{JournalMetrics, JournalTuner, SYNC_BUCKETS_US};
use bellwether_protocol::client::{QuotaKind, SetAsideFile};
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_shard::shard::Shards;
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::set_aside;
use bellwether_telemetry::beat;
use bellwether_telemetry::memory::Pool;
use bellwether_telemetry::metrics::Metrics;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

/// How often the journal's counters are copied into the metrics.
const JOURNAL_METRICS_INTERVAL: Duration = Duration::from_secs(1);
/// How often the cluster's queues are counted. Counting 100,000 queues takes milliseconds.
const QUEUE_METRICS_INTERVAL: Duration = Duration::from_secs(5);
/// How often the data directory is searched for set-aside files.
const SET_ASIDE_INTERVAL: Duration = Duration::from_secs(1);
/// The same after a failure, which is logged each time.
const SET_ASIDE_RETRY_DELAY: Duration = Duration::from_secs(15);

/// How often the result of `/readyz/clients` is updated.
const AVOIDANCE_INTERVAL: Duration = Duration::from_millis(200);

/// How often a newly started broker checks whether its replicas are in sync.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long catching up may take before a warning is logged.
const CATCH_UP_WARN_AFTER: Duration = Duration::from_mins(10);

/// Marks the broker ready once its metadata cache is loaded and lists it as live. From then on it
/// can declare, route and redirect; an earlier client would be told that no broker is live.
pub(super) async fn become_ready(
    catalog: Catalog,
    shards: Shards,
    health: Arc<Health>,
    lag_limit: Duration,
    stop: CancellationToken,
) {
    if stop.run_until_cancelled(until_registered(&catalog)).await.is_none() {
        return;
    }
    health.clear(&HealthIssue::Starting);
    tokio::select! {
        () = catch_up(&catalog, &shards, lag_limit) => health.clear(&HealthIssue::CatchingUp),
        () = stop.cancelled() => {}
    }
}

/// Waits until the catalog is complete and lists this broker.
pub(super) async fn until_registered(catalog: &Catalog) {
    let mut changes = catalog.changes();
    let is_listed = || catalog.addresses().iter().any(|known| known.broker == catalog.me());
    while !(is_listed() && catalog.is_complete()) {
        changes.changed().await.expect("the catalog holds the sender");
    }
}

/// Waits until all local replicas have stayed in sync for twice `lag_limit`, since a leader can
/// take `lag_limit` to notice that this broker was down. Until then, stopping another broker could
/// stall confirms or remove the last complete replica.
async fn catch_up(catalog: &Catalog, shards: &Shards, lag_limit: Duration) {
    let began = tokio::time::Instant::now();
    let (mut in_sync_since, mut warned) = (None, false);
    let mut every = tokio::time::interval(CATCH_UP_POLL_INTERVAL);
    loop {
        let now = every.tick().await;
        // Shards end only when the broker stops.
        let Some(unusable) = super::unusable_replicas::list(shards).await else { continue };
        let behind =
            catalog.placements().replicas_out_of_sync(|queue| unusable.contains_key(&queue));
        if !behind.is_empty() {
            in_sync_since = None;
        } else if now - *in_sync_since.get_or_insert(now) >= lag_limit * 2 {
            return;
        }
        if let Some(first) = behind.first()
            && !warned
            && began.elapsed() >= CATCH_UP_WARN_AFTER
        {
            warned = true;
            let command = catalog.queue_command("explain", *first);
            warn!(
                behind = behind.len(),
                waited_s = CATCH_UP_WARN_AFTER.as_secs(),
                "replicas on this broker are still not in sync: do not restart the next broker \
                 until /readyz/copies succeeds. `{command}` shows the cause for one of them"
            );
        }
    }
}

/// Keeps the health's advice to load balancers current, until the future is dropped.
pub(super) async fn update_avoidance(catalog: Catalog, health: Arc<Health>) {
    loop {
        health.set_avoidance(catalog.reason_to_avoid_me());
        beat::sleep(AVOIDANCE_INTERVAL).await;
    }
}

/// Sends the current incarnation and the session's connection state to every shard.
pub(super) async fn broadcast_session_state(
    mut incarnations: watch::Receiver<Option<IncarnationSession>>,
    shards: Shards,
    metrics: Arc<Metrics>,
    health: Arc<Health>,
    stop: CancellationToken,
) {
    let mut last: Option<(BrokerIncarnation, bool)> = None;
    loop {
        let present = incarnations.borrow_and_update().clone();
        let connected = present.as_ref().is_some_and(|incarnation| incarnation.connected);
        metrics.coordinator_connected.set(u64::from(connected));
        let now = present.as_ref().map(|present| present.id);
        if last.is_some_and(|(_, was_connected)| was_connected) && !connected {
            metrics.coordinator_disconnects.increment();
        }
        if now.is_some() && now != last.map(|(incarnation, _)| incarnation) {
            metrics.coordinator_sessions.increment();
        } else if last.is_some_and(|(_, was_connected)| !was_connected) && connected {
            metrics.coordinator_reconnects.increment();
        }
        last = now.map(|incarnation| (incarnation, connected));
        if let Some(incarnation) = &present {
            health.clear(&HealthIssue::NoSession);
            metrics.coordinator_session_timeout.set(incarnation.coordinator.session().timeout);
        }
        for shard in shards.all() {
            shard.send(ShardInput::CoordinatorConnected(connected)).await;
            shard
                .send(ShardInput::Incarnation(present.as_ref().map(|incarnation| incarnation.id)))
                .await;
            let in_touch =
                present.as_ref().is_some_and(|incarnation| incarnation.recently_connected);
            shard.send(ShardInput::CoordinatorReachable(in_touch)).await;
        }
        tokio::select! {
            changed = incarnations.changed() => if changed.is_err() { return },
            () = stop.cancelled() => return,
        }
        if incarnations.borrow().is_none() {
            health.raise(HealthIssue::NoSession);
        }
    }
}

pub(super) async fn admin(
    listener: tokio::net::TcpListener,
    scraper: Arc<Scraper>,
    health: Arc<Health>,
    stop: CancellationToken,
) {
    if let Err(failure) =
        bellwether_cluster::monitoring::serve(listener, scraper, health, stop).await
    {
        error!(%failure, "the admin endpoint failed");
    }
}

/// Periodically copies the journal's counters into the metrics.
pub(super) async fn update_journal_metrics(
    journal: Arc<JournalMetrics>,
    metrics: Arc<Metrics>,
    disk_free_warn: u64,
    stop: CancellationToken,
) {
    let mut every = tokio::time::interval(JOURNAL_METRICS_INTERVAL);
    loop {
        tokio::select! {
            _ = every.tick() => {}
            () = stop.cancelled() => return,
        }
        metrics.journal_segments.set(journal.segments.load(Relaxed));
        metrics.journal_segments_damaged.set(journal.segments_damaged.load(Relaxed));
        metrics.journal_live_bytes.set(journal.live_bytes.load(Relaxed));
        metrics.journal_write_amplification.set(journal.write_amplification());
        update_free_disk(&metrics, journal.disk_free_bytes.load(Relaxed), disk_free_warn);
        for (counter, now) in [
            (&metrics.journal_syncs, &journal.syncs),
            (&metrics.journal_bytes, &journal.bytes_written),
            (&metrics.journal_relocated_bytes, &journal.moved_bytes),
            (&metrics.journal_checkpoint_bytes, &journal.checkpoint_bytes),
            (&metrics.journal_appended_bytes, &journal.appended_bytes),
            (&metrics.scrub_bytes, &journal.scrub_bytes),
            (&metrics.scrub_passes, &journal.scrub_passes),
            (&metrics.damage_found, &journal.damage_found),
        ] {
            counter.add(now.load(Relaxed).saturating_sub(counter.get()));
        }
        let counts = journal.sync_us_buckets.iter().map(|bucket| bucket.load(Relaxed));
        metrics.journal_sync_seconds.replace(
            &SYNC_BUCKETS_US,
            counts,
            journal.sync_us_total.load(Relaxed),
        );
    }
}

/// Frees dead data before the disk or the memory of its index runs short, until the future is
/// dropped. The balancer counts that space as free.
pub(super) async fn reclaim_scarce_space(journal: JournalTuner, metrics: Arc<Metrics>) {
    let memory = &metrics.memory;
    loop {
        beat::sleep(JOURNAL_METRICS_INTERVAL).await;
        journal.reclaim_if_scarce();
        let indexes = memory.held(Pool::Queues).get();
        if memory.limit_of(Pool::Queues).is_some_and(|pool| indexes > pool / 4) {
            journal.reclaim_if_mostly_dead();
        }
    }
}

pub(super) async fn list_set_aside_files(
    disk: Arc<dyn Disk>,
) -> std::io::Result<Vec<SetAsideFile>> {
    let listed = tokio::task::spawn_blocking(move || set_aside::file::list(&*disk)).await;
    listed.map_err(std::io::Error::other)?
}

/// Counts the set-aside files and records them in the coordinator, until the future is dropped. An
/// operator may also delete them by hand.
pub(super) async fn track_set_aside_files(
    disk: Arc<dyn Disk>,
    declarations: Declarations,
    metrics: Arc<Metrics>,
) {
    let catalog = declarations.catalog();
    loop {
        let mut delay = SET_ASIDE_INTERVAL;
        match list_set_aside_files(Arc::clone(&disk)).await {
            Ok(files) => {
                metrics.set_aside_files.set(files.len() as u64);
                metrics.set_aside_offline.set(catalog.offline_set_aside_files().len() as u64);
                if catalog.is_up_to_date()
                    && let Err(error) = record_set_aside_files(&declarations, &files).await
                {
                    warn!(error = %error.message, "cannot record the set-aside files in the coordinator");
                    delay = SET_ASIDE_RETRY_DELAY;
                }
            }
            Err(error) => {
                warn!(%error, "cannot list the set-aside files");
                delay = SET_ASIDE_RETRY_DELAY;
            }
        }
        beat::sleep(delay).await;
    }
}

/// Updates the low-disk state. Below `disk-free-warn` a producer gets new credit only when all its
/// publishes are answered. Below `disk-free-min` the shards refuse publishes. Settles and deletes
/// free space, so they always continue.
fn update_free_disk(metrics: &Metrics, free: u64, warn_below: u64) {
    metrics.disk_free_bytes.set(free);
    // Zero means that the journal has not measured the free space yet.
    let low = free > 0 && free < warn_below;
    if low != (metrics.disk_low.get() > 0) {
        metrics.disk_low.set(u64::from(low));
        match low {
            true => warn!(free, warn_below, "disk space is low: throttling producers"),
            false => info!(free, warn_below, "disk space has recovered"),
        }
    }
}

/// Periodically updates the cluster-wide queue health metrics.
pub(super) async fn update_queue_metrics(
    catalog: Catalog,
    refused_by_quota: impl Fn() -> u64,
    metrics: Arc<Metrics>,
    stop: CancellationToken,
) {
    let mut every = tokio::time::interval(QUEUE_METRICS_INTERVAL);
    loop {
        tokio::select! {
            _ = every.tick() => {}
            () = stop.cancelled() => return,
        }
        let attention = catalog.health_issues(0);
        for (gauge, troubled) in [
            (&metrics.queues_without_leader, attention.without_leader),
            (&metrics.queues_below_min_isr, attention.below_min_isr),
            (&metrics.queues_under_replicated, attention.under_replicated),
            (&metrics.queues_tainted, attention.tainted),
        ] {
            gauge.set(troubled.count);
        }
        metrics.queues_rack_dependent.set(catalog.rack_dependent_queues());
        update_quota_metrics(&catalog, refused_by_quota(), &metrics);
    }
}

/// Updates the quota usage metrics.
fn update_quota_metrics(catalog: &Catalog, refused_by_quota: u64, metrics: &Metrics) {
    for number in catalog.quota_usage() {
        let (used, most) = match number.of {
            QuotaKind::Queues => (&metrics.objects_queues, &metrics.objects_max_queues),
            QuotaKind::DeletedQueues => {
                (&metrics.objects_deleted_queues, &metrics.objects_max_deleted_queues)
            }
            QuotaKind::Exchanges => (&metrics.objects_exchanges, &metrics.objects_max_exchanges),
            QuotaKind::Bindings => (&metrics.objects_bindings, &metrics.objects_max_bindings),
            // A per-queue quota has no cluster-wide gauge.
            QuotaKind::BindingsOfQueue | QuotaKind::Other(_) => continue,
        };
        if number.of == QuotaKind::Queues {
            metrics.queues.set(number.used);
        }
        used.set(number.used);
        most.set(number.most);
    }
    let refused = refused_by_quota;
    metrics.objects_refused.add(refused.saturating_sub(metrics.objects_refused.get()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filling_disk_slows_producers_before_it_refuses_them() {
        let metrics = Metrics::default();
        update_free_disk(&metrics, 0, 100);
        assert_eq!(metrics.disk_low.get(), 0, "the disk has not been checked yet");
        update_free_disk(&metrics, 99, 100);
        assert_eq!((metrics.disk_low.get(), metrics.disk_free_bytes.get()), (1, 99));
        update_free_disk(&metrics, 100, 100);
        assert_eq!(metrics.disk_low.get(), 0);
    }
}

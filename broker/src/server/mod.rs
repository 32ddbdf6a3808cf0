//! The broker server: starts every component, wires them together and shuts them down.

mod announce;
mod background_tasks;
mod client_ports;
mod clock_watch;
mod degraded;
pub(crate) mod disk_stall;
#[cfg(test)]
pub(crate) mod format_compatibility;
pub(crate) mod initialize;
mod joining;
pub(crate) mod liveness;
mod recovery;
mod relay;
mod reload;
mod shutdown;
pub(crate) mod standalone;
mod statistics;
mod unusable_replicas;

use std::sync::Arc;
use std::time::Instant;

use background_tasks::{
    admin, become_ready, broadcast_session_state, update_journal_metrics, update_queue_metrics,
};
use bellwether_cluster::config::reload::LiveConfig;
use bellwether_cluster::config::{BrokerConfig, Listeners};
use bellwether_cluster::dead_letter;
use bellwether_cluster::listener::fd_limit;
use bellwether_cluster::membership::controller;
use bellwether_cluster::membership::session;
use bellwether_cluster::membership::session::{
    CopyCheck, LossGuard, RegisterError, Registration, SessionError, Timed,
};
use bellwether_cluster::metadata::copy::{Counted, reader, saver};
use bellwether_cluster::metadata::{CatalogConfig, Declarations};
use bellwether_cluster::monitoring::{Health, HealthIssue, Scraper};
use bellwether_cluster::peers::{self, Peers, PeersConfig};
use bellwether_cluster::relay::Relay;
use bellwether_cluster::salvage::Salvager;
use bellwether_cluster::stats::{self, Statistics};
use bellwether_coordinator::coordinator::Connector;
use bellwether_coordinator::records::{BrokerRecord, FEATURE_LEVEL, UnknownFields};
use bellwether_frontends::amqp;
use bellwether_frontends::common;
use bellwether_frontends::gateway::{self, Gateway};
use bellwether_frontends::links::{self, Supervisor};
use bellwether_frontends::native::Service;
use bellwether_frontends::topics::Topics;
use bellwether_frontends::topics::operator::TopicOperator;
use bellwether_journal::{Journal, JournalConfig, JournalThread, NewerFormat, OpenError};
use bellwether_protocol::ids::{BrokerLife, Incarnation, Member, QueueId};
use bellwether_queue::CHECKPOINT_VERSION;
use bellwether_shard::cluster_time::ClusterTime;
use bellwether_shard::shard::input::Leases;
use bellwether_shard::shard::ports::SystemClockAndIds;
use bellwether_shard::shard::{Environment, IoHandles, Shards};
use bellwether_shard::telemetry::memory;
use bellwether_shard::telemetry::memory::PoolLimits;
use bellwether_shard::telemetry::metrics::Metrics;
use bellwether_shard::telemetry::traces::{ExportError, Exporter, Traces};
use initialize::{Hooks, serve_when_ready};
use reload::ReloadTargets;
use shutdown::{drain, save_copy, shut_down};
use standalone::{Coordination, StandaloneError};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

/// Why a broker could not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    #[error(transparent)]
    Store(#[from] OpenError),
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    Traces(#[from] ExportError),
    #[error(transparent)]
    Standalone(#[from] StandaloneError),
    #[error("{0}")]
    Initialize(String),
    #[error("{what}: {error}")]
    Io { what: &'static str, error: std::io::Error },
    #[error("a broker task failed: {0}. Please report this bug")]
    Defect(String),
}

impl BrokerError {
    /// Whether the broker stopped only in order to start again, as a new process.
    #[must_use]
    pub fn asks_for_restart(&self) -> bool {
        use RegisterError::{LeftOut, Restart};
        matches!(self, BrokerError::Session(SessionError::Register(Restart | LeftOut)))
    }
}

/// Runs a broker until `shutdown`, then hands over its queues and stops. `metadata_secret` encrypts
/// the password verifiers in its metadata copy.
///
/// # Errors
/// [`BrokerError`] if the broker cannot start or cannot register a new incarnation.
#[inline(never)]
pub fn run(
    live: LiveConfig,
    coordination: Coordination,
    metadata_secret: Option<String>,
    listeners: Listeners,
    hooks: Hooks,
    health: Arc<Health>,
    shutdown: CancellationToken,
) -> futures::future::LocalBoxFuture<'static, Result<(), BrokerError>> {
    // The compiler generates an async function's code in the crate that polls it. Boxing the future
    // keeps the broker's tasks in this crate, where they are optimised fully and compiled once.
    Box::pin(serve(live, coordination, metadata_secret, listeners, hooks, health, shutdown))
}

async fn serve(
    live: LiveConfig,
    coordination: Coordination,
    metadata_secret: Option<String>,
    listeners: Listeners,
    hooks: Hooks,
    health: Arc<Health>,
    shutdown: CancellationToken,
) -> Result<(), BrokerError> {
    let started = Instant::now();
    let mut config = BrokerConfig::clone(&live.config.borrow());
    config.limits.connections_max = fd_limit::fit_connections(config.limits.connections_max);
    let config = config;
    let bound = statistics::listeners(&listeners);
    let metrics = Arc::new(Metrics::default());
    set_memory_limits(&config, &metrics);
    metrics.coordinator_open.set(u64::from(config.coordinator_open));
    let scraper = Arc::new(Scraper::new(metrics.clone(), &config.telemetry));
    if hooks.initialize.is_some() {
        health.raise(HealthIssue::Importing);
    }
    let tracker = TaskTracker::new();
    let stop = CancellationToken::new();
    if let Some(listener) = listeners.admin {
        // Serve probes and metrics from the start, because recovery can take a long time.
        tracker.spawn(admin(listener, scraper.clone(), health.clone(), stop.clone()));
    }
    let (journal, recovered) = open_journal(&config).await?;
    check_checkpoints(&recovered)?;
    let (mut journal, mut recovered, bridges) =
        recovery::check(journal, recovered, config.standalone).await?;
    let dir = journal.data_dir();
    let local_queues: Vec<QueueId> = recovered.iter().map(|log| log.queue).collect();
    let copy = joining::open_copy(&journal, metadata_secret).await?;
    let opening = coordination.open(&config, (&journal, &recovered[..]), &copy);
    let (connector, mut store_failure) = opening.await?;
    let connector: Arc<dyn Connector> = Arc::new(Timed::new(connector, metrics.clone()));
    let connector: Arc<dyn Connector> = Arc::new(Counted { inner: connector, copy: copy.clone() });
    let logs = (&journal, &mut recovered[..]);
    let (coordinator, cluster) = tokio::select! {
        begun = joining::join(&config, &connector, logs, copy.clone(), health.clone()) => begun?,
        error = &mut store_failure => return Err(error.into()),
        never = joining::keep_beating(&live.liveness) => match never {},
        () = shutdown.cancelled() => return Ok(()),
    };
    dir.claim(cluster)?;
    recovery::bridge_sole_members(&*coordinator, &mut journal, &mut recovered, bridges).await;
    standalone::finish_move(&config, &journal)?;
    let sources = memory::Sources { metrics: metrics.clone(), journal: journal.metrics() };
    tracker.spawn(memory::watch(sources, stop.clone()));
    let disk_free_warn = config.limits.bounds.disk_free_warn;
    tracker.spawn(update_journal_metrics(
        journal.metrics(),
        metrics.clone(),
        disk_free_warn,
        stop.clone(),
    ));
    let store = dir.id();
    info!(
        broker = config.id.0, %cluster, %store, queues = recovered.len(), took_ms = started.elapsed().as_millis() as u64,
        "the journal is open"
    );

    let (shards, mailboxes) = Shards::new(config.shards);
    let wakes: Vec<Arc<Notify>> = (0..shards.count()).map(|_| Arc::new(Notify::new())).collect();
    scraper.attach(shards.clone());
    let leases = Arc::new(Leases::new(metrics.clone()));
    let (lives_sender, incarnations) = watch::channel(None);
    let (coming_sender, coming) = watch::channel(None);

    let cluster_time: Arc<ClusterTime> = Arc::default();
    let peer_tls = listeners.tls.peer().is_some();
    let probes = Arc::new(peers::Probes::new(cluster_time.clone()));
    let peers = Peers::start(
        PeersConfig {
            cluster,
            store,
            lease_grant: config.timing.lease,
            tls: listeners.tls.peer(),
            allow_plaintext: listeners.tls.accepts_plain_peers(),
            outbox_bytes_max: usize::try_from(config.limits.peer_window_bytes)
                .unwrap_or(usize::MAX),
            snapshot_bytes_per_second: config.storage.snapshot_bytes_per_second,
            idle_timeout: peers::idle_timeout(config.timing.session_timeout),
        },
        listeners.peer,
        incarnations.clone(),
        coming,
        Arc::new(shards.clone()),
        leases.clone(),
        metrics.clone(),
        probes.clone(),
        journal.metrics(),
        &tracker,
        stop.clone(),
    );
    let traces = start_traces(&config, &metrics, &tracker, &stop)?;
    tracker.spawn(bellwether_cluster::config::tls::watch_certificates(
        listeners.tls.clone(),
        metrics.clone(),
        stop.clone(),
    ));
    let (declarations, watcher) = Declarations::new(
        CatalogConfig { me: config.id, store, cluster, local_queues, copy: Some(copy.clone()) },
        live.config.clone(),
        incarnations.clone(),
        Arc::new(shards.clone()),
        peers.clone(),
        stop.clone(),
    );
    tracker.spawn(watcher);
    let reading = reader::run(copy.clone(), incarnations.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(reading));
    let saving = saver::run(copy.clone(), Arc::new(shards.clone()));
    tracker.spawn(stop.clone().run_until_cancelled_owned(saving));
    let catalog = declarations.catalog().clone();
    let clock_watch = clock_watch::watch(cluster_time.clone(), catalog.clone(), metrics.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(clock_watch));

    let gate = Arc::new(shards.clone());
    let dead_letters = dead_letter::DeadLetterRouter::start(
        catalog.clone(),
        gate,
        peers.clone(),
        &tracker,
        stop.clone(),
    );
    let dialer = relay::Dialer::new(config.id, peers.clone());
    let relay = Relay::new(catalog.clone(), dialer.clone(), metrics.clone(), stop.clone());
    let relays = Arc::new(relay::ShardRelay {
        relay: relay.clone(),
        shards: Arc::new(shards.clone()),
        runtime: tokio::runtime::Handle::current(),
        stop: stop.clone(),
    });
    let environment = Arc::new(Environment {
        member: Member { broker: config.id, store },
        timing: timing(&config),
        started,
        clock_and_ids: Arc::new(SystemClockAndIds),
        cluster_time: cluster_time.clone(),
        peers: peers.clone(),
        dead_letters,
        relays,
        leases,
        metrics: metrics.clone(),
        traces: traces.clone(),
        health: health.clone(),
    });
    let runtime = tokio::runtime::Handle::current();
    let keeper = Arc::new(declarations.clone());
    let means = Arc::new(IoHandles::new(keeper, runtime, metrics.clone(), peers.pacer()));
    let (disk_status, disk_status_rx) = watch::channel(announce::Condition::default());
    let monitor = degraded::Monitor {
        config: live.config.clone(),
        journal: journal.metrics(),
        probes,
        cluster_time: cluster_time.clone(),
        metrics: metrics.clone(),
        condition: disk_status.clone(),
    };
    tracker.spawn(stop.clone().run_until_cancelled_owned(monitor.run()));
    let reporting = unusable_replicas::report(shards.clone(), catalog.clone(), disk_status.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(reporting));
    let watched = disk_stall::StallContext {
        journal: journal.metrics(),
        shards: shards.clone(),
        metrics: metrics.clone(),
        health: health.clone(),
        disk_status,
    };
    tracker.spawn(announce::announce(disk_status_rx, incarnations.clone(), stop.clone()));
    tracker.spawn(disk_stall::watch(watched, config.timing.session_timeout, stop.clone()));
    let disk = journal.disk();
    let (logs, thread) = start_journal(journal, &shards, &wakes)?;
    mailboxes.start(logs, recovered, &wakes, &shards, &environment, &means, &tracker, &stop);
    tracker.spawn(become_ready(
        catalog.clone(),
        shards.clone(),
        health.clone(),
        config.timing.lag_limit,
        stop.clone(),
    ));
    let counted = declarations.clone();
    let refused = move || counted.refused_by_quota();
    tracker.spawn(update_queue_metrics(catalog.clone(), refused, metrics.clone(), stop.clone()));
    tracker.spawn(broadcast_session_state(
        incarnations.clone(),
        shards.clone(),
        metrics.clone(),
        health.clone(),
        stop.clone(),
    ));

    let registrant = Registration { record: record(&config, store, peer_tls), cluster };
    let cache = catalog.clone();
    let session_task = tokio::spawn(session::run_incarnations(
        connector,
        registrant,
        LossGuard::new(config.id, health.clone(), move || cache.known_queues())
            .with_copy(CopyCheck { copy: copy.clone(), starting: None }),
        coordinator,
        lives_sender,
        coming_sender,
        stop.clone(),
    ));
    let tuned =
        ReloadTargets { journal: thread.tuner(), shards: shards.clone(), peers: peers.clone() };
    tracker.spawn(liveness::monitor(shards.clone(), live.liveness, health.clone(), stop.clone()));
    tracker.spawn(reload::apply_reloads(live.config.clone(), tuned, stop.clone()));
    tracker.spawn(reload::watch_cluster_settings(
        incarnations.clone(),
        live.settings.clone(),
        stop.clone(),
    ));
    tracker.spawn(controller::run(
        live.config.clone(),
        declarations.clone(),
        metrics.clone(),
        incarnations.clone(),
        stop.clone(),
    ));
    let supervisor = Arc::new(Supervisor::default());
    let sources = stats::Sources {
        links: supervisor.clone(),
        catalog: catalog.clone(),
        shards: Arc::new(shards.clone()),
        registry: Arc::new(statistics::registry(&config)),
        metrics: metrics.clone(),
        health: health.clone(),
        config: live.config.clone(),
        listeners: bound,
        started,
    };
    let statistics = Statistics::new(sources, relay.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(statistics.clone().keep_history()));
    let parts = common::Parts {
        cluster_time,
        registry: statistics.registry().clone(),
        declarations: declarations.clone(),
        shards: Arc::new(shards.clone()),
        peers: peers.clone(),
        relay: relay.clone(),
        metrics: metrics.clone(),
        incarnations: incarnations.clone(),
    };
    let (sessions, connected) = (common::Service::new(parts, stop.child_token()), peers.clone());
    let (dialed, session_timeout) = (peers.clone(), config.timing.session_timeout);
    let partitioned = move || dialed.partitioned(session_timeout);
    tracker
        .spawn(sessions.clone().watch_isolation(move || connected.has_connections(), partitioned));
    let topics = Topics::start(sessions.clone(), stop.clone());
    let operator = TopicOperator::new(topics.clone());
    let sampling = operator.clone().keep_sampling(metrics.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(sampling));
    let salvager =
        Salvager::new(declarations.clone(), Arc::new(shards.clone()), relay.clone(), disk);
    let service = Service::new(
        declarations,
        Arc::new(shards.clone()),
        peers,
        metrics,
        config.limits.clone(),
        &config.timing,
    )
    .with_settings(live.settings.clone())
    .with_traces(traces)
    .with_statistics(statistics)
    .with_topics(operator)
    .with_salvager(salvager)
    .with_relay(relay)
    .with_tls(listeners.tls.client(), listeners.tls.accepts_plain_clients())
    .with_guest(config.amqp.guest)
    .with_login(config.login_required)
    .with_providers(config.providers.clone());
    let _relay_service = dialer.serve(service.clone(), &tracker, &stop);
    let admission = service.new_admission();
    let gate = client_ports::gate(&service, &admission, &live.config);
    let port = amqp::listener::InternalPort::new(gate, sessions.clone(), stop.clone());
    let context = links::Context::new(service.declarations.clone(), service.metrics.clone(), port);
    tracker.spawn(stop.clone().run_until_cancelled_owned(supervisor.clone().run(context)));
    let initializing =
        initialize::run(hooks.initialize, service.clone(), config.standalone, &health);
    let awaited = config.standalone.then(|| health.clone());
    if !listeners.http.is_empty() {
        let gateway = Gateway {
            catalog: service.catalog.clone(),
            login: service.login.clone(),
            dialer: dialer.clone(),
            metrics: service.metrics.clone(),
            admission: admission.clone(),
            admits_guest: config.amqp.guest,
            config: live.config.clone(),
        };
        let (http, transport) = ((hooks.start_http)(gateway.clone()), service.transport());
        let server = gateway::serve(listeners.http, transport, gateway, http, stop.clone());
        tracker.spawn(serve_when_ready(awaited.clone(), stop.clone(), server));
    }
    let server = client_ports::serve(
        client_ports::Ports {
            native: listeners.client,
            amqp: listeners.amqp,
            others: listeners.protocols,
        },
        service,
        admission,
        sessions.clone(),
        topics.clone(),
        live.config.clone(),
        stop.clone(),
    );
    let serving = tracker.spawn(serve_when_ready(awaited, stop.clone(), server));

    let mut session_task = session_task;
    let (ended, outcome) = tokio::select! {
        () = shutdown.cancelled() => (None, Ok(())),
        ended = &mut session_task => (Some(ended), Ok(())),
        Err(error) = initializing => (None, Err(error)),
        error = store_failure => (None, Err(error.into())),
    };
    if ended.is_none() {
        health.raise(HealthIssue::Stopping);
        let timeout = live.config.borrow().timing.drain_timeout;
        tokio::join!(drain(&shards, timeout), supervisor.close(timeout));
    }
    sessions.close_connections().await;
    let last_life = incarnations.borrow().clone();
    stop.cancel();
    shut_down(last_life, serving, &tracker, thread).await;
    save_copy(&copy).await;
    outcome?;
    let ended = match ended {
        Some(ended) => ended,
        None => session_task.await,
    };
    ended.map_err(|error| BrokerError::Defect(error.to_string()))?.map_err(BrokerError::from)
}

/// Refuses to start if a checkpoint has a newer format. Treating it as corruption would make a
/// downgraded broker discard its replicas, and downgrading every broker would lose the data (G1).
fn check_checkpoints(recovered: &[bellwether_journal::RecoveredLog]) -> Result<(), NewerFormat> {
    for log in recovered {
        let checkpoint = log.checkpoint.as_ref();
        let found = checkpoint.and_then(|kept| bellwether_queue::checkpoint_version(&kept.state));
        if let Some(found) = found.filter(|found| *found > CHECKPOINT_VERSION) {
            let what = format!("the checkpoint of queue {}", log.queue);
            return Err(NewerFormat {
                what,
                found: found.into(),
                known: CHECKPOINT_VERSION.into(),
            });
        }
    }
    Ok(())
}

/// Starts the span exporter, if a collector is configured.
fn start_traces(
    config: &BrokerConfig,
    metrics: &Arc<Metrics>,
    tracker: &TaskTracker,
    stop: &CancellationToken,
) -> Result<Option<Traces>, BrokerError> {
    let Some(endpoint) = &config.telemetry.otlp_endpoint else { return Ok(None) };
    let exporter = Exporter::new(endpoint, config.id.0)?;
    let (traces, spans) = Traces::new(config.telemetry.trace_sample, metrics.clone());
    tracker.spawn(exporter.run(traces.clone(), spans, stop.clone()));
    Ok(Some(traces))
}

/// Divides the memory limit among the pools and logs the result.
fn set_memory_limits(config: &BrokerConfig, metrics: &Metrics) {
    let (limit, source) = config.limits.bounds.memory_limit_in_force();
    let limits = pool_limits(config);
    info!(limit, source, cache = limits.of(memory::Pool::Cache), "memory limit set");
    metrics.memory.set_limits(limits);
}

fn pool_limits(config: &BrokerConfig) -> PoolLimits {
    let (limit, _) = config.limits.bounds.memory_limit_in_force();
    let publishes = config.limits.publish_bytes_in_flight_max;
    PoolLimits::split(limit, config.storage.cache_bytes, publishes)
}

async fn open_journal(
    config: &BrokerConfig,
) -> Result<(Journal, Vec<bellwether_journal::RecoveredLog>), BrokerError> {
    standalone::record_mode(config)?;
    let mut journal = JournalConfig::new(&config.data);
    journal.segment_bytes = config.storage.segment_bytes;
    journal.dead_bytes_max = config.storage.dead_bytes_max;
    journal.prepare_bytes = config.storage.prepare_bytes;
    journal.cache_bytes = pool_limits(config).of(memory::Pool::Cache);
    journal.scrub_bytes_per_second = config.storage.scrub_bytes_per_second;
    journal.disk_low_bytes = config.storage.disk_free_min;
    journal.disk_warn_bytes = config.limits.bounds.disk_free_warn;
    journal.waiting_bytes_max = journal.waiting_bytes_max.min(config.storage.segment_bytes / 2);
    let (id, is_standalone) = (config.id, config.standalone);
    let open = move || {
        let is_restored = is_standalone && standalone::restore::identity(&journal.dir)?;
        let opened = Journal::open(journal, id)?;
        let damage_found = &opened.0.metrics().damage_found;
        damage_found.fetch_add(is_restored.into(), std::sync::atomic::Ordering::Relaxed);
        Ok(opened)
    };
    tokio::task::spawn_blocking(open)
        .await
        .map_err(|error| BrokerError::Defect(error.to_string()))?
        .map_err(|error| match error {
            OpenError::Damaged { what, .. } if config.standalone => {
                StandaloneError::damaged(what).into()
            }
            OpenError::SyncFailed { what, .. } if config.standalone => {
                StandaloneError::Untrusted(format!("a sync failed ({what})")).into()
            }
            error => error.into(),
        })
}

fn start_journal(
    journal: Journal,
    shards: &Shards,
    wakes: &[Arc<Notify>],
) -> Result<(Vec<bellwether_journal::Logs>, JournalThread), BrokerError> {
    let wakes = wakes.to_vec();
    let owners = shards.clone();
    journal
        .start(
            shards.count(),
            move |queue| owners.index_of(queue),
            move |shard| wakes[shard].notify_one(),
        )
        .map_err(|error| BrokerError::Io { what: "the journal thread cannot be started", error })
}

fn timing(config: &BrokerConfig) -> bellwether_replication::Timing {
    bellwether_replication::Timing {
        lag_limit: config.timing.lag_limit,
        lease_grant: config.timing.lease,
        rebalance_delay: config.timing.leader_settle,
        replace_after: config.timing.replace_after,
        ..bellwether_replication::Timing::default()
    }
}

fn record(
    config: &BrokerConfig,
    store: bellwether_protocol::ids::StoreId,
    peer_tls: bool,
) -> BrokerRecord {
    BrokerRecord {
        incarnation: BrokerLife { broker: config.id, incarnation: Incarnation(0) },
        store,
        client_address: config.addresses.client.clone(),
        peer_address: config.addresses.peer.clone(),
        host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        rack: config.rack.clone(),
        peer_tls,
        disk_stalls: false,
        disk_full: false,
        slow: None,
        clock_skew_ms: None,
        clock_disputed: false,
        open_ports: config.open_ports.clone(),
        unusable_replicas: Default::default(),
        feature_level: FEATURE_LEVEL,
        unknown: UnknownFields::new(),
    }
}

#[cfg(test)]
mod tests {
    use bellwether_journal::{Checkpoint, LogCondition, RecoveredLog};
    use bellwether_protocol::ids::{Offset, QueueId, StoreId};
    use bellwether_queue::Queue;

    use super::*;

    fn recovered(state: Vec<u8>) -> RecoveredLog {
        let (at, high_watermark) = (Offset(0), Offset(0));
        RecoveredLog {
            queue: QueueId(uuid::Uuid::from_u128(7)),
            store: StoreId(uuid::Uuid::from_u128(1)),
            checkpoint: Some(Checkpoint { at, high_watermark, state: state.into() }),
            start: at,
            end: at,
            synced_end: None,
            condition: LogCondition::Ok,
        }
    }

    /// After a downgrade, every broker finds checkpoints that it cannot read. If they treated those
    /// as corruption, all would discard their replicas.
    #[test]
    fn newer_checkpoint_stops_the_broker_and_is_not_treated_as_corruption() {
        let state = Queue::new().checkpoint();
        check_checkpoints(&[recovered(state.clone())]).unwrap();
        let mut later = state;
        later[0] = CHECKPOINT_VERSION + 1;
        let error = check_checkpoints(&[recovered(later)]).unwrap_err().to_string();
        let both = [
            format!("in format {}", CHECKPOINT_VERSION + 1),
            format!("up to {CHECKPOINT_VERSION}"),
        ];
        assert!(both.iter().all(|part| error.contains(part)), "{error}");
        assert!(error.contains("checkpoint of queue"), "{error}");
    }
}

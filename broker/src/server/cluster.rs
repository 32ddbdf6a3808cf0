//! The second step of the start: the services that connect this broker to the others, which are the
//! peer connections, the metadata cache and the relay.

use std::sync::Arc;
use std::time::Instant;

use bellwether_cluster::balancer::Balancer;
use bellwether_cluster::config::tls::watch_certificates;
use bellwether_cluster::config::{BrokerConfig, Listeners};
use bellwether_cluster::metadata::copy::{reader, saver};
use bellwether_cluster::metadata::session::IncarnationSession;
use bellwether_cluster::metadata::{Catalog, CatalogConfig, Declarations};
use bellwether_cluster::peers::{self, Peers, PeersConfig, Probes};
use bellwether_cluster::relay::Relay;
use bellwether_journal::{Journal, RecoveredLog};
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_shard::cluster_time::ClusterTime;
use bellwether_shard::retry_floors::{REPORT_INTERVAL, RetryFloors};
use bellwether_shard::shard::Shards;
use bellwether_shard::shard::input::Leases;
use bellwether_telemetry::memory::Pool;
use bellwether_telemetry::traces::{Exporter, Traces};
use tokio::sync::watch;

use super::process::{Process, pool_limits};
use super::relay::Dialer;
use super::storage::Joined;
use super::{BrokerError, clock_watch};

/// The services that the shards and the frontends use.
pub(super) struct Cluster {
    pub shards: Shards,
    pub incarnations: watch::Receiver<Option<IncarnationSession>>,
    pub leases: Arc<Leases>,
    pub time: Arc<ClusterTime>,
    pub retry_floors: Arc<RetryFloors>,
    pub probes: Arc<Probes>,
    pub peers: Arc<Peers>,
    pub has_peer_tls: bool,
    pub declarations: Declarations,
    pub dialer: Arc<Dialer>,
    pub relay: Relay,
    pub balancer: Arc<Balancer>,
    pub traces: Option<Traces>,
}

/// The replicas on this broker, before the shards run.
pub(super) struct LocalReplicas<'a> {
    pub shards: Shards,
    pub journal: &'a Journal,
    pub recovered: &'a [RecoveredLog],
}

/// The channels on which the session task publishes this broker's incarnations.
pub(super) struct IncarnationSenders {
    pub registered: watch::Sender<Option<IncarnationSession>>,
    pub starting: watch::Sender<Option<BrokerIncarnation>>,
}

impl Cluster {
    pub fn catalog(&self) -> Catalog {
        self.declarations.catalog().clone()
    }
}

pub(super) fn start(
    process: &Process,
    joined: &Joined,
    local: LocalReplicas<'_>,
    listeners: &mut Listeners,
) -> Result<(Cluster, IncarnationSenders), BrokerError> {
    let Process { config, metrics, tracker, stop, .. } = process;
    process.scraper.attach(local.shards.clone());
    let leases = Arc::new(Leases::new(metrics.clone()));
    let (registered, incarnations) = watch::channel(None);
    let (starting, starting_receiver) = watch::channel(None);
    let time: Arc<ClusterTime> = Arc::default();
    let retry_floors: Arc<RetryFloors> = Arc::default();
    let probes = Arc::new(Probes::new(time.clone(), retry_floors.clone()));
    let peers = Peers::start(
        peers_config(config, joined, listeners),
        listeners.peer.take(),
        incarnations.clone(),
        starting_receiver,
        Arc::new(local.shards.clone()),
        leases.clone(),
        metrics.clone(),
        probes.clone(),
        local.journal.metrics(),
        tracker,
        stop.clone(),
    );
    let traces = start_traces(process)?;
    tracker.spawn(watch_certificates(listeners.tls.clone(), metrics.clone(), stop.clone()));

    let declarations = start_metadata(process, joined, &local, &incarnations, &peers);
    let catalog = declarations.catalog().clone();
    process.scraper.attach_catalog(catalog.clone());
    process.spawn_until_stop(clock_watch::watch(time.clone(), catalog.clone(), metrics.clone()));
    process.spawn_until_stop(advance_retry_floors(retry_floors.clone(), catalog.clone()));
    process.spawn_until_stop(declarations.clone().keep_sharing_routing_setting());
    let dialer = Dialer::new(config.id, peers.clone(), config.timing.session_timeout);
    let relay = Relay::new(catalog.clone(), dialer.clone(), metrics.clone(), stop.clone());
    if !config.standalone {
        let (contact, health) = (joined.contact.clone(), process.health.clone());
        let tracking = relay.clone().track_freshness(catalog, probes.clone(), contact, health);
        process.spawn_until_stop(tracking);
        process.spawn_until_stop(relay.clone().watch_for_stalls());
    }
    let balancer = Balancer::new(
        declarations.clone(),
        Arc::new(local.shards.clone()),
        relay.clone(),
        metrics.clone(),
        process.live.config.clone(),
    );
    let cluster = Cluster {
        shards: local.shards,
        incarnations,
        leases,
        time,
        retry_floors,
        probes,
        peers,
        has_peer_tls: listeners.tls.peer().is_some(),
        declarations,
        dialer,
        relay,
        balancer,
        traces,
    };
    Ok((cluster, IncarnationSenders { registered, starting }))
}

async fn advance_retry_floors(floors: Arc<RetryFloors>, catalog: Catalog) {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        floors.advance(Instant::now(), catalog.retry_floor_peers().as_deref());
    }
}

fn peers_config(config: &BrokerConfig, joined: &Joined, listeners: &Listeners) -> PeersConfig {
    PeersConfig {
        cluster: joined.cluster,
        store: joined.store,
        lease_grant: config.timing.lease,
        tls: listeners.tls.peer(),
        allow_plaintext: listeners.tls.accepts_plain_peers(),
        outbox_bytes_max: usize::try_from(config.limits.peer_window_bytes).unwrap_or(usize::MAX),
        journal_bytes_max: pool_limits(config).of(Pool::Journal),
        snapshot_bytes_per_second: config.storage.snapshot_bytes_per_second,
        idle_timeout: peers::idle_timeout(config.timing.session_timeout),
    }
}

/// Starts the span exporter, if a collector is configured.
fn start_traces(process: &Process) -> Result<Option<Traces>, BrokerError> {
    let telemetry = &process.config.telemetry;
    let Some(endpoint) = &telemetry.otlp_endpoint else { return Ok(None) };
    let exporter = Exporter::new(endpoint, process.config.id.0)?;
    let (traces, spans) = Traces::new(telemetry.trace_sample, process.metrics.clone());
    process.tracker.spawn(exporter.run(traces.clone(), spans, process.stop.clone()));
    Ok(Some(traces))
}

/// Starts the metadata cache, and the tasks that keep the metadata copy on disk current.
fn start_metadata(
    process: &Process,
    joined: &Joined,
    local: &LocalReplicas<'_>,
    incarnations: &watch::Receiver<Option<IncarnationSession>>,
    peers: &Arc<Peers>,
) -> Declarations {
    let catalog_config = CatalogConfig {
        me: process.config.id,
        store: joined.store,
        cluster: joined.cluster,
        local_queues: local.recovered.iter().map(|log| log.queue).collect(),
        copy: Some(joined.copy.clone()),
    };
    let (declarations, watcher) = Declarations::new(
        catalog_config,
        process.live.config.clone(),
        incarnations.clone(),
        Arc::new(local.shards.clone()),
        peers.clone(),
        process.stop.clone(),
    );
    process.tracker.spawn(watcher);
    process.spawn_until_stop(reader::run(joined.copy.clone(), incarnations.clone()));
    process.spawn_until_stop(saver::run(joined.copy.clone(), Arc::new(local.shards.clone())));
    declarations
}

//! The fourth step of the start: registers the broker, and starts the tasks that follow the
//! cluster's settings, control its placement and count its queues.

use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::membership::session::{
    CopyCheck, LossGuard, Registration, SessionError, run_incarnations,
};
use bellwether_coordinator::records::{BrokerRecord, FEATURE_LEVEL, UnknownFields};
use bellwether_protocol::ids::{BrokerIncarnation, Incarnation, StoreId};
use tokio::task::JoinHandle;

use super::background_tasks::update_queue_metrics;
use super::cluster::{Cluster, IncarnationSenders};
use super::process::Process;
use super::reload;
use super::storage::Joined;

/// Returns the session task, which ends at the stop or when no new incarnation can register.
pub(super) fn start(
    process: &Process,
    cluster: &Cluster,
    joined: Joined,
    senders: IncarnationSenders,
) -> JoinHandle<Result<(), SessionError>> {
    let Process { config, live, metrics, tracker, stop, .. } = process;
    let record = record(config, joined.store, cluster.has_peer_tls);
    let catalog = cluster.catalog();
    let guard = LossGuard::new(config.id, process.health.clone(), move || catalog.known_queues())
        .with_copy(CopyCheck { copy: joined.copy, starting: None });
    let session_task = tokio::spawn(run_incarnations(
        joined.connector,
        Registration { record, cluster: joined.cluster },
        guard,
        joined.coordinator,
        senders.registered,
        senders.starting,
        stop.clone(),
    ));

    tracker.spawn(reload::watch_cluster_settings(
        cluster.incarnations.clone(),
        live.settings.clone(),
        stop.clone(),
    ));
    process.spawn_until_stop(cluster.balancer.clone().run_controller(cluster.incarnations.clone()));
    let declarations = cluster.declarations.clone();
    let refused = move || declarations.refused_by_quota();
    tracker.spawn(update_queue_metrics(cluster.catalog(), refused, metrics.clone(), stop.clone()));
    session_task
}

fn record(config: &BrokerConfig, store: StoreId, peer_tls: bool) -> BrokerRecord {
    BrokerRecord {
        incarnation: BrokerIncarnation { broker: config.id, incarnation: Incarnation(0) },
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
        has_rack_floor: config.replication.min_racks > 1,
        open_ports: config.open_ports.clone(),
        stream_addresses: config.stream_addresses.clone(),
        import_problems: Vec::new(),
        unusable_replicas: Default::default(),
        feature_level: FEATURE_LEVEL,
        unknown: UnknownFields::new(),
    }
}

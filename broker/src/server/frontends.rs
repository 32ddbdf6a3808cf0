//! The last step of the start: the services behind every client protocol, links and the HTTP API.

use std::sync::Arc;

use bellwether_cluster::config::tls::Tls;
use bellwether_cluster::config::{HttpListener, Listeners};
use bellwether_cluster::listener::admission::Admission;
use bellwether_cluster::salvage::Salvager;
use bellwether_cluster::stats::{self, Statistics};
use bellwether_coordinator::coordinator::Connector;
use bellwether_frontends_amqp::listener::InternalPort;
use bellwether_frontends_common as common;
use bellwether_frontends_gateway::{self as gateway, Gateway, StartHttp};
use bellwether_frontends_links::{self as links, Supervisor};
use bellwether_frontends_native as native;
use bellwether_frontends_topics::Topics;
use bellwether_frontends_topics::operator::TopicOperator;
use bellwether_journal::disk::Disk;
use tokio::task::JoinHandle;

use super::client_ports::{self, Ports};
use super::cluster::Cluster;
use super::initialize::serve_when_ready;
use super::process::Process;
use super::statistics;

pub(super) struct Frontends {
    pub native: native::Service,
    /// The service behind AMQP, MQTT and STOMP connections.
    pub sessions: Arc<common::Service>,
    pub links: Arc<Supervisor>,
    /// The task that accepts clients.
    pub serving: JoinHandle<()>,
    /// Relay connections are served for as long as this is held.
    _relay_service: Arc<native::Service>,
}

pub(super) fn start(
    process: &Process,
    cluster: &Cluster,
    listeners: Listeners,
    start_http: StartHttp,
    disk: Arc<dyn Disk>,
    connector: Arc<dyn Connector>,
) -> Frontends {
    let Process { live, tracker, stop, .. } = process;
    let providers = process.config.providers.clone();
    providers.save_keys_in(&process.config.data);
    process.spawn_until_stop(providers.keep_keys_fresh());
    let links = Arc::new(Supervisor::new(cluster.catalog()));
    let statistics = start_statistics(process, cluster, links.clone());
    let sessions = start_sessions(process, cluster, &statistics);
    let topics = Topics::start(sessions.clone(), stop.clone());
    let operator = TopicOperator::new(topics.clone());
    process.spawn_until_stop(operator.clone().keep_sampling(process.metrics.clone()));

    let native = native_service(process, cluster, &listeners.tls, disk)
        .with_statistics(statistics.clone())
        .with_connector(connector)
        .with_topics(operator);
    let relay_service = cluster.dialer.serve(native.clone(), tracker, stop);
    let admission = native.new_admission();

    let gate = client_ports::gate(&native, &admission, &live.config);
    let port = InternalPort::new(gate, sessions.clone(), stop.clone());
    let context = links::Context::new(native.declarations.clone(), native.metrics.clone(), port);
    process.spawn_until_stop(links.clone().run(context));

    if !listeners.http.is_empty() {
        start_http_ports(
            process,
            cluster,
            &native,
            &admission,
            statistics,
            listeners.http,
            start_http,
        );
    }
    let server = client_ports::serve(
        Ports { native: listeners.client, amqp: listeners.amqp, others: listeners.protocols },
        native.clone(),
        admission,
        sessions.clone(),
        topics,
        live.config.clone(),
        stop.clone(),
    );
    let serving = spawn_server(process, server);
    Frontends { native, sessions, links, serving, _relay_service: relay_service }
}

fn start_statistics(
    process: &Process,
    cluster: &Cluster,
    links: Arc<Supervisor>,
) -> Arc<Statistics> {
    let sources = stats::Sources {
        links,
        catalog: cluster.catalog(),
        shards: Arc::new(cluster.shards.clone()),
        registry: Arc::new(
            statistics::registry(&process.config).with_events(cluster.catalog().events()),
        ),
        metrics: process.metrics.clone(),
        health: process.health.clone(),
        config: process.live.config.clone(),
        listeners: process.bound.clone(),
        started: process.started,
    };
    let statistics = Statistics::new(sources, cluster.relay.clone());
    process.scraper.attach_statistics(&statistics);
    process.spawn_until_stop(statistics.clone().keep_history());
    process.spawn_until_stop(statistics.clone().watch_limits());
    process.spawn_until_stop(statistics.counts().clone().follow_channels());
    statistics
}

fn start_sessions(
    process: &Process,
    cluster: &Cluster,
    statistics: &Statistics,
) -> Arc<common::Service> {
    let parts = common::Parts {
        traces: cluster.traces.clone(),
        cluster_time: cluster.time.clone(),
        retry_floors: cluster.retry_floors.clone(),
        registry: statistics.registry().clone(),
        counts: statistics.counts().clone(),
        declarations: cluster.declarations.clone(),
        shards: Arc::new(cluster.shards.clone()),
        peers: cluster.peers.clone(),
        relay: cluster.relay.clone(),
        metrics: process.metrics.clone(),
    };
    let sessions = common::Service::new(parts, process.stop.child_token());
    process.spawn_until_stop(sessions.publish_events());

    let peers = cluster.peers.clone();
    let has_connections = move || peers.has_connections();
    let peers = cluster.peers.clone();
    let session_timeout = process.config.timing.session_timeout;
    let partitioned = move || peers.partitioned(session_timeout);
    process.tracker.spawn(sessions.clone().watch_isolation(has_connections, partitioned));
    sessions
}

fn native_service(
    process: &Process,
    cluster: &Cluster,
    tls: &Tls,
    disk: Arc<dyn Disk>,
) -> native::Service {
    let config = &process.config;
    let shards = Arc::new(cluster.shards.clone());
    let salvager =
        Salvager::new(cluster.declarations.clone(), shards.clone(), cluster.relay.clone(), disk);
    native::Service::new(
        cluster.declarations.clone(),
        shards,
        cluster.peers.clone(),
        process.metrics.clone(),
        config.limits.clone(),
        &config.timing,
    )
    .with_settings(process.live.settings.clone())
    .with_traces(cluster.traces.clone())
    .with_salvager(salvager)
    .with_balancer(cluster.balancer.clone())
    .with_relay(cluster.relay.clone())
    .with_tls(tls.client(), tls.accepts_plain_clients())
    .with_guest(config.amqp.guest)
    .with_plaintext_backups(config.plaintext_backups)
    .with_login(config.login_required)
    .with_providers(config.providers.clone())
}

fn start_http_ports(
    process: &Process,
    cluster: &Cluster,
    native: &native::Service,
    admission: &Arc<Admission>,
    statistics: Arc<Statistics>,
    listeners: Vec<HttpListener>,
    start_http: StartHttp,
) {
    let gateway = Gateway {
        catalog: native.catalog.clone(),
        login: native.login.clone(),
        dialer: cluster.dialer.clone(),
        metrics: native.metrics.clone(),
        admission: admission.clone(),
        rules: native.admission.clone(),
        statistics,
        admits_guest: process.config.amqp.guest,
        config: process.live.config.clone(),
    };
    let routes = start_http(gateway.clone());
    let sessions: Arc<dyn stats::UiSessions> = routes.clone();
    gateway.statistics.set_ui_sessions(Arc::downgrade(&sessions));
    let stop = process.stop.clone();
    spawn_server(process, gateway::serve(listeners, native.transport(), gateway, routes, stop));
}

/// Runs `server`. A standalone broker accepts its first client only once it is ready.
fn spawn_server(
    process: &Process,
    server: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let awaited = process.config.standalone.then(|| process.health.clone());
    process.tracker.spawn(serve_when_ready(awaited, process.stop.clone(), server))
}

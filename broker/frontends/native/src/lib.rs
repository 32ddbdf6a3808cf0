//! Client connections over the native protocol: the handshake, then one reader task and one writer
//! task per connection.
//!
//! ```text
//! socket ──> session (reader) ──> publisher ──> shards, peers        frames in; requests run as tasks of their own
//!              ^   inbox: outcomes, drained <──┐
//! socket <── writer <── outbox <── sinks, session, requests ┘        everything that waits goes out in one write
//! ```
//!
//! *Invariants:* the socket is read as long as the client reads its responses; settles and
//! heartbeats never wait behind publishes; no delivery is written while its lease is invalid.

mod accept;
mod accounts;
mod amqp_declarations;
mod attach;
mod backup;
mod blocked_transfers;
mod browse;
mod consumer;
mod delivery_frames;
mod dry_run;
mod ephemeral;
mod execute;
mod frame_size;
mod handshake;
mod held_deliveries;
mod inbox;
mod index_overruns;
mod listing;
mod lookups;
mod operator_requests;
mod outbox;
mod partitions;
mod pull;
mod read_limiter;
mod reader;
mod reauthorize;
mod relay;
mod reply_queues;
mod requests;
mod sasl;
mod saved_page;
mod session;
mod shard_requests;
mod stop_notice;
#[cfg(test)]
mod tests;
mod tls_accept;
mod write_chunks;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

#[cfg(test)]
pub use accept::serve;
use bellwether_admission::AdmissionLayer;
use bellwether_cluster::auth::Login;
use bellwether_cluster::balancer::Balancer;
use bellwether_cluster::config::reload::{ClusterSettings, NoClusterSettings};
use bellwether_cluster::config::tls::ClientTls;
use bellwether_cluster::config::{BrokerConfig, Limits, Timing};
use bellwether_cluster::listener::fd_limit;
use bellwether_cluster::metadata::{Catalog, Declarations};
use bellwether_cluster::relay::Relay;
use bellwether_cluster::relay::local::DeliverySender;
use bellwether_cluster::salvage::Salvager;
use bellwether_cluster::stats::Statistics;
use bellwether_coordinator::coordinator::Connector;
use bellwether_frontends_common::topology::Topology;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_shard::publish::{PeerPort, PublishLimits, ShardPort};
use bellwether_shard::shard::input::{ConsumerKey, ShardInput};
use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::traces::Traces;
pub use handshake::serve_connection;
use lookups::LookupLimiter;
pub use relay::serve_relay;

use bellwether_frontends_topics::operator::TopicOperator;

/// Bytes of unread responses and confirms at which the broker stops reading from a client. A
/// healthy client has a few hundred. Bytes in the socket buffer are not counted.
const UNREAD_BYTES_MAX: usize = 256 * 1024;

/// The lower limit that applies while the shared response pool is full. Less than this is harmless.
const UNREAD_BYTES_MAX_UNDER_PRESSURE: usize = 4 * 1024;

/// Non-delivery frames that may be queued for one client before it is disconnected. Once reading
/// has paused, further frames are bounded by the client's credit and open requests.
const OUTBOX_FRAMES_MAX: usize = 65_536;

/// The same limit in bytes, because error frames are long.
const OUTBOX_FRAME_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A relay connection's outbox limits are this many times a client's. One failover can close every
/// consumer of another broker at once, and each gets a frame.
const RELAY_OUTBOX_FACTOR: usize = 16;

/// How long queued frames are still written after a connection starts to close.
const LINGER: Duration = Duration::from_secs(2);

/// State shared by all connections. A connection keeps the limits in effect when it opened, because
/// they were announced in its handshake.
#[derive(Clone)]
pub struct Service {
    pub admission: Arc<AdmissionLayer>,
    pub catalog: Catalog,
    pub declarations: Declarations,
    topology: Topology,
    pub shards: Arc<dyn ShardPort>,
    pub peers: Arc<dyn PeerPort>,
    pub metrics: Arc<Metrics>,
    pub limits: Limits,
    pub heartbeat: Duration,
    pub handshake_timeout: Duration,
    settings: Arc<dyn ClusterSettings>,
    /// The span exporter for traced messages, if tracing is enabled.
    pub traces: Option<Traces>,
    /// The TLS configuration of the client port, if any.
    pub tls: Option<Arc<ClientTls>>,
    /// Whether the TLS port also accepts plaintext clients.
    allow_plaintext: bool,
    /// Whether an administrator may read password hashes without TLS or loopback.
    plaintext_backups: bool,
    pub login: Arc<Login>,
    pub stop_notice: stop_notice::StopNotice,
    lookups: Arc<LookupLimiter>,
    consumers: Arc<AtomicU64>,
    /// Reaches the other brokers.
    relay: Option<Relay>,
    /// Whether this copy serves a relay connection instead of clients.
    serves_relay: bool,
    /// The broker at the other end of that relay connection.
    relay_origin: Option<BrokerId>,
    /// Takes that connection's deliveries, if the other end is this broker.
    local_deliveries: Option<DeliverySender>,
    statistics: Option<Arc<Statistics>>,
    topics: Option<Arc<TopicOperator>>,
    salvager: Option<Arc<Salvager>>,
    balancer: Option<Arc<Balancer>>,
    connector: Option<Arc<dyn Connector>>,
    /// Whether local clients and other brokers may open sessions for the guest of a development
    /// cluster.
    admits_guest: bool,
    /// Whether this copy serves only the import of definitions at the broker's start.
    serves_import: bool,
}

impl Service {
    #[must_use]
    pub fn new(
        declarations: Declarations,
        shards: Arc<dyn ShardPort>,
        peers: Arc<dyn PeerPort>,
        metrics: Arc<Metrics>,
        limits: Limits,
        timing: &Timing,
    ) -> Service {
        Service {
            admission: AdmissionLayer::new(declarations.clone(), Arc::clone(&metrics)),
            catalog: declarations.catalog().clone(),
            topology: Topology::new(declarations.clone(), None),
            declarations,
            shards,
            peers,
            metrics,
            limits,
            heartbeat: timing.heartbeat,
            handshake_timeout: timing.handshake_timeout,
            settings: Arc::new(NoClusterSettings),
            traces: None,
            tls: None,
            allow_plaintext: false,
            plaintext_backups: false,
            login: Arc::new(Login::new(false)),
            stop_notice: stop_notice::StopNotice::default(),
            lookups: Arc::default(),
            consumers: Arc::new(AtomicU64::new(1)),
            relay: None,
            serves_relay: false,
            relay_origin: None,
            local_deliveries: None,
            statistics: None,
            topics: None,
            salvager: None,
            balancer: None,
            connector: None,
            admits_guest: false,
            serves_import: false,
        }
    }

    /// Sets the validator for cluster-wide settings.
    #[must_use]
    pub fn with_settings(self, settings: Arc<dyn ClusterSettings>) -> Service {
        Service { settings, ..self }
    }

    /// A copy with the reloaded configuration, for new connections.
    fn reconfigured(&self, config: &BrokerConfig) -> Service {
        let mut limits = config.limits.clone();
        limits.connections_max = fd_limit::fit_connections(limits.connections_max);
        Service {
            limits,
            heartbeat: config.timing.heartbeat,
            handshake_timeout: config.timing.handshake_timeout,
            ..self.clone()
        }
    }

    /// Sets the span exporter for traced messages.
    #[must_use]
    pub fn with_traces(self, traces: Option<Traces>) -> Service {
        Service { traces, ..self }
    }

    /// Enables TLS for clients. With `allow_plaintext`, clients without TLS are accepted too.
    #[must_use]
    pub fn with_tls(self, tls: Option<Arc<ClientTls>>, allow_plaintext: bool) -> Service {
        Service { tls, allow_plaintext, ..self }
    }

    /// Lets an administrator read password hashes without TLS or loopback.
    #[must_use]
    pub fn with_plaintext_backups(self, plaintext_backups: bool) -> Service {
        Service { plaintext_backups, ..self }
    }

    /// The HTTP API, whose requests arrive on relay connections, has a setting of its own.
    fn sends_secrets_in_plaintext(&self) -> bool {
        self.plaintext_backups && !self.serves_relay
    }

    /// Sets whether login is required. If it is not, anonymous clients have full access.
    #[must_use]
    pub fn with_login(self, required: bool) -> Service {
        Service { login: Arc::new(Login::new(required)), ..self }
    }

    /// Also admits the users of identity providers. Call it after [`Service::with_login`].
    #[must_use]
    pub fn with_providers(self, providers: bellwether_identity::Providers) -> Service {
        let (login, metrics) = (Login::new(self.login.required), Arc::clone(&self.metrics));
        let login = login.with_providers(providers, self.handshake_timeout, metrics);
        Service { login: Arc::new(login), ..self }
    }

    /// Sets whether this is a development cluster, whose guest has full access.
    #[must_use]
    pub fn with_guest(self, admits_guest: bool) -> Service {
        Service { admits_guest, ..self }
    }

    /// A copy for the import at the start, which has full access and a native client's rules. A
    /// backup may hold reserved names, such as those of delay queues.
    #[must_use]
    pub fn for_import(self) -> Service {
        Service { admits_guest: true, serves_import: true, ..self }
    }

    /// Lets the status ask the coordinator's servers.
    #[must_use]
    pub fn with_connector(self, connector: Arc<dyn Connector>) -> Service {
        Service { connector: Some(connector), ..self }
    }

    /// Makes declarations wait until the other brokers have loaded them.
    #[must_use]
    pub fn with_relay(self, relay: Relay) -> Service {
        let topology = Topology::new(self.declarations.clone(), Some(relay.clone()));
        Service { topology, relay: Some(relay), ..self }
    }

    /// Lists the connections, and answers statistics requests.
    #[must_use]
    pub fn with_statistics(self, statistics: Arc<Statistics>) -> Service {
        Service { statistics: Some(statistics), ..self }
    }

    /// Answers requests for MQTT sessions and retained messages.
    #[must_use]
    pub fn with_topics(self, topics: Arc<TopicOperator>) -> Service {
        Service { topics: Some(topics), ..self }
    }

    /// Salvages damaged queues, and reads this broker's logs for other brokers that do.
    #[must_use]
    pub fn with_salvager(self, salvager: Salvager) -> Service {
        Service { salvager: Some(Arc::new(salvager)), ..self }
    }

    /// Enables the requests about load and placement.
    #[must_use]
    pub fn with_balancer(self, balancer: Arc<Balancer>) -> Service {
        Service { balancer: Some(balancer), ..self }
    }

    /// Fails while this broker is left behind, so that its clients move to another one (G29).
    fn check_serves_clients(&self) -> Result<(), ErrorBody> {
        if !self.catalog.is_left_behind() {
            return Ok(());
        }
        let text = "this broker cannot reach the coordinator, and its peers have gone on without \
                    it; connect to another broker";
        Err(ErrorBody::not_done(ErrorCode::ShuttingDown, text))
    }

    fn balancer(&self) -> Result<&Arc<Balancer>, ErrorBody> {
        let missing = || ErrorBody::not_done(ErrorCode::NotAllowed, "balancing is not enabled");
        self.balancer.as_ref().ok_or_else(missing)
    }

    fn salvager(&self) -> Result<&Salvager, ErrorBody> {
        let missing = || ErrorBody::not_done(ErrorCode::NotAllowed, "salvage is not enabled");
        self.salvager.as_deref().ok_or_else(missing)
    }

    fn topics(&self) -> Result<&TopicOperator, ErrorBody> {
        let missing = || ErrorBody::not_done(ErrorCode::NotAllowed, "topic logs are not enabled");
        self.topics.as_deref().ok_or_else(missing)
    }

    fn statistics(&self) -> Result<&Statistics, ErrorBody> {
        let missing = || ErrorBody::not_done(ErrorCode::NotAllowed, "statistics are not enabled");
        self.statistics.as_deref().ok_or_else(missing)
    }

    fn next_consumer(&self) -> ConsumerKey {
        ConsumerKey(self.consumers.fetch_add(1, Ordering::Relaxed))
    }

    /// Sends an input to a queue's shard, waiting while its mailbox is full.
    async fn send_to(&self, queue: QueueId, input: ShardInput) {
        self.shards.send(self.shards.shard_of(queue), input).await;
    }

    fn publish_limits(&self) -> PublishLimits {
        PublishLimits {
            producers_max: self.limits.producers_per_connection_max,
            credit_messages: self.limits.producer_credit_messages,
            credit_bytes: self.limits.producer_credit_bytes,
        }
    }

    /// Unconfirmed publish bytes at which publishing connections stop being read. This is above the
    /// limit at which credit stops, because credit that was already granted may still be used.
    fn publish_bytes_hard_max(&self) -> u64 {
        self.limits.publish_bytes_in_flight_max.saturating_mul(3) / 2
    }

    fn frame_limits(&self) -> bellwether_protocol::Limits {
        bellwether_protocol::Limits {
            frame_bytes_max: usize::try_from(self.limits.frame_bytes_max).unwrap_or(usize::MAX),
        }
    }
}

/// The error sent to clients when the broker is shutting down.
fn shutting_down() -> ErrorBody {
    ErrorBody::not_done(
        ErrorCode::ShuttingDown,
        "this broker is stopping; connect to another broker",
    )
}

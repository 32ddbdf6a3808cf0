//! Cluster-wide statistics. Each broker reports on itself, and the broker that a client asks
//! gathers the reports over relay connections.
//!
//! ```text
//! shards ──▶ tracker ──┐                          ┌─▶ snapshot ──▶ queues, overview
//!                      ├─▶ local ──▶ peers ───────┤
//! connections ─▶ registry                         └─▶ clients
//! ```
//!
//! *Invariants:* only the meters run per message. Every wait for a shard, a connection or a
//! broker has a time limit, after which that part is unknown.

mod by_host;
mod client_selection;
mod clients;
mod consumer_index;
mod counts;
mod day_history;
mod day_recorder;
mod filter;
mod heads;
mod history;
mod limits;
mod links;
mod local;
mod local_clients;
mod meters;
mod overview;
mod peers;
mod queue_day_recorder;
mod queue_days;
mod queue_page;
mod queues;
mod registry;
mod shedding;
mod size;
mod snapshot;
mod topology;
mod tracker;
mod ui_sessions;

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant, SystemTime};

use bellwether_protocol::client::stats::{StatsRequest, StatsResponse};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::publish::ShardPort;
use bellwether_telemetry::health::Health;
use bellwether_telemetry::metrics::Metrics;
pub use counts::{ClientCounts, CountedConnection, LimitReached, Tenant};
use day_history::DayHistory;
pub use links::LinkDirectory;
pub use meters::{ByteMeters, ClientMeters, ExchangeCounts, RateMeter};
use parking_lot::{Mutex, MutexGuard};
use peers::Peers;
use queue_days::QueueDays;
pub use registry::events::{ConnectionConsumers, ConsumerOutline, IndexedConsumer, login_failure};
pub use registry::reports::{ClientReport, Risk};
pub use registry::{
    Command, Inspection, ListedConnection, Registration, Registry, ShedOffer, TARGETS_MAX,
};
pub use size::{Size, response_size};
use snapshot::SnapshotCache;
use tokio::sync::{Semaphore, watch};
pub use topology::Scan;
use tracker::Tracker;
pub use ui_sessions::UiSessions;

use crate::auth::Rights;
use crate::config::BrokerConfig;
use crate::metadata::Catalog;
use crate::relay::Relay;

/// How long a shard or a connection of this broker may take to answer.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The parts of the broker that the statistics read.
pub struct Sources {
    pub catalog: Catalog,
    pub shards: Arc<dyn ShardPort>,
    pub registry: Arc<Registry>,
    pub links: Arc<dyn LinkDirectory>,
    pub metrics: Arc<Metrics>,
    pub health: Arc<Health>,
    pub config: watch::Receiver<Arc<BrokerConfig>>,
    /// The protocol and the address of each listener.
    pub listeners: Vec<(String, String)>,
    pub started: Instant,
}

/// Answers statistics requests. [`Statistics::keep_history`] must be running.
pub struct Statistics {
    sources: Sources,
    peers: Peers,
    counts: Arc<ClientCounts>,
    reported_bytes: Mutex<limits::ReportedBytes>,
    tracker: Mutex<Tracker>,
    /// The whole cluster's totals.
    day: Mutex<DayHistory<VirtualHost>>,
    queue_days: Mutex<QueueDays>,
    snapshots: SnapshotCache,
    /// Allows one blocking read at a time, so that a stalled disk holds one thread.
    disk: Arc<Semaphore>,
    ui_sessions: OnceLock<Weak<dyn UiSessions>>,
}

impl Statistics {
    #[must_use]
    pub fn new(sources: Sources, relay: Relay) -> Arc<Statistics> {
        let peers = Peers::new(relay, sources.catalog.clone());
        Arc::new(Statistics {
            counts: Arc::new(ClientCounts::new(peers.clone(), sources.catalog.clone())),
            peers,
            reported_bytes: Mutex::default(),
            tracker: Mutex::new(Tracker::new(sources.started)),
            day: Mutex::new(DayHistory::new([])),
            queue_days: Mutex::default(),
            snapshots: SnapshotCache::default(),
            disk: Arc::new(Semaphore::new(1)),
            ui_sessions: OnceLock::new(),
            sources,
        })
    }

    /// This broker's client connections.
    #[must_use]
    pub fn registry(&self) -> &Arc<Registry> {
        &self.sources.registry
    }

    /// What counts against the limits of virtual hosts and users.
    #[must_use]
    pub fn counts(&self) -> &Arc<ClientCounts> {
        &self.counts
    }

    /// Answers a client's request for the whole cluster, as far as `rights` allow.
    ///
    /// # Errors
    /// The request is invalid or not permitted, or names a queue that does not exist.
    pub async fn answer_client(
        &self,
        host: &VirtualHost,
        rights: &Rights,
        request: StatsRequest,
    ) -> Result<StatsResponse, ErrorBody> {
        use StatsResponse as Answer;
        Ok(match request {
            StatsRequest::Queues(query) => Answer::Queues(self.queues(rights, &query).await?),
            StatsRequest::Queue { queue } => {
                Answer::Queue(Box::new(self.queue(host, rights, &queue).await?))
            }
            StatsRequest::Overview { virtual_host } => {
                Answer::Overview(Box::new(self.overview(rights, virtual_host.as_ref()).await))
            }
            StatsRequest::DayHistory { virtual_host } => {
                Answer::DayHistory(self.day_history(rights, virtual_host.as_ref()))
            }
            StatsRequest::QueueDayHistory { queue } => {
                Answer::DayHistory(self.queue_day_history(host, &queue).await?)
            }
            StatsRequest::Connections(query) => {
                Answer::Connections(self.list(rights, query).await?)
            }
            StatsRequest::Channels(query) => Answer::Channels(self.list(rights, query).await?),
            StatsRequest::Consumers(query) => {
                Answer::Consumers(self.consumers(rights, query).await?)
            }
            StatsRequest::Links { virtual_host, offset } => {
                Answer::Links(self.links(rights, virtual_host.as_ref(), offset).await)
            }
            StatsRequest::CloseConnection { name, reason } => {
                Answer::Closed(self.close_connection(rights, name, reason).await?)
            }
            StatsRequest::Limits { virtual_host } => {
                Answer::Limits(self.limits(rights, virtual_host.as_ref()).await)
            }
            StatsRequest::PortLoads => Answer::PortLoads(self.port_loads().await),
            StatsRequest::Shed(request) => Answer::Shed(self.shed(request).await?),
            StatsRequest::Report(_) => {
                let text = "reports are given only to other brokers, on the peer port";
                return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
            }
        })
    }

    fn tracker(&self) -> MutexGuard<'_, Tracker> {
        self.tracker.lock()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The time in Unix milliseconds.
fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, millis)
}

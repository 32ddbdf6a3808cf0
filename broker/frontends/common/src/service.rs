//! What all AMQP, MQTT and STOMP connections share, and when the broker closes them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bellwether_admission::{AdmissionLayer, record_publish_spans};
use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::config::{Limits, PortProtocol};
use bellwether_cluster::metadata::{Catalog, Declarations};
use bellwether_cluster::relay::Relay;
use bellwether_cluster::stats::{ClientCounts, Registry};
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_routing::freshness::{GAP, HOLD_MAX};
use bellwether_shard::cluster_time::ClusterTime;
use bellwether_shard::publish::{LeaderLookup, Leadership, PeerPort, ShardPort};
use bellwether_shard::retry_floors::RetryFloors;
use bellwether_telemetry::beat;
use bellwether_telemetry::log_rate_limit::SharedLogRateLimiter;
use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::traces::Traces;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::{info, warn};

use super::last_fanouts::LastFanouts;
use super::outbound::{Finished, Outbound, ProducerPool};
use super::publisher::Publishers;
use super::topology::{Client, Topology};

/// How often the broker checks whether it is isolated.
const ISOLATION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Consecutive checks that must find it isolated.
const ISOLATED_CHECKS: u32 = 4;
/// How long a new connection waits for the catalog to load or catch up.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a broker that is stopping waits for its connections to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A broker with blocked publishers stops once they have been idle for 0.3 s, or after 5 s.
const STORE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const STORE_IDLE_CHECKS: u32 = 3;
const STORE_CHECKS_MAX: u32 = 50;

/// The parts of the broker that the connections use.
pub struct Parts {
    pub traces: Option<Traces>,
    pub declarations: Declarations,
    pub shards: Arc<dyn ShardPort>,
    pub peers: Arc<dyn PeerPort>,
    pub relay: Relay,
    pub registry: Arc<Registry>,
    pub metrics: Arc<Metrics>,
    pub cluster_time: Arc<ClusterTime>,
    pub counts: Arc<ClientCounts>,
    pub retry_floors: Arc<RetryFloors>,
}

/// The state that the connections share.
pub struct Service {
    pub admission: Arc<AdmissionLayer>,
    traces: Option<Arc<Traces>>,
    pub catalog: Catalog,
    pub topology: Topology,
    pub declarations: Declarations,
    pub shards: Arc<dyn ShardPort>,
    pub peers: Arc<dyn PeerPort>,
    pub relay: Relay,
    pub registry: Arc<Registry>,
    pub metrics: Arc<Metrics>,
    pub cluster_time: Arc<ClusterTime>,
    pub counts: Arc<ClientCounts>,
    pub producers: Arc<ProducerPool>,
    pub(super) publishers: Publishers,
    /// Cancelled once the connections of a stopping broker have closed, or have had their time.
    pub(super) closed: CancellationToken,
    shutdown: CancellationToken,
    /// Set once the broker is about to stop: until when its fanouts may go on.
    stop_deadline: OnceLock<Instant>,
    /// Cancelled while the broker is stopping or isolated.
    closing: Mutex<CancellationToken>,
    /// The brokers that reach the coordinator, but that this broker cannot reach.
    partitioned: ArcSwap<Vec<BrokerIncarnation>>,
    connections: TaskTracker,
    /// The task that publishes events, and what stops it.
    event_publisher: (TaskTracker, CancellationToken),
    error_log: SharedLogRateLimiter,
    refusal_log: SharedLogRateLimiter,
}

impl Service {
    /// Connections are closed at `shutdown`.
    #[must_use]
    pub fn new(parts: Parts, shutdown: CancellationToken) -> Arc<Service> {
        let Parts { declarations, shards, peers, relay, registry, metrics, .. } = parts;
        Arc::new(Service {
            admission: AdmissionLayer::new(declarations.clone(), Arc::clone(&metrics)),
            traces: parts.traces.map(Arc::new),
            catalog: declarations.catalog().clone(),
            topology: Topology::new(declarations.clone(), Some(relay.clone())).with_retries(),
            declarations,
            shards,
            peers,
            relay,
            registry,
            metrics,
            cluster_time: parts.cluster_time,
            counts: parts.counts,
            producers: Arc::new(ProducerPool::new(parts.retry_floors)),
            publishers: Publishers::default(),
            closed: CancellationToken::new(),
            closing: Mutex::new(shutdown.child_token()),
            shutdown,
            stop_deadline: OnceLock::new(),
            partitioned: ArcSwap::default(),
            connections: TaskTracker::new(),
            event_publisher: Default::default(),
            error_log: SharedLogRateLimiter::default(),
            refusal_log: SharedLogRateLimiter::default(),
        })
    }

    /// Closes and refuses connections while this broker reaches neither the coordinator nor most
    /// brokers, is partitioned from all of two or more peers and leads no queue, or is left behind,
    /// so that clients move to another broker. A cluster's only broker goes on serving, and one that
    /// wakes from a stall or resyncs first gets the time of a hold to reconnect.
    pub async fn watch_isolation(
        self: Arc<Self>,
        has_peers: impl Fn() -> bool,
        partitioned: impl Fn() -> Vec<BrokerIncarnation>,
    ) {
        let mut isolated_checks = 0;
        let mut checked_at = Instant::now();
        let mut waking_until = checked_at;
        loop {
            let interval = beat::sleep(ISOLATION_CHECK_INTERVAL);
            if self.shutdown.run_until_cancelled(interval).await.is_none() {
                return;
            }
            let now = Instant::now();
            if now >= checked_at + GAP || self.relay.is_resyncing() {
                waking_until = now + HOLD_MAX;
            }
            checked_at = now;
            let is_current = self.catalog.is_current();
            let live = self.catalog.live_brokers().len();
            // Without the coordinator, a peer that is still listed may have died.
            let partitioned = if is_current { partitioned() } else { Vec::new() };
            let has_several_peers = live > 2;
            let reaches_no_peer = partitioned.len() + 1 >= live;
            // A queue that is still led here may confirm alone, and no other broker can serve it.
            let is_left_behind = self.catalog.is_left_behind();
            let is_stranded = is_left_behind
                || has_several_peers && reaches_no_peer && !self.catalog.leads_any_queue();
            self.partitioned.store(Arc::new(partitioned));
            // Up to three brokers, a connection in either direction makes a majority.
            let is_in_minority =
                || !has_peers() || live > 3 && !self.catalog.reaches_most_brokers();
            let is_isolated = !is_current && live > 1 && is_in_minority();
            isolated_checks =
                if is_isolated { ISOLATED_CHECKS.min(isolated_checks + 1) } else { 0 };
            let mut closing = self.closing_token();
            let is_cut_off = is_stranded || isolated_checks == ISOLATED_CHECKS;
            let must_close = is_left_behind || is_cut_off && now >= waking_until;
            if must_close && !closing.is_cancelled() {
                warn!("this broker is cut off from its cluster; closing its client connections");
                closing.cancel();
            } else if !is_stranded && !is_isolated && closing.is_cancelled() {
                *closing = self.shutdown.child_token();
            }
        }
    }

    /// Fails if a partition separates this broker from the leader of one of these queues, so that
    /// the client tries another broker. Unreplicated queues do not count: they are down whenever
    /// their broker is cut off, which must not disconnect the clients of healthy brokers.
    pub fn check_leaders_reachable(
        &self,
        queues: impl Iterator<Item = QueueId>,
    ) -> Result<(), Exception> {
        let partitioned = self.partitioned.load();
        if partitioned.is_empty() {
            return Ok(());
        }
        for id in queues {
            let Leadership::Led(leader) = self.catalog.leader(id) else { continue };
            if partitioned.contains(&leader.incarnation)
                && let Some(queue) = self.catalog.effective_queue(id)
                && queue.replication().0 > 1
            {
                let text = format!(
                    "this broker cannot reach the leader of queue '{}'; connect to another broker",
                    queue.name
                );
                return Err(Exception::new(ReplyCode::ConnectionForced, text));
            }
        }
        Ok(())
    }

    /// Whether a connection with `own_bytes` of unconfirmed publishes must stop publishing, because
    /// it has reached its own limit or the broker has reached the limit of all connections.
    pub fn has_too_many_publishes(&self, own_bytes: u64, limits: &Limits) -> bool {
        let all_bytes = self.metrics.publish_bytes_in_flight.get();
        let is_broker_full = all_bytes > limits.publish_bytes_in_flight_max;
        own_bytes >= limits.producer_credit_bytes || (own_bytes > 0 && is_broker_full)
    }

    /// An empty [`Outbound`] for clients' messages.
    pub fn new_outbound(&self) -> Outbound {
        Outbound::new(Arc::clone(&self.producers))
            .with_metrics(Some(Arc::clone(&self.metrics)))
            .with_traces(self.traces.clone())
    }

    /// The batches that all their queues have answered. Their publish spans end here.
    pub fn take_finished(&self, outbound: &mut Outbound) -> Vec<Finished> {
        let mut finished = outbound.take_finished();
        if let Some(traces) = &self.traces {
            for batch in &mut finished {
                let parents = std::mem::take(&mut batch.traced);
                record_publish_spans(traces, parents, batch.created_at, batch.refusal.is_none());
            }
        }
        finished
    }

    /// Closes all connections, and waits briefly for their last publishes and acks. Call it while
    /// the rest of the broker still runs.
    pub async fn close_connections(&self) {
        self.relay.begin_shutdown();
        self.shutdown.cancel();
        self.connections.close();
        tokio::select! {
            biased;
            () = self.connections.wait() => {}
            () = self.wait_past_fanouts(CLOSE_TIMEOUT) => info!(
                connections = self.connections.len(),
                "some client connections did not close in time"
            ),
        }
        let (task, stop) = &self.event_publisher;
        stop.cancel();
        task.close();
        task.wait().await;
        self.closed.cancel();
    }

    /// Waits for `timeout`, and longer while the fanouts of a stopping broker advance.
    pub async fn wait_past_fanouts(&self, timeout: Duration) {
        let deadline = self.stop_deadline.get().copied().unwrap_or_else(Instant::now);
        LastFanouts::until(&self.metrics.memory.copies, deadline).finish_all(timeout).await;
    }

    /// Whether the broker is closing all connections because it stops.
    pub fn is_shutting_down(&self) -> bool {
        self.shutdown.is_cancelled()
    }

    /// Publishes events until the connections have closed.
    pub fn publish_events(self: &Arc<Self>) -> BoxFuture<'static, ()> {
        let (task, stop) = &self.event_publisher;
        Box::pin(task.track_future(super::event_publisher::run(Arc::clone(self), stop.clone())))
    }

    /// Lets publishes be stored before the broker hands its queues over. Returns what is left of
    /// `drain_timeout`, of which fanouts may take half.
    pub async fn prepare_to_stop(&self, drain_timeout: Duration) -> Duration {
        let after = |time| tokio::time::sleep(time).deadline();
        self.stop_deadline.get_or_init(|| after(drain_timeout));
        self.store_waiting_publishes().await;
        let began = Instant::now();
        let fanouts = LastFanouts::until(&self.metrics.memory.copies, after(drain_timeout / 2));
        fanouts.finish_begun().await;
        drain_timeout.saturating_sub(began.elapsed())
    }

    /// Waits for the publishes that are held at a tenant's limit. Their senders have no confirms,
    /// and would not send them again.
    async fn store_waiting_publishes(&self) {
        let metrics = &self.metrics;
        let has_waiting = || metrics.producers_withheld.get() > 0 || self.holds_at_caps();
        if !has_waiting() {
            return;
        }
        let mut idle_checks = 0;
        for _ in 0..STORE_CHECKS_MAX {
            tokio::time::sleep(STORE_CHECK_INTERVAL).await;
            let is_idle = !has_waiting() && metrics.publish_bytes_in_flight.get() == 0;
            idle_checks = if is_idle { idle_checks + 1 } else { 0 };
            if idle_checks == STORE_IDLE_CHECKS {
                return;
            }
        }
        if has_waiting() {
            tracing::warn!(
                "stopping while publishers are blocked; their last publishes are not stored"
            );
        }
    }

    #[inline]
    pub(super) fn is_about_to_stop(&self) -> bool {
        self.stop_deadline.get().is_some()
    }

    fn closing_token(&self) -> MutexGuard<'_, CancellationToken> {
        self.closing.lock()
    }

    /// A token of its own for one connection, so that connections share no lock when they poll it.
    pub fn closing(&self) -> CancellationToken {
        self.closing_token().child_token()
    }

    pub fn is_closing_connections(&self) -> bool {
        self.closing_token().is_cancelled()
    }

    /// Whether connections are closed because this broker is cut off from its peers.
    pub fn is_isolated(&self) -> bool {
        self.is_closing_connections() && !self.shutdown.is_cancelled()
    }

    pub fn closing_reason(&self) -> Exception {
        let text = match self.shutdown.is_cancelled() {
            true => "broker forced connection closure with reason 'shutdown'",
            false => "this broker is cut off from its cluster; connect to another broker",
        };
        Exception::new(ReplyCode::ConnectionForced, text)
    }

    pub fn channel_failed(&self, exception: &Exception, client: &Client) {
        self.metrics.amqp_channel_errors.increment();
        self.log("an AMQP channel", &exception.reply_text(), client);
    }

    /// An AMQP 1.0 link counts as a channel.
    pub fn link_failed(&self, reason: &str, client: &Client) {
        self.metrics.amqp_channel_errors.increment();
        self.log("an AMQP 1.0 link", reason, client);
    }

    pub fn connection_failed(&self, exception: &Exception, client: &Client) {
        if !self.shutdown.is_cancelled() {
            self.metrics.amqp_connection_errors.increment();
            self.log("an AMQP connection", &exception.reply_text(), client);
        }
    }

    /// Counts a connection that this broker closed with an error.
    pub(super) fn count_error(&self, protocol: PortProtocol) {
        let errors = match protocol {
            PortProtocol::Amqp => &self.metrics.amqp_connection_errors,
            PortProtocol::Mqtt => &self.metrics.mqtt_connection_errors,
            PortProtocol::Stream => &self.metrics.stream_connection_errors,
            PortProtocol::Stomp | PortProtocol::WebSocket => &self.metrics.stomp_connection_errors,
        };
        errors.increment();
    }

    /// Logs a refusal of publishes for which the client asked for no confirm.
    pub fn unconfirmed_refused(&self, reason: &str, client: &Client) {
        if let Some(times) = self.refusal_log.record() {
            let user = client.admission.rights().user_name().map(|user| user.as_str());
            warn!(?reason, user, times, "refused publishes without telling the client why");
        }
    }

    pub(super) fn request_refused(&self, reason: &str, client: &Client) {
        if let Some(times) = self.refusal_log.record() {
            let user = client.admission.rights().user_name().map(|user| user.as_str());
            warn!(?reason, user, times, "refused a request without telling the client why");
        }
    }

    /// Counts and logs outcomes that apply without some of their annotations.
    pub fn annotations_dropped(&self, queue: &str, messages: u64, reason: &str) {
        self.metrics.annotations_dropped.add(messages);
        if let Some(times) = self.refusal_log.record() {
            warn!(?queue, reason, times, "a consumer's annotations were not stored in full");
        }
    }

    pub(super) fn log(&self, closed: &str, reason: &str, client: &Client) {
        if let Some(times) = self.error_log.record() {
            let user = client.admission.rights().user_name().map(|user| user.as_str());
            info!(?reason, user, times, "closed {closed}");
        }
    }

    /// Decides whether a client that has logged in may open `host` now.
    pub async fn admit(&self, host: &VirtualHost) -> Result<(), Exception> {
        if self.is_closing_connections() {
            return Err(self.closing_reason());
        }
        let catalog = &self.catalog;

        if !catalog.is_complete() || !catalog.virtual_host_exists(host) {
            catalog.try_catch_up(CATALOG_TIMEOUT).await;
        }
        if !catalog.is_complete() {
            let text = "this broker has just started and has not loaded its metadata; try again";
            return Err(Exception::new(ReplyCode::ConnectionForced, text));
        }
        if !catalog.virtual_host_exists(host) || catalog.is_being_deleted(host) {
            return Err(Exception::new(ReplyCode::NotAllowed, format!("vhost {host} not found")));
        }
        Ok(())
    }

    /// Makes a broker that is stopping wait for a connection, until the token is dropped.
    pub fn track_connection(&self) -> TaskTrackerToken {
        self.connections.token()
    }
}

//! Peer connections: one stream per ordered pair of brokers, multiplexing all their queues, plus
//! one connection per snapshot and per relay. The dialer follows and forwards publishes, and the
//! acceptor leads. Received frames go to the shards, and outgoing frames use two priority lanes.
//! This module also detects that a peer's process has died, or that it stays unreachable.

mod accept;
mod connection;
mod demux;
mod dial;
mod dispatch;
mod flapping;
mod forward;
mod fragment;
mod handshake;
mod late_grants;
mod lease;
mod outbox;
mod pending_handshakes;
mod probes;
mod reachability;
mod relay;
mod snapshot_fetch;
mod snapshot_resume;
mod snapshot_serve;
#[cfg(test)]
mod tests;
mod transport;
mod unreachable;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_journal::JournalMetrics;
use bellwether_net::Resolver;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, ClusterId, Epoch, QueueId, StoreId};
use bellwether_protocol::peer::PeerFrame;
use bellwether_replication::RoundTrips;
use bellwether_shard::inline_task::InlineTask;
use bellwether_shard::publish::{PeerPort, ShardPort};
use bellwether_shard::shard::input::{
    Leases, LiveBrokers, PeerEvent, QueuePublish, ShardInput, Side,
};
use bellwether_shard::shard::pacer::Pacer;
use bellwether_shard::shard::ports::{FetchGuard, PeerSender, SendOutcome};
use bellwether_telemetry::log_rate_limit::SharedLogRateLimiter;
use bellwether_telemetry::metrics::Metrics;
pub use connection::idle_timeout;
use connection::{ConnectionEnd, PeerConnection};
use dial::{Suspect, Target};
use flapping::Flapping;
pub use fragment::PEER_MESSAGE_BYTES_MAX;
pub(crate) use fragment::PEER_MESSAGE_LIMITS;
use handshake::Framed;
use outbox::PushResult;
use parking_lot::{Mutex, RwLock};
use pending_handshakes::PendingHandshakes;
pub use probes::{Probes, Verdict};
use reachability::Outages;
use relay::RelayHandler;
pub use relay::RelayStream;
pub(crate) use relay::Replaced;
use rustc_hash::FxHashMap;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use transport::Stream;

use crate::config::tls::PeerTls;
use crate::metadata::session::IncarnationSession;

/// Concurrent snapshot fetches by this broker. Further ones wait.
const FETCHES_MAX: usize = 4;

/// The shortest silence after which followers give up a leader. They replace it 0.4 s later.
const LEADER_SILENCE_MIN: Duration = Duration::from_millis(1_200);

const JOURNAL_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Peer settings, fixed at startup.
#[derive(Clone, Debug)]
pub struct PeersConfig {
    /// This broker's cluster. Peers from other clusters are rejected.
    pub cluster: ClusterId,
    /// This broker's store.
    pub store: StoreId,
    /// T: the duration of a lease grant.
    pub lease_grant: Duration,
    /// The peer TLS configuration, if any.
    pub tls: Option<Arc<PeerTls>>,
    /// For migrating to TLS: also accept brokers without TLS, and dial them in plaintext.
    pub allow_plaintext: bool,
    /// Log bytes that may be queued for one follower before replication to it pauses.
    pub outbox_bytes_max: usize,
    /// The limit of the pool `journal_waiting`. Replicated data is held back at 150% of it, which
    /// this broker's own compaction does not reach. Confirms do not wait for a replica outside the
    /// ISR, so nothing else bounds its memory if its disk is slow.
    pub journal_bytes_max: u64,
    /// The snapshot rate limit per peer.
    pub snapshot_bytes_per_second: u64,
    /// A connection is closed after this long without data.
    pub idle_timeout: Duration,
}

/// This broker's current incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LocalBroker {
    incarnation: BrokerIncarnation,
    /// Whether the broker has checked its leftover replicas. Until then it answers only hellos.
    ready: bool,
}

/// What this module needs from the rest of the broker.
struct Dependencies {
    probes: Arc<Probes>,
    journal: Arc<JournalMetrics>,
    me: watch::Receiver<Option<LocalBroker>>,
    shards: Arc<dyn ShardPort>,
    leases: Arc<Leases>,
    metrics: Arc<Metrics>,
    tracker: TaskTracker,
    shutdown: CancellationToken,
}

/// The connections to other brokers.
pub struct Peers {
    shared: Arc<Shared>,
}

/// State shared by all peer tasks.
pub struct Shared {
    config: PeersConfig,
    /// The lag limit in milliseconds, which sets [`Shared::idle_timeout`].
    lag_limit_ms: AtomicU64,
    probes: Arc<Probes>,
    journal: Arc<JournalMetrics>,
    me: watch::Receiver<Option<LocalBroker>>,
    shards: Arc<dyn ShardPort>,
    leases: Arc<Leases>,
    metrics: Arc<Metrics>,
    tracker: TaskTracker,
    shutdown: CancellationToken,
    /// At most one connection per peer and side.
    connections: RwLock<FxHashMap<(BrokerId, Side), Arc<PeerConnection>>>,
    /// The target of each dial task. There is one per broker that has ever been live.
    targets: Mutex<HashMap<BrokerId, watch::Sender<Option<Target>>>>,
    suspects: Mutex<HashMap<BrokerId, Suspect>>,
    /// When each broker was last granted a lease. The time is stored before the grant is sent.
    granted_at: Mutex<HashMap<BrokerId, std::time::Instant>>,
    /// Whether a follower has ever subscribed here. Until then nothing needs a lease grant.
    has_had_follower: watch::Sender<bool>,
    resolver: Resolver,
    outages: Outages,
    flapping: Flapping,
    pacer: Arc<Pacer>,
    fetches: Semaphore,
    resumable: snapshot_resume::Resumable,
    pending_handshakes: PendingHandshakes,
    /// Rate-limits the log of rejected connections, which anyone can trigger.
    rejection_log: SharedLogRateLimiter,
    /// Serves accepted relay connections. Set once at startup.
    relay_handler: OnceLock<RelayHandler>,
}

impl Peers {
    /// Accepts connections on `listener` and dials the brokers passed to [`PeerPort::brokers`]. The
    /// tasks run in `tracker` until `shutdown`.
    #[must_use]
    #[expect(
        clippy::too_many_arguments,
        reason = "constructor: each argument is a separate broker component"
    )]
    pub fn start(
        config: PeersConfig,
        listener: Option<TcpListener>,
        incarnations: watch::Receiver<Option<IncarnationSession>>,
        starting: watch::Receiver<Option<BrokerIncarnation>>,
        shards: Arc<dyn ShardPort>,
        leases: Arc<Leases>,
        metrics: Arc<Metrics>,
        probes: Arc<Probes>,
        journal: Arc<JournalMetrics>,
        tracker: &TaskTracker,
        shutdown: CancellationToken,
    ) -> Arc<Peers> {
        let (present, me) = watch::channel(None);
        tracker.spawn(track_incarnation(incarnations, starting, present, shutdown.clone()));
        let tracker = tracker.clone();
        Peers::start_with(
            config,
            listener,
            Dependencies { probes, journal, me, shards, leases, metrics, tracker, shutdown },
        )
    }

    fn start_with(
        config: PeersConfig,
        listener: Option<TcpListener>,
        dependencies: Dependencies,
    ) -> Arc<Peers> {
        let Dependencies { probes, journal, me, shards, leases, metrics, tracker, shutdown } =
            dependencies;
        let pacer = Arc::new(Pacer::new(config.snapshot_bytes_per_second));
        let shared = Arc::new(Shared {
            config,
            lag_limit_ms: AtomicU64::new(u64::MAX),
            probes,
            journal,
            me,
            shards,
            leases,
            metrics,
            tracker,
            shutdown,
            connections: RwLock::default(),
            targets: Mutex::default(),
            suspects: Mutex::default(),
            granted_at: Mutex::default(),
            has_had_follower: watch::Sender::new(false),
            resumable: snapshot_resume::Resumable::default(),
            resolver: Resolver::default(),
            outages: Outages::default(),
            flapping: Flapping::default(),
            pacer,
            fetches: Semaphore::new(FETCHES_MAX),
            pending_handshakes: PendingHandshakes::default(),
            rejection_log: SharedLogRateLimiter::default(),
            relay_handler: OnceLock::new(),
        });
        if let Some(listener) = listener {
            shared.tracker.spawn(accept::accept(shared.clone(), listener));
        }
        shared.tracker.spawn(reachability::monitor(shared.clone()));
        Arc::new(Peers { shared })
    }

    /// Changes the snapshot rate limit. See [`PeersConfig::snapshot_bytes_per_second`].
    pub fn set_snapshot_rate(&self, bytes_per_second: u64) {
        self.shared.pacer.set(bytes_per_second);
    }

    /// Changes the lag limit, from which follows how long a leader may be silent.
    pub fn set_lag_limit(&self, lag_limit: Duration) {
        let ms = u64::try_from(lag_limit.as_millis()).unwrap_or(u64::MAX);
        self.shared.lag_limit_ms.store(ms, Relaxed);
    }

    /// Whether any peer connection is up. A connection closes itself after the idle timeout, so a
    /// silent peer stops counting then.
    #[must_use]
    pub fn has_connections(&self) -> bool {
        !self.shared.connections.read().is_empty()
    }

    /// The rate limiter for data sent to new replicas.
    pub fn pacer(&self) -> Arc<Pacer> {
        self.shared.pacer.clone()
    }

    /// Dials all other live brokers. A connection to a broker that is no longer listed stays open
    /// until it ends by itself, because the list may be stale.
    fn update_targets(&self, live: &LiveBrokers) {
        let mut targets = self.shared.targets.lock();
        for record in live.brokers.iter().filter(|record| record.store != self.shared.config.store)
        {
            let target = Target {
                incarnation: record.incarnation,
                address: record.peer_address.clone(),
                tls: record.peer_tls,
            };
            let broker = record.incarnation.broker;
            let sender = targets.entry(broker).or_insert_with(|| {
                let (sender, receiver) = watch::channel(None);
                let dialing = dial::keep_dialing(self.shared.clone(), broker, receiver);
                self.shared.tracker.spawn(InlineTask::new(dialing));
                sender
            });
            set_target(sender, Some(target));
        }
        for (broker, sender) in targets.iter() {
            if !live.brokers.iter().any(|record| record.incarnation.broker == *broker) {
                set_target(sender, None);
            }
        }
    }

    fn forward_to(
        &self,
        to: BrokerIncarnation,
        publish: QueuePublish,
    ) -> Result<(), Box<QueuePublish>> {
        // The refusal makes the publisher redirect its client.
        if self.shared.cut_off_peers().contains(&to) {
            return Err(Box::new(publish));
        }
        match self.shared.connection(to, Side::Dialed) {
            None => Err(Box::new(publish)),
            Some(connection) => {
                let messages = u64::from(publish.messages.count());
                connection.forwards.send(&connection.outbox, publish)?;
                self.shared.metrics.forwarded_messages.add(messages);
                Ok(())
            }
        }
    }
}

/// Tracks this broker's incarnation and readiness. Other changes are filtered out, so a temporary
/// coordinator disconnect closes no connection.
async fn track_incarnation(
    mut incarnations: watch::Receiver<Option<IncarnationSession>>,
    mut starting: watch::Receiver<Option<BrokerIncarnation>>,
    present: watch::Sender<Option<LocalBroker>>,
    shutdown: CancellationToken,
) {
    loop {
        let starting_incarnation = *starting.borrow_and_update();
        let me = match incarnations.borrow_and_update().as_ref() {
            Some(incarnation) => Some(LocalBroker { incarnation: incarnation.id, ready: true }),
            // Leftover replicas are not checked yet, so the broker only identifies itself.
            None => {
                starting_incarnation.map(|incarnation| LocalBroker { incarnation, ready: false })
            }
        };
        present.send_if_modified(|now| {
            let changed = *now != me;
            *now = me;
            changed
        });
        tokio::select! {
            changed = incarnations.changed() => if changed.is_err() { return },
            changed = starting.changed() => if changed.is_err() { return },
            () = shutdown.cancelled() => return,
        }
    }
}

fn set_target(sender: &watch::Sender<Option<Target>>, target: Option<Target>) {
    sender.send_if_modified(|now| {
        let changed = *now != target;
        *now = target;
        changed
    });
}

impl PeerPort for Peers {
    fn forward(
        &self,
        to: BrokerIncarnation,
        publish: QueuePublish,
    ) -> Result<(), Box<QueuePublish>> {
        self.forward_to(to, publish)
    }

    fn is_connected(&self, to: BrokerIncarnation) -> bool {
        self.shared.connection(to, Side::Dialed).is_some()
    }

    fn has_died(&self, broker: BrokerIncarnation, session_timeout: Duration) -> bool {
        self.shared.outages.is_refused(broker) && !self.may_be_running(broker, session_timeout)
    }

    fn round_trips(&self, to: BrokerId) -> Option<RoundTrips> {
        self.shared.probes.round_trips(to)
    }

    fn brokers(&self, live: &LiveBrokers) {
        let others = live.brokers.iter().filter(|record| record.store != self.shared.config.store);
        let own = live.brokers.iter().find(|record| record.store == self.shared.config.store);
        self.shared.probes.set_peers(others, own.and_then(|record| record.rack.as_deref()));
        self.update_targets(live);
    }
}

impl PeerSender for Peers {
    fn to_leader(&self, to: BrokerIncarnation, frame: PeerFrame) -> bool {
        self.shared
            .connection(to, Side::Dialed)
            .is_some_and(|connection| connection.outbox.push(frame) == PushResult::Queued)
    }

    fn to_follower(&self, to: BrokerIncarnation, frame: PeerFrame) -> SendOutcome {
        match self
            .shared
            .connection(to, Side::Accepted)
            .map(|connection| connection.outbox.push(frame))
        {
            Some(PushResult::Queued) => SendOutcome::Sent,
            Some(PushResult::Full) => SendOutcome::Full,
            Some(PushResult::Closed) | None => SendOutcome::Down,
        }
    }

    fn flush_committed(&self, to: BrokerIncarnation) {
        if let Some(connection) = self.shared.connection(to, Side::Accepted) {
            connection.outbox.flush();
        }
    }

    fn to_broker(&self, to: BrokerId, frame: PeerFrame) -> bool {
        let connection = self
            .shared
            .connection_of(to, Side::Dialed)
            .or_else(|| self.shared.connection_of(to, Side::Accepted));
        connection.is_some_and(|connection| connection.outbox.push(frame) == PushResult::Queued)
    }

    fn last_lease_grant(&self, to: BrokerId) -> Option<std::time::Instant> {
        self.shared.granted_at.lock().get(&to).copied()
    }

    fn fetch_snapshot(
        &self,
        from: BrokerIncarnation,
        queue: QueueId,
        epoch: Epoch,
        fetch: u64,
    ) -> FetchGuard {
        let unwanted = self.shared.shutdown.child_token();
        let guard = FetchGuard::from(unwanted.clone());
        let (shared, needed_from) = (self.shared.clone(), guard.needed_from.clone());
        let fetch =
            snapshot_fetch::Fetch { shared, from, queue, epoch, ticket: fetch, needed_from };
        self.shared.tracker.spawn(unwanted.run_until_cancelled_owned(fetch.run()));
        guard
    }
}

impl Shared {
    /// The silence after which a connection closes. An acceptor requests a lease grant at least
    /// twelve times per second, so its silence shows much sooner than a dialer's.
    fn idle_timeout(&self, side: Side) -> Duration {
        let lag_limit = Duration::from_millis(self.lag_limit_ms.load(Relaxed));
        match side {
            Side::Dialed => lag_limit.max(LEADER_SILENCE_MIN).min(self.config.idle_timeout),
            Side::Accepted => self.config.idle_timeout,
        }
    }

    /// Waits while the journal works through a backlog, unless `is_abandoned`. A full or failed
    /// journal is idle, and its shards must still hear from their leaders.
    async fn wait_for_journal(&self, is_abandoned: impl Fn() -> bool) {
        while self.has_journal_backlog() && !is_abandoned() {
            tokio::time::sleep(JOURNAL_POLL_INTERVAL).await;
        }
    }

    fn has_journal_backlog(&self) -> bool {
        self.journal.waiting_bytes.load(Relaxed) > self.config.journal_bytes_max / 2 * 3
            && self.journal.busy_for().is_some()
    }

    /// The peers that this broker's faulty network cuts off. Only a broker that is judged slow has
    /// any: the verdict shows that the fault is at this end, so its clients do better elsewhere.
    fn cut_off_peers(&self) -> Vec<BrokerIncarnation> {
        if self.metrics.slow.get() == 0 {
            return Vec::new();
        }
        self.flapping.peers(std::time::Instant::now())
    }

    fn connection_of(&self, broker: BrokerId, side: Side) -> Option<Arc<PeerConnection>> {
        self.connections.read().get(&(broker, side)).cloned()
    }

    fn connection(
        &self,
        incarnation: BrokerIncarnation,
        side: Side,
    ) -> Option<Arc<PeerConnection>> {
        self.connection_of(incarnation.broker, side)
            .filter(|connection| connection.peer == incarnation)
    }

    /// Registers the connection for its peer. Closes any older connection first, so that the shards
    /// see the old `Down` before the new `Up`.
    async fn register_connection(&self, connection: &Arc<PeerConnection>) {
        let key = (connection.peer.broker, connection.side);
        loop {
            let older = {
                let mut connections = self.connections.write();
                match connections.get(&key) {
                    Some(older) => older.clone(),
                    None => {
                        connections.insert(key, connection.clone());
                        return;
                    }
                }
            };
            older.cancel.cancel();
            older.finished.cancelled().await;
        }
    }

    fn unregister_connection(&self, connection: &Arc<PeerConnection>) {
        self.connections.write().remove(&(connection.peer.broker, connection.side));
    }

    fn suspect(&self, broker: BrokerId, suspect: Suspect) {
        self.suspects.lock().insert(broker, suspect);
    }

    /// Removes and returns the suspicion recorded for a broker.
    fn take_suspect(&self, broker: BrokerId) -> Option<Suspect> {
        self.suspects.lock().remove(&broker)
    }

    fn target_of(&self, broker: BrokerId) -> Option<Target> {
        let targets = self.targets.lock();
        targets.get(&broker)?.borrow().clone()
    }

    async fn broadcast(&self, event: impl Fn() -> PeerEvent) {
        for shard in 0..self.shards.shards() {
            self.shards.send(shard, ShardInput::Peer(event())).await;
        }
    }

    /// Whether this is the broker's current incarnation.
    fn is_current(&self, mine: BrokerIncarnation) -> bool {
        self.me.borrow().as_ref().is_some_and(|me| me.incarnation == mine)
    }

    /// Waits until this incarnation has ended.
    async fn incarnation_ended(&self, mine: BrokerIncarnation) {
        let mut me = self.me.clone();
        let over = me.wait_for(|me| me.as_ref().is_none_or(|me| me.incarnation != mine)).await;
        if over.is_err() {
            tracing::debug!("the incarnation channel closed: the broker is stopping");
        }
    }
}

impl PeerConnection {
    async fn run_logged(
        self: Arc<PeerConnection>,
        shared: &Arc<Shared>,
        framed: Framed<Stream>,
    ) -> ConnectionEnd {
        tracing::debug!(peer = %self.peer, side = ?self.side, "peer connected");
        let end = self.run(shared, framed).await;
        shared.flapping.record_loss(self.peer, self.side, std::time::Instant::now());
        match &end {
            ConnectionEnd::Broken(error) => {
                tracing::warn!(
                    peer = %self.peer, side = ?self.side, reason = error.message,
                    "closed a peer connection after a protocol error"
                );
            }
            ConnectionEnd::Reset | ConnectionEnd::Silent | ConnectionEnd::Closed => {
                tracing::info!(peer = %self.peer, side = ?self.side, ?end, "peer disconnected");
            }
        }
        end
    }
}

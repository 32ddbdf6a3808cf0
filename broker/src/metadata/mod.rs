//! Cluster metadata. The catalog is a watched cache of the coordinator's tree (brokers, queues and
//! their leaders, exchanges and bindings) together with the declarations that change it. It feeds
//! the shards, the peer links and the publishers.
//!
//! *Invariants:*
//! - The version of a cached queue state never decreases.
//! - Only a tombstone deletes a durable queue. An ephemeral queue ends with its definition.
//! - A shard is told that a leader's registration is gone only after the state naming that leader
//!   was read on the same session.

pub(super) mod cache;
mod cas_batch;
pub(super) mod declare;
mod lookups;
mod move_progress;
mod rebalance;
pub(super) mod report;
mod routing;
pub mod session;
#[cfg(test)]
pub(crate) mod test_support;
#[cfg(test)]
mod tests;
mod tombstone_ack;
mod tombstones;

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use bellwether_coordinator::coordinator::{Coordinator, Version};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{FEATURE_LEVEL_POLICIES, QueueState};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerLife, ClusterId, QueueId, StoreId};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use bellwether_replication::CasOutcome;
use bellwether_routing::{RouteError, RoutingTable};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::auth::{Users, VerifiedPassword};
use crate::config::BrokerConfig;
use crate::names::{QueueKind, reply};
use crate::publish::{LeaderLookup, Leadership, PeerPort, ShardPort};
use crate::shard::ports::QueueStateStore;
use crate::telemetry::metrics::Counter;
use cache::tree::Tree;
use session::IncarnationSession;

pub use declare::bindings::check_arguments as check_binding_arguments;
pub use declare::exchanges::Unless;
pub use declare::policies::POLICIES_MAX;
pub(crate) use declare::queues::now_ms;
pub use declare::virtual_host_deletion::DeletionStep;
pub use move_progress::MoveRound;
pub use report::inventory::QueueRecord;
pub(crate) use report::listings::declared_options;
pub use tombstones::ReplacedStores;

/// Capacity of the watcher's command channel. Each declaration waits for its reply, so it has at
/// most one command outstanding.
const COMMANDS_MAX: usize = 256;

/// Maximum number of messages routed by headers per acquisition of the tree lock, which blocks the
/// watcher and any reader queued behind it.
const LOOKUP_BATCH_MAX: usize = 256;

/// Startup parameters of the catalog.
#[derive(Clone, Debug)]
pub struct CatalogConfig {
    pub me: BrokerId,
    /// The id of this broker's data directory.
    pub store: StoreId,
    pub cluster: ClusterId,
    /// Queues with a log in this broker's journal, so that one missing from the coordinator is
    /// detected.
    pub local_queues: Vec<QueueId>,
}

/// Handle to the metadata cache and its declarations. Clones share the cache.
#[derive(Clone)]
pub struct Catalog {
    shared: Arc<Shared>,
}

struct Shared {
    config: CatalogConfig,
    tree: RwLock<Tree>,
    /// Lock-free snapshot of the tree's users.
    users: ArcSwap<Users>,
    /// Passwords from which to derive SCRAM keys.
    verified_passwords: mpsc::Sender<VerifiedPassword>,
    /// Set after the first full read. From then on, an object missing from the tree did not exist.
    complete: AtomicBool,
    /// No watch event can have been missed since the last full read.
    up_to_date: AtomicBool,
    move_round: std::sync::Mutex<Option<MoveRound>>,
    /// Lock-free copy of the tree's routing version.
    routing_version: AtomicU64,
    incarnations: watch::Receiver<Option<IncarnationSession>>,
    shards: Arc<dyn ShardPort>,
    peers: Arc<dyn PeerPort>,
    changed: watch::Sender<u64>,
    rereads: Mutex<HashSet<QueueId>>,
    reread: Notify,
    commands: mpsc::Sender<Command>,
    tombstones: tombstone_ack::TombstoneAcks,
    cas_batcher: Arc<cas_batch::CasBatcher>,
    /// The reloadable configuration, which holds the declaration quotas.
    settings: watch::Receiver<Arc<BrokerConfig>>,
    declarations_in_flight: declare::quotas::DeclarationsInFlight,
    refused_by_quota: Counter,
    /// Per-message TTLs are enabled: brokers that lack support can no longer join.
    ttls_allowed: AtomicBool,
    /// Likewise for moving messages between queues.
    moves_allowed: AtomicBool,
    /// Likewise for AMQP and ephemeral queues.
    amqp_allowed: AtomicBool,
    /// See [`Catalog::allows_keyed_records`].
    keyed_records: AtomicBool,
    ephemeral_deletes: declare::ephemeral::EphemeralDeletes,
    bind_locks: declare::bind_locks::BindLocks,
    deferred_creates: declare::deferred_create::DeferredCreates,
    deferred_deletes: declare::deferred_delete::DeferredDeletes,
    /// The path bytes of the ephemeral queues that this broker is creating.
    ephemeral_bytes_in_flight: Arc<AtomicUsize>,
}

/// A request from a declaration to the watcher.
enum Command {
    /// Read these paths, and reply once they are in the cache.
    Refresh(Vec<bellwether_coordinator::coordinator::Path>, oneshot::Sender<()>),
    /// Apply a committed write of this broker, and reply once it is in the cache.
    Written(cache::own_write::OwnWrite, oneshot::Sender<()>),
    /// Reply once the cache routes by the binding that another broker has announced.
    Announced(Box<cache::announced::AnnouncedQueue>, oneshot::Sender<()>),
    /// Sync, apply every change committed so far, and reply.
    CatchUp(oneshot::Sender<()>),
}

impl Catalog {
    /// Creates the catalog and its watcher future, which the caller must run. The watcher follows
    /// each incarnation's session until `shutdown`.
    pub fn new(
        config: CatalogConfig,
        settings: watch::Receiver<Arc<BrokerConfig>>,
        incarnations: watch::Receiver<Option<IncarnationSession>>,
        shards: Arc<dyn ShardPort>,
        peers: Arc<dyn PeerPort>,
        shutdown: CancellationToken,
    ) -> (Catalog, impl Future<Output = ()> + Send + use<>) {
        let (commands, inbox) = mpsc::channel(COMMANDS_MAX);
        let (changed, _) = watch::channel(0);
        let (verified_passwords, passwords) = mpsc::channel(declare::scram_keys::WAITING_MAX);
        let shared = Arc::new(Shared {
            verified_passwords,
            users: ArcSwap::from_pointee(declare::users::empty_users()),
            tree: RwLock::new(Tree::default()),
            complete: AtomicBool::new(false),
            up_to_date: AtomicBool::new(false),
            move_round: std::sync::Mutex::default(),
            routing_version: AtomicU64::new(0),
            incarnations,
            shards,
            peers,
            changed,
            rereads: Mutex::new(HashSet::new()),
            reread: Notify::new(),
            commands,
            tombstones: tombstone_ack::TombstoneAcks::default(),
            cas_batcher: Arc::default(),
            settings,
            declarations_in_flight: declare::quotas::DeclarationsInFlight::default(),
            refused_by_quota: Counter::default(),
            ttls_allowed: AtomicBool::new(false),
            moves_allowed: AtomicBool::new(false),
            amqp_allowed: AtomicBool::new(false),
            keyed_records: AtomicBool::new(false),
            ephemeral_deletes: declare::ephemeral::EphemeralDeletes::default(),
            bind_locks: Default::default(),
            deferred_creates: Default::default(),
            deferred_deletes: Default::default(),
            ephemeral_bytes_in_flight: Arc::default(),
            config,
        });
        let watcher = cache::watcher::Watcher::new(Arc::clone(&shared), inbox);
        let strikes = tombstone_ack::run(Arc::clone(&shared));
        let keys = declare::scram_keys::run(Catalog { shared: Arc::clone(&shared) }, passwords);
        let run = async move {
            tokio::select! {
                () = watcher.run() => {}
                () = strikes => {}
                () = keys => {}
                () = shutdown.cancelled() => {}
            }
        };
        (Catalog { shared }, run)
    }

    /// A counter that changes whenever leaders, brokers or routes change.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.shared.changed.subscribe()
    }

    /// A counter that changes whenever routes change; see [`Catalog::route`].
    #[must_use]
    pub fn routing_version(&self) -> u64 {
        self.shared.routing_version.load(Ordering::Acquire)
    }

    fn look_up<T>(
        &self,
        exchange: &ExchangeName,
        look: impl FnOnce(&RoutingTable) -> Result<T, RouteError>,
    ) -> Result<T, ErrorBody> {
        // Exchanges are loaded before their bindings. With a partly loaded cache, messages would be
        // confirmed without reaching the queues whose bindings load later. The default exchange is
        // safe because it routes to a single named queue.
        if !exchange.is_default() && !self.is_complete() {
            let text = "this broker has just started and has not read all bindings yet; try again";
            return Err(ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text));
        }
        let found = look(&self.shared.tree().routing);
        found.map_err(|error| match &error {
            // The exchange exists, so this error is definite.
            RouteError::Internal { .. } => error.into(),
            RouteError::NoSuchExchange { .. } | RouteError::NoSuchQueue { .. } => {
                self.not_found_or_unavailable(error.into())
            }
        })
    }

    /// Returns a not-found error unchanged only if the cache is fully loaded and the session is
    /// connected. Otherwise makes it retryable, because clients treat not-found as final and the
    /// cache may be stale.
    fn not_found_or_unavailable(&self, error: ErrorBody) -> ErrorBody {
        if self.is_complete() && self.shared.connected().is_some() {
            return error;
        }
        let text = format!(
            "{}; this broker's metadata may be out of date and the coordinator cannot be reached: \
             try again",
            error.message
        );
        ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text)
    }

    /// Whether the coordinator session is connected.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.shared.connected().is_some()
    }

    /// Whether the first full read has finished.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.shared.complete.load(Ordering::Acquire)
    }

    /// Whether the cache follows the coordinator without a gap, so that what it lacks does not
    /// exist.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.shared.in_touch() && self.shared.up_to_date.load(Ordering::Acquire)
    }

    /// Looks up a queue by name.
    #[must_use]
    pub fn queue_named(&self, host: &VirtualHost, name: &QueueName) -> Option<QueueId> {
        self.shared.tree().routing.queue(host, name)
    }

    /// Whether this broker leads any queue other than an ephemeral one. Scans every queue.
    #[must_use]
    pub fn leads_any_queue(&self) -> bool {
        self.shared.tree().leads_any_queue(self.me())
    }

    /// The client address of a queue's leader, if it has a registered one.
    #[must_use]
    pub fn leader_address(&self, queue: QueueId) -> Option<BrokerAddress> {
        let tree = self.shared.tree();
        match tree.leader(queue) {
            Leadership::Led(lead) => {
                tree.brokers.get(&lead.incarnation).map(|record| record.address())
            }
            Leadership::Vacant | Leadership::Deleted => None,
        }
    }

    /// The client addresses of the live brokers.
    #[must_use]
    pub fn addresses(&self) -> Vec<BrokerAddress> {
        self.shared.tree().brokers.values().map(|record| record.address()).collect()
    }

    /// Allocates the id of a reply queue on this broker. The queue must be created on its
    /// shard before its name is disclosed.
    ///
    /// # Errors
    /// A live broker is too old to route to reply queues.
    pub fn new_reply_queue_id(&self, host: &VirtualHost) -> Result<QueueId, ErrorBody> {
        self.check_live_feature_level(FEATURE_LEVEL_POLICIES, "reply queues")?;
        Ok(reply::id(self.me(), host, rand::random()))
    }

    /// The cluster's id.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.shared.config.cluster
    }

    /// The number of declarations refused because a quota was reached.
    #[must_use]
    pub fn refused_by_quota(&self) -> u64 {
        self.shared.refused_by_quota.get()
    }

    /// This broker's id.
    #[must_use]
    pub fn me(&self) -> BrokerId {
        self.shared.config.me
    }
}

impl LeaderLookup for Catalog {
    fn leader(&self, queue: QueueId) -> Leadership {
        self.shared.tree().leader(queue)
    }

    fn is_current(&self) -> bool {
        self.shared.in_touch()
    }

    fn default_routing_key(&self, queue: QueueId) -> Option<RoutingKey> {
        let tree = self.shared.tree();
        RoutingKey::new(tree.queue(queue)?.0.name.as_str()).ok()
    }

    fn alternative_broker(&self, queue: QueueId) -> Option<BrokerAddress> {
        let (me, tree) = (self.shared.config.me, self.shared.tree());
        let address = |broker| tree.broker_by_id(broker).map(|record| record.address());
        if let Leadership::Led(lead) = tree.leader(queue)
            && lead.incarnation.broker != me
        {
            return address(lead.incarnation.broker);
        }
        // This broker was the last known leader. Any successor is one of the in-sync replicas.
        let (_, state, _) = tree.queue(queue).filter(|_| !self.shared.in_touch())?;
        state
            .isr
            .iter()
            .map(|member| member.broker)
            .filter(|broker| *broker != me)
            .find_map(address)
    }
}

#[async_trait]
impl QueueStateStore for Catalog {
    async fn cas(
        &self,
        incarnation: BrokerLife,
        queue: QueueId,
        version: Version,
        state: QueueState,
    ) -> CasOutcome {
        let session = match self.shared.incarnations.borrow().as_ref() {
            Some(present) if present.id == incarnation => present.coordinator.clone(),
            _ => return CasOutcome::NotSent,
        };
        let path = paths::queue_state(queue);
        // An ephemeral queue has no state document, and no other replica that could take over.
        if QueueKind::of(queue).is_ephemeral() {
            return CasOutcome::NotSent;
        }
        self.shared.cas_batcher.set(session, path, state.to_bytes(), version).await
    }

    fn delete_unused(&self, queue: QueueId) {
        tokio::spawn(self.clone().auto_delete_queue(queue));
    }

    fn reread(&self, queues: Vec<QueueId>) {
        self.shared.rereads.lock().unwrap_or_else(PoisonError::into_inner).extend(queues);
        self.shared.reread.notify_one();
    }
}

impl Shared {
    fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.tree.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn tree_mut(&self) -> RwLockWriteGuard<'_, Tree> {
        self.tree.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn session(&self) -> Option<Arc<dyn Coordinator>> {
        self.incarnations.borrow().as_ref().map(|incarnation| Arc::clone(&incarnation.coordinator))
    }

    /// The session, if it is currently connected.
    fn connected(&self) -> Option<Arc<dyn Coordinator>> {
        let incarnation = self.incarnations.borrow();
        incarnation
            .as_ref()
            .filter(|incarnation| incarnation.connected)
            .map(|incarnation| Arc::clone(&incarnation.coordinator))
    }

    /// Whether the session is connected or was disconnected only briefly.
    fn in_touch(&self) -> bool {
        self.incarnations
            .borrow()
            .as_ref()
            .is_some_and(|incarnation| incarnation.recently_connected)
    }

    /// Wakes the subscribers to metadata changes.
    fn notify_changed(&self) {
        self.changed.send_modify(|version| *version += 1);
    }
}

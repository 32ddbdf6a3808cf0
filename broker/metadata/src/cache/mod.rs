//! The metadata cache: an in-memory mirror of the coordinator's tree, the watcher that keeps it
//! current, and the feed that sends changes to shards and peer connections. Nothing here changes
//! the coordinator's tree.

mod added_binding;
mod announced;
mod binding_identity;
pub(super) mod buckets;
pub(super) mod effective;
pub(super) mod event_exchange;
pub(super) mod exchange_types;
mod features;
mod federation;
mod feed;
mod format;
mod leaders;
pub(super) mod lookups;
pub(super) mod operator_policy;
pub(super) mod own_deletes;
pub(super) mod own_write;
mod partitions;
mod pending;
pub(super) mod policies;
mod policy_target;
pub(super) mod quota_usage;
mod read_replicas;
mod recent_deletes;
mod recent_updates;
pub(super) mod refresh;
pub(super) mod routing;
pub(super) mod session_caps;
mod sparkplug;
pub(super) mod topic_logs;
pub(super) mod tree;
mod users;
mod versions;
mod watcher;

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use arc_swap::ArcSwap;
use bellwether_config::BrokerConfig;
use bellwether_coordinator::coordinator::{Coordinator, Path};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, ClusterId, QueueId, StoreId};
use bellwether_shard::publish::{PeerPort, ShardPort};
use bellwether_shard::routing_gate::RoutingGate;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use self::buckets::KnownBuckets;
use self::own_deletes::OwnDeletes;
use self::tree::Tree;
use crate::copy::MetadataCopy;
use crate::events::Events;
use crate::session::IncarnationSession;
use crate::users::{Users, VerifiedPassword};

/// Capacity of the watcher's command channel. Each declaration waits for its reply, so it has at
/// most one command outstanding.
const COMMANDS_MAX: usize = 256;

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
    /// Where a new replica's definition is saved before its first confirm.
    pub copy: Option<Arc<MetadataCopy>>,
}

/// Read-only handle to the metadata cache. Clones share the cache.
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
    /// Since when the watcher has been waiting for the coordinator.
    reading_since: Mutex<Option<Instant>>,
    /// When the last sync began whose changes are all in the cache.
    synced_at: Mutex<Option<Instant>>,
    buckets: Mutex<KnownBuckets>,
    /// Lock-free copy of the tree's routing version.
    routing_version: AtomicU64,
    routing_gate: Arc<RoutingGate>,
    is_left_behind: AtomicBool,
    events: Arc<Events>,
    incarnations: watch::Receiver<Option<IncarnationSession>>,
    shards: Arc<dyn ShardPort>,
    peers: Arc<dyn PeerPort>,
    changed: watch::Sender<u64>,
    /// A copy of the tree's counter, which also covers parameters and policies.
    lasting_updates: watch::Sender<u64>,
    rereads: Mutex<HashSet<QueueId>>,
    reread: Notify,
    commands: mpsc::Sender<Command>,
    /// The reloadable configuration, which holds the declaration quotas.
    settings: watch::Receiver<Arc<BrokerConfig>>,
    topic_subscribers: OnceLock<Weak<dyn topic_logs::TopicSubscribers>>,
    deletes: Arc<dyn OwnDeletes>,
}

/// A request from a declaration to the watcher.
enum Command {
    /// Read these paths and those of all watch events so far, and reply once they are in the cache.
    Refresh(Vec<Path>, oneshot::Sender<()>),
    /// The same, unless the condition already holds.
    RefreshUnless(Box<dyn Fn(&Tree) -> bool + Send + Sync>, Vec<Path>, oneshot::Sender<()>),
    /// Apply a committed write of this broker, and reply once it is in the cache.
    Written(own_write::OwnWrite, oneshot::Sender<()>),
    /// Reply once the cache routes by the binding that another broker has announced.
    Announced(Box<announced::AnnouncedQueue>, oneshot::Sender<()>),
    /// Sync, apply every change committed so far, and reply.
    CatchUp(oneshot::Sender<()>),
    /// The same, through a server that has a quorum.
    CatchUpWithQuorum(oneshot::Sender<()>),
}

impl Catalog {
    /// Creates the catalog and its watcher future, which the caller must run. The watcher follows
    /// each incarnation's session.
    pub(super) fn new(
        config: CatalogConfig,
        settings: watch::Receiver<Arc<BrokerConfig>>,
        incarnations: watch::Receiver<Option<IncarnationSession>>,
        shards: Arc<dyn ShardPort>,
        peers: Arc<dyn PeerPort>,
        deletes: Arc<dyn OwnDeletes>,
        verified_passwords: mpsc::Sender<VerifiedPassword>,
    ) -> (Catalog, impl Future<Output = ()> + Send + use<>) {
        let (commands, inbox) = mpsc::channel(COMMANDS_MAX);
        let (changed, _) = watch::channel(0);
        let mut tree = Tree::default();
        tree.is_standalone = settings.borrow().standalone;
        tree.routing.escapes_sparkplug = settings.borrow().protocols.mqtt_sparkplug;
        let shared = Arc::new(Shared {
            verified_passwords,
            users: ArcSwap::from_pointee(users::empty_users()),
            tree: RwLock::new(tree),
            complete: AtomicBool::new(false),
            up_to_date: AtomicBool::new(false),
            reading_since: Mutex::new(None),
            synced_at: Mutex::new(None),
            buckets: Mutex::default(),
            routing_version: AtomicU64::new(0),
            routing_gate: Arc::default(),
            is_left_behind: AtomicBool::new(false),
            events: Arc::default(),
            incarnations,
            shards,
            peers,
            changed,
            lasting_updates: watch::Sender::new(0),
            rereads: Mutex::new(HashSet::new()),
            reread: Notify::new(),
            commands,
            settings,
            topic_subscribers: OnceLock::new(),
            deletes,
            config,
        });
        let watcher = watcher::Watcher::new(Arc::clone(&shared), inbox);
        (Catalog { shared }, watcher.run())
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

    /// A publish must wait while this is closed.
    #[inline]
    #[must_use]
    pub fn routing_gate(&self) -> &Arc<RoutingGate> {
        &self.shared.routing_gate
    }

    /// Whether this broker must close and refuse client connections, because it cannot reach the
    /// coordinator and its peers have gone on without it.
    #[must_use]
    pub fn is_left_behind(&self) -> bool {
        self.shared.is_left_behind.load(Ordering::Acquire)
    }

    /// Returns whether that is a change, which also wakes the subscribers to [`Catalog::changes`].
    pub fn set_left_behind(&self, is_left_behind: bool) -> bool {
        let was_left_behind = self.shared.is_left_behind.swap(is_left_behind, Ordering::AcqRel);
        let has_changed = was_left_behind != is_left_behind;
        if has_changed {
            self.shared.notify_changed();
        }
        has_changed
    }

    /// Whether the cache lists this broker's present incarnation as live.
    #[must_use]
    pub fn lists_own_incarnation(&self) -> bool {
        self.incarnation().is_some_and(|own| self.tree().brokers.contains_key(&own))
    }

    /// The session timeout that the coordinator has granted, or else the configured one.
    #[must_use]
    pub fn session_timeout(&self) -> std::time::Duration {
        match self.session() {
            Some(session) => session.session().timeout,
            None => self.broker_config().timing.session_timeout,
        }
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
    pub fn is_up_to_date(&self) -> bool {
        self.shared.in_touch() && self.shared.up_to_date.load(Ordering::Acquire)
    }

    /// Whether this broker and its connected peers are most of the brokers last known to be live.
    #[must_use]
    pub fn reaches_most_brokers(&self) -> bool {
        let live: Vec<_> = self.tree().brokers.keys().copied().collect();
        let is_reached = |one: &&BrokerIncarnation| {
            one.broker == self.me() || self.shared.peers.is_connected(**one)
        };
        2 * live.iter().filter(is_reached).count() > live.len()
    }

    /// The broker's present configuration.
    pub fn broker_config(&self) -> Arc<BrokerConfig> {
        self.shared.settings.borrow().clone()
    }

    /// Waits briefly for a configuration that replaces `earlier`. An overridden setting causes none.
    pub async fn await_reload(&self, earlier: &Arc<BrokerConfig>) {
        const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
        let mut settings = self.shared.settings.clone();
        let reloaded = settings.wait_for(|config| !Arc::ptr_eq(config, earlier));
        if tokio::time::timeout(TIMEOUT, reloaded).await.is_err() {
            tracing::debug!("a changed setting has not changed this broker's configuration");
        }
    }

    /// The cluster's id.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.shared.config.cluster
    }

    /// This broker's id.
    #[must_use]
    pub fn me(&self) -> BrokerId {
        self.shared.config.me
    }
}

// What reports and declarations may use of the shared state. They cannot change the tree.
impl Catalog {
    pub(super) fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.shared.tree()
    }

    pub(super) fn lasting_updates(&self) -> watch::Receiver<u64> {
        self.shared.lasting_updates.subscribe()
    }

    pub(super) fn buckets(&self) -> MutexGuard<'_, KnownBuckets> {
        self.shared.buckets.lock()
    }

    pub(super) fn config(&self) -> &CatalogConfig {
        &self.shared.config
    }

    pub(super) fn peers(&self) -> &dyn PeerPort {
        &*self.shared.peers
    }

    pub(super) fn shards(&self) -> &dyn ShardPort {
        &*self.shared.shards
    }

    /// This broker's incarnation, while it has a coordinator session.
    #[must_use]
    pub fn incarnation(&self) -> Option<BrokerIncarnation> {
        self.shared.incarnations.borrow().as_ref().map(|incarnation| incarnation.id)
    }

    pub(super) fn incarnations(&self) -> &watch::Receiver<Option<IncarnationSession>> {
        &self.shared.incarnations
    }

    pub(super) fn session(&self) -> Option<Arc<dyn Coordinator>> {
        self.shared.session()
    }

    /// The session, if it is currently connected.
    pub(super) fn connected(&self) -> Option<Arc<dyn Coordinator>> {
        self.shared.connected()
    }

    /// Whether the session is connected or was disconnected only briefly.
    pub(super) fn in_touch(&self) -> bool {
        self.shared.in_touch()
    }

    /// Asks the watcher to read the states of these queues again.
    pub(super) fn reread(&self, queues: Vec<QueueId>) {
        self.shared.rereads.lock().extend(queues);
        self.shared.reread.notify_one();
    }
}

#[cfg(test)]
impl Catalog {
    pub(super) fn tree_mut(&self) -> RwLockWriteGuard<'_, Tree> {
        self.shared.tree_mut()
    }

    pub(super) fn set_complete(&self, complete: bool) {
        self.shared.complete.store(complete, Ordering::Release);
    }
}

impl Shared {
    fn reading_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.reading_since.lock()
    }

    fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.tree.read()
    }

    fn tree_mut(&self) -> RwLockWriteGuard<'_, Tree> {
        self.tree.write()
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

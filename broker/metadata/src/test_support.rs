//! Test support: a catalog with an embedded coordinator, and recording doubles for the shards and
//! peer connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bellwether_config::{Addresses, BrokerConfig, Quotas};
use bellwether_coordinator::coordinator::{
    Conflict, Connector, Coordinator, Document, Path, ReadError, SessionEvent, SessionInfo,
    Version, Write, WriteError,
};
use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig, Faults};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    BrokerRecord, ClusterRecord, FORMAT_PREVIOUS, StoreRecord, UnknownFields,
};
use bellwether_coordinator::tombstone::registered;
use bellwether_protocol::client::{QueueOptions, Response};
use bellwether_protocol::ids::{BrokerIncarnation, ClusterId, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::publish::{PeerPort, ShardPort};
use bellwether_shard::shard::input::{LiveBrokers, QueuePublish, ShardInput};
pub use bellwether_shard::test_support::{incarnation_of, record};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::session::IncarnationSession;
use super::{Catalog, CatalogConfig, Declarations};

/// A test that waits longer than this has failed.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A single shard that records its inputs.
pub struct RecordingShard {
    inputs: mpsc::Sender<ShardInput>,
    recorded: tokio::sync::Mutex<mpsc::Receiver<ShardInput>>,
    full: AtomicBool,
    room: Notify,
}

impl RecordingShard {
    pub fn new() -> Arc<RecordingShard> {
        let (inputs, noted) = mpsc::channel(10_000);
        let (full, room) = (AtomicBool::new(false), Notify::new());
        Arc::new(RecordingShard { inputs, recorded: tokio::sync::Mutex::new(noted), full, room })
    }

    /// Returns the next input that `pick` accepts, discarding earlier ones.
    pub async fn next<T>(&self, pick: impl Fn(ShardInput) -> Option<T>) -> T {
        let mut noted = self.recorded.lock().await;
        let found = async {
            loop {
                let input = noted.recv().await.expect("the sender outlives the receiver");
                if let Some(found) = pick(input) {
                    return found;
                }
            }
        };
        timeout(TEST_TIMEOUT, found).await.expect("the shard receives the input in time")
    }

    pub fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::Release);
        self.room.notify_waiters();
    }
}

#[async_trait]
impl ShardPort for RecordingShard {
    fn shards(&self) -> usize {
        1
    }

    fn shard_of(&self, _queue: QueueId) -> usize {
        0
    }

    async fn send(&self, _shard: usize, input: ShardInput) {
        // Tests that inspect no inputs drop the shard.
        let _dropped = self.inputs.send(input).await;
    }

    fn try_send(&self, _shard: usize, input: ShardInput) -> Result<(), Box<ShardInput>> {
        if self.full.load(Ordering::Acquire) {
            return Err(Box::new(input));
        }
        self.inputs.try_send(input).map_err(|error| Box::new(error.into_inner()))
    }

    async fn wait_for_capacity(&self, _shard: usize) {
        loop {
            let room = self.room.notified();
            if !self.full.load(Ordering::Acquire) {
                return;
            }
            room.await;
        }
    }
}

/// Peer connections that record forwarded publishes. They are all up or all down.
#[derive(Default)]
pub struct RecordingPeers {
    pub up: AtomicBool,
    /// What `is_connected` reports.
    pub connected: AtomicBool,
    forwarded: Mutex<Vec<(BrokerIncarnation, QueuePublish)>>,
    grew: Notify,
}

impl RecordingPeers {
    /// Waits until `count` publishes were forwarded, and takes them.
    pub async fn forwarded(&self, count: usize) -> Vec<(BrokerIncarnation, QueuePublish)> {
        let grown = async {
            loop {
                let grew = self.grew.notified();
                if self.forwarded.lock().len() >= count {
                    return std::mem::take(&mut *self.forwarded.lock());
                }
                grew.await;
            }
        };
        timeout(TEST_TIMEOUT, grown).await.expect("the publishes are forwarded in time")
    }
}

impl PeerPort for RecordingPeers {
    fn is_connected(&self, _to: BrokerIncarnation) -> bool {
        self.connected.load(Ordering::Acquire)
    }

    fn forward(
        &self,
        to: BrokerIncarnation,
        publish: QueuePublish,
    ) -> Result<(), Box<QueuePublish>> {
        if !self.up.load(Ordering::Acquire) {
            return Err(Box::new(publish));
        }
        self.forwarded.lock().push((to, publish));
        self.grew.notify_one();
        Ok(())
    }

    fn brokers(&self, _live: &LiveBrokers) {}
}

/// A coordinator that applies writes immediately but delays the response.
#[derive(Debug)]
pub struct DelayedCoordinator {
    inner: Arc<dyn Coordinator>,
    after: Duration,
    delays_reads: bool,
}

impl DelayedCoordinator {
    /// Delays only writes.
    pub fn new(inner: Arc<dyn Coordinator>, after: Duration) -> DelayedCoordinator {
        DelayedCoordinator { inner, after, delays_reads: false }
    }

    /// Delays reads and syncs too.
    pub fn distant(inner: Arc<dyn Coordinator>, round_trip: Duration) -> DelayedCoordinator {
        DelayedCoordinator { inner, after: round_trip, delays_reads: true }
    }

    async fn delay_read(&self) {
        if self.delays_reads {
            tokio::time::sleep(self.after).await;
        }
    }
}

#[async_trait]
impl Coordinator for DelayedCoordinator {
    fn session(&self) -> SessionInfo {
        self.inner.session()
    }

    async fn read(&self, path: &Path) -> Result<Option<Document>, ReadError> {
        self.delay_read().await;
        self.inner.read(path).await
    }

    async fn read_many(&self, paths: &[Path]) -> Result<Vec<Option<Document>>, ReadError> {
        self.delay_read().await;
        self.inner.read_many(paths).await
    }

    async fn children(&self, path: &Path) -> Result<Vec<String>, ReadError> {
        self.delay_read().await;
        self.inner.children(path).await
    }

    async fn sync(&self) -> Result<(), ReadError> {
        self.delay_read().await;
        self.inner.sync().await
    }

    async fn write(&self, writes: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError> {
        let begun = tokio::time::Instant::now();
        let answer = self.inner.write(writes).await;
        tokio::time::sleep_until(begun + self.after).await;
        answer
    }

    async fn make_parents(&self, path: &Path) -> Result<(), WriteError> {
        self.inner.make_parents(path).await
    }

    async fn watch(&self, watched: &[Path]) -> Result<mpsc::Receiver<SessionEvent>, ReadError> {
        self.inner.watch(watched).await
    }

    async fn close(&self) -> Result<(), ReadError> {
        self.inner.close().await
    }
}

/// One broker's catalog with its test doubles.
pub struct TestBroker {
    pub embedded: Embedded,
    pub session: Arc<dyn Coordinator>,
    pub me: BrokerIncarnation,
    pub catalog: Catalog,
    pub declarations: Declarations,
    pub shard: Arc<RecordingShard>,
    pub peers: Arc<RecordingPeers>,
    pub incarnations: watch::Sender<Option<IncarnationSession>>,
    settings: watch::Sender<Arc<BrokerConfig>>,
    stop: CancellationToken,
}

impl Drop for TestBroker {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

pub fn host() -> VirtualHost {
    VirtualHost::default()
}

pub fn queue(name: &str) -> QueueName {
    QueueName::new(name).unwrap()
}

pub fn options(replicas: u8) -> QueueOptions {
    QueueOptions { replicas, ..QueueOptions::default() }
}

impl TestBroker {
    /// A new cluster with broker 1.
    pub async fn new() -> TestBroker {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        TestBroker::join(embedded, 1, Vec::new()).await
    }

    /// Another broker on the same coordinator, with local logs for `local_queues`.
    pub async fn join(embedded: Embedded, broker: u32, local_queues: Vec<QueueId>) -> TestBroker {
        let (test_broker, watcher) = TestBroker::begin(embedded, broker, local_queues).await;
        tokio::spawn(watcher);
        let me = test_broker.me;
        test_broker
            .until("the catalog is complete", |catalog| {
                catalog.is_complete()
                    && catalog.addresses().iter().any(|address| address.broker == me.broker)
            })
            .await;
        test_broker
    }

    /// A broker that has just started and never loads any metadata.
    pub async fn without_watcher() -> TestBroker {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        TestBroker::begin(embedded, 1, Vec::new()).await.0
    }

    /// A broker and its watcher future. The cache advances only while the test polls the watcher.
    pub async fn with_paused_watcher() -> (TestBroker, impl Future<Output = ()> + Send) {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        TestBroker::begin(embedded, 1, Vec::new()).await
    }

    async fn begin(
        embedded: Embedded,
        broker: u32,
        local_queues: Vec<QueueId>,
    ) -> (TestBroker, impl Future<Output = ()> + Send) {
        let session = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        for dir in paths::directories() {
            session.make_parents(&dir).await.unwrap();
        }
        let cluster = ClusterId(Uuid::from_u128(9));
        create_cluster(&*session, cluster).await;
        let me = incarnation_of(broker);
        register(&*session, me).await;
        let (incarnations, lived) = watch::channel(Some(IncarnationSession {
            id: me,
            coordinator: Arc::clone(&session),
            connected: true,
            recently_connected: true,
        }));
        let shard = RecordingShard::new();
        let peers = Arc::new(RecordingPeers::default());
        let stop = CancellationToken::new();
        let config = CatalogConfig {
            me: me.broker,
            store: record(me).store,
            cluster,
            local_queues,
            copy: None,
        };
        let addresses = Addresses { client: "h:1".into(), peer: "h:2".into() };
        let (settings, set) =
            watch::channel(Arc::new(BrokerConfig::new(me.broker, "data".into(), addresses)));
        let gate = Arc::clone(&shard) as Arc<dyn ShardPort>;
        let port = Arc::clone(&peers) as Arc<dyn PeerPort>;
        let (declarations, watcher) =
            Declarations::new(config, set, lived, gate, port, stop.clone());
        let test_broker = TestBroker {
            embedded,
            session,
            me,
            catalog: declarations.catalog().clone(),
            declarations,
            shard,
            peers,
            incarnations,
            settings,
            stop,
        };
        (test_broker, watcher)
    }

    /// Waits until a condition on the catalog holds.
    pub async fn until(&self, fact: &str, holds: impl Fn(&Catalog) -> bool) {
        let mut changes = self.catalog.changes();
        let waited = async {
            while !holds(&self.catalog) {
                changes.changed().await.expect("the catalog is running");
            }
        };
        timeout(TEST_TIMEOUT, waited).await.unwrap_or_else(|_| panic!("{fact}"));
    }

    /// Overwrites the cluster format, as another broker or a restored backup would.
    pub async fn set_format(&self, format: u32) {
        let path = paths::cluster();
        let document = self.session.read(&path).await.unwrap().unwrap();
        let record = ClusterRecord { format, ..ClusterRecord::parse(&document.bytes).unwrap() };
        let write = Write::Set { path, bytes: record.to_bytes(), version: document.version };
        self.session.write(vec![write]).await.unwrap();
    }

    /// Changes the declaration quotas.
    pub fn set_quotas(&self, change: impl FnOnce(&mut Quotas)) {
        self.settings.send_modify(|config| change(&mut Arc::make_mut(config).limits.quotas));
    }

    pub fn faults(&self) -> Faults {
        self.embedded.faults()
    }

    /// Sets whether the session is connected, as the session task would.
    pub fn set_connected(&self, connected: bool) {
        self.incarnations.send_modify(|incarnation| {
            let incarnation = incarnation.as_mut().expect("there is a session");
            (incarnation.connected, incarnation.recently_connected) =
                (connected, incarnation.recently_connected || connected);
        });
    }

    /// Marks the session as disconnected for long enough to be isolated, as the session task would.
    pub fn isolate(&self) {
        self.set_connected(false);
        self.incarnations.send_modify(|incarnation| {
            incarnation.as_mut().expect("there is a session").recently_connected = false
        });
    }

    /// Declares a queue with one replica.
    pub async fn declare(&self, name: &str) -> QueueId {
        match self.declarations.declare_queue(&host(), &queue(name), options(1)).await.unwrap() {
            Response::Declared { queue, .. } => queue.id,
            other => panic!("{other:?}"),
        }
    }
}

/// Creates the cluster record of an upgrade that is not finalized, unless it exists.
async fn create_cluster(session: &dyn Coordinator, cluster: ClusterId) {
    let record = ClusterRecord { cluster, format: FORMAT_PREVIOUS, unknown: UnknownFields::new() };
    let (path, bytes) = (paths::cluster(), record.to_bytes());
    match session.write(vec![Write::Create { path, bytes, ephemeral: false }]).await {
        Ok(_) | Err(WriteError::Refused { conflict: Conflict::Exists, .. }) => {}
        Err(error) => panic!("{error}"),
    }
}

/// Registers a broker as live and records its store.
pub async fn register(session: &dyn Coordinator, incarnation: BrokerIncarnation) {
    register_with(session, record(incarnation)).await;
}

/// Registers a broker with the given record.
pub async fn register_with(session: &dyn Coordinator, record: BrokerRecord) {
    let incarnation = record.incarnation;
    let path = paths::live_broker(incarnation);
    let live = Write::Create { path, bytes: record.to_bytes(), ephemeral: true };
    let (broker, path) = (incarnation.broker, paths::store(incarnation.broker));
    let present = session.read(&path).await.unwrap();
    let before = present.as_ref().map(|document| StoreRecord::parse(&document.bytes).unwrap());
    let registered_as = Some(incarnation.incarnation);
    let bytes =
        StoreRecord { registered_as, ..registered(before, broker, record.store) }.to_bytes();
    let store = match present {
        Some(before) => Write::Set { path, bytes, version: before.version },
        None => Write::Create { path, bytes, ephemeral: false },
    };
    session.write(vec![live, store]).await.unwrap();
}

//! Tests of peer connections over loopback: two real `Peers`, or one and a scripted peer.

mod exchange;
mod failure_detection;
mod lanes;
mod over_tls;
mod relay;
mod tls_rollout;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Instant;

use async_trait::async_trait;
use bellwether_coordinator::records::{BrokerRecord, FEATURE_LEVEL, UnknownFields};
use bellwether_log::{Batch, Enqueue, Record};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{Incarnation, Member, Offset, OffsetRange, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::peer::{AppendRun, PeerHello, Purpose, Subscription};
use bellwether_shard::shard::input::{Lease, LeaseGrants, PublishOrigin};
use bellwether_shard::shard::ports::{SnapshotBatches, SnapshotHead, SnapshotPart};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use uuid::Uuid;

use super::*;
use crate::metadata::test_support::TEST_TIMEOUT;

/// The lease grant duration in these tests; long enough for a busy machine.
const LEASE_GRANT: Duration = Duration::from_millis(300);
/// How many shard inputs are buffered before the test must receive them.
const INPUTS_MAX: usize = 10_000;

fn queue(number: u128) -> QueueId {
    QueueId(Uuid::from_u128(number))
}

fn incarnation_of(broker: u32, incarnation: u64) -> BrokerIncarnation {
    BrokerIncarnation { broker: BrokerId(broker), incarnation: Incarnation(incarnation) }
}

fn store(broker: u32) -> StoreId {
    StoreId(Uuid::from_u128(u128::from(broker)))
}

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(7));

/// Fake shards that pass their inputs to the test.
struct FakeShards {
    inputs: mpsc::Sender<(usize, ShardInput)>,
    shards: usize,
}

#[async_trait]
impl ShardPort for FakeShards {
    fn shards(&self) -> usize {
        self.shards
    }

    fn shard_of(&self, queue: QueueId) -> usize {
        (queue.0.as_u128() % self.shards as u128) as usize
    }

    async fn send(&self, shard: usize, input: ShardInput) {
        self.inputs.send((shard, input)).await.expect("the test dropped its receiver");
    }

    fn try_send(&self, shard: usize, input: ShardInput) -> Result<(), Box<ShardInput>> {
        self.inputs.try_send((shard, input)).map_err(|error| Box::new(error.into_inner().1))
    }

    async fn wait_for_capacity(&self, _shard: usize) {}
}

/// One broker's `Peers`, and the inputs that its shards received.
struct Broker {
    peers: Arc<Peers>,
    address: SocketAddr,
    me: watch::Sender<Option<LocalBroker>>,
    inputs: mpsc::Receiver<(usize, ShardInput)>,
    /// Received frames that the test has not consumed yet.
    frames: VecDeque<PeerFrame>,
    leases: Arc<Leases>,
    shutdown: CancellationToken,
}

impl Broker {
    async fn start(broker: u32) -> Broker {
        Broker::with(broker, 1, CLUSTER, 8 * 1024 * 1024).await
    }

    async fn with(
        broker: u32,
        shards: usize,
        cluster: ClusterId,
        outbox_bytes_max: usize,
    ) -> Broker {
        Broker::secured(broker, shards, cluster, outbox_bytes_max, None).await
    }

    async fn secured(
        broker: u32,
        shards: usize,
        cluster: ClusterId,
        outbox_bytes_max: usize,
        tls: Option<Arc<PeerTls>>,
    ) -> Broker {
        Broker::in_change_over(broker, shards, cluster, outbox_bytes_max, tls, false).await
    }

    async fn in_change_over(
        broker: u32,
        shards: usize,
        cluster: ClusterId,
        outbox_bytes_max: usize,
        tls: Option<Arc<PeerTls>>,
        allow_plaintext: bool,
    ) -> Broker {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (me, mine) = watch::channel(Some(LocalBroker {
            incarnation: incarnation_of(broker, 1),
            ready: true,
        }));
        let (sender, inputs) = mpsc::channel(INPUTS_MAX);
        let leases = Arc::new(Leases::default());
        let shutdown = CancellationToken::new();
        let config = PeersConfig {
            cluster,
            store: store(broker),
            lease_grant: LEASE_GRANT,
            tls,
            allow_plaintext,
            outbox_bytes_max,
            journal_bytes_max: 32 * 1024 * 1024,
            snapshot_bytes_per_second: 64 * 1024 * 1024,
            idle_timeout: idle_timeout(Duration::from_secs(6)),
        };
        let dependencies = Dependencies {
            probes: Arc::new(super::Probes::new(Arc::default(), Arc::default())),
            journal: Arc::default(),
            me: mine,
            shards: Arc::new(FakeShards { inputs: sender, shards }),
            leases: leases.clone(),
            metrics: Arc::default(),
            tracker: TaskTracker::new(),
            shutdown: shutdown.clone(),
        };
        let peers = Peers::start_with(config, Some(listener), dependencies);
        Broker { peers, address, me, inputs, frames: VecDeque::new(), leases, shutdown }
    }

    fn dials(&self, broker: u32, address: SocketAddr) {
        self.peers.brokers(&LiveBrokers {
            brokers: vec![record(broker, address)],
            is_loaded: true,
            ..LiveBrokers::default()
        });
    }

    /// Like `dials`, for a broker that advertises peer TLS.
    fn dials_who_speaks_tls(&self, broker: u32, address: SocketAddr) {
        let record = BrokerRecord { peer_tls: true, ..record(broker, address) };
        self.peers.brokers(&LiveBrokers {
            brokers: vec![record],
            is_loaded: true,
            ..LiveBrokers::default()
        });
    }

    /// Returns the next shard input that `wanted` maps to `Some`, and discards earlier ones.
    async fn next_input<T>(&mut self, mut wanted: impl FnMut(usize, ShardInput) -> Option<T>) -> T {
        let waiting = async {
            loop {
                let (shard, input) = self.inputs.recv().await.expect("the peer tasks have stopped");
                if let Some(found) = wanted(shard, input) {
                    return found;
                }
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, waiting)
            .await
            .expect("timed out waiting for a shard input")
    }

    async fn next_up(&mut self, side: Side) -> (BrokerIncarnation, Option<Arc<LeaseGrants>>) {
        self.next_input(|_, input| match input {
            ShardInput::Peer(PeerEvent::Up { peer, side: on, promises: grants, .. })
                if on == side =>
            {
                Some((peer, grants))
            }
            _ => None,
        })
        .await
    }

    async fn next_down(&mut self, side: Side) -> BrokerIncarnation {
        self.next_input(|_, input| match input {
            ShardInput::Peer(PeerEvent::Down { peer, side: on, .. }) if on == side => Some(peer),
            _ => None,
        })
        .await
    }

    async fn next_dead(&mut self) -> BrokerIncarnation {
        self.next_input(|_, input| match input {
            ShardInput::Peer(PeerEvent::Dead { peer }) => Some(peer),
            _ => None,
        })
        .await
    }

    async fn next_frame<T>(&mut self, mut wanted: impl FnMut(PeerFrame) -> Option<T>) -> T {
        loop {
            if let Some(found) =
                std::iter::from_fn(|| self.frames.pop_front()).find_map(&mut wanted)
            {
                return found;
            }
            let frames = self.next_input(|_, input| match input {
                ShardInput::Peer(PeerEvent::Frames { frames, .. }) => Some(frames),
                _ => None,
            });
            let frames = frames.await;
            self.frames.extend(frames);
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

fn record(broker: u32, address: SocketAddr) -> BrokerRecord {
    BrokerRecord {
        incarnation: incarnation_of(broker, 1),
        store: store(broker),
        client_address: String::new(),
        peer_address: address.to_string(),
        host: String::new(),
        version: String::new(),
        rack: None,
        peer_tls: false,
        disk_stalls: false,
        disk_full: false,
        slow: None,
        clock_skew_ms: None,
        clock_disputed: false,
        has_rack_floor: false,
        open_ports: Vec::new(),
        stream_addresses: Default::default(),
        import_problems: Vec::new(),
        unusable_replicas: Default::default(),
        feature_level: FEATURE_LEVEL,
        unknown: UnknownFields::new(),
    }
}

/// Connects follower 2 to leader 1, and waits until both report the connection up.
async fn follower_and_leader() -> (Broker, Broker, Arc<LeaseGrants>) {
    let mut leader = Broker::start(1).await;
    let mut follower = Broker::start(2).await;
    follower.dials(1, leader.address);
    follower.next_up(Side::Dialed).await;
    let (_, grants) = leader.next_up(Side::Accepted).await;
    (follower, leader, grants.expect("an accepted connection has a lease clock"))
}

/// A scripted peer: the test reads and writes its frames.
struct Played {
    framed: Framed<TcpStream>,
}

fn hello_of(broker: u32, incarnation: u64, cluster: ClusterId) -> PeerHello {
    PeerHello {
        version_min: 1,
        version_max: 1,
        cluster,
        life: incarnation_of(broker, incarnation),
        store: store(broker),
        purpose: Purpose::Stream,
        ready: true,
        promise_ms: LEASE_GRANT.as_millis() as u32,
    }
}

impl Played {
    async fn accepts(listener: &TcpListener, hello: &PeerHello) -> Played {
        let (stream, _) = listener.accept().await.unwrap();
        let mut framed = Framed::new(stream);
        handshake::accept_handshake(&mut framed, hello, None).await.unwrap();
        Played { framed }
    }

    async fn next(&mut self) -> PeerFrame {
        let read = tokio::time::timeout(TEST_TIMEOUT, self.framed.read());
        read.await.expect("no frame from the peer").unwrap().expect("the connection ended")
    }
}

async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let give_up = Instant::now() + TEST_TIMEOUT;
    while !holds() {
        assert!(Instant::now() < give_up, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn subscription(queue: QueueId, epoch: Epoch) -> Subscription {
    let member = Member { broker: BrokerId(2), store: store(2) };
    Subscription {
        queue,
        epoch,
        member,
        last_epoch: None,
        log_end: Offset(0),
        number: 1,
        rank: None,
        evidence: None,
    }
}

fn batch_of(queue: QueueId, base: u64, bytes: usize) -> Batch {
    let record = Record::Enqueue(Enqueue {
        producer: None,
        time_ms: 0,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("orders").unwrap(),
        messages: MessageBlock::from_messages([(None, Bytes::from(vec![base as u8; bytes]))]),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    });
    Batch::encode(queue, Epoch(1), Offset(base), &record)
}

fn run_of(queue: QueueId, batches: &[Batch]) -> AppendRun {
    let mut bytes = bytes::BytesMut::new();
    batches.iter().for_each(|batch| bytes.extend_from_slice(batch.bytes()));
    AppendRun { queue, epoch: Epoch(1), high_watermark: Offset(3), batches: bytes.freeze() }
}

fn decoded(mut bytes: Bytes) -> Vec<Batch> {
    let mut batches = Vec::new();
    while !bytes.is_empty() {
        batches.push(Batch::decode(&mut bytes).unwrap());
    }
    batches
}

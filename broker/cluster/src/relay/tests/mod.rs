//! Tests of the relay against scripted brokers, over in-memory pipes and with a paused clock.

mod connections;
mod follower_reads;
mod requests;
mod skipped_brokers;
mod subscriptions;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bellwether_protocol::client::{
    BrokerFrame, ClientFrame, ConsumerAttached, Deliver, RelayAttach, RelayCounts, RelayRequest,
    Request, Response, Settle, Welcome,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, ClusterId, ConsumerHandle, Epoch, QueueId, RequestId};
use bellwether_protocol::{FrameCodec, Limits};
use bellwether_shard::publish::{LeaderTerm, Leadership};
use futures::{SinkExt, StreamExt};
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::codec::Framed;

use super::state::tests::{PUSH, QUEUE, contents, ranges, run, sized_run};
use super::subscription::KeyRules;
use super::*;
use crate::metadata::test_support::{host, incarnation_of};

/// Longer than any of the relay's timeouts.
const TEST_TIMEOUT: Duration = Duration::from_mins(5);

/// A cluster of the brokers 2 and 3 with one queue.
struct FakeCluster {
    leadership: Mutex<Leadership>,
    read_follower: Mutex<Option<BrokerIncarnation>>,
    versions: watch::Sender<u64>,
    dial_errors: Mutex<HashMap<BrokerIncarnation, io::ErrorKind>>,
    dials: AtomicU32,
    behind_firewall: Mutex<Option<BrokerIncarnation>>,
    dialled: mpsc::Sender<(BrokerIncarnation, DuplexStream)>,
}

impl ClusterView for FakeCluster {
    fn leadership(&self, _queue: QueueId) -> Leadership {
        *self.leadership.lock()
    }

    fn read_follower(&self, _stream: QueueId) -> Option<BrokerIncarnation> {
        *self.read_follower.lock()
    }

    fn stopped_error(&self, _queue: QueueId) -> ErrorBody {
        ErrorBody::not_done(ErrorCode::QueueStopped, "the queue has stopped")
    }

    fn own_incarnation(&self) -> Option<BrokerIncarnation> {
        Some(incarnation_of(1))
    }

    fn versions(&self) -> watch::Receiver<u64> {
        self.versions.subscribe()
    }

    fn other_brokers(&self) -> Vec<BrokerIncarnation> {
        vec![incarnation_of(2), incarnation_of(3)]
    }

    fn definitions_version(&self) -> u64 {
        0
    }

    fn key_rules(&self, _queue: QueueId) -> Option<KeyRules> {
        None
    }

    fn is_live(&self, _broker: BrokerIncarnation) -> bool {
        false
    }
}

#[async_trait]
impl RelayDialer for FakeCluster {
    fn may_be_running(&self, broker: BrokerIncarnation) -> bool {
        *self.behind_firewall.lock() == Some(broker)
    }

    async fn dial(&self, to: BrokerIncarnation) -> io::Result<Box<dyn Duplex>> {
        self.dials.fetch_add(1, Ordering::Relaxed);
        if let Some(kind) = self.dial_errors.lock().get(&to) {
            return Err((*kind).into());
        }
        let (near, far) = tokio::io::duplex(64 * 1024);
        self.dialled.try_send((to, far)).map_err(io::Error::other)?;
        Ok(Box::new(near))
    }
}

struct Fixture {
    relay: Relay,
    cluster: Arc<FakeCluster>,
    dialled: mpsc::Receiver<(BrokerIncarnation, DuplexStream)>,
    metrics: Arc<Metrics>,
    shutdown: CancellationToken,
    woken: Arc<Notify>,
    budget: Arc<InboxBudget>,
}

impl Fixture {
    /// Broker 2 leads in epoch 1.
    fn new() -> Fixture {
        let (sender, dialled) = mpsc::channel(64);
        let cluster = Arc::new(FakeCluster {
            leadership: Mutex::new(Leadership::Vacant),
            read_follower: Mutex::default(),
            versions: watch::Sender::new(0),
            dial_errors: Mutex::default(),
            behind_firewall: Mutex::default(),
            dials: AtomicU32::new(0),
            dialled: sender,
        });
        let (metrics, shutdown) = (Arc::<Metrics>::default(), CancellationToken::new());
        let relay =
            Relay::start(cluster.clone(), cluster.clone(), metrics.clone(), shutdown.clone());
        let (woken, budget) = (Arc::default(), Arc::default());
        let fixture = Fixture { relay, cluster, dialled, metrics, shutdown, woken, budget };
        fixture.elect(2, 1);
        fixture
    }

    fn set_leadership(&self, leadership: Leadership) {
        *self.cluster.leadership.lock() = leadership;
        self.cluster.versions.send_modify(|version| *version += 1);
    }

    fn elect(&self, broker: u32, epoch: u64) {
        let term = LeaderTerm { incarnation: incarnation_of(broker), epoch: Epoch(epoch) };
        self.set_leadership(Leadership::Led(term));
    }

    fn fail_dials(&self, broker: u32, kind: io::ErrorKind) {
        self.cluster.dial_errors.lock().insert(incarnation_of(broker), kind);
    }

    fn dials(&self) -> u32 {
        self.cluster.dials.load(Ordering::Relaxed)
    }

    /// Accepts the next connection, which must be to `broker`.
    async fn accept(&mut self, broker: u32) -> Far {
        let (to, stream) = timeout(TEST_TIMEOUT, self.dialled.recv()).await.unwrap().unwrap();
        assert_eq!(to, incarnation_of(broker));
        let mut far = Far(Framed::new(stream, FrameCodec::new(Limits::CLIENT)));
        assert!(matches!(far.next().await, Some(ClientFrame::Hello(_))));
        let welcome = Welcome {
            version: 1,
            cluster: ClusterId(uuid::Uuid::nil()),
            broker: BrokerId(broker),
            heartbeat_ms: 5_000,
            frame_bytes_max: u32::MAX,
            message_bytes_max: u32::MAX,
            brokers: Vec::new(),
            proof: None,
            keyed: false,
            schedules: false,
            steps: false,
            allowances: false,
            further_options: false,
        };
        far.send(BrokerFrame::Welcome(welcome)).await;
        far
    }

    fn spawn<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        call: impl FnOnce(Relay) -> F,
    ) -> JoinHandle<T> {
        let call = call(self.relay.clone());
        tokio::spawn(async { timeout(TEST_TIMEOUT, call).await.expect("the call returns") })
    }

    fn counts(&self) -> JoinHandle<Result<RelayCounts, ErrorBody>> {
        self.spawn(|relay| async move { relay.counts(&host(), QUEUE, false).await })
    }

    fn subscribe(&self, options: SubscribeOptions) -> JoinHandle<Result<Subscription, ErrorBody>> {
        let woken = Arc::clone(&self.woken);
        let wake = Arc::new(move || woken.notify_one());
        let budget = Arc::clone(&self.budget);
        self.spawn(|relay| async move {
            relay.subscribe_or_read(&host(), QUEUE, (options, None), budget, wake).await
        })
    }

    /// A subscription attached to broker 2.
    async fn attached(&mut self, options: SubscribeOptions) -> (Subscription, Far, ConsumerHandle) {
        let subscribing = self.subscribe(options);
        let mut far = self.accept(2).await;
        let attach = far.accept_attach(1).await;
        (subscribing.await.unwrap().unwrap(), far, attach.consumer)
    }

    /// Checks `find` whenever the subscription's callback has run.
    async fn when_woken<T>(&self, find: impl Fn() -> Option<T>) -> T {
        loop {
            timeout(TEST_TIMEOUT, self.woken.notified()).await.expect("the callback runs");
            if let Some(found) = find() {
                return found;
            }
        }
    }
}

/// The scripted end of a connection.
struct Far(Framed<DuplexStream, FrameCodec<ClientFrame>>);

impl Far {
    /// The next frame, or `None` if the connection has closed. Answers heartbeats.
    async fn next(&mut self) -> Option<ClientFrame> {
        let next = async {
            loop {
                match self.0.next().await?.unwrap() {
                    ClientFrame::Heartbeat => self.send(BrokerFrame::Heartbeat).await,
                    frame => return Some(frame),
                }
            }
        };
        timeout(TEST_TIMEOUT, next).await.expect("a frame arrives")
    }

    async fn send(&mut self, frame: BrokerFrame) {
        self.0.send(frame).await.unwrap();
    }

    async fn request(&mut self) -> (RequestId, Request) {
        match self.next().await {
            Some(ClientFrame::Request { id, request }) => (id, request),
            other => panic!("expected a request, got {other:?}"),
        }
    }

    async fn settle(&mut self) -> Settle {
        match self.next().await {
            Some(ClientFrame::Settle(settle)) => settle,
            other => panic!("expected a settle, got {other:?}"),
        }
    }

    /// Answers the next request and returns it.
    async fn answer(&mut self, response: Response) -> Request {
        let (id, request) = self.request().await;
        self.send(BrokerFrame::Response { id, response }).await;
        request
    }

    async fn refuse(&mut self, code: ErrorCode) {
        let (id, _) = self.request().await;
        self.send(BrokerFrame::Failure { id, error: ErrorBody::not_done(code, "refused") }).await;
    }

    /// Accepts the next request, which must be an attach, and grants its whole claim.
    async fn accept_attach(&mut self, epoch: u64) -> RelayAttach {
        let (id, request) = self.request().await;
        let Request::Relay(RelayRequest::Attach(attach) | RelayRequest::Reattach(attach, _)) =
            request
        else {
            panic!("expected an attach, got {request:?}");
        };
        let held = attach.claim.clone().map(|claim| claim.ranges).unwrap_or_default();
        let attached =
            ConsumerAttached { epoch: Epoch(epoch), queue: QUEUE, held, settled: vec![] };
        self.send(BrokerFrame::Response { id, response: Response::ConsumerAttached(attached) })
            .await;
        attach
    }

    async fn deliver(&mut self, consumer: ConsumerHandle, epoch: u64, run: DeliveredRun) {
        let deliver = Deliver { consumer, epoch: Epoch(epoch), runs: vec![run] };
        self.send(BrokerFrame::Deliver(deliver)).await;
    }
}

fn counts(ready: u64) -> Response {
    Response::RelayCounts(RelayCounts { ready, ..RelayCounts::default() })
}

/// Returns once every other task is blocked, which is when the paused clock advances.
async fn until_idle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

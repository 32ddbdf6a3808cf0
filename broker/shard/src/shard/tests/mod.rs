//! Tests of one shard with a journal on a real disk: which events reach its queues, and how it
//! answers for queues that it does not host.

mod auto_delete;
mod backpressure;
mod backups;
mod chosen;
mod clocks;
mod coalescing;
mod compaction;
mod corruption;
mod credit;
mod cuts;
mod dead_letters;
mod deduplication;
mod deleting;
mod delivery_window;
mod expiring;
mod follower_reads;
mod full_disk;
mod incremental_snapshots;
mod invalid_peer;
pub(super) mod isolation;
mod kept;
mod keyed;
mod late_completions;
mod leader_changes;
mod length_limits;
mod lifecycle;
mod outdated_limits;
mod polling;
mod priorities;
mod pulls;
mod random_frames;
mod readers;
mod relayed;
mod remote_readers;
mod removals;
mod reply_queue;
mod schedules;
mod screening;
mod session_caps;
mod set_aside;
mod snapshots;
mod streaming;
mod takeover;
mod topic_commands;
mod unsaved_definition;
mod waiting_settles;
mod waves;
mod write_amplification;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{
    AmqpDeclaration, QueueDefinition, QueueState, ReplicationSettings, UnknownFields,
};
use bellwether_journal::disk::{Disk, RealDisk};
use bellwether_journal::{Journal, JournalConfig, JournalThread};
use bellwether_protocol::client::{
    ConsumerAttached, DeadLetters, DeliveredRun, Lifetime, QueueLimits,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, ClusterId, Epoch, Incarnation, Member, StoreId,
};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_protocol::peer::{NoPosition, PeerFrame};
use bellwether_protocol::unroutable::Unroutable;
use bellwether_replication::{CasOutcome, Timing};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::context::ShardContext;
use super::dead_letter_port::DeadLetterPort;
use super::input::{
    AttachConsumer, ConnectionId, ConsumerKey, ConsumerSink, Lease, Leases, LiveBrokers, PeerEvent,
    QueueUpdate, Side,
};
use super::log::ReplicatedLog;
use super::ports::{
    ClockAndIds, FetchGuard, PeerSender, QueueStateStore, RelayPort, SendOutcome, SystemClockAndIds,
};
use super::service::Service;
use super::work_queue::service::WorkQueue;
use super::*;
use crate::cluster_time::ClusterTime;
use crate::shard::pacer::Pacer;
use bellwether_telemetry::health::Health;
use bellwether_telemetry::metrics::Metrics;

/// The timeout for every wait. A test that reaches it has failed.
const TIMEOUT: Duration = Duration::from_mins(1);

fn incarnation(broker: u32) -> BrokerIncarnation {
    BrokerIncarnation { broker: BrokerId(broker), incarnation: Incarnation(1) }
}

fn member(broker: u32) -> Member {
    Member { broker: BrokerId(broker), store: StoreId(Uuid::from_u128(u128::from(broker))) }
}

const QUEUE: QueueId = QueueId(Uuid::from_u128(7));

type AttachAnswer = oneshot::Receiver<Result<(), ErrorBody>>;

/// Peer connections that record the frames sent and never reply.
#[derive(Default)]
struct SentFrames(
    Mutex<Vec<PeerFrame>>,
    /// Whether the followers' outboxes are full and reject `Append` frames.
    AtomicBool,
);

impl PeerSender for SentFrames {
    fn to_leader(&self, _to: BrokerIncarnation, frame: PeerFrame) -> bool {
        self.0.lock().push(frame);
        true
    }

    fn to_follower(&self, _to: BrokerIncarnation, frame: PeerFrame) -> SendOutcome {
        if self.1.load(Relaxed) && matches!(frame, PeerFrame::Append(_)) {
            return SendOutcome::Full;
        }
        self.0.lock().push(frame);
        SendOutcome::Sent
    }

    fn to_broker(&self, _to: BrokerId, frame: PeerFrame) -> bool {
        self.0.lock().push(frame);
        true
    }

    fn fetch_snapshot(
        &self,
        _from: BrokerIncarnation,
        _queue: QueueId,
        _epoch: Epoch,
        _fetch: u64,
    ) -> FetchGuard {
        FetchGuard::default()
    }
}

/// Records the brokers that a new leader asks for their consumers. A test supplies the answers.
#[derive(Default)]
struct AskedRelays(Mutex<Vec<BrokerIncarnation>>);

impl RelayPort for AskedRelays {
    fn await_consumers(
        &self,
        broker: BrokerIncarnation,
        _: QueueId,
        _: BrokerIncarnation,
        _: Epoch,
    ) {
        self.0.lock().push(broker);
    }
}

/// A coordinator that accepts every request and never replies.
#[derive(Default)]
struct RecordingStateStore {
    /// The queues that the shard asked to delete as unused.
    unused: Mutex<Vec<QueueId>>,
}

#[async_trait]
impl QueueStateStore for RecordingStateStore {
    async fn cas(&self, _: BrokerIncarnation, _: QueueId, _: Version, _: QueueState) -> CasOutcome {
        std::future::pending().await
    }

    fn delete_unused(&self, queue: QueueId) {
        self.unused.lock().push(queue);
    }

    fn reread(&self, _queues: Vec<QueueId>) {}
}

/// The system clock, with the wall time advanced by the stored number of milliseconds.
#[derive(Default)]
struct OffsetClock(AtomicU64);

impl ClockAndIds for OffsetClock {
    fn now(&self) -> Instant {
        SystemClockAndIds.now()
    }

    fn time_ms(&self) -> u64 {
        SystemClockAndIds.time_ms() + self.0.load(Relaxed)
    }

    fn new_store(&self) -> StoreId {
        SystemClockAndIds.new_store()
    }
}

/// Wakes the thread that waits in [`World::block_until`].
struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

struct World {
    shard: Shard,
    clock: Arc<OffsetClock>,
    sent: Arc<SentFrames>,
    mail: Arc<dead_letters::Kept>,
    relays: Arc<AskedRelays>,
    single_active_consumer: bool,
    replication: ReplicationSettings,
    /// This field and those down to `amqp` go into the queue definition that `reads_of` builds.
    dead_letters: DeadLetters,
    limits: QueueLimits,
    /// Whether the limits come from a policy.
    lifetime: Lifetime,
    used: bool,
    amqp: Option<AmqpDeclaration>,
    declared: Version,
    keeper: Arc<RecordingStateStore>,
    wake: Arc<Notify>,
    /// Background I/O completions. The shard sees them only when a test passes them on.
    answers: mpsc::Receiver<IoCompletion>,
    thread: Option<JournalThread>,
    folder: tempfile::TempDir,
}

impl Drop for World {
    /// Stops the journal thread first, or it would create files in the directory being removed.
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            thread.stop();
        }
    }
}

impl World {
    fn log_mut(&mut self) -> &mut ReplicatedLog {
        self.shard.queues.get_mut(&QUEUE).unwrap().log_mut()
    }

    /// Calls the service of the queue, which must be led here.
    fn with_work_queue(
        &mut self,
        act: impl FnOnce(&mut WorkQueue, &mut ReplicatedLog, &mut ShardContext),
    ) {
        self.shard.with_queue(QUEUE, |queue, ctx| {
            let (service, log) = queue.service_as_mut();
            act(service, log, ctx);
        });
    }

    fn has_argument(&self, name: &str) -> bool {
        self.amqp.as_ref().is_some_and(|amqp| amqp.arguments.contains_key(name))
    }

    /// Broker 1 in its first incarnation, connected to the coordinator, with no queues.
    fn new() -> World {
        World::with(|_| {})
    }

    fn with(settings: impl FnOnce(&mut JournalConfig)) -> World {
        World::on(None, settings)
    }

    /// Keeps the journal on `disk`, or else in a temporary directory.
    fn on(disk: Option<Arc<dyn Disk>>, settings: impl FnOnce(&mut JournalConfig)) -> World {
        let time = ClusterTime::default();
        clocks::agree(&time, 0);
        World::with_time(time, disk, settings)
    }

    fn with_time(
        time: ClusterTime,
        disk: Option<Arc<dyn Disk>>,
        settings: impl FnOnce(&mut JournalConfig),
    ) -> World {
        let dir = tempfile::tempdir().unwrap();
        let mut config = JournalConfig::new(dir.path());
        config.segment_bytes = 64 * 1024;
        config.waiting_bytes_max = 32 * 1024;
        config.disk_low_bytes = 0;
        settings(&mut config);
        let disk = disk.unwrap_or_else(|| Arc::new(RealDisk::new(dir.path()).unwrap()));
        let (journal, recovered) = Journal::open_on(disk, config, BrokerId(1)).unwrap();
        assert!(recovered.is_empty());
        journal.data_dir().claim(ClusterId(Uuid::from_u128(0xc1))).unwrap();
        let wake = Arc::new(Notify::new());
        let wakes = wake.clone();
        let (mut logs, thread) = journal.start(1, |_| 0, move |_| wakes.notify_one()).unwrap();
        let (metrics, sent) = (Arc::new(Metrics::default()), Arc::new(SentFrames::default()));
        let clock = Arc::new(OffsetClock::default());
        let mail = Arc::new(dead_letters::Kept::default());
        let relays = Arc::new(AskedRelays::default());
        let environment = Arc::new(Environment {
            relays: relays.clone(),
            member: member(1),
            timing: Timing::default(),
            started: Instant::now(),
            clock_and_ids: clock.clone(),
            cluster_time: Arc::new(time),
            retry_floors: Arc::default(),
            routing_gate: Arc::default(),
            links: Some(Arc::new(readers::LinksByName)),
            sessions: Some(Arc::new(session_caps::SessionsByBody)),
            peers: sent.clone(),
            dead_letters: mail.clone(),
            leases: Arc::new(Leases::new(metrics.clone())),
            metrics: metrics.clone(),
            traces: None,
            health: Arc::new(Health::default()),
        });
        let runtime = tokio::runtime::Handle::current();
        let keeper = Arc::new(RecordingStateStore::default());
        let io_handles = Arc::new(IoHandles::new(
            keeper.clone(),
            runtime,
            metrics,
            Arc::new(Pacer::new(u64::MAX)),
        ));
        let (answer, answers) = mpsc::channel(ANSWERS_MAX);
        let background_io = Box::new(TokioBackgroundIo::new(io_handles, answer));
        let mut shard = Shard::new(logs.remove(0), environment, background_io, 1);
        shard.handle_input(ShardInput::CoordinatorConnected(true));
        shard.handle_input(ShardInput::Incarnation(Some(incarnation(1))));
        let dead_letters = DeadLetters::default();
        let limits = QueueLimits::default();
        let thread = Some(thread);
        let (lifetime, used, declared) = (Lifetime::default(), false, Version(0));
        World {
            shard,
            clock,
            sent,
            mail,
            relays,
            single_active_consumer: false,
            replication: ReplicationSettings::default(),
            dead_letters,
            limits,
            lifetime,
            used,
            amqp: None,
            declared,
            keeper,
            wake,
            thread,
            answers,
            folder: dir,
        }
    }

    fn reads(&mut self, state: QueueState, version: i32) {
        self.reads_of(QUEUE, state, version);
    }

    fn reads_of(&mut self, queue: QueueId, state: QueueState, version: i32) {
        let definition = QueueDefinition {
            queue,
            virtual_host: VirtualHost::default(),
            name: QueueName::new("orders").unwrap(),
            replicas_wanted: 2,
            min_isr: 1,
            class: bellwether_protocol::client::QueueClass::Standard,
            single_active_consumer: self.single_active_consumer,
            limits: self.limits,
            dead_letters: self.dead_letters.clone(),
            lifetime: self.lifetime,
            used: self.used,
            amqp: self.amqp.clone(),
            owner: None,
            default_delivery_limit: !self.has_argument("x-delivery-limit"),
            inherited_type: None,
            reads_deduplication: false,
            earlier_values: Default::default(),
            further: Vec::new(),
            absent_stores: Vec::new(),
            paused: false,
            placement: None,
            behavior: bellwether_coordinator::records::QueueBehavior {
                group_by: self
                    .has_argument("x-group-by")
                    .then_some(bellwether_protocol::groups::GroupBy::RoutingKey),
                unroutable: if self.amqp.is_none() || self.has_argument("x-dead-letter-strategy") {
                    Unroutable::Wait
                } else {
                    Unroutable::KeepFailures
                },
                replication: self.replication,
                ..Default::default()
            },
            unknown: UnknownFields::new(),
        };
        let (definition, version) = (Arc::new(definition), Version(version));
        let declared = self.declared;
        let update = QueueUpdate::State { definition, declared, state, version, synced: true };
        self.shard.handle_input(ShardInput::Queues(vec![update]));
        self.shard.end_turn();
    }

    /// Waits until the journal has synced enough for this broker to serve the queue.
    async fn serves(&mut self) {
        self.until(|world| world.shard.queues[&QUEUE].log().replica().serving_epoch().is_some())
            .await;
    }

    /// Runs a turn at a time when a takeover without logged consumers is over.
    fn finish_takeover(&mut self) {
        self.shard.context.begin(Instant::now() + Duration::from_secs(1));
        self.shard.context.touch(QUEUE);
        self.shard.end_turn();
    }

    /// Runs a turn whenever the journal makes progress, until `holds` returns true.
    async fn until(&mut self, holds: impl Fn(&World) -> bool) {
        let waits = async {
            while !holds(self) {
                self.wake.notified().await;
                self.shard.context.begin(Instant::now());
                self.shard.handle_journal_progress();
                self.shard.end_turn();
            }
        };
        tokio::time::timeout(TIMEOUT, waits).await.expect("timed out waiting for the condition");
    }

    /// Like [`World::until`], but blocks, and leaves the shard's clock where it is.
    fn block_until(&mut self, mut holds: impl FnMut(&World) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        let wake = self.wake.clone();
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        while !holds(self) {
            let mut progress = std::pin::pin!(wake.notified());
            while progress.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                assert!(Instant::now() < deadline, "timed out waiting for the condition");
                std::thread::park_timeout(deadline.saturating_duration_since(Instant::now()));
            }
            self.shard.handle_journal_progress();
            self.shard.end_turn();
        }
    }

    /// Waits for a sole replica's answer to an attach. The first consumer of its kind is answered
    /// only once its `Consumers` record has committed. That record takes one offset.
    fn await_attach(&mut self, mut answer: AttachAnswer) -> Result<(), ErrorBody> {
        self.block_until(|_| !answer.is_empty());
        answer.try_recv().unwrap()
    }

    fn asked_for_positions(&mut self) -> PeerFrame {
        let frames = vec![PeerFrame::PositionAsk(vec![QUEUE])];
        let (peer, side) = (incarnation(2), Side::Accepted);
        let connection = ConnectionId::next();
        self.shard.handle_input(ShardInput::Peer(PeerEvent::Frames {
            peer,
            side,
            connection,
            frames,
        }));
        let sent = std::mem::take(&mut *self.sent.0.lock());
        let answer = sent.into_iter().rfind(|frame| matches!(frame, PeerFrame::Positions(..)));
        answer.expect("the shard should answer the position request")
    }
}

/// A queue state with replicas on brokers 1 and 2, and the given leader and ISR.
fn state(leader: Option<u32>, isr: &[u32]) -> QueueState {
    QueueState {
        epoch: Epoch(1),
        leader: leader.map(incarnation),
        isr: isr.iter().map(|broker| member(*broker)).collect(),
        min_isr: 1,
        replicas: [1, 2].map(BrokerId).to_vec(),
        given_up: Vec::new(),
        history: Box::default(),
        unknown: UnknownFields::new(),
    }
}

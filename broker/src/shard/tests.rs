//! Tests of one shard with a journal on a real disk: which events reach its queues, and how it
//! answers for queues that it does not host.

mod auto_delete;
mod backpressure;
mod coalescing;
mod compaction;
mod corruption;
mod dead_letters;
mod deduplication;
mod deleting;
mod delivery_window;
mod expiring;
mod invalid_peer;
mod isolation;
mod keyed;
mod late_completions;
mod leader_changes;
mod length_limits;
mod priorities;
mod pulls;
mod random_frames;
mod relayed;
mod removals;
mod reply_queue;
mod snapshots;
mod streaming;
mod takeover;
mod waves;

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{
    AmqpDeclaration, QueueDefinition, QueueState, UnknownFields,
};
use bellwether_journal::disk::RealDisk;
use bellwether_journal::{Journal, JournalConfig, JournalThread};
use bellwether_protocol::client::{
    ConsumerAttached, DeadLetters, DeliveredRun, Lifetime, QueueLimits,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{
    BrokerId, BrokerLife, ClusterId, Epoch, Incarnation, Member, StoreId,
};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_protocol::peer::{NoPosition, PeerFrame};
use bellwether_replication::{CasOutcome, Timing};
use tokio::sync::oneshot;
use uuid::Uuid;

use super::dead_letter_port::DeadLetterPort;
use super::input::{
    AttachConsumer, ConnectionId, ConsumerKey, ConsumerSink, Lease, Leases, LiveBrokers, PeerEvent,
    QueueUpdate, Side,
};
use super::ports::{
    ClockAndIds, FetchGuard, PeerLinks, QueueStateStore, RelayPort, SendOutcome, SystemClockAndIds,
};
use super::*;
use crate::shard::pacer::Pacer;
use crate::telemetry::health::Health;
use crate::telemetry::metrics::Metrics;

/// The timeout for every wait. A test that reaches it has failed.
const PATIENCE: Duration = Duration::from_secs(60);

fn life(broker: u32) -> BrokerLife {
    BrokerLife { broker: BrokerId(broker), incarnation: Incarnation(1) }
}

fn member(broker: u32) -> Member {
    Member { broker: BrokerId(broker), store: StoreId(Uuid::from_u128(u128::from(broker))) }
}

const QUEUE: QueueId = QueueId(Uuid::from_u128(7));

/// Peer links that record the frames sent and never reply.
#[derive(Default)]
struct Told(
    Mutex<Vec<PeerFrame>>,
    /// Whether the followers' outboxes are full and reject `Append` frames.
    AtomicBool,
);

impl PeerLinks for Told {
    fn to_leader(&self, _to: BrokerLife, frame: PeerFrame) -> bool {
        self.0.lock().unwrap().push(frame);
        true
    }

    fn to_follower(&self, _to: BrokerLife, frame: PeerFrame) -> SendOutcome {
        if self.1.load(Relaxed) && matches!(frame, PeerFrame::Append(_)) {
            return SendOutcome::Full;
        }
        self.0.lock().unwrap().push(frame);
        SendOutcome::Sent
    }

    fn to_broker(&self, _to: BrokerId, frame: PeerFrame) -> bool {
        self.0.lock().unwrap().push(frame);
        true
    }

    fn fetch_snapshot(
        &self,
        _from: BrokerLife,
        _queue: QueueId,
        _epoch: Epoch,
        _fetch: u64,
    ) -> FetchGuard {
        FetchGuard::default()
    }
}

/// Records the brokers that a new leader asks for their consumers. A test supplies the answers.
#[derive(Default)]
struct AskedRelays(Mutex<Vec<BrokerLife>>);

impl RelayPort for AskedRelays {
    fn await_consumers(&self, broker: BrokerLife, _: QueueId, _: BrokerLife, _: Epoch) {
        self.0.lock().unwrap().push(broker);
    }
}

/// A coordinator that accepts every request and never replies.
#[derive(Default)]
struct Silent {
    /// The queues that the shard asked to delete as unused.
    unused: Mutex<Vec<QueueId>>,
}

#[async_trait]
impl QueueStateStore for Silent {
    async fn cas(&self, _: BrokerLife, _: QueueId, _: Version, _: QueueState) -> CasOutcome {
        std::future::pending().await
    }

    fn delete_unused(&self, queue: QueueId) {
        self.unused.lock().unwrap().push(queue);
    }

    fn reread(&self, _queues: Vec<QueueId>) {}
}

/// The system clock, with the wall time advanced by the stored number of milliseconds.
#[derive(Default)]
struct SetAhead(AtomicU64);

impl ClockAndIds for SetAhead {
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

struct World {
    shard: Shard,
    clock: Arc<SetAhead>,
    told: Arc<Told>,
    mail: Arc<dead_letters::Kept>,
    relays: Arc<AskedRelays>,
    single_active_consumer: bool,
    /// This field and those down to `amqp` go into the queue definition that `reads_of` builds.
    dead_letters: DeadLetters,
    limits: QueueLimits,
    lifetime: Lifetime,
    used: bool,
    amqp: Option<AmqpDeclaration>,
    declared: Version,
    keeper: Arc<Silent>,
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
    fn has_argument(&self, name: &str) -> bool {
        self.amqp.as_ref().is_some_and(|amqp| amqp.arguments.contains_key(name))
    }

    /// Broker 1 in its first incarnation, connected to the coordinator, with no queues.
    fn new() -> World {
        World::with(|_| {})
    }

    fn with(settings: impl FnOnce(&mut JournalConfig)) -> World {
        let dir = tempfile::tempdir().unwrap();
        let mut config = JournalConfig::new(dir.path());
        config.segment_bytes = 64 * 1024;
        config.waiting_bytes_max = 32 * 1024;
        config.disk_low_bytes = 0;
        settings(&mut config);
        let disk = Arc::new(RealDisk::new(dir.path()).unwrap());
        let (journal, recovered) = Journal::open_on(disk, config, BrokerId(1)).unwrap();
        assert!(recovered.is_empty());
        journal.data_dir().claim(ClusterId(Uuid::from_u128(0xc1))).unwrap();
        let wake = Arc::new(Notify::new());
        let wakes = wake.clone();
        let (mut logs, thread) = journal.start(1, |_| 0, move |_| wakes.notify_one()).unwrap();
        let (metrics, told) = (Arc::new(Metrics::default()), Arc::new(Told::default()));
        let clock = Arc::new(SetAhead::default());
        let mail = Arc::new(dead_letters::Kept::default());
        let relays = Arc::new(AskedRelays::default());
        let environment = Arc::new(Environment {
            relays: relays.clone(),
            member: member(1),
            timing: Timing::default(),
            started: Instant::now(),
            clock_and_ids: clock.clone(),
            peers: told.clone(),
            dead_letters: mail.clone(),
            leases: Arc::new(Leases::new(metrics.clone())),
            metrics: metrics.clone(),
            traces: None,
            health: Arc::new(Health::default()),
        });
        let runtime = tokio::runtime::Handle::current();
        let keeper = Arc::new(Silent::default());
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
        shard.handle_input(ShardInput::Incarnation(Some(life(1))));
        let dead_letters = DeadLetters::default();
        let limits = QueueLimits::default();
        let thread = Some(thread);
        let (lifetime, used, declared) = (Lifetime::default(), false, Version(0));
        World {
            shard,
            clock,
            told,
            mail,
            relays,
            single_active_consumer: false,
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
            behavior: bellwether_coordinator::records::QueueBehavior {
                drops_unroutable: self.amqp.is_some()
                    && !self.has_argument("x-dead-letter-strategy"),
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
        self.until(|world| world.shard.queues[&QUEUE].replica.serving_epoch().is_some()).await;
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
        tokio::time::timeout(PATIENCE, waits).await.expect("timed out waiting for the condition");
    }

    fn asked_for_positions(&mut self) -> PeerFrame {
        let frames = vec![PeerFrame::PositionAsk(vec![QUEUE])];
        let (peer, side) = (life(2), Side::Accepted);
        let connection = ConnectionId::next();
        self.shard.handle_input(ShardInput::Peer(PeerEvent::Frames {
            peer,
            side,
            connection,
            frames,
        }));
        let told = self.told.0.lock().unwrap().pop();
        told.expect("the shard should answer the position request")
    }
}

/// A queue state with replicas on brokers 1 and 2, and the given leader and ISR.
fn state(leader: Option<u32>, isr: &[u32]) -> QueueState {
    QueueState {
        epoch: Epoch(1),
        leader: leader.map(life),
        isr: isr.iter().map(|broker| member(*broker)).collect(),
        min_isr: 1,
        replicas: [1, 2].map(BrokerId).to_vec(),
        given_up: Vec::new(),
        history: Box::default(),
        unknown: UnknownFields::new(),
    }
}

/// With hash order, a run could not be reproduced.
#[tokio::test]
async fn queues_act_in_insertion_order() {
    let mut world = World::new();
    let queues: Vec<QueueId> = (0..40).rev().map(|id| QueueId(Uuid::from_u128(id))).collect();
    for queue in &queues {
        world.reads_of(*queue, state(Some(2), &[1, 2]), 0);
    }
    world.told.0.lock().unwrap().clear();
    let (peer, side, store) = (life(2), Side::Dialed, StoreId(Uuid::nil()));
    let up = PeerEvent::Up { peer, store, side, promises: None };
    world.shard.handle_input(ShardInput::Peer(up));
    let told = std::mem::take(&mut *world.told.0.lock().unwrap());
    let subscribed = told.iter().flat_map(|frame| match frame {
        PeerFrame::Subscribe(subscriptions) => {
            subscriptions.iter().map(|subscription| subscription.queue).collect()
        }
        _ => Vec::new(),
    });
    assert_eq!(subscribed.collect::<Vec<_>>(), queues);
}

/// A leader with a stalled disk cannot commit, so a new replica must learn of a stall that has
/// already begun (guarantee G10).
#[tokio::test]
async fn replica_created_during_a_disk_stall_declines_leadership() {
    let leads = |stalls: bool| {
        let mut world = World::new();
        world.shard.handle_input(ShardInput::DiskStalls(stalls));
        world.reads(state(Some(1), &[1, 2]), 0);
        world.shard.queues[&QUEUE].replica.leader_epoch().is_some()
    };
    assert!(leads(false));
    assert!(!leads(true), "a replica with a stalled disk should decline leadership");
}

/// Otherwise the first publish to an idle queue would be rejected although another broker has free
/// space.
#[tokio::test]
async fn idle_queue_is_marked_for_handover_when_the_disk_is_full() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    world.is_followed().await;
    assert_eq!(world.shard.timers.misplaced(), []);
    let mut full = crate::metadata::test_support::record(life(1));
    full.disk_full = true;
    let brokers = vec![full, crate::metadata::test_support::record(life(2))];
    world.shard.handle_input(ShardInput::Brokers(Arc::new(LiveBrokers {
        brokers,
        keyed_records: false,
        consumer_records: false,
    })));
    world.shard.end_turn();
    assert_eq!(world.shard.timers.misplaced(), [QUEUE]);
}

/// Recording the commit in the coordinator would change the version that the delete is conditional
/// on, and the delete would fail.
#[tokio::test]
async fn commit_is_not_recorded_while_a_delete_is_pending() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let delete = |reply| ShardInput::PrepareDelete {
        queue: QUEUE,
        if_unused: false,
        if_empty: false,
        reply,
    };
    let (reply, mut prepared) = oneshot::channel();
    world.shard.handle_input(delete(reply));
    assert_eq!(prepared.try_recv().unwrap().unwrap().version, Version(0));
    world.shard.record_commits();
    assert_eq!(world.shard.queues[&QUEUE].commit_recorded_at, None);
    world.shard.handle_input(ShardInput::DeleteDecided {
        queue: QUEUE,
        epoch: Epoch(1),
        deleted: false,
    });
    world.shard.record_commits();
    assert!(
        world.shard.queues[&QUEUE].commit_recorded_at.is_some(),
        "the commit should be recorded, because replica 2 is out of the ISR"
    );
}

/// The pending change bumps the state's version, so a delete conditional on the earlier version
/// would fail.
#[tokio::test]
async fn delete_waits_for_a_pending_state_change() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.shard.record_commits();
    let delete = |reply| ShardInput::PrepareDelete {
        queue: QUEUE,
        if_unused: false,
        if_empty: false,
        reply,
    };
    let (reply, mut prepared) = oneshot::channel();
    world.shard.handle_input(delete(reply));
    world.shard.end_turn();
    assert!(prepared.try_recv().is_err(), "the delete should wait for the pending state change");
    let (reply, mut second) = oneshot::channel();
    world.shard.handle_input(delete(reply));
    assert_eq!(second.try_recv().unwrap().unwrap_err().code, ErrorCode::InUse);
    world.reads(state(Some(1), &[1]), 1);
    world.shard.tick(false);
    world.shard.end_turn();
    assert_eq!(
        prepared.try_recv().unwrap().unwrap().version,
        Version(1),
        "the delete should use the version after the state change"
    );
}

/// After a pause longer than the follower timeout, a leader that handled a follower's reconnect
/// first would mistake its own pause for that follower's failure.
#[tokio::test]
async fn shard_detects_a_process_pause_before_handling_any_event() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let began = Instant::now();
    let mut forgives = |at: Instant, woken| {
        world.shard.turn(at, woken, [], []);
        let guards = world.shard.queues.get_mut(&QUEUE).unwrap().replica.take_guards();
        guards.times(bellwether_replication::Guard::PauseForgivesSilence)
    };
    assert_eq!(forgives(began, WakeReason::Tick), 0);
    let later = began + Duration::from_secs(5);
    assert_eq!(forgives(later, WakeReason::Event), 1);
    assert_eq!(
        forgives(later + Duration::from_millis(10), WakeReason::Tick),
        0,
        "a pause should be reported only once"
    );
}

/// A delete that cannot reach the coordinator must not block the queue.
#[tokio::test]
async fn delete_times_out_if_a_pending_state_change_is_never_decided() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.shard.record_commits();
    let (reply, mut prepared) = oneshot::channel();
    let (if_unused, if_empty) = (false, false);
    world.shard.handle_input(ShardInput::PrepareDelete {
        queue: QUEUE,
        if_unused,
        if_empty,
        reply,
    });
    world.shard.context.begin(Instant::now() + std::time::Duration::from_secs(6));
    world.shard.tick(false);
    world.shard.end_turn();
    let error = prepared.try_recv().unwrap().unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::CoordinatorUnavailable, Outcome::NotDone));
    assert!(!world.shard.queues[&QUEUE].is_delete_pending());
}

/// The queue may already be deleted, and the confirmed message with it (guarantee G8).
#[tokio::test]
async fn leader_confirms_nothing_while_a_delete_is_pending() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let producer = Arc::new(isolation::Listening::default());
    world.publishes_for(&producer, 1);
    let (reply, mut prepared) = oneshot::channel();
    let (if_unused, if_empty) = (false, false);
    world.shard.handle_input(ShardInput::PrepareDelete {
        queue: QUEUE,
        if_unused,
        if_empty,
        reply,
    });
    assert!(prepared.try_recv().unwrap().is_ok());
    let committed = |world: &World| world.shard.queues[&QUEUE].replica.log().high_watermark;
    let end = world.end();
    world.until(|world| committed(world) == end).await;
    assert_eq!(producer.told(), []);
    world.shard.handle_input(ShardInput::DeleteDecided {
        queue: QUEUE,
        epoch: Epoch(1),
        deleted: false,
    });
    world.shard.end_turn();
    assert_eq!(producer.told(), [(1, None)], "a failed delete should release the confirm");
}

/// A leader that can no longer sync would block the queue although other replicas are intact
/// (guarantee G10).
#[tokio::test]
async fn journal_failure_stops_the_queues_with_its_reason() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    std::fs::remove_dir_all(world.folder.path()).unwrap();
    // Overflow the open segment. The journal cannot create another one.
    for _ in 0..8 {
        world.publishes(16, 1024);
    }
    world.until(|world| world.shard.store_failed.is_some()).await;
    let replica = &world.shard.queues[&QUEUE].replica;
    assert_eq!(
        (replica.stop_reason(), replica.leader_epoch()),
        (world.shard.store_failed.as_deref(), None)
    );
}

/// A candidate must not mistake a starting broker's silence for an empty log (guarantee G1).
#[tokio::test]
async fn broker_without_a_log_position_reports_whether_its_replica_stopped() {
    let mut world = World::new();
    let starting = NoPosition { queue: QUEUE, member: member(1), stopped: false };
    assert_eq!(
        world.asked_for_positions(),
        PeerFrame::Positions(Vec::new(), vec![starting]),
        "a missing replica may still start, so it should not be reported as stopped"
    );
    world.reads(state(None, &[1, 2]), 0);
    let PeerFrame::Positions(positions, without) = world.asked_for_positions() else {
        panic!("expected a Positions frame");
    };
    assert_eq!((positions.len(), without.len()), (1, 0));
    world.shard.handle_input(ShardInput::Incarnation(None));
    let silent = PeerFrame::Positions(Vec::new(), vec![starting]);
    assert_eq!(
        world.asked_for_positions(),
        silent,
        "no position should be reported until the queue states are reloaded"
    );
    let why = "its log is damaged".to_owned();
    world.shard.with_queue(QUEUE, |queue, ctx| {
        queue.step(ctx, bellwether_replication::Event::InvariantViolated { why });
    });
    let stopped = NoPosition { stopped: true, ..starting };
    assert_eq!(world.asked_for_positions(), PeerFrame::Positions(Vec::new(), vec![stopped]));
}

/// A consumer that records whether it was attached.
#[derive(Default)]
struct Attached(std::sync::atomic::AtomicBool);

impl ConsumerSink for Attached {
    fn attached(&self, _attached: ConsumerAttached) {
        self.0.store(true, std::sync::atomic::Ordering::Relaxed);
    }
    fn deliver(&self, _epoch: Epoch, _lease: Lease, _runs: Vec<DeliveredRun>) -> bool {
        panic!("unexpected delivery from an empty queue");
    }
    fn settled(&self, up_to: u64) {
        panic!("unexpected settle confirmation up to {up_to}");
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        panic!("unexpected failure of settle {number}: {error:?}");
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

/// A consumer may settle its claim at once. If it attached sooner, it could settle a message that
/// an isolated, deposed leader then redelivers under its lease (guarantee G3).
#[tokio::test]
async fn consumer_attaches_only_after_earlier_leases_have_expired() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let deliver_from = |world: &World| {
        world.shard.queues[&QUEUE]
            .leader
            .as_ref()
            .expect("broker 1 should be the leader")
            .deliver_from
    };
    let may = deliver_from(&world);
    world.shard.context.begin(may.checked_sub(Duration::from_millis(1)).unwrap());
    let sink = Arc::new(Attached::default());
    let (reply, mut answered) = oneshot::channel();
    world.shard.handle_input(ShardInput::Attach(AttachConsumer {
        history: None,
        queue: QUEUE,
        consumer: ConsumerKey(1),
        prefetch: 1,
        prefetch_bytes: 0,
        claim: None,
        priority: 0,
        terms: bellwether_protocol::client::ConsumerTerms::default(),
        sink: sink.clone(),
        reply,
    }));
    world.shard.end_turn();
    let is_attached = || sink.0.load(std::sync::atomic::Ordering::Relaxed);
    assert!(
        !is_attached(),
        "a restarted broker should wait out the lease grants that it may have made"
    );
    world.shard.context.begin(may);
    world.shard.with_queue(QUEUE, |_, ctx| ctx.touch(QUEUE));
    world.shard.end_turn();
    assert!(is_attached());
    assert!(answered.try_recv().unwrap().is_ok());
}

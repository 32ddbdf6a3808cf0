//! A shard by itself, with a journal on a real disk: what its queues are told, and what it answers for those that it does not have.

mod babble;
mod cleaning;
mod cut_off;
mod damage;
mod deleting;
mod delivery_window;
mod dying;
mod exclusive;
mod expiring;
mod filling;
mod hostile;
mod joined;
mod keyed;
mod late;
mod lengths;
mod relayed;
mod removals;
mod replaced;
mod rerouted;
mod streaming;
mod taken_over;
mod takeover;
mod taking;
mod unused;
mod urgent;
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

/// Nothing here takes that long; a test that waits longer has failed.
const PATIENCE: Duration = Duration::from_secs(60);

fn life(broker: u32) -> BrokerLife {
    BrokerLife { broker: BrokerId(broker), incarnation: Incarnation(1) }
}

fn member(broker: u32) -> Member {
    Member { broker: BrokerId(broker), store: StoreId(Uuid::from_u128(u128::from(broker))) }
}

const QUEUE: QueueId = QueueId(Uuid::from_u128(7));

/// Peers that are told things and never say any.
#[derive(Default)]
struct Told(
    Mutex<Vec<PeerFrame>>,
    /// Whether the outboxes of followers take nothing more of a log.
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

/// A coordinator that hears everything and answers nothing.
#[derive(Default)]
struct Silent {
    /// Queues that are to go because nobody uses them.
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

/// The machine's clock, set ahead by so many milliseconds.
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
    mail: Arc<dying::Kept>,
    relays: Arc<AskedRelays>,
    single_active_consumer: bool,
    /// Of the queues that are read.
    dead_letters: DeadLetters,
    limits: QueueLimits,
    lifetime: Lifetime,
    used: bool,
    amqp: Option<AmqpDeclaration>,
    declared: Version,
    keeper: Arc<Silent>,
    wake: Arc<Notify>,
    /// What is answered to the shard, and not heard unless a test sees to it.
    answers: mpsc::Receiver<IoCompletion>,
    thread: Option<JournalThread>,
    folder: tempfile::TempDir,
}

impl Drop for World {
    /// Before its folder goes: it would go on making files there.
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

    /// Broker 1 in its first life, with the coordinator, and no queue.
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
        let mail = Arc::new(dying::Kept::default());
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
        let means = Arc::new(IoHandles::new(
            keeper.clone(),
            runtime,
            metrics,
            Arc::new(Pacer::new(u64::MAX)),
        ));
        let (answer, answers) = mpsc::channel(ANSWERS_MAX);
        let errands = Box::new(TokioBackgroundIo::new(means, answer));
        let mut shard = Shard::new(logs.remove(0), environment, errands, 1);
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
        let news = QueueUpdate::State { definition, declared, state, version, synced: true };
        self.shard.handle_input(ShardInput::Queues(vec![news]));
        self.shard.end_turn();
    }

    /// Until the journal has synced so much that the queue is served here.
    async fn serves(&mut self) {
        self.until(|world| world.shard.queues[&QUEUE].replica.serving_epoch().is_some()).await;
    }

    /// Runs a turn at a time when a takeover without logged consumers is over.
    fn finish_takeover(&mut self) {
        self.shard.context.begin(Instant::now() + Duration::from_secs(1));
        self.shard.context.touch(QUEUE);
        self.shard.end_turn();
    }

    /// Turns, whenever the journal has done something, until a fact holds.
    async fn until(&mut self, holds: impl Fn(&World) -> bool) {
        let waits = async {
            while !holds(self) {
                self.wake.notified().await;
                self.shard.context.begin(Instant::now());
                self.shard.handle_journal_progress();
                self.shard.end_turn();
            }
        };
        tokio::time::timeout(PATIENCE, waits).await.expect("it comes about");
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
        told.expect("it answers")
    }
}

/// Brokers 1 and 2 are to hold copies; these are in sync.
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

/// The order of a hash said who acts first, and no history could be lived through a second time.
#[tokio::test]
async fn queues_act_in_the_order_in_which_they_came() {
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

/// A copy that began while the disk stalled was not told, and led nobody anywhere (promise G10).
#[tokio::test]
async fn a_copy_that_begins_while_the_disk_stalls_knows_that_it_does() {
    let leads = |stalls: bool| {
        let mut world = World::new();
        world.shard.handle_input(ShardInput::DiskStalls(stalls));
        world.reads(state(Some(1), &[1, 2]), 0);
        world.shard.queues[&QUEUE].replica.leader_epoch().is_some()
    };
    assert!(leads(false));
    assert!(!leads(true), "it is named, and declines");
}

/// Only what was busy was handed over: the first who published to an idle queue was refused, though another broker had room.
#[tokio::test]
async fn an_idle_queue_is_to_be_led_elsewhere_too_when_the_disk_here_is_full() {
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

/// A note of what is committed moved the version that the delete names, and the delete was refused.
#[tokio::test]
async fn a_queue_that_is_being_deleted_notes_nothing_down() {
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
    assert!(world.shard.queues[&QUEUE].commit_recorded_at.is_some(), "copy 2 is missing");
}

/// A note was under way when the delete was asked for: the version that the delete named was moved by it, and the delete refused.
#[tokio::test]
async fn a_delete_waits_for_a_change_of_the_state_that_is_under_way() {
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
    assert!(prepared.try_recv().is_err(), "the note is not decided");
    let (reply, mut second) = oneshot::channel();
    world.shard.handle_input(delete(reply));
    assert_eq!(second.try_recv().unwrap().unwrap_err().code, ErrorCode::InUse);
    world.reads(state(Some(1), &[1]), 1);
    world.shard.tick(false);
    world.shard.end_turn();
    assert_eq!(prepared.try_recv().unwrap().unwrap().version, Version(1), "and not the one before");
}

/// Its process stood still for longer than a follower may be silent. The first thing that the leader heard then was that one goes, and comes back: it took it for lost.
#[tokio::test]
async fn a_shard_that_stood_still_notices_that_before_it_hears_anything() {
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
    assert_eq!(forgives(later + Duration::from_millis(10), WakeReason::Tick), 0, "it is told once");
}

/// Nothing stops for a delete that the coordinator will not hear of.
#[tokio::test]
async fn a_delete_does_not_wait_for_ever_for_a_change_that_is_not_decided() {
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

/// The queue is gone by then, and the confirmed message with it (promise G8).
#[tokio::test]
async fn a_leader_confirms_nothing_while_its_queue_is_being_deleted() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let producer = Arc::new(cut_off::Listening::default());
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
    assert_eq!(producer.told(), [(1, None)], "it was not deleted after all");
}

/// Led on by a broker that can make nothing durable any more, a queue would stand still beside sound copies (promise G10).
#[tokio::test]
async fn when_the_journal_fails_its_queues_stop_and_say_why() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    std::fs::remove_dir_all(world.folder.path()).unwrap();
    // More than the segment takes that is open: there is no other.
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

/// From the silence of a broker that was starting it was concluded that it had nothing (promise G1).
#[tokio::test]
async fn a_broker_that_cannot_say_where_a_log_ends_says_why() {
    let mut world = World::new();
    let starting = NoPosition { queue: QUEUE, member: member(1), stopped: false };
    assert_eq!(
        world.asked_for_positions(),
        PeerFrame::Positions(Vec::new(), vec![starting]),
        "there is no copy, and one of its own store may begin"
    );
    world.reads(state(None, &[1, 2]), 0);
    let PeerFrame::Positions(positions, without) = world.asked_for_positions() else {
        panic!("it answers something else");
    };
    assert_eq!((positions.len(), without.len()), (1, 0));
    world.shard.handle_input(ShardInput::Incarnation(None));
    let silent = PeerFrame::Positions(Vec::new(), vec![starting]);
    assert_eq!(world.asked_for_positions(), silent, "not before it has read its states anew");
    let why = "its log is damaged".to_owned();
    world.shard.with_queue(QUEUE, |queue, ctx| {
        queue.step(ctx, bellwether_replication::Event::InvariantViolated { why });
    });
    let stopped = NoPosition { stopped: true, ..starting };
    assert_eq!(world.asked_for_positions(), PeerFrame::Positions(Vec::new(), vec![stopped]));
}

/// Hears that it is attached.
#[derive(Default)]
struct Attached(std::sync::atomic::AtomicBool);

impl ConsumerSink for Attached {
    fn attached(&self, _attached: ConsumerAttached) {
        self.0.store(true, std::sync::atomic::Ordering::Relaxed);
    }
    fn deliver(&self, _epoch: Epoch, _lease: Lease, _runs: Vec<DeliveredRun>) -> bool {
        panic!("the queue is empty");
    }
    fn settled(&self, up_to: u64) {
        panic!("nothing was settled, and not up to {up_to}");
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        panic!("nothing was settled, and not {number}: {error:?}");
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

/// What it claims it may settle at once. Attached sooner it could settle what a deposed leader, cut off, delivers once more within its
/// lease (promise G3).
#[tokio::test]
async fn a_consumer_is_attached_only_when_no_older_leader_delivers_any_more() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let deliver_from =
        |world: &World| world.shard.queues[&QUEUE].leader.as_ref().expect("it leads").deliver_from;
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
    assert!(!is_attached(), "a broker that has just started has forgotten what it promised");
    world.shard.context.begin(may);
    world.shard.with_queue(QUEUE, |_, ctx| ctx.touch(QUEUE));
    world.shard.end_turn();
    assert!(is_attached());
    assert!(answered.try_recv().unwrap().is_ok());
}

//! Backpressure when a broker runs short of memory or disk space.

use bellwether_journal::DiskLevel;
use bellwether_protocol::message::{MessageBlock, Properties, Schedule};
use bytes::Bytes;

use super::isolation::OutcomeRecorder;
use super::*;
use bellwether_telemetry::memory::{Pool, PoolLimits};

/// A broker with small memory limits that leads one queue.
async fn small_broker() -> (World, Arc<Metrics>) {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let metrics = world.shard.context.environment.metrics.clone();
    metrics.memory.set_limits(PoolLimits::split(64 * 1024, 1, 1));
    (world, metrics)
}

/// Messages that take 8 bytes of index each.
fn scheduled(count: usize) -> MessageBlock {
    let mut messages = MessageBlock::builder();
    let later = Some(Schedule::After(3_600_000));
    for _ in 0..count {
        messages.push_scheduled(None, b"body", Properties::default(), later);
    }
    messages.finish()
}

/// Publishes `step` messages at a time, and returns how many were stored before the refusal.
async fn fill(world: &mut World, step: usize) -> usize {
    let producer = Arc::new(OutcomeRecorder::default());
    for publishes in 0..200 {
        world.publishes_all_for(&producer, 0, scheduled(step));
        world.until(|_| producer.has_heard()).await;
        if let (_, Some(refused)) = producer.sent().pop().unwrap() {
            assert_eq!(refused, (ErrorCode::QueueFull, Outcome::NotDone));
            return publishes * step;
        }
    }
    panic!("no publish was refused");
}

/// One abandoned queue must not block every producer, and many small ones must not exhaust the
/// memory together.
#[tokio::test]
async fn many_queues_keep_their_reserve_of_a_full_pool_and_get_no_more() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let memory = &world.shard.context.environment.metrics.clone().memory;
    // The pool has 1,600,000 bytes, and its margin 400,000.
    memory.set_limits(PoolLimits::split(6_400_000, 1, 1));
    memory.held(Pool::Queues).add(3_200_000);
    memory.replicas.set(1_000_000);
    assert_eq!(fill(&mut world, 50).await, 100);
    memory.replicas.set(10);
    assert_eq!(fill(&mut world, 1_000).await, 5_000);
    memory.held(Pool::Queues).subtract(1_600_000);
    // The whole margin is left now, and the queue stops at a fifth of it: a quarter of the rest.
    assert_eq!(fill(&mut world, 1_000).await, 5_000);
}

/// The follower confirms nothing, so no record is applied.
#[tokio::test]
async fn indexes_are_charged_at_admission_and_released_with_the_replica() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    world.is_followed().await;
    let memory = &world.shard.context.environment.metrics.clone().memory;
    memory.set_limits(PoolLimits::split(64 * 1024, 1, 1));
    let producer = Arc::new(OutcomeRecorder::default());
    for token in 0..3 {
        world.publishes_all_for(&producer, token, scheduled(1_100));
    }
    assert_eq!(producer.sent(), [(2, Some((ErrorCode::QueueFull, Outcome::NotDone)))]);
    drop(world);
    assert_eq!((memory.held(Pool::Queues).get(), memory.replicas.get()), (0, 0));
}

/// G7 and G11: the confirm was lost, and memory ran out before the resend arrived.
#[tokio::test]
async fn a_stored_message_is_never_refused_as_not_done_for_lack_of_memory() {
    let (mut world, metrics) = small_broker().await;
    let producer = Arc::new(OutcomeRecorder::default());
    let mut publish = async |first: u64, count: usize| {
        let messages = std::iter::repeat_n((None, Bytes::from_static(b"body")), count);
        world.publishes_as(Some("sender"), &producer, first, MessageBlock::from_messages(messages));
        world.until(|_| producer.has_heard()).await;
        (producer.sent().pop().unwrap().1, world.end())
    };
    let (refusal, end) = publish(1, 200).await;
    assert_eq!(refusal, None);
    let limit = metrics.memory.limit_of(Pool::Queues).unwrap();
    metrics.memory.held(Pool::Queues).set(2 * limit);
    metrics.memory.replicas.set(1_000_000);
    assert_eq!(publish(1, 200).await, (None, end));
    assert_eq!(publish(200, 2).await, (Some((ErrorCode::QueueFull, Outcome::Unknown)), end));
    assert_eq!(publish(201, 1).await, (Some((ErrorCode::QueueFull, Outcome::NotDone)), end));
}

/// Settles and deletes also need disk space, and only they can free more (guarantee G10).
#[tokio::test]
async fn where_the_disk_is_nearly_full_publishes_are_refused_before_they_are_appended() {
    let mut world = World::with(|config| config.disk_low_bytes = u64::MAX);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.until(|world| world.shard.context.logs.disk_level() != DiskLevel::Ok).await;
    let (producer, end) = (Arc::new(OutcomeRecorder::default()), world.end());
    world.publishes_for(&producer, 1);
    assert_eq!(producer.sent(), [(1, Some((ErrorCode::DiskFull, Outcome::NotDone)))]);
    assert_eq!(world.end(), end);
}

/// Otherwise the follower would write them into the space that it reserves for settles. Nothing
/// could then commit, and the queue could not be drained (guarantee G10).
#[tokio::test]
async fn publishes_are_rejected_when_a_follower_needed_for_min_isr_is_full() {
    for (min_isr, is_refused) in [(2, true), (1, false)] {
        let mut world = World::new();
        world.reads(QueueState { min_isr, ..state(Some(1), &[1, 2]) }, 0);
        world.is_followed().await;
        let mut brokers = [1, 2].map(|broker| crate::test_support::record(incarnation(broker)));
        brokers[1].disk_full = true;
        world.shard.handle_input(ShardInput::Brokers(Arc::new(LiveBrokers {
            brokers: brokers.into(),
            is_loaded: true,
            ..LiveBrokers::default()
        })));
        let (producer, end) = (Arc::new(OutcomeRecorder::default()), world.end());
        world.publishes_for(&producer, 1);
        let refusal = [(1, Some((ErrorCode::DiskFull, Outcome::NotDone)))];
        assert_eq!((producer.sent() == refusal, world.end() == end), (is_refused, is_refused));
    }
}

/// A replica with free space should get to campaign first.
#[tokio::test]
async fn replica_with_a_full_disk_leaves_the_election_to_others() {
    let mut world = World::new();
    world.shard.disk_exhausted = true;
    world.reads(state(None, &[1, 2]), 0);
    let sent = world.sent.0.lock();
    assert!(sent.is_empty(), "the replica should not ask for log positions: {sent:?}");
}

/// A consumer that never reads: its outbox is full after every delivery.
#[derive(Default)]
struct Unread(Mutex<Vec<DeliveredRun>>);

impl ConsumerSink for Unread {
    fn attached(&self, _attached: ConsumerAttached) {}
    fn deliver(&self, _epoch: Epoch, _lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        self.0.lock().extend(runs);
        false
    }
    fn settled(&self, up_to: u64) {
        panic!("unexpected settle confirmation up to {up_to}");
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        panic!("settle {number}: {error:?}");
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

/// Otherwise a hundred new consumers could each be sent a 1 MB batch and push the broker past its
/// memory limit.
#[tokio::test]
async fn new_consumer_gets_a_large_batch_in_slices_while_outboxes_are_full() {
    const BODY: usize = 1000;
    let (mut world, metrics) = small_broker().await;
    let producer = Arc::new(OutcomeRecorder::default());
    let bodies = (0..50).map(|_| (None, Bytes::from(vec![7; BODY])));
    world.publishes_all_for(&producer, 1, MessageBlock::from_messages(bodies));
    world.until(|_| producer.has_heard()).await;
    metrics.memory.held(Pool::Outboxes).set(1024 * 1024);
    let sink = Arc::new(Unread::default());
    let (reply, answer) = oneshot::channel();
    world.shard.context.begin(Instant::now() + Duration::from_secs(1));
    world.shard.handle_input(ShardInput::Attach(AttachConsumer {
        history: None,
        queue: QUEUE,
        consumer: ConsumerKey(1),
        prefetch: 1000,
        prefetch_bytes: 0,
        claim: None,
        priority: 0,
        terms: bellwether_protocol::client::ConsumerTerms::default(),
        sink: sink.clone(),
        reply,
    }));
    world.shard.end_turn();
    world.await_attach(answer).unwrap();
    let count = |run: &DeliveredRun| u64::from(run.messages.count());
    let given = || sink.0.lock().iter().map(count).sum::<u64>();
    world.until(|_| given() > 0).await;
    assert!(given() <= 17, "first delivery too large: {} of 50 messages", given());
    // Each drain releases the next messages. Once memory is free, the rest arrives in one run.
    while given() < 50 {
        let before = given();
        if before > 20 {
            metrics.memory.held(Pool::Outboxes).set(0);
        }
        world.shard.handle_input(ShardInput::Drained { queue: QUEUE, consumer: ConsumerKey(1) });
        world.shard.end_turn();
        world.in_time(|_| given() > before).await;
    }
    let runs = sink.0.lock();
    let follows = |pair: &[DeliveredRun]| pair[0].first.plus(count(&pair[0])) == pair[1].first;
    assert!(runs.windows(2).all(follows), "the runs should have no gaps or duplicates");
    assert!(runs.len() <= 4, "{} runs", runs.len());
}

//! Backpressure when a broker runs short of memory or disk space.

use bellwether_journal::DiskLevel;
use bellwether_protocol::message::MessageBlock;
use bytes::Bytes;

use super::isolation::OutcomeRecorder;
use super::*;
use crate::telemetry::memory::{Pool, PoolLimits};

/// A broker with small memory limits that leads one queue.
async fn small_broker() -> (World, Arc<Metrics>) {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let metrics = world.shard.context.environment.metrics.clone();
    metrics.memory.set_limits(PoolLimits::split(64 * 1024, 1, 1));
    (world, metrics)
}

/// One abandoned queue with millions of messages must not block every producer on the broker.
#[tokio::test]
async fn full_queue_memory_rejects_publishes_only_to_large_queues() {
    let (mut world, metrics) = small_broker().await;
    let limit = metrics.memory.limit_of(Pool::Queues).unwrap();
    metrics.memory.held(Pool::Queues).set(limit);
    let producer = Arc::new(OutcomeRecorder::default());
    let mut stored = 0;
    let refused = loop {
        world.publishes_for(&producer, stored);
        world.until(|_| producer.has_heard()).await;
        match producer.sent().pop().unwrap() {
            (_, None) => stored += 1,
            (_, Some(refused)) => break refused,
        }
    };
    assert_eq!(refused, (ErrorCode::QueueFull, Outcome::NotDone));
    assert!(stored > 10, "a small queue should accept publishes, but stored only {stored}");
    metrics.memory.held(Pool::Queues).set(limit - 1);
    world.publishes_for(&producer, stored);
    world.until(|_| producer.has_heard()).await;
    assert_eq!(producer.sent(), [(stored, None)]);
}

/// Otherwise a hundred small queues could exhaust the memory together.
#[tokio::test]
async fn many_queues_that_fill_the_memory_together_are_all_refused_more() {
    let (mut world, metrics) = small_broker().await;
    let limit = metrics.memory.limit_of(Pool::Queues).unwrap();
    metrics.memory.held(Pool::Queues).set(limit + limit / 4);
    let producer = Arc::new(OutcomeRecorder::default());
    world.publishes_for(&producer, 0);
    world.until(|_| producer.has_heard()).await;
    assert_eq!(producer.sent(), [(0, Some((ErrorCode::QueueFull, Outcome::NotDone)))]);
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
    let (refusal, end) = publish(1, 2).await;
    assert_eq!(refusal, None);
    let limit = metrics.memory.limit_of(Pool::Queues).unwrap();
    metrics.memory.held(Pool::Queues).set(2 * limit);
    assert_eq!(publish(1, 2).await, (None, end));
    assert_eq!(publish(2, 2).await, (Some((ErrorCode::QueueFull, Outcome::Unknown)), end));
    assert_eq!(publish(3, 1).await, (Some((ErrorCode::QueueFull, Outcome::NotDone)), end));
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
        let mut brokers =
            [1, 2].map(|broker| crate::metadata::test_support::record(incarnation(broker)));
        brokers[1].disk_full = true;
        world.shard.handle_input(ShardInput::Brokers(Arc::new(LiveBrokers {
            brokers: brokers.into(),
            keyed_records: false,
            consumer_records: false,
            clock_records: Some(false),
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
    let sent = world.sent.0.lock().unwrap();
    assert!(sent.is_empty(), "the replica should not ask for log positions: {sent:?}");
}

/// A consumer that never reads: its outbox is full after every delivery.
#[derive(Default)]
struct Unread(Mutex<Vec<DeliveredRun>>);

impl ConsumerSink for Unread {
    fn attached(&self, _attached: ConsumerAttached) {}
    fn deliver(&self, _epoch: Epoch, _lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        self.0.lock().unwrap().extend(runs);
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
    let (reply, mut answered) = oneshot::channel();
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
    assert!(answered.try_recv().unwrap().is_ok());
    let count = |run: &DeliveredRun| u64::from(run.messages.count());
    let given = || sink.0.lock().unwrap().iter().map(count).sum::<u64>();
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
    let runs = sink.0.lock().unwrap();
    let follows = |pair: &[DeliveredRun]| pair[0].first.plus(count(&pair[0])) == pair[1].first;
    assert!(runs.windows(2).all(follows), "the runs should have no gaps or duplicates");
    assert!(runs.len() <= 4, "{} runs", runs.len());
}

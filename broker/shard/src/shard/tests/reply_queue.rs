//! Reply queues, which belong to one connection and live only in the shard's memory.

use bellwether_protocol::client::{ConsumerTerms, Settlement};
use bellwether_protocol::ids::{Offset, OffsetRange, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bytes::Bytes;

use super::super::input::{ConsumerSettle, QueuePublish};
use super::isolation::OutcomeRecorder;
use super::*;
use crate::names::reply;

/// A consumer that records its deliveries.
#[derive(Default)]
struct DeliveryRecorder {
    got: Mutex<Vec<(Offset, bool)>>,
    settled: AtomicU64,
}

impl ConsumerSink for DeliveryRecorder {
    fn attached(&self, _attached: ConsumerAttached) {}
    fn deliver(&self, _epoch: Epoch, lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        assert!(lease.is_valid(Instant::now()));
        for run in runs {
            let offsets = (0..u64::from(run.messages.count())).map(|at| run.first.plus(at));
            self.got.lock().extend(offsets.map(|at| (at, run.redelivered)));
        }
        true
    }
    fn settled(&self, up_to: u64) {
        self.settled.store(up_to, Relaxed);
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        panic!("settle {number}: {error:?}");
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

impl DeliveryRecorder {
    fn took(&self) -> Vec<(u64, bool)> {
        let got = std::mem::take(&mut *self.got.lock());
        got.into_iter().map(|(at, redelivered)| (at.0, redelivered)).collect()
    }
}

struct ExclusiveFixture {
    world: World,
    queue: QueueId,
    producer: Arc<OutcomeRecorder>,
}

impl ExclusiveFixture {
    fn new() -> ExclusiveFixture {
        let mut world = World::new();
        let queue = reply::id(BrokerId(1), &VirtualHost::default(), rand::random());
        world.shard.handle_input(ShardInput::OpenReplyQueue { queue });
        ExclusiveFixture { world, queue, producer: Arc::default() }
    }

    /// Publishes `count` messages from sequence number `first`. Returns the error, if any.
    fn publishes(&mut self, first: u64, count: u64) -> Option<(ErrorCode, Outcome)> {
        let body = Bytes::from_static(b"body");
        let publish = QueuePublish {
            queue: self.queue,
            token: first,
            origin: self.producer.clone(),
            producer: Some(ProducerName::new("p").unwrap()),
            previous: Seq(first - 1),
            chained: false,
            first: Seq(first),
            resent: false,
            may_be_rerouted: false,
            created_at: Instant::now(),
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("q").unwrap(),
            messages: MessageBlock::from_messages((0..count).map(|_| (None, body.clone()))),
            sender: None,
            ids: None,
        };
        self.world.shard.handle_input(ShardInput::Publish(vec![publish]));
        self.world.shard.end_turn();
        let [(_, answer)] = self.producer.sent()[..] else {
            panic!("expected exactly one immediate answer")
        };
        answer
    }

    fn consumes(&mut self, key: u64, prefetch: u32) -> Arc<DeliveryRecorder> {
        let sink = Arc::new(DeliveryRecorder::default());
        let (reply, mut answered) = oneshot::channel();
        self.world.shard.handle_input(ShardInput::Attach(AttachConsumer {
            history: None,
            queue: self.queue,
            consumer: ConsumerKey(key),
            prefetch,
            prefetch_bytes: 0,
            claim: None,
            priority: 0,
            terms: ConsumerTerms::default(),
            sink: sink.clone(),
            reply,
        }));
        answered.try_recv().unwrap().unwrap();
        sink
    }

    fn settles(&mut self, settlement: Settlement, (first, end): (u64, u64)) {
        let settle = ConsumerSettle {
            queue: self.queue,
            consumer: ConsumerKey(1),
            number: end,
            epoch: Epoch(1),
            settlement,
            to: None,
            revocations_seen: None,
            step: None,
            annotations: None,
            retry_after_ms: None,
            cause: Default::default(),
            ranges: vec![OffsetRange::new(Offset(first), Offset(end))],
        };
        self.world.shard.handle_input(ShardInput::Settle(vec![settle]));
    }
}

#[tokio::test]
async fn reply_queue_delivers_up_to_the_consumers_prefetch() {
    let mut fixture = ExclusiveFixture::new();
    assert_eq!(fixture.publishes(1, 3), None);
    let consumer = fixture.consumes(1, 2);
    assert_eq!(consumer.took(), [(0, false), (1, false)]);
    fixture.settles(Settlement::Ack, (0, 1));
    assert_eq!((consumer.took(), consumer.settled.load(Relaxed)), (vec![(2, false)], 1));
    fixture.settles(Settlement::Return, (1, 2));
    assert_eq!(consumer.took(), [(1, true)]);
    assert_eq!(fixture.publishes(1, 3), None, "a resend should be confirmed as a duplicate");
    fixture.settles(Settlement::Ack, (1, 3));
    assert_eq!(consumer.took(), []);
    fixture
        .world
        .shard
        .handle_input(ShardInput::Detach { queue: fixture.queue, consumer: ConsumerKey(1) });
    assert_eq!(fixture.publishes(4, 1), None);
    // Three messages and three settles occupy offsets 0 to 5.
    assert_eq!(fixture.consumes(2, 2).took(), [(6, false)]);
}

/// Otherwise a client that sends requests and never reads the replies would exhaust the broker's
/// memory.
#[tokio::test]
async fn reply_queue_rejects_publishes_at_its_length_limit() {
    let mut fixture = ExclusiveFixture::new();
    assert_eq!(fixture.publishes(1, 10_000), None);
    assert_eq!(fixture.publishes(10_001, 1), Some((ErrorCode::QueueFull, Outcome::NotDone)));
    let consumer = fixture.consumes(1, 100);
    assert_eq!(consumer.took().len(), 100);
    fixture.settles(Settlement::Ack, (5, 6));
    assert_eq!(
        fixture.publishes(10_001, 1),
        None,
        "a settled message should not count toward the limit"
    );
}

#[tokio::test]
async fn deleted_reply_queue_frees_its_memory_and_rejects_publishes() {
    let mut fixture = ExclusiveFixture::new();
    assert_eq!(fixture.publishes(1, 5), None);
    let metrics = fixture.world.shard.context.environment.metrics.clone();
    assert_eq!(metrics.reply_queues.get(), 1);
    fixture.world.shard.handle_input(ShardInput::EndReplyQueues { queues: vec![fixture.queue] });
    assert_eq!((metrics.reply_queues.get(), metrics.memory.total()), (0, 0));
    assert_eq!(fixture.publishes(6, 1), Some((ErrorCode::NoSuchQueue, Outcome::NotDone)));
}

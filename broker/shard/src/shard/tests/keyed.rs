//! Keyed records on a leader: coalescing, deduplication, deliveries and dead letters.

use bellwether_journal::ReadResult;
use bellwether_log::{Batch, RecordKind, RemovalReason, TransferRun};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::RoutingKey;

use super::super::dead_letter_port::extract_messages;
use super::super::input::QueuePublish;
use super::coalescing::{leader, message};
use super::*;

/// One message per key, numbered from `first`. Each body is its number.
fn with_keys(first: u8, keys: &[&str]) -> QueuePublish {
    let (routing_key, mut block) = (RoutingKey::new(keys[0]).unwrap(), MessageBlock::builder());
    for (number, key) in (first..).zip(keys) {
        block.push_key(&routing_key, &RoutingKey::new(key).unwrap());
        block.push(None, &[number]);
    }
    QueuePublish { routing_key, messages: block.finish(), ..message(first) }
}

/// A run as its key followed by its messages' numbers.
fn describe(key: &RoutingKey, messages: &MessageBlock) -> String {
    assert!(!messages.is_keyed());
    messages.iter().fold(key.to_string(), |text, one| format!("{text} {}", one.body[0]))
}

/// Records what a consumer is sent.
#[derive(Default)]
pub(super) struct RecordingConsumer(Mutex<Vec<String>>);

impl RecordingConsumer {
    /// The events since the last call.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }

    fn record(&self, event: String) {
        self.0.lock().push(event);
    }
}

impl ConsumerSink for RecordingConsumer {
    fn attached(&self, _attached: ConsumerAttached) {}
    fn deliver(&self, _epoch: Epoch, _lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        for run in runs {
            self.record(format!("@{} {}", run.first.0, describe(&run.routing_key, &run.messages)));
        }
        true
    }
    fn settled(&self, up_to: u64) {
        self.record(format!("settled {up_to}"));
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        self.record(format!("settle {number}: {:?}, {:?}", error.code, error.outcome));
    }
    fn closed(&self, error: ErrorBody) {
        self.record(format!("closed: {:?}", error.code));
    }
}

impl World {
    pub(super) async fn leading() -> World {
        let mut world = leader(QueueLimits::default()).await;
        let brokers = vec![crate::test_support::record(incarnation(1))];
        let live = Arc::new(LiveBrokers { brokers, is_loaded: true, ..LiveBrokers::default() });
        world.shard.handle_input(ShardInput::Brokers(live));
        world
    }

    fn enqueues(&self) -> Vec<Batch> {
        let ReadResult::Ready(batches) = self.shard.context.logs.read(QUEUE, Offset(0), usize::MAX)
        else {
            panic!("the log is not in memory");
        };
        batches.into_iter().filter(|batch| batch.kind().holds_messages()).collect()
    }

    fn enqueue_kinds(&self) -> Vec<RecordKind> {
        self.enqueues().iter().map(Batch::kind).collect()
    }

    /// Attaches a consumer and returns its first deliveries.
    fn first_deliveries(&mut self, prefetch: u32) -> Vec<String> {
        let (consumer, now) = (Arc::new(RecordingConsumer::default()), Instant::now());
        self.attaches_sink(now + Duration::from_secs(1), consumer.clone(), prefetch, None);
        consumer.take()
    }
}

fn three_publishes() -> [QueuePublish; 3] {
    [with_keys(10, &["a"]), with_keys(20, &["b", "b"]), with_keys(30, &["a"])]
}

/// G7: the record ends with the highest sequence number, so every retry is a duplicate.
#[tokio::test]
async fn different_keys_share_a_record_and_their_retries_are_recognized() {
    let mut world = World::leading().await;
    assert_eq!(world.publish_for_rejections(three_publishes()).await, []);
    world.shard.handle_input(ShardInput::Publish(three_publishes().into()));
    world.shard.end_turn();
    assert_eq!(world.enqueue_kinds(), [RecordKind::EnqueueKeyed]);
    assert_eq!(world.first_deliveries(9), ["@1 a 10", "@2 b 20 21", "@4 a 30"]);
}

#[tokio::test]
async fn one_key_needs_no_keyed_record() {
    let mut world = World::leading().await;
    assert_eq!(world.publish_for_rejections([10, 20].map(message)).await, []);
    assert_eq!(world.enqueue_kinds(), [RecordKind::Enqueue]);
}

#[tokio::test]
async fn the_new_part_of_a_retry_keeps_its_keys() {
    let mut world = World::leading().await;
    assert_eq!(world.publish_for_rejections([with_keys(1, &["a", "b"])]).await, []);
    assert_eq!(world.publish_for_rejections([with_keys(2, &["b", "c", "d", "e"])]).await, []);
    assert_eq!(world.first_deliveries(4), ["@1 a 1", "@2 b 2", "@3 c 3", "@4 d 4"]);
}

/// A record that followers refuse would stop the queue (G10).
#[tokio::test]
async fn coalescing_stops_at_the_limits_of_a_keyed_record() {
    // The first case exceeds the number of messages, and the second the bytes of keys.
    for (each, width) in [(500, 1), (60, 255)] {
        let mut world = World::leading().await;
        let publishes = [1, 2, 3].map(|number: u8| QueuePublish {
            first: bellwether_protocol::ids::Seq(u64::from(number) * 1_000),
            routing_key: RoutingKey::new(format!("{number:width$}")).unwrap(),
            messages: MessageBlock::from_messages(vec![(None, vec![number].into()); each]),
            ..message(number)
        });
        assert_eq!(world.publish_for_rejections(publishes).await, []);
        let batches = world.enqueues();
        let counts: Vec<_> = batches.iter().map(|batch| batch.count() as usize).collect();
        assert_eq!(counts, [2 * each, each]);
        batches.iter().for_each(|batch| batch.validate_received(QUEUE, Epoch(1)).unwrap());
    }
}

#[tokio::test]
async fn dead_letters_from_a_keyed_record_keep_their_keys_and_offsets() {
    let mut world = World::leading().await;
    assert_eq!(
        world.publish_for_rejections([with_keys(1, &["a", "b", "c", "c", "d", "e"])]).await,
        []
    );
    let letters = [(2, 5), (6, 7)].map(|(first, end)| TransferRun {
        run: OffsetRange::new(Offset(first), Offset(end)),
        why: RemovalReason::Rejected,
        route: 0,
    });
    let dead = extract_messages(&letters, &world.enqueues()).unwrap();
    let dead: Vec<_> = dead
        .iter()
        .map(|one| (one.letter_index, one.first.0, describe(&one.routing_key, &one.messages)))
        .collect();
    let expected = [(0, 2, "b 2"), (0, 3, "c 3 4"), (1, 6, "e 6")];
    assert_eq!(dead, expected.map(|(index, first, run)| (index, first, run.to_owned())));
}

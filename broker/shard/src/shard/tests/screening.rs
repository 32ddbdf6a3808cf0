//! Publishes with deduplication keys or publishing ids on a leader (guarantee G26).

use bellwether_protocol::client::{ConsumerTerms, Flow, Overflow, Settlement};
use bellwether_protocol::deduplication::{Deduplication, KEY_HEADER};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::publishing_ids::{Fence, PublisherName, PublishingIds};

use super::coalescing::{leader, message};
use super::relayed::Served;
use super::*;
use crate::shard::input::QueuePublish;
use bellwether_telemetry::memory::{MemoryCharge, Pool, PoolLimits};

impl World {
    fn deduplicates(&mut self, ttl_ms: Option<u64>) {
        let log = self.log_mut();
        let mut definition = Arc::clone(log.definition());
        let settings = Deduplication { ttl_ms, ..Deduplication::default() };
        Arc::make_mut(&mut definition).behavior.deduplication = Some(settings);
        log.set_definition(definition, log.declared());
    }
}

/// A message for each key, with sequence numbers from `first` on. Each follows its predecessor.
fn with_keys(first: u8, keys: impl IntoIterator<Item = u64>) -> QueuePublish {
    let messages = MessageBlock::from_messages(keys.into_iter().map(|key| {
        let headers = Headers([(KEY_HEADER.to_owned(), HeaderValue::UInt(key))].into());
        (Some(headers.encode().unwrap()), vec![key as u8].into())
    }));
    QueuePublish { messages, chained: true, previous: Seq(u64::from(first) - 1), ..message(first) }
}

/// `publish_for_rejections` also checks that nothing is confirmed before a commit.
#[tokio::test]
async fn dropped_messages_advance_the_sequence_and_wait_for_a_commit() {
    let mut world = leader(QueueLimits::default()).await;
    world.deduplicates(None);
    for publish in [with_keys(1, [7, 8, 7]), with_keys(4, [8]), with_keys(5, [9])] {
        assert_eq!(world.publish_for_rejections([publish]).await, []);
    }
    assert_eq!(world.numbers_by_record(), [vec![7, 8], vec![9]]);
}

#[tokio::test]
async fn full_queue_confirms_a_duplicate_and_keeps_no_key_of_a_refused_message() {
    let overflow = Overflow::RejectPublish;
    let mut world =
        leader(QueueLimits { max_length: Some(1), overflow, ..Default::default() }).await;
    world.finish_takeover();
    world.deduplicates(Some(60_000));
    let publishes = [with_keys(1, [7]), with_keys(2, [7]), with_keys(3, [8])];
    assert_eq!(world.publish_for_rejections(publishes).await, [(3, ErrorCode::QueueFull)]);
    assert_eq!(world.log_mut().machine().key_report().keys, 1);
}

#[tokio::test]
async fn ack_that_waits_for_its_record_has_freed_its_key() {
    let mut queue = Served::new(|_| {}).await;
    queue.world.deduplicates(None);
    let inbox = queue.attach(1, ConsumerTerms::default(), Flow::new(2, u64::MAX));
    queue.input(ShardInput::Publish(vec![with_keys(1, [7, 8])]));
    queue.commit().await;
    // A queue has one ack record in flight, so the second ack waits.
    for offset in inbox.take() {
        queue.settle(1, Settlement::Ack, offset);
    }
    queue.input(ShardInput::Publish(vec![with_keys(3, [7, 8])]));
    assert_eq!(queue.world.numbers_by_record(), [[7, 8], [7, 8]]);
}

#[tokio::test]
async fn full_pool_shrinks_the_window_until_it_has_space_again() {
    let mut queue = Served::new(|_| {}).await;
    queue.world.deduplicates(Some(3_600_000));
    queue.input(ShardInput::Publish(vec![with_keys(1, 0..400)]));
    queue.commit().await;
    let metrics = queue.world.shard.context.environment.metrics.clone();
    assert!(metrics.memory.held(Pool::Producers).get() > 400 * 32);
    metrics.memory.set_limits(PoolLimits::split(100 << 20, 1 << 20, 1 << 20));
    let others = MemoryCharge::new(&metrics, Pool::Producers, 20 << 20);
    for kept in [300, 256, 256] {
        queue.advance(1_000);
        queue.commit().await;
        let report = queue.log().machine().key_report();
        assert_eq!((report.keys, report.shrunk_window_ms.is_some()), (kept, true));
    }
    drop(others);
    queue.advance(1_000);
    assert!(queue.log().machine().key_window().keys_max > 400);
}

#[tokio::test]
async fn full_pool_takes_no_key_from_a_small_table_while_larger_ones_can_shrink() {
    let mut queue = Served::new(|_| {}).await;
    queue.world.deduplicates(Some(3_600_000));
    queue.input(ShardInput::Publish(vec![with_keys(1, 0..400)]));
    queue.commit().await;
    let metrics = queue.world.shard.context.environment.metrics.clone();
    metrics.memory.set_limits(PoolLimits::split(100 << 20, 1 << 20, 1 << 20));
    metrics.memory.replicas.add(10_000);
    let _large = MemoryCharge::new(&metrics, Pool::Producers, 20 << 20);
    metrics.memory.key_tables.resize(0, 20 << 20);
    queue.advance(1_000);
    queue.commit().await;
    assert_eq!(queue.log().machine().key_report().keys, 400);
}

#[tokio::test]
async fn last_publishing_id_is_answered_once_it_is_committed() {
    let mut queue = Served::new(|_| {}).await;
    let name = PublisherName::of("billing");
    let publishes = [(1, 10), (2, 40), (3, 30)].map(|(number, id)| QueuePublish {
        ids: Some(Arc::new(PublishingIds { name, entries: vec![(id, 1)], passes: Vec::new() })),
        ..message(number)
    });
    queue.input(ShardInput::Publish(publishes.into()));
    let (reply, mut answer) = oneshot::channel();
    queue.input(ShardInput::LastPublishingId { queue: QUEUE, name, fence: None, reply });
    assert!(answer.try_recv().is_err());
    queue.commit().await;
    assert_eq!(answer.try_recv().unwrap(), Ok(Some(40)));
    assert_eq!(queue.world.numbers_by_record(), [[1], [2]]);
}

#[tokio::test]
async fn fence_shuts_out_earlier_publishers_and_a_late_one_cannot_replace_it() {
    let mut queue = Served::new(|_| {}).await;
    let name = PublisherName::of("billing");
    let [mut first, mut late] = [7, 8].map(|number| {
        let (reply, answer) = oneshot::channel();
        let fence = Some(Box::new(Fence { name, previous: 0, number }));
        queue.input(ShardInput::LastPublishingId { queue: QUEUE, name, fence, reply });
        answer
    });
    assert_eq!(late.try_recv().unwrap().unwrap_err().code, ErrorCode::InUse);
    assert!(first.try_recv().is_err());
    queue.commit().await;
    assert_eq!(first.try_recv().unwrap(), Ok(None));

    let publishes = [(1, vec![0, 7]), (2, vec![0, 8])].map(|(number, passes)| QueuePublish {
        ids: Some(Arc::new(PublishingIds { name, entries: vec![(number.into(), 1)], passes })),
        ..message(number)
    });
    queue.input(ShardInput::Publish(publishes.into()));
    queue.commit().await;
    assert_eq!(queue.world.numbers_by_record(), [[1]]);
}

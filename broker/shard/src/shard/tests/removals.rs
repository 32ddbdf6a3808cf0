//! Length limits and a TTL of 0 remove only what no consumer has capacity for, and reads never see
//! a message that is about to be removed.

use bellwether_protocol::client::{Flow, Overflow, Settlement};
use bellwether_protocol::message::Properties;

use super::relayed::{PULL, PUSH, Served, prefetch};
use super::*;
use crate::shard::removal_log::Removal;

const IMMEDIATE: Properties = Properties { ttl_ms: Some(1), priority: 0 };

#[tokio::test]
async fn drop_head_spares_a_burst_that_a_consumer_has_room_for() {
    let mut queue = Served::new(|world| world.limits.max_length = Some(10)).await;
    let inbox = queue.attach(1, PUSH, prefetch(85));
    queue.publish(100);
    queue.commit().await;
    assert_eq!(inbox.take(), Vec::from_iter(2..=86));
    assert_eq!(queue.world.shard.queues[&QUEUE].log().machine().counts().dropped, 5);
}

#[tokio::test]
async fn drop_head_spares_a_bounded_backlog_for_a_blocked_consumer() {
    let mut queue = Served::new(|world| world.limits.max_length = Some(10)).await;
    let inbox = queue.attach(1, PUSH, Flow { bytes_total: 0, ..prefetch(u32::MAX) });
    for _ in 0..6 {
        queue.publish(1_024);
        queue.commit().await;
    }
    queue.regulate(1, prefetch(u32::MAX));
    let received = inbox.take();
    assert_eq!((received.len(), received[4_095]), (4_096 + 10, 4_097));
}

#[tokio::test]
async fn drop_head_waits_for_a_delivery_that_a_requeue_holds_up() {
    let mut queue = Served::new(|world| world.limits.max_length = Some(1)).await;
    let inbox = queue.attach(1, PUSH, prefetch(9));
    queue.publish(1);
    queue.commit().await;
    queue.publish(3);
    let end = queue.world.end();
    // Let the publish become durable, so that it commits ahead of the requeue.
    while queue.world.shard.queues[&QUEUE].log().replica().log().high_watermark < end {
        tokio::time::timeout(TIMEOUT, queue.world.wake.notified()).await.unwrap();
        queue.world.shard.handle_journal_progress();
    }
    queue.settle(1, Settlement::Return, 2);
    queue.commit().await;
    assert_eq!(inbox.take(), [2, 2, 3, 4, 5]);
}

#[tokio::test]
async fn limit_of_zero_delivers_or_drops() {
    for (max_length, max_bytes) in [(Some(0), None), (None, Some(0))] {
        let limits = QueueLimits { max_length, max_bytes, ..QueueLimits::default() };
        let mut queue = Served::new(|world| world.limits = limits).await;
        let (pushed, pulled) =
            (queue.attach(1, PUSH, prefetch(1)), queue.attach(2, PULL, prefetch(1)));
        queue.publish(2);
        queue.get(2);
        queue.commit().await;
        assert_eq!((pushed.take(), pulled.take(), queue.counts().0), (vec![2], vec![], 0));
    }
}

#[tokio::test]
async fn limit_of_zero_with_reject_publish_accepts_nothing() {
    let overflow = Overflow::RejectPublish;
    let limits = QueueLimits { max_length: Some(0), overflow, ..QueueLimits::default() };
    let mut queue = Served::new(|world| world.limits = limits).await;
    assert_eq!(queue.world.takes(&[None]).await.unwrap_err().code, ErrorCode::QueueFull);
}

#[tokio::test]
async fn byte_limit_of_an_amqp_queue_counts_only_bodies() {
    for (amqp, ready) in [(Some(AmqpDeclaration::default()), 4), (None, 2)] {
        let mut queue =
            Served::new(|world| (world.amqp, world.limits.max_bytes) = (amqp, Some(16))).await;
        queue.publish(5);
        queue.commit().await;
        assert_eq!(queue.counts().0, ready);
    }
}

#[tokio::test]
async fn ttl_of_zero_delivers_to_a_consumer_with_room_and_expires_the_rest() {
    for (queue_ttl, properties) in [(Some(0), Properties::default()), (None, IMMEDIATE)] {
        let mut queue = Served::new(|world| world.limits.message_ttl_ms = queue_ttl).await;
        let (pushed, pulled) =
            (queue.attach(1, PUSH, prefetch(1)), queue.attach(2, PULL, prefetch(1)));
        queue.publish_with(2, properties);
        queue.get(2);
        // The commit is slow.
        queue.advance(50);
        queue.commit().await;
        assert_eq!((pushed.take(), pulled.take(), queue.counts().0), (vec![2], vec![], 0));
        queue.settle(1, Settlement::Return, 2);
        queue.advance(100);
        queue.commit().await;
        assert_eq!(queue.world.shard.queues[&QUEUE].log().machine().counts().expired, 2);
        assert_eq!(pushed.take(), [0; 0], "a requeued one expires");
    }
}

#[tokio::test]
async fn counts_exclude_expired_messages_before_their_removal_is_appended() {
    let mut queue = Served::new(|_| {}).await;
    for ttl_ms in [10, 30, 60_000] {
        queue.publish_with(1, Properties { ttl_ms: Some(ttl_ms), priority: 0 });
    }
    queue.commit().await;
    for ready in [2, 1] {
        queue.advance(20);
        assert_eq!(queue.counts().0, ready);
    }
}

#[tokio::test]
async fn priorities_above_nine_are_ordered_and_capped_at_the_queues_maximum() {
    let mut queue = Served::new(|world| world.limits.max_priority = Some(200)).await;
    for priority in [9, 10, 200, 255] {
        queue.publish_with(1, Properties { ttl_ms: None, priority });
    }
    queue.commit().await;
    assert_eq!(queue.attach(1, PUSH, prefetch(9)).take(), [3, 4, 2, 1]);
}

#[tokio::test]
async fn removals_are_counted_and_totalled_for_the_log_by_reason() {
    let mut queue = Served::new(|world| world.limits.max_length = Some(2)).await;
    for _ in 0..3 {
        queue.publish(5);
        queue.commit().await;
    }
    queue.input(ShardInput::Purge { queue: QUEUE, reply: oneshot::channel().0 });
    queue.commit().await;
    let metrics = &queue.world.shard.context.environment.metrics;
    assert_eq!((metrics.dropped_messages.get(), metrics.purged_messages.get()), (13, 2));
    let unlogged = |queue: &Served| queue.world.shard.context.removals.unlogged();
    assert_eq!(unlogged(&queue), [(Removal::LengthLimit, 10), (Removal::Purged, 0)]);
    queue.advance(1);
    queue.advance(30_000);
    assert_eq!(unlogged(&queue), [(Removal::LengthLimit, 0)]);
    queue.advance(30_000);
    assert_eq!(unlogged(&queue), []);
}

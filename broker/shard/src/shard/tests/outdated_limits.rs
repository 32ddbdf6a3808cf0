//! A leader without the route lease removes nothing for a limit (guarantee G29).

use bellwether_protocol::client::{Overflow, QueueCounts};
use bellwether_protocol::topic_log;

use super::coalescing::message;
use super::*;
use crate::shard::input::QueuePublish;

pub(super) fn end_lease(world: &mut World) {
    let until = world.shard.context.now.min(Instant::now());
    world.shard.handle_input(ShardInput::RouteLease { until });
}

pub(super) fn renew_lease(world: &mut World) {
    let until = Instant::now() + Duration::from_secs(86_400);
    world.shard.handle_input(ShardInput::RouteLease { until });
}

/// A queue with these limits that is no wait queue, because it has a declared TTL.
async fn with_declared_ttl(limits: QueueLimits) -> World {
    World::limited_to(QueueLimits { message_ttl_ms: Some(3_600_000), ..limits }).await
}

fn counts(world: &World) -> QueueCounts {
    world.shard.queues[&QUEUE].log().machine().counts()
}

async fn pass_ten_seconds(world: &mut World) {
    let until = Instant::now() + Duration::from_secs(10);
    let is_committed =
        |world: &World| world.shard.queues[&QUEUE].log().machine().applied() == world.end();
    world.in_time(|world| world.shard.context.now >= until && is_committed(world)).await;
}

#[tokio::test]
async fn length_limit_and_expiry_wait_for_the_lease() {
    let limits = QueueLimits { max_length: Some(2), ..QueueLimits::default() };
    let mut world = with_declared_ttl(limits).await;
    end_lease(&mut world);
    world.takes(&[None, None, None, Some(5)]).await.unwrap();
    pass_ten_seconds(&mut world).await;
    let removed = |world: &World| (counts(world).dropped, counts(world).expired);
    assert_eq!(removed(&world), (0, 0));
    renew_lease(&mut world);
    world.in_time(|world| removed(world) == (1, 1)).await;
}

#[tokio::test]
async fn dead_letter_is_routed_only_with_the_lease() {
    let mut world = World::new().with_dead_letters().await;
    world.mail.bound.store(1, Relaxed);
    world.takes(&[Some(5_000)]).await.unwrap();
    end_lease(&mut world);
    world.in_time(|world| counts(world).dead_letters_waiting == 1).await;
    pass_ten_seconds(&mut world).await;
    assert_eq!(world.transfers_sent(), 0);
    renew_lease(&mut world);
    world.next_request().await;
}

#[tokio::test]
async fn no_message_is_stored_with_a_ttl_that_may_be_outdated() {
    let limits = QueueLimits { message_ttl_ms: Some(60_000), ..QueueLimits::default() };
    let mut world = World::limited_to(limits).await;
    end_lease(&mut world);
    world.takes(&[None]).await.expect("no policy can lift a declared TTL");
    world.has_policy = true;
    world.reads(state(Some(1), &[1]), 0);
    let refused = world.takes(&[None]).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::NotLeader, Outcome::NotDone));
    renew_lease(&mut world);
    world.takes(&[None]).await.unwrap();
}

#[tokio::test]
async fn queue_without_a_consumer_or_a_ttl_stores_nothing_without_the_lease() {
    let mut world = World::limited_to(QueueLimits::default()).await;
    end_lease(&mut world);
    let refused = world.takes(&[None]).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::NotLeader, Outcome::NotDone));
    renew_lease(&mut world);
    world.takes(&[None]).await.unwrap();
}

#[tokio::test]
async fn full_queue_rejects_nothing_for_good_without_the_lease() {
    let overflow = Overflow::RejectPublish;
    let limits = QueueLimits { max_length: Some(1), overflow, ..QueueLimits::default() };
    let mut world = with_declared_ttl(limits).await;
    end_lease(&mut world);
    world.takes(&[None]).await.unwrap();
    assert_eq!(world.takes(&[None]).await.unwrap_err().code, ErrorCode::NotLeader);
    renew_lease(&mut world);
    assert_eq!(world.takes(&[None]).await.unwrap_err().code, ErrorCode::QueueFull);
}

#[tokio::test]
async fn sparkplug_key_waits_for_the_lease_also_behind_another_publish() {
    let mut world = World::leading(true).await;
    let log = topic_log::id(1);
    world.reads_of(log, state(Some(1), &[1]), 0);
    world.until(|it| it.shard.queues[&log].log().replica().serving_epoch().is_some()).await;
    end_lease(&mut world);
    let publish = |number, key: &str| QueuePublish {
        queue: log,
        exchange: topic_log::exchange_name(),
        routing_key: key.parse().unwrap(),
        ..message(number)
    };
    let both = [publish(10, "a.b"), publish(20, "spBv1___0.plant.DCMD.pump")];
    assert_eq!(world.publish_for_rejections(both).await, [(20, ErrorCode::NotLeader)]);
}

//! A leader without the route lease removes nothing for a limit (guarantee G29).

use bellwether_protocol::client::QueueCounts;

use super::*;

pub(super) fn end_lease(world: &mut World) {
    let until = world.shard.context.now.min(Instant::now());
    world.shard.handle_input(ShardInput::RouteLease { until });
}

pub(super) fn renew_lease(world: &mut World) {
    let until = Instant::now() + Duration::from_secs(86_400);
    world.shard.handle_input(ShardInput::RouteLease { until });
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
    let mut world = World::limited_to(limits).await;
    end_lease(&mut world);
    world.takes(&[None, None, None, Some(5)]).await.unwrap();
    pass_ten_seconds(&mut world).await;
    let removed = |world: &World| (counts(world).dropped, counts(world).expired);
    assert_eq!(removed(&world), (0, 0));
    renew_lease(&mut world);
    world.in_time(|world| removed(world) == (1, 1)).await;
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

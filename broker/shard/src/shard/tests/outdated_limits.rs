//! A leader removes nothing for a limit while the routing gate is closed (guarantee G29).

use bellwether_protocol::client::QueueCounts;

use super::*;

pub(super) fn close_gate(world: &mut World) {
    let context = &mut world.shard.context;
    context.environment.routing_gate.open_until(None);
    context.check_routing_gate();
}

pub(super) fn open_gate(world: &mut World) {
    let context = &mut world.shard.context;
    context.environment.routing_gate.open_until(Some(context.now + Duration::from_hours(24)));
    context.removals_wait_until = None;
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
async fn length_limit_and_expiry_wait_for_the_gate() {
    let limits = QueueLimits { max_length: Some(2), ..QueueLimits::default() };
    let mut world = World::limited_to(limits).await;
    close_gate(&mut world);
    world.takes(&[None, None, None, Some(5)]).await.unwrap();
    pass_ten_seconds(&mut world).await;
    let removed = |world: &World| (counts(world).dropped, counts(world).expired);
    assert_eq!(removed(&world), (0, 0));
    open_gate(&mut world);
    world.in_time(|world| removed(world) == (1, 1)).await;
}

#[tokio::test]
async fn dead_letter_is_routed_only_while_the_gate_is_open() {
    let mut world = World::new().with_dead_letters().await;
    world.mail.bound.store(1, Relaxed);
    world.takes(&[Some(5_000)]).await.unwrap();
    close_gate(&mut world);
    world.in_time(|world| counts(world).dead_letters_waiting == 1).await;
    pass_ten_seconds(&mut world).await;
    assert_eq!(world.transfers_sent(), 0);
    open_gate(&mut world);
    world.next_request().await;
}

#[tokio::test]
async fn publish_is_stored_although_a_policy_may_be_outdated() {
    let mut world = World::limited_to(QueueLimits::default()).await;
    close_gate(&mut world);
    world.takes(&[None]).await.unwrap();
    assert_eq!(counts(&world).enqueued, 1);
}

/// The new policies may still be in the shard's mailbox.
#[tokio::test]
async fn removals_wait_briefly_after_the_gate_has_opened() {
    let mut world = World::limited_to(QueueLimits::default()).await;
    close_gate(&mut world);
    let context = &mut world.shard.context;
    let closed_at = context.now;
    context.environment.routing_gate.open_until(Some(closed_at + Duration::from_mins(1)));
    context.begin(closed_at + Duration::from_millis(1));
    assert!(context.limits_may_be_outdated());
    context.begin(closed_at + Duration::from_secs(1));
    assert!(!context.limits_may_be_outdated());
}

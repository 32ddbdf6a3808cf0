//! A queue is deleted, and declared anew under its name, while a producer sends to that name. The new queue stored message 2 first; then it took
//! the retry of message 1 for a duplicate, and confirmed what no queue had (promise G1).

use super::*;

/// Message 1 has gone to the old queue, and there is a new one.
fn one_is_under_way() -> World {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.leaders.of.insert(ORDERS_ANEW, led_by(2, 1));
    world
}

fn two_waits_until_one_is_sent_again(mut world: World) {
    world.publish(2, 1, &[ORDERS_ANEW]);
    assert_eq!(world.dispatch(), []);
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    assert_eq!(world.failed().last(), Some(&(2, ErrorCode::OutOfSequence, Outcome::NotDone)));
    world.publish(1, 1, &[ORDERS_ANEW]);
    world.publish(2, 1, &[ORDERS_ANEW]);
    assert_eq!(world.dispatch(), [seen(2, 1, None, false), seen(2, 2, Some(1), false)]);
}

#[test]
fn nothing_overtakes_what_is_under_way_to_the_former_queue() {
    two_waits_until_one_is_sent_again(one_is_under_way());
}

#[test]
fn nothing_overtakes_what_the_former_queue_has_refused() {
    let mut world = one_is_under_way();
    world.answer(ORDERS, 1, refused(ErrorCode::DiskFull));
    two_waits_until_one_is_sent_again(world);
}

/// The answer may be lost with the connection.
#[test]
fn nothing_overtakes_what_was_refused_because_the_former_queue_is_gone() {
    let mut world = one_is_under_way();
    world.answer(ORDERS, 1, refused(ErrorCode::NotLeader));
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::NoSuchQueue, Outcome::NotDone)]);
    two_waits_until_one_is_sent_again(world);
}

#[test]
fn the_new_queue_takes_over_at_once_when_the_former_has_answered_everything() {
    let mut world = one_is_under_way();
    world.answer(ORDERS, 1, Ok(()));
    world.publish(2, 1, &[ORDERS_ANEW]);
    assert_eq!(world.dispatch(), [seen(2, 2, None, false)]);
}

fn publish_through_exchange(world: &mut World, first: u64, queue: QueueId) {
    world.publisher.publish(world.now, routed::frame(first, 1), Ok(&to(&[queue])));
}

#[test]
fn a_message_through_an_exchange_does_not_overtake_one_sent_to_the_former_queue_by_name() {
    let mut world = one_is_under_way();
    publish_through_exchange(&mut world, 2, ORDERS_ANEW);
    publish_through_exchange(&mut world, 3, AUDIT);
    assert_eq!(world.dispatch(), [seen(1, 3, None, false)], "only the other queue gets one");
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    assert_eq!(world.failed().last(), Some(&(2, ErrorCode::OutOfSequence, Outcome::NotDone)));
    world.publish(1, 1, &[ORDERS_ANEW]);
    publish_through_exchange(&mut world, 2, ORDERS_ANEW);
    assert_eq!(world.dispatch(), [seen(2, 1, None, false), seen(2, 2, Some(1), false)]);
}

#[test]
fn the_former_queues_gap_survives_an_eviction_just_before_the_dispatch() {
    let mut world = World::with_credit(Some("shop"), 10_000);
    world.leaders.of.insert(ORDERS_ANEW, led_by(2, 1));
    world.publish(1, 1, &[ORDERS]);
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    let others = (0..LANES_MAX as u128).map(|id| QueueId(uuid::Uuid::from_u128(100 + id)));
    let queues: Vec<QueueId> = std::iter::once(ORDERS_ANEW).chain(others).collect();
    world.publisher.publish(world.now, routed::frame(2, 1), Ok(&to(&queues)));
    assert_eq!(world.dispatch(), []);
}

#[test]
fn an_imported_message_does_not_overtake_one_with_another_routing_key() {
    let mut world = World::named();
    world.publisher.import_into(P, RoutingKey::new("orders").unwrap());
    publish_through_exchange(&mut world, 1, ORDERS);
    world.dispatch();
    world.leaders.of.insert(ORDERS_ANEW, led_by(2, 1));
    two_waits_until_one_is_sent_again(world);
}

//! A queue is deleted and redeclared while a producer publishes to its name. If the new queue
//! stored message 2 first, it would confirm the retry of message 1 as a duplicate although no queue
//! has it (guarantee G1).

use super::*;

/// Message 1 is in flight to the old queue, and the new queue exists.
fn first_message_in_flight() -> World {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.leaders.of.insert(ORDERS_REDECLARED, led_by(2, 1));
    world
}

fn assert_second_waits_for_resend_of_first(mut world: World) {
    world.publish(2, 1, &[ORDERS_REDECLARED]);
    assert_eq!(world.dispatch(), []);
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    assert_eq!(world.failed().last(), Some(&(2, ErrorCode::OutOfSequence, Outcome::NotDone)));
    world.publish(1, 1, &[ORDERS_REDECLARED]);
    world.publish(2, 1, &[ORDERS_REDECLARED]);
    assert_eq!(world.dispatch(), [seen(2, 1, None, false), seen(2, 2, Some(1), false)]);
}

#[test]
fn nothing_overtakes_a_publish_in_flight_to_the_former_queue() {
    assert_second_waits_for_resend_of_first(first_message_in_flight());
}

#[test]
fn nothing_overtakes_a_publish_that_the_former_queue_refused() {
    let mut world = first_message_in_flight();
    world.answer(ORDERS, 1, refused(ErrorCode::DiskFull));
    assert_second_waits_for_resend_of_first(world);
}

/// The answer may be lost with the connection.
#[test]
fn nothing_overtakes_a_publish_that_failed_because_the_former_queue_was_deleted() {
    let mut world = first_message_in_flight();
    world.answer(ORDERS, 1, refused(ErrorCode::NotLeader));
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::NoSuchQueue, Outcome::NotDone)]);
    assert_second_waits_for_resend_of_first(world);
}

#[test]
fn the_new_queue_takes_over_at_once_when_the_former_has_answered_everything() {
    let mut world = first_message_in_flight();
    world.answer(ORDERS, 1, Ok(()));
    world.publish(2, 1, &[ORDERS_REDECLARED]);
    assert_eq!(world.dispatch(), [seen(2, 2, None, false)]);
}

fn publish_through_exchange(world: &mut World, first: u64, queue: QueueId) {
    world.publisher.publish(world.now, routed::frame(first, 1), Ok(&to(&[queue])));
}

#[test]
fn a_message_through_an_exchange_does_not_overtake_one_sent_to_the_former_queue_by_name() {
    let mut world = first_message_in_flight();
    publish_through_exchange(&mut world, 2, ORDERS_REDECLARED);
    publish_through_exchange(&mut world, 3, AUDIT);
    assert_eq!(world.dispatch(), [seen(1, 3, None, false)], "only the other queue gets one");
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    assert_eq!(world.failed().last(), Some(&(2, ErrorCode::OutOfSequence, Outcome::NotDone)));
    world.publish(1, 1, &[ORDERS_REDECLARED]);
    publish_through_exchange(&mut world, 2, ORDERS_REDECLARED);
    assert_eq!(world.dispatch(), [seen(2, 1, None, false), seen(2, 2, Some(1), false)]);
}

#[test]
fn the_former_queues_gap_survives_an_eviction_just_before_the_dispatch() {
    let mut world = World::with_credit(Some("shop"), 10_000);
    world.leaders.of.insert(ORDERS_REDECLARED, led_by(2, 1));
    world.publish(1, 1, &[ORDERS]);
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    let others = (0..LANES_MAX as u128).map(|id| QueueId(uuid::Uuid::from_u128(100 + id)));
    let queues: Vec<QueueId> = std::iter::once(ORDERS_REDECLARED).chain(others).collect();
    world.publisher.publish(world.now, routed::frame(2, 1), Ok(&to(&queues)));
    assert_eq!(world.dispatch(), []);
}

#[test]
fn an_imported_message_does_not_overtake_one_with_another_routing_key() {
    let mut world = World::named();
    world.publisher.import_into(P, RoutingKey::new("orders").unwrap());
    publish_through_exchange(&mut world, 1, ORDERS);
    world.dispatch();
    world.leaders.of.insert(ORDERS_REDECLARED, led_by(2, 1));
    assert_second_waits_for_resend_of_first(world);
}

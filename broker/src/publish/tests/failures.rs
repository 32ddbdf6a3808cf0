//! Stories of one failure on top of another: the later one makes nothing of the earlier one forgotten, nor the other way round.

use super::*;

/// The exchange is still missing when the client has gone back. Were number 2 stored now, the third attempt at number 1 would be confirmed as a
/// duplicate, and be nowhere (promise G1).
#[test]
fn nothing_is_accepted_behind_a_batch_that_has_no_exchange_a_second_time() {
    let mut world = World::named();
    for pass in 0..2 {
        let missing = ErrorBody::not_done(ErrorCode::NoSuchExchange, "no such exchange");
        world.publish_routed(1, 1, Err(missing));
        world.publish(2, 1, &[ORDERS]);
        assert_eq!(world.dispatch(), [], "pass {pass}");
    }
}

/// One queue may have the message, and deliver it; then the other, which is full, refuses it. "Not done" could be wrong (promise G11).
#[test]
fn what_part_of_the_fanout_may_have_stored_is_unknown_though_another_refuses_last() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS, AUDIT]);
    world.dispatch();
    world.answer(ORDERS, 1, Err(ErrorBody::unknown(ErrorCode::TimedOut, "who knows")));
    world.answer(AUDIT, 1, refused(ErrorCode::QueueFull));
    assert_eq!(world.failed(), [(1, ErrorCode::TimedOut, Outcome::Unknown)]);
}

/// The leader has committed the message and delivered it; the queue is deleted before its answer comes. "Not done" would be wrong (promises G4, G11).
#[test]
fn what_is_with_the_leader_when_its_queue_is_deleted_is_unknown() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::Unconfirmed, Outcome::Unknown)]);
}

/// The client sent it through another broker before, and heard nothing; for this one it is the first attempt. A queue that has forgotten the
/// producer meanwhile would store it a second time, were it not told (promise G7).
#[test]
fn a_leader_is_told_of_what_its_client_has_sent_before() {
    let mut world = World::named();
    let again = Publish { resent: true, route: Some(1), ..routed::frame(5, 1) };
    world.publisher.publish(world.now, again, Ok(&to(&[ORDERS])));
    assert_eq!(world.dispatch(), [seen(1, 5, None, true)]);
}

#[test]
fn a_retry_states_its_age_unless_the_client_has_resent_it_without_one() {
    for (resent, age_ms, stated) in
        [(false, None, Some(2_000)), (true, Some(500), Some(2_500)), (true, None, None)]
    {
        let mut world = World::named();
        let publish = Publish { resent, age_ms, ..routed::frame(1, 1) };
        world.publisher.publish(world.now, publish, Ok(&to(&[ORDERS])));
        world.dispatch();
        world.passes(Duration::from_secs(2));
        world.leader_changes(ORDERS, led_by(2, 2));
        assert_eq!(world.dispatch(), [seen(2, 1, None, true)]);
        assert_eq!(world.sent[1].age_ms, stated);
    }
}

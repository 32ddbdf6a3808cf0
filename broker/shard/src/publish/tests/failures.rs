//! Overlapping publish failures: neither the earlier nor the later one may mask the other.

use super::*;

/// The exchange is still missing after the client rewinds. If message 2 were stored now, the third
/// attempt at message 1 would be confirmed as a duplicate and lost (guarantee G1).
#[test]
fn nothing_is_accepted_after_a_batch_whose_exchange_is_missing_again() {
    let mut world = World::named();
    for pass in 0..2 {
        let missing = ErrorBody::not_done(ErrorCode::NoSuchExchange, "no such exchange");
        world.publish_routed(1, 1, Err(missing));
        world.publish(2, 1, &[ORDERS]);
        assert_eq!(world.dispatch(), [], "pass {pass}");
    }
}

/// One queue may have stored the message and may deliver it. The other is full and refuses it
/// afterwards. `NotDone` could be wrong (guarantee G11).
#[test]
fn outcome_is_unknown_if_one_queue_times_out_and_then_another_refuses() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS, AUDIT]);
    world.dispatch();
    world.answer(ORDERS, 1, Err(ErrorBody::unknown(ErrorCode::TimedOut, "who knows")));
    world.answer(AUDIT, 1, refused(ErrorCode::QueueFull));
    assert_eq!(world.failed(), [(1, ErrorCode::TimedOut, Outcome::Unknown)]);
}

/// The leader may have committed and delivered the message before the queue was deleted, so
/// `NotDone` could be wrong (guarantees G4, G11).
#[test]
fn outcome_is_unknown_if_the_queue_is_deleted_while_a_publish_is_in_flight() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::Unconfirmed, Outcome::Unknown)]);
}

/// The client already sent the message through another broker and got no answer. For this broker it
/// is the first attempt. Without the flag, a queue that has since forgotten the producer would
/// store it twice (guarantee G7).
#[test]
fn clients_resent_flag_is_passed_to_the_leader() {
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

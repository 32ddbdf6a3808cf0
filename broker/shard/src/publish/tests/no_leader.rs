//! Publishing to queues that have no leader, or whose leader is unreachable.

use super::*;

/// This broker is isolated together with the former leader. Without a redirect, its client would
/// wait for as long as the partition lasts.
#[test]
fn isolated_broker_redirects_its_client_when_the_former_leader_fails_a_publish() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.publish(2, 1, &[ORDERS]);
    world.dispatch();
    world.leaders.in_touch = false;
    world.dispatch();
    assert_eq!(world.failed(), [], "the leader has the messages and may still confirm them");
    world.answer(ORDERS, 1, unconfirmed());
    world.answer(ORDERS, 2, refused(ErrorCode::NotLeader));
    assert_eq!(world.dispatch(), []);
    assert_eq!(
        world.failed(),
        [
            (1, ErrorCode::NotLeader, Outcome::Unknown),
            (2, ErrorCode::OutOfSequence, Outcome::NotDone)
        ],
        "the first message may have been stored"
    );
}

/// G7: if message 2 were stored, the resend of message 1 would be confirmed as a duplicate.
#[test]
fn slow_broker_redirects_a_producer_once_and_stores_nothing_behind_the_refused_frame() {
    let mut world = World::named();
    world.publisher.set_broker_slow(true);
    world.publish(1, 1, &[ORDERS]);
    world.publish(2, 1, &[ORDERS]);
    assert_eq!(world.dispatch(), []);
    let codes: Vec<_> = world.failed().into_iter().map(|(_, code, _)| code).collect();
    assert_eq!(codes, [ErrorCode::NotLeader, ErrorCode::OutOfSequence]);
    world.publisher.set_broker_slow(true);
    world.publish(1, 2, &[ORDERS]);
    assert_eq!(world.dispatch().len(), 1, "the producer may stay");
}

#[test]
fn connected_broker_waits_for_the_next_leader() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.answer(ORDERS, 1, refused(ErrorCode::NotLeader));
    world.passes(RETRY_BACKOFF_MAX);
    assert_eq!(world.dispatch(), [seen(1, 1, None, false)]);
    world.leader_changes(ORDERS, Leadership::Vacant);
    world.publish(2, 1, &[ORDERS]);
    world.passes(UNREACHABLE_TIMEOUT);
    assert_eq!(world.dispatch(), []);
    assert_eq!(world.failed(), []);
}

#[test]
fn stopped_queue_refuses_each_publish_and_other_queues_go_on() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.leader_changes(ORDERS, Leadership::Stopped);
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::Unconfirmed, Outcome::Unknown)]);

    world.publish(2, 1, &[ORDERS]);
    world.publish(3, 1, &[ORDERS, AUDIT]);
    world.publish(4, 1, &[AUDIT]);
    assert_eq!(world.dispatch().len(), 2);
    world.answer(AUDIT, 3, Ok(()));
    let partly_stored = (3, ErrorCode::Rerouted, Outcome::Unknown);
    assert_eq!(world.failed(), [(2, ErrorCode::QueueStopped, Outcome::NotDone), partly_stored]);
    world.answer(AUDIT, 4, Ok(()));
    assert_eq!(world.confirmed(), [(4, 4)]);
}

/// The client may have missed the refusal of 1. If 2 were stored, a resend of 1 would be confirmed
/// as a duplicate (G1, G7).
#[test]
fn recovered_queue_stores_nothing_behind_a_refused_publish_until_the_client_rewinds() {
    let mut world = World::named();
    world.leader_changes(ORDERS, Leadership::Stopped);
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::QueueStopped, Outcome::NotDone)]);
    world.publish(2, 1, &[ORDERS]);
    world.leader_changes(ORDERS, led_by(1, 2));
    assert_eq!(world.dispatch(), []);
    assert_eq!(world.failed(), [(2, ErrorCode::OutOfSequence, Outcome::NotDone)]);
    world.publish(2, 1, &[ORDERS]);
    assert_eq!(world.dispatch(), [seen(1, 2, None, false)]);
}

#[test]
fn isolated_broker_does_not_wait_for_an_election() {
    let mut world = World::named();
    world.leader_changes(ORDERS, Leadership::Vacant);
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    assert_eq!(world.failed(), []);
    world.leaders.in_touch = false;
    world.publisher.recheck_leaders();
    world.dispatch();
    let mut frames = world.frames();
    let Some(BrokerFrame::PublishFailed { error, .. }) = frames.pop() else {
        panic!("{frames:?}");
    };
    assert_eq!((error.code, error.outcome), (ErrorCode::NotLeader, Outcome::NotDone));
    assert_eq!(error.leader.unwrap().broker, BrokerId(9), "the error must name another broker");
}

/// The leader is alive, and only this broker cannot reach it. Without a redirect, the client would
/// wait for as long as the connection is down.
#[test]
fn client_is_redirected_when_the_leader_stays_unreachable() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    // The connection breaks, so the outcome of the publish is unknown.
    world.answer(ORDERS, 1, unconfirmed());
    let began = world.now;
    while world.now < began + UNREACHABLE_TIMEOUT {
        world.passes(RETRY_BACKOFF_MAX);
        for again in world.dispatch() {
            assert_eq!(again, seen(1, 1, None, true));
            let token = world.sent.last().unwrap().token;
            world.publisher.cancel_attempt(world.now, token, true);
        }
    }
    assert_eq!(world.failed(), []);
    world.passes(2 * RETRY_BACKOFF_MAX);
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::NotLeader, Outcome::Unknown)]);
}

/// A redirect cannot help if the queue's broker is dead. It would only make a worker resend all its
/// replies through one broker after another.
#[test]
fn reply_queue_counts_as_deleted_when_its_broker_stays_unreachable() {
    let mut world = World::named();
    let replies = crate::names::reply::id(BrokerId(2), &VirtualHost::default(), 1);
    world.leader_changes(replies, led_by(2, 1));
    world.publish(1, 1, &[replies]);
    let began = world.now;
    while world.now < began + UNREACHABLE_TIMEOUT {
        assert_eq!(world.dispatch(), [seen(2, 1, None, false)]);
        let token = world.sent.last().unwrap().token;
        world.publisher.cancel_attempt(world.now, token, true);
        assert_eq!(world.failed(), []);
        world.passes(RETRY_BACKOFF_MAX);
    }
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::NoSuchQueue, Outcome::NotDone)]);
    // The client may miss the failure and resend. If a later message were stored first, the resend
    // would be confirmed as a duplicate (guarantee G11).
    world.publish(2, 1, &[replies]);
    assert_eq!(world.dispatch(), []);
    assert_eq!(world.failed(), [(2, ErrorCode::OutOfSequence, Outcome::NotDone)]);
}

/// Dead letters have no connection with a periodic tick. Without a wake-up, their retry would wait
/// for an unrelated event (guarantee G10).
#[test]
fn publish_without_a_connection_schedules_a_wake_up() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    let token = world.sent.last().unwrap().token;
    world.publisher.cancel_attempt(world.now, token, true);
    assert!(world.publisher.wake_at().is_some_and(|at| at <= world.now + RETRY_BACKOFF_MAX));
}

#[test]
fn publish_succeeds_if_the_connection_recovers_in_time() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    let token = world.sent.last().unwrap().token;
    world.publisher.cancel_attempt(world.now, token, true);
    world.passes(RETRY_BACKOFF_MAX);
    assert_eq!(world.dispatch(), [seen(1, 1, None, false)]);
    world.passes(2 * UNREACHABLE_TIMEOUT);
    assert_eq!(world.dispatch(), [], "a publish in flight must not be resent");
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 1)]);
}

/// A broker may hold a request until its queue has a leader again. The leader needs the request's
/// age, so that it is not processed long after the requester has given up.
#[test]
fn delayed_publish_keeps_its_original_creation_time() {
    let mut world = World::named();
    world.leader_changes(ORDERS, Leadership::Vacant);
    let taken = world.now;
    let frame = Publish { waited_ms: 1_500, ..routed::frame(1, 1) };
    world.publisher.publish(taken, frame, Ok(&to(&[ORDERS])));
    world.dispatch();
    world.passes(Duration::from_secs(10));
    world.leader_changes(ORDERS, led_by(1, 2));
    assert_eq!(world.dispatch(), [seen(1, 1, None, false)]);
    assert_eq!(taken - world.sent.last().unwrap().created_at, Duration::from_millis(1_500));
}

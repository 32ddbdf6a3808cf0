//! Stories of routes: what is told of them, what is mandatory, and messages that are sent again after bindings have changed.

use bellwether_protocol::client::ROUTE_UNCERTAIN;

use super::*;

const EVENTS: &str = "events";

fn by(stamp: u64, queues: &[QueueId]) -> Targets {
    Targets { queues: queues.to_vec(), stamp }
}

pub(super) fn frame(first: u64, count: usize) -> Publish {
    let bodies = (0..count).map(|_| (None, Bytes::from_static(b"body")));
    Publish {
        producer: P,
        first: Seq(first),
        resent: false,
        exchange: ExchangeName::new(EVENTS).unwrap(),
        routing_key: RoutingKey::new("order.new").unwrap(),
        messages: MessageBlock::from_messages(bodies),
        mandatory: false,
        route: None,
        waited_ms: 0,
        expected_route: None,
        age_ms: None,
    }
}

fn routed(first: u64, last: u64, queues: u32, stamp: u64) -> BrokerFrame {
    let range = SeqRange { first: Seq(first), last: Seq(last) };
    BrokerFrame::Routed { producer: P, range, queues, stamp }
}

fn is_routed(frame: &BrokerFrame) -> bool {
    matches!(frame, BrokerFrame::Routed { .. })
}

#[test]
fn a_confirm_waits_for_all_queues_and_the_client_hears_before_how_many_they_are() {
    let mut world = World::named();
    world.publisher.publish(world.now, frame(1, 2), Ok(&by(5, &[ORDERS, AUDIT])));
    world.publisher.publish(world.now, frame(3, 1), Ok(&by(5, &[ORDERS, AUDIT])));
    world.publisher.publish(world.now, frame(4, 1), Ok(&by(6, &[ORDERS])));
    world.dispatch();
    assert_eq!(world.frames(), [routed(1, 3, 2, 5), routed(4, 4, 1, 6)], "runs are told as one");
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), []);
    world.answer(AUDIT, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 2)]);
}

#[test]
fn who_did_not_ask_is_told_nothing_and_nobody_of_the_default_exchange() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    assert!(!world.frames().iter().any(is_routed), "the default exchange");
    let other = ProducerHandle(8);
    world.publisher.attach(other, None, false).unwrap();
    world.frames();
    let publish = Publish { producer: other, ..frame(1, 1) };
    world.publisher.publish(world.now, publish, Ok(&by(5, &[ORDERS])));
    assert!(!world.frames().iter().any(is_routed), "one that did not ask");
}

/// What was mandatory and what was dropped come back each as what it is; nothing behind has to be sent again.
#[test]
fn what_no_queue_takes_is_confirmed_unless_it_is_mandatory() {
    let mut world = World::named();
    world.publisher.publish(world.now, frame(1, 1), Ok(&by(5, &[])));
    let mandatory = Publish { mandatory: true, ..frame(2, 2) };
    world.publisher.publish(world.now, mandatory, Ok(&by(5, &[])));
    let mandatory = Publish { mandatory: true, ..frame(4, 1) };
    world.publisher.publish(world.now, mandatory, Ok(&by(5, &[ORDERS])));
    assert_eq!(world.dispatch().len(), 1, "what follows is not held up");
    world.answer(ORDERS, 4, Ok(()));
    let frames = world.frames();
    let failed = frames.iter().find_map(|frame| match frame {
        BrokerFrame::PublishFailed { range, error, .. } => Some((*range, error)),
        _ => None,
    });
    let (range, error) = failed.expect("it came back");
    assert_eq!((range.first, range.last), (Seq(2), Seq(3)));
    assert_eq!((error.code, error.outcome), (ErrorCode::Unroutable, Outcome::NotDone));
    for part in ["\"events\"", "\"order.new\"", "mandatory"] {
        assert!(error.message.contains(part), "{}", error.message);
    }
    let confirmed = frames.into_iter().find_map(|frame| match frame {
        BrokerFrame::Confirmed { ranges, .. } => Some(ranges),
        _ => None,
    });
    let one = |at| SeqRange { first: Seq(at), last: Seq(at) };
    assert_eq!(confirmed, Some(vec![one(1), one(4)]));
    let tally = world.publisher.counters();
    assert_eq!((tally.unroutable_messages, tally.refused_messages), (1, 2));
}

/// Messages of one frame with different headers: each queue gets its own, in order, and each run is confirmed by itself.
#[test]
fn a_frame_that_goes_by_headers_is_taken_apart_and_its_credit_counted_once() {
    let mut world = World::with_credit(Some("shop"), 4);
    let runs = [(1, by(5, &[ORDERS])), (2, by(5, &[ORDERS, AUDIT])), (1, by(5, &[]))];
    world.publisher.publish_each(world.now, frame(1, 4), |_| Ok(runs.into()), Vec::new());
    let seen = world.dispatch();
    assert_eq!(seen.iter().map(|seen| seen.first).collect::<Vec<_>>(), [1, 2, 2]);
    let counts: Vec<u32> = world.sent.iter().map(|sent| sent.messages.count()).collect();
    assert_eq!(counts, [1, 2, 2]);
    assert!(seen.iter().any(|seen| seen.follows == Some(1)), "one lane, in order");
    world.answer(ORDERS, 2, Ok(()));
    world.answer(AUDIT, 2, Ok(()));
    assert_eq!(world.confirmed(), [(2, 4)]);
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 1)]);
}

/// Looking at the headers of each message is dear, and a client sends what it likes: frames of millions that were never granted held a thread up,
/// and took a gigabyte.
#[test]
fn a_frame_that_is_not_taken_is_refused_as_one_before_anybody_looks_at_its_headers() {
    let mut world = World::with_credit(Some("shop"), 3);
    let looked = |_: &Publish| panic!("its headers were looked at");
    world.publisher.publish_each(world.now, frame(1, 4), looked, Vec::new());
    assert_eq!(world.failed(), [(1, ErrorCode::CreditExceeded, Outcome::NotDone)]);
    // What comes behind is refused until the client has gone back.
    world.publisher.publish_each(world.now, frame(5, 2), looked, Vec::new());
    assert_eq!(world.failed(), [(5, ErrorCode::OutOfSequence, Outcome::NotDone)]);
    assert!(world.dispatch().is_empty());
}

#[test]
fn a_frame_that_nobody_can_route_is_refused_as_one() {
    let mut world = World::named();
    let gone = |_: &Publish| Err(ErrorBody::not_done(ErrorCode::NoSuchExchange, "it is gone"));
    world.publisher.publish_each(world.now, frame(1, 4), gone, Vec::new());
    assert_eq!(world.failed(), [(1, ErrorCode::NoSuchExchange, Outcome::NotDone)]);
    world.publisher.publish_each(world.now, frame(5, 1), |_| panic!("out of order"), Vec::new());
    assert_eq!(world.failed(), [(5, ErrorCode::OutOfSequence, Outcome::NotDone)]);
}

/// The history: a message is refused by one of its queues, and the other one is slow. Hundreds that follow it to the first are refused and have to be
/// told behind it; they were all looked at again with each answer of a third queue.
#[test]
fn refusals_that_wait_for_an_earlier_one_are_not_looked_at_with_every_answer() {
    const SLOW: QueueId = QueueId(uuid::Uuid::from_u128(3));
    const RUNS: u32 = 500;
    let mut world = World::named();
    world.leaders.of.insert(SLOW, led_by(1, 1));
    world.publisher.publish(world.now, frame(1, 1), Ok(&by(5, &[ORDERS, SLOW])));
    world.dispatch();
    world.answer(ORDERS, 1, refused(ErrorCode::DiskFull));
    let runs = (0..RUNS).map(|n| (1, by(5, if n % 2 == 0 { &[ORDERS] } else { &[AUDIT] })));
    let runs = runs.collect();
    world.publisher.publish_each(world.now, frame(2, RUNS as usize), |_| Ok(runs), Vec::new());
    world.dispatch();
    assert_eq!(world.failed(), [], "nothing is told before the first");
    for sent in std::mem::take(&mut world.sent) {
        if sent.queue == AUDIT {
            world.publisher.handle_outcomes(world.now, [(sent.token, Ok(()))]);
        } else if sent.queue == SLOW {
            world.sent.push(sent);
        }
    }
    world.answer(SLOW, 1, Ok(()));
    let failed = world.failed();
    assert_eq!(failed.len(), 1 + RUNS as usize / 2);
    assert_eq!(failed[0], (1, ErrorCode::DiskFull, Outcome::Unknown));
    let looked = world.publisher.outcomes_examined;
    assert!(looked <= 2 * u64::from(RUNS) + 2, "{looked} answers were looked at");
}

/// The history: number 5 went to one queue and got lost on the way; number 6 went to another and is stored there. Then the binding of
/// number 5 is moved to that other queue, and the client, which has lost its connection, sends both again. The other queue has a higher
/// number, takes 5 for a retry, and 5 is confirmed and nowhere. So the queue is told that it may be new to it.
///
/// The same when number 5 was refused by its queue: then it is certain that it is not stored, and it is not `resent`.
#[test]
fn what_is_sent_again_by_other_bindings_than_before_is_marked_for_the_queue() {
    let again = |route| Publish { resent: true, route, ..frame(5, 1) };
    let refused = |route| Publish { resent: false, ..again(route) };
    for (publish, unsure) in [
        (frame(5, 1), false),
        (again(Some(7)), false),
        (again(Some(6)), true),
        (again(Some(ROUTE_UNCERTAIN)), true),
        (again(None), true),
        (refused(Some(7)), false),
        (refused(Some(6)), true),
    ] {
        let mut world = World::named();
        world.publisher.publish(world.now, publish, Ok(&by(7, &[ORDERS])));
        world.dispatch();
        assert_eq!(world.sent[0].unsure, unsure);
    }
    let mut world = World::named();
    let to_queue = Publish { exchange: ExchangeName::default(), ..again(None) };
    world.publisher.publish(world.now, to_queue, Ok(&by(0, &[ORDERS])));
    world.dispatch();
    assert!(
        !world.sent[0].unsure,
        "by its name a message goes to the same queue, or to its successor"
    );
}

fn expecting(stamp: u64, first: u64, count: usize) -> Publish {
    Publish { expected_route: Some(stamp), ..frame(first, count) }
}

/// If message 2 went elsewhere and its report were lost, `ORDERS` would confirm its resend because
/// it has message 3 (guarantee G1).
#[test]
fn nothing_is_stored_from_an_unexpected_route_on_until_the_client_rewinds() {
    let mut world = World::named();
    world.publisher.publish(world.now, expecting(5, 1, 1), Ok(&by(5, &[ORDERS])));
    world.publisher.publish(world.now, expecting(5, 2, 1), Ok(&by(6, &[AUDIT])));
    world.publisher.publish(world.now, expecting(5, 3, 1), Ok(&by(5, &[ORDERS])));
    assert_eq!(world.dispatch(), [seen(1, 1, None, false)]);
    let not_done = |first, code| (first, code, Outcome::NotDone);
    let refusals = [not_done(2, ErrorCode::Rerouted), not_done(3, ErrorCode::OutOfSequence)];
    assert_eq!(world.failed(), refusals);
    assert_eq!(world.publisher.counters().refused_messages, 0, "no alert for a binding change");
    world.publisher.publish(world.now, frame(2, 1), Ok(&by(6, &[AUDIT])));
    assert_eq!(world.dispatch(), [seen(1, 2, None, false)]);
}

#[test]
fn one_run_with_an_unexpected_route_refuses_the_whole_frame() {
    let mut world = World::named();
    let runs = [(1, by(5, &[ORDERS])), (1, by(6, &[AUDIT])), (1, by(5, &[ORDERS]))];
    world.publisher.publish_each(world.now, expecting(5, 1, 3), |_| Ok(runs.into()), Vec::new());
    assert_eq!(world.dispatch(), []);
    assert_eq!(world.failed(), [(1, ErrorCode::Rerouted, Outcome::NotDone)]);
}

//! Routing: route reports, mandatory messages, and resends after the bindings have changed.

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
        is_retry: None,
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
fn route_is_reported_first_and_the_confirm_waits_for_all_queues() {
    let mut world = World::named();
    world.publisher.publish(world.now, frame(1, 2), Ok(&by(5, &[ORDERS, AUDIT])));
    world.publisher.publish(world.now, frame(3, 1), Ok(&by(5, &[ORDERS, AUDIT])));
    world.publisher.publish(world.now, frame(4, 1), Ok(&by(6, &[ORDERS])));
    world.dispatch();
    assert_eq!(world.frames(), [routed(1, 3, 2, 5), routed(4, 4, 1, 6)], "equal routes must merge");
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), []);
    world.answer(AUDIT, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 2)]);
}

#[test]
fn routes_are_reported_only_on_request_and_never_for_the_default_exchange() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    assert!(!world.frames().iter().any(is_routed), "reported a route for the default exchange");
    let other = ProducerHandle(8);
    world.publisher.attach(other, None, false).unwrap();
    world.frames();
    let publish = Publish { producer: other, ..frame(1, 1) };
    world.publisher.publish(world.now, publish, Ok(&by(5, &[ORDERS])));
    assert!(!world.frames().iter().any(is_routed), "reported a route that was not requested");
}

/// An unroutable mandatory message fails, and any other unroutable message is confirmed. Neither
/// forces a resend of later messages.
#[test]
fn unroutable_message_is_confirmed_unless_it_is_mandatory() {
    let mut world = World::named();
    world.publisher.publish(world.now, frame(1, 1), Ok(&by(5, &[])));
    let mandatory = Publish { mandatory: true, ..frame(2, 2) };
    world.publisher.publish(world.now, mandatory, Ok(&by(5, &[])));
    let mandatory = Publish { mandatory: true, ..frame(4, 1) };
    world.publisher.publish(world.now, mandatory, Ok(&by(5, &[ORDERS])));
    assert_eq!(world.dispatch().len(), 1, "an unroutable message must not block later ones");
    world.answer(ORDERS, 4, Ok(()));
    let frames = world.frames();
    let failed = frames.iter().find_map(|frame| match frame {
        BrokerFrame::PublishFailed { range, error, .. } => Some((*range, error)),
        _ => None,
    });
    let (range, error) = failed.expect("the unroutable mandatory publish must fail");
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
    let counters = world.publisher.counters();
    assert_eq!((counters.unroutable_messages, counters.refused_messages), (1, 2));
}

/// The messages of one frame have different headers. Each queue gets its messages in order, and
/// each run is confirmed separately.
#[test]
fn frame_routed_by_headers_is_split_and_charged_credit_once() {
    let mut world = World::with_credit(Some("shop"), 4);
    let runs = [(1, by(5, &[ORDERS])), (2, by(5, &[ORDERS, AUDIT])), (1, by(5, &[]))];
    world.publisher.publish_each(world.now, frame(1, 4), |_| Ok(runs.into()), Vec::new());
    let seen = world.dispatch();
    assert_eq!(seen.iter().map(|seen| seen.first).collect::<Vec<_>>(), [1, 2, 2]);
    let counts: Vec<u32> = world.sent.iter().map(|sent| sent.messages.count()).collect();
    assert_eq!(counts, [1, 2, 2]);
    assert!(seen.iter().any(|seen| seen.follows == Some(1)), "runs to one queue must be chained");
    world.answer(ORDERS, 2, Ok(()));
    world.answer(AUDIT, 2, Ok(()));
    assert_eq!(world.confirmed(), [(2, 4)]);
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 1)]);
}

/// Routing by headers costs CPU and memory per message, and a client can send millions of messages
/// beyond its credit. The credit check must come first.
#[test]
fn inadmissible_frame_is_refused_whole_before_its_headers_are_read() {
    let mut world = World::with_credit(Some("shop"), 3);
    let looked = |_: &Publish| panic!("a refused frame must not be routed");
    world.publisher.publish_each(world.now, frame(1, 4), looked, Vec::new());
    assert_eq!(world.failed(), [(1, ErrorCode::CreditExceeded, Outcome::NotDone)]);
    // Later frames are refused until the client rewinds.
    world.publisher.publish_each(world.now, frame(5, 2), looked, Vec::new());
    assert_eq!(world.failed(), [(5, ErrorCode::OutOfSequence, Outcome::NotDone)]);
    assert!(world.dispatch().is_empty());
}

#[test]
fn frame_whose_routing_fails_is_refused_whole() {
    let mut world = World::named();
    let gone = |_: &Publish| Err(ErrorBody::not_done(ErrorCode::NoSuchExchange, "it is gone"));
    world.publisher.publish_each(world.now, frame(1, 4), gone, Vec::new());
    assert_eq!(world.failed(), [(1, ErrorCode::NoSuchExchange, Outcome::NotDone)]);
    world.publisher.publish_each(
        world.now,
        frame(5, 1),
        |_| panic!("must not be routed"),
        Vec::new(),
    );
    assert_eq!(world.failed(), [(5, ErrorCode::OutOfSequence, Outcome::NotDone)]);
}

/// One queue refuses a message while its other queue is slow. Hundreds of later messages to the
/// first queue fail too, and must be reported after it. Examining them again on each answer from a
/// third queue would take quadratic time.
#[test]
fn deferred_failures_are_not_reexamined_on_every_answer() {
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
    assert_eq!(world.failed(), [], "later failures must wait for the first");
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
    let looked = world.publisher.outcomes_examined();
    assert!(looked <= 2 * u64::from(RUNS) + 2, "{looked} outcomes were examined");
}

/// Message 5 is lost on its way to one queue, and message 6 is stored in another. The binding for 5
/// then moves to that other queue, and the client reconnects and resends both. That queue has a
/// higher sequence number, so it would confirm 5 as a duplicate without storing it. The `may_be_rerouted`
/// flag tells it that the message may be new.
///
/// The same applies if the first queue refused message 5. The message is then known not to be
/// stored, and is not marked `resent`.
#[test]
fn resend_through_changed_bindings_is_marked_unsure() {
    let again = |route| Publish { resent: true, route, ..frame(5, 1) };
    let refused = |route| Publish { resent: false, ..again(route) };
    for (publish, may_be_rerouted) in [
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
        assert_eq!(world.sent[0].may_be_rerouted, may_be_rerouted);
    }
    let mut world = World::named();
    let to_queue = Publish { exchange: ExchangeName::default(), ..again(None) };
    world.publisher.publish(world.now, to_queue, Ok(&by(0, &[ORDERS])));
    world.dispatch();
    assert!(
        !world.sent[0].may_be_rerouted,
        "the default exchange always routes to the same queue or its successor"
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

//! Tests of the producer's window: single scenarios, and a comparison with a simple model.

use std::collections::BTreeMap;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorCode, Outcome};
use bellwether_protocol::ids::{Seq, SeqRange};
use bellwether_protocol::message::Properties;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use proptest::prelude::*;

use super::{Address, Credit, PublishOutcome, SendCall, Sender, Window, WindowLimits};
use crate::error::PublishError;
use crate::producer::batch::LAST_ANSWER_WAIT;
use crate::producer::reserve::STALL_TIME;
use crate::producer::slot::ROUTE_MIXED;

const UNLIMITED: Credit = Credit { messages: u64::MAX, bytes: u64::MAX, frame_bytes: u64::MAX };
const DEADLINE: Duration = Duration::from_secs(30);

fn to(queue: &str) -> Address {
    Address { exchange: ExchangeName::default(), routing_key: RoutingKey::new(queue).unwrap() }
}

fn window(messages: usize) -> Window {
    Window::new(WindowLimits { messages, bytes: 1 << 20 }, Seq(1))
}

fn range(first: u64, last: u64) -> SeqRange {
    SeqRange { first: Seq(first), last: Seq(last) }
}

fn refusal() -> PublishError {
    PublishError::Refused { code: ErrorCode::DiskFull, message: "full".to_owned() }
}

fn call(now: Instant) -> SendCall {
    SendCall { sender: Sender::default(), began: now, now }
}

/// One time for all messages, so that a slow test run splits no batch.
fn at_start() -> SendCall {
    static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
    call(*START)
}

fn push(window: &mut Window, body: &str) -> Seq {
    window.push(&to("orders"), None, body.as_bytes(), (Properties::default(), None), at_start())
}

fn outcome(window: &mut Window, seq: u64) -> Poll<Result<(), PublishError>> {
    window.poll(Seq(seq), Waker::noop())
}

#[test]
fn an_empty_window_accepts_one_message_of_any_size() {
    let mut window = Window::new(WindowLimits { messages: 10, bytes: 100 }, Seq(1));
    assert!(window.has_capacity(1_000_000));
    push(&mut window, &"x".repeat(80));
    assert!(window.has_capacity(0));
    assert!(!window.has_capacity(20));
    window.next_chunk(UNLIMITED).unwrap();
    window.resolve(range(1, 1), &PublishOutcome::Confirmed, &mut Vec::new());
    assert!(window.has_capacity(1_000_000));
}

#[test]
fn only_confirmed_messages_count_as_confirmed() {
    let mut window = window(10);
    for body in ["cancelled", "refused", "confirmed"] {
        push(&mut window, body);
    }
    window.next_chunk(UNLIMITED).unwrap();
    window.cancel(Seq(1), &mut Vec::new());
    window.resolve(range(2, 2), &PublishOutcome::Refused(refusal()), &mut Vec::new());
    window.resolve(range(1, 3), &PublishOutcome::Confirmed, &mut Vec::new());
    let counters = *window.monitor.counters.lock();
    assert_eq!((counters.confirmed, counters.failed), (1, 2));
}

#[test]
fn a_confirmed_message_leaves_nothing_behind_even_if_its_receipt_is_kept() {
    let mut window = window(10_000);
    for _ in 0..10_000 {
        push(&mut window, "x");
    }
    while window.next_chunk(UNLIMITED).is_some() {}
    window.resolve(range(1, 10_000), &PublishOutcome::Confirmed, &mut Vec::new());
    assert!(window.batches.is_empty() && !window.failures.has_receipts());
    assert_eq!(window.bytes, 0);
    assert_eq!(outcome(&mut window, 77), Poll::Ready(Ok(())));
}

/// A sealed batch that waits for credit has not been sent, so no broker can have stored it (G1).
#[test]
fn a_confirm_of_a_message_that_waits_for_credit_is_ignored() {
    let mut window = window(10);
    push(&mut window, "sent");
    push(&mut window, "waits");
    window.next_chunk(Credit { messages: 1, ..UNLIMITED }).unwrap();
    window.resolve(range(1, 2), &PublishOutcome::Confirmed, &mut Vec::new());
    assert_eq!(outcome(&mut window, 1), Poll::Ready(Ok(())));
    assert!(outcome(&mut window, 2).is_pending(), "the message has not been sent before");
}

/// The message is resent before its first attempt is answered. The first attempt ends as unknown,
/// and the second is refused. The first may still be delivered, so "not done" could be wrong (G11).
#[test]
fn a_refused_resend_stays_unknown_if_an_earlier_attempt_is_in_doubt() {
    let mut window = window(10);
    push(&mut window, "twice");
    window.next_chunk(UNLIMITED).unwrap();
    window.rewind();
    window.next_chunk(UNLIMITED).unwrap();
    assert!(window.attempts_failed(range(1, 1), true).is_empty());
    assert_eq!(window.attempts_failed(range(1, 1), false), [range(1, 1)]);
    window.resolve(range(1, 1), &PublishOutcome::Refused(refusal()), &mut Vec::new());
    let reported = outcome(&mut window, 1);
    assert!(matches!(reported, Poll::Ready(Err(PublishError::Unconfirmed { .. }))), "{reported:?}");
}

#[test]
fn only_messages_past_the_deadline_expire() {
    let mut window = window(10);
    let start = Instant::now();
    window.push(&to("a"), None, b"old", (Properties::default(), None), call(start));
    window.push(
        &to("b"),
        None,
        b"young",
        (Properties::default(), None),
        call(start + Duration::from_secs(10)),
    );
    window.seal();
    window.expire(start + DEADLINE, DEADLINE, "nobody leads", &mut Vec::new());
    assert!(matches!(
        outcome(&mut window, 1),
        Poll::Ready(Err(PublishError::Unavailable { last, .. })) if last == "nobody leads"
    ));
    assert!(outcome(&mut window, 2).is_pending());
}

#[test]
fn a_refused_message_awaits_the_answer_to_a_resend_at_its_deadline() {
    for (is_answered, expected) in [(true, Outcome::NotDone), (false, Outcome::Unknown)] {
        let mut window = window(10);
        push(&mut window, "late");
        window.next_chunk(UNLIMITED).unwrap();
        window.attempts_failed(range(1, 1), false);
        window.rewind();
        window.next_chunk(UNLIMITED).unwrap();

        let mut now = at_start().began + DEADLINE;
        window.expire(now, DEADLINE, "the queue is full", &mut Vec::new());
        assert!(outcome(&mut window, 1).is_pending());
        if is_answered {
            window.attempts_failed(range(1, 1), false);
        } else {
            now += LAST_ANSWER_WAIT;
        }
        window.expire(now, DEADLINE, "the queue is full", &mut Vec::new());
        let failed = outcome(&mut window, 1).map(|it| it.unwrap_err().outcome());
        assert_eq!(failed, Poll::Ready(expected));
    }
}

/// Time spent waiting for a connection must count toward a message's TTL.
#[test]
fn a_frame_with_a_ttl_reports_a_lower_bound_of_its_wait() {
    let mut window = window(10);
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    let properties = Properties { ttl_ms: Some(60_000), ..Properties::default() };
    for (ms, properties) in
        [(0, Properties::default()), (8, properties), (5_000, properties), (5_001, properties)]
    {
        window.push(&to("a"), None, b"quote", (properties, None), call(at(ms)));
    }
    let mut reported = Vec::new();
    while let Some(chunk) = window.next_chunk(UNLIMITED) {
        reported.push((chunk.messages.count(), chunk.waited_ms(|| at(30_000))));
    }
    // The messages of the two frames waited at least 29,992 and 24,999 ms.
    assert_eq!(reported, [(2, 29_990), (2, 24_990)]);
    push(&mut window, "plain");
    assert_eq!(
        window
            .next_chunk(UNLIMITED)
            .unwrap()
            .waited_ms(|| panic!("the clock was read without a TTL")),
        0
    );
}

fn to_events(window: &mut Window, body: &str) -> Seq {
    let exchange = ExchangeName::new("events").unwrap();
    let address = Address { exchange, routing_key: RoutingKey::new("new").unwrap() };
    window.push(&address, None, body.as_bytes(), (Properties::default(), None), at_start())
}

/// The route stamp keeps the broker from mistaking a resend for a duplicate when the bindings have
/// changed since the first attempt.
#[test]
fn a_resend_carries_its_earlier_route_or_marks_it_as_mixed() {
    // A route reported on the first attachment is sent on the next one.
    let mut known = window(10);
    to_events(&mut known, "a");
    assert_eq!(
        known.next_chunk(UNLIMITED).unwrap().route,
        None,
        "the message has not been sent before"
    );
    known.routed(range(1, 1), 2, 7);
    known.detached();
    let chunk = known.next_chunk(UNLIMITED).unwrap();
    assert_eq!((chunk.resent, chunk.route), (true, Some(7)));
    // The same route reported again stays certain. A different route makes it mixed for good.
    known.routed(range(1, 1), 2, 7);
    known.detached();
    assert_eq!(known.next_chunk(UNLIMITED).unwrap().route, Some(7));
    known.routed(range(1, 1), 2, 8);
    known.detached();
    assert_eq!(known.next_chunk(UNLIMITED).unwrap().route, Some(ROUTE_MIXED));

    // The connection is lost before the route of "b" is reported, so its expected route is assumed.
    // A different route reported later makes it mixed.
    let mut assumed = window(10);
    to_events(&mut assumed, "a");
    assumed.next_chunk(UNLIMITED).unwrap();
    assumed.routed(range(1, 1), 2, 7);
    to_events(&mut assumed, "b");
    assumed.next_chunk(UNLIMITED).unwrap();
    assumed.detached();
    let chunk = assumed.next_chunk(UNLIMITED).unwrap();
    assert_eq!((chunk.messages.count(), chunk.route), (1, Some(7)));
    assert_eq!(assumed.next_chunk(UNLIMITED).unwrap().route, Some(7));
    assumed.routed(range(1, 2), 1, 8);
    assumed.detached();
    assert_eq!(assumed.next_chunk(UNLIMITED).unwrap().route, Some(ROUTE_MIXED));

    // The connection is lost before any route is reported.
    let mut unreported = window(10);
    to_events(&mut unreported, "a");
    unreported.next_chunk(UNLIMITED).unwrap();
    unreported.detached();
    unreported.next_chunk(UNLIMITED).unwrap();
    unreported.routed(range(1, 1), 2, 7);
    unreported.detached();
    let again = unreported.next_chunk(UNLIMITED).unwrap();
    assert_eq!(again.route, Some(ROUTE_MIXED), "the first attempt's route is still unknown");

    // An attempt that was refused before routing does not change the route.
    let mut refused = window(10);
    to_events(&mut refused, "a");
    refused.next_chunk(UNLIMITED).unwrap();
    refused.routed(range(1, 1), 2, 7);
    refused.detached();
    refused.next_chunk(UNLIMITED).unwrap();
    refused.attempts_failed(range(1, 1), false);
    refused.rewind();
    assert_eq!(refused.next_chunk(UNLIMITED).unwrap().route, Some(7));
}

/// Message 1 is routed to a queue with a full disk, and message 2 to another queue, which stores
/// it. That queue is then bound to receive message 1 too. Resent without its route, message 1 would
/// be confirmed as a duplicate although no queue has stored it.
#[test]
fn a_refused_message_keeps_its_route() {
    let mut window = window(10);
    for body in ["refused", "in doubt"] {
        to_events(&mut window, body);
    }
    window.next_chunk(UNLIMITED).unwrap();
    window.routed(range(1, 1), 1, 7);
    window.routed(range(2, 2), 1, 8);
    window.attempts_failed(range(1, 1), false);
    window.detached();
    let (refused, uncertain) =
        (window.next_chunk(UNLIMITED).unwrap(), window.next_chunk(UNLIMITED).unwrap());
    assert_eq!((refused.first, refused.resent, refused.route), (Seq(1), false, Some(7)));
    assert_eq!((uncertain.first, uncertain.resent, uncertain.route), (Seq(2), true, Some(8)));
}

#[test]
fn messages_with_different_routes_are_resent_in_separate_frames() {
    let mut window = window(10);
    for body in ["a", "b", "c"] {
        to_events(&mut window, body);
    }
    window.next_chunk(UNLIMITED).unwrap();
    window.routed(range(1, 2), 2, 7);
    window.routed(range(3, 3), 1, 8);
    window.detached();
    to_events(&mut window, "new");
    let (one, two) = (window.next_chunk(UNLIMITED).unwrap(), window.next_chunk(UNLIMITED).unwrap());
    assert_eq!((one.first, one.messages.count(), one.route), (Seq(1), 2, Some(7)));
    assert_eq!((two.first, two.messages.count(), two.route), (Seq(3), 1, Some(8)));
    let new = window.next_chunk(UNLIMITED).unwrap();
    assert_eq!((new.first, new.resent, new.route), (Seq(4), false, None));
}

#[test]
fn the_window_records_how_many_queues_each_message_reached() {
    let mut window = window(100);
    for body in ["a", "b", "c", "d"] {
        to_events(&mut window, body);
    }
    window.next_chunk(UNLIMITED).unwrap();
    window.routed(range(1, 2), 3, 7);
    window.routed(range(3, 3), 3, 7);
    window.routed(range(4, 4), 0, 7);
    window.resolve(range(1, 4), &PublishOutcome::Confirmed, &mut Vec::new());
    assert_eq!(window.routes.runs(), 2, "adjacent equal runs are merged");
    let reported: Vec<_> = (1..=5).map(|seq| window.queues_of(Seq(seq))).collect();
    assert_eq!(reported, [Some(3), Some(3), Some(3), Some(0), None]);
}

/// The broker may have routed message 2 by other bindings than message 1.
#[test]
fn an_unreported_route_is_known_only_if_the_frame_stated_it() {
    let mut window = window(10);
    for body in ["1", "2"] {
        to_events(&mut window, body);
        assert_eq!(window.next_chunk(UNLIMITED).unwrap().expected_route, None);
    }
    window.routed(range(1, 1), 1, 7);
    to_events(&mut window, "3");
    assert_eq!(window.next_chunk(UNLIMITED).unwrap().expected_route, Some(7));
    window.detached();
    let routes: Vec<_> =
        std::iter::from_fn(|| window.next_chunk(UNLIMITED)).map(|chunk| chunk.route).collect();
    assert_eq!(routes, [Some(7), Some(ROUTE_MIXED), Some(7)]);
}

#[test]
fn expectations_pause_after_a_route_change() {
    let (mut window, start) = (window(10), Instant::now());
    let exchange = ExchangeName::new("events").unwrap();
    let address = Address { exchange, routing_key: RoutingKey::new("new").unwrap() };
    window.route_changed(start);
    for (seconds, expected) in [(0, None), (1, None), (60, Some(8))] {
        let now = call(start + Duration::from_secs(seconds));
        let seq = window.push(&address, None, b"", (Properties::default(), None), now).0;
        assert_eq!(window.next_chunk(UNLIMITED).unwrap().expected_route, expected);
        window.routed(range(seq, seq), 1, 8);
    }
}

/// A headers exchange with an alternate exchange gives matched and unmatched messages different
/// stamps, although no binding changes.
#[test]
fn no_route_is_expected_while_the_stamp_of_an_address_varies() {
    let (mut window, start) = (window(1000), Instant::now());
    let exchange = ExchangeName::new("events").unwrap();
    let address = Address { exchange, routing_key: RoutingKey::new("new").unwrap() };
    let send = |window: &mut Window, seconds: u64| {
        let now = call(start + Duration::from_secs(seconds));
        let seq = window.push(&address, None, b"", (Properties::default(), None), now).0;
        (range(seq, seq), window.next_chunk(UNLIMITED).unwrap().expected_route)
    };
    let mut refusals = 0;
    for step in 0..100 {
        let (seconds, stamp) = (step * 3, 7 + step % 2);
        let (sent, expected) = send(&mut window, seconds);
        if expected.is_some_and(|expected| expected != stamp) {
            refusals += 1;
            window.route_changed(start + Duration::from_secs(seconds));
        }
        window.routed(sent, 1, stamp);
        window.resolve(sent, &PublishOutcome::Confirmed, &mut Vec::new());
    }
    assert_eq!(refusals, 2);

    // A lost report leaves the route uncertain, so no queue confirms the resend falsely (G1).
    assert_eq!(send(&mut window, 300).1, None);
    window.detached();
    assert_eq!(window.next_chunk(UNLIMITED).unwrap().route, Some(ROUTE_MIXED));
    assert_eq!(send(&mut window, 400).1, Some(8), "the stamp has settled");
}

#[test]
fn a_resend_states_its_age() {
    let (mut window, start) = (window(10), Instant::now());
    window.push(&to("orders"), None, b"", (Properties::default(), None), call(start));
    assert_eq!(window.next_chunk(UNLIMITED).unwrap().age_ms(|| start + DEADLINE), None);
    window.detached();
    assert_eq!(window.next_chunk(UNLIMITED).unwrap().age_ms(|| start + DEADLINE), Some(30_000));
}

/// The model's state for one message.
#[derive(Clone, Debug, Default)]
struct ModelMessage {
    in_flight: u8,
    in_doubt: bool,
    /// The outcome, once there is one.
    outcome: Option<Result<(), Outcome>>,
}

#[derive(Clone, Debug)]
enum Step {
    Push { queue: bool, count: u8 },
    Send { messages: u64, bytes: u64 },
    Confirm(u64, u64),
    RefuseRetryable(u64, u64),
    Refuse(u64, u64),
    Rewind,
    Detach,
}

fn step() -> impl Strategy<Value = Step> {
    let seqs = || (1..40_u64, 0..6_u64);
    prop_oneof![
        5 => (any::<bool>(), 1..5_u8).prop_map(|(queue, count)| Step::Push { queue, count }),
        6 => (0..8_u64, 0..60_u64).prop_map(|(messages, bytes)| Step::Send { messages, bytes }),
        4 => seqs().prop_map(|(first, more)| Step::Confirm(first, first + more)),
        2 => seqs().prop_map(|(first, more)| Step::RefuseRetryable(first, first + more)),
        2 => seqs().prop_map(|(first, more)| Step::Refuse(first, first + more)),
        1 => Just(Step::Rewind),
        1 => Just(Step::Detach),
    ]
}

#[derive(Default)]
struct Model {
    messages: BTreeMap<u64, ModelMessage>,
    /// The highest number sent since the last rewind.
    sent: u64,
}

impl Model {
    fn open(&mut self, first: u64, last: u64) -> impl Iterator<Item = &mut ModelMessage> {
        self.messages
            .range_mut(first..=last)
            .map(|(_, known)| known)
            .filter(|known| known.outcome.is_none())
    }

    fn send(&mut self, window: &mut Window, credit: Credit) -> Result<(), TestCaseError> {
        let Some(chunk) = window.next_chunk(credit) else { return Ok(()) };
        let count = u64::from(chunk.messages.count());
        prop_assert!(count > 0 && count <= credit.messages && credit.bytes > 0);
        prop_assert!(count == 1 || chunk.messages.len() as u64 <= credit.bytes);
        prop_assert!(chunk.first.0 > self.sent, "numbers ascend between rewinds");
        let mut resent = false;
        for (seq, message) in (chunk.first.0..).zip(chunk.messages.iter()) {
            let body = seq.to_string();
            prop_assert_eq!(&message.body[..], body.as_bytes());
            let known = self.messages.get_mut(&seq).unwrap();
            prop_assert!(known.outcome.is_none(), "{} is resolved and was sent", seq);
            resent |= known.in_doubt || known.in_flight > 0;
            known.in_flight += 1;
        }
        let skipped = self.messages.range(self.sent + 1..chunk.first.0);
        prop_assert!(
            skipped.clone().all(|(_, known)| known.outcome.is_some()),
            "an unresolved message was skipped"
        );
        prop_assert_eq!(chunk.resent, resent);
        self.sent = chunk.first.0 + count - 1;
        Ok(())
    }

    fn apply(&mut self, window: &mut Window, step: Step) -> Result<(), TestCaseError> {
        match step {
            Step::Push { queue, count } => {
                for _ in 0..count {
                    let seq = window.next();
                    let body = seq.to_string();
                    let address = to(if queue { "a" } else { "b" });
                    prop_assert_eq!(
                        window
                            .push(
                                &address,
                                None,
                                body.as_bytes(),
                                (Properties::default(), None),
                                at_start()
                            )
                            .0,
                        seq
                    );
                    self.messages.insert(seq, ModelMessage::default());
                }
            }
            Step::Send { messages, bytes } => {
                self.send(window, Credit { messages, bytes, frame_bytes: u64::MAX })?;
            }
            Step::Confirm(first, last) => {
                window.resolve(range(first, last), &PublishOutcome::Confirmed, &mut Vec::new());
                for known in
                    self.open(first, last).filter(|known| known.in_doubt || known.in_flight > 0)
                {
                    known.outcome = Some(Ok(()));
                }
            }
            Step::RefuseRetryable(first, last) => {
                window.attempts_failed(range(first, last), false);
                self.open(first, last)
                    .for_each(|known| known.in_flight = known.in_flight.saturating_sub(1));
            }
            Step::Refuse(first, last) => {
                for run in window.attempts_failed(range(first, last), false) {
                    window.resolve(run, &PublishOutcome::Refused(refusal()), &mut Vec::new());
                }
                for known in self.open(first, last).filter(|known| known.in_flight > 0) {
                    known.in_flight -= 1;
                    if known.in_flight == 0 {
                        let outcome =
                            if known.in_doubt { Outcome::Unknown } else { Outcome::NotDone };
                        known.outcome = Some(Err(outcome));
                    }
                }
            }
            Step::Rewind => {
                window.rewind();
                self.sent = 0;
            }
            Step::Detach => {
                window.detached();
                for known in self.messages.values_mut() {
                    known.in_doubt |= known.in_flight > 0;
                    known.in_flight = 0;
                }
                self.sent = 0;
            }
        }
        Ok(())
    }
}

proptest! {
    #[test]
    fn the_window_matches_the_model(steps in proptest::collection::vec(step(), 0..80)) {
        let mut window = window(usize::MAX);
        let mut model = Model::default();
        for step in steps {
            model.apply(&mut window, step)?;
            let lowest = model.messages.iter().find(|(_, known)| known.outcome.is_none());
            prop_assert_eq!(window.lowest(), lowest.map_or(window.next(), |(seq, _)| *seq));
        }
        window.resolve_all(&PublishOutcome::Abandoned { why: "the end".to_owned() }, &mut Vec::new());
        for (seq, known) in &model.messages {
            let uncertain = known.in_doubt || known.in_flight > 0;
            let end = if uncertain { Outcome::Unknown } else { Outcome::NotDone };
            let wanted = known.outcome.unwrap_or(Err(end));
            let Poll::Ready(seen) = outcome(&mut window, *seq) else { panic!("{seq} has no outcome") };
            prop_assert_eq!(seen.map_err(|error| error.outcome()), wanted);
        }
        prop_assert_eq!(window.bytes, 0);
        prop_assert!(window.is_empty() && window.batches.is_empty());
    }
}

fn push_event(window: &mut Window, key: &str) {
    let address = Address { exchange: ExchangeName::new("events").unwrap(), ..to(key) };
    window.push(&address, None, key.as_bytes(), (Properties::default(), None), at_start());
}

/// Sends everything. Returns each frame's keys and expected route, after checking that each
/// message has the key that it was given.
fn send_all(window: &mut Window) -> Vec<(String, Option<u64>)> {
    let frames = std::iter::from_fn(|| window.next_chunk(UNLIMITED)).map(|mut chunk| {
        let mut keys = String::new();
        while let Some((key, run)) = chunk.messages.split_by_key(&chunk.address.routing_key) {
            for message in run.iter() {
                assert_eq!(message.body, key.as_str());
                keys.push_str(key.as_str());
            }
        }
        (keys, chunk.expected_route)
    });
    frames.collect()
}

#[test]
fn keys_share_a_frame_only_if_they_expect_the_same_route() {
    let mut window = window(100);
    ["a", "b", "c"].into_iter().for_each(|key| push_event(&mut window, key));
    assert_eq!(send_all(&mut window), [("abc".to_owned(), None)]);
    window.routed(range(1, 2), 1, 7);
    window.routed(range(3, 3), 1, 8);
    ["b", "a", "c", "d"].into_iter().for_each(|key| push_event(&mut window, key));
    let expected = [("ba", Some(7)), ("c", Some(8)), ("d", None)];
    assert_eq!(send_all(&mut window), expected.map(|(keys, route)| (keys.to_owned(), route)));
}

#[test]
fn keys_share_frames_whatever_their_routes_once_there_are_too_many() {
    let mut window = window(10_000);
    (0..2_000).for_each(|number| push_event(&mut window, &number.to_string()));
    send_all(&mut window);
    window.routed(range(1, 2_000), 1, 7);
    ["1999", "new"].into_iter().for_each(|key| push_event(&mut window, key));
    assert_eq!(send_all(&mut window), [("1999new".to_owned(), None)]);
}

fn push_to(window: &mut Window, queue: &str, call: SendCall) -> Seq {
    window.push(&to(queue), None, b"", (Properties::default(), None), call)
}

#[test]
fn each_message_has_its_own_deadline_from_the_start_of_its_send() {
    let (mut window, start) = (window(10), Instant::now());
    let at = |seconds| start + Duration::from_secs(seconds);
    push_to(&mut window, "a", call(at(1)));
    push_to(&mut window, "a", call(at(9)));
    // This one has waited for capacity.
    push_to(&mut window, "a", SendCall { began: at(0), ..call(at(9)) });
    for (seconds, expired, next) in [(30, 3, Some(at(31))), (31, 1, Some(at(39))), (39, 2, None)] {
        assert!(outcome(&mut window, expired).is_pending());
        assert_eq!(window.expire(at(seconds), DEADLINE, "no leader", &mut Vec::new()), next);
        assert!(matches!(outcome(&mut window, expired), Poll::Ready(Err(_))));
    }
}

#[test]
fn stalled_destinations_leave_room_for_others() {
    let (mut window, start) = (window(64), Instant::now());
    let fill = |window: &mut Window, queue, now| {
        let mut count = 0;
        while window.admits(&to(queue), 0, now) {
            push_to(window, queue, call(now));
            count += 1;
        }
        count
    };
    assert_eq!(fill(&mut window, "a", start), 64);
    assert_eq!(fill(&mut window, "b", start), 0, "a window that moves has no reserve");
    let stalled = start + STALL_TIME;
    let admitted = ["a", "b", "c", "d"].map(|queue| fill(&mut window, queue, stalled));
    assert_eq!(admitted, [0, 8, 4, 2]);
}

#[test]
fn messages_that_pass_a_stalled_one_leave_nothing_behind() {
    let (mut window, start) = (window(8), Instant::now());
    for _ in 0..8 {
        push_to(&mut window, "full", call(start));
    }
    for _ in 0..1_000 {
        assert!(window.admits(&to("healthy"), 0, start + STALL_TIME));
        let seq = push_to(&mut window, "healthy", call(start + STALL_TIME)).0;
        while window.next_chunk(UNLIMITED).is_some() {}
        window.resolve(range(seq, seq), &PublishOutcome::Confirmed, &mut Vec::new());
        assert_eq!(outcome(&mut window, seq), Poll::Ready(Ok(())));
    }
    assert_eq!((window.batches.len(), window.lowest()), (1, 1));
}

//! Tests of the publisher: ordering across failovers, fan-out and credit.

mod failures;
mod history;
mod memory;
mod no_leader;
mod redeclared;
mod routed;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::client::{BrokerFrame, Publish};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, Epoch, Incarnation, ProducerHandle, QueueId, Seq, SeqRange,
};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey, VirtualHost};
use bellwether_routing::Targets;
use bellwether_telemetry::metrics::Metrics;
use bytes::Bytes;

use super::*;

const P: ProducerHandle = ProducerHandle(7);
const ORDERS: QueueId = QueueId(uuid::Uuid::from_u128(1));
/// A queue redeclared under the name of `ORDERS` after that one was deleted.
const ORDERS_REDECLARED: QueueId = QueueId(uuid::Uuid::from_u128(u128::MAX >> 64));
const AUDIT: QueueId = QueueId(uuid::Uuid::from_u128(2));

struct Led {
    of: HashMap<QueueId, Leadership>,
    in_touch: bool,
}

impl LeaderLookup for Led {
    fn leader(&self, queue: QueueId) -> Leadership {
        self.of.get(&queue).copied().unwrap_or(Leadership::Deleted)
    }

    fn stopped_error(&self, _queue: QueueId) -> ErrorBody {
        ErrorBody::not_done(ErrorCode::QueueStopped, "the queue has stopped")
    }

    fn is_current(&self) -> bool {
        self.in_touch
    }

    fn default_routing_key(&self, queue: QueueId) -> Option<RoutingKey> {
        let is_orders = queue == ORDERS || queue == ORDERS_REDECLARED;
        RoutingKey::new(if is_orders { "orders".to_owned() } else { queue.to_string() }).ok()
    }

    fn alternative_broker(&self, _queue: QueueId) -> Option<BrokerAddress> {
        Some(BrokerAddress { broker: BrokerId(9), address: "10.0.0.9:5701".to_owned() })
    }
}

fn led_by(broker: u32, epoch: u64) -> Leadership {
    let incarnation =
        BrokerIncarnation { broker: BrokerId(broker), incarnation: Incarnation(u64::from(broker)) };
    Leadership::Led(LeaderTerm { incarnation, epoch: Epoch(epoch) })
}

fn to(queues: &[QueueId]) -> Targets {
    Targets { queues: queues.to_vec(), stamp: 1 }
}

/// A publisher with one producer, a fake leader lookup and a manual clock.
struct World {
    publisher: Publisher,
    metrics: Arc<Metrics>,
    leaders: Led,
    now: Instant,
    sent: Vec<Dispatch>,
}

/// What a leader sees of a dispatch.
#[derive(Debug, PartialEq, Eq)]
struct Seen {
    broker: u32,
    first: u64,
    /// The sequence number that this dispatch is chained to.
    follows: Option<u64>,
    resent: bool,
}

fn seen(broker: u32, first: u64, follows: Option<u64>, resent: bool) -> Seen {
    Seen { broker, first, follows, resent }
}

impl World {
    fn new(name: Option<&str>) -> World {
        World::with_credit(name, 1_000)
    }

    fn with_credit(name: Option<&str>, credit_messages: u64) -> World {
        let limits = PublishLimits {
            producers_max: 4,
            credit_messages,
            credit_bytes: 100 * credit_messages,
        };
        let metrics = Arc::<Metrics>::default();
        let mut publisher = Publisher::new(limits, Arc::clone(&metrics));
        publisher.attach(P, name.map(|name| ProducerName::new(name).unwrap()), true).unwrap();
        let of = [(ORDERS, led_by(1, 1)), (AUDIT, led_by(1, 1))].into();
        let leaders = Led { of, in_touch: true };
        let mut world =
            World { publisher, metrics, leaders, now: Instant::now(), sent: Vec::new() };
        world.frames();
        world
    }

    fn named() -> World {
        World::new(Some("shop"))
    }

    /// Publishes `count` messages from number `first` on.
    fn publish(&mut self, first: u64, count: usize, queues: &[QueueId]) {
        self.publish_routed(first, count, Ok(to(queues)));
    }

    fn publish_routed(&mut self, first: u64, count: usize, route: Result<Targets, ErrorBody>) {
        let name = match route.as_ref().map(|to| &to.queues[..]) {
            Ok([queue]) if *queue != ORDERS_REDECLARED && *queue != ORDERS => queue.to_string(),
            Ok(_) | Err(_) => "orders".to_owned(),
        };
        let messages =
            MessageBlock::from_messages((0..count).map(|_| (None, Bytes::from_static(b"body"))));
        let frame = Publish {
            producer: P,
            first: Seq(first),
            resent: false,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new(&name).unwrap(),
            messages,
            mandatory: false,
            route: None,
            waited_ms: 0,
            expected_route: None,
            age_ms: None,
            is_retry: None,
        };
        self.publisher.publish(self.now, frame, route.as_ref().map_err(Clone::clone));
    }

    /// Returns the dispatches that are due now.
    fn dispatch(&mut self) -> Vec<Seen> {
        let mut out = Vec::new();
        self.publisher.dispatch(self.now, &self.leaders, &mut out);
        let shown = out.iter().map(|dispatch| Seen {
            broker: dispatch.to.incarnation.broker.0,
            first: dispatch.first.0,
            follows: dispatch.chained.then_some(dispatch.previous.0),
            resent: dispatch.resent,
        });
        let shown = shown.collect();
        self.sent.extend(out);
        shown
    }

    /// The leader answers the latest attempt at the batch beginning at `first` for `queue`.
    fn answer(&mut self, queue: QueueId, first: u64, result: Result<(), ErrorBody>) {
        let is_it = |dispatch: &&Dispatch| dispatch.queue == queue && dispatch.first == Seq(first);
        let token = self.sent.iter().rev().find(is_it).expect("no such batch was dispatched").token;
        self.publisher.handle_outcomes(self.now, [(token, result)]);
    }

    fn leader_changes(&mut self, queue: QueueId, leadership: Leadership) {
        self.leaders.of.insert(queue, leadership);
        self.publisher.recheck_leaders();
    }

    fn passes(&mut self, time: Duration) {
        self.now += time;
        self.publisher.tick();
    }

    fn frames(&mut self) -> Vec<BrokerFrame> {
        let mut frames = Vec::new();
        self.publisher.frames(CreditPolicy::Unrestricted, &mut frames);
        frames
    }

    fn confirmed(&mut self) -> Vec<(u64, u64)> {
        let ranges = self.frames().into_iter().flat_map(|frame| match frame {
            BrokerFrame::Confirmed { ranges, .. } => ranges,
            _ => Vec::new(),
        });
        ranges.map(|SeqRange { first, last }| (first.0, last.0)).collect()
    }

    fn failed(&mut self) -> Vec<(u64, ErrorCode, Outcome)> {
        let failed = self.frames().into_iter().filter_map(|frame| match frame {
            BrokerFrame::PublishFailed { range, error, .. } => {
                Some((range.first.0, error.code, error.outcome))
            }
            _ => None,
        });
        failed.collect()
    }
}

fn refused(code: ErrorCode) -> Result<(), ErrorBody> {
    Err(ErrorBody::not_done(code, "no"))
}

fn unconfirmed() -> Result<(), ErrorBody> {
    Err(ErrorBody::unknown(ErrorCode::Unconfirmed, "who knows"))
}

#[test]
fn a_message_is_confirmed_only_when_every_queue_it_was_routed_to_has_it() {
    let mut world = World::named();
    world.publish(1, 10, &[ORDERS, AUDIT]);
    assert_eq!(world.dispatch().len(), 2);
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), []);
    world.answer(AUDIT, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 10)]);
}

#[test]
fn unroutable_message_is_confirmed_at_once() {
    let mut world = World::named();
    world.publish(1, 1, &[]);
    assert_eq!(world.dispatch(), []);
    assert_eq!(world.confirmed(), [(1, 1)]);
}

#[test]
fn outcome_is_unknown_if_only_part_of_a_fanout_stored_the_message() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS, AUDIT]);
    world.dispatch();
    world.answer(ORDERS, 1, Ok(()));
    world.answer(AUDIT, 1, refused(ErrorCode::DiskFull));
    assert_eq!(world.failed(), [(1, ErrorCode::DiskFull, Outcome::Unknown)]);
}

/// One queue is full and refuses. The other appends the message but does not answer in time. It may
/// still deliver the message, so `NotDone` could be wrong (guarantee G11).
#[test]
fn outcome_is_unknown_if_one_queue_refuses_and_then_another_times_out() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS, AUDIT]);
    world.dispatch();
    world.answer(ORDERS, 1, refused(ErrorCode::QueueFull));
    world.passes(RETRY_TIMEOUT);
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::TimedOut, Outcome::Unknown)]);
}

#[test]
fn batch_is_chained_only_to_an_unconfirmed_predecessor() {
    let mut world = World::named();
    world.publish(1, 5, &[ORDERS]);
    world.publish(6, 5, &[ORDERS]);
    assert_eq!(world.dispatch(), [seen(1, 1, None, false), seen(1, 6, Some(5), false)]);
    world.answer(ORDERS, 1, Ok(()));
    world.answer(ORDERS, 6, Ok(()));
    world.publish(11, 1, &[ORDERS]);
    assert_eq!(world.dispatch(), [seen(1, 11, None, false)]);
}

#[test]
fn unconfirmed_batches_are_resent_in_order_to_a_new_leader() {
    let mut world = World::named();
    for first in [1, 2, 3] {
        world.publish(first, 1, &[ORDERS]);
    }
    world.dispatch();
    world.answer(ORDERS, 1, Ok(()));
    world.leader_changes(ORDERS, led_by(2, 2));
    world.publish(4, 1, &[ORDERS]);
    assert_eq!(
        world.dispatch(),
        [seen(2, 2, None, true), seen(2, 3, Some(2), true), seen(2, 4, Some(3), false)]
    );
    for first in [2, 3, 4] {
        world.answer(ORDERS, first, Ok(()));
    }
    assert_eq!(world.confirmed(), [(1, 4)]);
}

#[test]
fn late_answer_from_the_former_leader_is_ignored() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    let former = world.sent[0].token;
    world.leader_changes(ORDERS, led_by(2, 2));
    world.dispatch();
    world.publisher.handle_outcomes(world.now, [(former, refused(ErrorCode::DiskFull))]);
    assert_eq!(world.failed(), []);
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 1)]);
}

#[test]
fn leader_that_is_not_ready_is_retried_in_order_after_a_backoff() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.publish(2, 1, &[ORDERS]);
    world.dispatch();
    world.answer(ORDERS, 1, refused(ErrorCode::NotLeader));
    world.answer(ORDERS, 2, refused(ErrorCode::OutOfSequence));
    assert_eq!(world.dispatch(), [], "the retry must wait for the backoff");
    assert!(world.publisher.wake_at().is_some_and(|at| at <= world.now + RETRY_BACKOFF_MIN));
    world.passes(RETRY_BACKOFF_MIN);
    assert_eq!(world.dispatch(), [seen(1, 1, None, false), seen(1, 2, Some(1), false)]);
}

#[test]
fn unanswered_publish_fails_after_the_retry_timeout() {
    let mut world = World::named();
    world.leader_changes(ORDERS, Leadership::Vacant);
    world.publish(1, 1, &[ORDERS]);
    assert_eq!(world.dispatch(), []);
    world.leader_changes(AUDIT, led_by(2, 1));
    world.publish(2, 1, &[AUDIT]);
    world.dispatch();
    world.passes(RETRY_TIMEOUT);
    world.dispatch();
    let mut failed = world.failed();
    failed.sort_unstable_by_key(|failed| failed.0);
    assert_eq!(
        failed,
        [(1, ErrorCode::NotLeader, Outcome::NotDone), (2, ErrorCode::TimedOut, Outcome::Unknown)],
        "the first was never sent; the second may have been stored"
    );
}

/// If the third batch were stored after the second was refused, a retry of the second would look
/// like a duplicate and be confirmed without being stored.
#[test]
fn nothing_is_accepted_after_a_refused_batch_until_the_client_rewinds() {
    let mut world = World::named();
    for first in [1, 2, 3] {
        world.publish(first, 1, &[ORDERS]);
    }
    world.dispatch();
    world.answer(ORDERS, 1, Ok(()));
    world.answer(ORDERS, 2, refused(ErrorCode::DiskFull));
    world.answer(ORDERS, 3, refused(ErrorCode::OutOfSequence));
    // The client sends this before it learns of the failure.
    world.publish(4, 1, &[ORDERS]);
    assert_eq!(world.dispatch(), []);
    assert_eq!(
        world.failed(),
        [
            (2, ErrorCode::DiskFull, Outcome::NotDone),
            (3, ErrorCode::OutOfSequence, Outcome::NotDone),
            (4, ErrorCode::OutOfSequence, Outcome::NotDone)
        ]
    );
    world.publish(2, 1, &[ORDERS]);
    world.publish(3, 1, &[ORDERS]);
    assert_eq!(world.dispatch(), [seen(1, 2, None, false), seen(1, 3, Some(2), false)]);
}

#[test]
fn client_can_skip_a_failed_message_after_one_out_of_sequence_error() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.answer(ORDERS, 1, refused(ErrorCode::DiskFull));
    world.publish(2, 1, &[ORDERS]);
    assert_eq!(world.failed()[1], (2, ErrorCode::OutOfSequence, Outcome::NotDone));
    world.publish(2, 1, &[ORDERS]);
    assert_eq!(world.dispatch(), [seen(1, 2, None, false)]);
}

/// A client that learned of message 3's failure first might resend it, and have it stored ahead of
/// message 2.
#[test]
fn out_of_sequence_failure_is_reported_after_its_cause() {
    let mut world = World::named();
    world.publish(2, 1, &[ORDERS, AUDIT]);
    world.publish(3, 1, &[ORDERS]);
    world.dispatch();
    world.answer(ORDERS, 2, refused(ErrorCode::DiskFull));
    world.answer(ORDERS, 3, refused(ErrorCode::OutOfSequence));
    assert_eq!(world.failed(), [], "no failure is due until both queues answer for message 2");
    world.answer(AUDIT, 2, refused(ErrorCode::DiskFull));
    let failed: Vec<u64> = world.failed().into_iter().map(|failed| failed.0).collect();
    assert_eq!(failed, [2, 3]);
}

#[test]
fn batch_in_flight_behind_a_failure_is_not_resent_to_a_new_leader() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.publish(2, 1, &[ORDERS]);
    world.dispatch();
    world.answer(ORDERS, 1, refused(ErrorCode::DiskFull));
    world.leader_changes(ORDERS, led_by(2, 2));
    assert_eq!(world.dispatch(), []);
    assert_eq!(world.failed()[1], (2, ErrorCode::Unconfirmed, Outcome::Unknown));
}

#[test]
fn refusal_by_one_queue_does_not_block_the_producers_other_queues() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.answer(ORDERS, 1, refused(ErrorCode::DiskFull));
    world.publish(2, 1, &[AUDIT]);
    assert_eq!(world.dispatch(), [seen(1, 2, None, false)]);
}

/// Otherwise the exchange could be declared, and the batch resent, after higher sequence numbers
/// have reached a queue.
#[test]
fn nothing_is_accepted_after_a_missing_exchange_until_the_client_rewinds() {
    let mut world = World::named();
    let unknown = ErrorBody::not_done(ErrorCode::NoSuchExchange, "no such exchange");
    world.publish_routed(1, 1, Err(unknown));
    world.publish(2, 1, &[ORDERS]);
    assert_eq!(world.dispatch(), []);
    let codes: Vec<ErrorCode> = world.failed().into_iter().map(|failed| failed.1).collect();
    assert_eq!(codes, [ErrorCode::NoSuchExchange, ErrorCode::OutOfSequence]);
    world.publish(1, 1, &[ORDERS]);
    world.publish(2, 1, &[ORDERS]);
    assert_eq!(world.dispatch().len(), 2);
}

#[test]
fn refused_batch_of_an_unnamed_producer_is_not_overtaken() {
    let mut world = World::new(None);
    for first in [1, 2, 3] {
        world.publish(first, 1, &[ORDERS]);
    }
    assert_eq!(world.dispatch(), [seen(1, 1, None, false)], "one at a time until one is stored");
    world.answer(ORDERS, 1, refused(ErrorCode::NotLeader));
    world.passes(RETRY_BACKOFF_MIN);
    assert_eq!(world.dispatch(), [seen(1, 1, None, false)]);
    world.answer(ORDERS, 1, Ok(()));
    world.publisher.tick();
    assert_eq!(world.dispatch(), [seen(1, 2, None, false), seen(1, 3, None, false)]);
}

#[test]
fn unnamed_producer_waits_a_grace_period_for_the_former_leader() {
    let mut world = World::new(None);
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.leader_changes(ORDERS, led_by(2, 2));
    assert_eq!(world.dispatch(), [], "a resend within the grace period could store a duplicate");
    world.passes(FORMER_LEADER_GRACE);
    assert_eq!(world.dispatch(), [seen(2, 1, None, true)]);
}

#[test]
fn a_lost_connection_makes_the_outcome_unknown_unless_another_attempt_is_confirmed() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.answer(ORDERS, 1, unconfirmed());
    world.passes(RETRY_BACKOFF_MIN);
    assert_eq!(world.dispatch(), [seen(1, 1, None, true)]);
    world.answer(ORDERS, 1, refused(ErrorCode::DiskFull));
    assert_eq!(
        world.failed(),
        [(1, ErrorCode::Unconfirmed, Outcome::Unknown)],
        "the first attempt may have been stored"
    );
}

#[test]
fn a_full_mailbox_delays_and_does_not_reorder() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.publish(2, 1, &[ORDERS]);
    world.dispatch();
    let tokens: Vec<u64> = world.sent.iter().map(|dispatch| dispatch.token).collect();
    for token in tokens {
        world.publisher.cancel_attempt(world.now, token, false);
    }
    world.publish(3, 1, &[ORDERS]);
    assert_eq!(
        world.dispatch(),
        [seen(1, 1, None, false), seen(1, 2, Some(1), false), seen(1, 3, Some(2), false)]
    );
}

#[test]
fn messages_of_a_deleted_queue_are_refused() {
    let mut world = World::named();
    world.leader_changes(ORDERS, Leadership::Vacant);
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.leader_changes(ORDERS, Leadership::Deleted);
    world.dispatch();
    assert_eq!(world.failed(), [(1, ErrorCode::NoSuchQueue, Outcome::NotDone)]);
}

#[test]
fn adjacent_confirms_are_merged_into_one_range() {
    let mut world = World::named();
    for first in [1, 11, 21] {
        world.publish(first, 10, &[ORDERS]);
    }
    world.dispatch();
    for first in [11, 1, 21] {
        world.answer(ORDERS, first, Ok(()));
    }
    assert_eq!(world.confirmed(), [(1, 30)]);
}

#[test]
fn publish_beyond_the_credit_is_refused_and_not_dispatched() {
    let mut world = World::named();
    world.publish(1, 1_000, &[ORDERS]);
    world.publish(1_001, 1, &[ORDERS]);
    assert_eq!(world.failed(), [(1_001, ErrorCode::CreditExceeded, Outcome::NotDone)]);
    assert_eq!(world.dispatch().len(), 1);
}

#[test]
fn detached_producer_still_receives_its_pending_confirms() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.publisher.detach(P).unwrap();
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 1)]);
    assert_eq!(world.publisher.attached(), 0);
    world.publish(2, 1, &[ORDERS]);
    assert_eq!(world.failed(), [(2, ErrorCode::NoSuchProducer, Outcome::NotDone)]);
}

/// A redirected client with no other broker to use can reattach before all its publishes are
/// answered. Refusing the name then would fail the producer permanently.
#[test]
fn producer_name_can_be_reattached_while_its_publishes_are_pending() {
    let mut world = World::named();
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    let name = || Some(ProducerName::new("shop").unwrap());
    let another = ProducerHandle(8);
    let refused = world.publisher.attach(another, name(), true).unwrap_err();
    assert_eq!(refused.code, ErrorCode::InvalidOption, "a name that is in use must be refused");
    world.publisher.detach(P).unwrap();
    world.publisher.attach(another, name(), true).unwrap();
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 1)]);
}

/// A resend can split the same messages into different frames. If a batch were chained to the wrong
/// predecessor, its queue could store higher sequence numbers first and then confirm lower ones
/// that it does not have.
#[test]
fn batch_stays_chained_to_its_predecessor_despite_a_resend() {
    let mut world = World::named();
    world.leader_changes(ORDERS, Leadership::Vacant);
    world.publish(1, 10, &[ORDERS]);
    world.publish(11, 10, &[ORDERS]);
    world.publish(1, 2, &[ORDERS]);
    world.leader_changes(ORDERS, led_by(1, 1));
    let dispatched = world.dispatch();
    assert_eq!(dispatched.last(), Some(&seen(1, 11, Some(10), false)));
}

/// A queue's lane records that a batch was refused. That gap must still block a later batch whose
/// own frame causes the lane's eviction.
#[test]
fn sequence_gap_survives_a_lane_eviction_in_the_middle_of_a_frame() {
    let mut world = World::named();
    let queue = |number: usize| QueueId(uuid::Uuid::from_u128(10 + number as u128));
    for number in 0..LANES_MAX {
        world.leaders.of.insert(queue(number), led_by(1, 1));
    }
    world.publish(1, 1, &[ORDERS]);
    world.dispatch();
    world.answer(ORDERS, 1, refused(ErrorCode::DiskFull));
    let others: Vec<QueueId> = (1..LANES_MAX).map(queue).collect();
    world.publish(2, 1, &others);
    world.dispatch();
    others.iter().for_each(|queue| world.answer(*queue, 2, Ok(())));
    world.publish(3, 1, &[queue(0), ORDERS]);
    assert_eq!(world.dispatch(), []);
}

/// The failed frame still waits for another queue when its lane's gap moves to the producer. The
/// client must hear of that frame first, or it could resend from the refused one.
#[test]
fn refusal_follows_its_cause_after_a_lane_eviction() {
    let mut world = World::named();
    let others = (0..LANES_MAX as u128).map(|id| QueueId(uuid::Uuid::from_u128(10 + id)));
    world.publish(1, 1, &[ORDERS, AUDIT]);
    world.dispatch();
    world.answer(ORDERS, 1, refused(ErrorCode::DiskFull));
    world.publish(2, 1, &Vec::from_iter(others));
    world.publish(3, 1, &[ORDERS]);
    assert_eq!(world.failed(), []);
    world.answer(AUDIT, 1, Ok(()));
    let failed = world.failed();
    assert_eq!(failed[0], (1, ErrorCode::DiskFull, Outcome::Unknown));
    assert!(failed.contains(&(3, ErrorCode::OutOfSequence, Outcome::NotDone)), "{failed:?}");
}

/// Runs seeded random histories against a model of the leaders. Whatever fails, each queue's log
/// must hold every confirmed message exactly once and in order.
#[test]
fn random_failovers_and_refusals_never_lose_or_reorder_confirmed_messages() {
    for seed in 0..250 {
        history::run(seed);
    }
}

//! Taking and settling on one attachment.

use bellwether_protocol::client::SETTLE_RANGES_MAX;
use bellwether_protocol::client::Settlement::{Ack, Reject, Return};

use super::*;

#[test]
fn ids_ascend_in_delivery_order_whatever_the_offsets() {
    let mut fixture = Fixture::new(PUSH);
    fixture.deliver(run(10..13));
    fixture.deliver(run(4..5));
    assert_eq!(fixture.state.take(0), None);
    assert_eq!(contents(&fixture.state.take(2).unwrap()), [(0, 10), (1, 11)]);
    assert_eq!(fixture.take_all(), [(2, 12), (3, 4)]);
    assert_eq!(fixture.state.inbox_bytes(), 0);
    fixture.settle(Ack, 1..4);
    assert_eq!(fixture.output(), [settle_frame(1, 1, Ack, &[(4, 5), (11, 13)])]);
}

#[test]
fn settles_in_any_order_merge_into_one_frame_per_kind_with_requeues_first() {
    let mut fixture = Fixture::holding(8);
    fixture.state.settle(Ack, &[3..4, 0..2]);
    fixture.settle(Reject, 7..8);
    fixture.settle(Return, 5..6);
    fixture.settle(Ack, 2..3);
    let expected = [
        settle_frame(1, 1, Return, &[(5, 6)]),
        settle_frame(2, 1, Ack, &[(0, 4)]),
        settle_frame(3, 1, Reject, &[(7, 8)]),
    ];
    assert_eq!(fixture.output(), expected);
}

#[test]
fn ids_that_are_settled_or_were_never_taken_are_ignored() {
    let mut fixture = Fixture::holding(3);
    fixture.deliver(run(3..6));
    fixture.settle(Ack, 1..2);
    fixture.output();
    fixture.settle(Reject, 0..u64::MAX);
    assert_eq!(fixture.output(), [settle_frame(2, 1, Reject, &[(0, 1), (2, 3)])]);
    fixture.settle(Ack, 0..3);
    assert_eq!(fixture.output(), []);
}

#[test]
fn an_old_id_does_not_settle_the_redelivery_of_its_message() {
    let mut fixture = Fixture::holding(1);
    fixture.settle(Return, 0..1);
    fixture.output();
    fixture.deliver(run(0..1));
    assert_eq!(fixture.take_all(), [(1, 0)]);
    fixture.settle(Ack, 0..1);
    assert_eq!(fixture.output(), []);
}

#[test]
fn scattered_settles_are_split_at_the_range_limit() {
    let count = SETTLE_RANGES_MAX as u64 + 1;
    let mut fixture = Fixture::holding(2 * count);
    (0..count).for_each(|index| fixture.settle(Ack, 2 * index..2 * index + 1));
    let size = |output: &Output| match output {
        Output::Settle { ranges, .. } => Some(ranges.len()),
        Output::Requeue { .. } | Output::Modify { .. } | Output::Regulate(_) => None,
    };
    let sizes: Vec<_> = fixture.output().iter().filter_map(size).collect();
    assert_eq!(sizes, [SETTLE_RANGES_MAX, 1]);
    let mark = fixture.state.settle_mark();
    fixture.event(Event::Settled(1));
    assert!(!fixture.state.is_flushed(mark));
    fixture.event(Event::Settled(2));
    assert!(fixture.state.is_flushed(mark));
}

#[test]
fn a_flush_waits_for_earlier_settles_only() {
    let mut fixture = Fixture::holding(2);
    assert!(fixture.state.is_flushed(fixture.state.settle_mark()));
    fixture.settle(Ack, 0..1);
    let mark = fixture.state.settle_mark();
    assert!(!fixture.state.is_flushed(mark));
    fixture.output();
    fixture.settle(Ack, 1..2);
    assert!(!fixture.state.is_flushed(mark));
    fixture.event(Event::Settled(1));
    assert!(fixture.state.is_flushed(mark) && fixture.state.has_pending_settles());
}

#[test]
fn an_ended_subscription_forgets_everything_and_keeps_the_first_error() {
    let mut fixture = Fixture::holding(2);
    fixture.deliver(run(2..4));
    fixture.settle(Ack, 0..1);
    let deleted = ErrorBody::not_done(ErrorCode::NoSuchQueue, "deleted");
    fixture.state.end(deleted.clone());
    fixture.state.end(ErrorBody::not_done(ErrorCode::ShuttingDown, "stopping"));
    fixture.settle(Ack, 1..2);
    fixture.deliver(run(4..5));
    assert_eq!(fixture.state.ended(), Some(&deleted));
    assert_eq!((fixture.state.inbox_bytes(), fixture.state.has_pending_settles()), (0, false));
}

#[test]
fn acked_message_is_settling_until_its_commit_and_no_longer_held() {
    let mut fixture = Fixture::holding(8);
    fixture.settle(Ack, 2..4);
    fixture.settle(Return, 4..5);
    assert_eq!(fixture.output().len(), 2);
    assert_eq!(Vec::from_iter(fixture.state.offsets_of(1..7)), ranges(&[(1, 2), (5, 7)]));
    let settling = fixture.state.settling().map(|(kind, run)| (kind.0, run.first.0, run.end.0));
    assert_eq!(Vec::from_iter(settling), [(Return, 4, 5), (Ack, 2, 4)]);
    fixture.event(Event::Settled(2));
    assert_eq!(fixture.state.settling().count(), 0);
}

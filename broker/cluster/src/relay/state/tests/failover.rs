//! Claims, and what survives a change of attachment.

use bellwether_protocol::client::Settlement::{Ack, Reject, Return};
use bellwether_protocol::client::{CLAIM_MESSAGES_MAX, SETTLE_RANGES_MAX};

use super::*;

#[test]
fn the_claim_names_everything_except_committed_settles_and_sent_requeues() {
    let mut fixture = Fixture::holding(6);
    fixture.deliver(run(6..8));
    fixture.settle(Ack, 0..1);
    fixture.output();
    fixture.event(Event::Settled(1));
    fixture.settle(Ack, 1..2);
    fixture.settle(Return, 2..3);
    fixture.output();
    fixture.settle(Return, 3..4);
    assert_eq!(fixture.fail_over(), ranges(&[(1, 2), (3, 8)]));
    // A failed attempt changes nothing.
    assert_eq!(fixture.fail_over(), ranges(&[(1, 2), (3, 8)]));
    assert_eq!(fixture.request().claim.unwrap().epoch, Epoch(1));
}

/// G3: the old leader never committed these settles, so the new one must receive them.
#[test]
fn unconfirmed_settles_are_repeated_in_the_new_epoch() {
    let mut fixture = Fixture::holding(4);
    fixture.settle(Ack, 0..2);
    fixture.settle(Reject, 2..3);
    fixture.output();
    fixture.fail_over();
    fixture.settle(Ack, 3..4);
    let mark = fixture.state.settle_mark();
    assert_eq!(fixture.output(), []);
    fixture.accept(2, ranges(&[(1, 4)]));
    let expected =
        [settle_frame(1, 2, Ack, &[(1, 2), (3, 4)]), settle_frame(2, 2, Reject, &[(2, 3)])];
    assert_eq!(fixture.output(), expected);
    fixture.event(Event::Settled(1));
    assert!(!fixture.state.is_flushed(mark));
    fixture.event(Event::Settled(2));
    assert!(fixture.state.is_flushed(mark));
}

/// Repeating the requeue would hand the message to another consumer while this one has it (G6).
#[test]
fn a_sent_requeue_is_not_repeated_for_the_redelivered_message() {
    let mut fixture = Fixture::holding(1);
    fixture.settle(Return, 0..1);
    fixture.output();
    fixture.deliver(run(0..1));
    assert_eq!(fixture.fail_over(), ranges(&[(0, 1)]));
    fixture.accept(2, ranges(&[(0, 1)]));
    assert_eq!(fixture.output(), []);
    assert_eq!(fixture.take_all(), [(1, 0)]);
}

/// G6: another consumer has the messages whose claim failed.
#[test]
fn untaken_messages_wait_for_their_claim_and_are_discarded_if_it_fails() {
    let mut fixture = Fixture::new(PUSH);
    fixture.deliver(run(0..6));
    fixture.deliver(run(8..9));
    fixture.fail_over();
    assert_eq!(fixture.take_all(), []);
    fixture.accept(2, ranges(&[(1, 3), (4, 5)]));
    assert_eq!(fixture.take_all(), [(0, 1), (1, 2), (2, 4)]);
    assert_eq!(fixture.state.inbox_bytes(), 0);
}

#[test]
fn ids_stay_valid_unless_their_claim_is_lost() {
    let mut fixture = Fixture::holding(5);
    fixture.fail_over();
    fixture.accept(2, ranges(&[(0, 2), (3, 4)]));
    fixture.deliver(run(2..3));
    assert_eq!(fixture.take_all(), [(5, 2)]);
    fixture.settle(Ack, 1..5);
    assert_eq!(fixture.output(), [settle_frame(1, 2, Ack, &[(1, 2), (3, 4)])]);
    assert_eq!(fixture.request().claim.unwrap().epoch, Epoch(2));
}

#[test]
fn events_of_an_earlier_attachment_have_no_effect() {
    let mut fixture = Fixture::holding(1);
    let old = fixture.state.attachment;
    fixture.settle(Ack, 0..1);
    fixture.fail_over();
    fixture.accept(1, ranges(&[(0, 1)]));
    let mut stale_output = Vec::new();
    fixture.state.poll_output(old, WINDOW, &mut stale_output);
    assert_eq!((stale_output.len(), fixture.output().len()), (0, 1));
    fixture.state.handle_event(old, Event::Delivered(Epoch(1), vec![run(1..2)]));
    fixture.state.handle_event(old, Event::Settled(1));
    fixture.state.handle_event(old, Event::Lost(ErrorBody::unknown(ErrorCode::NotLeader, "old")));
    assert!(fixture.state.attached().is_some() && fixture.state.has_pending_settles());
    assert_eq!(fixture.take_all(), []);
}

/// Confirms are cumulative, so the one after a failure must not cover the failed settle.
#[test]
fn a_confirm_after_a_failed_settle_does_not_complete_it() {
    let mut fixture = Fixture::holding(1);
    fixture.settle(Ack, 0..1);
    fixture.output();
    fixture.event(Event::Lost(ErrorBody::unknown(ErrorCode::Unsettled, "failed")));
    fixture.event(Event::Settled(2));
    assert_eq!(fixture.fail_over(), ranges(&[(0, 1)]));
}

#[test]
fn a_deposed_leader_is_refused_without_losing_the_claim() {
    let mut fixture = Fixture::holding(2);
    fixture.fail_over();
    fixture.accept(3, ranges(&[(0, 2)]));
    fixture.fail_over();
    fixture.accept(2, Vec::new());
    assert_eq!(fixture.state.attached(), None);
    assert_eq!(fixture.fail_over(), ranges(&[(0, 2)]));
}

#[test]
fn a_delivery_of_another_epoch_ends_the_attachment() {
    let mut fixture = Fixture::new(PUSH);
    fixture.event(Event::Delivered(Epoch(2), vec![run(0..1)]));
    assert!(fixture.state.attached().is_none() && !fixture.state.has_messages());
}

#[test]
fn a_claim_is_cut_to_what_a_leader_accepts() {
    let scattered: Vec<_> = (0..=SETTLE_RANGES_MAX as u64).map(|n| (2 * n, 2 * n + 1)).collect();
    let cut = |pairs: &[(u64, u64)]| super::super::ranges::within_claim_limits(ranges(pairs));
    assert_eq!(cut(&scattered), ranges(&scattered[..SETTLE_RANGES_MAX]));
    let max = CLAIM_MESSAGES_MAX;
    assert_eq!(cut(&[(0, 5), (10, 2 * max), (3 * max, 4 * max)]), ranges(&[(0, 5), (10, max + 5)]));
}

/// G11: a transaction must learn of an ack that had no effect.
#[test]
fn only_acks_of_messages_that_may_come_again_count_as_lost() {
    let mut fixture = Fixture::holding(5);
    fixture.settle(Ack, 0..2);
    fixture.settle(Return, 2..3);
    fixture.output();
    fixture.fail_over();
    let (held, settled) = (ranges(&[(1, 2)]), ranges(&[(0, 1)]));
    let answer = ConsumerAttached { epoch: Epoch(2), queue: QUEUE, held, settled };
    fixture.event(Event::Attached(answer));
    fixture.settle(Return, 3..4);
    assert_eq!(fixture.state.settle_losses(), 0);

    // The claim on this message failed before the reject.
    fixture.settle(Reject, 4..5);
    assert_eq!(fixture.state.settle_losses(), 1);

    // The claim on message 1 fails after the ack.
    fixture.fail_over();
    fixture.accept(3, Vec::new());
    assert_eq!(fixture.state.settle_losses(), 2);
}

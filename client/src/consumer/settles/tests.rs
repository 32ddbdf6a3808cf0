//! Tests of how settles are batched, confirmed, and carried over to the next leader.

use std::task::Waker;

use super::*;

fn ack(settles: &mut Settles, offset: u64) -> Ticket {
    let ticket = settles.add(Settlement::Ack, single_offset(Offset(offset)));
    settles.add_receipt(ticket);
    ticket
}

fn outcome(settles: &mut Settles, ticket: Ticket) -> Poll<Result<(), SettleError>> {
    settles.poll(ticket, Waker::noop())
}

#[test]
fn acks_between_two_writes_are_merged_into_one_frame() {
    let mut settles = Settles::default();
    for offset in [3, 1, 2, 7] {
        ack(&mut settles, offset);
    }
    let frame = settles.next_frame().unwrap();
    assert_eq!(frame.number, 1);
    assert_eq!(
        frame.ranges,
        [OffsetRange::new(Offset(1), Offset(4)), OffsetRange::new(Offset(7), Offset(8))]
    );
    assert_eq!(settles.next_frame(), None);
}

#[test]
fn a_cumulative_confirm_does_not_override_an_earlier_failure() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let tickets: Vec<Ticket> = (0..3)
        .map(|offset| {
            let ticket = ack(&mut settles, offset);
            settles.next_frame().unwrap();
            ticket
        })
        .collect();
    let stale = SettleError::Stale { stale: 1, message: "older epoch".to_owned() };
    settles.on_failed(2, stale.clone(), &mut wake);
    assert_eq!(outcome(&mut settles, tickets[1]), Poll::Ready(Err(stale)));
    settles.on_settled(3, &mut wake);
    assert_eq!(outcome(&mut settles, tickets[0]), Poll::Ready(Ok(())));
    assert_eq!(outcome(&mut settles, tickets[2]), Poll::Ready(Ok(())));
    settles.receipt_dropped(tickets[1]);
    assert!(settles.is_empty() && settles.failures.is_empty());
}

fn claim_result(held: &[(u64, u64)], settled: &[(u64, u64)]) -> ClaimResult {
    let ranges = |ranges: &[(u64, u64)]| {
        ranges.iter().map(|(first, end)| OffsetRange::new(Offset(*first), Offset(*end))).collect()
    };
    ClaimResult { held: ranges(held), settled: ranges(settled), requeued: Ranges::default() }
}

#[test]
fn requeue_with_a_failure_is_claimed_if_unsent_and_unknown_if_unanswered() {
    let failure = bellwether_protocol::client::Failure { reason: None, retry_after_ms: Some(5) };
    let requeue = Disposition { failure: Some(Box::new(failure)), ..Settlement::Return.into() };
    let mut settles = Settles::default();
    let sent = settles.add(requeue.clone(), single_offset(Offset(1)));
    settles.add_receipt(sent);
    settles.next_frame().unwrap();
    settles.add(requeue.clone(), single_offset(Offset(2)));
    assert_eq!(Vec::from_iter(settles.pending()), [single_offset(Offset(2))]);

    settles.apply_claim_result(&claim_result(&[(2, 3)], &[]), &mut Vec::new());
    assert!(matches!(outcome(&mut settles, sent), Poll::Ready(Err(SettleError::Unsettled { .. }))));
    let resent = settles.next_frame().unwrap();
    assert_eq!((resent.disposition, resent.ranges), (requeue, vec![single_offset(Offset(2))]));
}

#[test]
fn fail_all_makes_sent_settles_unknown_and_unsent_ones_stale() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let sent = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    let unsent = ack(&mut settles, 1);
    settles.fail_all("the connection was lost", &mut wake);
    assert!(matches!(outcome(&mut settles, sent), Poll::Ready(Err(SettleError::Unsettled { .. }))));
    assert!(matches!(
        outcome(&mut settles, unsent),
        Poll::Ready(Err(SettleError::Stale { stale: 1, .. }))
    ));
    assert!(settles.is_empty());
}

#[test]
fn settles_of_still_held_messages_are_resent_in_order_to_the_next_leader() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let done = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    let again = ack(&mut settles, 1);
    settles.next_frame().unwrap();
    let unsent = ack(&mut settles, 2);
    assert_eq!(settles.pending().map(|range| range.first.0).collect::<Vec<_>>(), [0, 1, 2]);
    settles.apply_claim_result(&claim_result(&[(1, 3)], &[(0, 1)]), &mut wake);
    assert_eq!(outcome(&mut settles, done), Poll::Ready(Ok(())));
    for (number, offset) in [(1, 1), (2, 2)] {
        let frame = settles.next_frame().unwrap();
        assert_eq!((frame.number, frame.ranges[0].first.0), (number, offset));
    }
    settles.on_settled(2, &mut wake);
    assert_eq!(outcome(&mut settles, again), Poll::Ready(Ok(())));
    assert_eq!(outcome(&mut settles, unsent), Poll::Ready(Ok(())));
}

#[test]
fn a_partly_lost_frame_is_reported_as_unknown_and_its_remainder_is_resent() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let ticket = ack(&mut settles, 0);
    ack(&mut settles, 1);
    settles.next_frame().unwrap();
    let later = ack(&mut settles, 9);
    settles.apply_claim_result(&claim_result(&[(0, 1), (9, 10)], &[]), &mut wake);
    let lost = outcome(&mut settles, ticket);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{lost:?}");
    let frames = [settles.next_frame().unwrap(), settles.next_frame().unwrap()];
    assert_eq!(frames.each_ref().map(|frame| frame.ranges[0].first.0), [9, 0]);
    assert!(frames[0].number < frames[1].number);
    settles.on_settled(frames[1].number, &mut wake);
    assert_eq!(outcome(&mut settles, later), Poll::Ready(Ok(())));
    assert!(settles.is_empty());
}

/// The first leader appended the ack of offset 0 and failed before it answered. Its successor
/// reports the offset as neither held nor settled, yet it may have won an unclean election with
/// that ack in its log, or have been asked about fewer offsets. "Not done" could therefore be wrong
/// (G11). It is correct for a settle that was never sent.
#[test]
fn a_settle_missing_from_the_claim_result_is_unknown_if_sent_and_stale_if_not() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let sent = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    let unsent = ack(&mut settles, 1);
    settles.apply_claim_result(&claim_result(&[(5, 6)], &[]), &mut wake);
    let lost = outcome(&mut settles, sent);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{lost:?}");
    let lost = outcome(&mut settles, unsent);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Stale { stale: 1, .. }))), "{lost:?}");
}

/// The second leader grants the claim and fails before the settle is resent. The first leader may
/// still have committed the settle.
#[test]
fn a_settle_sent_to_any_earlier_leader_stays_unknown() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let ticket = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    settles.apply_claim_result(&claim_result(&[(0, 1)], &[]), &mut wake);
    settles.apply_claim_result(&claim_result(&[], &[]), &mut wake);
    let lost = outcome(&mut settles, ticket);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{lost:?}");
}

/// The first leader appended the ack and was deposed. The second grants the claim, and the consumer
/// ends before the ack is resent. An unclean election may restore the first leader's log, so "not
/// done" could be wrong (G11).
#[test]
fn a_settle_awaiting_its_resend_is_unknown_when_the_consumer_ends() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let ticket = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    settles.apply_claim_result(&claim_result(&[(0, 1)], &[]), &mut wake);
    settles.fail_all("the connection was lost", &mut wake);
    let lost = outcome(&mut settles, ticket);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{lost:?}");
}

/// The leader cannot accept the first settle while a handover is undecided. It then abandons the
/// handover and confirms a later settle. That confirm must not cover the first settle.
#[test]
fn a_later_confirm_does_not_cover_a_settle_that_is_in_doubt() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let in_doubt = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    let later = ack(&mut settles, 1);
    settles.next_frame().unwrap();
    settles.mark_in_doubt(1);
    settles.on_settled(2, &mut wake);
    assert!(outcome(&mut settles, in_doubt).is_pending());
    assert_eq!(outcome(&mut settles, later), Poll::Ready(Ok(())));
    assert_eq!(settles.pending().collect::<Vec<_>>(), [single_offset(Offset(0))]);
    settles.apply_claim_result(&claim_result(&[(0, 1)], &[]), &mut wake);
    let frame = settles.next_frame().unwrap();
    settles.on_settled(frame.number, &mut wake);
    assert_eq!(outcome(&mut settles, in_doubt), Poll::Ready(Ok(())));
}

/// Claiming a requeued message could take it from the consumer that has received it since.
#[test]
fn a_requeued_message_is_not_claimed_and_its_settle_completes() {
    let mut settles = Settles::default();
    let sent = settles.add(Settlement::Return, single_offset(Offset(0)));
    settles.add_receipt(sent);
    settles.next_frame().unwrap();
    let unsent = settles.add(Settlement::Return, single_offset(Offset(1)));
    settles.add_receipt(unsent);
    assert_eq!(settles.pending().count(), 0);
    settles.apply_claim_result(&claim_result(&[], &[]), &mut Vec::new());
    assert_eq!(outcome(&mut settles, sent), Poll::Ready(Ok(())));
    assert_eq!(outcome(&mut settles, unsent), Poll::Ready(Ok(())));
    assert!(settles.is_empty() && settles.next_frame().is_none());
}

#[test]
fn an_unsent_move_is_stale_if_another_consumer_settled_the_message() {
    let mut settles = Settles::default();
    let ticket = settles.add(Settlement::Move, single_offset(Offset(0)));
    settles.add_receipt(ticket);
    settles.apply_claim_result(&claim_result(&[], &[(0, 1)]), &mut Vec::new());
    let outcome = outcome(&mut settles, ticket);
    assert!(matches!(outcome, Poll::Ready(Err(SettleError::Stale { .. }))), "{outcome:?}");
}

#[test]
fn an_unanswered_move_of_a_message_that_is_gone_is_unknown() {
    let mut settles = Settles::default();
    let ticket = settles.add(Settlement::Move, single_offset(Offset(0)));
    settles.add_receipt(ticket);
    settles.next_frame().unwrap();
    settles.apply_claim_result(&claim_result(&[], &[(0, 1)]), &mut Vec::new());
    let outcome = outcome(&mut settles, ticket);
    assert!(matches!(outcome, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{outcome:?}");
}

#[test]
fn a_confirm_of_an_unsent_settle_is_ignored() {
    let mut settles = Settles::default();
    let ticket = ack(&mut settles, 0);
    settles.on_settled(u64::MAX, &mut Vec::new());
    assert!(outcome(&mut settles, ticket).is_pending());
}

#[test]
fn dropped_receipts_leave_nothing_behind() {
    let mut settles = Settles::default();
    let ticket = ack(&mut settles, 0);
    settles.receipt_dropped(ticket);
    settles.next_frame().unwrap();
    let stale = SettleError::Stale { stale: 1, message: String::new() };
    settles.on_failed(1, stale, &mut Vec::new());
    assert!(settles.is_empty() && settles.failures.is_empty());
}

#[test]
fn a_settle_carries_the_count_of_earlier_revocations_on_its_attachment() {
    let mut settles = Settles::default();
    let counts = |settles: &mut Settles| -> Vec<u64> {
        std::iter::from_fn(|| settles.next_frame()).map(|frame| frame.revocations).collect()
    };
    ack(&mut settles, 1);
    settles.on_revoked(&[single_offset(Offset(1))]);
    ack(&mut settles, 1);
    assert_eq!(counts(&mut settles), [0, 1]);
    ack(&mut settles, 2);
    settles.on_detached(&mut Vec::new());
    settles.add(Settlement::Reject, single_offset(Offset(3)));
    assert_eq!(counts(&mut settles), [0, 0]);
}

/// If both settles reached the next leader, the ack of the revoked delivery would win, and the
/// rejected message would not be dead-lettered.
#[test]
fn only_the_settle_of_the_latest_delivery_is_sent_to_the_next_leader() {
    for was_sent in [false, true] {
        let mut settles = Settles::default();
        let late = ack(&mut settles, 1);
        if was_sent {
            settles.next_frame().unwrap();
        }
        settles.on_revoked(&[single_offset(Offset(1))]);
        settles.add(Settlement::Reject, single_offset(Offset(1)));
        settles.on_detached(&mut Vec::new());
        let Poll::Ready(Err(error)) = outcome(&mut settles, late) else {
            panic!("the ack of the revoked delivery must fail")
        };
        assert_eq!(matches!(error, SettleError::Unsettled { .. }), was_sent);
        settles.apply_claim_result(&claim_result(&[(1, 2)], &[]), &mut Vec::new());
        let frame = settles.next_frame().unwrap();
        assert_eq!((frame.number, frame.disposition.settlement), (1, Settlement::Reject));
        assert_eq!(settles.next_frame(), None);
    }
}

/// The first leader confirmed one ack. The next two acks are frames 1 and 2 of the attachment to
/// the second leader.
fn two_acks_at_the_second_leader() -> (Settles, [Ticket; 2]) {
    let mut settles = Settles::default();
    ack(&mut settles, 0);
    settles.next_frame().unwrap();
    settles.on_settled(1, &mut Vec::new());
    settles.apply_claim_result(&claim_result(&[(1, 3)], &[]), &mut Vec::new());
    let tickets = [1, 2].map(|number| {
        let ticket = ack(&mut settles, number);
        assert_eq!(settles.next_frame().unwrap().number, number);
        ticket
    });
    (settles, tickets)
}

/// The second leader refuses its frame 1 and confirms its frame 2. If the refusal were matched to
/// the first leader's frame 1, the confirm would cover both acks, and a message with a confirmed
/// ack would be redelivered (G3).
#[test]
fn a_refusal_refers_to_the_frame_numbers_of_the_current_attachment() {
    let (mut settles, [refused, done]) = two_acks_at_the_second_leader();
    let stale = SettleError::Stale { stale: 1, message: "taken back".to_owned() };
    settles.on_failed(1, stale.clone(), &mut Vec::new());
    settles.on_settled(2, &mut Vec::new());
    assert_eq!(outcome(&mut settles, refused), Poll::Ready(Err(stale)));
    assert_eq!(outcome(&mut settles, done), Poll::Ready(Ok(())));
}

/// The second leader defers its frame 1 to a successor, stays leader after all, and confirms its
/// frame 2. Frame 1 must not count as confirmed (G3).
#[test]
fn an_in_doubt_mark_refers_to_the_frame_numbers_of_the_current_attachment() {
    let (mut settles, [in_doubt, done]) = two_acks_at_the_second_leader();
    settles.mark_in_doubt(1);
    settles.on_settled(2, &mut Vec::new());
    assert!(outcome(&mut settles, in_doubt).is_pending());
    assert_eq!(outcome(&mut settles, done), Poll::Ready(Ok(())));
}

/// Two acks share a refused frame, and one receipt is dropped before or after the refusal. A frame
/// without a recorded failure counts as confirmed, so the failure must remain for the other receipt
/// (G3).
#[test]
fn a_refusal_is_kept_for_the_last_receipt_of_its_frame() {
    for dropped_before in [true, false] {
        let mut settles = Settles::default();
        let (dropped, kept) = (ack(&mut settles, 0), ack(&mut settles, 1));
        settles.next_frame().unwrap();
        if dropped_before {
            settles.receipt_dropped(dropped);
        }
        let stale = SettleError::Stale { stale: 2, message: "taken back".to_owned() };
        settles.on_failed(1, stale.clone(), &mut Vec::new());
        if !dropped_before {
            settles.receipt_dropped(dropped);
        }
        assert_eq!(outcome(&mut settles, kept), Poll::Ready(Err(stale)));
    }
}

//! Settles are gathered, answered, and carried over to the next leader.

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
fn acks_between_two_writes_go_out_as_one_range() {
    let mut settles = Settles::default();
    for offset in [3, 1, 2, 7] {
        ack(&mut settles, offset);
    }
    let order = settles.next_frame().unwrap();
    assert_eq!(order.number, 1);
    assert_eq!(
        order.ranges,
        [OffsetRange::new(Offset(1), Offset(4)), OffsetRange::new(Offset(7), Offset(8))]
    );
    assert_eq!(settles.next_frame(), None);
}

#[test]
fn a_cumulative_confirm_spares_what_failed_before() {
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

fn verdict(held: &[(u64, u64)], settled: &[(u64, u64)]) -> ClaimResult {
    let ranges = |ranges: &[(u64, u64)]| {
        ranges.iter().map(|(first, end)| OffsetRange::new(Offset(*first), Offset(*end))).collect()
    };
    ClaimResult { held: ranges(held), settled: ranges(settled), requeued: Ranges::default() }
}

#[test]
fn what_nobody_will_be_asked_about_is_unknown_if_it_was_sent_and_stale_if_not() {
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
fn what_the_next_leader_lets_it_keep_is_sent_again_in_the_same_order() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let done = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    let again = ack(&mut settles, 1);
    settles.next_frame().unwrap();
    let unsent = ack(&mut settles, 2);
    assert_eq!(settles.pending().map(|range| range.first.0).collect::<Vec<_>>(), [0, 1, 2]);
    settles.apply_claim_result(&verdict(&[(1, 3)], &[(0, 1)]), &mut wake);
    assert_eq!(outcome(&mut settles, done), Poll::Ready(Ok(())));
    for (number, offset) in [(1, 1), (2, 2)] {
        let order = settles.next_frame().unwrap();
        assert_eq!((order.number, order.ranges[0].first.0), (number, offset));
    }
    settles.on_settled(2, &mut wake);
    assert_eq!(outcome(&mut settles, again), Poll::Ready(Ok(())));
    assert_eq!(outcome(&mut settles, unsent), Poll::Ready(Ok(())));
}

#[test]
fn of_a_frame_of_which_a_part_is_lost_the_rest_is_settled_and_the_answer_says_so() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let ticket = ack(&mut settles, 0);
    ack(&mut settles, 1);
    settles.next_frame().unwrap();
    let later = ack(&mut settles, 9);
    settles.apply_claim_result(&verdict(&[(0, 1), (9, 10)], &[]), &mut wake);
    let lost = outcome(&mut settles, ticket);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{lost:?}");
    let orders = [settles.next_frame().unwrap(), settles.next_frame().unwrap()];
    assert_eq!(orders.each_ref().map(|order| order.ranges[0].first.0), [9, 0]);
    assert!(orders[0].number < orders[1].number);
    settles.on_settled(orders[1].number, &mut wake);
    assert_eq!(outcome(&mut settles, later), Poll::Ready(Ok(())));
    assert!(settles.is_empty());
}

/// L1 appended the ack of 0 and was lost before its answer. Its successor says nothing of it: it may have been elected by force
/// with that very record in its log, or have been asked about less. "Not done" could be wrong (promise G11); of what was never
/// sent it is right.
#[test]
fn what_was_sent_and_is_neither_held_nor_settled_is_unknown_and_what_was_not_sent_is_stale() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let sent = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    let unsent = ack(&mut settles, 1);
    settles.apply_claim_result(&verdict(&[(5, 6)], &[]), &mut wake);
    let lost = outcome(&mut settles, sent);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{lost:?}");
    let lost = outcome(&mut settles, unsent);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Stale { stale: 1, .. }))), "{lost:?}");
}

/// The second leader lets it be settled again and is lost before that is sent: the first may still have done it.
#[test]
fn what_was_sent_to_any_leader_stays_unknown() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let ticket = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    settles.apply_claim_result(&verdict(&[(0, 1)], &[]), &mut wake);
    settles.apply_claim_result(&verdict(&[], &[]), &mut wake);
    let lost = outcome(&mut settles, ticket);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{lost:?}");
}

/// The first leader appended the ack and was deposed. The second lets it be settled again, and the consumer ends before that is sent. The
/// first may be forced to lead with its log: "not done" could be wrong (promise G11).
#[test]
fn what_waits_to_be_sent_again_is_unknown_when_the_consumer_ends() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let ticket = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    settles.apply_claim_result(&verdict(&[(0, 1)], &[]), &mut wake);
    settles.fail_all("the connection was lost", &mut wake);
    let lost = outcome(&mut settles, ticket);
    assert!(matches!(lost, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{lost:?}");
}

/// Leader and consumer: a settle found no room while a move was undecided, the move was given up, and a later settle was
/// confirmed. The first one is not done.
#[test]
fn a_later_confirm_says_nothing_of_a_settle_that_is_in_doubt() {
    let mut settles = Settles::default();
    let mut wake = Vec::new();
    let doubtful = ack(&mut settles, 0);
    settles.next_frame().unwrap();
    let later = ack(&mut settles, 1);
    settles.next_frame().unwrap();
    settles.mark_in_doubt(1);
    settles.on_settled(2, &mut wake);
    assert!(outcome(&mut settles, doubtful).is_pending());
    assert_eq!(outcome(&mut settles, later), Poll::Ready(Ok(())));
    assert_eq!(settles.pending().collect::<Vec<_>>(), [single_offset(Offset(0))]);
    settles.apply_claim_result(&verdict(&[(0, 1)], &[]), &mut wake);
    let order = settles.next_frame().unwrap();
    settles.on_settled(order.number, &mut wake);
    assert_eq!(outcome(&mut settles, doubtful), Poll::Ready(Ok(())));
}

/// Claimed, it could be taken from who has got it meanwhile.
#[test]
fn what_was_returned_is_not_claimed_and_needs_no_other_leader() {
    let mut settles = Settles::default();
    let sent = settles.add(Settlement::Return, single_offset(Offset(0)));
    settles.add_receipt(sent);
    settles.next_frame().unwrap();
    let unsent = settles.add(Settlement::Return, single_offset(Offset(1)));
    settles.add_receipt(unsent);
    assert_eq!(settles.pending().count(), 0);
    settles.apply_claim_result(&verdict(&[], &[]), &mut Vec::new());
    assert_eq!(outcome(&mut settles, sent), Poll::Ready(Ok(())));
    assert_eq!(outcome(&mut settles, unsent), Poll::Ready(Ok(())));
    assert!(settles.is_empty() && settles.next_frame().is_none());
}

#[test]
fn a_move_that_was_never_sent_is_not_done_by_the_settle_of_another() {
    let mut settles = Settles::default();
    let ticket = settles.add(Settlement::Move, single_offset(Offset(0)));
    settles.add_receipt(ticket);
    settles.apply_claim_result(&verdict(&[], &[(0, 1)]), &mut Vec::new());
    let outcome = outcome(&mut settles, ticket);
    assert!(matches!(outcome, Poll::Ready(Err(SettleError::Stale { .. }))), "{outcome:?}");
}

#[test]
fn an_unanswered_move_of_a_message_that_is_gone_is_unknown() {
    let mut settles = Settles::default();
    let ticket = settles.add(Settlement::Move, single_offset(Offset(0)));
    settles.add_receipt(ticket);
    settles.next_frame().unwrap();
    settles.apply_claim_result(&verdict(&[], &[(0, 1)]), &mut Vec::new());
    let outcome = outcome(&mut settles, ticket);
    assert!(matches!(outcome, Poll::Ready(Err(SettleError::Unsettled { .. }))), "{outcome:?}");
}

#[test]
fn a_confirm_of_what_was_never_sent_is_not_believed() {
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
fn a_settle_counts_the_take_backs_that_came_before_it_on_its_attachment() {
    let mut settles = Settles::default();
    let counts = |settles: &mut Settles| -> Vec<u64> {
        std::iter::from_fn(|| settles.next_frame()).map(|order| order.revocations).collect()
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

/// Both went to the next leader, and the ack of the first delivery won: the message was no dead letter.
#[test]
fn of_two_deliveries_only_the_settle_of_the_later_one_goes_to_the_next_leader() {
    for was_sent in [false, true] {
        let mut settles = Settles::default();
        let late = ack(&mut settles, 1);
        if was_sent {
            settles.next_frame().unwrap();
        }
        settles.on_revoked(&[single_offset(Offset(1))]);
        settles.add(Settlement::Reject, single_offset(Offset(1)));
        settles.on_detached(&mut Vec::new());
        let Poll::Ready(Err(error)) = outcome(&mut settles, late) else { panic!("it has failed") };
        assert_eq!(matches!(error, SettleError::Unsettled { .. }), was_sent);
        settles.apply_claim_result(&verdict(&[(1, 2)], &[]), &mut Vec::new());
        let order = settles.next_frame().unwrap();
        assert_eq!((order.number, order.disposition.settlement), (1, Settlement::Reject));
        assert_eq!(settles.next_frame(), None);
    }
}

/// One ack was confirmed by the first leader; the two that follow are frames 1 and 2 of the attachment to the second.
fn two_acks_at_the_second_leader() -> (Settles, [Ticket; 2]) {
    let mut settles = Settles::default();
    ack(&mut settles, 0);
    settles.next_frame().unwrap();
    settles.on_settled(1, &mut Vec::new());
    settles.apply_claim_result(&verdict(&[(1, 3)], &[]), &mut Vec::new());
    let tickets = [1, 2].map(|number| {
        let ticket = ack(&mut settles, number);
        assert_eq!(settles.next_frame().unwrap().number, number);
        ticket
    });
    (settles, tickets)
}

/// The second leader refuses its first frame and confirms its second. Were the refusal taken for one of the first leader's frame of that
/// number, the confirm would count for both, and a message whose ack was confirmed would come again (promise G3).
#[test]
fn a_refusal_of_the_next_leader_is_of_the_frame_that_has_its_number_there() {
    let (mut settles, [refused, done]) = two_acks_at_the_second_leader();
    let stale = SettleError::Stale { stale: 1, message: "taken back".to_owned() };
    settles.on_failed(1, stale.clone(), &mut Vec::new());
    settles.on_settled(2, &mut Vec::new());
    assert_eq!(outcome(&mut settles, refused), Poll::Ready(Err(stale)));
    assert_eq!(outcome(&mut settles, done), Poll::Ready(Ok(())));
}

/// The second leader leaves its first frame to a successor, stays after all, and confirms its second. The first is not done (promise G3).
#[test]
fn a_doubt_of_the_next_leader_is_of_the_frame_that_has_its_number_there() {
    let (mut settles, [doubtful, done]) = two_acks_at_the_second_leader();
    settles.mark_in_doubt(1);
    settles.on_settled(2, &mut Vec::new());
    assert!(outcome(&mut settles, doubtful).is_pending());
    assert_eq!(outcome(&mut settles, done), Poll::Ready(Ok(())));
}

/// Two acks share a frame, which is refused; the receipt of one is dropped, before or after. What is not among the failures counts as
/// confirmed: the other must still find it there (promise G3).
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

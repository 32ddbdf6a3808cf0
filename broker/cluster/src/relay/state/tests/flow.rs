//! The byte window, prefetch changes and cancellation.

use bellwether_protocol::client::Settlement::{Ack, Return};

use super::*;

fn regulate(prefetch: u32, bytes_total: u64, cancelled: bool) -> Output {
    Output::Regulate(Flow { cancelled, ..Flow::new(prefetch, bytes_total) })
}

#[test]
fn the_window_is_renewed_only_once_half_of_it_was_taken() {
    let mut fixture = Fixture::new(PUSH);
    let run = sized_run(0..10, 10_000);
    let bytes = run.messages.len() as u64;
    fixture.deliver(run);
    assert_eq!(fixture.output(), []);
    fixture.state.take(4).unwrap();
    assert_eq!(fixture.output(), []);
    fixture.take_all();
    assert_eq!(fixture.output(), [regulate(100, bytes + WINDOW, false)]);
    assert_eq!(fixture.output(), []);
}

#[test]
fn a_smaller_window_neither_revokes_bytes_nor_stalls() {
    let mut fixture = Fixture::new(PUSH);
    let (small, mut output) = (1_000, Vec::new());
    fixture.state.set_prefetch(7);
    fixture.state.poll_output(fixture.state.attachment, small, &mut output);
    assert_eq!(output, [regulate(7, WINDOW, false)]);
    fixture.deliver(sized_run(0..1, WINDOW as usize));
    assert!(!fixture.state.has_output(small));
    fixture.take_all();
    assert!(fixture.state.has_output(small));
}

#[test]
fn a_closed_window_revokes_its_bytes_once_and_opens_again() {
    let mut fixture = Fixture::new(PUSH);
    let mut output = Vec::new();
    fixture.state.poll_output(fixture.state.attachment, 0, &mut output);
    assert_eq!(output, [regulate(100, 0, false)]);
    // This run was in transit.
    let run = sized_run(0..1, 100);
    let bytes = run.messages.len() as u64;
    fixture.deliver(run);
    fixture.take_all();
    assert!(!fixture.state.has_output(0));
    assert_eq!(fixture.output(), [regulate(100, bytes + WINDOW, false)]);
}

#[test]
fn claimed_messages_count_against_the_window_of_the_next_attachment() {
    let mut fixture = Fixture::new(PUSH);
    fixture.deliver(sized_run(0..2, WINDOW as usize));
    assert_eq!(fixture.request().flow.bytes_total, 0);
    fixture.accept(2, ranges(&[(0, 2)]));
    assert_eq!(fixture.output(), []);
    fixture.take_all();
    assert_eq!(fixture.output(), [regulate(100, WINDOW, false)]);
}

#[test]
fn a_pull_subscription_has_no_window() {
    let mut fixture = Fixture::new(SubscribeOptions { pulls: true, ..PUSH });
    fixture.deliver(sized_run(0..1, 2 * WINDOW as usize));
    fixture.take_all();
    assert_eq!(fixture.output(), []);
    assert_eq!(fixture.request().flow.bytes_total, u64::MAX);
}

#[test]
fn a_lower_prefetch_precedes_the_settles_and_a_higher_one_follows_them() {
    let mut fixture = Fixture::holding(2);
    fixture.settle(Ack, 0..1);
    fixture.state.set_prefetch(1);
    assert!(matches!(fixture.output()[..], [Output::Regulate(_), Output::Settle { .. }]));
    fixture.settle(Return, 1..2);
    fixture.state.set_prefetch(5);
    assert!(matches!(fixture.output()[..], [Output::Settle { .. }, Output::Regulate(_)]));
}

#[test]
fn a_change_made_while_attaching_is_sent_afterwards() {
    let mut fixture = Fixture::new(PUSH);
    fixture.fail_over();
    fixture.state.cancel();
    fixture.accept(2, Vec::new());
    assert!(!fixture.state.is_cancelled());
    assert_eq!(fixture.output(), [regulate(100, WINDOW, true)]);
    assert_eq!(fixture.output(), []);
    fixture.event(Event::Cancelled);
    assert!(fixture.state.is_cancelled());
}

#[test]
fn a_cancelled_subscription_attaches_again_only_to_keep_its_messages() {
    let mut fixture = Fixture::new(SubscribeOptions { exclusive: true, ..PUSH });
    fixture.deliver(run(0..2));
    fixture.state.cancel();
    let request = fixture.request();
    assert!(request.flow.cancelled && !request.exclusive);
    fixture.accept(2, ranges(&[(0, 2)]));
    assert!(fixture.state.is_cancelled());
    // Its owner can drain it even during the next failover.
    fixture.fail_over();
    assert_eq!(fixture.take_all(), [(0, 0), (1, 1)]);
    fixture.settle(Ack, 0..2);
    fixture.accept(3, ranges(&[(0, 2)]));
    assert_eq!(fixture.output(), [settle_frame(1, 3, Ack, &[(0, 2)])]);
}

#[test]
fn an_abandoned_subscription_returns_its_inbox_and_keeps_what_was_taken() {
    let mut fixture = Fixture::holding(1);
    fixture.deliver(run(1..3));
    fixture.event(Event::Lost(ErrorBody::unknown(ErrorCode::NotLeader, "lost")));
    fixture.state.abandon();
    fixture.request();
    fixture.accept(2, ranges(&[(0, 3)]));
    let returned: Vec<_> = fixture.state.settling().collect();
    assert_eq!(returned, [((Return, RequeueCause::Unsent), ranges(&[(1, 3)])[0])]);
    assert_eq!((fixture.state.held(), fixture.state.has_messages()), (1, false));
}

/// G5: offset 2 is in transit when the prefetch is lowered, and must not overtake offset 1.
#[test]
fn the_inbox_is_released_only_after_the_leader_has_stopped_sending() {
    let mut fixture = Fixture::holding(1);
    fixture.deliver(run(1..2));
    fixture.state.set_prefetch(1);
    assert!(!fixture.state.release_inbox());
    assert!(matches!(fixture.output()[..], [Output::Regulate(Flow { prefetch: 1, .. })]));
    assert!(!fixture.state.release_inbox());
    fixture.deliver(run(2..3));
    fixture.event(Event::Regulated);
    assert!(fixture.state.release_inbox());
    let (cause, ranges) = (RequeueCause::Unsent, ranges(&[(1, 3)]));
    assert_eq!(fixture.output(), [Output::Requeue { number: 1, epoch: Epoch(1), cause, ranges }]);
    assert_eq!(fixture.take_all(), []);
}

/// G5: offset 2 is in transit when the window closes, and must not overtake offset 1.
#[test]
fn the_inbox_of_a_client_that_does_not_read_returns_once_its_window_is_closed() {
    let mut fixture = Fixture::holding(1);
    fixture.deliver(run(1..2));
    fixture.state.shed_inbox(true);
    fixture.state.poll_output(fixture.state.attachment, 0, &mut Vec::new());
    fixture.deliver(run(2..3));
    fixture.state.shed_inbox(true);
    assert!(!fixture.state.has_pending_settles());
    fixture.event(Event::Regulated);
    fixture.state.shed_inbox(true);
    let (cause, ranges) = (RequeueCause::Unsent, ranges(&[(1, 3)]));
    let [returned, Output::Regulate(_)] = &fixture.output()[..] else { panic!() };
    assert_eq!(*returned, Output::Requeue { number: 1, epoch: Epoch(1), cause, ranges });
    assert_eq!(fixture.state.held(), 1);
    fixture.state.shed_inbox(false);
    assert_eq!(fixture.state.flow.prefetch, 1);
    assert_eq!(fixture.output(), [], "the leader must not assign offset 3 yet");
    fixture.event(Event::Settled(1));
    fixture.state.shed_inbox(false);
    assert!(matches!(fixture.output()[..], [Output::Regulate(Flow { prefetch: 100, .. })]));
}

#[test]
fn messages_whose_claim_failed_are_not_counted_as_held() {
    let mut fixture = Fixture::holding(5);
    fixture.settle(Settlement::Ack, 0..1);
    assert_eq!(fixture.state.held(), 4);
    fixture.fail_over();
    fixture.accept(2, ranges(&[(3, 5)]));
    assert_eq!(fixture.state.held(), 2);
    fixture.settle(Settlement::Ack, 1..4);
    assert_eq!(fixture.state.held(), 1);
}

/// G17: a new leader takes what a reader does not claim for settled, unless it is told otherwise.
#[test]
fn discarded_messages_are_not_settled_and_hold_back_the_cursor() {
    use bellwether_protocol::ids::Offset;
    use bellwether_protocol::stream::{ReadProgress, ReadTerms};

    let mut fixture = Fixture::new(PUSH);
    let (queue, epoch, next) = (fixture.state.queue, Epoch(1), Offset(0));
    let progress =
        Some(ReadProgress { queue, epoch, next, is_active: true, requeued: None, lineage: None });
    fixture.state.set_read_terms(Some(Box::new(ReadTerms { progress, ..ReadTerms::default() })));
    fixture.deliver(run(0..5));
    fixture.state.take(2).unwrap();
    fixture.state.discard_inbox();
    assert_eq!((fixture.state.inbox_bytes(), fixture.output()), (0, vec![]));
    let claim = fixture.request().claim;
    let terms = fixture.state.read_terms(claim.as_ref()).unwrap();
    assert_eq!(claim.unwrap().ranges, ranges(&[(0, 2)]));
    assert_eq!(terms.progress.unwrap().requeued, Some(Offset(2)));
}

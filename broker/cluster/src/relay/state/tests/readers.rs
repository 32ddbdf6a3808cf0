//! A reader skips no message that its inbox loses (guarantee G16).

use bellwether_protocol::client::CLAIM_MESSAGES_MAX;

use super::*;

/// A reader that has received nothing yet.
fn reader() -> Fixture {
    let mut fixture = Fixture::new(PUSH);
    let terms = ReadTerms { progress: Some(progress(1, 0)), ..ReadTerms::default() };
    fixture.state.set_read_terms(Some(Box::new(terms)));
    fixture
}

fn progress(epoch: u64, next: u64) -> ReadProgress {
    ReadProgress {
        queue: QUEUE,
        epoch: Epoch(epoch),
        next: Offset(next),
        is_active: true,
        requeued: None,
        lineage: None,
    }
}

fn reattach(fixture: &mut Fixture) -> ReadProgress {
    let claim = fixture.request().claim;
    fixture.state.read_terms(claim.as_ref()).unwrap().progress.unwrap()
}

#[test]
fn untaken_messages_that_survive_an_unclean_election_are_read_again() {
    let mut fixture = reader();
    fixture.deliver(run(0..9));
    fixture.state.take(2).unwrap();
    assert_eq!(reattach(&mut fixture), progress(1, 9));
    fixture.event(Event::ReaderAttached(ReaderAttached {
        progress: progress(2, 5),
        has_resumed: false,
    }));
    assert_eq!(fixture.state.attached(), None);
    assert_eq!(reattach(&mut fixture), progress(2, 2));
}

#[test]
fn untaken_messages_beyond_the_largest_claim_are_read_again() {
    for cursor in [None, Some("billing".parse().unwrap())] {
        let mut fixture = Fixture::new(PUSH);
        let terms = ReadTerms { progress: Some(progress(1, 0)), cursor, ..ReadTerms::default() };
        fixture.state.set_read_terms(Some(Box::new(terms)));
        let first_unclaimed = 2 * SETTLE_RANGES_MAX as u64;
        for offset in (0..first_unclaimed + 6).step_by(2) {
            fixture.deliver(run(offset..offset + 1));
        }
        assert_eq!(reattach(&mut fixture).next, Offset(first_unclaimed));
    }
}

#[test]
fn cursor_does_not_pass_the_rest_of_a_range_that_the_claim_has_cut() {
    let mut fixture = Fixture::new(PUSH);
    let cursor = Some("billing".parse().unwrap());
    let terms = ReadTerms { progress: Some(progress(1, 0)), cursor, ..ReadTerms::default() };
    fixture.state.set_read_terms(Some(Box::new(terms)));
    for first in (0..=CLAIM_MESSAGES_MAX).step_by(1024) {
        fixture.deliver(run(first..first + 1024));
        fixture.state.take(1024).unwrap();
    }
    assert_eq!(reattach(&mut fixture).requeued, Some(Offset(CLAIM_MESSAGES_MAX)));
}

#[test]
fn reader_of_a_topic_log_ends_instead_of_going_back() {
    for has_resumed in [true, false] {
        let mut fixture = reader();
        reattach(&mut fixture);
        let queue = bellwether_protocol::topic_log::id(1);
        let progress = ReadProgress { queue, ..progress(2, 0) };
        fixture.event(Event::ReaderAttached(ReaderAttached { progress, has_resumed }));
        assert_eq!(fixture.state.ended().is_none(), has_resumed);
    }
}

#[test]
fn member_steps_down_once_what_its_client_has_is_committed() {
    let mut fixture = reader();
    fixture.deliver(run(0..9));
    let first_id = fixture.state.take(2).unwrap().first_id;
    fixture.event(Event::Role(ReaderRole::SteppingDown));
    assert_eq!(fixture.state.take(9), None);
    fixture.settle(Settlement::Ack, first_id..first_id + 2);
    fixture.output();
    fixture.event(Event::Regulated);
    assert!(fixture.state.attached().is_some(), "the acks are not committed");
    fixture.event(Event::Settled(1));
    assert_eq!(fixture.state.attached(), None);
    assert!(!reattach(&mut fixture).is_active);
}

#[test]
fn turn_survives_a_failover_only_if_the_member_resumes() {
    for (has_resumed, number) in [(true, 1), (false, 2)] {
        let mut fixture = reader();
        fixture.event(Event::Role(ReaderRole::Active));
        reattach(&mut fixture);
        let progress = progress(2, 0);
        fixture.event(Event::ReaderAttached(ReaderAttached { progress, has_resumed }));
        fixture.event(Event::Role(ReaderRole::Active));
        assert_eq!(fixture.state.turn(), Turn { number, stage: Stage::Active });
    }
}

//! Whom a candidate waits for, and what a new leader inherits (guarantees G2, G3 and G10).

use std::time::Duration;

use bellwether_coordinator::election::{elected, handed_over, was_handed_over};
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_protocol::peer::Position;
use bellwether_replication::{CasOutcome, Effect, Event};

use crate::fixture::*;

/// A winner that assumed a handover would deliver before the old leader's lease has expired.
#[test]
fn an_epoch_without_a_history_entry_does_not_count_as_handed_over() {
    assert!(!was_handed_over(&state(2, Some(2), &[1, 2, 3])));
}

/// A replica that stayed in `given_up` could never rejoin the ISR.
#[test]
fn a_new_epoch_clears_the_replicas_that_were_given_up() {
    let old = QueueState { given_up: vec![member(3)], ..state(1, Some(1), &[1, 2]) };
    assert_eq!(elected(&old, incarnation(2), member(2), |_| false).unwrap().given_up, []);
    assert_eq!(handed_over(&old, incarnation(2), member(2)).unwrap().given_up, []);
}

#[test]
fn a_successor_unsubscribes_from_a_live_predecessor_and_keeps_it_in_the_isr() {
    let mut two = Fixture::follower_of_three(2);
    two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
    assert!(
        two.effects().contains(&Effect::Unsubscribe { leader: incarnation(1), epoch: Epoch(1) })
    );
    two.durable_here();
    assert_eq!(two.cas(), None);
}

#[test]
fn a_longer_log_outside_the_isr_does_not_delay_an_election() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.position_of(4, 1, 9);
    two.positions_agree(&[3]);
    assert!(two.cas().is_some());
}

#[test]
fn only_a_position_from_a_newer_epoch_triggers_a_metadata_read() {
    for (seen, rereads) in [(0, false), (1, false), (2, true)] {
        let mut two = Fixture::follower_of_three(2);
        let position = Position {
            queue: queue(),
            member: member(3),
            seen: Epoch(seen),
            last_epoch: Epoch(seen),
            log_end: Offset(1),
            rank: None,
            evidence: None,
        };
        two.handle(Event::Position { from: incarnation(3), position });
        assert_eq!(two.effects().contains(&Effect::ReadState), rereads, "epoch {seen}");
    }
}

#[test]
fn a_leader_reads_the_metadata_when_a_follower_unsubscribes() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::Unsubscribe { from: incarnation(2), epoch: Epoch(1) });
    assert!(one.effects().contains(&Effect::ReadState), "broker 2 may be campaigning");
}

#[test]
fn an_undecided_election_is_resent_once_after_a_delay() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let cas = two.cas().unwrap();
    two.cas_completes(&cas, CasOutcome::Undecided);
    two.advance(Duration::from_millis(10));
    assert_eq!(two.cas(), None);
    two.advance(Duration::from_millis(100));
    let sent = two.effects().iter().filter(|effect| matches!(effect, Effect::Cas { .. }));
    assert_eq!(sent.count(), 1);
}

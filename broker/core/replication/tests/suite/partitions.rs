//! Replacing a live leader that a majority of the replicas cannot reach.

use std::time::Duration;

use bellwether_coordinator::records::{QueueState, Trigger};
use bellwether_protocol::ids::{BrokerId, Epoch};
use bellwether_replication::{CasOutcome, Effect, Event, Guard};

use crate::fixture::*;

const ELECTION: Duration = Duration::from_millis(200);

fn loses_leader(fixture: &mut Fixture) {
    fixture.handle(Event::PeerUnreachable { peer: incarnation(1) });
}

fn is_asked_by(fixture: &mut Fixture, broker: u32) {
    fixture.handle(Event::PositionRequested { from: incarnation(broker) });
}

fn campaigns(fixture: &mut Fixture) -> bool {
    fixture.advance(ELECTION);
    fixture.cas().is_some()
}

/// G2 and G3: the old leader is alive, so the candidate fences it first and waits out its lease.
#[test]
fn majority_that_lost_the_leader_fences_and_replaces_it() {
    let mut two = Fixture::follower_of_three(2);
    loses_leader(&mut two);
    assert_eq!(two.effects(), [Effect::RequestPositions { brokers: vec![BrokerId(3)] }]);
    is_asked_by(&mut two, 3);
    two.take_effects();
    two.positions_agree(&[3]);
    let (fenced_at, cas) = (two.now(), two.cas().expect("the replica campaigns"));
    assert!(matches!(two.effects(), [Effect::Unsubscribe { .. }, Effect::Cas { .. }]));
    assert_eq!(brokers(&cas.1.isr), [2, 3]);
    assert_eq!(cas.1.history.elections.last().unwrap().trigger, Trigger::Unreachable);
    two.cas_completes(&cas, CasOutcome::Done { version: version(1) });
    two.replicate_epoch_start(Epoch(2), &[3]);
    assert_eq!(two.deliver_from(), Some(fenced_at + Duration::from_millis(300)));
}

#[test]
fn follower_that_alone_lost_the_leader_does_not_campaign() {
    let mut two = Fixture::follower_of_three(2);
    loses_leader(&mut two);
    loses_leader(&mut two);
    // Neither the leader nor a broker without a replica has a vote, and an answer is no vote.
    is_asked_by(&mut two, 1);
    is_asked_by(&mut two, 4);
    two.positions_agree(&[3]);
    assert!(!campaigns(&mut two));
    assert!(two.guard_count(Guard::LiveLeaderNeedsMajority) > 0);
}

#[test]
fn one_follower_is_no_majority_while_the_queue_shrinks_to_one_replica() {
    let mut two = Fixture::follower_of_three(2);
    let in_sync = state(1, Some(1), &[1, 2, 3]);
    two.reads_state(QueueState { replicas: vec![BrokerId(4)], min_isr: 1, ..in_sync }, 1);
    loses_leader(&mut two);
    two.positions_agree(&[3]);
    assert!(!campaigns(&mut two));
    assert!(two.guard_count(Guard::LiveLeaderNeedsMajority) > 0);
}

#[test]
fn follower_that_reaches_the_leader_does_not_campaign() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::PeerUnreachable { peer: incarnation(3) });
    is_asked_by(&mut two, 3);
    assert!(!campaigns(&mut two));
    loses_leader(&mut two);
    two.handle(Event::OutboundUp { peer: incarnation(1) });
    is_asked_by(&mut two, 3);
    assert!(!campaigns(&mut two), "broker 2 has reconnected");
}

#[test]
fn old_pre_vote_does_not_count() {
    let mut two = Fixture::follower_of_three(2);
    is_asked_by(&mut two, 3);
    two.advance(Duration::from_secs(2));
    loses_leader(&mut two);
    assert!(!campaigns(&mut two));
}

/// G1: the replica may lack confirmed messages.
#[test]
fn replica_outside_the_isr_votes_but_does_not_campaign() {
    let mut three = Fixture::follower(3, &[1, 2]);
    is_asked_by(&mut three, 2);
    loses_leader(&mut three);
    assert!(!campaigns(&mut three));
    assert_eq!(three.effects(), [Effect::RequestPositions { brokers: vec![BrokerId(2)] }]);
}

#[test]
fn quorum_is_a_majority_and_at_least_min_isr() {
    for (replicas, min_isr, voters, enough) in
        [(2, 1, 2, false), (3, 3, 3, false), (5, 2, 3, false), (5, 2, 4, true), (5, 4, 4, false)]
    {
        let all: Vec<u32> = (1..=replicas).collect();
        let mut two = Fixture::follower(2, &all);
        let replicas = all.iter().copied().map(BrokerId).collect();
        two.reads_state(QueueState { replicas, min_isr, ..state(1, Some(1), &all) }, 1);
        loses_leader(&mut two);
        (3..=voters).for_each(|voter| is_asked_by(&mut two, voter));
        assert_eq!(campaigns(&mut two), enough, "{all:?}, min_isr {min_isr}, 2..={voters} vote");
    }
}

#[test]
fn successor_swaps_the_unreachable_leader_out_without_waiting_for_the_lag_limit() {
    let mut two = Fixture::follower(2, &[1, 2]);
    loses_leader(&mut two);
    is_asked_by(&mut two, 3);
    let cas = two.cas().expect("the replica campaigns");
    assert_eq!(brokers(&cas.1.isr), [1, 2], "min_isr keeps the old leader");
    two.cas_completes(&cas, CasOutcome::Done { version: version(1) });
    two.replicate_epoch_start(Epoch(2), &[3]);
    assert_eq!(brokers(&two.cas().expect("the leader swaps broker 1 for broker 3").1.isr), [2, 3]);
}

/// The followers could not dial the new leader, and would depose it.
#[test]
fn leadership_moves_to_the_preferred_leader_only_once_it_can_be_dialed() {
    let mut one = Fixture::leader_of_three();
    let replicas = [3, 1, 2].map(BrokerId).to_vec();
    one.reads_state(QueueState { replicas, ..state(1, Some(1), &[1, 2, 3]) }, 1);
    one.advance(Duration::from_secs(6));
    one.handle(Event::PeerUnreachable { peer: incarnation(3) });
    one.handle(Event::MoveLeadership);
    assert_eq!(one.cas(), None);
    one.handle(Event::OutboundUp { peer: incarnation(3) });
    one.handle(Event::MoveLeadership);
    assert_eq!(one.cas().expect("the leader hands over").1.leader, Some(incarnation(3)));
}

#[test]
fn draining_leader_prefers_a_successor_that_it_can_dial() {
    let mut one = Fixture::leader_of_three();
    one.advance(Duration::from_secs(6));
    one.handle(Event::PeerUnreachable { peer: incarnation(2) });
    one.handle(Event::HandOver);
    assert_eq!(one.cas().expect("the leader hands over").1.leader, Some(incarnation(3)));
}

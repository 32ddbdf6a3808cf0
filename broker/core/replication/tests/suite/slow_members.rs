//! Replicas on slow brokers (G18), and what their removal must not break (G1).

use std::time::Duration;

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_replication::{CasOutcome, Event};

use crate::fixture::*;

fn proposed_isr(leader: &Fixture) -> Option<Vec<u32>> {
    leader.cas().map(|cas| brokers(&cas.1.isr))
}

fn applies_cas(leader: &mut Fixture) {
    let cas = leader.cas().expect("the leader proposes a change");
    leader.cas_completes(&cas, CasOutcome::Done { version: version(cas.0.0 + 1) });
}

/// Broker 3 is slow and outside the ISR, and lacks five confirmed records.
fn leader_without_three(min_isr: u8) -> Fixture {
    let mut one = Fixture::leader_of_three();
    one.reads_state(QueueState { min_isr, ..state(1, Some(1), &[1, 2, 3]) }, 1);
    one.set_slow(&[3]);
    assert_eq!(proposed_isr(&one), Some(vec![1, 2]));
    one.appends(5);
    one.durable_here();
    one.durable_at(2, 6);
    assert_eq!(one.high_watermark(), Offset(1), "broker 3 could still be elected");
    applies_cas(&mut one);
    assert_eq!(one.high_watermark(), Offset(6));
    one
}

#[test]
fn slow_replica_stays_outside_until_its_probation_ends() {
    let mut one = leader_without_three(2);
    one.durable_at(3, 6);
    assert_eq!(proposed_isr(&one), None);
    one.set_slow(&[]);
    assert_eq!(proposed_isr(&one), Some(vec![1, 2, 3]));
}

#[test]
fn failure_waives_the_probation_but_not_catching_up() {
    for min_isr in [1, 2] {
        let mut one = leader_without_three(min_isr);
        one.handle(Event::InboundDown { peer: incarnation(2) });
        one.handle(Event::ProcessDead { incarnation: incarnation(2) });
        if min_isr == 1 {
            applies_cas(&mut one);
        }
        one.durable_at(3, 5);
        assert_eq!(proposed_isr(&one), None, "broker 3 lacks a confirmed record");
        one.durable_at(3, 6);
        assert_eq!(proposed_isr(&one), Some(vec![1, 3]));
        applies_cas(&mut one);
        assert_eq!(proposed_isr(&one), None, "broker 3 is needed");

        one.follower_joins(2, Some(1), 6);
        one.durable_at(2, 6);
        applies_cas(&mut one);
        assert_eq!(proposed_isr(&one), Some(vec![1, 2]), "broker 2 is back");
    }
}

#[test]
fn slow_members_never_shrink_the_isr_below_min_isr() {
    let mut one = Fixture::leader_of_three();
    one.set_slow(&[2, 3]);
    assert_eq!(proposed_isr(&one).map(|isr| isr.len()), Some(2));
    applies_cas(&mut one);
    one.advance(Duration::from_secs(3));
    assert_eq!(proposed_isr(&one), None);
}

#[test]
fn slow_member_stays_until_the_others_have_reported_in_this_epoch() {
    let mut one = Fixture::fresh_leader();
    one.set_slow(&[3]);
    one.replicate_epoch_start(Epoch(1), &[3]);
    assert_eq!(proposed_isr(&one), None);
    one.replicate_epoch_start(Epoch(1), &[2]);
    assert_eq!(proposed_isr(&one), Some(vec![1, 2]));
}

#[test]
fn slow_replica_rejoins_when_another_disk_is_full() {
    let mut one = leader_without_three(2);
    one.set_unready(&[1]);
    one.durable_at(3, 6);
    assert_eq!(proposed_isr(&one), Some(vec![1, 2, 3]));
}

#[test]
fn slow_leader_hands_over_even_if_its_commit_takes_longer_than_the_lag_limit() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.set_slow(&[1]);
    assert!(one.is_non_preferred_leader());
    one.handle(Event::MoveLeadership);
    one.durable_at(2, 2);
    one.durable_at(3, 2);
    one.advance(Duration::from_secs(2));
    assert_eq!(one.cas(), None, "the log is not committed");
    one.durable_here();
    assert_eq!(one.cas().expect("the leader hands over").1.leader, Some(incarnation(2)));
}

/// G18: if the leader went on alone, no follower could replace it.
#[test]
fn leader_with_min_isr_one_keeps_a_follower_for_a_while_when_all_fall_behind() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(QueueState { min_isr: 1, ..state(1, Some(1), &[1, 2, 3]) }, 1);
    one.appends(5);
    one.durable_here();
    one.advance(Duration::from_secs(2));
    assert_eq!(proposed_isr(&one), Some(vec![1, 2]));
    applies_cas(&mut one);
    one.advance(Duration::from_secs(5));
    assert_eq!(proposed_isr(&one), None);
    assert_eq!(one.high_watermark(), Offset(1), "broker 2 could still be elected");
    one.advance(Duration::from_secs(2));
    assert_eq!(proposed_isr(&one), Some(vec![1]));
}

/// Each swap is a coordinator write, and can make a follower's campaign fail.
#[test]
fn leader_does_not_swap_two_lagging_followers_back_and_forth() {
    let mut one = Fixture::leader_of_three();
    one.appends(5);
    one.durable_here();
    one.advance(Duration::from_secs(2));
    assert_eq!(proposed_isr(&one), Some(vec![1, 2]));
    applies_cas(&mut one);
    assert_eq!(proposed_isr(&one), None);
    one.durable_at(3, 6);
    assert_eq!(proposed_isr(&one), Some(vec![1, 3]), "broker 3 has caught up");
}

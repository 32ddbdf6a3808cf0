//! Which ISR the leader proposes, and when it takes a proposal as decided (guarantee G1).

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, Epoch, Member, Offset};
use bellwether_protocol::peer::Subscription;
use bellwether_replication::{CasOutcome, Effect, Event};

use super::{accept_cas, new_leader, past_lag_limit};
use crate::fixture::*;

/// Broker 1 has committed offset 1 with broker 3, after removing broker 2 for lagging.
fn leader_without_broker_two() -> Fixture {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(3, 2);
    one.advance(past_lag_limit());
    accept_cas(&mut one);
    assert_eq!(one.high_watermark(), Offset(2));
    one
}

/// Broker 2 lacks a committed record, and could be elected if it were in the ISR.
#[test]
fn a_lagging_replica_never_replaces_a_dead_member() {
    let mut one = leader_without_broker_two();
    one.handle(Event::SessionExpired { incarnation: incarnation(3) });
    assert_eq!(one.cas(), None);
}

#[test]
fn a_removed_member_rejoins_once_it_has_caught_up() {
    let mut one = leader_without_broker_two();
    one.durable_at(2, 2);
    assert_eq!(brokers(&one.cas().unwrap().1.isr), [1, 2, 3]);
}

#[test]
fn a_restarted_member_counts_as_alive_again() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.handle(Event::SessionExpired { incarnation: incarnation(2) });
    assert!(one.lacks_min_isr());
    one.handle(subscription_after_restart(member(2), Some(Epoch(1)), 1));
    assert!(!one.lacks_min_isr());
}

/// Two members on one broker would count one disk twice towards `min_isr`.
#[test]
fn a_rebuilt_replica_replaces_its_own_old_member() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(QueueState { min_isr: 3, ..state(1, Some(1), &[1, 2, 3]) }, 1);
    one.handle(Event::SessionExpired { incarnation: incarnation(3) });
    let rebuilt = Member { store: member(22).store, ..member(2) };
    one.handle(subscription_after_restart(rebuilt, None, 0));
    one.handle(Event::Durable { from: next_incarnation(2), epoch: Epoch(1), end: Offset(1) });
    assert_eq!(one.cas().unwrap().1.isr, [member(1), rebuilt, member(3)]);
}

#[test]
fn a_lost_store_leaves_the_isr_before_its_replacement_has_caught_up() {
    let mut one = Fixture::leader_of_three();
    let rebuilt = Member { store: member(22).store, ..member(2) };
    one.handle(subscription_after_restart(rebuilt, None, 0));
    one.handle(Event::Tick);
    assert_eq!(brokers(&one.cas().unwrap().1.isr), [1, 3]);
}

#[test]
fn an_undecided_isr_change_is_resent_once_even_if_the_tick_is_late() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::SessionExpired { incarnation: incarnation(3) });
    let shrink = one.cas().unwrap();
    one.cas_completes(&shrink, CasOutcome::Undecided);
    one.handle(Event::Tick);
    assert_eq!(one.cas(), None);
    one.advance_without_ticks(past_lag_limit());
    for expected in [Some(shrink), None] {
        one.take_effects();
        one.handle(Event::Tick);
        assert_eq!(one.cas(), expected);
    }
}

#[test]
fn a_member_leaves_when_the_replica_set_shrinks_to_exactly_min_isr() {
    let mut one = Fixture::leader_of_three();
    let replicas = vec![BrokerId(1), BrokerId(2)];
    one.reads_state(QueueState { replicas, ..state(1, Some(1), &[1, 2, 3]) }, 1);
    assert_eq!(brokers(&one.cas().unwrap().1.isr), [1, 2]);
}

#[test]
fn the_isr_changes_only_once_the_epoch_start_is_durable() {
    let mut two = new_leader();
    two.reads_state(QueueState { min_isr: 1, ..state(2, Some(2), &[2, 3]) }, 2);
    two.handle(Event::SessionExpired { incarnation: incarnation(3) });
    assert_eq!(two.cas(), None);
    two.durable_here();
    assert_eq!(brokers(&two.cas().unwrap().1.isr), [2]);
}

#[test]
fn the_outcome_of_another_cas_does_not_decide_the_pending_one() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.handle(Event::SessionExpired { incarnation: incarnation(3) });
    let (at, shrink) = one.cas().unwrap();
    for other in [(at, state(1, Some(1), &[1, 3])), (version(7), shrink.clone())] {
        one.cas_completes(&other, CasOutcome::Done { version: version(8) });
        assert_eq!(one.high_watermark(), Offset(1), "broker 3 may still be in the ISR");
    }
    assert!(one.machine().wants_ticks());
    one.cas_completes(&(at, shrink), CasOutcome::Refused);
    assert!(one.effects().contains(&Effect::ReadState), "only a read decides a refused CAS");
}

#[test]
fn one_failed_member_blocks_publishes_only_without_the_coordinator() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::SessionExpired { incarnation: incarnation(3) });
    assert!(!one.lacks_min_isr());
    one.handle(Event::Connected(false));
    assert!(one.lacks_min_isr());
}

fn subscription_after_restart(member: Member, last_epoch: Option<Epoch>, end: u64) -> Event {
    let (epoch, log_end) = (Epoch(1), Offset(end));
    let subscription = Subscription {
        queue: queue(),
        epoch,
        member,
        last_epoch,
        log_end,
        number: 1,
        rank: None,
        evidence: None,
    };
    Event::Subscribe { from: next_incarnation(member.broker.0), subscription }
}

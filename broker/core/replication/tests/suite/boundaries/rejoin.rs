//! The back-off of a follower that keeps leaving and rejoining the ISR (guarantees G10 and G18).

use std::time::Duration;

use bellwether_replication::Event;

use super::{accept_cas, past_lag_limit};
use crate::fixture::*;

fn proposed_isr(leader: &Fixture) -> Option<Vec<u32>> {
    leader.cas().map(|(_, proposal)| brokers(&proposal.isr))
}

/// Broker 3 lags until it has left the ISR, and then catches up.
fn three_falls_out(leader: &mut Fixture) {
    leader.appends(1);
    leader.durable_here();
    let end = leader.machine().log().end.0;
    leader.durable_at(2, end);
    leader.advance(past_lag_limit());
    assert_eq!(proposed_isr(leader), Some(vec![1, 2]));
    accept_cas(leader);
    leader.durable_at(3, end);
}

fn seconds_outside(leader: &mut Fixture) -> u64 {
    three_falls_out(leader);
    let left_at = leader.now();
    while proposed_isr(leader).is_none() {
        assert!(leader.wants_ticks());
        leader.advance(Duration::from_secs(1));
    }
    assert_eq!(proposed_isr(leader), Some(vec![1, 2, 3]));
    accept_cas(leader);
    (leader.now() - left_at).as_secs()
}

fn leader_with_three_waiting() -> Fixture {
    let mut one = Fixture::leader_of_three();
    seconds_outside(&mut one);
    three_falls_out(&mut one);
    assert_eq!(proposed_isr(&one), None);
    one
}

#[test]
fn wait_doubles_with_each_departure_and_is_forgotten_after_a_quiet_minute() {
    let mut one = Fixture::leader_of_three();
    for expected in [0, 2, 4, 8, 16, 16] {
        assert_eq!(seconds_outside(&mut one), expected);
    }
    assert!(!one.wants_ticks());
    one.advance(Duration::from_mins(1));
    assert_eq!(seconds_outside(&mut one), 0);
}

#[test]
fn waiting_follower_joins_at_once_when_min_isr_needs_it() {
    let mut one = leader_with_three_waiting();
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.handle(Event::ProcessDead { incarnation: incarnation(2) });
    assert_eq!(proposed_isr(&one), Some(vec![1, 3]));
}

#[test]
fn waiting_follower_joins_at_once_when_a_member_is_degraded() {
    let mut one = leader_with_three_waiting();
    one.set_slow(&[2]);
    assert_eq!(proposed_isr(&one), Some(vec![1, 2, 3]));
}

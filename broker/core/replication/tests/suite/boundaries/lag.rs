//! When a follower counts as lagging. A stuck member must leave the ISR for confirms to resume, and
//! a member that keeps pace must stay (guarantee G10).

use std::time::Duration;

use bellwether_protocol::ids::Epoch;
use bellwether_replication::Event;

use super::past_lag_limit;
use crate::fixture::*;

const STEP: Duration = Duration::from_millis(100);

/// Appends one record per `STEP`, past the lag limit. Broker 2 keeps up, and broker 3 reports
/// `report(log_end)`. Returns the ISR that the leader proposes, if any.
fn isr_under_load(report: fn(u64) -> u64) -> Option<Vec<u32>> {
    let mut one = Fixture::leader_of_three();
    for end in 2..30 {
        one.appends(1);
        one.durable_here();
        one.durable_at(2, end);
        one.durable_at(3, report(end));
        one.advance(STEP);
    }
    one.cas().map(|(_, proposal)| brokers(&proposal.isr))
}

#[test]
fn a_follower_that_trails_a_growing_log_by_one_record_stays_in_the_isr() {
    assert_eq!(isr_under_load(|end| end - 1), None);
}

#[test]
fn a_follower_that_stops_advancing_under_load_leaves_the_isr() {
    assert_eq!(isr_under_load(|end| (end - 1).min(3)), Some(vec![1, 2]));
}

#[test]
fn repeating_a_report_one_record_short_does_not_keep_a_follower_in_the_isr() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    for _ in 0..15 {
        one.durable_at(3, 1);
        one.advance(STEP);
    }
    assert_eq!(brokers(&one.cas().unwrap().1.isr), [1, 2]);
}

#[test]
fn the_lag_of_an_idle_follower_starts_when_it_disconnects() {
    let mut one = Fixture::leader_of_three();
    one.advance(past_lag_limit());
    one.handle(Event::InboundDown { peer: incarnation(3) });
    one.advance(STEP);
    assert_eq!(one.cas(), None);
    one.advance(past_lag_limit());
    assert_eq!(brokers(&one.cas().unwrap().1.isr), [1, 2]);
}

/// The lag limit is checked on ticks, which a replica receives only if it asks for them.
#[test]
fn the_leader_asks_for_ticks_exactly_while_a_member_is_behind_or_unsubscribed() {
    let mut one = Fixture::leader_of_three();
    assert!(!one.wants_ticks());
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    assert!(one.machine().has_lagging_follower());
    one.durable_at(3, 2);
    assert!(!one.wants_ticks());
    one.handle(Event::Unsubscribe { from: incarnation(3), epoch: Epoch(1) });
    assert!(one.machine().has_lagging_follower());
}

/// Such a leader is ticked only once a second, which would delay an ISR change or a refusal.
#[test]
fn a_leader_only_awaits_a_dead_follower_if_it_cannot_remove_it_and_has_nothing_to_commit() {
    let lose_follower = |leader: &mut Fixture| {
        leader.handle(Event::InboundDown { peer: incarnation(2) });
        assert!(!leader.machine().only_awaits_dead_followers(), "the follower may be alive");
        leader.handle(Event::ProcessDead { incarnation: incarnation(2) });
    };
    let mut of_three = Fixture::leader_of_three();
    lose_follower(&mut of_three);
    assert!(!of_three.machine().only_awaits_dead_followers());
    let mut of_two = Fixture::leader_with_isr(&[1, 2]);
    lose_follower(&mut of_two);
    assert!(of_two.machine().only_awaits_dead_followers());
    of_two.appends(1);
    assert!(!of_two.machine().only_awaits_dead_followers());
}

#[test]
fn a_leader_of_three_is_isolated_only_when_it_has_lost_every_other_member() {
    let is_isolated = |leader: &Fixture| leader.machine().is_cut_off(leader.now());
    let mut one = Fixture::leader_of_three();
    one.handle(Event::InboundDown { peer: incarnation(2) });
    assert!(!is_isolated(&one));
    one.handle(Event::InboundDown { peer: incarnation(3) });
    assert!(is_isolated(&one));
    assert!(!is_isolated(&Fixture::fresh_leader_with_isr(&[1])));
}

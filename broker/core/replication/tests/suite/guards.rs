//! Guards that trigger only after another rule is broken, or too rarely for the simulator to cover.

use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_replication::{Event, Guard};

use crate::fixture::*;

#[test]
fn a_state_older_than_the_last_one_read_is_ignored() {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.reads_state(state(2, Some(2), &[2, 3]), 5);
    three.reads_state(state(2, Some(2), &[1, 2, 3]), 4);
    assert_eq!(three.follows(), Some((incarnation(2), Epoch(2))));
    assert_eq!(three.guard_count(Guard::OlderStateIgnored), 1);
}

#[test]
fn a_follower_that_claims_more_than_the_log_has_makes_the_leader_stop() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_at(2, 7);
    assert!(one.stopped().expect("the leader stops with a reason").contains("durable up to 7"));
    assert_eq!(one.guard_count(Guard::ReportBeyondLogStops), 1);
}

/// An unsubscribed follower may have fenced this epoch, so its report must not count (G2).
#[test]
fn a_report_from_an_unsubscribed_follower_is_ignored() {
    let mut one = Fixture::leader_of_three();
    one.appends(5);
    one.durable_here();
    one.handle(Event::Unsubscribe { from: incarnation(2), epoch: Epoch(1) });
    one.durable_at(2, 6);
    one.durable_at(3, 6);
    assert_eq!(one.high_watermark(), Offset(1));
    assert_eq!(one.guard_count(Guard::UnsubscribedReportIgnored), 1);
}

#[test]
fn a_replica_named_leader_outside_the_isr_stops() {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.reads_state(state(2, Some(3), &[1, 2]), 1);
    assert!(three.stopped().expect("the replica stops with a reason").contains("not in the ISR"));
    assert_eq!(three.guard_count(Guard::LeaderOutsideIsrStops), 1);
}

/// The follower has just resubscribed, so its earlier reports no longer describe its log (G1).
#[test]
fn leadership_is_not_handed_to_a_follower_that_has_not_reported() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::InboundDown { peer: incarnation(3) });
    one.follower_joins(2, Some(1), 1);
    one.take_effects();
    one.handle(Event::HandOver);
    assert_eq!(one.cas(), None);
    assert!(one.guard_count(Guard::SuccessorRequiresFullLog) > 0);
    one.durable_at(2, 1);
    assert_eq!(one.cas().expect("the leader hands over").1.leader, Some(incarnation(2)));
}

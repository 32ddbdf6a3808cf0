//! Liveness: what a replica must send, request or wait for so that no replica is stuck forever
//! (guarantee G10).

use std::time::Duration;

use bellwether_protocol::ids::Epoch;
use bellwether_replication::{CasOutcome, Effect, Event};

use crate::fixture::*;

/// Broker 2 considers its leader dead and has sent its election CAS.
fn candidate() -> (Fixture, Cas) {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let campaign = two.cas().expect("the replica campaigns");
    (two, campaign)
}

/// The leader was alive after all. If the candidate stayed unsubscribed, it would receive no
/// confirmed messages until the next leader change.
#[test]
fn a_candidate_that_has_lost_follows_its_old_leader_again() {
    let (mut two, campaign) = candidate();
    two.cas_completes(&campaign, CasOutcome::Refused);
    two.handle(Event::OutboundUp { peer: incarnation(1) });
    two.reads_state(state(1, Some(1), &[1, 2, 3]), 1);
    assert_eq!(two.follows(), Some((incarnation(1), Epoch(1))));
}

/// A CAS from an expired session can no longer be applied.
#[test]
fn a_candidate_whose_session_ended_follows_its_old_leader_after_rereading_the_state() {
    let (mut two, campaign) = candidate();
    two.cas_completes(&campaign, CasOutcome::Undecided);
    two.handle(Event::Incarnation(None));
    two.handle(Event::Incarnation(Some(next_incarnation(2))));
    two.handle(Event::OutboundUp { peer: incarnation(1) });
    assert_eq!(two.follows(), None, "broker 2 has not read the state yet");
    two.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    assert_eq!(two.follows(), Some((incarnation(1), Epoch(1))));
}

/// The follower could not be elected, and would only stop reporting to a live leader. During a
/// coordinator outage that would stop all confirms.
#[test]
fn a_follower_without_the_coordinator_keeps_following_a_suspected_leader() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::Connected(false));
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.advance(Duration::from_secs(1));
    assert_eq!((two.cas(), two.follows()), (None, Some((incarnation(1), Epoch(1)))));
    two.handle(Event::Connected(true));
    two.advance(Duration::from_millis(100));
    assert!(two.cas().is_some());
}

/// The leader's broker restarted before anyone noticed that it was gone.
#[test]
fn a_follower_rereads_the_state_when_its_leader_has_a_new_incarnation() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::OutboundUp { peer: next_incarnation(1) });
    assert!(two.effects().contains(&Effect::ReadState));
}

/// Otherwise the subscriber would wait for an answer forever.
#[test]
fn a_subscription_to_a_non_leader_is_refused() {
    let mut two = Fixture::follower_of_three(2);
    two.follower_joins(3, Some(1), 1);
    let (epoch, seen) = (Epoch(1), Epoch(1));
    assert!(two.effects().contains(&Effect::SendNotLeading { to: incarnation(3), epoch, seen }));
}

/// Broker 3 reads the new state first, and subscribes only once.
#[test]
fn an_early_subscription_is_answered_once_the_replica_leads() {
    let mut two = Fixture::follower_of_three(2);
    two.follower_joins_epoch(3, Epoch(2), Some(1), 1);
    two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
    two.durable_here();
    let streams =
        |effect: &Effect| matches!(effect, Effect::Stream { to, .. } if *to == incarnation(3));
    assert!(two.effects().iter().any(streams));
}

/// The follower is subscribed in the current epoch, and would otherwise receive nothing more.
#[test]
fn an_unsubscribe_from_an_older_epoch_is_ignored() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::Unsubscribe { from: incarnation(2), epoch: Epoch(0) });
    assert_eq!(one.lease_members(), Some(vec![incarnation(2), incarnation(3)]));
}

/// Only unsettled messages remain of the missing range, so the follower cannot catch up from the
/// log.
#[test]
fn a_follower_that_ends_below_the_log_start_is_told_to_fetch_a_snapshot() {
    let mut one = Fixture::leader_of_three();
    one.appends(4);
    one.durable_here();
    one.durable_at(2, 5);
    one.durable_at(3, 5);
    one.log_starts(3);
    one.take_effects();
    one.follower_joins(2, Some(1), 1);
    let needs = Effect::SendSnapshotNeeded { to: incarnation(2), epoch: Epoch(1) };
    assert!(one.effects().contains(&needs));
    assert!(!one.effects().iter().any(|effect| matches!(effect, Effect::Stream { .. })));
}

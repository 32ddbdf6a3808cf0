//! Corrupt logs: the replica is discarded and rebuilt as a new member, unless it is the last one.

use std::time::Duration;

use bellwether_protocol::ids::{Epoch, Offset, StoreId};
use bellwether_replication::{CasOutcome, Effect, Event};
use uuid::Uuid;

use crate::fixture::*;

fn log_is_lost(store: u128) -> Event {
    let store = StoreId(Uuid::from_u128(store));
    Event::LogLost { store, why: "a record is corrupt".to_owned() }
}

/// Under its old member id, the replica would be relied on for data that it no longer has.
#[test]
fn a_follower_with_a_corrupt_log_is_rebuilt_as_a_new_member() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(log_is_lost(22));
    let leaves = Effect::Unsubscribe { leader: incarnation(1), epoch: Epoch(1) };
    assert_eq!(two.effects()[0], leaves);
    assert!(two.effects().contains(&Effect::RebuildStarted));
    two.take_effects();
    two.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    let fetch = Effect::FetchSnapshot { leader: incarnation(1), epoch: Epoch(1) };
    assert_eq!((two.effects(), two.subscription()), (&[fetch.clone()][..], None));
    two.handle(Event::SnapshotFailed { epoch: Epoch(1) });
    two.take_effects();
    two.advance(Duration::from_millis(500));
    assert!(
        two.effects().contains(&fetch) && two.subscription().is_none(),
        "the follower retries the fetch and does not subscribe"
    );
    let epochs = vec![(Epoch(1), Offset(0))];
    two.handle(Event::SnapshotInstalled { at: Offset(1), epochs });
    let subscription = two.subscription().expect("the follower subscribes for the rest of the log");
    assert_eq!((subscription.member.store.0.as_u128(), subscription.log_end), (22, Offset(1)));
}

#[test]
fn a_replica_that_lost_its_log_does_not_campaign_while_its_old_member_is_in_the_isr() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(log_is_lost(22));
    two.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    two.handle(Event::SessionExpired { incarnation: incarnation(1) });
    two.advance(Duration::from_secs(1));
    assert_eq!((two.cas(), two.leads()), (None, None));
}

/// No other replica may campaign while the state names this leader.
#[test]
fn a_leader_with_a_corrupt_log_resigns_before_it_is_rebuilt() {
    let mut one = Fixture::leader_of_three();
    one.handle(log_is_lost(11));
    assert_eq!(one.leads(), None);
    let resigns = one.cas().expect("the leader resigns");
    assert_eq!((resigns.1.leader, resigns.1.epoch), (None, Epoch(1)));
    one.cas_completes(&resigns, CasOutcome::Undecided);
    one.advance(Duration::from_millis(500));
    assert!(!one.effects().contains(&Effect::RebuildStarted) && one.stopped().is_some());
    one.reads_state(state(1, None, &[1, 2, 3]), 1);
    assert!(one.effects().contains(&Effect::RebuildStarted) && one.stopped().is_none());
    one.take_effects();
    one.advance(Duration::from_millis(500));
    assert_eq!(one.cas(), None, "the rebuilt replica is not in the ISR");
    one.reads_state(state(2, Some(2), &[1, 2, 3]), 2);
    let fetch = Effect::FetchSnapshot { leader: incarnation(2), epoch: Epoch(2) };
    assert!(one.effects().contains(&fetch));
}

/// The leader's machine is permanently lost, but nobody knows yet. The only other replica must not
/// discard its corrupt log, because there is no leader to rebuild it from (G1, G10).
#[test]
fn a_follower_with_a_silent_leader_keeps_its_corrupt_log_and_leads_with_it() {
    let mut two = Fixture::follower(2, &[1, 2]);
    two.handle(Event::LogCorrupt);
    assert!(two.is_last_replica(), "the leader has not answered since the corruption was found");
    two.handle(Event::OutboundDown { peer: incarnation(1) });
    two.advance(Duration::from_secs(1));
    assert!(two.is_last_replica());
    two.handle(Event::SessionExpired { incarnation: incarnation(1) });
    two.advance(Duration::from_millis(100));
    let campaign = two.cas().expect("the replica campaigns");
    assert_eq!(campaign.1.leader, Some(incarnation(2)));
    two.cas_completes(&campaign, CasOutcome::Done { version: version(1) });
    assert_eq!(two.leads(), Some(Epoch(2)));
    assert!(two.is_last_replica());
}

#[test]
fn a_follower_may_discard_a_corrupt_log_once_its_leader_answers() {
    let mut two = Fixture::follower(2, &[1, 2]);
    two.handle(Event::LogCorrupt);
    two.epoch_ends(1, 1, Some(1), 1);
    assert!(!two.is_last_replica());
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    assert!(two.is_last_replica(), "the leader has died since it answered");

    let mut two = Fixture::just_started();
    two.handle(Event::LogCorrupt);
    assert!(two.is_last_replica(), "the replica has not read the ISR yet");
}

/// Leader and follower find corruption within one round trip. They must not both discard their
/// logs, each relying on the other (G1).
#[test]
fn one_of_two_simultaneously_corrupt_replicas_is_kept() {
    let corrupt = || {
        let mut two = Fixture::follower(2, &[1, 2]);
        two.handle(Event::LogCorrupt);
        let asked = two.subscription().expect("the follower subscribes again");
        (two, Event::Subscribe { from: incarnation(2), subscription: asked })
    };
    // The leader finds its corruption first, and still counts on the follower.
    let (mut two, asks) = corrupt();
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.handle(Event::LogCorrupt);
    assert!(!one.is_last_replica());
    one.handle(log_is_lost(11));
    one.handle(asks);
    let (epoch, seen) = (Epoch(1), Epoch(1));
    assert!(one.effects().contains(&Effect::SendNotLeading { to: incarnation(2), epoch, seen }));
    two.handle(Event::NotLeading { from: incarnation(1), epoch, seen });
    assert!(two.is_last_replica());

    // The follower finds its corruption first, so the leader knows of no successor.
    let (mut two, asks) = corrupt();
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.handle(asks);
    two.epoch_ends(1, 1, Some(1), 1);
    assert!(!two.is_last_replica());
    let reports = |effect: &Effect| matches!(effect, Effect::ReportDurable { .. });
    assert!(
        !two.effects().iter().any(reports),
        "a report would make the leader rely on the corrupt log"
    );
    assert_eq!(two.guard_count(bellwether_replication::Guard::CorruptLogNotReportedDurable), 1);
    one.handle(Event::LogCorrupt);
    assert!(one.is_last_replica());
}

/// A bit flip in one message of the last replica must not cost all the other messages. The broker
/// therefore checks for the last replica first, and keeps what is readable.
#[test]
fn a_leader_is_the_last_replica_unless_an_isr_member_follows_it() {
    let mut one = Fixture::leader_of_three();
    assert!(!one.is_last_replica());
    one.handle(Event::InboundDown { peer: incarnation(2) });
    assert!(!one.is_last_replica(), "broker 3 still follows");
    one.handle(Event::InboundDown { peer: incarnation(3) });
    assert!(one.is_last_replica());
    // Without the coordinator, no successor could be elected.
    one.follower_joins(2, Some(1), 1);
    assert!(one.is_last_replica(), "broker 2 has not reported, and its log may be corrupt too");
    one.durable_at(2, 1);
    assert!(!one.is_last_replica());
    one.handle(Event::Connected(false));
    assert!(one.is_last_replica());
    one.handle(Event::Connected(true));
    assert!(!one.is_last_replica());
}

/// The follower catches up just after the leader has proposed an ISR without it. If the leader
/// discarded its log and the proposal were applied, no ISR member could lead (G10).
#[test]
fn a_follower_that_is_leaving_the_isr_is_not_an_eligible_successor() {
    let mut one = Fixture::leader_of_three();
    one.appends(5);
    one.durable_here();
    one.durable_at(2, 6);
    one.advance(Duration::from_secs(10));
    let shrinks = one.cas().expect("broker 3 lags");
    assert_eq!(shrinks.1.isr, [member(1), member(2)]);
    assert!(!one.is_last_replica(), "broker 2 stays in the ISR");
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.durable_at(3, 6);
    assert!(one.is_last_replica(), "broker 3 may already be out of the ISR");
}

/// A lagging ISR member has every confirmed message, so it can take over. A replica outside the ISR
/// would first need the corrupt records.
#[test]
fn a_lagging_follower_is_an_eligible_successor_only_if_it_is_in_the_isr() {
    let mut one = Fixture::leader_of_three();
    one.appends(5);
    one.durable_here();
    assert!(!one.is_last_replica(), "the followers lag but are in the ISR");
    one.handle(log_is_lost(11));
    let resigns = one.cas().expect("the leader resigns");
    assert_eq!((resigns.1.leader, resigns.1.isr.len()), (None, 3));
    assert_eq!(
        one.high_watermark(),
        Offset(1),
        "records that only the leader had are not confirmed"
    );

    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.follower_joins(3, None, 0);
    assert!(!one.is_last_replica(), "broker 2 is in the ISR");
    one.handle(Event::InboundDown { peer: incarnation(2) });
    assert!(one.is_last_replica(), "broker 3 is not in the ISR");
}

/// The other ISR member lacks the corrupt batch and cannot catch up without it. If the leader
/// waited for it to catch up, confirms would stop for good (G10).
#[test]
fn a_returning_member_that_lacks_the_corrupt_batch_is_an_eligible_successor() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.appends(5);
    one.durable_here();
    one.advance(Duration::from_secs(10));
    one.handle(Event::LogCorrupt);
    assert!(one.is_last_replica());
    one.follower_joins(2, Some(1), 1);
    one.durable_at(2, 1);
    assert!(one.is_last_replica(), "broker 2 lags, and its disk may have failed");
    one.handle(Event::StreamBlocked { to: incarnation(2), at: Offset(3) });
    assert!(one.is_last_replica(), "broker 2 has not synced what it was sent");
    one.durable_at(2, 3);
    assert!(!one.is_last_replica(), "broker 2 has every confirmed record and can get no more");
}

#[test]
fn the_only_isr_member_is_the_last_replica_even_when_it_does_not_lead() {
    let mut two = Fixture::follower_of_three(2);
    assert!(!two.is_last_replica());
    let alone = |version| {
        let state =
            bellwether_coordinator::records::QueueState { min_isr: 1, ..state(1, None, &[2]) };
        (state, version)
    };
    let (state, version) = alone(1);
    two.reads_state(state, version);
    assert!(two.is_last_replica());
    two.handle(log_is_lost(22));
    assert!(!two.is_last_replica(), "a discarded log is no longer a replica");
}

/// A candidate finds corruption while its election is undecided, and wins after its rebuild has
/// started.
#[test]
fn a_replica_elected_after_losing_its_log_resigns() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.advance(Duration::from_millis(100));
    let campaign = two.cas().expect("the replica campaigns");
    two.cas_completes(&campaign, CasOutcome::Undecided);
    two.handle(log_is_lost(22));
    assert!(
        two.effects().contains(&Effect::RebuildStarted),
        "the last state read names another leader"
    );
    two.take_effects();
    two.reads_state(campaign.1.clone(), 1);
    assert_eq!(two.guard_count(bellwether_replication::Guard::LeaderWithDiscardedLogResigns), 1);
    assert_eq!((two.leads(), two.cas()), (None, None), "the old leader may still be delivering");
    two.advance(Duration::from_millis(400));
    let resigns = two.cas().expect("no other replica may campaign until broker 2 resigns");
    assert_eq!((resigns.1.leader, resigns.1.epoch), (None, Epoch(2)));
    two.reads_state(state(2, None, &[2, 3]), 2);
    assert!(two.stopped().is_none());
}

#[test]
fn a_log_lost_without_a_session_is_rebuilt_in_the_next_one() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::Incarnation(None));
    two.handle(log_is_lost(22));
    two.take_effects();
    two.handle(Event::Incarnation(Some(next_incarnation(2))));
    two.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    let fetch = Effect::FetchSnapshot { leader: incarnation(1), epoch: Epoch(1) };
    assert!(two.effects().contains(&fetch));
}

/// A failed disk is never used again.
#[test]
fn a_replica_on_a_failed_store_is_not_rebuilt() {
    let mut one = Fixture::leader_of_three();
    one.handle(log_is_lost(11));
    one.handle(Event::StoreFailed { why: "fdatasync failed".to_owned() });
    one.reads_state(state(1, None, &[1, 2, 3]), 1);
    assert!(one.stopped().is_some() && !one.effects().contains(&Effect::RebuildStarted));
}

/// The leader's answer to the old member arrives after the snapshot. Applied to the new log, it
/// would ask for a truncation below the high watermark.
#[test]
fn an_answer_to_an_older_subscription_is_ignored() {
    let mut two = Fixture::follower_of_three(2);
    two.reads_state(state(2, Some(3), &[1, 2, 3]), 1);
    let asked = two.subscription().expect("the follower subscribes");
    two.handle(log_is_lost(22));
    two.reads_state(state(2, Some(3), &[1, 2, 3]), 1);
    let epochs = vec![(Epoch(1), Offset(0)), (Epoch(2), Offset(1))];
    two.handle(Event::SnapshotInstalled { at: Offset(90), epochs });
    two.handle(Event::EpochEnd {
        from: incarnation(3),
        epoch: Epoch(2),
        last_epoch: Some(Epoch(1)),
        end: Offset(1),
        number: asked.number,
    });
    assert!(two.stopped().is_none());
    two.epoch_ends(3, 2, Some(2), 95);
    assert!(two.stopped().is_none() && two.follows().is_some());
}

/// The old and the rebuilt member share one incarnation. If only the old one were marked as
/// disconnected, the rebuilt one would seem to follow forever (G10).
#[test]
fn a_disconnect_applies_to_the_rebuilt_member() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    let mut two = Fixture::follower(2, &[1, 2]);
    two.handle(log_is_lost(22));
    two.reads_state(state(1, Some(1), &[1, 2]), 0);
    two.handle(Event::SnapshotInstalled { at: Offset(1), epochs: vec![(Epoch(1), Offset(0))] });
    let subscription = two.subscription().expect("the replica subscribes as a new member");
    one.handle(Event::Subscribe { from: incarnation(2), subscription });
    one.durable_at(2, 1);
    let swaps = one.cas().expect("the leader swaps the new member for the old one");
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.cas_completes(&swaps, CasOutcome::Done { version: version(1) });
    assert!(one.is_last_replica());
}

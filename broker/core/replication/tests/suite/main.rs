//! The rules for elections, confirms, following and ISR changes. Each rule is tested with a
//! scenario that would break a guarantee without it.

mod boundaries;
mod cluster;
mod corruption;
mod elections;
mod fixture;
mod guards;
mod joining;
mod liveness;
mod loss;
mod moves;
mod partitions;
mod planned_stops;
mod rack_floor;
mod safety;
mod slow_members;
mod slowness;
mod small_recoveries;
mod stall_watch;
mod stalls;
mod streams;
mod traces;
mod unclean_election;
mod verification;

use std::time::Duration;

use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_replication::{CasOutcome, Effect, Event, Guard};
use fixture::*;

#[test]
fn a_confirm_waits_for_every_in_sync_member() {
    let mut one = Fixture::leader_of_three();
    one.appends(5);
    one.durable_here();
    one.durable_at(2, 6);
    assert_eq!(one.high_watermark(), Offset(1), "broker 3 has not reported");
    one.durable_at(3, 6);
    assert_eq!(one.high_watermark(), Offset(6));
}

#[test]
fn a_report_from_an_older_epoch_is_ignored() {
    let mut one = Fixture::leader_of_three();
    one.appends(5);
    one.durable_here();
    one.durable_at(2, 6);
    one.handle(Event::Durable { from: incarnation(3), epoch: Epoch(0), end: Offset(6) });
    assert_eq!(one.high_watermark(), Offset(1));
}

#[test]
fn while_a_shrink_is_undecided_a_confirm_needs_both_sets() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.advance(Duration::from_millis(1500));
    let shrink = one.cas().expect("broker 3 lags, so the leader proposes a smaller ISR");
    assert_eq!(brokers(&shrink.1.isr), [1, 2]);
    one.cas_completes(&shrink, CasOutcome::Undecided);
    assert_eq!(one.high_watermark(), Offset(1), "the larger ISR may still be in force");
    one.advance(Duration::from_millis(100));
    assert_eq!(one.cas().as_ref(), Some(&shrink), "the very same CAS is sent again");
    one.cas_completes(&shrink, CasOutcome::Done { version: version(1) });
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn a_synced_read_of_the_old_version_decides_nothing() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.advance(Duration::from_millis(1500));
    let shrink = one.cas().expect("the leader shrinks");
    one.cas_completes(&shrink, CasOutcome::Undecided);
    one.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    assert_eq!(one.high_watermark(), Offset(1), "the request may still be queued");
    one.reads_state(state(1, Some(1), &[1, 2]), 1);
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn a_cas_whose_answer_was_lost_is_found_by_reading() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let campaign = two.cas().expect("the replica campaigns");
    two.cas_completes(&campaign, CasOutcome::Undecided);
    two.advance(Duration::from_millis(50));
    let again = two.cas().expect("the same CAS is sent again");
    assert_eq!(again, campaign);
    two.cas_completes(&again, CasOutcome::Refused);
    assert_eq!(
        two.leads(),
        None,
        "the CAS may have lost to its own first attempt or to another: only a read can tell"
    );
    two.reads_state(campaign.1.clone(), 1);
    assert_eq!(two.leads(), Some(Epoch(2)));
}

#[test]
fn the_isr_never_shrinks_below_min_isr_and_publishes_are_refused_instead() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.advance(Duration::from_millis(1500));
    let shrink = one.cas().expect("the leader shrinks");
    one.cas_completes(&shrink, CasOutcome::Done { version: version(1) });
    assert!(!one.lacks_min_isr());
    one.appends(1);
    one.advance(Duration::from_millis(1500));
    assert_eq!(one.cas(), None, "two members are needed");
    assert!(one.lacks_min_isr());
}

/// A confirmed message would depend on a single disk (G1).
#[test]
fn with_fewer_members_than_min_isr_nothing_is_committed_until_another_one_joins() {
    let mut one = Fixture::fresh_leader_with_isr(&[1]);
    one.durable_here();
    assert!(one.guard_count(Guard::CommitRequiresMinIsr) > 0);
    assert_eq!((one.high_watermark(), one.serves()), (Offset(0), None));
    one.follower_joins(2, None, 0);
    one.durable_at(2, 1);
    let grow = one.cas().expect("the leader proposes adding broker 2");
    assert_eq!(brokers(&grow.1.isr), [1, 2]);
    assert_eq!(one.high_watermark(), Offset(0), "nothing commits before the CAS is decided");
    one.cas_completes(&grow, CasOutcome::Done { version: version(1) });
    assert_eq!((one.high_watermark(), one.serves()), (Offset(1), Some(Epoch(1))));
}

/// Clients can declare, attach and delete, and no message depends on a single disk (G1).
#[test]
fn a_new_queue_with_too_few_replicas_serves_but_commits_only_its_first_epoch_start() {
    for (epoch, expected) in [(1, (Offset(1), Some(Epoch(1)))), (2, (Offset(0), None))] {
        let mut short = state(epoch, Some(1), &[1]);
        short.replicas.truncate(1);
        let mut one = Fixture::just_started();
        one.reads_state(short, 0);
        for _ in 0..2 {
            one.appends(3);
            one.durable_here();
            assert_eq!((one.high_watermark(), one.serves()), expected);
            assert!(one.lacks_min_isr());
        }
    }
}

#[test]
fn losing_a_member_without_the_coordinator_refuses_publishes() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::Connected(false));
    assert!(!one.lacks_min_isr(), "a fully replicated queue keeps serving without the coordinator");
    one.appends(1);
    one.advance(Duration::from_millis(1500));
    assert_eq!(one.cas(), None);
    assert!(one.lacks_min_isr());
}

#[test]
fn a_new_leader_delivers_only_after_its_lease_grant_has_expired() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let campaigned_at = two.now();
    let campaign = two.cas().expect("the replica campaigns");
    two.cas_completes(&campaign, CasOutcome::Done { version: version(1) });
    two.replicate_epoch_start(Epoch(2), &[3]);
    assert_eq!(two.deliver_from(), Some(campaigned_at + Duration::from_millis(300)));
}

/// Broker 2 decides to campaign, but its shard is delayed before it unsubscribes, and its
/// connection keeps granting the lease. Counted from the decision, the wait would end while the old
/// leader still delivers under those grants (G3).
#[test]
fn a_new_leader_waits_from_its_brokers_last_lease_grant() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let campaign = two.cas().expect("the replica campaigns");
    two.advance_without_ticks(Duration::from_millis(200));
    let granted = two.now();
    two.granted_lease_at(granted);
    two.cas_completes(&campaign, CasOutcome::Done { version: version(1) });
    two.replicate_epoch_start(Epoch(2), &[3]);
    assert_eq!(two.deliver_from(), Some(granted + Duration::from_millis(300)));
}

/// A grant from before broker 2 began to follow says nothing about the old leader's predecessor,
/// which may deliver until T after that leader's election (G3).
#[test]
fn the_wait_counts_from_an_earlier_last_grant_but_not_from_before_the_epoch() {
    let ms = Duration::from_millis;
    for (granted_ago, expected_ago) in [(40, 40), (150, 100)] {
        let mut two = Fixture::follower_of_three(2);
        two.advance_without_ticks(ms(100));
        two.handle(Event::ProcessDead { incarnation: incarnation(1) });
        two.positions_agree(&[3]);
        let campaign = two.cas().expect("the replica campaigns");
        let campaigned_at = two.now();
        two.granted_lease_at(campaigned_at - ms(granted_ago));
        two.cas_completes(&campaign, CasOutcome::Done { version: version(1) });
        two.replicate_epoch_start(Epoch(2), &[3]);
        assert_eq!(two.deliver_from(), Some(campaigned_at + ms(300 - expected_ago)));
    }
}

#[test]
fn a_leader_serves_only_when_its_epoch_start_is_committed() {
    let mut one = Fixture::fresh_leader();
    one.durable_here();
    assert_eq!(one.serves(), None);
    one.follower_joins(2, None, 0);
    one.follower_joins(3, None, 0);
    one.durable_at(2, 1);
    assert_eq!(one.serves(), None);
    one.durable_at(3, 1);
    assert_eq!(one.serves(), Some(Epoch(1)));
}

#[test]
fn no_follower_is_answered_before_the_epoch_start_is_synced() {
    let mut one = Fixture::fresh_leader();
    one.follower_joins(2, None, 0);
    assert!(
        !one.effects()
            .iter()
            .any(|e| matches!(e, Effect::SendEpochEnd { .. } | Effect::Stream { .. }))
    );
    one.durable_here();
    assert!(one.effects().iter().any(|e| matches!(e, Effect::Stream { .. })));
}

#[test]
fn a_leader_that_sees_a_higher_epoch_stops_at_once() {
    let mut one = Fixture::leader_of_three();
    one.follower_joins_epoch(2, Epoch(2), Some(1), 1);
    assert_eq!(one.leads(), None);
    assert!(one.effects().iter().any(|e| matches!(e, Effect::StopLeading { .. })));
    one.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    assert_eq!(one.leads(), None, "an epoch that was stopped is never led again");
    assert_eq!(one.guard_count(Guard::HigherEpochStopsLeader), 1);
}

#[test]
fn an_expired_session_ends_every_leadership() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::Incarnation(None));
    assert_eq!(one.leads(), None);
    one.handle(Event::Incarnation(Some(next_incarnation(1))));
    one.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    assert_eq!(one.leads(), None, "the state names the expired incarnation");
    one.advance(Duration::from_millis(200));
    let campaign = one.cas().expect("broker 1 campaigns, because its previous incarnation is gone");
    assert_eq!(campaign.1.leader, Some(next_incarnation(1)));
}

#[test]
fn a_follower_truncates_to_where_the_leaders_epoch_ends() {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.restart_with_log(&[(1, 0)], 8, 2);
    three.reads_state(state(2, Some(2), &[2, 3]), 1);
    three.epoch_ends(2, 2, Some(1), 5);
    assert!(three.effects().contains(&Effect::Truncate { to: Offset(5) }));
    let asked = three.subscription().expect("the follower subscribes again");
    assert_eq!((asked.last_epoch, asked.log_end), (Some(Epoch(1)), Offset(5)));
}

#[test]
fn epochs_that_the_leader_never_had_are_truncated_entirely() {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.restart_with_log(&[(1, 0), (2, 4), (3, 6)], 8, 2);
    three.reads_state(state(4, Some(2), &[2, 3]), 5);
    three.epoch_ends(2, 4, Some(1), 7);
    assert!(three.effects().contains(&Effect::Truncate { to: Offset(4) }));
}

#[test]
fn a_log_is_never_truncated_below_the_high_watermark() {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.restart_with_log(&[(1, 0)], 8, 6);
    three.reads_state(state(2, Some(2), &[2, 3]), 1);
    three.epoch_ends(2, 2, Some(1), 5);
    assert!(three.stopped().is_some());
    assert!(!three.effects().iter().any(|e| matches!(e, Effect::Truncate { .. })));
    assert_eq!(three.guard_count(Guard::CommittedNeverTruncated), 1);
}

#[test]
fn nothing_is_reported_before_the_logs_agree() {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.restart_with_log(&[(1, 0)], 8, 2);
    three.reads_state(state(2, Some(2), &[2, 3]), 1);
    three.handle(Event::LocalDurable { end: Offset(8) });
    assert!(!three.effects().iter().any(|e| matches!(e, Effect::ReportDurable { .. })));
}

#[test]
fn a_coordinator_restored_to_an_older_state_stops_the_queue() {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.restart_with_log(&[(1, 0), (5, 4)], 8, 2);
    three.reads_state(state(3, Some(2), &[2, 3]), 9);
    assert!(three.stopped().expect("the replica stops with a reason").contains("restored"));
    assert_eq!(three.guard_count(Guard::EpochRegressionStopsReplica), 1);
}

/// A lagging coordinator server may show a restarted broker a state older than its log. That must
/// not be mistaken for a restored ensemble, which stops the replica for good.
#[test]
fn an_older_state_from_an_unsynced_read_stops_nothing() {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.restart_with_log(&[(1, 0), (5, 4)], 8, 2);
    three.handle(Event::State {
        state: state(3, Some(2), &[2, 3]),
        version: version(9),
        synced: false,
    });
    assert_eq!(three.stopped(), None);
    three.reads_state(state(5, Some(1), &[1, 2, 3]), 12);
    assert_eq!(three.follows(), Some((incarnation(1), Epoch(5))));
}

#[test]
fn a_returning_replica_joins_only_past_the_epoch_start_and_the_high_watermark() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.appends(4);
    one.durable_here();
    one.durable_at(2, 5);
    assert_eq!(one.high_watermark(), Offset(5));
    one.follower_joins(3, None, 0);
    one.durable_at(3, 4);
    assert_eq!(one.cas(), None);
    one.durable_at(3, 5);
    let expand = one.cas().expect("broker 3 has caught up");
    assert_eq!(brokers(&expand.1.isr), [1, 2, 3]);
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 6);
    assert_eq!(
        one.high_watermark(),
        Offset(5),
        "confirms wait for broker 3 as soon as the CAS is sent"
    );
    one.durable_at(3, 6);
    assert_eq!(one.high_watermark(), Offset(6));
}

#[test]
fn a_leader_does_not_count_its_own_pause_as_follower_lag() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.advance_without_ticks(Duration::from_secs(5));
    one.handle(Event::Paused);
    one.handle(Event::Tick);
    assert_eq!(one.cas(), None);
}

#[test]
fn a_draining_leader_hands_over_to_a_member_that_holds_everything() {
    let mut one = Fixture::leader_of_three();
    one.appends(2);
    one.handle(Event::HandOver);
    assert_eq!(one.leads(), None, "the leader accepts no more publishes");
    assert_eq!(one.cas(), None, "not everything is committed");
    one.durable_here();
    one.durable_at(2, 3);
    one.durable_at(3, 3);
    let hand_over = one.cas().expect("all is committed");
    assert_eq!(hand_over.1.leader, Some(incarnation(2)));
    assert_eq!(hand_over.1.epoch, Epoch(2));
    assert_eq!(brokers(&hand_over.1.isr), [1, 2, 3]);
    assert_eq!(one.lease_members(), None, "the leader must stop delivering");
}

/// The leader starts draining while its proposal to add broker 3 is undecided. Counting only broker
/// 2's report would confirm a message that broker 3 lacks, although it is in the ISR and may lead
/// next (G1).
#[test]
fn a_draining_leader_waits_for_a_member_that_joined_meanwhile() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.follower_joins(3, None, 0);
    one.durable_at(3, 1);
    let expand = one.cas().expect("broker 3 has caught up");
    one.appends(1);
    one.durable_here();
    one.handle(Event::HandOver);
    one.cas_completes(&expand, CasOutcome::Done { version: version(1) });
    one.durable_at(2, 2);
    assert_eq!(one.high_watermark(), Offset(1), "broker 3 has not reported");
    one.durable_at(3, 2);
    assert_eq!(one.high_watermark(), Offset(2));
}

/// The coordinator lists broker 3 as in sync, so it may lead next (G1).
#[test]
fn a_draining_leader_waits_for_a_member_that_joined_and_disconnected_meanwhile() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.follower_joins(3, None, 0);
    one.durable_at(3, 1);
    let expand = one.cas().expect("broker 3 has caught up");
    one.appends(1);
    one.durable_here();
    one.handle(Event::HandOver);
    one.handle(Event::Unsubscribe { from: incarnation(3), epoch: Epoch(1) });
    one.cas_completes(&expand, CasOutcome::Done { version: version(1) });
    one.durable_at(2, 2);
    assert_eq!(one.high_watermark(), Offset(1), "broker 3 lacks the message");
}

#[test]
fn delivery_needs_a_lease_grant_from_every_member_including_a_joining_one() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    assert_eq!(one.lease_members(), Some(vec![incarnation(2)]));
    one.follower_joins(3, None, 0);
    one.durable_at(3, 1);
    assert!(one.cas().is_some());
    assert_eq!(one.lease_members(), Some(vec![incarnation(2), incarnation(3)]));
    one.handle(Event::Unsubscribe { from: incarnation(2), epoch: Epoch(1) });
    assert_eq!(one.lease_members(), None);
}

#[test]
fn a_restarted_broker_neither_follows_nor_campaigns_before_a_synced_read() {
    let mut two = Fixture::follower(2, &[1, 2, 3]);
    two.restart_with_log(&[(1, 0)], 4, 2);
    two.handle(Event::State {
        state: state(1, None, &[1, 2, 3]),
        version: version(3),
        synced: false,
    });
    two.advance(Duration::from_secs(1));
    assert_eq!(two.cas(), None);
    assert_eq!(two.follows(), None);
    two.reads_state(state(2, Some(1), &[1, 2, 3]), 4);
    assert_eq!(two.follows(), Some((incarnation(1), Epoch(2))));
}

/// An idle follower sends nothing, so a leader that wrongly considered it dead would never be
/// corrected.
#[test]
fn a_follower_whose_connection_is_up_is_not_dead() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::ProcessDead { incarnation: incarnation(2) });
    assert_eq!(one.cas(), None);
    assert!(!one.lacks_min_isr());
    one.handle(Event::InboundDown { peer: incarnation(2) });
    assert_eq!(
        brokers(&one.cas().expect("with the connection down, broker 2 counts as dead").1.isr),
        [1, 3]
    );
}

#[test]
fn a_stopped_leader_keeps_resigning_until_the_state_no_longer_names_it() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::InvariantViolated { why: "a record is corrupt".to_owned() });
    let resigns = one.cas().expect("the leader resigns so that a valid replica can lead");
    assert_eq!((resigns.1.leader, resigns.1.epoch), (None, Epoch(1)));
    one.cas_completes(&resigns, CasOutcome::Undecided);
    one.advance(Duration::from_millis(500));
    assert_eq!(
        one.cas().as_ref(),
        Some(&resigns),
        "no replica may campaign while the state names broker 1"
    );
    one.reads_state(state(1, None, &[1, 2, 3]), 1);
    one.take_effects();
    one.advance(Duration::from_millis(500));
    assert_eq!(one.cas(), None);
}

/// Broker 2 took over from a leader that it believes dead, but which may only be isolated from it
/// and still delivering. The successor of an orderly handover or resignation does not wait for a
/// lease, so broker 2 must wait before it leaves.
fn elected_while_the_old_leader_may_deliver() -> Fixture {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.advance(Duration::from_millis(100));
    let campaign = two.cas().expect("the replica campaigns");
    two.cas_completes(&campaign, CasOutcome::Done { version: version(1) });
    two.replicate_epoch_start(Epoch(2), &[3]);
    two.take_effects();
    two
}

#[test]
fn a_leader_that_may_not_deliver_yet_does_not_hand_over() {
    let mut two = elected_while_the_old_leader_may_deliver();
    two.handle(Event::HandOver);
    two.advance(Duration::from_millis(200));
    assert_eq!(two.cas(), None, "broker 3 would deliver at once");
    two.advance(Duration::from_millis(200));
    assert_eq!(two.cas().expect("the old lease has expired").1.leader, Some(incarnation(3)));
}

#[test]
fn a_leader_that_may_not_deliver_yet_does_not_resign() {
    let mut two = elected_while_the_old_leader_may_deliver();
    two.handle(Event::StoreFailed { why: "fdatasync failed".to_owned() });
    two.advance(Duration::from_millis(200));
    assert_eq!(two.cas(), None, "broker 3 would deliver at once");
    two.advance(Duration::from_millis(200));
    assert_eq!(two.cas().expect("the old lease has expired").1.leader, None);
}

/// Otherwise a delivery could be sent between the two without a lease grant from the new member.
#[test]
fn a_lease_change_is_announced_before_the_cas() {
    let before_the_cas = |fixture: &Fixture| {
        let at = |is: fn(&Effect) -> bool| fixture.effects().iter().position(is);
        let lease = at(|effect| matches!(effect, Effect::LeaseChanged));
        lease.expect("the lease changes")
            < at(|effect| matches!(effect, Effect::Cas { .. })).unwrap()
    };
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.follower_joins(3, Some(1), 1);
    one.take_effects();
    one.durable_at(3, 1);
    assert!(before_the_cas(&one), "a member joins");
    let mut one = Fixture::leader_of_three();
    one.handle(Event::HandOver);
    assert!(before_the_cas(&one), "the leader hands over");
}

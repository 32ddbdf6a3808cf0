//! The rules of election, confirming, following and ISR changes, each as the history that would break a promise without it.

mod boundaries;
mod damage;
mod elections;
mod forced;
mod given;
mod going_on;
mod guards;
mod missed;
mod moves;
mod partitions;
mod stalls;
mod streams;

use std::time::Duration;

use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_replication::{CasOutcome, Effect, Event, Guard};
use given::*;

#[test]
fn a_confirm_waits_for_every_in_sync_member() {
    let mut one = Given::leader_of_three();
    one.appends(5);
    one.durable_here();
    one.durable_at(2, 6);
    assert_eq!(one.high_watermark(), Offset(1), "broker 3 has not reported");
    one.durable_at(3, 6);
    assert_eq!(one.high_watermark(), Offset(6));
}

#[test]
fn a_report_of_an_older_epoch_counts_for_nothing() {
    let mut one = Given::leader_of_three();
    one.appends(5);
    one.durable_here();
    one.durable_at(2, 6);
    one.happens(Event::Durable { from: life(3), epoch: Epoch(0), end: Offset(6) });
    assert_eq!(one.high_watermark(), Offset(1));
}

#[test]
fn while_a_shrink_is_undecided_a_confirm_needs_both_sets() {
    let mut one = Given::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.later(Duration::from_millis(1500));
    let shrink = one.cas().expect("broker 3 lags: the leader asks for a smaller set");
    assert_eq!(brokers(&shrink.1.isr), [1, 2]);
    one.answers(&shrink, CasOutcome::Undecided);
    assert_eq!(one.high_watermark(), Offset(1), "the larger set may still be the one that counts");
    one.later(Duration::from_millis(100));
    assert_eq!(one.cas().as_ref(), Some(&shrink), "the very same CAS is sent again");
    one.answers(&shrink, CasOutcome::Done { version: version(1) });
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn a_synced_read_of_the_old_version_decides_nothing() {
    let mut one = Given::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.later(Duration::from_millis(1500));
    let shrink = one.cas().expect("the leader shrinks");
    one.answers(&shrink, CasOutcome::Undecided);
    one.reads(state(1, Some(1), &[1, 2, 3]), 0);
    assert_eq!(one.high_watermark(), Offset(1), "the request may still be queued");
    one.reads(state(1, Some(1), &[1, 2]), 1);
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn a_cas_whose_answer_was_lost_is_found_by_reading() {
    let mut two = Given::follower_of_three(2);
    two.happens(Event::ProcessDead { incarnation: life(1) });
    two.positions_agree(&[3]);
    let stand = two.cas().expect("it stands");
    two.answers(&stand, CasOutcome::Undecided);
    two.later(Duration::from_millis(50));
    let again = two.cas().expect("the same CAS is sent again");
    assert_eq!(again, stand);
    two.answers(&again, CasOutcome::Refused);
    assert_eq!(
        two.leads(),
        None,
        "refused by its own first sending, or by another: only the state tells"
    );
    two.reads(stand.1.clone(), 1);
    assert_eq!(two.leads(), Some(Epoch(2)));
}

#[test]
fn nobody_is_dropped_below_min_isr_and_publishes_are_refused_instead() {
    let mut one = Given::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.later(Duration::from_millis(1500));
    let shrink = one.cas().expect("the leader shrinks");
    one.answers(&shrink, CasOutcome::Done { version: version(1) });
    assert!(!one.starved());
    one.appends(1);
    one.later(Duration::from_millis(1500));
    assert_eq!(one.cas(), None, "two members are needed");
    assert!(one.starved());
}

/// Its one member would be all that a confirmed message hangs on (promise G1).
#[test]
fn with_fewer_members_than_min_isr_nothing_is_committed_until_another_one_joins() {
    let mut one = Given::fresh_leader_with_isr(&[1]);
    one.durable_here();
    assert!(one.held(Guard::NothingCommitsBelowFloor) > 0);
    assert_eq!((one.high_watermark(), one.serves()), (Offset(0), None));
    one.follower_joins(2, None, 0);
    one.durable_at(2, 1);
    let grow = one.cas().expect("it takes the second one in");
    assert_eq!(brokers(&grow.1.isr), [1, 2]);
    assert_eq!(one.high_watermark(), Offset(0), "not before that is decided");
    one.answers(&grow, CasOutcome::Done { version: version(1) });
    assert_eq!((one.high_watermark(), one.serves()), (Offset(1), Some(Epoch(1))));
}

#[test]
fn a_lost_member_with_the_coordinator_away_refuses_publishes() {
    let mut one = Given::leader_of_three();
    one.happens(Event::Connected(false));
    assert!(!one.starved(), "whole and disconnected: serving goes on");
    one.appends(1);
    one.later(Duration::from_millis(1500));
    assert_eq!(one.cas(), None);
    assert!(one.starved());
}

#[test]
fn a_new_leader_delivers_only_when_what_it_promised_has_passed() {
    let mut two = Given::follower_of_three(2);
    two.happens(Event::ProcessDead { incarnation: life(1) });
    two.positions_agree(&[3]);
    let stood = two.now();
    let stand = two.cas().expect("it stands");
    two.answers(&stand, CasOutcome::Done { version: version(1) });
    two.whole_at(Epoch(2), &[3]);
    assert_eq!(two.deliver_from(), Some(stood + Duration::from_millis(300)));
}

/// Broker 2 had decided to stand, and its shard was held up before it unsubscribed: its connection went on promising. Counted from the
/// decision, its wait would end while the old leader still delivers by those promises (promise G3).
#[test]
fn a_new_leader_waits_from_the_last_promise_that_its_broker_made() {
    let mut two = Given::follower_of_three(2);
    two.happens(Event::ProcessDead { incarnation: life(1) });
    two.positions_agree(&[3]);
    let stand = two.cas().expect("it stands");
    two.jump(Duration::from_millis(200));
    two.promised_until_now();
    let promised = two.now();
    two.answers(&stand, CasOutcome::Done { version: version(1) });
    two.whole_at(Epoch(2), &[3]);
    assert_eq!(two.deliver_from(), Some(promised + Duration::from_millis(300)));
}

#[test]
fn a_leader_serves_only_when_its_epoch_start_is_committed() {
    let mut one = Given::fresh_leader();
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
    let mut one = Given::fresh_leader();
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
fn a_leader_that_hears_of_a_higher_epoch_stops_at_once() {
    let mut one = Given::leader_of_three();
    one.follower_joins_epoch(2, Epoch(2), Some(1), 1);
    assert_eq!(one.leads(), None);
    assert!(one.effects().iter().any(|e| matches!(e, Effect::StopLeading { .. })));
    one.reads(state(1, Some(1), &[1, 2, 3]), 0);
    assert_eq!(one.leads(), None, "an epoch that was stopped is never led again");
    assert_eq!(one.held(Guard::HigherEpochStopsLeader), 1);
}

#[test]
fn an_expired_session_ends_every_leadership() {
    let mut one = Given::leader_of_three();
    one.happens(Event::Incarnation(None));
    assert_eq!(one.leads(), None);
    one.happens(Event::Incarnation(Some(another_life(1))));
    one.reads(state(1, Some(1), &[1, 2, 3]), 0);
    assert_eq!(one.leads(), None, "the state names the life that is over");
    one.later(Duration::from_millis(200));
    let stand = one.cas().expect("its own former life is gone: it may stand");
    assert_eq!(stand.1.leader, Some(another_life(1)));
}

#[test]
fn a_log_is_cut_to_where_the_leaders_ends() {
    let mut three = Given::follower(3, &[1, 2, 3]);
    three.holds(&[(1, 0)], 8, 2);
    three.reads(state(2, Some(2), &[2, 3]), 1);
    three.epoch_ends(2, 2, Some(1), 5);
    assert!(three.effects().contains(&Effect::Truncate { to: Offset(5) }));
    let asked = three.subscription().expect("it asks again");
    assert_eq!((asked.last_epoch, asked.log_end), (Some(Epoch(1)), Offset(5)));
}

#[test]
fn epochs_that_the_leader_never_had_are_cut_whole() {
    let mut three = Given::follower(3, &[1, 2, 3]);
    three.holds(&[(1, 0), (2, 4), (3, 6)], 8, 2);
    three.reads(state(4, Some(2), &[2, 3]), 5);
    three.epoch_ends(2, 4, Some(1), 7);
    assert!(three.effects().contains(&Effect::Truncate { to: Offset(4) }));
}

#[test]
fn a_log_is_never_cut_below_what_is_known_committed() {
    let mut three = Given::follower(3, &[1, 2, 3]);
    three.holds(&[(1, 0)], 8, 6);
    three.reads(state(2, Some(2), &[2, 3]), 1);
    three.epoch_ends(2, 2, Some(1), 5);
    assert!(three.stopped().is_some());
    assert!(!three.effects().iter().any(|e| matches!(e, Effect::Truncate { .. })));
    assert_eq!(three.held(Guard::CutBelowCommittedRefused), 1);
}

#[test]
fn nothing_is_reported_before_the_logs_agree() {
    let mut three = Given::follower(3, &[1, 2, 3]);
    three.holds(&[(1, 0)], 8, 2);
    three.reads(state(2, Some(2), &[2, 3]), 1);
    three.happens(Event::LocalDurable { end: Offset(8) });
    assert!(!three.effects().iter().any(|e| matches!(e, Effect::ReportDurable { .. })));
}

#[test]
fn a_coordinator_restored_to_an_older_state_stops_the_queue() {
    let mut three = Given::follower(3, &[1, 2, 3]);
    three.holds(&[(1, 0), (5, 4)], 8, 2);
    three.reads(state(3, Some(2), &[2, 3]), 9);
    assert!(three.stopped().expect("it stops and says why").contains("restored"));
    assert_eq!(three.held(Guard::OlderEpochStops), 1);
}

/// A restarted broker was shown the state of an epoch before the last in its log by a server that lagged, and
/// stopped its replica for good as if the ensemble had been restored.
#[test]
fn an_older_state_that_was_not_read_after_a_sync_stops_nothing() {
    let mut three = Given::follower(3, &[1, 2, 3]);
    three.holds(&[(1, 0), (5, 4)], 8, 2);
    three.happens(Event::State {
        state: state(3, Some(2), &[2, 3]),
        version: version(9),
        synced: false,
    });
    assert_eq!(three.stopped(), None);
    three.reads(state(5, Some(1), &[1, 2, 3]), 12);
    assert_eq!(three.follows(), Some((life(1), Epoch(5))));
}

#[test]
fn a_returning_copy_joins_only_past_the_epoch_start_and_the_high_watermark() {
    let mut one = Given::leader_with_isr(&[1, 2]);
    one.appends(4);
    one.durable_here();
    one.durable_at(2, 5);
    assert_eq!(one.high_watermark(), Offset(5));
    one.follower_joins(3, None, 0);
    one.durable_at(3, 4);
    assert_eq!(one.cas(), None);
    one.durable_at(3, 5);
    let expand = one.cas().expect("it has everything");
    assert_eq!(brokers(&expand.1.isr), [1, 2, 3]);
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 6);
    assert_eq!(one.high_watermark(), Offset(5), "it counts from before the CAS is sent");
    one.durable_at(3, 6);
    assert_eq!(one.high_watermark(), Offset(6));
}

#[test]
fn after_a_pause_the_silence_of_the_others_means_nothing() {
    let mut one = Given::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.jump(Duration::from_secs(5));
    one.happens(Event::Paused);
    one.happens(Event::Tick);
    assert_eq!(one.cas(), None);
}

#[test]
fn a_leader_that_drains_names_a_member_that_holds_everything() {
    let mut one = Given::leader_of_three();
    one.appends(2);
    one.happens(Event::HandOver);
    assert_eq!(one.leads(), None, "nothing new is taken");
    assert_eq!(one.cas(), None, "not everything is committed");
    one.durable_here();
    one.durable_at(2, 3);
    one.durable_at(3, 3);
    let hand_over = one.cas().expect("all is committed");
    assert_eq!(hand_over.1.leader, Some(life(2)));
    assert_eq!(hand_over.1.epoch, Epoch(2));
    assert_eq!(brokers(&hand_over.1.isr), [1, 2, 3]);
    assert_eq!(one.lease_members(), None, "it delivers nothing from then on");
}

/// The leader had asked for broker 3 to join, and was told to drain before that was granted. With the word of broker 2 alone it would
/// confirm what broker 3 lacks, which is in sync and may lead next (promise G1).
#[test]
fn a_leader_that_drains_waits_for_a_member_that_joined_meanwhile() {
    let mut one = Given::leader_with_isr(&[1, 2]);
    one.follower_joins(3, None, 0);
    one.durable_at(3, 1);
    let expand = one.cas().expect("it has everything");
    one.appends(1);
    one.durable_here();
    one.happens(Event::HandOver);
    one.answers(&expand, CasOutcome::Done { version: version(1) });
    one.durable_at(2, 2);
    assert_eq!(one.high_watermark(), Offset(1), "broker 3 has not reported");
    one.durable_at(3, 2);
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn a_delivery_needs_the_promise_of_every_other_member_also_of_one_that_is_about_to_join() {
    let mut one = Given::leader_with_isr(&[1, 2]);
    assert_eq!(one.lease_members(), Some(vec![life(2)]));
    one.follower_joins(3, None, 0);
    one.durable_at(3, 1);
    assert!(one.cas().is_some());
    assert_eq!(one.lease_members(), Some(vec![life(2), life(3)]));
    one.happens(Event::Unsubscribe { from: life(2), epoch: Epoch(1) });
    assert_eq!(one.lease_members(), None);
}

#[test]
fn a_restarted_broker_answers_nobody_and_stands_for_nothing_before_a_synced_read() {
    let mut two = Given::follower(2, &[1, 2, 3]);
    two.holds(&[(1, 0)], 4, 2);
    two.happens(Event::State {
        state: state(1, None, &[1, 2, 3]),
        version: version(3),
        synced: false,
    });
    two.later(Duration::from_secs(1));
    assert_eq!(two.cas(), None);
    assert_eq!(two.follows(), None);
    two.reads(state(2, Some(1), &[1, 2, 3]), 4);
    assert_eq!(two.follows(), Some((life(1), Epoch(2))));
}

/// A leader that took a follower for dead, wrongly, waited for ever for a word of it: there was nothing to say.
#[test]
fn a_follower_whose_connection_is_up_is_not_dead() {
    let mut one = Given::leader_of_three();
    one.happens(Event::ProcessDead { incarnation: life(2) });
    assert_eq!(one.cas(), None);
    assert!(!one.starved());
    one.happens(Event::InboundDown { peer: life(2) });
    assert_eq!(brokers(&one.cas().expect("now the evidence counts").1.isr), [1, 3]);
}

#[test]
fn a_leader_that_stops_resigns_until_the_state_names_somebody_else() {
    let mut one = Given::leader_of_three();
    one.happens(Event::InvariantViolated { why: "a record is damaged".to_owned() });
    let resigns = one.cas().expect("the other copies may be sound: one of them should lead");
    assert_eq!((resigns.1.leader, resigns.1.epoch), (None, Epoch(1)));
    one.answers(&resigns, CasOutcome::Undecided);
    one.later(Duration::from_millis(500));
    assert_eq!(one.cas().as_ref(), Some(&resigns), "nobody may stand while it is named");
    one.reads(state(1, None, &[1, 2, 3]), 1);
    one.take_effects();
    one.later(Duration::from_millis(500));
    assert_eq!(one.cas(), None);
}

/// Broker 2 took over on evidence, and the leader before it, cut off from it alone, may deliver for a while yet. Whoever
/// follows one that left in order does not wait: so the waiting is up to the one that leaves.
fn elected_while_the_old_leader_may_deliver() -> Given {
    let mut two = Given::follower_of_three(2);
    two.happens(Event::ProcessDead { incarnation: life(1) });
    two.later(Duration::from_millis(100));
    let stands = two.cas().expect("it stands");
    two.answers(&stands, CasOutcome::Done { version: version(1) });
    two.whole_at(Epoch(2), &[3]);
    two.take_effects();
    two
}

#[test]
fn a_leader_that_may_not_deliver_yet_does_not_hand_over() {
    let mut two = elected_while_the_old_leader_may_deliver();
    two.happens(Event::HandOver);
    two.later(Duration::from_millis(200));
    assert_eq!(two.cas(), None, "broker 3 would deliver at once");
    two.later(Duration::from_millis(200));
    assert_eq!(two.cas().expect("now it may").1.leader, Some(life(3)));
}

#[test]
fn a_leader_that_may_not_deliver_yet_does_not_resign() {
    let mut two = elected_while_the_old_leader_may_deliver();
    two.happens(Event::StoreFailed { why: "fdatasync failed".to_owned() });
    two.later(Duration::from_millis(200));
    assert_eq!(two.cas(), None, "broker 3 would deliver at once");
    two.later(Duration::from_millis(200));
    assert_eq!(two.cas().expect("now it may").1.leader, None);
}

/// Between the two a delivery could be written that the member to be counted on has not agreed to.
#[test]
fn a_lease_is_asked_for_anew_before_the_change_of_the_set_is() {
    let before_the_cas = |given: &Given| {
        let at = |is: fn(&Effect) -> bool| given.effects().iter().position(is);
        let lease = at(|effect| matches!(effect, Effect::LeaseChanged));
        lease.expect("it changes") < at(|effect| matches!(effect, Effect::Cas { .. })).unwrap()
    };
    let mut one = Given::leader_with_isr(&[1, 2]);
    one.follower_joins(3, Some(1), 1);
    one.take_effects();
    one.durable_at(3, 1);
    assert!(before_the_cas(&one), "a member joins");
    let mut one = Given::leader_of_three();
    one.happens(Event::HandOver);
    assert!(before_the_cas(&one), "another is to lead");
}

//! Which replica campaigns and when, and the election history in the queue state: the previous
//! leader, the trigger and the duration.

use std::time::Duration;

use bellwether_coordinator::election::{ElectionContext, handed_over, with_election_recorded};
use bellwether_coordinator::records::{
    Committed, Election, LeaderHistory, QueueState, Resignation, Trigger,
};
use bellwether_protocol::ids::{BrokerId, Epoch, Offset, StoreId};
use bellwether_replication::{CasOutcome, Effect, Event};
use uuid::Uuid;

use crate::fixture::*;

fn last(cas: Option<Cas>) -> Election {
    cas.expect("the replica proposes a leader")
        .1
        .history
        .elections
        .pop()
        .expect("the election is recorded")
}

#[test]
fn an_election_records_that_the_previous_leaders_process_died() {
    let mut two = Fixture::follower_of_three(2);
    two.set_wall_clock(5_000);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.advance(Duration::from_millis(20));
    two.positions_agree(&[3]);
    let recorded = last(two.cas());
    assert_eq!(
        (recorded.epoch, recorded.from, recorded.to),
        (Epoch(2), Some(incarnation(1)), incarnation(2))
    );
    assert_eq!(
        (recorded.trigger, recorded.at_ms, recorded.took_ms),
        (Trigger::ProcessGone, 5_000, 20)
    );
}

#[test]
fn an_expired_session_is_recorded_as_its_own_trigger() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::SessionExpired { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    assert_eq!(last(two.cas()).trigger, Trigger::SessionExpired);
}

#[test]
fn an_election_records_why_the_previous_leader_resigned() {
    let mut one = Fixture::leader_of_three();
    let why = "its disk failed".to_owned();
    one.handle(Event::StoreFailed { why });
    let (_, vacant) = one.cas().expect("the leader resigns");
    let by = Resignation { by: incarnation(1), why: "its disk failed".to_owned() };
    assert_eq!(vacant.history.resignation, Some(by));

    let mut two = Fixture::follower_of_three(2);
    two.reads_state(vacant, 1);
    two.advance(Duration::from_millis(200));
    let recorded = last(two.cas());
    assert_eq!((recorded.trigger, recorded.from), (Trigger::Resigned, Some(incarnation(1))));
    assert_eq!(recorded.why.as_deref(), Some("its disk failed"));
}

#[test]
fn a_drain_and_a_move_are_recorded_as_different_triggers() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::HandOver);
    assert_eq!(last(one.cas()).trigger, Trigger::Drained);

    let mut one = Fixture::leader_of_three();
    let replicas = [3, 1, 2].map(BrokerId).to_vec();
    one.reads_state(QueueState { replicas, ..state(1, Some(1), &[1, 2, 3]) }, 1);
    one.advance(Duration::from_secs(6));
    one.handle(Event::MoveLeadership);
    let recorded = last(one.cas());
    assert_eq!(
        (recorded.trigger, recorded.from, recorded.to),
        (Trigger::Moved, Some(incarnation(1)), incarnation(3))
    );
}

/// If the resent CAS differed, an answer to the first would not be recognized as its answer.
#[test]
fn a_resent_election_cas_is_identical_including_its_timestamp() {
    let mut two = Fixture::follower_of_three(2);
    two.set_wall_clock(5_000);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let campaign = two.cas().expect("the replica campaigns");
    two.cas_completes(&campaign, CasOutcome::Undecided);
    two.set_wall_clock(9_000);
    two.advance(Duration::from_millis(50));
    assert_eq!(two.cas(), Some(campaign));
}

#[test]
fn a_leader_records_the_committed_offset_only_while_a_replica_is_out_of_sync() {
    let recorded =
        Committed { end: Offset(1), enqueued: 0, settled: 0, at_ms: 7, term: None, content: None };
    let mut one = Fixture::leader_of_three();
    one.handle(Event::RecordCommitted(recorded));
    assert_eq!(one.cas(), None, "every replica is in the ISR");
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.handle(Event::RecordCommitted(recorded));
    let note = one.cas().expect("broker 3 is out of the ISR");
    let stored = Committed {
        term: Some((Epoch(1), Offset(0))),
        content: Some(Default::default()),
        ..recorded
    };
    let history = Box::new(LeaderHistory { committed: Some(stored), ..LeaderHistory::default() });
    assert_eq!(note.1, QueueState { history, ..state(1, Some(1), &[1, 2]) });
    one.cas_completes(&note, CasOutcome::Done { version: version(1) });
    one.handle(Event::RecordCommitted(recorded));
    assert_eq!((one.cas(), one.leads()), (None, Some(Epoch(1))), "this offset is already recorded");
}

/// Recording the offset must neither delay a confirm nor release one early.
#[test]
fn recording_the_committed_offset_does_not_affect_confirms() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    let recorded =
        Committed { end: Offset(1), enqueued: 0, settled: 0, at_ms: 7, term: None, content: None };
    one.handle(Event::RecordCommitted(recorded));
    one.appends(1);
    one.durable_here();
    assert_eq!(one.high_watermark(), Offset(1), "broker 2 has not reported");
    one.durable_at(2, 2);
    assert_eq!(one.high_watermark(), Offset(2), "a confirm does not wait for the undecided CAS");
}

/// The leader has proposed adding broker 3, and the answer is slow. If recording the offset
/// replaced that proposal, confirms would stop waiting for broker 3, which could then be in the ISR
/// without confirmed messages (G1).
#[test]
fn the_committed_offset_is_not_recorded_while_an_isr_change_is_undecided() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.follower_joins(3, None, 0);
    one.durable_at(3, 1);
    let joins = one.cas().expect("broker 3 has everything");
    one.cas_completes(&joins, CasOutcome::Undecided);
    let recorded =
        Committed { end: Offset(1), enqueued: 0, settled: 0, at_ms: 7, term: None, content: None };
    one.handle(Event::RecordCommitted(recorded));
    assert_eq!(one.cas(), None);
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    assert_eq!(one.high_watermark(), Offset(1), "broker 3 has not reported");
}

#[test]
fn a_resignation_gives_the_corrupt_log_as_its_reason() {
    let mut one = Fixture::leader_of_three();
    let store = StoreId(Uuid::from_u128(11));
    one.handle(Event::LogLost { store, why: "a record is corrupt".to_owned() });
    let resigns = one.effects().iter().find_map(|effect| match effect {
        Effect::Cas { state, .. } => state.history.resignation.clone(),
        _ => None,
    });
    assert_eq!(resigns.map(|resigned| resigned.why).as_deref(), Some("a record is corrupt"));
}

#[test]
fn a_candidate_unsubscribes_before_it_sends_its_cas() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let effects = two.effects();
    let unsubscribes =
        effects.iter().position(|e| matches!(e, Effect::Unsubscribe { epoch: Epoch(1), .. }));
    let asks = effects.iter().position(|e| matches!(e, Effect::Cas { .. }));
    assert!(
        unsubscribes.expect("the candidate unsubscribes") < asks.expect("the replica campaigns")
    );
}

#[test]
fn a_candidate_reports_nothing_more_in_the_epoch_it_wants_to_end() {
    let mut two = Fixture::follower_of_three(2);
    two.streamed(1, 3);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    two.take_effects();
    two.handle(Event::LocalDurable { end: Offset(4) });
    assert!(!two.effects().iter().any(|e| matches!(e, Effect::ReportDurable { .. })));
}

#[test]
fn a_candidate_follows_the_old_epoch_again_only_when_its_cas_cannot_apply() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let campaign = two.cas().expect("the replica campaigns");
    two.cas_completes(&campaign, CasOutcome::Undecided);
    two.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    assert_eq!(two.follows(), None, "the CAS may still apply");
    // The old leader is alive and has changed the ISR, so the version of the CAS is outdated.
    two.reads_state(state(1, Some(1), &[1, 2]), 1);
    assert!(two.follows().is_some() || two.cas().is_some_and(|again| again.0 == version(1)));
}

#[test]
fn the_member_with_the_longer_log_campaigns_first() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.position_of(3, 1, 10);
    assert_eq!(two.cas(), None, "broker 3 holds more");
    two.advance(Duration::from_millis(31));
    assert!(two.cas().is_some(), "broker 3 missed its turn, so broker 2 campaigns");
}

#[test]
fn a_dead_leader_leaves_the_isr_but_never_below_min_isr() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    assert_eq!(brokers(&two.cas().expect("the replica campaigns").1.isr), [2, 3]);

    let mut two = Fixture::follower(2, &[1, 2]);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.advance(Duration::from_millis(40));
    assert_eq!(brokers(&two.cas().expect("the replica campaigns").1.isr), [1, 2]);
}

/// When thousands of queues lose their leader at once, position replies take longer than one
/// election step. If both members then campaigned for every queue, half of the coordinator's work
/// would be wasted.
#[test]
fn a_member_yields_its_turn_to_an_earlier_one_that_has_not_replied() {
    let mut three = Fixture::follower_of_three(3);
    three.handle(Event::ProcessDead { incarnation: incarnation(1) });
    three.advance(Duration::from_millis(50));
    assert_eq!(three.cas(), None, "broker 2 comes first, though it has not answered");
    three.advance(Duration::from_millis(10));
    assert_eq!(
        three.cas().expect("broker 3 waits for only one turn").1.leader,
        Some(incarnation(3))
    );

    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.advance(Duration::from_millis(30));
    assert_eq!(two.cas().expect("broker 2 is first in turn").1.leader, Some(incarnation(2)));
}

#[test]
fn the_election_stagger_gives_earlier_members_time_for_all_their_elections() {
    let mut three = Fixture::follower_of_three(3);
    three.set_election_stagger(1, 5_000);
    three.handle(Event::ProcessDead { incarnation: incarnation(1) });
    three.positions_agree(&[2]);
    three.advance(Duration::from_millis(3_000));
    assert_eq!(three.cas(), None, "broker 2 has thousands of elections to run");
    three.advance(Duration::from_millis(40));
    assert!(three.cas().is_some(), "broker 2 may be unable to campaign at all (G10)");

    let mut two = Fixture::follower_of_three(2);
    two.set_election_stagger(1, 5_000);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    assert!(two.cas().is_some(), "the first member does not wait");

    let mut three = Fixture::follower_of_three(3);
    three.set_election_stagger(1, 1_000_000);
    three.handle(Event::SessionExpired { incarnation: incarnation(1) });
    three.positions_agree(&[2]);
    three.advance(Duration::from_millis(3_040));
    assert!(three.cas().is_some(), "the stagger is capped for any number of queues");
}

#[test]
fn the_election_stagger_is_shorter_behind_a_dead_or_silent_member() {
    let mut three = Fixture::follower_of_three(3);
    three.set_election_stagger(1, 5_000);
    three.handle(Event::ProcessDead { incarnation: incarnation(2) });
    three.handle(Event::ProcessDead { incarnation: incarnation(1) });
    three.advance(Duration::from_millis(30));
    assert!(three.cas().is_some(), "broker 2 was killed with broker 1");

    let mut three = Fixture::follower_of_three(3);
    three.set_election_stagger(1, 5_000);
    three.handle(Event::SessionExpired { incarnation: incarnation(1) });
    three.advance(Duration::from_millis(1_050));
    assert_eq!(three.cas(), None, "the reply of broker 2 may be in flight");
    three.advance(Duration::from_millis(10));
    assert!(three.cas().is_some());
}

#[test]
fn the_election_stagger_applies_only_to_the_leader_it_was_set_for() {
    let mut three = Fixture::follower_of_three(3);
    three.set_election_stagger(2, 5_000);
    three.handle(Event::ProcessDead { incarnation: incarnation(1) });
    three.positions_agree(&[2]);
    three.advance(Duration::from_millis(30));
    assert!(three.cas().is_some());
}

#[test]
fn a_silent_leader_does_not_trigger_a_campaign() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::OutboundDown { peer: incarnation(1) });
    two.advance(Duration::from_mins(1));
    assert_eq!(two.cas(), None);
}

#[test]
fn a_replica_outside_the_isr_never_campaigns() {
    let mut three = Fixture::follower(3, &[1, 2]);
    three.handle(Event::SessionExpired { incarnation: incarnation(1) });
    three.advance(Duration::from_mins(1));
    assert_eq!(three.cas(), None);
}

#[test]
fn an_isr_broker_with_a_replaced_disk_never_campaigns() {
    let mut two = Fixture::follower_with_store(2, 99, &[1, 2, 3]);
    two.handle(Event::SessionExpired { incarnation: incarnation(1) });
    two.advance(Duration::from_mins(1));
    assert_eq!(two.cas(), None);
}

#[test]
fn the_successor_of_a_resigned_leader_does_not_wait_for_its_lease() {
    let mut two = Fixture::follower_of_three(2);
    two.reads_state(state(1, None, &[1, 2, 3]), 1);
    two.positions_agree(&[1, 3]);
    two.advance(Duration::from_millis(31));
    let campaign = two.cas().expect("there is no leader, and broker 1 missed its turn");
    assert_eq!(brokers(&campaign.1.isr), [1, 2, 3]);
    two.cas_completes(&campaign, CasOutcome::Done { version: version(2) });
    two.replicate_epoch_start(Epoch(2), &[1, 3]);
    assert_eq!(two.deliver_from(), Some(two.now()));
}

/// Broker 1 is isolated only from the coordinator. It does not know that its session has expired,
/// and keeps delivering under broker 2's lease grant (G3).
#[test]
fn the_successor_of_an_expired_leader_waits_out_its_lease_grant() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::SessionExpired { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let campaign = two.cas().expect("the replica campaigns");
    two.cas_completes(&campaign, CasOutcome::Done { version: version(1) });
    two.replicate_epoch_start(Epoch(2), &[3]);
    assert_eq!(two.deliver_from(), Some(two.now() + Duration::from_millis(300)));
}

/// The old leader's exit may be noticed before its successor reads the handover. Waiting for it
/// until the lag limit would turn a pause of milliseconds into a second.
#[test]
fn a_leader_that_handed_over_and_exited_is_not_waited_for() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
    assert_eq!(two.leads(), Some(Epoch(2)));
    two.take_effects();
    two.follower_joins_epoch(3, Epoch(2), Some(1), 1);
    two.durable_here();
    two.advance(Duration::from_millis(50));
    assert_eq!(brokers(&two.cas().expect("broker 1 leaves the ISR at once").1.isr), [2, 3]);
}

/// The old leader hands over and exits before its successor reads the handover, so the successor
/// campaigns needlessly. Waiting out the unused lease would stall consumers for 300 ms.
#[test]
fn a_candidate_that_was_already_handed_the_queue_does_not_wait_for_the_lease() {
    let before = state(1, Some(1), &[1, 2, 3]);
    let named = handed_over(&before, incarnation(2), member(2)).unwrap();
    let at_once = |trigger| {
        let mut two = Fixture::follower_of_three(2);
        two.handle(Event::ProcessDead { incarnation: incarnation(1) });
        two.advance(Duration::from_millis(100));
        let campaign = two.cas().expect("the replica campaigns");
        two.cas_completes(&campaign, CasOutcome::Refused);
        let context = ElectionContext { trigger, at_ms: 0, took_ms: 0 };
        two.reads_state(with_election_recorded(&before, named.clone(), context), 1);
        two.take_effects();
        two.replicate_epoch_start(Epoch(2), &[3]);
        two.advance(Duration::from_millis(50));
        let shrinks = two.cas().expect("broker 1 leaves the ISR");
        two.cas_completes(&shrinks, CasOutcome::Done { version: version(2) });
        two.deliver_from().expect("broker 2 serves") <= two.now()
    };
    assert!(at_once(Trigger::Drained) && at_once(Trigger::Moved));
    assert!(
        !at_once(Trigger::ProcessGone),
        "a win by its own CAS, whose answer was lost, must wait for the lease"
    );
}

/// Otherwise two members that once considered each other dead would depose each other forever.
#[test]
fn a_leader_that_reconnects_is_no_longer_considered_dead() {
    let mut two = Fixture::follower(2, &[1, 2, 3]);
    two.restart_with_log(&[(1, 0)], 4, 2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.handle(Event::OutboundUp { peer: incarnation(1) });
    two.reads_state(state(2, Some(1), &[1, 2, 3]), 3);
    two.advance(Duration::from_secs(1));
    assert_eq!(two.cas(), None);
    assert_eq!(two.follows(), Some((incarnation(1), Epoch(2))));
}

/// The state records an old handover to broker 1, which is now isolated and delivers under broker
/// 2's lease grant. If broker 2 took that handover for its own, both would deliver (G3).
#[test]
fn a_handover_in_an_older_epoch_does_not_skip_the_lease_wait() {
    let context = ElectionContext { trigger: Trigger::Drained, at_ms: 0, took_ms: 0 };
    let handed = with_election_recorded(
        &state(0, Some(3), &[1, 2, 3]),
        state(1, Some(1), &[1, 2, 3]),
        context,
    );
    let mut two = Fixture::follower_of_three(2);
    two.reads_state(handed, 1);
    two.handle(Event::SessionExpired { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let campaign = two.cas().expect("the replica campaigns");
    two.cas_completes(&campaign, CasOutcome::Done { version: version(2) });
    two.replicate_epoch_start(Epoch(2), &[3]);
    assert_eq!(two.deliver_from(), Some(two.now() + Duration::from_millis(300)));
}

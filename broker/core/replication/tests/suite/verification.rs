//! Restarted replicas, whose disks may have lost synced data (guarantees G1, G3 and G10).

use std::time::Duration;

use bellwether_coordinator::records::{Committed, QueueState, Shutdown};
use bellwether_protocol::ids::{BrokerId, Epoch, Member, Offset, StoreId};
use bellwether_replication::{CasOutcome, Effect, Event, ForceRequest, Membership, Warning};

use crate::fixture::{Fixture, brokers, incarnation, member, next_incarnation, state, version};

const SHORT: u64 = 100;
const FULL: u64 = 200;
const MOMENT: Duration = Duration::from_millis(200);
const REPLACE_AFTER: Duration = Duration::from_mins(10);

/// Broker 3 after a restart, with `end` records of epoch 1. The leader, broker 1, has died.
fn restarted(end: u64, state: QueueState) -> Fixture {
    let mut three = Fixture::restarted(3, &[(1, 0)], end);
    three.reads_state(state, 0);
    three.handle(Event::SessionExpired { incarnation: incarnation(1) });
    three.take_effects();
    three
}

fn restarted_in(isr: &[u32]) -> Fixture {
    restarted(SHORT, state(1, Some(1), isr))
}

/// Applies the election CAS and syncs the epoch start. Returns the new state.
fn wins(three: &mut Fixture) -> QueueState {
    let cas = three.cas().expect("the member campaigns");
    three.cas_completes(&cas, CasOutcome::Done { version: version(1) });
    three.durable_here();
    three.take_effects();
    cas.1
}

/// Broker 3 leads epoch 2 after a comparison with broker 2.
fn provisional_leader() -> Fixture {
    let mut three = restarted_in(&[1, 2, 3]);
    three.position_of(2, 1, SHORT);
    three.advance(MOMENT);
    assert_eq!(brokers(&wins(&mut three).isr), [1, 2, 3], "the whole ISR must be kept");
    three
}

/// Broker 3 leads epoch 2 after `replace-after`, and broker 1 is away.
fn sole_survivor() -> (Fixture, QueueState) {
    let mut three = restarted_in(&[1, 3]);
    waits_with_majority(&mut three, REPLACE_AFTER);
    let state = wins(&mut three);
    (three, state)
}

fn waits_with_majority(three: &mut Fixture, time: Duration) {
    three.set_membership(&Membership {
        retired: Vec::new(),
        is_majority_live: true,
        ..Membership::default()
    });
    three.advance_without_ticks(time);
    three.advance(MOMENT);
}

fn answers_a_follower(leader: &Fixture) -> bool {
    leader.effects().iter().any(|effect| matches!(effect, Effect::SendEpochEnd { .. }))
}

fn resigns(leader: &Fixture) -> bool {
    leader.leads().is_none() && leader.cas().is_some_and(|(_, state)| state.leader.is_none())
}

#[test]
fn restarted_member_does_not_campaign_alone_and_asks_the_former_leader_too() {
    let mut three = restarted_in(&[1, 2, 3]);
    three.advance(Duration::from_secs(1));
    assert_eq!(three.cas(), None);
    let ask = Effect::RequestPositions { brokers: vec![BrokerId(1), BrokerId(2)] };
    assert!(three.effects().contains(&ask));
    let why = three.machine().verification_wait().unwrap();
    assert!(why.contains("unverified") && why.contains("broker 1 or 2"), "{why}");
}

#[test]
fn restarted_member_campaigns_only_when_it_is_not_behind() {
    let mut three = restarted_in(&[1, 2, 3]);
    three.position_of(1, 1, FULL);
    three.advance(MOMENT);
    assert_eq!(three.cas(), None);
    three.position_of(2, 1, SHORT);
    three.advance(MOMENT);
    assert!(three.cas().is_some());
}

/// Broker 2 ranks first but never campaigns, and this member's turn comes after the replies expire.
#[test]
fn member_keeps_asking_while_it_waits_for_its_turn() {
    let mut three = restarted_in(&[1, 2, 3]);
    three.set_election_stagger(1, 10_000);
    three.position_of(2, 1, SHORT);
    for _ in 0..8 {
        three.take_effects();
        three.advance(Duration::from_millis(500));
        if three.cas().is_some() {
            return;
        }
        let has_asked = |effect: &Effect| matches!(effect, Effect::RequestPositions { .. });
        assert!(three.effects().iter().any(has_asked));
        three.position_of(2, 1, SHORT);
    }
    panic!("the member never campaigned");
}

#[test]
fn epoch_start_does_not_make_a_short_log_the_longest() {
    let mut three = Fixture::restarted(3, &[(1, 0), (2, SHORT)], SHORT + 1);
    three.reads_state(state(2, None, &[2, 3]), 0);
    three.position_of(2, 1, FULL);
    three.advance(MOMENT);
    assert_eq!(three.cas(), None);
}

#[test]
fn replica_outside_the_isr_verifies_nobody() {
    let mut three = restarted_in(&[1, 3]);
    three.position_of(2, 1, SHORT);
    three.advance(MOMENT);
    assert_eq!(three.cas(), None);
}

#[test]
fn only_member_leads_without_an_answer() {
    let mut three = Fixture::restarted(3, &[(1, 0)], SHORT);
    three.reads_state(QueueState { min_isr: 1, ..state(1, None, &[3]) }, 0);
    three.advance(MOMENT);
    let state = wins(&mut three);
    assert_eq!(three.serves(), Some(Epoch(2)));
    assert_eq!(state.history.unclean_election, None);
}

#[test]
fn follower_is_verified_once_it_reaches_the_high_watermark() {
    let mut three = Fixture::restarted(3, &[(1, 0)], SHORT);
    three.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    three.epoch_ends(1, 1, Some(1), FULL);
    three.receives_commit(1, 1, FULL);
    assert!(!three.machine().is_verified());
    three.streamed(1, FULL - SHORT);
    three.receives_commit(1, 1, FULL);
    assert!(three.machine().is_verified());
}

/// Broker 2 got more from the old leader after the comparison, and that leader confirmed it with an
/// acknowledgement from before broker 3's restart.
#[test]
fn provisional_leader_resigns_for_a_member_that_has_more() {
    let mut three = provisional_leader();
    three.follower_joins_epoch(2, Epoch(2), Some(1), FULL);
    assert_eq!(three.cas(), None, "the old leader's lease has not expired (G3)");
    three.advance(Duration::from_millis(400));
    assert!(resigns(&three) && !answers_a_follower(&three));
}

#[test]
fn provisional_leader_changes_no_isr_and_resigns_without_a_voucher() {
    let mut three = provisional_leader();
    three.advance(Duration::from_secs(5));
    assert_eq!(three.cas(), None);
    three.advance(Duration::from_secs(6));
    assert!(resigns(&three));
}

#[test]
fn provisional_leader_answers_nobody_before_a_member_vouches() {
    let mut three = restarted_in(&[1, 3]);
    three.position_of(1, 1, SHORT);
    three.advance(MOMENT);
    wins(&mut three);
    three.follower_joins_epoch(2, Epoch(2), Some(1), FULL);
    assert!(!answers_a_follower(&three));
    three.follower_joins_epoch(1, Epoch(2), Some(1), SHORT);
    three.durable_at(1, SHORT + 1);
    assert_eq!(three.serves(), Some(Epoch(2)));
    assert!(three.machine().is_verified());
}

#[test]
fn sole_survivor_leads_when_the_others_have_new_disks_or_are_retired() {
    let mut three = restarted_in(&[1, 2, 3]);
    let emptied = Member { store: StoreId(uuid::Uuid::from_u128(22)), ..member(2) };
    three.receives_no_position(incarnation(2), emptied, false);
    three.advance(MOMENT);
    assert_eq!(three.cas(), None, "broker 1 may still return");
    three.set_membership(&Membership {
        retired: vec![BrokerId(1)],
        is_majority_live: false,
        ..Membership::default()
    });
    three.advance(MOMENT);
    let state = wins(&mut three);
    assert_eq!(state.history.sole_survivors[0].end, Offset(SHORT));
    assert_eq!((state.history.forced_epoch(), state.history.taint()), (Epoch(2), None));
}

#[test]
fn replace_after_counts_only_while_most_brokers_are_live() {
    let mut three = restarted_in(&[1, 3]);
    three.advance_without_ticks(2 * REPLACE_AFTER);
    three.advance(MOMENT);
    waits_with_majority(&mut three, REPLACE_AFTER / 2);
    assert_eq!(three.cas(), None);
    waits_with_majority(&mut three, REPLACE_AFTER / 2);
    assert!(three.cas().is_some());
}

#[test]
fn survivor_that_knows_of_damage_waits_and_taints_when_nobody_is_left() {
    let mut state = state(1, Some(1), &[1, 3]);
    let end = Offset(FULL);
    state.history.committed =
        Some(Committed { end, enqueued: 0, settled: 0, at_ms: 0, term: None, content: None });
    let mut three = restarted(SHORT, state);
    three.advance(MOMENT);
    assert!(!three.machine().awaits_consent_to_loss(), "the other brokers may be starting");
    waits_with_majority(&mut three, 2 * REPLACE_AFTER);
    assert_eq!(three.cas(), None);
    three.set_membership(&Membership {
        retired: vec![BrokerId(1)],
        is_majority_live: true,
        ..Membership::default()
    });
    three.advance(MOMENT);
    assert_eq!(three.cas(), None, "broker 2 is out of sync, but may hold more (G21)");
    assert!(three.machine().awaits_consent_to_loss());
    three.position_of(2, 1, SHORT);
    assert!(!three.machine().awaits_consent_to_loss());
    three.advance(MOMENT);
    assert!(wins(&mut three).history.taint().is_some());
}

#[test]
fn operator_lets_an_unverified_member_lead_without_a_taint() {
    let mut three = restarted_in(&[1, 3]);
    three.handle(Event::ForceLeader(ForceRequest {
        version: version(0),
        last_epoch: Epoch(1),
        log_end: Offset(SHORT),
        given_up: vec![member(1)],
        must_reply: Vec::new(),
        lost: 0,
        maybe_more_lost: false,
    }));
    let state = wins(&mut three);
    assert_eq!(three.serves(), Some(Epoch(2)));
    assert_eq!((state.history.sole_survivors.len(), state.history.taint()), (1, None));
}

#[test]
fn old_member_with_more_takes_over_while_the_survivor_has_committed_nothing() {
    let (mut three, _) = sole_survivor();
    three.advance(Duration::from_secs(2));
    three.follower_joins_epoch(1, Epoch(2), Some(1), FULL);
    assert!(resigns(&three) && !answers_a_follower(&three));
}

#[test]
fn old_member_that_returns_too_late_taints_the_queue_before_it_is_answered() {
    let (mut three, _) = sole_survivor();
    three.follower_joins_epoch(2, Epoch(2), None, 0);
    three.durable_at(2, SHORT + 1);
    let swap = three.cas().expect("broker 2 replaces broker 1");
    three.cas_completes(&swap, CasOutcome::Done { version: version(2) });
    assert_eq!(three.serves(), Some(Epoch(2)));

    three.take_effects();
    three.follower_joins_epoch(1, Epoch(2), Some(1), FULL);
    assert!(!answers_a_follower(&three));
    let taint = three.cas().expect("the leader marks the queue");
    assert_eq!(taint.1.history.taint().unwrap().epoch, Epoch(2));
    three.cas_completes(&taint, CasOutcome::Done { version: version(3) });
    assert!(answers_a_follower(&three));
}

#[test]
fn old_member_sets_aside_what_the_survivor_lacks() {
    let (_, state) = sole_survivor();
    let mut one = Fixture::restarted(1, &[(1, 0)], FULL);
    one.reads_state(state, 1);
    one.epoch_ends(3, 2, Some(1), SHORT);
    assert!(one.effects().iter().any(|effect| matches!(effect, Effect::Superseded { .. })));
    assert!(!one.effects().iter().any(|effect| matches!(effect, Effect::Truncate { .. })));
}

#[test]
fn follower_is_rebuilt_if_the_leader_lacks_only_a_committed_epoch_start() {
    let mut two = Fixture::follower_of_three(2);
    two.restart_with_log(&[(1, 0), (2, SHORT)], SHORT + 1, SHORT + 1);
    two.reads_state(state(3, Some(3), &[1, 3]), 5);
    two.epoch_ends(3, 3, Some(1), SHORT);
    assert!(two.effects().iter().any(|effect| matches!(effect, Effect::Superseded { .. })));
    assert_eq!(two.stopped(), None);
}

#[test]
fn follower_with_less_than_it_acknowledged_is_named_and_leaves_the_isr() {
    let mut one = Fixture::leader_of_three();
    one.appends(FULL - 1);
    one.durable_here();
    one.durable_at(3, FULL);
    one.follower_subscribes(next_incarnation(3), Epoch(1), Some(1), SHORT);
    let (broker, end, acknowledged) = (BrokerId(3), Offset(SHORT), Offset(FULL));
    let warning = Effect::Warn(Warning::FollowerLostData { broker, end, acknowledged });
    assert!(one.effects().contains(&warning));
    assert_eq!(brokers(&one.cas().expect("the ISR shrinks").1.isr), [1, 2]);
    one.durable_at(2, FULL);
    assert_eq!(one.high_watermark(), Offset(1), "the old acknowledgement must be void");
}

/// Epoch 1 committed up to `FULL`, and has only bookkeeping records from `content_end` on.
fn committed_to_full(content_end: u64) -> Committed {
    let term = Some((Epoch(1), Offset(0)));
    let content = Some((Epoch(1), Offset(content_end)));
    Committed { end: Offset(FULL), enqueued: content_end - 1, settled: 0, at_ms: 0, term, content }
}

#[test]
fn lost_bookkeeping_records_force_an_epoch_without_a_taint() {
    let mut state = state(1, Some(1), &[1, 3]);
    state.history.committed = Some(committed_to_full(SHORT));
    let mut three = restarted(SHORT, state);
    three.positions_agree(&[1, 2]);
    three.advance(MOMENT);
    let history = wins(&mut three).history;
    assert_eq!((history.forced_epoch(), history.taint()), (Epoch(2), None));
}

#[test]
fn leader_confirms_and_delivers_nothing_after_its_final_offset() {
    let mut one = Fixture::leader_of_three();
    one.appends(FULL - 1);
    one.handle(Event::ShutDown(Committed { end: Offset(1), ..committed_to_full(1) }));
    let cas = one.cas().expect("the leader records its final offset");
    assert_eq!(cas.1.shutdown().unwrap().last, (Epoch(1), Offset(1)));
    one.durable_here();
    one.durable_at(2, FULL);
    one.durable_at(3, FULL);
    assert_eq!((one.high_watermark(), one.lease_members()), (Offset(1), None));
    assert!(one.machine().owes_final_offset());
    one.cas_completes(&cas, CasOutcome::Done { version: version(1) });
    assert!(!one.machine().owes_final_offset());
}

/// A leader of release 0.1.4 preserves the record, and confirms more in epoch 2.
#[test]
fn final_offset_counts_only_in_its_epoch() {
    for (epoch, campaigns) in [(1, true), (2, false)] {
        let mut state = state(epoch, Some(1), &[1, 2]);
        let last = (Epoch(1), Offset(FULL));
        state.history.shutdown =
            Some(Shutdown { epoch: Epoch(1), last, unknown: Default::default() });
        let mut three = restarted(FULL, state);
        three.advance(MOMENT);
        assert_eq!(three.cas().is_some(), campaigns);
    }
}

#[test]
fn replica_that_proves_a_loss_is_superseded_before_it_has_read_the_taint() {
    let mut two = Fixture::follower_of_three(2);
    two.restart_with_log(&[(1, 0)], FULL, FULL);
    let mut state = state(2, Some(3), &[1, 3]);
    state.history.unverified_epoch = Some(Epoch(2));
    two.reads_state(state, 5);
    two.epoch_ends(3, 2, Some(1), SHORT);
    assert!(two.effects().iter().any(|effect| matches!(effect, Effect::Superseded { .. })));
}

/// All brokers stop at once, and the leadership reaches broker 2 when nobody follows any more.
#[test]
fn leader_that_never_served_records_what_it_inherited() {
    let mut two = Fixture::follower_of_three(2);
    two.restart_with_log(&[(1, 0)], FULL, SHORT);
    two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
    let committed = Committed { end: Offset(SHORT), ..committed_to_full(SHORT) };
    two.handle(Event::ShutDown(committed));
    let (_, state) = two.cas().expect("the leader records its final offset");
    assert_eq!(state.shutdown().unwrap().last, (Epoch(1), Offset(FULL)));
    assert_eq!(state.history.committed, Some(committed));
}

#[test]
fn first_unverified_epoch_is_recorded_once() {
    for (before, after) in [(None, Some(Epoch(2))), (Some(Epoch(1)), Some(Epoch(1)))] {
        let mut state = state(1, Some(1), &[1, 2, 3]);
        state.history.first_unverified_epoch = before;
        let mut three = restarted(SHORT, state);
        three.position_of(2, 1, SHORT);
        three.advance(MOMENT);
        assert_eq!(wins(&mut three).history.first_unverified_epoch, after);
    }
}

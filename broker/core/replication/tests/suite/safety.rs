//! Safety rules whose removal no other test detects (see `verification/mutants`), each with the
//! scenario that needs it.

use std::time::Duration;

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, Epoch, Member, Offset, StoreId};
use bellwether_protocol::peer::Subscription;
use bellwether_replication::{CasOutcome, Effect, Event};
use uuid::Uuid;

use super::fixture::*;

/// Broker 1 was elected without knowing how far its log is committed. A replica can be past that
/// stale high watermark and still lack confirmed records. In the ISR it could lead without them
/// (G1).
#[test]
fn a_replica_past_a_stale_high_watermark_does_not_join_before_the_epoch_start() {
    let mut one = Fixture::leader_of_three();
    one.restart_with_log(&[(1, 0)], 8, 2);
    one.reads_state(state(2, Some(1), &[1, 2]), 3);
    one.durable_here();
    one.follower_joins_epoch(3, Epoch(2), Some(1), 5);
    one.durable_at(3, 8);
    assert_eq!(one.cas(), None, "broker 2 may have confirmed more with the previous leader");
    one.durable_at(3, 9);
    assert_eq!(brokers(&one.cas().expect("broker 3 has the leader's whole log").1.isr), [1, 2, 3]);
}

/// Appending after its divergent tail, the follower would hold different records from its leader at
/// the same offsets.
#[test]
fn a_follower_with_a_longer_log_is_not_streamed_to_before_it_truncates() {
    let mut one = Fixture::leader_of_three();
    let streams = |one: &Fixture| one.effects().iter().any(|e| matches!(e, Effect::Stream { .. }));
    one.follower_joins(2, Some(1), 4);
    assert!(!streams(&one), "the follower's last records diverge from the leader's");
    assert_eq!(
        one.lease_members(),
        Some(vec![incarnation(2), incarnation(3)]),
        "the earlier subscription still counts"
    );
    one.follower_joins(2, Some(1), 1);
    assert!(streams(&one));
}

/// The outcome of uncommitted appends is unknown when their leader leaves (G11), so a drain waits
/// for them.
#[test]
fn a_draining_leader_waits_for_partly_replicated_records() {
    let mut one = Fixture::leader_of_three();
    one.appends(2);
    one.durable_here();
    one.durable_at(2, 3);
    one.handle(Event::HandOver);
    assert_eq!(one.cas(), None, "broker 2 has everything, and broker 3 has not");
    one.durable_at(3, 3);
    assert_eq!(one.cas().expect("all is committed").1.leader, Some(incarnation(2)));
}

#[test]
fn a_confirm_waits_for_the_leaders_own_disk() {
    let mut one = Fixture::leader_of_three();
    one.appends(5);
    one.durable_at(2, 6);
    one.durable_at(3, 6);
    assert_eq!(one.high_watermark(), Offset(1), "the leader has not synced the records");
    one.durable_here();
    assert_eq!(one.high_watermark(), Offset(6));
}

/// A follower reports its offset as soon as the logs agree. A leader that served from then on could
/// deliver records that only it has (G4).
#[test]
fn a_leader_does_not_serve_merely_because_all_logs_agree() {
    let mut one = Fixture::fresh_leader();
    one.durable_here();
    one.follower_joins(2, None, 0);
    one.follower_joins(3, None, 0);
    one.durable_at(2, 1);
    one.durable_at(3, 0);
    assert_eq!(one.serves(), None, "broker 3 has not synced the start of the epoch");
    one.durable_at(3, 1);
    assert_eq!(one.serves(), Some(Epoch(1)));
}

/// The follower lacks the leader's epoch 2, and the leader lacks the follower's epoch 3. Other
/// records were confirmed at those offsets.
#[test]
fn a_follower_truncates_its_own_epoch_where_the_leader_has_another() {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.restart_with_log(&[(1, 0), (3, 4)], 8, 2);
    three.reads_state(state(4, Some(2), &[2, 3]), 5);
    three.epoch_ends(2, 4, Some(2), 6);
    assert!(three.effects().contains(&Effect::Truncate { to: Offset(4) }));
}

/// The broker may have granted a lease just before it restarted, and the holder may still be
/// delivering (G3).
#[test]
fn a_restarted_broker_delivers_only_after_any_forgotten_lease_grant_has_expired() {
    let mut one = Fixture::just_started();
    let started = one.now();
    one.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    one.replicate_epoch_start(Epoch(1), &[2, 3]);
    assert_eq!(one.deliver_from(), Some(started + Duration::from_millis(300)));
}

/// The ISR was edited by hand, or `min_isr` was raised. One disk does not meet the guarantee (G1).
#[test]
fn an_isr_below_min_isr_confirms_nothing_until_another_member_has_joined() {
    let mut one = Fixture::fresh_leader_with_isr(&[1]);
    one.durable_here();
    one.follower_joins(2, None, 0);
    one.durable_at(2, 1);
    let joins = one.cas().expect("broker 2 has everything");
    assert_eq!(one.high_watermark(), Offset(0), "broker 2 is not known to be in the ISR yet");
    one.cas_completes(&joins, CasOutcome::Done { version: version(1) });
    assert_eq!(one.high_watermark(), Offset(1));
}

/// The CAS that removes broker 3 may have been refused, with the answer lost. Broker 3 could then
/// be elected without the records that the others report meanwhile.
#[test]
fn reports_during_an_undecided_shrink_confirm_nothing() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.advance(Duration::from_millis(1_500));
    let shrink = one.cas().expect("broker 3 lags");
    assert_eq!(brokers(&shrink.1.isr), [1, 2]);
    one.cas_completes(&shrink, CasOutcome::Undecided);
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 3);
    assert_eq!(one.high_watermark(), Offset(1));
    one.cas_completes(&shrink, CasOutcome::Done { version: version(1) });
    assert_eq!(one.high_watermark(), Offset(3));
}

/// Broker 2 is killed, and the CAS that removes it may be lost. After a restart it would be in the
/// ISR, and could be elected without the messages confirmed meanwhile (G1).
#[test]
fn a_dead_member_is_waited_for_until_it_is_out_of_the_isr() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.handle(Event::ProcessDead { incarnation: incarnation(2) });
    let shrink = one.cas().expect("broker 2 is dead");
    one.appends(1);
    one.durable_here();
    one.durable_at(3, 2);
    assert_eq!(one.high_watermark(), Offset(1));
    one.cas_completes(&shrink, CasOutcome::Done { version: version(1) });
    assert_eq!(one.high_watermark(), Offset(2));
}

/// Broker 2 lags, then catches up while it is being swapped for broker 3. If its report were
/// enough, broker 3 would enter the ISR without a confirmed message (G1).
#[test]
fn confirms_wait_for_a_member_that_is_being_swapped_in() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.appends(1);
    one.durable_here();
    one.advance(Duration::from_millis(1_500));
    one.follower_joins(3, None, 0);
    one.durable_at(3, 1);
    assert_eq!(brokers(&one.cas().expect("broker 3 has all that is committed").1.isr), [1, 3]);
    one.durable_at(2, 2);
    assert_eq!(one.high_watermark(), Offset(1));
    one.durable_at(3, 2);
    assert_eq!(one.high_watermark(), Offset(2));
}

/// The leader has lost broker 2, and its CAS to continue alone may never arrive. Broker 2 could be
/// elected instead, and confirm the settle of a message that this leader would redeliver (G3).
#[test]
fn delivery_needs_a_members_lease_grant_until_it_is_out_of_the_isr() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.reads_state(QueueState { min_isr: 1, ..state(1, Some(1), &[1, 2]) }, 1);
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.advance(Duration::from_millis(1_500));
    let shrink = one.cas().expect("broker 2 is disconnected");
    one.cas_completes(&shrink, CasOutcome::Undecided);
    assert_eq!(one.lease_members(), None, "broker 2 may lead by now");
    one.cas_completes(&shrink, CasOutcome::Done { version: version(2) });
    assert_eq!(one.lease_members(), Some(Vec::new()));
}

/// Four replicas, of which brokers 1 and 2 are in the ISR.
fn two_of_four() -> QueueState {
    QueueState { replicas: [1, 2, 3, 4].map(BrokerId).to_vec(), ..state(1, Some(1), &[1, 2]) }
}

/// Broker 3 disconnects while the CAS that adds it is undecided.
fn leader_with_undecided_join() -> Fixture {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.reads_state(two_of_four(), 1);
    one.follower_joins(3, None, 0);
    one.follower_joins(4, None, 0);
    one.durable_at(3, 1);
    let joins = one.cas().expect("broker 3 has everything");
    assert_eq!(brokers(&joins.1.isr), [1, 2, 3]);
    one.cas_completes(&joins, CasOutcome::Undecided);
    one.handle(Event::InboundDown { peer: incarnation(3) });
    one
}

/// A read returns the old ISR while the CAS may still be in flight. Applied later, the CAS would
/// add a replica that lacks the messages confirmed meanwhile (G1).
#[test]
fn confirms_wait_for_a_proposed_member_after_a_read_of_the_old_isr() {
    let mut one = leader_with_undecided_join();
    one.reads_state(two_of_four(), 1);
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    assert_eq!(one.high_watermark(), Offset(1));
    one.reads_state(two_of_four(), 2);
    assert_eq!(
        one.high_watermark(),
        Offset(2),
        "the version has advanced, so the CAS cannot apply"
    );
}

/// The first attempt was applied and its answer lost, so the resend is refused. Treating that as
/// final would leave broker 3 in the ISR without a confirmed message (G1).
#[test]
fn confirms_wait_for_a_proposed_member_after_a_refusal_until_the_isr_is_read() {
    let mut one = leader_with_undecided_join();
    let isr = [1, 2, 3].map(member).to_vec();
    let joins = (version(1), QueueState { isr, ..two_of_four() });
    one.cas_completes(&joins, CasOutcome::Refused);
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    assert_eq!(one.high_watermark(), Offset(1));
}

/// The resend may be refused because the first attempt was applied. Treating that as final, the
/// candidate would keep reporting to the leader that it has deposed (G2).
#[test]
fn a_refused_candidate_follows_the_old_leader_only_after_reading_that_it_lost() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    let campaign = two.cas().expect("the replica campaigns");
    two.cas_completes(&campaign, CasOutcome::Undecided);
    two.cas_completes(&campaign, CasOutcome::Refused);
    assert!(two.effects().contains(&Effect::ReadState));
    // A stale read from a lagging coordinator server.
    let (state, version) = (state(1, Some(1), &[1, 2, 3]), version(0));
    two.handle(Event::State { state, version, synced: false });
    assert_eq!(two.follows(), None, "broker 2 may already be the leader");
    two.reads_state(campaign.1.clone(), 1);
    assert_eq!(two.leads(), Some(Epoch(2)));
}

/// Two proposals would name the same version, and either could be applied. Waiting only for the
/// members of the second would not be enough (G1).
#[test]
fn no_second_member_is_proposed_while_a_join_is_undecided() {
    let mut one = leader_with_undecided_join();
    one.durable_at(4, 1);
    assert_eq!(one.cas(), None, "broker 4 has caught up, but must wait for the pending CAS");
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.durable_at(4, 2);
    assert_eq!(one.high_watermark(), Offset(1));
}

/// The leader would resume delivering under its successor's last lease grant, and the successor of
/// a handover does not wait for that lease (G3).
#[test]
fn a_read_of_the_old_state_does_not_cancel_an_undecided_handover() {
    let belongs_to_3 = || {
        let replicas = [3, 1, 2].map(BrokerId).to_vec();
        QueueState { replicas, ..state(1, Some(1), &[1, 2, 3]) }
    };
    let mut one = Fixture::leader_of_three();
    one.reads_state(belongs_to_3(), 1);
    one.advance(Duration::from_secs(6));
    one.handle(Event::MoveLeadership);
    let moves = one.cas().expect("the leader hands over");
    one.cas_completes(&moves, CasOutcome::Undecided);
    // Keep the leader from proposing the handover again at once.
    one.set_unready(&[3]);
    one.reads_state(belongs_to_3(), 1);
    assert_eq!((one.leads(), one.lease_members()), (None, None), "broker 3 may lead by now");
    one.reads_state(belongs_to_3(), 2);
    assert_eq!(one.leads(), Some(Epoch(1)), "the version has advanced, so the CAS cannot apply");
}

/// Broker 2 returns with an empty disk before its old connection is known to be down. If it counted
/// as the old member, that member would never leave the ISR, and confirms would wait for a lost
/// disk (G10).
#[test]
fn a_broker_that_returns_with_a_new_disk_replaces_its_old_member() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    let rebuilt = Member { store: StoreId(Uuid::from_u128(22)), ..member(2) };
    let (from, epoch) = (next_incarnation(2), Epoch(1));
    let subscription = Subscription {
        queue: queue(),
        epoch,
        member: rebuilt,
        last_epoch: None,
        log_end: Offset(0),
        number: 1,
        rank: None,
        evidence: None,
    };
    one.handle(Event::Subscribe { from, subscription });
    assert_eq!(one.lease_members(), None, "the member that granted the lease is gone");
    one.handle(Event::Durable { from, epoch, end: Offset(1) });
    let (_, swapped) = one.cas().expect("the new member has caught up");
    assert_eq!(swapped.isr, [member(1), rebuilt]);
}

/// The answer to the first CAS arrives while the second is in flight. If it decided the second,
/// confirms would stop waiting for broker 2, which could be elected without them (G1).
#[test]
fn a_late_cas_answer_does_not_decide_the_next_cas() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(QueueState { min_isr: 1, ..state(1, Some(1), &[1, 2, 3]) }, 1);
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.advance(Duration::from_millis(1_500));
    let first = one.cas().expect("broker 3 lags");
    assert_eq!(brokers(&first.1.isr), [1, 2]);
    one.reads_state(first.1.clone(), 2);
    one.appends(1);
    one.durable_here();
    // The leader keeps its last follower for 8 s.
    one.advance(Duration::from_secs(9));
    let second = one.cas().expect("broker 2 lags, too");
    assert_eq!(brokers(&second.1.isr), [1]);
    one.cas_completes(&first, CasOutcome::Done { version: version(2) });
    assert_eq!(one.high_watermark(), Offset(2));
    one.cas_completes(&second, CasOutcome::Done { version: version(3) });
    assert_eq!(one.high_watermark(), Offset(3));
}

/// Broker 2's last report arrives after it has returned with an empty disk. If the report counted
/// for the new replica, that replica could join the ISR and be elected with an empty log (G1).
#[test]
fn a_report_from_an_earlier_incarnation_does_not_count_for_a_new_disk() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    let subscription = Subscription {
        queue: queue(),
        epoch: Epoch(1),
        member: Member { store: StoreId(Uuid::from_u128(22)), ..member(2) },
        last_epoch: None,
        log_end: Offset(0),
        number: 1,
        rank: None,
        evidence: None,
    };
    one.handle(Event::Subscribe { from: next_incarnation(2), subscription });
    one.durable_at(2, 1);
    assert_eq!(one.cas(), None, "the new replica has not reported");
}

/// The leader learns that an earlier incarnation of broker 2 has expired after the next one has
/// subscribed. If that one were considered dead, it would be ignored and never resubscribe, and
/// publishes would be refused forever (G10).
#[test]
fn the_expiry_of_an_earlier_incarnation_does_not_affect_the_current_one() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.handle(Event::InboundDown { peer: incarnation(2) });
    let (from, epoch) = (next_incarnation(2), Epoch(1));
    let subscription = Subscription {
        queue: queue(),
        epoch,
        member: member(2),
        last_epoch: Some(epoch),
        log_end: Offset(1),
        number: 1,
        rank: None,
        evidence: None,
    };
    one.handle(Event::Subscribe { from, subscription });
    one.handle(Event::SessionExpired { incarnation: incarnation(2) });
    assert!(!one.lacks_min_isr());
    one.appends(1);
    one.durable_here();
    one.handle(Event::Durable { from, epoch, end: Offset(2) });
    assert_eq!(one.high_watermark(), Offset(2));
}

//! Moving leadership to the preferred leader, moving replicas to other brokers, and removing
//! replicas.

use std::time::Duration;

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, Epoch, Offset, StoreId};
use bellwether_replication::{CasOutcome, Effect, Event};
use uuid::Uuid;

use crate::fixture::*;

fn on(replicas: &[u32], state: QueueState) -> QueueState {
    QueueState { replicas: replicas.iter().copied().map(BrokerId).collect(), ..state }
}

fn three_in_sync() -> QueueState {
    state(1, Some(1), &[1, 2, 3])
}

#[test]
fn leadership_moves_to_the_preferred_leader_after_a_delay() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 1);
    one.handle(Event::MoveLeadership);
    assert_eq!(one.cas(), None, "broker 1 has only just become leader");
    one.advance(Duration::from_secs(6));
    one.handle(Event::MoveLeadership);
    let (_, proposal) = one.cas().expect("the leader hands over");
    assert_eq!((proposal.leader, proposal.epoch), (Some(incarnation(3)), Epoch(2)));
    assert_eq!(brokers(&proposal.isr), [1, 2, 3], "a move does not change the ISR");
    assert_eq!(
        (one.leads(), one.lease_members()),
        (None, None),
        "the old leader must stop delivering"
    );
}

/// A leader with a full disk must not keep refusing publishes that another broker has space for.
#[test]
fn a_leader_with_a_full_disk_hands_over_at_once_to_a_ready_member() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::MoveLeadership);
    assert_eq!(
        (one.cas(), one.is_non_preferred_leader()),
        (None, false),
        "broker 1 is the preferred leader"
    );
    one.set_unready(&[1, 2]);
    assert!(one.is_non_preferred_leader());
    one.handle(Event::MoveLeadership);
    let (_, proposal) = one.cas().expect("the leader hands over");
    assert_eq!((proposal.leader, proposal.epoch), (Some(incarnation(3)), Epoch(2)));
    assert_eq!(brokers(&proposal.isr), [1, 2, 3], "the old leader stays in the ISR");
}

/// Settles and deletes still work on a full disk. If no broker could accept publishes, leadership
/// stays put and does not bounce between them.
#[test]
fn leadership_does_not_move_when_every_disk_is_full() {
    let mut one = Fixture::leader_of_three();
    one.set_unready(&[1, 2, 3]);
    one.advance(Duration::from_secs(6));
    one.handle(Event::MoveLeadership);
    assert_eq!((one.cas(), one.leads()), (None, Some(Epoch(1))));
}

/// Only an ISR member holds every confirmed message (G1), and only a connected follower can receive
/// the rest.
#[test]
fn a_leader_with_a_full_disk_does_not_hand_over_to_a_lagging_or_disconnected_replica() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.follower_joins(3, None, 0);
    one.set_unready(&[1]);
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.handle(Event::MoveLeadership);
    assert_eq!((one.cas(), one.leads()), (None, Some(Epoch(1))));
}

/// A leader that assumed that its CAS had failed could lead alongside its successor.
#[test]
fn an_undecided_move_is_awaited_and_a_refused_one_is_aborted_after_its_timeout() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 1);
    one.advance(Duration::from_secs(6));
    one.handle(Event::MoveLeadership);
    let moves = one.cas().expect("the leader hands over");
    one.cas_completes(&moves, CasOutcome::Undecided);
    one.advance(Duration::from_secs(5));
    assert_eq!(one.leads(), None, "the successor may already lead");
    one.cas_completes(&moves, CasOutcome::Refused);
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 2);
    assert_eq!(one.leads(), Some(Epoch(1)), "the CAS was refused and the move has timed out");
    assert!(one.lease_members().is_some());
}

#[test]
fn a_move_waits_until_all_is_committed_and_is_aborted_on_timeout() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 1);
    one.advance(Duration::from_secs(6));
    one.appends(5);
    one.durable_here();
    one.durable_at(3, 6);
    one.handle(Event::MoveLeadership);
    assert_eq!((one.cas(), one.leads()), (None, None), "broker 2 has not reported");
    one.advance(Duration::from_millis(1_100));
    assert_eq!(one.leads(), Some(Epoch(1)), "the move is aborted so that clients are served again");
}

/// While the move waits for commits, broker 2 considers the leader dead and is elected. If broker 1
/// aborted the move and kept leading, it would add itself to the ISR of an epoch whose messages it
/// lacks (G2).
#[test]
fn a_leader_that_is_deposed_while_a_move_waits_follows_its_successor() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 1);
    one.advance(Duration::from_secs(6));
    one.appends(1);
    one.handle(Event::MoveLeadership);
    assert_eq!((one.cas(), one.leads()), (None, None), "the move waits for brokers 2 and 3");
    one.reads_state(on(&[3, 1, 2], state(2, Some(2), &[2, 3])), 2);
    one.advance(Duration::from_millis(1_100));
    assert_eq!((one.leads(), one.follows()), (None, Some((incarnation(2), Epoch(2)))));
}

#[test]
fn a_drain_aborts_a_pending_move_and_hands_over() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 1);
    one.advance(Duration::from_secs(6));
    one.appends(5);
    one.handle(Event::MoveLeadership);
    one.handle(Event::HandOver);
    assert!(one.effects().contains(&Effect::MoveAborted) && one.leads().is_none());
    one.durable_here();
    one.durable_at(2, 6);
    one.durable_at(3, 6);
    let (_, proposal) = one.cas().expect("the leader hands over once all is committed");
    assert_eq!(proposal.leader, Some(incarnation(3)), "the successor is the preferred leader");
}

#[test]
fn leadership_does_not_move_to_a_disconnected_member() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 1);
    one.advance(Duration::from_secs(6));
    one.handle(Event::InboundDown { peer: incarnation(3) });
    one.handle(Event::MoveLeadership);
    assert_eq!((one.cas(), one.leads()), (None, Some(Epoch(1))));
}

/// The preferred leader's disk is recovering from a stall. It would decline each handover, and the
/// queue would have no leader until another replica campaigned.
#[test]
fn leadership_moves_to_a_member_with_a_recovering_disk_only_once_it_is_ready() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 1);
    one.set_unready(&[3]);
    one.advance(Duration::from_mins(1));
    one.handle(Event::MoveLeadership);
    assert_eq!((one.cas(), one.leads()), (None, Some(Epoch(1))), "broker 3 would decline");
    one.set_unready(&[]);
    one.handle(Event::MoveLeadership);
    assert_eq!(one.cas().expect("broker 3 is ready").1.leader, Some(incarnation(3)));
}

#[test]
fn a_move_is_aborted_at_once_when_the_successors_disk_stalls() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 1);
    one.advance(Duration::from_secs(6));
    one.appends(1);
    one.handle(Event::MoveLeadership);
    assert_eq!(one.leads(), None, "the move waits for brokers 2 and 3");
    one.set_unready(&[3]);
    one.advance(Duration::from_millis(10));
    assert_eq!((one.cas(), one.leads()), (None, Some(Epoch(1))));
    assert!(
        one.effects().contains(&Effect::MoveAborted),
        "clients that were held back must be served"
    );
}

#[test]
fn a_draining_leader_prefers_a_ready_successor_but_accepts_any() {
    let mut one = Fixture::leader_of_three();
    one.set_unready(&[2]);
    one.handle(Event::HandOver);
    assert_eq!(
        one.cas().expect("the leader hands over").1.leader,
        Some(incarnation(3)),
        "broker 3 is later in the replica set, but ready"
    );

    let mut one = Fixture::leader_of_three();
    one.set_unready(&[2, 3]);
    one.handle(Event::HandOver);
    assert_eq!(
        one.cas().expect("the leader hands over although no member is ready").1.leader,
        Some(incarnation(2))
    );
}

#[test]
fn a_leader_outside_the_replica_set_hands_over_to_the_first_eligible_successor() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[4, 3, 2], three_in_sync()), 1);
    one.advance(Duration::from_secs(6));
    one.handle(Event::MoveLeadership);
    let (_, proposal) = one.cas().expect("the leader hands over");
    assert_eq!(proposal.leader, Some(incarnation(3)), "broker 4 holds nothing yet");
}

/// Otherwise publishes would be refused until a new replica has caught up (G18).
#[test]
fn a_full_leader_hands_over_to_a_departing_member_while_all_replicas_move() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(on(&[4, 5, 6], three_in_sync()), 1);
    one.advance(Duration::from_secs(6));
    one.set_unready(&[1, 2]);
    one.handle(Event::MoveLeadership);
    let (_, proposal) = one.cas().expect("the leader hands over");
    assert_eq!(proposal.leader, Some(incarnation(3)));
}

/// If the replica rejoined the ISR, it would be relied on for data that it is about to delete (G1).
#[test]
fn a_replica_outside_the_replica_set_deletes_its_log_only_once_its_removal_is_recorded() {
    let mut three = Fixture::follower_of_three(3);
    three.reads_state(on(&[1, 2, 4], three_in_sync()), 1);
    assert_eq!(three.cas(), None, "broker 3 is still in the ISR");
    three.reads_state(on(&[1, 2, 4], state(1, Some(1), &[1, 2, 4])), 2);
    let leaves = Effect::Unsubscribe { leader: incarnation(1), epoch: Epoch(1) };
    assert!(three.effects().contains(&leaves), "broker 3 must stop reporting");
    let removal = three.cas().expect("the replica proposes its removal");
    assert_eq!(removal.1.given_up, [member(3)]);
    assert!(!three.effects().contains(&Effect::Removed));
    three.cas_completes(&removal, CasOutcome::Undecided);
    assert!(!three.effects().contains(&Effect::Removed), "broker 3 may be back in the replica set");
    three.cas_completes(&removal, CasOutcome::Done { version: version(3) });
    assert!(three.effects().contains(&Effect::Removed));
}

/// A broker that has no log, but finds its store id in the ISR, treats the queue as new and would
/// campaign with an empty log (G1).
#[test]
fn a_rebuilding_replica_is_not_removed_while_its_old_member_is_in_the_isr() {
    let mut three = Fixture::follower_of_three(3);
    let store = StoreId(Uuid::from_u128(33));
    three.handle(Event::LogLost { store, why: "a record is corrupt".to_owned() });
    three.reads_state(on(&[1, 2, 4], state(1, Some(1), &[1, 2, 4, 3])), 1);
    assert_eq!(three.cas(), None);
    three.reads_state(on(&[1, 2, 4], state(1, Some(1), &[1, 2, 4])), 2);
    assert_eq!(
        three.cas().expect("the replica now proposes its removal").1.given_up[0].store,
        store
    );
}

/// The replica may be the last to hold data that the ISR members are about to lose.
#[test]
fn a_replica_outside_the_replica_set_keeps_its_log_until_the_whole_set_is_in_sync() {
    let mut three = Fixture::follower_of_three(3);
    three.reads_state(on(&[1, 2, 4], state(1, Some(1), &[1, 2])), 1);
    assert_eq!(three.cas(), None, "broker 4 has nothing yet");
    three.reads_state(on(&[1, 2, 4], state(1, Some(1), &[1, 2, 4])), 2);
    assert!(three.cas().is_some());
}

/// `min_isr` is raised from 1 to 2, and then both followers fall silent. With the old value, the
/// leader would remove both and confirm with one disk (G1).
#[test]
fn a_raised_min_isr_applies_to_the_current_leader() {
    let mut one = Fixture::leader_of_three();
    one.reads_state(QueueState { min_isr: 1, ..three_in_sync() }, 1);
    one.reads_state(QueueState { min_isr: 2, ..three_in_sync() }, 2);
    one.appends(1);
    one.durable_here();
    one.advance(Duration::from_millis(1_500));
    let shrink = one.cas().expect("both followers lag");
    assert_eq!(shrink.1.isr.len(), 2, "one follower must stay in the ISR");
    one.cas_completes(&shrink, CasOutcome::Done { version: version(3) });
    assert_eq!(one.high_watermark(), Offset(1), "the record is on only one disk");
}

/// Otherwise the leader would shrink the ISR below the new `min_isr`.
#[test]
fn a_min_isr_raised_during_a_move_applies_at_once() {
    let mut one = Fixture::leader_of_three();
    let few = QueueState { min_isr: 1, ..on(&[3, 1, 2], three_in_sync()) };
    one.reads_state(few, 1);
    one.advance(Duration::from_secs(6));
    one.appends(1);
    one.durable_here();
    one.handle(Event::MoveLeadership);
    one.reads_state(on(&[3, 1, 2], three_in_sync()), 2);
    one.take_effects();
    one.advance(Duration::from_millis(2_500));
    assert_eq!(one.leads(), Some(Epoch(1)), "neither follower reported in time");
    let (_, proposal) = one.cas().expect("both followers lag");
    assert_eq!(proposal.isr.len(), 2, "one follower must stay in the ISR");
}

#[test]
fn a_replica_reassigned_before_its_removal_follows_again() {
    let mut three = Fixture::follower_of_three(3);
    three.reads_state(on(&[1, 2, 4], state(1, Some(1), &[1, 2, 4])), 1);
    let removal = three.cas().expect("the replica proposes its removal");
    three.cas_completes(&removal, CasOutcome::Refused);
    three.reads_state(state(1, Some(1), &[1, 2]), 2);
    assert!(!three.effects().contains(&Effect::Removed));
    assert_eq!(three.follows(), Some((incarnation(1), Epoch(1))));
    assert!(three.subscription().is_some());
}

/// Broker 3 reports the whole log and then deletes it. It is added to the replica set again before
/// the leader learns that it has unsubscribed.
#[test]
fn a_report_from_before_a_removal_does_not_add_the_replica_to_the_isr() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.follower_joins(3, Some(1), 1);
    let mut gave_up = state(1, Some(1), &[1, 2]);
    gave_up.given_up = vec![member(3)];
    one.reads_state(gave_up, 1);
    one.durable_at(3, 1);
    one.advance(Duration::from_millis(100));
    assert_eq!(one.cas(), None, "broker 3 has deleted its log");
    one.reads_state(state(1, Some(1), &[1, 2]), 2);
    one.advance(Duration::from_millis(100));
    let joins = one.cas().expect("without the given_up entry, broker 3 joins");
    assert_eq!(brokers(&joins.1.isr), [1, 2, 3]);
}

#[test]
fn a_replica_outside_the_replica_set_does_not_join_the_isr() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.reads_state(on(&[1, 2], state(1, Some(1), &[1, 2])), 1);
    one.follower_joins(3, Some(1), 1);
    one.durable_at(3, 1);
    one.advance(Duration::from_millis(100));
    assert_eq!(one.cas(), None);
}

/// A leader that does not know of the corruption hands over to the follower's old member.
#[test]
fn a_rebuilt_replica_resigns_when_its_old_member_is_named_leader() {
    let mut two = Fixture::follower_of_three(2);
    let store = StoreId(Uuid::from_u128(22));
    two.handle(Event::LogLost { store, why: "a record is corrupt".to_owned() });
    two.reads_state(state(1, Some(1), &[1, 2, 3]), 0);
    let epochs = vec![(Epoch(1), Offset(0))];
    two.handle(Event::SnapshotInstalled { at: Offset(1), epochs });
    two.take_effects();
    two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
    assert_eq!(two.leads(), None);
    let resigns = two.cas().expect("broker 2 resigns so that another replica can campaign");
    assert_eq!(resigns.1.leader, None);
    two.reads_state(QueueState { leader: None, ..state(2, None, &[1, 2, 3]) }, 2);
    assert_eq!(two.stopped(), None, "the replica must not stay stopped");
}

/// Broker 3 removes a replica and, in the same epoch, is reassigned and catches up with a new one.
/// If the removal entry of the first applied to the second, an ISR member would delete confirmed
/// messages (G1).
#[test]
fn a_replica_keeps_its_log_although_an_earlier_one_on_its_broker_was_removed() {
    let mut three = Fixture::follower_with_store(3, 33, &[1, 2]);
    let mut again = three_in_sync();
    again.isr[2].store = StoreId(Uuid::from_u128(33));
    again.given_up = vec![member(3)];
    three.reads_state(again, 1);
    assert!(!three.effects().contains(&Effect::Removed));
    assert_eq!(three.follows(), Some((incarnation(1), Epoch(1))));
}

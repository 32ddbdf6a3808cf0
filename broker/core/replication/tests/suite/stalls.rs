//! Stalled and full disks: the leader resigns while it still can, and does not campaign again too
//! soon.

use std::time::Duration;

use bellwether_coordinator::records::{QueueState, Trigger};
use bellwether_protocol::ids::{Epoch, Member, Offset, StoreId};
use bellwether_replication::{CasOutcome, Effect, Event};
use uuid::Uuid;

use crate::fixture::*;

/// The reason for the last resignation, as shown to operators.
fn why(state: &QueueState) -> &str {
    &state.history.resignation.as_ref().expect("a resignation is recorded").why
}

/// `bellwether elections` must show the stalled disk as the reason, not only "Resigned".
#[test]
fn the_election_after_a_disk_stall_records_why_the_leader_resigned() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::DiskStalled(true));
    let resigned = one.cas().unwrap().1;
    let mut two = Fixture::follower_of_three(2);
    two.reads_state(resigned, 1);
    two.positions_agree(&[1, 3]);
    two.advance(Duration::from_secs(1));
    let elected = two.cas().expect("broker 2 is next in turn").1;
    let last = elected.history.elections.last().unwrap();
    assert_eq!((&last.trigger, last.from), (&Trigger::Resigned, Some(incarnation(1))));
    assert_eq!(last.why.as_deref(), Some("its disk stalls: no write or sync returns"));
}

#[test]
fn a_leader_with_a_stalled_disk_resigns_and_confirms_nothing_when_the_sync_returns() {
    let mut one = Fixture::leader_of_three();
    one.appends(5);
    one.durable_at(2, 6);
    one.durable_at(3, 6);
    assert_eq!(one.high_watermark(), Offset(1), "the leader's own disk has not synced");
    one.handle(Event::DiskStalled(true));
    assert_eq!(one.leads(), None);
    let stops = one.effects().iter().position(|e| matches!(e, Effect::StopLeading { .. }));
    let asks = one.effects().iter().position(|e| matches!(e, Effect::Cas { .. }));
    assert!(stops.unwrap() < asks.unwrap(), "the leader must stop before it sends its resignation");
    let resigns = one.cas().unwrap();
    assert_eq!((resigns.1.leader, resigns.1.epoch), (None, Epoch(1)));
    assert_eq!(brokers(&resigns.1.isr), [1, 2, 3], "a resignation does not change the ISR");
    assert_eq!(why(&resigns.1), "its disk stalls: no write or sync returns");
    // The sync returns before the resignation is read. A successor may lack the records that this
    // leader would confirm (G2).
    one.durable_here();
    assert_eq!(one.high_watermark(), Offset(1));
    assert_eq!(
        one.lease_members(),
        None,
        "the old leader must not deliver alongside its successor (G3)"
    );
}

#[test]
fn a_leader_with_a_stalled_disk_resigns_only_once_it_has_a_successor() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.handle(Event::InboundDown { peer: incarnation(3) });
    one.take_effects();
    one.handle(Event::DiskStalled(true));
    assert_eq!((one.leads(), one.cas()), (Some(Epoch(1)), None), "the queue would have no leader");
    one.follower_joins(2, Some(1), 1);
    one.handle(Event::DiskStalled(true));
    assert_eq!(one.cas().unwrap().1.leader, None);
}

/// A new leader's disk stalls before its epoch start is synced, so it answers no subscription. The
/// queue must not be unavailable for the whole stall while other ISR members are healthy.
#[test]
fn a_leader_that_stalls_before_its_epoch_start_is_synced_resigns_for_a_waiting_subscriber() {
    let mut one = Fixture::fresh_leader();
    one.handle(Event::DiskStalled(true));
    assert_eq!((one.leads(), one.cas()), (Some(Epoch(1)), None), "no follower has subscribed yet");
    one.follower_joins(2, None, 0);
    one.handle(Event::DiskStalled(true));
    assert_eq!(one.leads(), None);
    assert_eq!(one.cas().expect("the leader resigns for broker 2").1.leader, None);
    one.durable_here();
    assert_eq!(one.serves(), None, "a late sync must not start serving");
}

#[test]
fn a_stalled_leader_does_not_resign_for_a_subscriber_outside_the_isr() {
    let mut one = Fixture::fresh_leader_with_isr(&[1, 2]);
    one.follower_joins(3, None, 0);
    one.handle(Event::DiskStalled(true));
    assert_eq!((one.leads(), one.cas()), (Some(Epoch(1)), None));
}

#[test]
fn a_resignation_that_races_with_an_isr_change_is_resent() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::DiskStalled(true));
    let resigns = one.cas().unwrap();
    one.cas_completes(&resigns, CasOutcome::Refused);
    assert!(
        one.effects().contains(&Effect::ReadState),
        "a refused CAS triggers a read of the state"
    );
    // The leader's own earlier ISR change was applied, so the state still names it.
    one.reads_state(state(1, Some(1), &[1, 2]), 1);
    let again = one.cas().expect("the resignation is resent while the state names broker 1");
    assert_eq!((again.0, again.1.leader, brokers(&again.1.isr)), (version(1), None, vec![1, 2]));
    assert_eq!(one.leads(), None, "an epoch that was left is never led again");
    assert_eq!(why(&again.1), why(&resigns.1), "the resent resignation keeps its reason");
    one.cas_completes(&again, CasOutcome::Undecided);
    one.reads_state(state(1, None, &[1, 2]), 2);
    one.take_effects();
    one.advance(Duration::from_secs(5));
    assert_eq!(one.cas(), None, "broker 1 has resigned and does not campaign during the stall");
}

#[test]
fn a_member_with_a_stalled_disk_does_not_campaign_until_the_disk_is_healthy() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::DiskStalled(true));
    two.reads_state(state(1, None, &[1, 2, 3]), 1);
    two.positions_agree(&[1, 3]);
    two.advance(Duration::from_secs(5));
    assert_eq!(two.cas(), None);
    two.handle(Event::DiskStalled(false));
    two.positions_agree(&[1, 3]);
    two.advance(Duration::from_secs(1));
    assert_eq!(
        two.cas().expect("broker 2 campaigns with a healthy disk").1.leader,
        Some(incarnation(2))
    );
}

#[test]
fn a_stalled_member_named_leader_declines_only_after_the_old_lease_has_expired() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::DiskStalled(true));
    two.take_effects();
    two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
    assert_eq!((two.leads(), two.cas()), (None, None), "the old leader may still be delivering");
    two.advance(Duration::from_millis(500));
    let declines = two.cas().expect("broker 2 declines the leadership");
    assert_eq!((declines.1.leader, declines.1.epoch), (None, Epoch(2)));
    assert_eq!(why(&declines.1), "its disk stalls: it declined the leadership");
    assert_eq!(two.leads(), None);
}

/// The resignation may be applied at any moment, and the successor of a resigned leader delivers at
/// once. If this replica led after all, both would deliver (G3).
#[test]
fn a_declined_epoch_is_not_led_when_the_disk_is_healthy_again() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::DiskStalled(true));
    two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
    two.advance(Duration::from_millis(500));
    let declines = two.cas().expect("broker 2 declines the leadership");
    two.cas_completes(&declines, CasOutcome::Undecided);
    two.handle(Event::DiskStalled(false));
    two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
    assert_eq!(two.leads(), None);
}

#[test]
fn a_new_incarnation_does_not_repeat_the_previous_ones_resignation() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::DiskStalled(true));
    one.handle(Event::Incarnation(Some(next_incarnation(1))));
    one.handle(Event::DiskStalled(false));
    one.take_effects();
    one.reads_state(state(1, None, &[1, 2, 3]), 1);
    one.position_of(2, 1, 1);
    one.position_of(3, 1, 1);
    one.advance(Duration::from_secs(1));
    assert_eq!(one.cas().expect("the replica campaigns").1.leader, Some(next_incarnation(1)));
}

/// The follower is connected but frozen. If the leader resigned, the queue would have no leader:
/// the follower cannot campaign, and the old leader waits for its own disk (G10).
#[test]
fn a_stalled_leader_does_not_resign_for_a_lagging_follower() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.appends(3);
    one.advance(Duration::from_millis(1_500));
    one.take_effects();
    one.handle(Event::DiskStalled(true));
    assert_eq!((one.leads(), one.cas()), (Some(Epoch(1)), None), "broker 2 reports nothing");
    one.durable_at(2, 4);
    one.handle(Event::DiskStalled(true));
    assert_eq!(one.cas().expect("the leader resigns once broker 2 has caught up").1.leader, None);
}

#[test]
fn a_stalled_leader_does_not_resign_without_the_coordinator() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::Connected(false));
    one.take_effects();
    one.handle(Event::DiskStalled(true));
    assert_eq!(
        (one.leads(), one.cas()),
        (Some(Epoch(1)), None),
        "the resignation could not be written"
    );
    one.handle(Event::Connected(true));
    one.handle(Event::DiskStalled(true));
    assert_eq!(one.cas().expect("the leader resigns once it has reconnected").1.leader, None);
}

/// All replicas share one storage system that has stalled. They must not all defer to each other
/// until their disks count as healthy again (G10).
#[test]
fn a_member_with_a_recovering_disk_campaigns_when_no_other_does() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::DiskStalled(true));
    two.reads_state(state(1, None, &[1, 2, 3]), 1);
    two.advance(Duration::from_secs(10));
    assert_eq!(two.cas(), None, "a member whose syncs do not return cannot lead");
    two.handle(Event::DiskRecovering);
    let campaign = {
        two.advance(Duration::from_millis(100));
        two.cas().expect("no other member has campaigned")
    };
    two.cas_completes(&campaign, CasOutcome::Done { version: version(2) });
    assert_eq!(
        two.leads(),
        Some(Epoch(2)),
        "broker 2 must not decline an election that it started"
    );
}

#[test]
fn a_member_with_a_recovering_disk_lets_the_others_campaign_first() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::DiskStalled(true));
    two.handle(Event::DiskRecovering);
    two.reads_state(state(1, None, &[1, 2, 3]), 1);
    two.positions_agree(&[1, 3]);
    assert!(two.wants_ticks(), "the campaign depends on a timer");
    two.advance(Duration::from_secs(2));
    assert_eq!(two.cas(), None);
    // Another member was elected and has resigned, which restarts the wait.
    two.reads_state(state(2, None, &[1, 2, 3]), 3);
    two.advance(Duration::from_secs(2));
    assert_eq!(two.cas(), None);
    two.handle(Event::DiskStalled(true));
    two.advance(Duration::from_secs(5));
    assert_eq!(two.cas(), None, "the disk has stalled again");
    two.handle(Event::DiskRecovering);
    two.advance(Duration::from_millis(100));
    assert!(two.cas().is_some());
}

#[test]
fn a_member_with_a_recovering_disk_declines_a_handover() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::DiskStalled(true));
    two.handle(Event::DiskRecovering);
    two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
    assert_eq!(two.leads(), None, "other members may have healthier disks");
}

/// If the only member declined, the queue would have no leader.
#[test]
fn the_only_isr_member_never_declines() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::DiskStalled(true));
    two.reads_state(state(2, Some(2), &[2]), 1);
    assert_eq!(two.leads(), Some(Epoch(2)));
}

/// A corrupt replica is stopped before its rebuild. If it missed the disk's recovery meanwhile, it
/// would never campaign again (G10). If it missed a stall, it would lead with a stalled disk.
#[test]
fn a_stopped_replica_still_tracks_the_disk_status() {
    let store = StoreId(Uuid::from_u128(22));
    let rebuilt = |before: bool, meanwhile: bool| {
        let mut two = Fixture::follower_of_three(2);
        two.handle(Event::DiskStalled(before));
        // The replica stays stopped until the state names another leader.
        two.reads_state(state(2, Some(2), &[1, 2, 3]), 1);
        two.handle(Event::LogLost { store, why: "a record is corrupt".to_owned() });
        assert!(two.stopped().is_some());
        two.handle(Event::DiskStalled(meanwhile));
        two.reads_state(state(3, Some(1), &[1, 2, 3]), 2);
        assert_eq!(two.stopped(), None, "the rebuild starts");
        two.reads_state(state(3, Some(1), &[1, 2, 3]), 2);
        two.handle(Event::SnapshotInstalled {
            at: Offset(4),
            epochs: vec![(Epoch(1), Offset(0)), (Epoch(3), Offset(2))],
        });
        // The rebuilt replica rejoins the ISR, and then the queue has no leader.
        let mut vacant = state(3, None, &[1, 3]);
        vacant.isr.push(Member { store, ..member(2) });
        two.take_effects();
        two.reads_state(vacant, 3);
        two.advance(Duration::from_secs(1));
        two.cas().is_some()
    };
    assert!(rebuilt(true, false), "a replica whose disk recovered campaigns");
    assert!(!rebuilt(false, true), "a replica whose disk stalled does not campaign");
}

/// The disk stalls while an ISR change is in flight. The change and the resignation name the same
/// version, so at most one is applied. Otherwise the members that the leader relies on could differ
/// from the ISR in the state.
#[test]
fn a_stall_during_an_isr_change_resigns_at_the_last_version_read() {
    let mut one = Fixture::leader_of_three();
    one.appends(1);
    one.durable_at(2, 2);
    one.advance(Duration::from_millis(1_500));
    let shrink = one.cas().expect("broker 3 lags");
    assert_eq!(brokers(&shrink.1.isr), [1, 2]);
    one.take_effects();
    one.handle(Event::DiskStalled(true));
    let resigns = one.cas().expect("the leader resigns for broker 2");
    let order: Vec<bool> = one
        .effects()
        .iter()
        .filter_map(|effect| match effect {
            Effect::StopLeading { .. } => Some(true),
            Effect::Cas { .. } => Some(false),
            _ => None,
        })
        .collect();
    assert_eq!(order, [true, false], "the leader must stop before it sends another CAS");
    assert_eq!((resigns.0, brokers(&resigns.1.isr)), (shrink.0, vec![1, 2, 3]));
    // The ISR change is applied first. The former leader ignores its answer, and the resignation is
    // refused.
    one.cas_completes(&shrink, CasOutcome::Done { version: version(1) });
    assert_eq!(one.leads(), None);
    assert!(one.effects().contains(&Effect::ReadState));
    one.durable_here();
    assert_eq!(one.high_watermark(), Offset(1), "a resigned leader must confirm nothing");
    one.cas_completes(&resigns, CasOutcome::Refused);
    one.reads_state(shrink.1.clone(), 1);
    let again = one.cas().expect("the state still names broker 1");
    assert_eq!((again.0, again.1.leader, brokers(&again.1.isr)), (version(1), None, vec![1, 2]));
}

#[test]
fn a_stall_during_a_handover_lets_the_coordinator_decide_which_cas_applies() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::HandOver);
    let hands_over = one.cas().expect("all is committed");
    assert_eq!(hands_over.1.leader, Some(incarnation(2)));
    one.take_effects();
    one.handle(Event::DiskStalled(true));
    let resigns = one.cas().expect("the leader resigns, because the handover may be lost");
    assert_eq!((resigns.0, resigns.1.leader), (hands_over.0, None));
    // Case 1: the handover is applied, and the resignation is refused.
    one.cas_completes(&hands_over, CasOutcome::Done { version: version(1) });
    one.cas_completes(&resigns, CasOutcome::Refused);
    one.reads_state(hands_over.1.clone(), 1);
    assert_eq!(one.cas(), None, "the state no longer names broker 1");
    assert_eq!(one.follows(), Some((incarnation(2), Epoch(2))));
    // Case 2: the handover is lost and the resignation is applied. The handover is not retried.
    let mut one = Fixture::leader_of_three();
    one.handle(Event::HandOver);
    one.handle(Event::DiskStalled(true));
    let resigns = one.cas().expect("the leader resigns");
    one.cas_completes(&resigns, CasOutcome::Done { version: version(1) });
    one.reads_state(resigns.1.clone(), 1);
    one.take_effects();
    one.advance(Duration::from_secs(1));
    assert_eq!((one.cas(), one.leads()), (None, None));
}

/// A member with a full journal is elected. Its epoch start never becomes durable, so it can
/// neither serve nor hand over, although other members have the whole log (G10).
#[test]
fn a_leader_without_space_for_its_epoch_start_resigns_for_a_member_with_space() {
    let mut one = Fixture::fresh_leader();
    one.handle(Event::JournalFull(true));
    one.set_unready(&[1, 2]);
    one.follower_joins(2, None, 0);
    one.advance(Duration::from_secs(2));
    assert_eq!(one.leads(), Some(Epoch(1)), "broker 2 has no space either");
    assert!(one.wants_ticks());
    one.follower_joins(3, None, 0);
    one.advance(Duration::from_millis(100));
    let resigns = one.cas().expect("broker 3 has space").1;
    assert_eq!((one.leads(), resigns.leader), (None, None));
    assert!(why(&resigns).contains("journal is full"), "{resigns:?}");
}

#[test]
fn a_leader_without_space_stays_while_it_has_no_unsynced_records() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::JournalFull(true));
    one.advance(Duration::from_secs(2));
    assert_eq!((one.leads(), one.cas()), (Some(Epoch(1)), None));
}

/// A successor that needs this member for `min_isr` could serve nobody, whereas this leader still
/// answers queries and deletes.
#[test]
fn a_serving_leader_without_space_resigns_only_if_the_others_reach_min_isr() {
    for (isr, resigns) in [(&[1, 2][..], false), (&[1, 2, 3][..], true)] {
        let mut one = Fixture::leader_with_isr(isr);
        one.handle(Event::JournalFull(true));
        one.appends(5);
        isr[1..].iter().for_each(|broker| one.durable_at(*broker, 6));
        one.advance(Duration::from_secs(2));
        assert_eq!(one.leads().is_none(), resigns);
    }
}

#[test]
fn a_member_without_space_campaigns_only_when_no_other_does() {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::JournalFull(true));
    two.reads_state(state(1, None, &[1, 2, 3]), 1);
    two.advance(Duration::from_secs(2));
    assert_eq!(two.cas(), None);
    assert!(two.wants_ticks());
    two.advance(Duration::from_secs(3));
    assert_eq!(
        two.cas().expect("otherwise the queue would have no leader").1.leader,
        Some(incarnation(2))
    );
}

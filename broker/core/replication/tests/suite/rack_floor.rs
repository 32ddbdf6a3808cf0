//! The rack floor (G27). Unless a test says otherwise, brokers 1 and 2 share rack `a`.

use std::time::Duration;

use bellwether_protocol::ids::{BrokerId, Epoch, Offset};
use bellwether_replication::{CasOutcome, Event, RackRollout};

use crate::fixture::*;

/// Broker 1 has appended a second record, which only broker 2 has synced for over a lag limit.
fn with_silent_other_rack(mut one: Fixture) -> Fixture {
    one.appends(1);
    one.durable_here();
    one.durable_at(2, 2);
    one.advance(Duration::from_millis(1500));
    one
}

fn leader_of_three() -> Fixture {
    let mut one = Fixture::leader_of_three();
    one.set_rack_floor("aab");
    one
}

#[test]
fn the_last_member_of_the_other_rack_stays_until_the_floor_is_lifted() {
    let mut one = with_silent_other_rack(leader_of_three());
    assert_eq!((one.cas(), one.high_watermark()), (None, Offset(1)));
    assert!(one.lacks_min_isr() && one.machine().lacks_second_rack(one.now()));

    one.set_rack_floor("");
    let shrink = one.cas().expect("broker 3 may leave now");
    assert_eq!(brokers(&shrink.1.isr), [1, 2]);
    one.cas_completes(&shrink, CasOutcome::Done { version: version(1) });
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn a_member_of_the_leaders_rack_leaves() {
    let mut one = Fixture::leader_of_three();
    one.set_rack_floor("aba");
    let one = with_silent_other_rack(one);
    assert_eq!(brokers(&one.cas().expect("broker 2 is in another rack").1.isr), [1, 2]);
}

#[test]
fn nothing_commits_while_the_isr_is_in_one_rack() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.set_rack_floor("aab");
    let mut one = with_silent_other_rack(one);
    assert_eq!(one.high_watermark(), Offset(1));

    one.follower_joins(3, Some(1), 1);
    one.durable_at(3, 2);
    let join = one.cas().expect("broker 3 joins");
    assert_eq!(one.high_watermark(), Offset(1), "broker 3 could not lead if the CAS were lost");
    one.cas_completes(&join, CasOutcome::Done { version: version(1) });
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn lifting_the_floor_commits_what_waited_in_one_rack() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.set_rack_floor("aab");
    let mut one = with_silent_other_rack(one);
    one.set_rack_floor("");
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn another_replica_of_the_other_rack_replaces_the_failed_one() {
    let mut one = leader_of_three();
    let mut four_replicas = state(1, Some(1), &[1, 2, 3]);
    four_replicas.replicas.push(BrokerId(4));
    one.reads_state(four_replicas, 1);
    one.set_rack_floor("aabb");
    one.set_slow(&[4]);
    let mut one = with_silent_other_rack(one);
    one.follower_joins(4, Some(1), 1);
    one.durable_at(4, 2);
    let join = one.cas().expect("broker 4 joins although it is slow");
    assert_eq!(brokers(&join.1.isr), [1, 2, 4]);
    assert_eq!(one.high_watermark(), Offset(1), "broker 3 is needed if the CAS is lost");
    one.cas_completes(&join, CasOutcome::Done { version: version(2) });
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn a_failed_member_leaves_although_the_other_rack_is_outside_the_replica_set() {
    let mut one = Fixture::leader_of_three();
    one.set_rack_floor("abb");
    let mut moved = state(1, Some(1), &[1, 2, 3]);
    (moved.replicas, moved.min_isr) = (vec![BrokerId(1)], 1);
    one.reads_state(moved, 1);
    let one = with_silent_other_rack(one);
    assert_eq!(brokers(&one.cas().expect("broker 3 would block commits").1.isr), [1, 2]);
}

#[test]
fn a_slow_or_moved_member_stays_if_it_is_the_last_of_its_rack() {
    let mut one = leader_of_three();
    one.set_slow(&[3]);
    assert_eq!(one.cas(), None);

    one.set_slow(&[]);
    let mut moved = state(1, Some(1), &[1, 2, 3]);
    moved.replicas.pop();
    one.reads_state(moved, 1);
    one.advance(Duration::from_millis(100));
    assert_eq!(one.cas(), None);
}

#[test]
fn an_election_keeps_the_dead_leader_unless_the_others_are_in_two_racks() {
    for (racks, isr) in [("abb", &[1, 2, 3][..]), ("ab?", &[1, 2, 3]), ("abc", &[2, 3])] {
        let mut two = Fixture::follower_of_three(2);
        two.set_rack_floor(racks);
        two.handle(Event::SessionExpired { incarnation: incarnation(1) });
        two.positions_agree(&[3]);
        let election = two.cas().expect("broker 2 campaigns").1;
        assert_eq!((election.epoch, &brokers(&election.isr)[..]), (Epoch(2), isr), "{racks}");
    }
}

#[test]
fn the_only_member_of_its_rack_is_needed_to_commit() {
    for (broker, is_needed) in [(2, false), (3, true)] {
        let mut follower = Fixture::follower_of_three(broker);
        follower.set_rack_floor("aab");
        assert_eq!(follower.machine().is_needed_to_commit(), is_needed);
    }
}

/// Its clients must try the other site, which has ZooKeeper and can go on.
#[test]
fn a_leader_of_four_is_cut_off_although_its_neighbor_follows() {
    let mut one = Fixture::leader_of_three();
    let mut four_replicas = state(1, Some(1), &[1, 2, 3]);
    four_replicas.replicas.push(BrokerId(4));
    one.reads_state(four_replicas, 1);
    assert!(!one.machine().is_cut_off(one.now()));
    one.handle(Event::InboundDown { peer: incarnation(3) });
    assert!(one.machine().is_cut_off(one.now()));
    assert_eq!(Vec::from_iter(one.machine().lost_members(one.now())), [member(3)]);
}

/// Only `restarted` has a rack and the floor.
fn begin_rollout(fixture: &mut Fixture, restarted: u32) {
    let unchanged = (1..=3).filter(|id| *id != restarted).map(BrokerId).collect();
    let racks = [(BrokerId(restarted), Some("a"))].into_iter().collect();
    let rollout = RackRollout { with_floor: vec![BrokerId(restarted)], unchanged, racks };
    fixture.machine_mut().set_rack_rollout(Some(rollout.into()));
}

#[test]
fn a_leader_that_is_ahead_of_a_rollout_resigns() {
    let mut one = Fixture::leader_of_three();
    begin_rollout(&mut one, 1);
    one.set_rack_floor("a??");
    one.advance(Duration::from_secs(1));
    assert_eq!(one.cas().expect("it resigns").1.leader, None);
}

#[test]
fn a_member_that_is_ahead_of_a_rollout_lets_the_others_campaign_first() {
    let mut two = Fixture::follower_of_three(2);
    begin_rollout(&mut two, 2);
    two.handle(Event::SessionExpired { incarnation: incarnation(1) });
    two.advance(Duration::from_secs(1));
    assert_eq!(two.cas(), None);
    two.advance(Duration::from_secs(3));
    two.positions_agree(&[3]);
    assert!(two.cas().is_some());
}

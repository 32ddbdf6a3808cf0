//! The broker caches the members of the delivery lease, so the leader must announce every change to
//! them (guarantee G3).

use bellwether_protocol::ids::Epoch;
use bellwether_replication::{Effect, Event};

use crate::fixture::*;

#[track_caller]
fn assert_lease_changed(leader: &mut Fixture, members: Option<&[u32]>) {
    assert!(leader.effects().contains(&Effect::LeaseChanged), "{:?}", leader.effects());
    let members = members.map(|members| members.iter().copied().map(incarnation).collect());
    assert_eq!(leader.lease_members(), members);
    leader.take_effects();
}

#[test]
fn the_lease_is_announced_when_the_leader_starts_serving() {
    let mut one = Fixture::fresh_leader_with_isr(&[1, 2]);
    one.durable_here();
    one.follower_joins(2, None, 0);
    one.take_effects();
    one.durable_at(2, 1);
    assert_lease_changed(&mut one, Some(&[2]));
}

#[test]
fn the_lease_ends_when_a_member_leaves_and_resumes_when_it_subscribes_again() {
    let unsubscribe = Event::Unsubscribe { from: incarnation(3), epoch: Epoch(1) };
    for event in [unsubscribe, Event::InboundDown { peer: incarnation(3) }] {
        let mut one = Fixture::leader_of_three();
        one.handle(event);
        assert_lease_changed(&mut one, None);
        one.follower_joins(3, Some(1), 1);
        assert_lease_changed(&mut one, Some(&[2, 3]));
    }
}

#[test]
fn the_lease_needs_an_expired_member_until_its_removal_is_decided() {
    let mut one = Fixture::leader_of_three();
    one.handle(Event::SessionExpired { incarnation: incarnation(3) });
    assert_lease_changed(&mut one, None);
    one.reads_state(state(1, Some(1), &[1, 2]), 1);
    assert_lease_changed(&mut one, Some(&[2]));
}

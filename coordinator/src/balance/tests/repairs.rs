//! Repairs, dead moves, racks, drains and pins.

use super::world::{World, reasons};
use super::{GB, MB, ids, placed_on};
use crate::balance::{BrokerAvailability, Memory, Obstacle, Reason, Scope};

#[test]
fn repairs_start_with_the_least_redundant_queue_and_share_the_destinations() {
    let mut world = World::new("...");
    world.add_queues(20, 0);
    world.queues[18].state.isr.truncate(2);
    world.add_broker('.', GB);
    world.add_broker('.', GB);
    world.retire(2);
    assert_eq!(world.round()[0].queue, world.queues[18].id);
    assert_eq!(world.replicas(), [20, 20, 4, 8, 8]);
}

#[test]
fn leaderless_queue_keeps_a_leaving_replica_that_is_out_of_sync() {
    let mut world = World::new("....");
    world.add_queue(&[0, 1, 2], 0);
    world.queues[0].state.isr.truncate(1);
    world.kill(0);
    world.retire(2);
    world.round();
    assert_eq!(world.queues[0].brokers(), [0, 1, 2]);
}

#[test]
fn repair_prefers_another_rack_and_avoids_drained_brokers() {
    let mut world = World::new("abcacc");
    world.add_queue(&[0, 1, 2], 0);
    world.add_queue(&[5, 0, 1], 0);
    world.brokers[4].availability = BrokerAvailability::FollowerOnly;
    world.retire(2);
    world.round();
    assert_eq!(world.queues[0].brokers(), [0, 1, 5]);
}

#[test]
fn repair_goes_only_where_it_fits_beside_the_moves_under_way() {
    let mut world = World::new("...");
    world.add_queues(2, 400 * MB);
    world.add_broker('.', 330 * MB);
    world.add_broker('.', 700 * MB);
    world.retire(2);
    world.run(60);
    assert_eq!(world.replicas()[2..], [1, 0, 1]);
    assert_eq!(
        world.obstacles,
        [Obstacle::NoSpaceForRepair { first: world.queues[1].id, queues: 1 }]
    );
}

#[test]
fn offline_broker_keeps_its_replicas_and_preferred_leaderships() {
    let mut world = World::new("....");
    world.add_queues(12, 0);
    world.kill(0);
    assert_eq!(world.run(100), []);
}

/// Four brokers, of which the last has just begun to receive 16 replicas.
fn growing() -> World {
    let mut world = World::new("...");
    world.add_queues(60, 10 * MB);
    world.add_broker('.', 100 * GB);
    assert_eq!(reasons(&world.round()), [Reason::Counts; 16]);
    world
}

#[test]
fn move_ends_when_its_destination_is_gone_or_full_even_under_a_new_controller() {
    let faults: [fn(&mut World); 4] = [
        |world| world.kill(3),
        |world| world.retire(3),
        |world| world.brokers[3].is_full = true,
        |world| world.set_capacity(3, MB),
    ];
    for fault in faults {
        for has_new_controller in [false, true] {
            let mut world = growing();
            fault(&mut world);
            if has_new_controller {
                world.memory = Memory::default();
            }
            assert_eq!(reasons(&world.round()), [Reason::Cancelled; 16]);
            assert_eq!((world.replicas()[3], world.memory.running().count()), (0, 0));
        }
    }
}

#[test]
fn move_continues_when_another_replica_restarts() {
    for has_new_controller in [false, true] {
        let mut world = growing();
        world.kill(0);
        if has_new_controller {
            world.memory = Memory::default();
        }
        assert!(!reasons(&world.run(20)).contains(&Reason::Cancelled));
        assert_eq!(world.replicas()[3], 16);
    }
}

#[test]
fn leader_changes_before_an_epoch_runs_out_of_removals() {
    let mut world = World::new("...");
    world.add_queue(&[0, 1, 2], 0).state.given_up = super::placed_on(&[9; 8]).isr;
    assert_eq!(reasons(&world.run(60)), [Reason::Repair]);
    assert_eq!(world.queues[0].brokers(), [1, 0, 2]);
}

#[test]
fn repairs_do_not_wait_behind_balancing() {
    let mut world = growing();
    world.kill(0);
    world.retire(0);
    assert_eq!(reasons(&world.round())[..16], [Reason::Repair; 16]);
}

#[test]
fn repair_whose_destination_dies_goes_elsewhere() {
    let mut world = World::new(".....");
    world.add_queue(&[0, 1, 2], GB);
    world.kill(2);
    world.retire(2);
    let first = world.round()[0].to;
    world.kill(first.0 as usize);
    assert_eq!(world.round()[0].from, Some(first));
    world.run(30);
    assert_eq!(world.queues[0].state.isr.len(), 3);
}

#[test]
fn two_dead_brokers_are_retired_in_turn() {
    let mut world = World::new(".....");
    world.add_queues(100, 0);
    world.kill(3);
    world.kill(4);
    for broker in [4, 3] {
        world.retire(broker);
        world.run(10);
        assert_eq!(world.replicas()[broker], 0);
    }
}

#[test]
fn missing_replicas_are_added_and_min_isr_is_raised_once_they_are_in_sync() {
    let mut world = World::new("...");
    let queue = world.add_queue(&[0], GB);
    queue.wanted = 3;
    queue.state.min_isr = 1;
    world.run(10);
    assert_eq!((world.replicas(), world.queues[0].state.min_isr), (vec![1, 1, 1], 1));
    world.run(10);
    assert_eq!(world.queues[0].state.min_isr, 2);
}

#[test]
fn min_isr_returns_once_that_many_live_replicas_are_in_sync() {
    for (dead, min_isr) in [(&[2][..], 2), (&[1, 2], 1)] {
        let mut world = World::new("...");
        let queue = world.add_queue(&[0, 1, 2], 0);
        queue.state.isr.truncate(2);
        queue.state.min_isr = 1;
        for broker in dead {
            world.kill(*broker);
        }
        world.run(4);
        assert_eq!(world.queues[0].state.min_isr, min_isr);
    }
}

#[test]
fn one_of_two_replicas_in_a_rack_moves_to_an_unused_rack() {
    let mut world = World::new("aabb");
    world.add_queue(&[0, 1, 2], 0);
    assert_eq!(world.run(60), []);
    world.add_broker('c', GB);
    assert_eq!(reasons(&world.run(60)), [Reason::Racks]);
    assert_eq!(world.queues[0].brokers(), [0, 4, 2]);
}

#[test]
fn leaderships_leave_a_drained_broker_and_return_after_the_drain() {
    let mut world = World::new("...");
    world.add_queues(12, GB);
    world.brokers[0].availability = BrokerAvailability::FollowerOnly;
    world.run(60);
    assert_eq!((world.leaders(), world.replicas()), (vec![0, 6, 6], vec![12; 3]));
    world.brokers[0].availability = BrokerAvailability::Active;
    world.round();
    assert_eq!(world.leaders(), [4; 3]);
}

#[test]
fn drained_broker_hands_over_what_it_leads_for_an_offline_one() {
    let mut world = World::new("...");
    world.add_queue(&[0, 1, 2], GB);
    world.kill(0);
    world.queues[0].state.leader = placed_on(&[1]).leader;
    assert_eq!(world.round(), []);
    world.brokers[1].availability = BrokerAvailability::FollowerOnly;
    assert_eq!(reasons(&world.round()), [Reason::Drain]);
    assert_eq!(world.queues[0].state.replicas, ids(&[2, 0, 1]));
    assert_eq!(world.run(60), []);
}

#[test]
fn pinned_queue_moves_only_for_a_repair_and_then_returns() {
    let mut world = World::new("......");
    for _ in 0..3 {
        let queue = world.add_queue(&[0, 1, 2], MB);
        queue.pinned = ids(&[0, 1, 2]);
        queue.set_traffic(10 * MB);
    }
    assert_eq!(world.run(100), []);
    for availability in [BrokerAvailability::Leaving, BrokerAvailability::FollowerOnly] {
        world.brokers[0].availability = availability;
        world.run(10);
        assert_eq!(world.leaders()[0], 0);
        world.restart(0);
        world.run(10);
        assert_eq!((world.leaders()[0], world.replicas()), (3, vec![3, 3, 3, 0, 0, 0]));
    }
}

#[test]
fn scope_of_repairs_balances_nothing() {
    let mut world = World::new("...");
    world.scope = Scope::Repairs;
    world.add_queues(9, 10 * GB);
    world.queues[0].set_traffic(50 * MB);
    world.add_broker('.', 100 * GB);
    assert_eq!(world.run(100), []);
    world.retire(0);
    assert_eq!(reasons(&world.run(100)), [Reason::Repair; 9]);
}

#[test]
fn four_replicas_in_two_racks_end_as_two_and_two() {
    let mut world = World::new("aaabbb");
    world.add_queue(&[0, 1, 2, 3], 0);
    world.run(60);
    assert_eq!(world.queues[0].brokers().iter().filter(|broker| **broker < 3).count(), 2);
}

#[test]
fn under_the_rack_floor_no_replica_moves_into_one_rack_or_to_a_broker_without_a_rack() {
    for needs_two_racks in [true, false] {
        let mut world = World::new("aaba.");
        world.needs_two_racks = needs_two_racks;
        world.add_queue(&[0, 1, 2], 0);
        world.retire(2);
        world.run(60);
        assert_eq!(world.queues[0].brokers() == [0, 1, 2], needs_two_racks);
    }
}

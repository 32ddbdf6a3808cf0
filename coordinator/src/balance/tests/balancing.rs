//! Moves for disk space, load and counts, and what must not cause one.

use bellwether_protocol::client::MoveKind;
use bellwether_protocol::ids::BrokerId;

use super::world::{World, reasons};
use super::{GB, MB};
use crate::balance::{Obstacle, Reason};

#[test]
fn full_brokers_are_relieved_once_larger_ones_join() {
    let mut world = World::new("...");
    world.add_queue(&[0, 1, 2], 100 * GB);
    world.brokers.iter_mut().for_each(|view| view.is_full = true);
    assert_eq!((world.round(), world.obstacles.len()), (vec![], 3));
    for _ in 0..3 {
        world.add_broker('.', 500 * GB);
    }
    assert_eq!(reasons(&world.round()), [Reason::Space; 3]);
    assert_eq!(world.replicas(), [0, 0, 0, 1, 1, 1]);
}

#[test]
fn filling_broker_sheds_replicas_and_does_not_get_them_back() {
    let mut world = World::new("....");
    world.add_queues(40, GB);
    world.set_capacity(0, 36 * GB);
    world.run(100);
    assert_eq!(world.stored()[0], 25 * GB);
    assert_eq!(world.run(1_000), []);
}

#[test]
fn broker_that_stays_full_is_relieved_whatever_capacity_it_reports() {
    let mut world = World::new("....");
    world.add_queues(8, GB);
    world.brokers[0].is_full = true;
    assert_eq!(world.run(18), [], "compaction may still free the space");
    assert!(reasons(&world.run(4)).contains(&Reason::Space));
}

#[test]
fn relief_never_costs_a_rack() {
    let mut world = World::new("abcc");
    world.add_queue(&[0, 1, 2], 9 * GB);
    world.set_capacity(0, 10 * GB);
    assert_eq!(world.run(60), []);
    assert_eq!(world.obstacles, [Obstacle::NoRelief(BrokerId(0))]);
}

/// Six even brokers, of which the first leads the only three busy queues.
fn hot(bytes: u64, traffic: u64) -> World {
    let mut world = World::new("......");
    world.add_queues(96, bytes);
    assert_eq!(world.run(60), []);
    for queue in [0, 6, 12] {
        world.queues[queue].set_traffic(traffic);
    }
    world
}

#[test]
fn lasting_load_moves_leaders_first_and_then_replicas() {
    let mut world = hot(0, 2 * MB);
    assert_eq!(world.run(20), []);
    assert_eq!(world.run(60)[0].kind, MoveKind::Leadership);
    assert_eq!(world.loads().into_iter().max(), Some(8 * MB));
    assert_eq!(world.run(1_000), []);
}

#[test]
fn large_replica_moves_only_once_its_traffic_has_outweighed_it() {
    let mut world = hot(GB, 2 * MB);
    assert!(world.run(100).iter().all(|one| one.kind == MoveKind::Leadership));
    world.run(2_000);
    assert_eq!(world.loads().into_iter().max(), Some(8 * MB));
}

#[test]
fn light_traffic_and_bursts_move_nothing() {
    assert_eq!(hot(0, MB / 20).run(100), []);
    let mut world = hot(0, 0);
    for traffic in [100 * MB, 0].repeat(5) {
        world.queues[0].set_traffic(traffic);
        world.queues[6].set_traffic(traffic);
        assert_eq!(world.run(16), []);
    }
}

#[test]
fn single_busy_queue_stays_where_it_is() {
    let mut world = hot(0, 0);
    world.queues[0].set_traffic(100 * MB);
    assert_eq!(world.run(100), []);
}

#[test]
fn new_broker_takes_its_share_from_the_smallest_queues_as_previewed() {
    let mut world = World::new("...");
    world.add_queues(3, GB);
    world.add_queues(9, 0);
    world.add_broker('.', 100 * GB);
    let previewed = Vec::from_iter(world.preview().changes.into_iter().flat_map(|one| one.moves));
    assert_eq!(world.run(60), previewed);
    assert_eq!((world.replicas(), world.leaders(), world.stored()[3]), (vec![9; 4], vec![3; 4], 0));
}

#[test]
fn broker_without_figures_receives_only_repairs() {
    let mut world = World::new("...");
    world.add_queues(6, GB);
    world.add_broker('.', 0);
    world.brokers[3].figures = None;
    assert_eq!(world.run(60), []);
    world.retire(0);
    assert_eq!(reasons(&world.round()), [Reason::Repair; 6]);
}

#[test]
fn counts_are_evened_out_within_each_rack() {
    let mut world = World::new("aaabcb");
    for queue in 0..90 {
        world.add_queue(&[queue % 3, 3, 4], 0);
    }
    world.run(60);
    assert_eq!(world.replicas(), [30, 30, 30, 45, 90, 45]);
}

#[test]
fn short_lived_queues_move_nothing_and_lasting_ones_no_stream() {
    let mut world = World::new(".....");
    world.add_queues(15, 8 * MB);
    world.run(60);
    for seconds in [10, 10, 10, 60] {
        for _ in 0..10 {
            world.add_queue(&[0, 1, 2], 0);
        }
        let moves = world.run(seconds);
        assert_eq!(moves.is_empty(), seconds == 10);
        assert_eq!(world.stored(), [72 * MB; 5]);
        world.queues.truncate(15);
        world.run(2);
    }
}

#[test]
fn leaderships_are_balanced_through_a_third_broker_if_two_share_no_queue() {
    let mut world = World::new("aba");
    for replicas in [[0, 1], [0, 1], [1, 2]] {
        world.add_queue(&replicas, 0);
    }
    world.round();
    assert_eq!(world.leaders(), [1; 3]);
}

#[test]
fn counts_do_not_cancel_a_pending_handover() {
    let mut world = World::new("...");
    world.add_queues(3, 0);
    world.queues[0].state.replicas.swap(0, 1);
    world.run(60);
    assert_eq!((world.queues[0].brokers()[0], world.leaders()), (1, vec![1; 3]));
}

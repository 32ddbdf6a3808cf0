//! The planner's choices of replicas and leaders.

use bellwether_protocol::ids::{Epoch, Member, StoreId};
use uuid::Uuid;

use super::*;

fn serving(broker: u32) -> BrokerView {
    BrokerView { broker: BrokerId(broker), rack: None, availability: BrokerAvailability::Active }
}

fn with(broker: u32, availability: BrokerAvailability) -> BrokerView {
    BrokerView { availability, ..serving(broker) }
}

fn placed_on(replicas: &[u32]) -> QueueState {
    let member = |broker: &u32| Member {
        broker: BrokerId(*broker),
        store: StoreId(Uuid::from_u128(u128::from(*broker))),
    };
    QueueState {
        epoch: Epoch(1),
        leader: None,
        isr: replicas.iter().map(member).collect(),
        min_isr: 2,
        replicas: replicas.iter().copied().map(BrokerId).collect(),
        given_up: Vec::new(),
        history: Default::default(),
        unknown: Default::default(),
    }
}

fn views(states: &[QueueState]) -> Vec<QueueView<'_>> {
    let numbered = states.iter().enumerate();
    let view = numbered.map(|(n, state)| QueueView {
        queue: QueueId(Uuid::from_u128(n as u128)),
        wanted: 3,
        min_isr: 2,
        state,
        version: Version(7),
    });
    view.collect()
}

fn replicas(change: &Change) -> Vec<u32> {
    change.state.replicas.iter().map(|broker| broker.0).collect()
}

#[test]
fn estimate_of_the_remaining_moves_equals_the_plan() {
    let leaving = || with(3, BrokerAvailability::Leaving);
    let states = vec![placed_on(&[1, 2, 3]); 12];
    for (brokers, moves) in [
        (vec![serving(1), serving(2), serving(3)], 0),
        (vec![serving(1), serving(2), leaving()], 0),
        (vec![serving(1), serving(2), leaving(), serving(4)], 12),
        (vec![serving(1), serving(2), serving(3), serving(4)], 9),
    ] {
        let cluster = ClusterView::new(brokers, views(&states));
        assert_eq!(cluster.next_replica_changes(100, |_| false).len() as u64, moves);
        assert_eq!(cluster.replica_changes_left(), moves);
    }
}

#[test]
fn parallel_moves_start_with_the_least_redundant_queue_and_share_the_targets() {
    let leaving = with(3, BrokerAvailability::Leaving);
    let brokers = [serving(1), serving(2), leaving, serving(4), serving(5)];
    let mut states = vec![placed_on(&[1, 2, 3]); 8];
    states[6].isr.truncate(2);
    let cluster = ClusterView::new(brokers, views(&states));
    let moves = cluster.next_replica_changes(4, |queue| queue.0.as_u128() == 0);
    let queues: Vec<_> = moves.iter().map(|change| change.queue.0.as_u128()).collect();
    assert_eq!(queues, [6, 1, 2, 3]);
    assert_eq!(moves.iter().filter(|change| replicas(change).contains(&4)).count(), 2);
}

/// Applies changes until none is left, and returns the number of rounds.
fn converge(brokers: &[BrokerView], states: &mut [QueueState]) -> usize {
    for changes in 0..1_000 {
        let cluster = ClusterView::new(brokers.to_vec(), views(states));
        let mut next = cluster.next_leader_changes(100);
        next.extend(cluster.next_replica_change());
        if next.is_empty() {
            return changes;
        }
        // A queue may have both kinds of change. The second would fail its version check.
        let mut done: Vec<u128> = Vec::new();
        for change in next {
            let at = change.queue.0.as_u128();
            if !done.contains(&at) {
                done.push(at);
                states[at as usize] = change.state;
            }
        }
    }
    panic!("balancing does not converge");
}

fn spread(states: &[QueueState], brokers: u32, named: fn(&QueueState) -> &[BrokerId]) -> usize {
    let count = |broker: u32| {
        states.iter().filter(|state| named(state).contains(&BrokerId(broker))).count()
    };
    let counts: Vec<usize> = (1..=brokers).map(count).collect();
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

fn in_rack(broker: u32, rack: &str) -> BrokerView {
    BrokerView { rack: Some(rack.to_owned()), ..serving(broker) }
}

#[test]
fn one_of_two_replicas_in_a_rack_moves_to_an_unused_rack() {
    let mut states = [placed_on(&[1, 2, 3])];
    let two_racks = [in_rack(1, "a"), in_rack(2, "a"), in_rack(3, "b")];
    let cluster = ClusterView::new(two_racks.clone(), views(&states));
    assert_eq!(cluster.next_replica_change(), None, "there is no third rack");
    let brokers = [&two_racks[..], &[in_rack(4, "c"), in_rack(5, "b")]].concat();
    let change = ClusterView::new(brokers.clone(), views(&states)).next_replica_change().unwrap();
    assert_eq!(replicas(&change), [1, 4, 3]);
    assert_eq!(change.why, ChangeReason::SpreadRacks { from: BrokerId(2), to: BrokerId(4) });
    assert_eq!(converge(&brokers, &mut states), 1);
}

#[test]
fn the_preview_matches_the_changes_that_are_made() {
    let mut states: Vec<QueueState> = (0..9).map(|_| placed_on(&[1, 2, 3])).collect();
    let brokers = [1, 2, 3, 4].map(serving);
    let steps = preview(&brokers, &views(&states), 1_000);
    let before = states.clone();
    converge(&brokers, &mut states);
    let replica_moves =
        steps.iter().filter(|(_, why)| matches!(why, ChangeReason::BalanceReplicas { .. })).count();
    let moved = |(old, new): (&QueueState, &QueueState)| {
        new.replicas.iter().filter(|broker| !old.replicas.contains(broker)).count()
    };
    assert_eq!(replica_moves, before.iter().zip(&states).map(moved).sum::<usize>());
    assert_eq!(preview(&brokers, &views(&states), 1_000), []);
    assert_eq!(preview(&brokers, &views(&before), 3).len(), 3);
}

#[test]
fn a_balanced_cluster_needs_no_change() {
    let states = [placed_on(&[1, 2, 3]), placed_on(&[2, 3, 1]), placed_on(&[3, 1, 2])];
    let cluster = ClusterView::new([1, 2, 3].map(serving), views(&states));
    assert_eq!((cluster.next_replica_change(), cluster.next_leader_changes(10)), (None, vec![]));
}

#[test]
fn replicas_of_a_leaving_broker_move_to_an_active_one() {
    let states = [placed_on(&[1, 2, 3])];
    let brokers = [
        serving(1),
        with(2, BrokerAvailability::Leaving),
        serving(3),
        with(4, BrokerAvailability::FollowerOnly),
        serving(5),
    ];
    let change = ClusterView::new(brokers, views(&states))
        .next_replica_change()
        .expect("broker 2 is leaving");
    assert_eq!(replicas(&change), [1, 5, 3]);
    assert_eq!(change.why, ChangeReason::ReplaceReplica { from: BrokerId(2), to: BrokerId(5) });
    assert_eq!((change.version, &change.state.isr), (Version(7), &states[0].isr));
}

#[test]
fn an_offline_broker_keeps_its_replicas_and_preferred_leaderships() {
    let states = [placed_on(&[1, 2, 3])];
    let brokers = [with(1, BrokerAvailability::Offline), serving(2), serving(3), serving(4)];
    let cluster = ClusterView::new(brokers, views(&states));
    assert_eq!((cluster.next_leader_changes(10), cluster.next_replica_change()), (vec![], None));
}

#[test]
fn without_a_spare_broker_no_replica_is_replaced() {
    let states = [placed_on(&[1, 2, 3])];
    let brokers = [serving(1), with(2, BrokerAvailability::Leaving), serving(3)];
    assert_eq!(ClusterView::new(brokers, views(&states)).next_replica_change(), None);
}

#[test]
fn a_new_broker_takes_its_share_of_replicas_and_leaderships() {
    let mut states: Vec<QueueState> =
        (0..12).map(|n| placed_on(&[[1, 2, 3], [2, 3, 1], [3, 1, 2]][n % 3])).collect();
    let brokers = [1, 2, 3, 4].map(serving);
    converge(&brokers, &mut states);
    assert!(spread(&states, 4, |state| &state.replicas) <= 1, "{states:?}");
    assert!(spread(&states, 4, |state| &state.replicas[..1]) <= 1, "{states:?}");
    assert!(states.iter().all(|state| state.replicas.len() == 3));
}

#[test]
fn leaderships_of_a_drained_broker_are_spread_evenly_over_the_others() {
    let mut states: Vec<QueueState> = (0..9).map(|_| placed_on(&[1, 2, 3])).collect();
    converge(&[with(1, BrokerAvailability::FollowerOnly), serving(2), serving(3)], &mut states);
    let leads = |broker| states.iter().filter(|s| s.replicas[0] == BrokerId(broker)).count();
    assert_eq!(leads(1), 0);
    assert!(leads(2).abs_diff(leads(3)) <= 1);
    assert!(
        states.iter().all(|state| state.replicas.contains(&BrokerId(1))),
        "broker 1 keeps its replicas"
    );
}

/// Broker 1 leads two more queues than broker 3, but shares no queue with it.
#[test]
fn leaderships_are_balanced_through_a_third_broker_if_two_share_no_queue() {
    let mut states = vec![placed_on(&[1, 2]), placed_on(&[1, 2]), placed_on(&[2, 3])];
    let mut queues = views(&states);
    queues.iter_mut().for_each(|view| view.wanted = 2);
    let changes = ClusterView::new([1, 2, 3].map(serving), queues).next_leader_changes(10);
    for change in changes {
        states[change.queue.0.as_u128() as usize] = change.state;
    }
    assert_eq!(spread(&states, 3, |state| &state.replicas[..1]), 0, "{states:?}");
}

#[test]
fn missing_replicas_are_added_and_min_isr_is_raised_once_they_are_in_sync() {
    let mut state = placed_on(&[1]);
    state.min_isr = 1;
    let states = [state];
    let change =
        ClusterView::new([1, 2, 3].map(serving), views(&states)).next_replica_change().unwrap();
    assert!(
        matches!(change.why, ChangeReason::AddReplica { .. }) && change.state.replicas.len() == 2
    );
    let mut replicated = placed_on(&[1, 2, 3]);
    replicated.min_isr = 1;
    for (isr, raised) in [(2, None), (3, Some(2))] {
        let mut states = [replicated.clone()];
        states[0].isr.truncate(isr);
        let raise = ClusterView::new([1, 2, 3].map(serving), views(&states)).min_isr_to_raise();
        assert_eq!(raise.first().map(|change| change.state.min_isr), raised);
    }
}

#[test]
fn a_replica_prefers_another_rack_to_an_idle_broker() {
    let racked = |broker, rack: &str| BrokerView { rack: Some(rack.to_owned()), ..serving(broker) };
    let states = [placed_on(&[1, 2, 3]), placed_on(&[5, 1, 2])];
    let brokers = [
        racked(1, "a"),
        racked(2, "b"),
        BrokerView { availability: BrokerAvailability::Leaving, ..racked(3, "c") },
        racked(4, "a"),
        racked(5, "c"),
    ];
    let change = ClusterView::new(brokers, views(&states)).next_replica_change().unwrap();
    assert_eq!(replicas(&change), [1, 2, 5], "broker 4 is idle, but in the rack of broker 1");
}

//! Times one planning round of the controller without a cluster, for queues with three replicas:
//! `cargo run --release -p bellwether-coordinator --example plan [QUEUES [BROKERS]]`.

use std::time::{Duration, Instant};

use bellwether_coordinator::balance::{BrokerAvailability, BrokerView, ClusterView, QueueView};
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{QueueState, UnknownFields};
use bellwether_protocol::ids::{BrokerId, Epoch, Member, QueueId, StoreId};
use uuid::Uuid;

/// The median of this many rounds is printed.
const ROUNDS: usize = 9;
/// Leaderships moved in one round, as by the controller.
const LEADERS_MAX: usize = 256;

fn main() {
    let argument = |at, default: u32| match std::env::args().nth(at) {
        Some(text) => text.parse().expect("QUEUES and BROKERS must be whole numbers"),
        None => default,
    };
    let (queues, count) = (argument(1, 10_000), argument(2, 5));
    assert!(count >= 3, "BROKERS must be at least 3");
    let states: Vec<QueueState> = (0..queues).map(|number| state(number, count)).collect();
    println!("{queues} queues on {count} brokers");
    time("balanced", &states, &brokers(count));
    let mut racked = brokers(count);
    racked.iter_mut().for_each(|view| view.rack = Some(format!("rack-{}", view.broker.0 % 2)));
    time("in two racks", &states, &racked);
    time("after a broker joined", &states, &brokers(count + 1));
    let mut drained = brokers(count);
    drained[0].availability = BrokerAvailability::FollowerOnly;
    time("with one drained of leaderships", &states, &drained);
    let mut skewed = states;
    let led_by_first = skewed.iter_mut().filter(|state| state.replicas[0] == BrokerId(1));
    led_by_first.for_each(|state| state.replicas.rotate_left(1));
    time("after that drain ended", &skewed, &brokers(count));
}

fn brokers(count: u32) -> Vec<BrokerView> {
    let availability = BrokerAvailability::Active;
    (1..=count).map(|id| BrokerView { broker: BrokerId(id), rack: None, availability }).collect()
}

/// Places a queue so that replicas and leaders are even.
fn state(number: u32, brokers: u32) -> QueueState {
    let replicas: Vec<_> = (0..3).map(|next| BrokerId((number + next) % brokers + 1)).collect();
    let member = |broker: &BrokerId| Member { broker: *broker, store: StoreId(Uuid::nil()) };
    QueueState {
        epoch: Epoch(1),
        leader: None,
        isr: replicas.iter().map(member).collect(),
        min_isr: 2,
        replicas,
        given_up: Vec::new(),
        history: Box::default(),
        unknown: UnknownFields::new(),
    }
}

fn views(states: &[QueueState]) -> Vec<QueueView<'_>> {
    let view = |(number, state)| QueueView {
        queue: QueueId(Uuid::from_u128(number)),
        wanted: 3,
        min_isr: 2,
        state,
        version: Version(0),
    };
    (0..).zip(states).map(view).collect()
}

fn time(when: &str, states: &[QueueState], brokers: &[BrokerView]) {
    let mut took: Vec<Duration> = Vec::with_capacity(ROUNDS);
    let mut changes = 0;
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        let cluster = ClusterView::new(brokers.to_vec(), views(states));
        changes = cluster.min_isr_to_raise().len()
            + usize::from(cluster.next_replica_change().is_some())
            + cluster.next_leader_changes(LEADERS_MAX).len();
        took.push(begun.elapsed());
    }
    took.sort_unstable();
    println!("  {when}: {changes} changes in {:.1?}", took[ROUNDS / 2]);
}

//! Times one planning round of the controller without a cluster, for queues with three replicas:
//! `cargo run --release -p bellwether-coordinator --example plan [QUEUES [BROKERS]]`.

use std::time::{Duration, Instant};

use bellwether_coordinator::balance::{
    BrokerAvailability, BrokerFigures, BrokerView, ClusterView, Memory, QueueFigures, QueueView,
    Scope, plan,
};
use bellwether_coordinator::records::{QueueState, UnknownFields};
use bellwether_protocol::ids::{BrokerId, Epoch, Member, QueueId, StoreId};
use uuid::Uuid;

/// The median of this many rounds is printed.
const ROUNDS: usize = 9;
/// The size of the largest queue.
const BYTES_MAX: u64 = 100 << 20;

fn main() {
    let argument = |at, default: u32| match std::env::args().nth(at) {
        Some(text) => text.parse().expect("QUEUES and BROKERS must be whole numbers"),
        None => default,
    };
    let (queues, count) = (argument(1, 50_000), argument(2, 50));
    assert!(count >= 3, "BROKERS must be at least 3");
    let states: Vec<QueueState> = (0..queues).map(|number| state(number, count)).collect();
    println!("{queues} queues on {count} brokers");
    let idle = views(&states);
    time("balanced", &idle, &brokers(count));
    time("after a broker joined", &idle, &brokers(count + 1));
    let mut racked = brokers(count);
    racked.iter_mut().for_each(|view| view.rack = Some(format!("rack-{}", view.broker.0 % 2)));
    time("in two racks", &idle, &racked);
    let mut drained = brokers(count);
    drained[0].availability = BrokerAvailability::FollowerOnly;
    time("with one drained of leaderships", &idle, &drained);
    drained[0].availability = BrokerAvailability::Leaving;
    time("with one retired", &idle, &drained);
    let mut filling = brokers(count);
    for view in filling.iter_mut().step_by(2) {
        view.figures = Some(BrokerFigures { capacity_bytes: BYTES_MAX, ..Default::default() });
    }
    time("with half of the disks full", &idle, &filling);
    let mut busy = idle;
    for (rank, view) in (100..).zip(&mut busy) {
        view.figures.written = u64::from(view.state.replicas[0].0) * 10_000_000 / rank;
    }
    time("with skewed traffic", &busy, &racked);
}

fn brokers(count: u32) -> Vec<BrokerView> {
    let figures = Some(BrokerFigures { capacity_bytes: 1 << 50, ..Default::default() });
    let view =
        |id| BrokerView { figures, ..BrokerView::new(BrokerId(id), BrokerAvailability::Active) };
    (1..=count).map(view).collect()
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
    let view = |(number, state): (u64, _)| {
        let scattered = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let figures = QueueFigures { bytes: scattered % BYTES_MAX, ..Default::default() };
        QueueView { figures, ..QueueView::new(QueueId(Uuid::from_u128(scattered.into())), state) }
    };
    (0..).zip(states).map(view).collect()
}

/// The rounds are a minute apart and change nothing, so every imbalance counts as lasting.
fn time(when: &str, queues: &[QueueView<'_>], brokers: &[BrokerView]) {
    let mut took: Vec<Duration> = Vec::with_capacity(ROUNDS);
    let mut memory = Memory::default();
    let mut changes = 0;
    for minute in 0..ROUNDS as u64 {
        let begun = Instant::now();
        let cluster =
            ClusterView { brokers: brokers.to_vec(), queues: queues.to_vec(), scope: Scope::All };
        changes = plan(&cluster, &mut memory, Duration::from_mins(minute)).changes.len();
        took.push(begun.elapsed());
    }
    took.sort_unstable();
    println!("  {when}: {changes} changes in {:.1?}", took[ROUNDS / 2]);
}

//! The planner's tests, which run it against a model of a cluster.

mod balancing;
mod days;
mod repairs;
mod world;

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Incarnation, Member, StoreId};
use uuid::Uuid;

use crate::records::QueueState;

const MB: u64 = 1_000_000;
const GB: u64 = 1_000 * MB;

pub(crate) fn ids(brokers: &[u32]) -> Vec<BrokerId> {
    brokers.iter().copied().map(BrokerId).collect()
}

/// A queue whose replicas are all in sync.
pub(crate) fn placed_on(replicas: &[u32]) -> QueueState {
    QueueState {
        epoch: Epoch(1),
        leader: Some(BrokerIncarnation {
            broker: BrokerId(replicas[0]),
            incarnation: Incarnation(1),
        }),
        isr: ids(replicas).into_iter().map(member).collect(),
        min_isr: 2,
        replicas: ids(replicas),
        given_up: Vec::new(),
        history: Default::default(),
        unknown: Default::default(),
    }
}

fn member(broker: BrokerId) -> Member {
    Member { broker, store: StoreId(Uuid::from_u128(broker.0.into())) }
}

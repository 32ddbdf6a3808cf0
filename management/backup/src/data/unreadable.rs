//! The queues that a backup cannot read, because they have stopped or no leader answers. The backup
//! saves all others.

use std::collections::BTreeSet;

use bellwether_client::{BrokerId, Client, QueryError, QueueName, QueueSummary};

use crate::Failure;

/// The queues that the backup no longer asks.
#[derive(Default)]
pub struct Unreadable(BTreeSet<QueueName>);

impl Unreadable {
    pub fn contains(&self, queue: &QueueName) -> bool {
        self.0.contains(queue)
    }

    /// Adds queues that have not answered within the timeout. That was enough time for a failover,
    /// so it also adds all others that cannot commit, instead of waiting as long for each.
    pub async fn add(&mut self, client: &Client, silent: Vec<QueueName>) -> Result<(), Failure> {
        if silent.is_empty() {
            return Ok(());
        }
        self.0.extend(silent);
        let brokers = client.cluster_status().await?.brokers;
        let live = Vec::from_iter(brokers.iter().map(|status| status.address.broker));
        let down = client.queues().await?.into_iter().filter(|queue| !can_commit(queue, &live));
        self.0.extend(down.map(|queue| queue.name));
        Ok(())
    }
}

/// Whether no leader has answered within the timeout.
pub fn is_silence(error: &QueryError) -> bool {
    matches!(error, QueryError::Unavailable { .. } | QueryError::Unknown { .. })
}

fn can_commit(queue: &QueueSummary, live: &[BrokerId]) -> bool {
    let in_sync = queue.in_sync.iter().filter(|broker| live.contains(broker)).count();
    queue.leader.is_some_and(|leader| live.contains(&leader)) && in_sync >= queue.min_isr.into()
}

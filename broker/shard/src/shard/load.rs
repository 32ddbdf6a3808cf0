//! Reads the sizes and traffic counters of a shard's replicas, for the balancer.

use bellwether_protocol::client::ReplicaLoad;

use super::turn::Shard;

/// One shard's part of a load report.
pub struct ShardLoad {
    /// The capacity of the whole journal, once the disk has been measured.
    pub capacity_bytes: Option<u64>,
    /// The replicas that hold messages or have had traffic.
    pub replicas: Vec<ReplicaLoad>,
}

impl Shard {
    pub(super) fn load(&self) -> ShardLoad {
        let logs = &self.context.logs;
        let mut replicas = Vec::new();
        for log in self.queues.values().map(|queue| queue.log()) {
            let mut load = ReplicaLoad::new(log.id());
            load.bytes = logs.live_bytes(log.id()) + log.staged_bytes();
            load.published_bytes = log.counters().published_bytes;
            load.delivered_bytes = log.served_bytes();
            load.is_leader = log.current_term().is_some();
            if load.bytes + load.published_bytes + load.delivered_bytes > 0 {
                replicas.push(load);
            }
        }
        ShardLoad { capacity_bytes: logs.capacity_bytes(), replicas }
    }
}

//! Cluster quotas: the maximum numbers of queues, exchanges and bindings.

use bellwether_cluster::config::Quotas;
use clap::Args;

/// Cluster quotas. Each broker enforces its own values on declarations, so set them cluster-wide.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Cluster quotas")]
pub struct QuotaSettings {
    /// Maximum number of queues in the cluster, across all virtual hosts
    ///
    /// Every broker keeps all queues in memory, about 4 KiB each, and so does ZooKeeper. Raise it
    /// together with the memory limits of both. Lower it to stop runaway clients sooner.
    #[arg(long, value_name = "N", env = "BELLWETHER_QUEUES_MAX", default_value_t = Quotas::default().queues_max)]
    pub queues_max: usize,
    /// Maximum number of tombstones: deleted queues that an offline broker may still have on disk
    ///
    /// At the limit, no queue can be declared until that broker returns or is retired. Raise it if
    /// queues are created and deleted every second and brokers stay offline for days. Each
    /// tombstone takes about 300 bytes.
    #[arg(long, value_name = "N", env = "BELLWETHER_DELETED_QUEUES_MAX", default_value_t = Quotas::default().deleted_queues_max)]
    pub deleted_queues_max: usize,
    /// Maximum number of exchanges in the cluster, across all virtual hosts
    ///
    /// Every broker keeps all exchanges in memory, about 300 bytes each. Lower it to stop runaway
    /// clients sooner.
    #[arg(long, value_name = "N", env = "BELLWETHER_EXCHANGES_MAX", default_value_t = Quotas::default().exchanges_max)]
    pub exchanges_max: usize,
    /// Maximum number of bindings in the cluster, across all virtual hosts
    ///
    /// Every broker keeps all bindings in memory, about 400 bytes each with short names. Raise it
    /// together with the memory limit.
    #[arg(long, value_name = "N", env = "BELLWETHER_BINDINGS_MAX", default_value_t = Quotas::default().bindings_max)]
    pub bindings_max: usize,
    /// Maximum number of bindings per queue
    ///
    /// A queue's bindings are also limited to 900,000 bytes in ZooKeeper. With long names, that
    /// limit is reached first. Lower this setting to catch clients that leak bindings.
    #[arg(long, value_name = "N", env = "BELLWETHER_BINDINGS_PER_QUEUE_MAX", default_value_t = Quotas::default().bindings_per_queue_max)]
    pub bindings_per_queue_max: usize,
}

impl QuotaSettings {
    pub(super) fn to_quotas(&self) -> Quotas {
        Quotas {
            queues_max: self.queues_max,
            deleted_queues_max: self.deleted_queues_max,
            exchanges_max: self.exchanges_max,
            bindings_max: self.bindings_max,
            bindings_per_queue_max: self.bindings_per_queue_max,
        }
    }
}

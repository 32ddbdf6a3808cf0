//! Cluster-wide quotas on queues, exchanges and bindings. The coordinator and every broker keep all
//! metadata in memory, so unlimited declarations would exhaust both.

use super::{InvalidSetting, check_range};

/// Declaration quotas. Each field is a setting of the same name, enforced by the broker that
/// handles the declaration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quotas {
    /// Queues across all virtual hosts. Default: 100,000.
    pub queues_max: usize,
    /// Deleted queues whose tombstones some broker has yet to acknowledge. Default: 200,000.
    pub deleted_queues_max: usize,
    /// Exchanges across all virtual hosts. Default: 100,000.
    pub exchanges_max: usize,
    /// Bindings across all virtual hosts. Default: 500,000.
    pub bindings_max: usize,
    /// Bindings per queue. Their total size is limited too, so long names lower the effective
    /// limit. Default: 10,000.
    pub bindings_per_queue_max: usize,
}

impl Default for Quotas {
    fn default() -> Quotas {
        Quotas {
            queues_max: 100_000,
            deleted_queues_max: 200_000,
            exchanges_max: 100_000,
            bindings_max: 500_000,
            bindings_per_queue_max: 10_000,
        }
    }
}

impl Quotas {
    pub(super) fn check(&self) -> Result<(), InvalidSetting> {
        check_range("queues-max", self.queues_max as u64, 1, 10_000_000)?;
        check_range("deleted-queues-max", self.deleted_queues_max as u64, 1, 10_000_000)?;
        check_range("exchanges-max", self.exchanges_max as u64, 1, 10_000_000)?;
        check_range("bindings-max", self.bindings_max as u64, 1, 100_000_000)?;
        check_range("bindings-per-queue-max", self.bindings_per_queue_max as u64, 1, 100_000)
    }
}

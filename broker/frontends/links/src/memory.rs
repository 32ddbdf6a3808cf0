//! The memory of a broker's links: each has a share of its own, and all borrow from one reserve.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use bellwether_telemetry::metrics::Metrics;

const MIB: u64 = 1024 * 1024;
/// The part of the memory limit for all shares together, and again for the reserve.
const MEMORY_PERCENT: u64 = 10;
const SHARE_BYTES_MAX: u64 = 32 * MIB;
/// The largest message must fit, with its properties.
const RESERVE_BYTES_MIN: u64 = MESSAGE_BYTES_MAX as u64 + 2 * MIB;

pub(super) struct Budget {
    metrics: Arc<Metrics>,
    links: AtomicU64,
    borrowed: AtomicU64,
}

/// One link's part of the budget, until it is dropped.
pub(super) struct Account {
    budget: Arc<Budget>,
    reserved: u64,
    borrowed: u64,
    pub used: MemoryCharge,
}

impl Budget {
    pub fn new(metrics: Arc<Metrics>) -> Arc<Budget> {
        Arc::new(Budget { metrics, links: AtomicU64::new(0), borrowed: AtomicU64::new(0) })
    }

    pub fn open_account(self: &Arc<Self>) -> Account {
        self.links.fetch_add(1, Ordering::Relaxed);
        let used = MemoryCharge::new(&self.metrics, Pool::Links, 0);
        Account { budget: Arc::clone(self), reserved: 0, borrowed: 0, used }
    }

    pub fn share_bytes(&self) -> u64 {
        (self.part() / self.links.load(Ordering::Relaxed).max(1)).min(SHARE_BYTES_MAX)
    }

    fn part(&self) -> u64 {
        self.metrics.memory.total_limit().unwrap_or(u64::MAX) / 100 * MEMORY_PERCENT
    }
}

impl Account {
    /// A link keeps what it has when new links shrink its share. The excess counts as borrowed.
    pub fn reserve(&mut self, bytes: u64) -> bool {
        let borrowed = bytes.saturating_sub(self.budget.share_bytes());
        let needs_more = bytes > self.reserved && borrowed > 0;
        let reserve = self.budget.part().max(RESERVE_BYTES_MIN);
        let change = |all: u64| {
            let all = all - self.borrowed + borrowed;
            (!needs_more || all <= reserve).then_some(all)
        };
        let order = Ordering::Relaxed;
        if borrowed != self.borrowed
            && self.budget.borrowed.try_update(order, order, change).is_err()
        {
            return false;
        }
        self.reserved = bytes;
        self.borrowed = borrowed;
        true
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.budget.borrowed.fetch_sub(self.borrowed, Ordering::Relaxed);
        self.budget.links.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use bellwether_telemetry::memory::{MEMORY_LIMIT_MIN, PoolLimits};

    use super::*;

    #[test]
    fn a_link_always_gets_its_share_and_the_largest_message_waits_for_the_reserve() {
        let metrics = Arc::new(Metrics::default());
        metrics.memory.set_limits(PoolLimits::split(MEMORY_LIMIT_MIN, MIB, MIB));
        let budget = Budget::new(metrics);
        let mut first = budget.open_account();
        let mut second = budget.open_account();
        let largest = MESSAGE_BYTES_MAX as u64;
        assert!(first.reserve(largest));
        assert!(!second.reserve(largest));
        assert!(second.reserve(budget.share_bytes()));
        drop(first);
        assert!(second.reserve(largest));
    }
}

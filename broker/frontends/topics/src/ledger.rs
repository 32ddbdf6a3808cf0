//! The ledger: what the topic logs of all virtual hosts hold together, as this broker has read them.
//!
//! Each log has an *account*, which keeps the log's last figures while its hub reloads. All logs
//! together stay within one *budget* of memory and one of disk space. A log's *share* is the part of
//! a budget that is reserved for it (see `bellwether_topics::Quota`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_topics::{Load, Sharing};
use parking_lot::Mutex;

/// How long a starting broker expects its logs to load. One that takes longer may have stopped, and
/// must not hold up the quotas of the others.
const STARTUP_MAX: Duration = Duration::from_secs(30);

pub(super) struct Ledger {
    /// What one log may hold unless a setting limits it.
    pub default_memory_limit: u64,
    pub default_disk_limit: u64,
    /// Held from the choice of a share until it is recorded, so that no two logs get the same
    /// space.
    pub granting: Mutex<()>,
    started_at: Instant,
    sum: Mutex<Entry>,
}

/// The figures of one log, or their sum.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Entry {
    load: Load,
    /// The logs whose size is not known yet.
    unread: u64,
    /// The logs whose connections have unsent messages.
    delivering: u64,
    /// The logs that hold anything.
    in_use: u64,
}

/// One log's figures. They count toward the ledger's sum until the account is dropped.
pub(super) struct Account {
    pub ledger: Arc<Ledger>,
    entry: Mutex<Entry>,
}

impl Ledger {
    pub fn new(default_memory_limit: u64, default_disk_limit: u64) -> Arc<Ledger> {
        let started_at = Instant::now();
        Arc::new(Ledger {
            default_memory_limit,
            default_disk_limit,
            granting: Mutex::default(),
            started_at,
            sum: Mutex::default(),
        })
    }

    /// An account that counts as a log of unknown size.
    pub fn open(self: &Arc<Self>) -> Arc<Account> {
        let account = self.uncounted();
        let load = Load { logs: 1, ..Load::default() };
        account.replace(Entry { load, unread: 1, ..Entry::default() });
        account
    }

    /// An account that adds nothing to the sum, for a hub that never runs.
    pub fn uncounted(self: &Arc<Self>) -> Arc<Account> {
        Arc::new(Account { ledger: Arc::clone(self), entry: Mutex::default() })
    }

    pub fn sum(&self) -> Entry {
        *self.sum.lock()
    }

    /// Whether the sum may still lack large logs.
    pub fn is_starting(&self) -> bool {
        self.sum().unread > 0 && self.is_within_startup()
    }

    pub fn is_within_startup(&self) -> bool {
        self.started_at.elapsed() < STARTUP_MAX
    }

    /// The memory for one log's unsent messages. The logs that have some split one default limit
    /// evenly.
    pub fn inbox_limit(&self) -> u64 {
        self.default_memory_limit / self.sum().delivering.max(1)
    }
}

impl Account {
    pub fn record(&self, load: Load, is_delivering: bool) {
        let in_use = u64::from(load.memory > 0);
        self.replace(Entry { load, unread: 0, delivering: is_delivering.into(), in_use });
    }

    /// Records the load of a log that was offered another share.
    pub fn record_offer(&self, load: Load) {
        let entry = *self.entry.lock();
        self.replace(Entry { load, ..entry });
    }

    /// The budgets, and what the other logs hold. A budget is 1.5 default limits, and the default
    /// memory limit is half of the memory pool. Quotas add two reserves of a sixth of the budget
    /// each, so that all logs together can just fill the pool.
    pub fn sharing(&self) -> Sharing {
        let own = self.entry.lock();
        let budget = |limit: u64| limit.saturating_add(limit / 2);
        let others = self.ledger.sum().replacing(*own, Entry::default());
        Sharing {
            others: others.load,
            others_in_use: others.in_use,
            memory_budget: budget(self.ledger.default_memory_limit),
            disk_budget: budget(self.ledger.default_disk_limit),
        }
    }

    fn replace(&self, new: Entry) {
        let mut own = self.entry.lock();
        if *own != new {
            let mut sum = self.ledger.sum.lock();
            *sum = sum.replacing(*own, new);
            *own = new;
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.replace(Entry::default());
    }
}

impl Entry {
    /// This sum with `new` in place of `old`.
    fn replacing(self, old: Entry, new: Entry) -> Entry {
        let replaced = |field: fn(Entry) -> u64| field(self) - field(old) + field(new);
        let load = Load {
            logs: replaced(|it| it.load.logs),
            memory: replaced(|it| it.load.memory),
            disk: replaced(|it| it.load.disk),
            spare_memory: replaced(|it| it.load.spare_memory),
            spare_disk: replaced(|it| it.load.spare_disk),
        };
        Entry {
            load,
            unread: replaced(|it| it.unread),
            delivering: replaced(|it| it.delivering),
            in_use: replaced(|it| it.in_use),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_sees_the_latest_figures_of_the_others_until_they_are_deleted() {
        const LIMIT: u64 = 100;
        let load = Load { logs: 1, memory: 3, disk: 4, spare_memory: 5, spare_disk: 6 };
        let ledger = Ledger::new(LIMIT, LIMIT);
        let own = ledger.open();
        let other = ledger.open();
        other.record(Load { memory: 50, ..load }, false);
        other.record(load, true);
        assert!(ledger.is_starting());
        own.record(Load { disk: 9, ..load }, true);
        assert!(!ledger.is_starting());
        assert_eq!((own.sharing().others, ledger.inbox_limit()), (load, LIMIT / 2));
        drop(other);
        assert_eq!((own.sharing().others, ledger.inbox_limit()), (Load::default(), LIMIT));
    }
}

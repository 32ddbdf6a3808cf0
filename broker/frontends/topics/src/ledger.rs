//! The ledger: what the topic logs of all virtual hosts hold together, as this broker has read
//! them. Each log has an account, which keeps its last figures while its hub reloads.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bellwether_topics::{Load, Sharing};

use super::lock;

/// How long a starting broker expects its logs to load. One that takes longer may have stopped, and
/// must not hold up the quotas of the others.
const STARTUP_MAX: Duration = Duration::from_secs(30);

pub(super) struct Ledger {
    /// The default limits of one log.
    pub memory_share: u64,
    pub disk_share: u64,
    /// Held from the choice of a share until it is recorded, so that no two get the same space.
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
}

/// One log's part of the sum, until it is dropped.
pub(super) struct Account {
    pub ledger: Arc<Ledger>,
    entry: Mutex<Entry>,
}

impl Ledger {
    pub fn new(memory_share: u64, disk_share: u64) -> Arc<Ledger> {
        let started_at = Instant::now();
        Arc::new(Ledger {
            memory_share,
            disk_share,
            granting: Mutex::default(),
            started_at,
            sum: Mutex::default(),
        })
    }

    /// An account that counts as a log of unknown size.
    pub fn open(self: &Arc<Self>) -> Arc<Account> {
        let account = self.observer();
        let load = Load { logs: 1, ..Load::default() };
        account.replace(Entry { load, unread: 1, delivering: 0 });
        account
    }

    /// An account that counts for nothing, for a hub that never runs.
    pub fn observer(self: &Arc<Self>) -> Arc<Account> {
        Arc::new(Account { ledger: Arc::clone(self), entry: Mutex::default() })
    }

    pub fn sum(&self) -> Entry {
        *lock(&self.sum)
    }

    /// Whether the sum may still lack large logs.
    pub fn is_starting(&self) -> bool {
        self.sum().unread > 0 && self.started_at.elapsed() < STARTUP_MAX
    }

    /// An even part of the inboxes' memory for each log that needs some.
    pub fn inbox_share(&self) -> u64 {
        self.memory_share / self.sum().delivering.max(1)
    }
}

impl Account {
    pub fn record(&self, load: Load, is_delivering: bool) {
        self.replace(Entry { load, unread: 0, delivering: is_delivering.into() });
    }

    /// Records a load whose share has changed.
    pub fn reserve(&self, load: Load) {
        let entry = *lock(&self.entry);
        self.replace(Entry { load, ..entry });
    }

    /// The budgets are one and a half default limits. With its reserves, that of the memory then
    /// equals the pool.
    pub fn sharing(&self) -> Sharing {
        let own = lock(&self.entry);
        let budget = |share: u64| share.saturating_add(share / 2);
        Sharing {
            others: self.ledger.sum().replacing(*own, Entry::default()).load,
            memory_budget: budget(self.ledger.memory_share),
            disk_budget: budget(self.ledger.disk_share),
        }
    }

    fn replace(&self, new: Entry) {
        let mut own = lock(&self.entry);
        if *own != new {
            let mut sum = lock(&self.ledger.sum);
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
        Entry { load, unread: replaced(|it| it.unread), delivering: replaced(|it| it.delivering) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_sees_the_latest_figures_of_the_others_until_they_are_deleted() {
        const SHARE: u64 = 100;
        let load = Load { logs: 1, memory: 3, disk: 4, spare_memory: 5, spare_disk: 6 };
        let ledger = Ledger::new(SHARE, SHARE);
        let own = ledger.open();
        let other = ledger.open();
        other.record(Load { memory: 50, ..load }, false);
        other.record(load, true);
        assert!(ledger.is_starting());
        own.record(Load { disk: 9, ..load }, true);
        assert!(!ledger.is_starting());
        assert_eq!((own.sharing().others, ledger.inbox_share()), (load, SHARE / 2));
        drop(other);
        assert_eq!((own.sharing().others, ledger.inbox_share()), (Load::default(), SHARE));
    }
}

//! The inboxes of a hub's connections. The reader fills them, and each connection empties its own.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bellwether_shard::telemetry::metrics::Metrics;
use bellwether_topics::{ConnectionId, End, Event, Inbox, Limits};
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

use super::lock;

pub(super) type Table = FxHashMap<ConnectionId, Arc<Mailbox>>;

pub(super) struct Mailboxes {
    table: Mutex<Table>,
    /// The messages that wait in all inboxes.
    waiting: AtomicU64,
    metrics: Arc<Metrics>,
}

pub(super) struct Mailbox {
    pub inbox: Mutex<Inbox>,
    pub wake: Arc<Notify>,
}

impl Mailboxes {
    pub fn new(metrics: Arc<Metrics>) -> Mailboxes {
        Mailboxes { table: Mutex::default(), waiting: AtomicU64::new(0), metrics }
    }

    pub fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    pub fn waiting(&self) -> u64 {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Changes an inbox, and counts what it has gained or dropped.
    pub fn update<T>(&self, mailbox: &Mailbox, change: impl FnOnce(&mut Inbox) -> T) -> T {
        let mut inbox = lock(&mailbox.inbox);
        let (before, was_open) = (inbox.waiting(), inbox.ended().is_none());
        let result = change(&mut inbox);
        if inbox.waiting() != before {
            self.waiting.fetch_add(inbox.waiting().wrapping_sub(before), Ordering::Relaxed);
        }
        if inbox.overflowed + inbox.expired > 0 {
            self.metrics.topic_dropped_slow.add(std::mem::take(&mut inbox.overflowed));
            self.metrics.topic_dropped_expired.add(std::mem::take(&mut inbox.expired));
        }
        if was_open && inbox.ended() == Some(End::Overflow) {
            self.metrics.topic_slow_disconnects.increment();
        }
        result
    }

    /// Empties the fullest inboxes until `used` is well below `budget`. It spares those within
    /// their share, and those that have not yet had the chance to take their only message.
    pub fn shed(&self, table: &Table, budget: u64, used: impl Fn() -> u64) {
        let target = budget / 4 * 3;
        let share = target / table.len().max(1) as u64;
        let mut full = Vec::new();
        for mailbox in table.values() {
            let inbox = lock(&mailbox.inbox);
            if inbox.waiting() > 1 && inbox.memory() > share {
                full.push((inbox.memory(), mailbox));
            }
        }
        full.sort_unstable_by_key(|(memory, _)| Reverse(*memory));
        for (_, mailbox) in full.into_iter().take_while(|_| used() > target) {
            self.update(mailbox, Inbox::shed);
            mailbox.wake.notify_one();
        }
    }

    pub fn close(&self) {
        for mailbox in self.table().values() {
            self.update(mailbox, |it| {
                it.handle(Event::Ended(End::Unavailable), &Limits::default())
            });
            mailbox.wake.notify_one();
        }
    }
}

//! The inboxes of a hub's connections. The reader fills them, and each connection empties its own.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bellwether_telemetry::metrics::Metrics;
use bellwether_topics::{ConnectionId, End, Event, Inbox, Limits};
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

/// Shedding stops at this many quarters of the budget, so that it is not needed again at once.
const SHED_TO_QUARTERS: u64 = 3;

/// An inbox with less memory is only shed together with those that may have to end.
const LIGHTENED_BYTES_MIN: u64 = 256 * 1024;

/// Before any inbox ends, those with more than one part in this many of their share are lightened.
const LIGHTENED_SHARE_DIVISOR: u64 = 4;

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
    /// Whether a task is reading its next messages from the log.
    pub is_reading: AtomicBool,
}

impl Mailboxes {
    pub fn new(metrics: Arc<Metrics>) -> Mailboxes {
        Mailboxes { table: Mutex::default(), waiting: AtomicU64::new(0), metrics }
    }

    pub fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    pub fn waiting(&self) -> u64 {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Changes an inbox, and counts what it has gained or dropped.
    pub fn update<T>(&self, mailbox: &Mailbox, change: impl FnOnce(&mut Inbox) -> T) -> T {
        let mut inbox = mailbox.inbox.lock();
        let before = inbox.waiting();
        let was_open = inbox.ended().is_none();
        let result = change(&mut inbox);
        if inbox.waiting() != before {
            // A decrease wraps around, so adding it subtracts.
            let difference = inbox.waiting().wrapping_sub(before);
            self.waiting.fetch_add(difference, Ordering::Relaxed);
        }
        if inbox.overflowed + inbox.expired + inbox.lost > 0 {
            self.metrics.topic_dropped_lost.add(std::mem::take(&mut inbox.lost));
            self.metrics.topic_dropped_slow.add(std::mem::take(&mut inbox.overflowed));
            self.metrics.topic_dropped_expired.add(std::mem::take(&mut inbox.expired));
        }
        if was_open && inbox.ended() == Some(End::Overflow) {
            self.metrics.topic_slow_disconnects.increment();
        }
        result
    }

    /// Empties the fullest inboxes until `used` is well below `budget`. QoS 0 messages go first,
    /// so that a slow QoS 0 subscriber costs no other subscriber its connection.
    pub fn shed(&self, table: &Table, budget: u64, used: impl Fn() -> u64) {
        let target = budget / 4 * SHED_TO_QUARTERS;
        let share = target / table.len().max(1) as u64;
        let is_enough = || used() <= target;
        let lightened_above = (share / LIGHTENED_SHARE_DIVISOR).max(LIGHTENED_BYTES_MIN);
        self.free_fullest(table, lightened_above, Inbox::lighten, &is_enough);
        self.free_fullest(table, share, Inbox::shed, &is_enough);
    }

    /// Spares the inboxes with at most `spared_bytes`, and those that have not yet had the chance
    /// to take their only message.
    fn free_fullest(
        &self,
        table: &Table,
        spared_bytes: u64,
        free: fn(&mut Inbox),
        is_enough: &dyn Fn() -> bool,
    ) {
        let mut full = Vec::new();
        for mailbox in table.values() {
            let inbox = mailbox.inbox.lock();
            if inbox.waiting() > 1 && inbox.memory() > spared_bytes {
                full.push((inbox.memory(), mailbox));
            }
        }
        full.sort_unstable_by_key(|(memory, _)| Reverse(*memory));
        for (_, mailbox) in full {
            if is_enough() {
                break;
            }
            self.update(mailbox, free);
            mailbox.wake.notify_one();
        }
    }

    pub fn close(&self) {
        for mailbox in self.table().values() {
            self.end(mailbox);
        }
    }

    /// Closes a connection that this hub cannot serve.
    pub fn end(&self, mailbox: &Mailbox) {
        let ended = Event::Ended(End::Unavailable);
        self.update(mailbox, |inbox| inbox.handle(ended, &Limits::default()));
        mailbox.wake.notify_one();
    }
}

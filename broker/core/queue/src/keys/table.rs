//! The key table: which keys a queue remembers, and when it forgets them. Only records and their
//! times change it, so all replicas forget the same keys at the same record.
//!
//! ```text
//! oldest | keys whose window has ended, and whose messages are queued | keys in the window | newest
//! ```

use bellwether_log::{KeyWindow, MessageKey, Screening};
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::list::{Entry, KeyList};

/// A window is reported as shrunk for at least this long after a key was forgotten early.
const SHRUNK_REPORT_MS_MIN: u64 = 60_000;

/// The figures of a queue's deduplication by key, since it was turned on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyReport {
    pub keys: u64,
    /// Their memory on this replica.
    pub bytes: u64,
    /// The messages that were dropped.
    pub duplicates: u64,
    /// The keys that a limit evicted while they still counted.
    pub forgotten_early: u64,
    /// The age at which a limit last evicted a key, while that key is still missed.
    pub shrunk_window_ms: Option<u64>,
    /// The copies that this leader has dropped while a consumer held the original.
    pub dropped_while_held: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyHistory {
    pub duplicates: u64,
    pub forgotten_early: u64,
    /// [`KeyReport::shrunk_window_ms`], and the log time until which it is reported.
    pub shrunk: Option<(u64, u64)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KeyTable {
    window: KeyWindow,
    list: KeyList,
    /// The number of keys in the window. They end the list, and no hole lies among them.
    in_window: usize,
    /// How many of those are not queued.
    departed: u64,
    history: KeyHistory,
}

impl KeyTable {
    /// An empty table. [`KeyTable::push`] adds the keys of a checkpoint.
    pub fn restore(window: KeyWindow, history: KeyHistory) -> KeyTable {
        KeyTable { window, history, ..KeyTable::default() }
    }

    pub fn window(&self) -> KeyWindow {
        self.window
    }

    pub fn history(&self) -> KeyHistory {
        self.history
    }

    pub fn in_window(&self) -> usize {
        self.in_window
    }

    pub fn report(&self) -> KeyReport {
        KeyReport {
            keys: self.list.len() as u64,
            bytes: self.list.memory_bytes(),
            duplicates: self.history.duplicates,
            forgotten_early: self.history.forgotten_early,
            shrunk_window_ms: self.history.shrunk.map(|(window_ms, _)| window_ms),
            dropped_while_held: 0,
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Entry> {
        self.list.iter(0..self.list.end())
    }

    /// The keys in the window that were stored at these offsets.
    pub fn window_at(&self, offsets: OffsetRange) -> impl Iterator<Item = Entry> {
        let positions = self.list.positions(offsets);
        let start = self.window_start();
        self.list.iter(positions.start.max(start)..positions.end.max(start))
    }

    /// The newest entry with this key, and whether it was in the window at the last record.
    pub fn find(&mut self, key: MessageKey) -> Option<(Entry, bool)> {
        let at = self.list.find(key)?;
        Some((self.list.get(at)?, at >= self.window_start()))
    }

    pub fn drop_index(&mut self) {
        self.list.drop_index();
    }

    pub fn set_window(&mut self, window: KeyWindow, now_ms: u64) {
        if window.ttl_ms != self.window.ttl_ms {
            self.history.shrunk = None;
        }
        self.window = window;
        self.evict(now_ms);
    }

    /// Adds a key. One outside the window must be queued, and precede all that are inside.
    pub fn push(&mut self, entry: Entry, is_in_window: bool) {
        if entry.key != MessageKey::NONE {
            self.list.push(entry);
            self.in_window += usize::from(is_in_window);
            self.departed += u64::from(!entry.is_queued());
        }
    }

    pub fn on_enqueued(&mut self, base: Offset, time_ms: u64, screening: &Screening) {
        self.history.duplicates = self.history.duplicates.saturating_add(screening.dropped.into());
        for (at, key) in screening.keys() {
            self.push(Entry::new(key, base.plus(at), time_ms, self.window.follows_messages), true);
        }
    }

    /// Handles messages that have left the queue.
    pub fn on_removed(&mut self, run: OffsetRange) {
        if !self.window.follows_messages {
            return;
        }
        for at in self.list.positions(run) {
            if !self.list.get(at).is_some_and(Entry::is_queued) {
                continue;
            }
            if at < self.window_start() {
                self.list.remove(at);
            } else {
                self.list.mark_departed(at);
                self.departed += 1;
            }
        }
    }

    /// Whether time alone would make [`KeyTable::evict`] change anything.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        let oldest = self.list.get(self.window_start());
        oldest.is_some_and(|entry| !self.window.covers(entry.time_ms(), now_ms))
            || self.history.shrunk.is_some_and(|(_, until_ms)| until_ms < now_ms)
    }

    /// Forgets the oldest keys, as far as the time and the limits demand.
    pub fn evict(&mut self, now_ms: u64) {
        self.history.shrunk.take_if(|(_, until_ms)| *until_ms < now_ms);
        while let Some(oldest) = self.list.get(self.window_start()) {
            if self.window.covers(oldest.time_ms(), now_ms) {
                if self.departed <= self.window.departed_max {
                    break;
                }
                // Without a TTL, the size is the window.
                if self.window.ttl_ms != KeyWindow::ENDLESS {
                    self.note_forgotten_early(oldest, now_ms);
                }
            }
            self.advance_window(oldest);
        }
        self.evict_beyond_limit(now_ms);
        self.list.tidy();
    }

    fn evict_beyond_limit(&mut self, now_ms: u64) {
        let mut at = 0;
        while self.list.len() as u64 > self.window.keys_max {
            if let Some(oldest) = self.list.get(at) {
                self.note_forgotten_early(oldest, now_ms);
                if at == self.window_start() {
                    self.advance_window(oldest);
                }
                if oldest.is_queued() {
                    self.list.remove(at);
                }
            }
            at += 1;
        }
    }

    /// Ends the window of its `oldest` key, which stays only while its message is queued.
    fn advance_window(&mut self, oldest: Entry) {
        let at = self.window_start();
        self.in_window -= 1;
        if !oldest.is_queued() {
            self.departed -= 1;
            self.list.remove(at);
        }
    }

    fn note_forgotten_early(&mut self, entry: Entry, now_ms: u64) {
        let is_in_window = self.window.covers(entry.time_ms(), now_ms)
            && !entry.is_past(entry.key.ttl_ms(), now_ms);
        if !is_in_window && !entry.is_queued() {
            return;
        }
        let mut until_ms = now_ms.saturating_add(SHRUNK_REPORT_MS_MIN);
        if self.window.ttl_ms != KeyWindow::ENDLESS {
            until_ms = until_ms.max(entry.time_ms().saturating_add(self.window.ttl_ms));
        }
        self.history.forgotten_early = self.history.forgotten_early.saturating_add(1);
        self.history.shrunk = Some((now_ms.saturating_sub(entry.time_ms()), until_ms));
    }

    fn window_start(&self) -> usize {
        self.list.end() - self.in_window
    }
}

//! What the leader knows about keys and publishing ids beyond the committed state. The caller's
//! limit on uncommitted records bounds it.

use std::collections::HashMap;

use bellwether_log::{Enqueue, KeyRecord, KeyWindow, MessageKey, Record, RemovalReason};
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::keys::{Entry, KeyHasher, Publishers};
use crate::offset_set::OffsetSet;
use crate::state::{State, gaps};

/// An empty tail keeps space for at most this many keys, because no pool counts it.
const SPARE_KEYS_MAX: usize = 112;

#[derive(Debug, Default)]
pub(crate) struct KeyTail {
    /// The window of the last appended record.
    window: KeyWindow,
    /// The newest uncommitted entry of each identity.
    keys: HashMap<MessageKey, Entry, KeyHasher>,
    publishers: Publishers,
    /// The messages whose removal is decided but not committed. They no longer hold their keys.
    leaving: OffsetSet,
    /// See [`crate::KeyReport::dropped_while_held`].
    pub dropped_while_held: u64,
}

impl KeyTail {
    /// `None` for a queue that does not deduplicate by key.
    pub fn of(state: &State) -> Option<Box<KeyTail>> {
        let window = state.keys.as_ref()?.window();
        Some(Box::new(KeyTail { window, ..KeyTail::default() }))
    }

    /// Whether a leader without a tail needs one for this record.
    pub fn is_needed_for(record: &Record) -> bool {
        matches!(record, Record::Keys(_) | Record::Enqueue(Enqueue { screening: Some(_), .. }))
    }

    pub fn window(&self) -> KeyWindow {
        self.window
    }

    pub fn publishers(&self) -> &Publishers {
        &self.publishers
    }

    pub fn find(&self, key: MessageKey) -> Option<Entry> {
        let entry = *self.keys.get(&key.identity())?;
        Some(Entry::new(entry.key, entry.offset, entry.time_ms(), self.window.follows_messages))
    }

    pub fn is_leaving(&self, offset: Offset) -> bool {
        self.leaving.has(offset)
    }

    pub fn leaving(&self) -> impl Iterator<Item = OffsetRange> {
        self.leaving.iter()
    }

    pub fn mark_leaving(&mut self, ranges: &[OffsetRange], state: &State) {
        for range in ranges {
            self.leaving.extend(state.unsettled.runs(*range));
        }
    }

    pub fn on_appended(&mut self, base: Offset, record: &Record, state: &State) {
        let end = base.plus(record.count().into());
        match record {
            Record::Enqueue(Enqueue { steps: Some(steps), .. }) => {
                self.mark_leaving(&steps.acked, state);
            }
            Record::Enqueue(enqueue) => self.add(base, end, enqueue),
            Record::Keys(KeyRecord::Dropped(enqueue)) => self.add(base, end, enqueue),
            Record::Keys(KeyRecord::Window { window, .. }) => self.window = *window,
            Record::Keys(KeyRecord::RestoredIds(ids)) => {
                for (name, id) in ids {
                    self.publishers.record(*name, *id, end);
                }
            }
            Record::Settle { ranges, .. }
            | Record::Remove { ranges, .. }
            | Record::DeadLetter { ranges, .. } => self.mark_leaving(ranges, state),
            Record::Purge { below, held } => self.mark_leaving(&gaps(held, *below), state),
            Record::Transfer(transfer) => {
                for part in transfer.runs.iter().filter(|part| part.why == RemovalReason::Moved) {
                    self.mark_leaving(&[part.run], state);
                }
            }
            Record::Keys(KeyRecord::RestoredKeys(_))
            | Record::EpochStart { .. }
            | Record::Requeue { .. }
            | Record::DelayedRequeue { .. }
            | Record::CompleteTransfer { .. }
            | Record::TransferProgress { .. }
            | Record::Consumers(_)
            | Record::Release { .. }
            | Record::Trim { .. }
            | Record::Cursors(_)
            | Record::Clock(_)
            | Record::Backup(_)
            | Record::ForgetProducers(_)
            | Record::Keep { .. }
            | Record::Annotate(_) => {}
        }
    }

    /// Handles the commit of the log up to `applied`, by a record that removed `gone`.
    pub fn on_committed(&mut self, record: &Record, gone: &[OffsetRange], applied: Offset) {
        for run in gone {
            self.leaving.remove(*run);
        }
        self.publishers.forget_below(applied, 0);
        let Record::Enqueue(Enqueue { screening: Some(screening), .. }) = record else { return };
        for (_, key) in screening.keys() {
            if self.keys.get(&key.identity()).is_some_and(|entry| entry.offset < applied) {
                self.keys.remove(&key.identity());
            }
        }
        if self.keys.is_empty() {
            self.keys.shrink_to(SPARE_KEYS_MAX);
        }
    }

    fn add(&mut self, base: Offset, end: Offset, enqueue: &Enqueue) {
        let Some(screening) = &enqueue.screening else { return };
        self.keys.reserve(screening.keys.len() / MessageKey::BYTES);
        for (at, key) in screening.keys() {
            self.keys
                .insert(key.identity(), Entry::new(key, base.plus(at), enqueue.time_ms, false));
        }
        if let Some((name, id)) = screening.last_id {
            self.publishers.record(name, id, end);
        }
    }
}

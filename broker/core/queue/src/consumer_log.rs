//! The consumer log: the `Consumers` records through which a leader tells its successors whom to
//! wait for (guarantee G13), and which messages it has delivered (guarantee G5).
//!
//! A leader *seals* the queue when its last consumer leaves and before a handover. The record lists
//! the delivered messages, so a successor marks exactly those. The successor of an unsealed queue
//! falls back on the delivery window.
//!
//! *Invariant:* nothing is dispatched while the last committed record, or a later one, is sealed.

use std::collections::VecDeque;

use bellwether_log::{Attached, Consumers};

use crate::state::State;

/// A `Consumers` record without its ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    attached: Attached,
    sealed: bool,
}

/// The records that a successor may find last in its log.
#[derive(Debug)]
pub(crate) struct ConsumerLog {
    committed: Option<Entry>,
    /// At most one record, and one more for each handover that was attempted meanwhile.
    uncommitted: VecDeque<Entry>,
}

impl Entry {
    fn of(record: &Consumers) -> Entry {
        Entry { attached: record.attached, sealed: record.delivered.is_some() }
    }
}

impl ConsumerLog {
    pub fn new(state: &State) -> ConsumerLog {
        let committed = state.consumers.as_ref().map(Entry::of);
        ConsumerLog { committed, uncommitted: VecDeque::new() }
    }

    pub fn on_appended(&mut self, record: &Consumers) {
        self.uncommitted.push_back(Entry::of(record));
    }

    pub fn on_committed(&mut self, record: &Consumers) {
        self.uncommitted.pop_front();
        self.committed = Some(Entry::of(record));
    }

    pub fn is_sealed(&self) -> bool {
        self.entries().any(|entry| entry.sealed)
    }

    pub fn has_uncommitted(&self) -> bool {
        !self.uncommitted.is_empty()
    }

    /// Whether every possible successor will wait for consumers of this kind.
    pub fn names_kind(&self, relayed: bool) -> bool {
        self.entries().all(|Entry { attached, .. }| match relayed {
            true => attached.relayed,
            false => attached.native > 0,
        })
    }

    pub fn ends_with(&self, attached: Attached, sealed: bool) -> bool {
        self.entries().last() == Some(&Entry { attached, sealed })
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.committed.iter().chain(&self.uncommitted)
    }
}

//! The consumer log: the `Consumers` records through which a leader tells its successors whom to
//! wait for (guarantee G13), and which messages it has delivered (guarantee G5).
//!
//! A leader *seals* the queue when its last consumer leaves and before a handover. The record lists
//! the delivered messages, so a successor marks exactly those. The successor of an unsealed queue
//! falls back on the delivery window.
//!
//! *Invariant:* nothing is dispatched while the last committed record, or a later one, is sealed.

use std::collections::VecDeque;

use bellwether_log::{Attached, Consumers, DeliveryWindow, Record};
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::leader::LeaderState;
use crate::state::State;
use crate::{Queue, merged};

/// Maximum ranges in a sealing record: 10,000, as in a claim. The last one covers all the rest.
const DELIVERED_RANGES_MAX: usize = 10_000;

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

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.committed.iter().chain(&self.uncommitted)
    }
}

impl Queue {
    /// The consumers in the last committed record. `None`: the log does not say.
    #[must_use]
    pub fn logged_consumers(&self) -> Option<Attached> {
        self.state.consumers.as_ref().map(|record| record.attached)
    }

    /// Whether every possible successor will wait for consumers of this kind.
    #[must_use]
    pub fn has_logged_kind(&self, relayed: bool) -> bool {
        let names = |Entry { attached, .. }: &Entry| match relayed {
            true => attached.relayed,
            false => attached.native > 0,
        };
        self.serving.as_ref().is_some_and(|serving| serving.consumer_log.entries().all(names))
    }

    /// The record that logs `attached`, if the log says otherwise. One record is in flight at a
    /// time, so that a burst of attaches shares the next.
    #[must_use]
    pub fn log_consumers(&self, attached: Attached) -> Option<Record> {
        let serving =
            self.serving.as_ref().filter(|all| all.consumer_log.uncommitted.is_empty())?;
        serving.consumers_record(Entry { attached, sealed: attached == Attached::default() })
    }

    /// The record that seals the queue for a handover, unless the log already ends with it.
    #[must_use]
    pub fn seal(&self, attached: Attached) -> Option<Record> {
        self.serving.as_ref()?.consumers_record(Entry { attached, sealed: true })
    }

    /// Applies the window of the batch whose `record` was just passed to [`Queue::apply`], and what
    /// the window of an epoch start says about consumers.
    pub fn apply_header(&mut self, record: &Record, window: DeliveryWindow) {
        self.apply_window(window);
        let Record::EpochStart { .. } = record else { return };
        if window == DeliveryWindow::UNBOUNDED {
            // An unclean election may have lost the record that unsealed the queue.
            self.state.consumers = None;
        } else if window == DeliveryWindow::NEW_QUEUE && self.state.applied == Offset(1) {
            let delivered = Some(Vec::new());
            self.state.consumers = Some(Consumers { attached: Attached::default(), delivered });
        }
    }
}

impl LeaderState {
    fn consumers_record(&self, wanted: Entry) -> Option<Record> {
        (self.consumer_log.entries().last() != Some(&wanted)).then(|| {
            let delivered = wanted.sealed.then(|| self.delivered_ranges());
            Record::Consumers(Consumers { attached: wanted.attached, delivered })
        })
    }

    /// Ranges that cover every delivered message without a committed requeue.
    fn delivered_ranges(&self) -> Vec<OffsetRange> {
        let mut ranges = merged(self.window.inherited().chain(self.in_flight_ranges()).collect());
        if let Some(end) = ranges.last().map(|last| last.end) {
            ranges.truncate(DELIVERED_RANGES_MAX);
            ranges.last_mut().into_iter().for_each(|last| last.end = end);
        }
        ranges
    }
}

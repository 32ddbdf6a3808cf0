//! Ready messages below the leader's dispatch cursor: requeued messages, and all ready messages of
//! a queue with priorities.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::offset_set::{ALL_OFFSETS, OffsetSet};
use crate::priorities::Priorities;

/// These messages are delivered by priority, and within one priority in offset order.
///
/// *Invariant:* each message is in exactly one set: the `prioritized` set for its priority, or else
/// `unprioritized`. No set in `prioritized` is empty.
#[derive(Debug, Default)]
pub(crate) struct Requeued {
    unprioritized: OffsetSet,
    prioritized: BTreeMap<u8, OffsetSet>,
}

impl Requeued {
    pub fn is_empty(&self) -> bool {
        self.unprioritized.is_empty() && self.prioritized.is_empty()
    }

    /// The position of the next message to deliver. Lower positions are delivered first.
    pub fn head(&self) -> Option<(Reverse<u8>, Offset)> {
        let priority = self.prioritized.last_key_value().map_or(0, |(priority, _)| *priority);
        self.first(1).map(|run| (Reverse(priority), run.first))
    }

    pub fn insert(&mut self, run: OffsetRange, priorities: &Priorities) {
        self.unprioritized.insert(run);
        for (priority, part) in priorities.parts(run) {
            self.unprioritized.remove(part);
            self.prioritized.entry(priority).or_default().insert(part);
        }
    }

    /// Removes the messages in `range` and returns their number.
    pub fn remove(&mut self, range: OffsetRange) -> u64 {
        let mut removed = self.unprioritized.remove(range);
        if !self.prioritized.is_empty() {
            self.prioritized.retain(|_, messages| {
                removed += messages.remove(range);
                !messages.is_empty()
            });
        }
        removed
    }

    /// The next run to deliver, of at most `max` messages.
    pub fn first(&self, max: u64) -> Option<OffsetRange> {
        let next =
            self.prioritized.last_key_value().map_or(&self.unprioritized, |(_, messages)| messages);
        next.next_run(ALL_OFFSETS, max)
    }

    /// The runs within `range`, lowest priority first.
    pub fn runs(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        self.sets().flat_map(move |messages| messages.runs(range))
    }

    /// One set per priority, lowest first.
    pub fn sets(&self) -> impl Iterator<Item = &OffsetSet> {
        std::iter::once(&self.unprioritized).chain(self.prioritized.values())
    }

    /// The runs without a priority, in offset order.
    pub fn unprioritized(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.unprioritized.iter()
    }

    /// The runs with a priority, lowest priority first.
    pub fn prioritized(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.prioritized.values().flat_map(OffsetSet::iter)
    }
}

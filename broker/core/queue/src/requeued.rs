//! Ready messages below the leader's dispatch cursor: requeued messages, all ready messages of a
//! queue with priorities or scheduled messages, and the current round of a grouped queue.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::offset_set::{ALL_OFFSETS, OffsetSet};
use crate::priorities::Priorities;

/// In a queue with low priorities, the stored priorities from this one up stand for -4 to -1. A
/// message without a priority then stays at 0, which costs no memory.
pub const LOW_PRIORITY_MIN: u8 = 252;

/// These messages are delivered by priority, and within one priority in offset order.
///
/// *Invariant:* each message is in exactly one set: the `prioritized` set for its priority, or else
/// `unprioritized`. No set in `prioritized` is empty.
#[derive(Debug)]
pub(crate) struct Requeued {
    unprioritized: OffsetSet,
    prioritized: BTreeMap<i16, OffsetSet>,
    has_low_priorities: bool,
}

impl Requeued {
    pub fn new(has_low_priorities: bool) -> Requeued {
        Requeued {
            unprioritized: OffsetSet::default(),
            prioritized: BTreeMap::new(),
            has_low_priorities,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.unprioritized.is_empty() && self.prioritized.is_empty()
    }

    /// The position of the next message to deliver. Lower positions are delivered first.
    pub fn head(&self) -> Option<(Reverse<i16>, Offset)> {
        self.first(1).map(|run| (Reverse(self.highest().0), run.first))
    }

    pub fn insert(&mut self, run: OffsetRange, priorities: &Priorities) {
        self.unprioritized.insert(run);
        for (stored, part) in priorities.parts(run) {
            let priority = self.rank(stored);
            self.unprioritized.remove(part);
            self.prioritized.entry(priority).or_default().insert(part);
        }
    }

    /// Changes what the stored priorities from [`LOW_PRIORITY_MIN`] up stand for.
    pub fn set_low_priorities(&mut self, has_low_priorities: bool) {
        self.has_low_priorities = has_low_priorities;
        for (former, messages) in std::mem::take(&mut self.prioritized) {
            // A rank's low byte is the stored priority.
            self.prioritized.insert(self.rank(former as u8), messages);
        }
    }

    fn rank(&self, stored: u8) -> i16 {
        let is_low = self.has_low_priorities && stored >= LOW_PRIORITY_MIN;
        if is_low { stored.cast_signed().into() } else { stored.into() }
    }

    /// The messages with a low priority, if messages without a priority are ahead of them.
    pub fn outranked(&self) -> u64 {
        if self.unprioritized.is_empty() {
            return 0;
        }
        self.prioritized.range(..0).map(|(_, messages)| messages.len()).sum()
    }

    /// Replaces the messages that have no priority.
    pub fn replace(&mut self, messages: OffsetSet) {
        self.unprioritized = messages;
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
        self.highest().1.next_run(ALL_OFFSETS, max)
    }

    /// The highest priority that has messages, with its set.
    fn highest(&self) -> (i16, &OffsetSet) {
        match self.prioritized.last_key_value() {
            Some((&priority, set)) if priority > 0 || self.unprioritized.is_empty() => {
                (priority, set)
            }
            _ => (0, &self.unprioritized),
        }
    }

    /// One set per priority.
    pub fn sets(&self) -> impl Iterator<Item = &OffsetSet> {
        std::iter::once(&self.unprioritized).chain(self.prioritized.values())
    }

    /// The runs with a low priority or none, lowest priority first.
    pub fn up_to_default(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        let low = self.prioritized.range(..0).flat_map(|(_, messages)| messages.iter());
        low.chain(self.unprioritized.iter())
    }

    /// The other runs, lowest priority first.
    pub fn above_default(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.prioritized.range(1..).flat_map(|(_, messages)| messages.iter())
    }
}

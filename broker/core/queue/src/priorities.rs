//! Message priorities: the replicated record of which unsettled messages have which priority.

use std::collections::BTreeMap;

use bellwether_protocol::ids::OffsetRange;

use crate::offset_set::OffsetSet;

/// One set of messages per priority above 0. It costs about one bit per message, and nothing in a
/// queue without priorities.
///
/// *Invariant:* no set is empty, no message is in two sets, and no set has priority 0.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Priorities(BTreeMap<u8, OffsetSet>);

impl Priorities {
    /// Whether no message has a priority.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The highest priority of any message.
    pub fn highest(&self) -> u8 {
        self.0.last_key_value().map_or(0, |(priority, _)| *priority)
    }

    /// Adds newly enqueued messages.
    pub fn push(&mut self, range: OffsetRange, priority: u8) {
        if priority > 0 && range.count() > 0 {
            self.0.entry(priority).or_default().insert(range);
        }
    }

    /// Removes the messages in `range`.
    pub fn remove(&mut self, range: OffsetRange) {
        self.0.retain(|_, messages| {
            messages.remove(range);
            !messages.is_empty()
        });
    }

    /// The parts of `run` that have a priority, lowest priority first.
    pub fn parts(&self, run: OffsetRange) -> impl Iterator<Item = (u8, OffsetRange)> + '_ {
        self.0.iter().flat_map(move |(priority, messages)| {
            messages.runs(run).map(move |part| (*priority, part))
        })
    }

    /// The set of messages for each priority, lowest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u8, &OffsetSet)> + '_ {
        self.0.iter().map(|(priority, messages)| (*priority, messages))
    }

    /// The inverse of [`Priorities::iter`]. `None` if the input is invalid.
    pub fn restore(levels: Vec<(u8, OffsetSet)>, unsettled: &OffsetSet) -> Option<Priorities> {
        let (mut priorities, mut seen) = (Priorities::default(), OffsetSet::default());
        for (priority, messages) in levels {
            let sound = priority > 0 && !messages.is_empty();
            let is_apart = messages
                .iter()
                .all(|run| unsettled.contains(run) && seen.insert(run) == run.count());
            if !sound || !is_apart || priorities.0.insert(priority, messages).is_some() {
                return None;
            }
        }
        Some(priorities)
    }
}

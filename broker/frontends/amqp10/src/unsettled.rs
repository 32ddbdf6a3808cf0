//! The deliveries of one session that the client has not settled, as runs of consecutive ids.
//!
//! Delivery ids have 32 bits on the wire and wrap around. Here they have 64.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

#[derive(Default)]
pub(super) struct Unsettled {
    /// By the first delivery id.
    runs: BTreeMap<u64, Run>,
    next_id: u64,
}

/// Consecutive deliveries of one link.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub handle: u32,
    /// The ids that the link's subscription has for the messages.
    pub messages: Range<u64>,
    pub sent_at: Instant,
}

impl Unsettled {
    /// Numbers a delivery that is sent settled.
    pub fn skip(&mut self) -> u32 {
        let id = self.next_id;
        self.next_id += 1;
        id as u32
    }

    /// Numbers a delivery and remembers it.
    pub fn add(&mut self, handle: u32, message: u64, now: Instant) -> u32 {
        if let Some((first, run)) = self.runs.iter_mut().next_back()
            && first + run.count() == self.next_id
            && (run.handle, run.messages.end, run.sent_at) == (handle, message, now)
        {
            run.messages.end += 1;
        } else {
            let run = Run { handle, messages: message..message + 1, sent_at: now };
            self.runs.insert(self.next_id, run);
        }
        self.skip()
    }

    /// Removes the deliveries from `first` to `last` and returns them in order. The work depends on
    /// what is removed, and not on the width of the range.
    pub fn remove(&mut self, first: u32, last: u32) -> Vec<Run> {
        let start = self.widen(first);
        let end = self.widen(last.wrapping_add(1)).max(start);
        self.split_at(start);
        self.split_at(end);
        let mut removed = Vec::new();
        while let Some((&id, _)) = self.runs.range(start..end).next() {
            removed.extend(self.runs.remove(&id));
        }
        removed
    }

    pub fn has_link(&self, handle: u32) -> bool {
        self.runs.values().any(|run| run.handle == handle)
    }

    pub fn remove_link(&mut self, handle: u32) {
        self.runs.retain(|_, run| run.handle != handle);
    }

    /// When each link sent its oldest delivery, by handle.
    pub fn oldest(&self) -> BTreeMap<u32, Instant> {
        let mut oldest = BTreeMap::new();
        for run in self.runs.values() {
            oldest.entry(run.handle).or_insert(run.sent_at);
        }
        oldest
    }

    /// The id with these low 32 bits that is nearest to the next one.
    fn widen(&self, id: u32) -> u64 {
        let ahead = id.wrapping_sub(self.next_id as u32).cast_signed();
        self.next_id.saturating_add_signed(ahead.into())
    }

    fn split_at(&mut self, id: u64) {
        let Some((first, run)) = self.runs.range_mut(..id).next_back() else { return };
        let middle = run.messages.start + (id - first);
        if middle < run.messages.end {
            let rest = Run { messages: middle..run.messages.end, ..*run };
            run.messages.end = middle;
            self.runs.insert(id, rest);
        }
    }
}

impl Run {
    pub fn count(&self) -> u64 {
        self.messages.end - self.messages.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_settles_each_delivery_once_across_links_and_the_wraparound() {
        let now = Instant::now();
        let mut unsettled = Unsettled { next_id: u64::from(u32::MAX) - 1, ..Unsettled::default() };
        let ids = [(7, 10), (7, 11), (7, 12), (8, 0), (8, 1)]
            .map(|(handle, message)| unsettled.add(handle, message, now));
        assert_eq!(ids, [u32::MAX - 1, u32::MAX, 0, 1, 2]);
        let run = |handle, messages| Run { handle, messages, sent_at: now };
        assert_eq!(unsettled.remove(2, 0), []);
        assert_eq!(unsettled.remove(u32::MAX, 1), [run(7, 11..13), run(8, 0..1)]);
        assert_eq!(unsettled.remove(u32::MAX, 1), []);
        assert_eq!(unsettled.remove(u32::MAX - 9, 1_000), [run(7, 10..11), run(8, 1..2)]);
    }
}

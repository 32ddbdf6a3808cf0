//! Hold times: since when a consumer has held each of its messages, for operators.
//!
//! Settles do not touch them. A dispatch notes its run, and the latest note that covers a held
//! message gives its time. Dispatch in offset order adds one note a second, whatever its rate.

use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::Queue;
use crate::offset_set::OffsetSet;

/// Runs that are dispatched within this time may share the time of the first.
const RESOLUTION_MS: u64 = 1_000;

/// Outdated notes are dropped once there are this many more than twice the current ones.
const SPARE_NOTES: usize = 32;

/// The hold times of one consumer, on a monotonic clock.
#[derive(Debug)]
pub struct HoldTimes {
    consumer: u64,
    /// Offsets and when they were dispatched, oldest first.
    notes: Vec<(OffsetRange, u64)>,
    /// The consumer has never held an offset from here on.
    end: Offset,
    notes_max: usize,
}

impl HoldTimes {
    #[must_use]
    pub fn new(consumer: u64) -> HoldTimes {
        HoldTimes { consumer, notes: Vec::new(), end: Offset(0), notes_max: SPARE_NOTES }
    }

    /// Notes a run that `queue` has just given to the consumer.
    pub fn note(&mut self, queue: &Queue, run: OffsetRange, now_ms: u64) {
        self.add(run, now_ms);
        if self.notes.len() > self.notes_max
            && let Some(held) = self.held(queue)
        {
            self.drop_outdated(held);
        }
    }

    /// The runs in `within` that the consumer holds, each with the time since when, in any order.
    #[must_use]
    pub fn runs(&self, queue: &Queue, within: OffsetRange) -> Vec<(OffsetRange, u64)> {
        let mut found = Vec::new();
        if let Some(held) = self.held(queue) {
            self.visit(held.runs(within).collect(), |at, run| found.push((run, self.notes[at].1)));
        }
        found
    }

    /// The message that the consumer has held longest, and since when.
    #[must_use]
    pub fn longest(&self, queue: &Queue) -> Option<(Offset, u64)> {
        let held = self.held(queue).filter(|held| !held.is_empty())?;
        let mut oldest: Option<(usize, Offset)> = None;
        self.visit(held.clone(), |at, run| {
            if oldest.is_none_or(|(known, _)| at < known) {
                oldest = Some((at, run.first));
            }
        });
        oldest.map(|(at, offset)| (offset, self.notes[at].1))
    }

    fn held<'a>(&self, queue: &'a Queue) -> Option<&'a OffsetSet> {
        Some(queue.serving.as_ref()?.consumers().get(self.consumer)?.held())
    }

    fn add(&mut self, run: OffsetRange, now_ms: u64) {
        match self.notes.last_mut() {
            // A note may span a gap only if the consumer holds nothing in it.
            Some((last, since_ms))
                if now_ms < *since_ms + RESOLUTION_MS
                    && (last.end == run.first || last.end == self.end && self.end < run.first) =>
            {
                last.end = run.end;
            }
            _ => self.notes.push((run, now_ms)),
        }
        self.end = self.end.max(run.end);
    }

    fn drop_outdated(&mut self, held: &OffsetSet) {
        let mut current = Vec::new();
        self.visit(held.clone(), |at, _| current.push(at));
        current.dedup();
        self.notes = current.into_iter().rev().map(|at| self.notes[at]).collect();
        self.notes_max = 2 * self.notes.len() + SPARE_NOTES;
    }

    /// Calls `found` with each run of `left` and the index of its note, newest note first.
    fn visit(&self, mut left: OffsetSet, mut found: impl FnMut(usize, OffsetRange)) {
        for (at, (range, _)) in self.notes.iter().enumerate().rev() {
            if left.is_empty() {
                return;
            }
            left.runs(*range).for_each(|run| found(at, run));
            left.remove(*range);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(first), Offset(end))
    }

    fn since_ms(times: &HoldTimes, offset: u64) -> Option<u64> {
        let mut found = None;
        let held = OffsetSet::from_iter([range(offset, offset + 1)]);
        times.visit(held, |at, _| found = Some(times.notes[at].1));
        found
    }

    #[test]
    fn dispatch_in_offset_order_takes_one_note_a_second() {
        let mut times = HoldTimes::new(1);
        for ms in 0..3_000 {
            times.add(range(3 * ms, 3 * ms + 1), ms);
        }
        assert_eq!(times.notes.len(), 3);
        assert_eq!(since_ms(&times, 3 * 1_500), Some(1_000));
    }

    #[test]
    fn redelivery_restarts_only_its_own_time() {
        let mut times = HoldTimes::new(1);
        times.add(range(0, 3), 0);
        times.add(range(0, 1), 5_000);
        times.add(range(9, 10), 5_001);
        let found = [0, 1, 9].map(|offset| since_ms(&times, offset));
        assert_eq!(found, [Some(5_000), Some(0), Some(5_001)]);
    }

    #[test]
    fn dropping_outdated_notes_keeps_the_times_of_held_messages() {
        let mut times = HoldTimes::new(1);
        times.add(range(0, 2), 0);
        for second in 1..100 {
            times.add(range(1, 2), second * 1_000);
        }
        times.drop_outdated(&OffsetSet::from_iter([range(0, 2)]));
        assert_eq!(times.notes.len(), 2);
        assert_eq!([0, 1].map(|offset| since_ms(&times, offset)), [Some(0), Some(99_000)]);
    }
}

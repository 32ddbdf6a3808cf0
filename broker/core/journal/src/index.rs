//! The dense index of one log: maps offsets to disk locations, at 16 bytes per batch. A stream keeps
//! only the batches since its checkpoint here.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bellwether_protocol::ids::Offset;

use crate::format::SegmentSeq;

/// The disk location of one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    pub segment: SegmentSeq,
    pub position: u32,
    pub length: u32,
    pub count: u32,
    /// Whether the batch holds messages.
    pub has_messages: bool,
}

/// A batch's base offset and disk location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    pub base: Offset,
    pub location: Location,
}

impl IndexEntry {
    pub fn end(&self) -> Offset {
        self.base.plus(u64::from(self.location.count))
    }
}

/// The batches of one log. Appended batches are in `runs`, ascending and without overlap. Batches
/// copied by compaction or received with a snapshot are in `moved`. If both contain an offset,
/// `runs` wins.
#[derive(Debug, Default)]
pub struct Index {
    /// Their segments ascend too.
    runs: VecDeque<Run>,
    /// The number of slots in `runs`.
    slots: usize,
    moved: BTreeMap<Offset, Location>,
    /// The keys of `moved` by segment. A key may be repeated, or have been removed or replaced since.
    moved_to: BTreeMap<SegmentSeq, Vec<Offset>>,
}

/// Consecutive batches in one segment.
#[derive(Debug)]
struct Run {
    segment: SegmentSeq,
    base: Offset,
    slots: Vec<Slot>,
}

/// Maximum slots per run. Bounds the copy when the vector grows, and keeps `delta` small.
const SLOTS_MAX: usize = 4096;

/// The top bit of a slot's length, which no real length reaches, flags a batch of messages.
const MESSAGES: u32 = 1 << 31;

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// Offset relative to the run's base.
    delta: u32,
    position: u32,
    length: u32,
    count: u32,
}

impl Run {
    fn entry(&self, slot: &Slot) -> IndexEntry {
        let location = Location {
            segment: self.segment,
            position: slot.position,
            length: slot.length & !MESSAGES,
            count: slot.count,
            has_messages: slot.length & MESSAGES != 0,
        };
        IndexEntry { base: self.base.plus(u64::from(slot.delta)), location }
    }

    /// The number of slots whose batch begins at or below `offset`.
    fn slots_up_to(&self, offset: Offset) -> usize {
        let delta = offset.0 - self.base.0;
        self.slots.partition_point(|slot| u64::from(slot.delta) <= delta)
    }
}

impl Index {
    /// Adds an appended batch. `base` must be at or after the end of every other batch.
    pub fn push(&mut self, base: Offset, location: Location) {
        self.slots += 1;
        let length = location.length | if location.has_messages { MESSAGES } else { 0 };
        let slot =
            |delta| Slot { delta, position: location.position, length, count: location.count };
        if let Some(run) = self.runs.back_mut()
            && run.segment == location.segment
            && run.slots.len() < SLOTS_MAX
            && let Ok(delta) = u32::try_from(base.0 - run.base.0)
        {
            return run.slots.push(slot(delta));
        }
        if let Some(run) = self.runs.back_mut() {
            run.slots.shrink_to_fit();
        }
        self.runs.push_back(Run { segment: location.segment, base, slots: vec![slot(0)] });
    }

    /// Adds a copied batch. It replaces partial copies left by a crash, which would otherwise hide
    /// the offsets after them.
    pub fn put_moved(&mut self, base: Offset, location: Location) {
        let end = IndexEntry { base, location }.end();
        let within =
            self.moved.range(base..end).map(|(&base, &location)| IndexEntry { base, location });
        for part in within.filter(|part| part.end() <= end).collect::<Vec<_>>() {
            self.moved.remove(&part.base);
        }
        self.moved.insert(base, location);
        self.moved_to.entry(location.segment).or_default().push(base);
    }

    /// Takes over the index of a staged snapshot, which holds only copies.
    pub fn absorb(&mut self, staged: Index) {
        self.moved.extend(staged.moved);
        for (segment, bases) in staged.moved_to {
            self.moved_to.entry(segment).or_default().extend(bases);
        }
    }

    /// The batch that holds `offset`.
    pub fn find(&self, offset: Offset) -> Option<IndexEntry> {
        let in_runs = self.run_at(offset).and_then(|run| {
            let run = &self.runs[run];
            let slots = run.slots_up_to(offset);
            run.slots[..slots].last().map(|slot| run.entry(slot))
        });
        let holds = |found: &IndexEntry| offset < found.end();
        in_runs.filter(holds).or_else(|| {
            let (base, location) = self.moved.range(..=offset).next_back()?;
            Some(IndexEntry { base: *base, location: *location }).filter(holds)
        })
    }

    /// The batch that holds `offset`, or else the first one after it.
    pub fn find_from(&self, offset: Offset) -> Option<IndexEntry> {
        if let Some(found) = self.find(offset) {
            return Some(found);
        }
        let in_runs = self.first_run_slot_from(offset);
        let in_moved = self.moved.range(offset..).next();
        let in_moved =
            in_moved.map(|(base, location)| IndexEntry { base: *base, location: *location });
        match (in_runs, in_moved) {
            (Some(run), Some(moved)) if moved.base < run.base => Some(moved),
            (Some(run), _) => Some(run),
            (None, moved) => moved,
        }
    }

    fn first_run_slot_from(&self, offset: Offset) -> Option<IndexEntry> {
        let first = self.run_at(offset);
        if let Some(run) = first.map(|run| &self.runs[run]) {
            let next =
                run.slots.partition_point(|slot| run.base.0 + u64::from(slot.delta) < offset.0);
            if let Some(slot) = run.slots.get(next) {
                return Some(run.entry(slot));
            }
        }
        let run = self.runs.get(first.map_or(0, |run| run + 1))?;
        run.slots.first().map(|slot| run.entry(slot))
    }

    /// The last run that begins at or below `offset`.
    fn run_at(&self, offset: Offset) -> Option<usize> {
        self.runs.partition_point(|run| run.base <= offset).checked_sub(1)
    }

    /// Removes every batch that begins at or after `to`, calling `gone` for each.
    pub fn truncate(&mut self, to: Offset, mut gone: impl FnMut(IndexEntry)) {
        while let Some(run) = self.runs.back_mut() {
            while let Some(slot) = run.slots.last() {
                let located =
                    Run { segment: run.segment, base: run.base, slots: Vec::new() }.entry(slot);
                if located.base < to {
                    break;
                }
                gone(located);
                run.slots.pop();
                self.slots -= 1;
            }
            if !run.slots.is_empty() {
                break;
            }
            self.runs.pop_back();
        }
        for (base, location) in self.moved.split_off(&to) {
            gone(IndexEntry { base, location });
        }
    }

    /// Removes the batches that begin below `end`, and returns them ascending.
    pub fn take_below(&mut self, end: Offset) -> Vec<IndexEntry> {
        let mut taken = Vec::new();
        while let Some(run) = self.runs.front_mut() {
            let below = run.slots.partition_point(|slot| run.entry(slot).base < end);
            taken.extend(run.slots[..below].iter().map(|slot| run.entry(slot)));
            self.slots -= below;
            if below < run.slots.len() {
                run.slots.drain(..below);
                run.slots.shrink_to_fit();
                break;
            }
            self.runs.pop_front();
        }
        self.runs.shrink_to_fit();
        let kept = self.moved.split_off(&end);
        let moved = std::mem::replace(&mut self.moved, kept);
        taken.extend(moved.into_iter().map(|(base, location)| IndexEntry { base, location }));
        self.moved_to.retain(|_, bases| {
            bases.retain(|base| *base >= end);
            !bases.is_empty()
        });
        taken.sort_by_key(|located| located.base);
        taken
    }

    /// All batches in a segment, ascending.
    pub fn in_segment(&self, segment: SegmentSeq) -> Vec<IndexEntry> {
        let runs = self.runs.range(self.runs_in(segment));
        let appended = runs.flat_map(|run| run.slots.iter().map(|slot| run.entry(slot)));
        let mut found: Vec<IndexEntry> = appended.chain(self.moved_in(segment)).collect();
        found.sort_by_key(|located| located.base);
        found.dedup();
        found
    }

    /// Removes all batches in a segment from the index.
    pub fn remove_segment(&mut self, segment: SegmentSeq) {
        let runs = self.runs.drain(self.runs_in(segment));
        self.slots -= runs.map(|run| run.slots.len()).sum::<usize>();
        for located in self.moved_in(segment).collect::<Vec<_>>() {
            self.moved.remove(&located.base);
        }
        self.moved_to.remove(&segment);
    }

    fn runs_in(&self, segment: SegmentSeq) -> Range<usize> {
        self.runs.partition_point(|run| run.segment < segment)
            ..self.runs.partition_point(|run| run.segment <= segment)
    }

    fn moved_in(&self, segment: SegmentSeq) -> impl Iterator<Item = IndexEntry> + '_ {
        self.moved_to.get(&segment).into_iter().flatten().filter_map(move |&base| {
            let location = *self.moved.get(&base).filter(|location| location.segment == segment)?;
            Some(IndexEntry { base, location })
        })
    }

    /// All batches, unordered.
    pub fn all(&self) -> impl Iterator<Item = IndexEntry> + '_ {
        let runs = self.runs.iter().flat_map(|run| run.slots.iter().map(|slot| run.entry(slot)));
        let moved = self
            .moved
            .iter()
            .map(|(base, location)| IndexEntry { base: *base, location: *location });
        runs.chain(moved)
    }

    /// Approximate memory use in bytes.
    pub fn bytes(&self) -> u64 {
        let slots =
            self.slots + self.runs.back().map_or(0, |run| run.slots.capacity() - run.slots.len());
        let runs = self.runs.capacity() * size_of::<Run>();
        // B-tree nodes are two thirds full on average.
        let moved =
            self.moved.len() * (size_of::<(Offset, Location)>() * 3 / 2 + size_of::<Offset>());
        (slots * size_of::<Slot>() + runs + moved) as u64
    }

    /// The lowest offset from which appended batches are contiguous up to `end`.
    pub fn contiguous_before(&self, end: Offset) -> Offset {
        let mut start = end;
        for run in self.runs.iter().rev() {
            for slot in run.slots.iter().rev() {
                let located = run.entry(slot);
                if located.base >= end {
                    continue;
                }
                if located.end() < start {
                    return start;
                }
                start = located.base;
            }
        }
        start
    }

    /// The first offset after all indexed batches.
    pub fn end(&self) -> Option<Offset> {
        let run = self.runs.back().and_then(|run| run.slots.last().map(|slot| run.entry(slot)));
        let moved = self.moved.last_key_value();
        let moved = moved.map(|(base, location)| IndexEntry { base: *base, location: *location });
        run.into_iter().chain(moved).map(|located| located.end()).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(segment: u32, count: u32) -> Location {
        Location {
            segment: SegmentSeq(segment),
            position: 0,
            length: 100,
            count,
            has_messages: true,
        }
    }

    fn index() -> Index {
        let mut index = Index::default();
        index.push(Offset(0), place(1, 10));
        index.push(Offset(10), place(1, 5));
        index.push(Offset(15), place(2, 5));
        index
    }

    /// The compactor copies a fragment of a batch before a power loss, and the whole batch later.
    /// The next startup finds both (G1).
    #[test]
    fn a_leftover_fragment_does_not_hide_the_complete_batch() {
        let mut index = Index::default();
        index.put_moved(Offset(3), place(2, 2));
        index.put_moved(Offset(10), place(2, 1));
        index.put_moved(Offset(0), place(3, 10));
        let base = |offset| index.find(Offset(offset)).map(|found| found.base.0);
        assert_eq!([9, 10].map(base), [Some(0), Some(10)]);
    }

    #[test]
    fn a_batch_is_found_by_any_offset_that_it_holds() {
        let index = index();
        for (offset, base) in [(0, 0), (9, 0), (10, 10), (14, 10), (15, 15), (19, 15)] {
            assert_eq!(index.find(Offset(offset)).map(|found| found.base), Some(Offset(base)));
        }
        assert_eq!(index.find(Offset(20)), None);
        assert_eq!(index.end(), Some(Offset(20)));
    }

    #[test]
    fn moved_messages_are_found_at_their_new_location() {
        let mut index = index();
        index.remove_segment(SegmentSeq(1));
        index.put_moved(Offset(3), place(3, 2));
        assert_eq!(index.find(Offset(4)).map(|found| found.base), Some(Offset(3)));
        assert_eq!(index.find(Offset(5)), None);
        assert_eq!(index.find_from(Offset(0)).map(|found| found.base), Some(Offset(3)));
        assert_eq!(index.find_from(Offset(5)).map(|found| found.base), Some(Offset(15)));
        assert_eq!(index.contiguous_before(Offset(20)), Offset(15));
    }

    #[test]
    fn truncated_batches_are_removed() {
        let mut index = index();
        let mut gone = Vec::new();
        index.truncate(Offset(10), |located| gone.push(located.base));
        assert_eq!(gone, [Offset(15), Offset(10)]);
        assert_eq!(index.end(), Some(Offset(10)));
        assert_eq!(index.contiguous_before(Offset(10)), Offset(0));
    }
}

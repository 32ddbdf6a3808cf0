//! The expiry index: the expiry time (TTL deadline) of each unsettled message, by offset. It is
//! replicated state. The leader's `Expiry` acts on it.

use std::collections::BTreeMap;

use bellwether_protocol::ids::{Offset, OffsetRange};

/// Offsets per chunk: 1,024. A position within a chunk fits into two bytes, and removing a message
/// shifts at most this many runs.
pub(crate) const CHUNK_OFFSETS: u64 = 1024;

/// Identifies a chunk: its first offset divided by [`CHUNK_OFFSETS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Chunk(u64);

/// The deadlines of the unsettled messages that have one, at 16 bytes per run of equal deadlines.
///
/// *Invariant:* runs ascend, do not overlap and are not empty. No chunk is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpiryIndex {
    chunks: BTreeMap<Chunk, Vec<Run>>,
    /// Total number of runs in all chunks.
    runs: usize,
}

/// Messages of one chunk with the same deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    expires_ms: u64,
    /// `first` and `end` are relative to the chunk.
    first: u16,
    end: u16,
}

impl ExpiryIndex {
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// The number of runs with equal deadlines. A run never crosses a chunk boundary.
    pub fn len(&self) -> usize {
        self.runs
    }

    /// Adds newly enqueued messages, which must come after all others.
    pub fn push(&mut self, range: OffsetRange, expires_ms: u64) {
        for (chunk, first, end) in parts(range) {
            let runs = self.chunks.entry(chunk).or_default();
            match runs.last_mut() {
                Some(last) if last.end == first && last.expires_ms == expires_ms => last.end = end,
                _ => {
                    runs.push(Run { expires_ms, first, end });
                    self.runs += 1;
                }
            }
        }
    }

    /// Removes the deadlines of the messages in `range`.
    pub fn remove(&mut self, range: OffsetRange) {
        if self.chunks.is_empty() || range.count() == 0 {
            return;
        }
        let mut emptied = Vec::new();
        for (chunk, runs) in self.chunks.range_mut(chunks(range)) {
            let (first, end) = chunk.part(range);
            self.runs -= runs.len();
            remove_from_runs(runs, first, end);
            self.runs += runs.len();
            if runs.is_empty() {
                emptied.push(*chunk);
            }
        }
        for chunk in emptied {
            self.chunks.remove(&chunk);
        }
    }

    /// The non-empty chunks that `range` touches.
    pub fn chunks_of(&self, range: OffsetRange) -> impl Iterator<Item = Chunk> + '_ {
        self.chunks.range(chunks(range)).map(|(chunk, _)| *chunk)
    }

    pub fn holds(&self, chunk: Chunk) -> bool {
        self.chunks.contains_key(&chunk)
    }

    /// The deadline of one message.
    pub fn at(&self, offset: Offset) -> Option<u64> {
        let (chunk, position) = Chunk::of(offset);
        let runs = self.chunks.get(&chunk)?;
        let run = runs.get(runs.partition_point(|run| run.end <= position))?;
        (run.first <= position).then_some(run.expires_ms)
    }

    /// The earliest deadline in a chunk after `now_ms`.
    pub fn next_in(&self, chunk: Chunk, now_ms: u64) -> Option<u64> {
        let runs = self.chunks.get(&chunk)?;
        runs.iter().map(|run| run.expires_ms).filter(|at| *at > now_ms).min()
    }

    /// The runs of a chunk with a deadline after `from_ms` and no later than `to_ms`.
    pub fn expired_in(
        &self,
        chunk: Chunk,
        from_ms: u64,
        to_ms: u64,
    ) -> impl Iterator<Item = OffsetRange> + '_ {
        let runs = self.chunks.get(&chunk).into_iter().flatten();
        let passed = runs.filter(move |run| run.expires_ms > from_ms && run.expires_ms <= to_ms);
        passed.map(move |run| chunk.range(run))
    }

    /// All runs with their deadlines, in offset order.
    pub fn iter(&self) -> impl Iterator<Item = (OffsetRange, u64)> + '_ {
        let runs = |(chunk, runs): (&Chunk, &Vec<Run>)| {
            let chunk = *chunk;
            runs.clone().into_iter().map(move |run| (chunk.range(&run), run.expires_ms))
        };
        self.chunks.iter().flat_map(runs)
    }
}

impl Chunk {
    /// The chunk of an offset, and the position within it.
    pub fn of(offset: Offset) -> (Chunk, u16) {
        (Chunk(offset.0 / CHUNK_OFFSETS), (offset.0 % CHUNK_OFFSETS) as u16)
    }

    /// The offset at a position in the chunk.
    pub fn offset(self, position: u16) -> Offset {
        Offset(self.base() + u64::from(position))
    }

    fn base(self) -> u64 {
        self.0 * CHUNK_OFFSETS
    }

    fn range(self, run: &Run) -> OffsetRange {
        self.between(run.first, run.end)
    }

    /// The offsets between two positions in the chunk.
    pub fn between(self, first: u16, end: u16) -> OffsetRange {
        OffsetRange::new(self.offset(first), self.offset(end))
    }

    /// All offsets of the chunk.
    pub fn full_range(self) -> OffsetRange {
        self.between(0, CHUNK_OFFSETS as u16)
    }

    /// The part of `range` within the chunk. `range` must touch the chunk.
    pub fn intersect(self, range: OffsetRange) -> OffsetRange {
        let (first, end) = self.part(range);
        self.between(first, end)
    }

    /// Like `intersect`, as positions within the chunk. Both are at most [`CHUNK_OFFSETS`], so they
    /// fit into a `u16`.
    pub fn part(self, range: OffsetRange) -> (u16, u16) {
        let first = range.first.0.max(self.base()) - self.base();
        let end = (range.end.0 - self.base()).min(CHUNK_OFFSETS);
        (first as u16, end as u16)
    }
}

/// The chunks that `range` touches. `range` must not be empty.
pub(crate) fn chunks(range: OffsetRange) -> std::ops::RangeInclusive<Chunk> {
    Chunk(range.first.0 / CHUNK_OFFSETS)..=Chunk((range.end.0 - 1) / CHUNK_OFFSETS)
}

/// The chunks that `range` touches, each with the start and end of `range` within it.
pub(crate) fn parts(range: OffsetRange) -> impl Iterator<Item = (Chunk, u16, u16)> {
    let (first, last) = chunks(range).into_inner();
    (first.0..=last.0).map(Chunk).map(move |chunk| {
        let (first, end) = chunk.part(range);
        (chunk, first, end)
    })
}

/// Removes the positions `first..end` from `runs`.
fn remove_from_runs(runs: &mut Vec<Run>, first: u16, end: u16) {
    let from = runs.partition_point(|run| run.end <= first);
    let to = runs.partition_point(|run| run.first < end);
    if from >= to {
        return;
    }
    let before = Run { end: first, ..runs[from] };
    let behind = Run { first: end, ..runs[to - 1] };
    runs.splice(from..to, [before, behind].into_iter().filter(|run| run.first < run.end));
    shrink(runs);
}

/// Releases a chunk's memory once most of its entries are gone.
pub(crate) fn shrink<T>(entries: &mut Vec<T>) {
    if entries.capacity() > 16 && entries.capacity() / 4 > entries.len() {
        entries.shrink_to(entries.len() * 2);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(first: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(first), Offset(end))
    }

    /// Close to a chunk boundary, so that tests cover both sides of it.
    const NEAR: u64 = 5 * CHUNK_OFFSETS - 40;

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 300, rng_seed: proptest::test_runner::RngSeed::Fixed(13),
            failure_persistence: None, ..Default::default()
        })]

        #[test]
        fn matches_an_array_model(
            pushed in proptest::collection::vec((0..4_u64, 1..20_u64, 1..5_u64), 1..12),
            removed in proptest::collection::vec((0..150_u64, 0..40_u64), 0..12),
            (from, to) in (0..5_u64, 0..5_u64),
        ) {
            let (mut deadlines, mut model) = (ExpiryIndex::default(), BTreeMap::new());
            let mut end = NEAR;
            for (gap, count, expires_ms) in pushed {
                let first = end + gap;
                end = first + count;
                deadlines.push(range(first, end), expires_ms);
                model.extend((first..end).map(|offset| (offset, expires_ms)));
            }
            for (first, count) in removed {
                let gone = range(NEAR + first, NEAR + first + count);
                deadlines.remove(gone);
                model.retain(|offset, _| !(gone.first.0..gone.end.0).contains(offset));
            }
            let each = |runs: &mut dyn Iterator<Item = OffsetRange>| -> Vec<u64> {
                runs.flat_map(|run| run.first.0..run.end.0).collect()
            };
            let all: BTreeMap<u64, u64> = deadlines
                .iter()
                .flat_map(|(run, at)| (run.first.0..run.end.0).map(move |offset| (offset, at)))
                .collect();
            prop_assert_eq!(&all, &model);
            let everything = range(0, u64::MAX);
            let found: Vec<Chunk> = deadlines.chunks_of(everything).collect();
            let passed = each(&mut found.iter().flat_map(|chunk| deadlines.expired_in(*chunk, from, to)));
            let expected = model.iter().filter(|(_, at)| **at > from && **at <= to);
            prop_assert_eq!(passed, expected.map(|(offset, _)| *offset).collect::<Vec<_>>());
            let next = found.iter().filter_map(|chunk| deadlines.next_in(*chunk, from)).min();
            prop_assert_eq!(next, model.values().copied().filter(|at| *at > from).min());
            let mut again = ExpiryIndex::default();
            for (run, at) in deadlines.iter() {
                again.push(run, at);
            }
            prop_assert_eq!(again, deadlines);
        }
    }

    #[test]
    fn a_million_per_message_deadlines_take_sixteen_bytes_each() {
        let mut deadlines = ExpiryIndex::default();
        for offset in 0..1_000_000 {
            deadlines.push(range(offset, offset + 1), 1 + offset % 977);
        }
        let bytes: usize =
            deadlines.chunks.values().map(|runs| runs.capacity() * size_of::<Run>()).sum();
        assert!(bytes <= 17_000_000, "{bytes} bytes");
        deadlines.remove(range(0, 999_000));
        let runs: usize = deadlines.chunks.values().map(Vec::capacity).sum();
        assert!(runs <= 2 * 1024, "capacity for {runs} runs remains allocated for 1,000");
    }
}

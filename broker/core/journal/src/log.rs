//! One queue's log as its shard sees it: start, end and durable offsets, the index of its batches,
//! and its live (unsettled) bytes per segment.

mod contents;
mod sparse;
mod usage;

use std::collections::VecDeque;
use std::sync::Arc;

use bellwether_log::{Batch, EpochHistory};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};

use crate::LogCondition;
use crate::format::{SegmentSeq, Stamp};
use crate::index::{Index, IndexEntry, Location};
use crate::log_metadata::Lineage;
use crate::read::BatchSizes;
use crate::segment::Segment;
use crate::span::{FRAMING_BYTES, Span, has_sparse_index};
use sparse::Sparse;
use usage::{Live, Usage};

/// A durable log keeps space for at most this many pending batches, because no pool counts it.
const SPARE_PENDING_MAX: usize = 64;

/// *Invariant:* `start <= checkpointed <= end` and `durable <= end`. Every segment in the index has
/// an entry in `usage`.
#[derive(Debug)]
pub struct Log {
    pub lineage: Lineage,
    pub epochs: EpochHistory,
    pub start: Offset,
    pub end: Offset,
    pub durable: Offset,
    pub condition: LogCondition,
    /// The log is corrupt but stays in use as far as it is readable, because this is the last
    /// replica.
    pub kept_corrupt: bool,
    /// Offset and high watermark of the last checkpoint.
    pub checkpointed: Option<(Offset, Offset)>,
    pub since_checkpoint: SinceCheckpoint,
    /// Compaction keeps dead records from here on, for a replica that lacks them.
    pub retain_from: Option<Offset>,
    /// The dead bytes that compaction has copied for that reason.
    pub retained_bytes: u64,
    /// The last run of consecutive bookkeeping records.
    bookkeeping: OffsetRange,
    index: Index,
    /// The rest of a stream's index. `None` for a queue.
    sparse: Option<Box<Sparse>>,
    /// Batches that are appended but not yet known to be durable, in order.
    pending: VecDeque<PendingBatch>,
    usage: Usage,
}

/// Growth of the log since its last checkpoint.
#[derive(Debug, Default)]
pub struct SinceCheckpoint {
    pub bytes: u64,
    pub batches: u64,
    /// The bytes that only a new checkpoint can free, counted again for each compaction that has
    /// had to keep them.
    pub waste: u64,
    /// The growth at the time when a checkpoint was last reported as due.
    reported_bytes: u64,
    reported_batches: u64,
}

impl SinceCheckpoint {
    fn add_batch(&mut self, bytes: u64, has_messages: bool) {
        self.bytes += bytes;
        self.batches += 1;
        if !has_messages {
            self.waste += bytes + FRAMING_BYTES;
        }
    }

    /// Whether a checkpoint is due: the log has grown by more than either limit since this last
    /// returned `true`.
    pub fn crossed_threshold(&mut self, bytes_max: u64, batches_max: u64) -> bool {
        let long = self.bytes - self.reported_bytes > bytes_max
            || self.batches - self.reported_batches > batches_max;
        if long {
            (self.reported_bytes, self.reported_batches) = (self.bytes, self.batches);
        }
        long
    }
}

#[derive(Debug)]
struct PendingBatch {
    generation: Stamp,
    base: Offset,
    count: u32,
    length: u32,
    /// Number of unsettled messages.
    live: u32,
    messages: bool,
}

impl Log {
    pub fn new(queue: QueueId, lineage: Lineage) -> Log {
        Log {
            lineage,
            epochs: EpochHistory::default(),
            start: Offset(0),
            end: Offset(0),
            durable: Offset(0),
            condition: LogCondition::Ok,
            kept_corrupt: false,
            checkpointed: None,
            since_checkpoint: SinceCheckpoint::default(),
            retain_from: None,
            retained_bytes: 0,
            bookkeeping: OffsetRange::new(Offset(0), Offset(0)),
            index: Index::default(),
            pending: VecDeque::new(),
            sparse: has_sparse_index(queue).then(Box::default),
            usage: Usage::default(),
        }
    }

    pub fn append(&mut self, batch: &Batch) {
        assert_eq!(batch.base(), self.end, "the batch does not start at the log end offset");
        self.epochs.append(batch.epoch(), batch.base());
        self.end = batch.end();
        self.note_kind(batch.kind(), batch.base());
        self.since_checkpoint.add_batch(batch.bytes().len() as u64, batch.kind().holds_messages());
        self.track_pending(batch);
    }

    /// Tracks a batch that is being written.
    pub fn track_pending(&mut self, batch: &Batch) {
        let messages = batch.kind().holds_messages();
        self.pending.push_back(PendingBatch {
            generation: self.lineage.at(batch.base()),
            base: batch.base(),
            count: batch.count(),
            length: batch.bytes().len() as u32,
            live: if messages { batch.count() } else { 0 },
            messages,
        });
    }

    /// Records that the batch is durable at `position`. Returns `false` if it is not, or no longer,
    /// part of this log.
    pub fn mark_durable(
        &mut self,
        generation: Stamp,
        base: Offset,
        segment: &Arc<Segment>,
        position: u32,
        copy: bool,
    ) -> bool {
        let expected = |front: &PendingBatch| front.generation == generation && front.base == base;
        if !self.pending.front().is_some_and(expected) {
            return false;
        }
        let Some(PendingBatch { count, length, live, messages: has_messages, .. }) =
            self.pending.pop_front()
        else {
            return false;
        };
        if self.pending.is_empty() {
            self.pending.shrink_to(SPARE_PENDING_MAX);
        }
        let location = Location { segment: segment.seq, position, length, count, has_messages };
        if copy {
            self.index.put_moved(base, location);
        } else {
            self.index.push(base, location);
            self.durable = base.plus(u64::from(count));
        }
        match &mut self.sparse {
            None => {
                // Messages are mostly settled oldest first.
                let unsettled = u64::from(count - live)..u64::from(count);
                self.usage.add(segment, Live::share(length, count, unsettled));
            }
            Some(sparse) => {
                let batch = IndexEntry { base, location };
                self.usage.add(segment, sparse.live_in_batch(&batch));
                // A snapshot's batches are committed.
                if copy {
                    sparse.fold(batch.end(), &self.lineage, &mut self.index, &mut self.usage);
                }
            }
        }
        true
    }

    /// Whether the appended batch at `base` is on disk.
    pub fn is_durable(&self, base: Offset) -> bool {
        self.pending.front().is_none_or(|first| base < first.base)
    }

    /// Adds a batch found during recovery. All of its messages count as live.
    pub fn add_recovered(
        &mut self,
        base: Offset,
        segment: &Arc<Segment>,
        location: Location,
        copy: bool,
    ) {
        if copy {
            self.index.put_moved(base, location);
        } else {
            self.index.push(base, location);
        }
        let batch = IndexEntry { base, location };
        self.usage.add(segment, live_in(self.sparse.as_deref(), &batch));
        let is_checkpointed = self.checkpointed.is_some_and(|(at, _)| base < at);
        if is_checkpointed
            && !copy
            && let Some(sparse) = &mut self.sparse
        {
            sparse.note_appended(&batch);
        }
    }

    /// Makes a stream's index sparse below its checkpoint.
    pub fn fold(&mut self) {
        if let Some(sparse) = &mut self.sparse {
            let at = self.checkpointed.map_or(Offset(0), |(at, _)| at);
            sparse.fold(at, &self.lineage, &mut self.index, &mut self.usage);
        }
    }

    /// Removes the first span that overlaps `first..end`.
    pub fn take_span_within(&mut self, first: Offset, end: Offset) -> Option<Span> {
        let sparse = self.sparse.as_mut()?;
        let span = *sparse.spans().find_from(first).filter(|span| span.base < end)?;
        sparse.remove(&span, &mut self.usage);
        Some(span)
    }

    /// Truncates the log at `to`, or at the base of the batch that contains `to`. Later appends
    /// belong to generation `next`.
    pub fn truncate(&mut self, to: Offset, next: Stamp) -> Offset {
        let to = self.batch_base(to);
        let Log { index, sparse, usage, .. } = self;
        index.truncate(to, |batch| {
            usage.subtract(batch.location.segment, live_in(sparse.as_deref(), &batch))
        });
        if let Some(sparse) = sparse {
            sparse.truncate(to, usage);
        }
        while self.pending.back().is_some_and(|last| last.base >= to) {
            self.pending.pop_back();
        }
        self.lineage.truncate(to, next);
        self.epochs.truncate(to);
        self.truncate_bookkeeping(to);
        self.end = to;
        self.durable = self.durable.min(to);
        to
    }

    /// Takes over the batches of a staged snapshot, which all lie at or after the log end.
    pub fn absorb(&mut self, staged: Log) {
        self.index.absorb(staged.index);
        self.usage.absorb(staged.usage);
        if let Some((sparse, staged)) = self.sparse.as_mut().zip(staged.sparse) {
            sparse.absorb(*staged);
        }
    }

    /// The base of the batch that contains `offset`, or else `offset` itself, capped at the log
    /// end. The batches within a span are not known.
    pub fn batch_base(&self, offset: Offset) -> Offset {
        if offset >= self.end {
            return self.end;
        }
        let after = self.pending.partition_point(|batch| batch.base <= offset);
        let unplaced = after.checked_sub(1).map(|last| self.pending[last].base);
        let placed = || self.find_batch(offset).map(|located| located.base);
        unplaced.or_else(placed).unwrap_or(offset)
    }

    /// The stored bytes of the unsettled messages.
    pub fn live_bytes(&self) -> u64 {
        self.usage.bytes()
    }

    /// The disk space of the unsettled messages in a segment, with their directory entries.
    pub fn live_space_in(&self, seq: SegmentSeq) -> u64 {
        self.usage.live_in(seq).total()
    }

    /// A stream's index entries from the one that holds `offset` on, with their live bytes.
    pub fn live_from(&self, offset: Offset) -> impl Iterator<Item = (Span, u64)> {
        self.sparse.iter().flat_map(move |sparse| {
            sparse.walk(&self.index, offset).map(|span| (span, sparse.live(&span).bytes))
        })
    }

    /// The place for the batch sizes of one of a stream's spans.
    pub fn sizes_of(&mut self, span: &Span) -> Option<&BatchSizes> {
        self.sparse.as_mut().map(|sparse| sparse.sizes_of(span))
    }

    /// Subtracts these settled messages from the live bytes. In a stream, all earlier ones are
    /// settled too. Returns the disk space that they take.
    pub fn mark_settled(&mut self, range: OffsetRange) -> u64 {
        if let Some(sparse) = &mut self.sparse {
            let before = self.usage.bytes();
            sparse.settle_below(range.end, &self.index, &mut self.usage);
            return before - self.usage.bytes();
        }
        let mut bytes = 0;
        let mut next = range.first;
        // The range may end inside a batch. The index still finds that batch, so check `next` as
        // well.
        while next < range.end
            && let Some(located) = self.index.find_from(next)
            && located.base < range.end
        {
            let first = located.base.max(next);
            let end = located.end().min(range.end);
            if located.location.has_messages {
                let Location { segment, length, count, .. } = located.location;
                let base = located.base.0;
                let gone = Live::share(length, count, first.0 - base..end.0 - base);
                self.usage.settle(segment, OffsetRange::new(first, end), gone);
                bytes += gone.total();
            }
            next = end;
        }
        let from = self
            .pending
            .partition_point(|batch| batch.base.plus(u64::from(batch.count)) <= range.first);
        for batch in self.pending.range_mut(from..).take_while(|batch| batch.base < range.end) {
            let end = batch.base.plus(u64::from(batch.count)).min(range.end);
            let settled = end.0 - batch.base.max(range.first).0;
            batch.live = batch.live.saturating_sub(settled as u32);
            bytes += Live::share(batch.length, batch.count, 0..settled).total();
        }
        bytes
    }

    /// Recomputes the live bytes: below `below`, only the `unsettled` messages are live.
    pub fn reset_live_bytes(&mut self, below: Offset, unsettled: &[OffsetRange]) {
        if let Some(sparse) = &mut self.sparse {
            let oldest = unsettled.first().map_or(below, |range| range.first);
            return sparse.recount(oldest, &self.index, &mut self.usage);
        }
        let batches = self.index.all().filter(|located| located.location.has_messages);
        self.usage.recount(batches.map(|located| {
            let Location { segment, length, count, .. } = located.location;
            let whole =
                if located.base >= below { u64::from(count) } else { overlap(&located, unsettled) };
            (segment, Live::share(length, count, u64::from(count) - whole..count.into()))
        }));
    }

    /// Approximate memory use of the index in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.index.bytes() + self.sparse.as_ref().map_or(0, |sparse| sparse.bytes())
    }

    /// The batch that holds `offset`, or the outline of the span that reaches over it.
    pub fn find(&self, offset: Offset) -> Option<IndexEntry> {
        self.index.find(offset).or_else(|| self.span(offset).map(Span::outline))
    }

    /// Like `find`, or else the first batch or span after `offset`.
    pub fn find_from(&self, offset: Offset) -> Option<IndexEntry> {
        let span = self.sparse.as_ref().and_then(|sparse| sparse.spans().find_from(offset));
        self.index
            .find_from(offset)
            .into_iter()
            .chain(span.map(Span::outline))
            .min_by_key(|it| it.base)
    }

    /// The batch that holds `offset`, unless it shares a span with others.
    pub fn find_batch(&self, offset: Offset) -> Option<IndexEntry> {
        let alone = || self.span(offset).filter(|span| span.batches == 1).map(Span::outline);
        self.index.find(offset).or_else(alone)
    }

    /// The span that reaches over `offset`.
    pub fn span(&self, offset: Offset) -> Option<&Span> {
        self.sparse.as_ref()?.spans().find(offset)
    }

    pub fn segment(&self, seq: SegmentSeq) -> Arc<Segment> {
        Arc::clone(self.usage.segment(seq).expect("every segment in the index has a usage entry"))
    }

    /// The segments that hold its batches.
    pub fn segments(&self) -> impl Iterator<Item = SegmentSeq> {
        self.usage.segments()
    }

    /// The log's batches and the outlines of its spans in a segment, ascending.
    pub fn in_segment(&self, seq: SegmentSeq) -> Vec<IndexEntry> {
        let mut found = self.index.in_segment(seq);
        if let Some(sparse) = &self.sparse {
            found.extend(sparse.spans().in_segment(seq).map(Span::outline));
            found.sort_by_key(|located| located.base);
        }
        found
    }

    /// Records that the segment's live data is about to be copied.
    pub fn plan_compaction(&mut self, seq: SegmentSeq) {
        self.usage.plan_compaction(seq);
    }

    /// Releases a segment that is about to be freed. Its live data has been copied. Returns the
    /// copied messages that were settled meanwhile.
    pub fn release_segment(&mut self, seq: SegmentSeq) -> Vec<OffsetRange> {
        let Some(settled) = self.usage.release(seq) else { return Vec::new() };
        self.index.remove_segment(seq);
        if let Some(sparse) = &mut self.sparse {
            sparse.remove_segment(seq);
        }
        settled
    }

    /// Records the new location of a batch or a span. A queue's messages count as live until they
    /// are settled. Call [`Log::fold`] after the last copy.
    pub fn relocate(&mut self, copy: IndexEntry, span: Option<Span>, target: &Arc<Segment>) {
        if let Some((sparse, span)) = self.sparse.as_mut().zip(span) {
            self.usage.add(target, Live::default());
            return sparse.insert(span, &mut self.usage);
        }
        self.index.put_moved(copy.base, copy.location);
        self.usage.add(target, live_in(self.sparse.as_deref(), &copy));
    }

    /// Derives the start and end offsets from the recovered batches. Fails if records needed for
    /// replay are missing.
    pub fn finish_recovery(&mut self) -> Result<(), String> {
        let at = self.checkpointed.map_or(Offset(0), |(at, _)| at);
        self.end = self.index.end().map_or(at, |end| end.max(at));
        self.durable = self.end;
        self.start = self.index.contiguous_before(at);
        if let Some(sparse) = &mut self.sparse {
            self.start = sparse.contiguous_before(self.start);
            // Fragments that a complete copy has replaced were counted too.
            sparse.recount(Offset(0), &self.index, &mut self.usage);
        }
        let (end, cut) = (self.end, self.lineage.truncated_at());
        if end < cut {
            // Batches appended here would be taken for part of the truncated suffix, and would
            // never be durable.
            return Err(format!(
                "records from {end} are missing below {cut}, where the log was truncated"
            ));
        }
        let mut next = at;
        while next < self.end {
            match self.index.find(next) {
                Some(located) => {
                    next = located.end();
                    let Location { length, has_messages, .. } = located.location;
                    self.since_checkpoint.add_batch(length.into(), has_messages);
                }
                None => {
                    let (end, behind) = (self.end, next);
                    return Err(format!(
                        "records from {behind} are missing below the log end offset {end}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// The live part of a batch. For a queue, that is all of its messages.
fn live_in(sparse: Option<&Sparse>, batch: &IndexEntry) -> Live {
    match sparse {
        Some(sparse) => sparse.live_in_batch(batch),
        None if batch.location.has_messages => {
            Live { bytes: batch.location.length.into(), framing: FRAMING_BYTES }
        }
        None => Live::default(),
    }
}

/// The number of a batch's offsets within the ascending `ranges`.
pub fn overlap(located: &IndexEntry, ranges: &[OffsetRange]) -> u64 {
    parts(located, ranges).map(OffsetRange::count).sum()
}

/// The parts of a batch within the ascending `ranges`.
pub fn parts<'a>(
    located: &IndexEntry,
    ranges: &'a [OffsetRange],
) -> impl Iterator<Item = OffsetRange> + use<'a> {
    let (base, end) = (located.base, located.end());
    let from = ranges.partition_point(|range| range.end <= base);
    ranges[from..]
        .iter()
        .take_while(move |range| range.first < end)
        .map(move |range| OffsetRange::new(range.first.max(base), range.end.min(end)))
}

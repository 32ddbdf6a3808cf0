//! One queue's log as its shard sees it: start, end and durable offsets, the index of its batches,
//! and its live (unsettled) bytes per segment.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bellwether_log::{Batch, EpochHistory};
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::LogCondition;
use crate::format::{SegmentSeq, Stamp};
use crate::index::{Index, IndexEntry, Location};
use crate::log_metadata::Lineage;
use crate::segment::Segment;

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
    index: Index,
    /// Batches that are appended but not yet known to be durable, in order.
    pending: VecDeque<PendingBatch>,
    usage: BTreeMap<SegmentSeq, SegmentUsage>,
}

/// Growth of the log since its last checkpoint.
#[derive(Debug, Default)]
pub struct SinceCheckpoint {
    pub bytes: u64,
    pub batches: u64,
    /// The growth at the time when a checkpoint was last reported as due.
    reported_bytes: u64,
    reported_batches: u64,
}

impl SinceCheckpoint {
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

/// A log's live bytes in one segment.
#[derive(Debug)]
struct SegmentUsage {
    segment: Arc<Segment>,
    live_bytes: u64,
    /// Set while the segment is being compacted: the messages that were settled since the plan. The
    /// segment's messages bound its length.
    settled_since_plan: Option<Vec<OffsetRange>>,
}

impl SegmentUsage {
    fn add(&mut self, bytes: u64) {
        self.live_bytes += bytes;
        self.segment.add_live(bytes);
    }

    fn subtract(&mut self, bytes: u64) {
        let bytes = bytes.min(self.live_bytes);
        self.live_bytes -= bytes;
        self.segment.subtract_live(bytes);
    }
}

impl Drop for SegmentUsage {
    /// Subtracts this log's bytes from the segment's live count.
    fn drop(&mut self) {
        self.segment.subtract_live(self.live_bytes);
    }
}

impl Log {
    pub fn new(lineage: Lineage) -> Log {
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
            index: Index::default(),
            pending: VecDeque::new(),
            usage: BTreeMap::new(),
        }
    }

    pub fn append(&mut self, batch: &Batch) {
        assert_eq!(batch.base(), self.end, "the batch does not start at the log end offset");
        self.epochs.append(batch.epoch(), batch.base());
        self.end = batch.end();
        self.since_checkpoint.bytes += batch.bytes().len() as u64;
        self.since_checkpoint.batches += 1;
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
        let location = Location { segment: segment.seq, position, length, count, has_messages };
        if copy {
            self.index.put_moved(base, location);
        } else {
            self.index.push(base, location);
            self.durable = base.plus(u64::from(count));
        }
        self.usage_mut(segment).add(portion(length, count, u64::from(live)));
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
        let live = if location.has_messages { u64::from(location.length) } else { 0 };
        self.usage_mut(segment).add(live);
    }

    fn usage_mut(&mut self, segment: &Arc<Segment>) -> &mut SegmentUsage {
        let new = || SegmentUsage {
            segment: Arc::clone(segment),
            live_bytes: 0,
            settled_since_plan: None,
        };
        self.usage.entry(segment.seq).or_insert_with(new)
    }

    /// Truncates the log at `to`, or at the base of the batch that contains `to`. Later appends
    /// belong to generation `next`.
    pub fn truncate(&mut self, to: Offset, next: Stamp) -> Offset {
        let to = self.batch_base(to);
        let Log { index, usage, .. } = self;
        index.truncate(to, |located| {
            if let Some(share) = usage.get_mut(&located.location.segment)
                && located.location.has_messages
            {
                share.subtract(u64::from(located.location.length));
            }
        });
        while self.pending.back().is_some_and(|last| last.base >= to) {
            self.pending.pop_back();
        }
        self.lineage.truncate(to, next);
        self.epochs.truncate(to);
        self.end = to;
        self.durable = self.durable.min(to);
        to
    }

    /// The base of the batch that contains `offset`, or else `offset` itself, capped at the log
    /// end.
    pub fn batch_base(&self, offset: Offset) -> Offset {
        if offset >= self.end {
            return self.end;
        }
        let after = self.pending.partition_point(|batch| batch.base <= offset);
        let unplaced = after.checked_sub(1).map(|last| self.pending[last].base);
        let placed = || self.index.find(offset).map(|located| located.base);
        unplaced.or_else(placed).unwrap_or(offset)
    }

    /// The stored bytes of the unsettled messages.
    pub fn live_bytes(&self) -> u64 {
        self.usage.values().map(|usage| usage.live_bytes).sum()
    }

    /// Subtracts these settled messages from the live bytes.
    pub fn mark_settled(&mut self, range: OffsetRange) {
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
                let bytes = portion(length, count, end.0 - first.0);
                if let Some(share) = self.usage.get_mut(&segment) {
                    share.subtract(bytes);
                    if let Some(settled) = &mut share.settled_since_plan {
                        settled.push(OffsetRange::new(first, end));
                    }
                }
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
        }
    }

    /// Recomputes the live bytes: below `below`, only the `unsettled` messages are live.
    pub fn reset_live_bytes(&mut self, below: Offset, unsettled: &[OffsetRange]) {
        for share in self.usage.values_mut() {
            share.subtract(u64::MAX);
        }
        let mut live: BTreeMap<SegmentSeq, u64> = BTreeMap::new();
        for located in self.index.all().filter(|located| located.location.has_messages) {
            let Location { segment, length, count, .. } = located.location;
            let whole =
                if located.base >= below { u64::from(count) } else { overlap(&located, unsettled) };
            *live.entry(segment).or_default() += portion(length, count, whole);
        }
        for (segment, bytes) in live {
            if let Some(share) = self.usage.get_mut(&segment) {
                share.add(bytes);
            }
        }
    }

    /// Approximate memory use of the index in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// The batch that holds `offset`, or else the next one.
    pub fn find_from(&self, offset: Offset) -> Option<IndexEntry> {
        self.index.find_from(offset)
    }

    pub fn find(&self, offset: Offset) -> Option<IndexEntry> {
        self.index.find(offset)
    }

    pub fn segment(&self, seq: SegmentSeq) -> Arc<Segment> {
        let share = self.usage.get(&seq).expect("every segment in the index has a usage entry");
        Arc::clone(&share.segment)
    }

    /// The log's batches in a segment, ascending.
    pub fn in_segment(&self, seq: SegmentSeq) -> Vec<IndexEntry> {
        if self.usage.contains_key(&seq) { self.index.in_segment(seq) } else { Vec::new() }
    }

    /// Records that the segment's live data is about to be copied.
    pub fn plan_compaction(&mut self, seq: SegmentSeq) {
        if let Some(share) = self.usage.get_mut(&seq) {
            share.settled_since_plan = Some(Vec::new());
        }
    }

    /// Releases a segment that is about to be freed. Its live data has been copied. Returns the
    /// copied messages that were settled meanwhile.
    pub fn release_segment(&mut self, seq: SegmentSeq) -> Vec<OffsetRange> {
        let Some(mut share) = self.usage.remove(&seq) else { return Vec::new() };
        self.index.remove_segment(seq);
        share.settled_since_plan.take().unwrap_or_default()
    }

    /// Records a batch's new location. Its messages count as live until they are settled.
    pub fn relocate(&mut self, base: Offset, location: Location, target: &Arc<Segment>) {
        self.index.put_moved(base, location);
        let live = if location.has_messages { u64::from(location.length) } else { 0 };
        self.usage_mut(target).add(live);
    }

    /// Derives the start and end offsets from the recovered batches. Fails if records needed for
    /// replay are missing.
    pub fn finish_recovery(&mut self) -> Result<(), String> {
        let at = self.checkpointed.map_or(Offset(0), |(at, _)| at);
        self.end = self.index.end().map_or(at, |end| end.max(at));
        self.durable = self.end;
        self.start = self.index.contiguous_before(at);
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
                    self.since_checkpoint.bytes += u64::from(located.location.length);
                    self.since_checkpoint.batches += 1;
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

/// The estimated size in bytes of `some` of a batch's `count` messages.
fn portion(length: u32, count: u32, some: u64) -> u64 {
    u64::from(length) * some.min(u64::from(count)) / u64::from(count.max(1))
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

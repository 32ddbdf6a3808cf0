//! Compaction: reclaims disk space one segment at a time. The compactor asks the shards which data
//! they still need, copies a little of it with each group, and frees the segment once no shard
//! refers to it.
//!
//! A crash leaves the original, the copies or both; the original wins. A segment in which
//! `SHORT_LIVED_LOGS_MAX` logs were both created and dropped is sealed early, and compacted if less
//! than half of it is live, so that short-lived queues do not accumulate in memory.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::iter::once;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bellwether_log::Batch;
use bellwether_protocol::ids::{Offset, QueueId};
use tracing::{debug, warn};

use super::copy_of;
use super::group_commit::{Group, Origin};
use super::segments::Segments;
use crate::DiskLevel;
use crate::format::{SegmentSeq, Stamp};
use crate::index::IndexEntry;
use crate::log::{overlap, parts};
use crate::log_metadata;
use crate::log_metadata::{LogLayout, MetadataRecord};
use crate::metadata_index::{MetadataIndex, MetadataRef};
use crate::read::{ReadError, holds_messages_in, read, read_batch, read_batches};
use crate::recovery::SealedSegment;
use crate::segment::Segment;
use crate::shared::{
    CompactionCause, Completion, Copied, CopyItem, ENTRY_COST, Entry, Keep, Shared,
};
use crate::span::{FRAMING_BYTES, Span};

/// Bytes copied per group, about one millisecond of work.
const COPY_BYTES_MAX: u64 = 1024 * 1024;

/// How long to skip a segment after its compaction failed or was not worthwhile.
const RETRY_BACKOFF: Duration = Duration::from_secs(10);

/// Segments under a quarter of the full size are merged when there are more than this many. Every
/// restart leaves one.
const SMALL_SEGMENTS_MAX: usize = 16;

pub struct Compactor {
    pub state: CompactionState,
    pub dead_bytes_max: u64,
    /// Of the running compaction.
    cause: CompactionCause,
    declined: HashMap<SegmentSeq, Instant>,
    /// The segments of the logs that recovery has found corrupt. A salvage reads them, so they stay
    /// while any log is corrupt. On a full disk, compaction moves those logs' batches instead.
    held: BTreeSet<SegmentSeq>,
}

/// The state machine for compacting one segment.
pub enum CompactionState {
    Idle,
    /// Waiting for the plans of `missing` shards.
    Planning {
        segment: SegmentSeq,
        missing: usize,
        items: VecDeque<(usize, CopyItem)>,
    },
    Copying(Copying),
    /// Waiting for the shards and the manifest to release the segment. `missing` of them have not.
    Releasing {
        segment: SegmentSeq,
        missing: usize,
    },
}

pub struct Copying {
    segment: SegmentSeq,
    shards: usize,
    items: VecDeque<(usize, CopyItem)>,
    /// Copies that are read but not yet written.
    ready: VecDeque<(Origin, Entry)>,
    /// Copies for the cold segment that are read but not yet written.
    ready_cold: VecDeque<(Origin, Entry)>,
    copied: Vec<(usize, Copied)>,
    /// The queue and the base of the span that the last of `copied` came from.
    last_source: Option<(QueueId, Offset)>,
    /// The segments that received the copies.
    targets: Vec<Arc<Segment>>,
}

/// A compacted segment, the new locations of its batches by shard, and the segments that received
/// them.
pub type CompactedSegment = (SegmentSeq, Vec<Vec<Copied>>, Vec<Arc<Segment>>);

impl Compactor {
    pub fn new(dead_bytes_max: u64, held: BTreeSet<SegmentSeq>) -> Compactor {
        Compactor {
            state: CompactionState::Idle,
            dead_bytes_max,
            cause: CompactionCause::Reclaim,
            declined: HashMap::new(),
            held,
        }
    }

    /// Chooses the next segment to compact, if any. While any log is corrupt, corrupt segments are
    /// kept as evidence.
    pub fn choose_segment(
        &mut self,
        now: Instant,
        segments: &Segments,
        level: DiskLevel,
        has_corrupt_logs: bool,
    ) -> Option<Arc<Segment>> {
        self.declined.retain(|_, since| now.saturating_duration_since(*since) < RETRY_BACKOFF);
        if !has_corrupt_logs {
            self.held.clear();
        }
        let tried = |seq| self.declined.contains_key(&seq);
        // Once all corrupt logs are rebuilt, corrupt segments go first. Their unreadable data would
        // mark the logs corrupt again at the next start.
        let stale =
            |one: &&SealedSegment| one.corrupt && !has_corrupt_logs && !tried(one.segment.seq);
        if let Some(stale) = segments.sealed.values().find(stale) {
            return Some(Arc::clone(&stale.segment));
        }
        let (used, live) = (segments.used_bytes(), segments.live_bytes());
        let allowed = match level {
            DiskLevel::Ok => self.dead_bytes_max + live / 2,
            DiskLevel::Low | DiskLevel::Critical | DiskLevel::Full | DiskLevel::Starved => 0,
        };
        let small = |length: u64| length < segments.small_bytes();
        let many_small =
            segments.sealed.values().filter(|one| small(one.length)).count() > SMALL_SEGMENTS_MAX;
        let too_much = used.saturating_sub(live) > allowed;
        if !too_much && !many_small {
            return None;
        }
        // A purged queue may have had a small share of every segment. The one segment that consumers
        // are working through is no reason to copy that much.
        let dead = |one: &SealedSegment| one.length.saturating_sub(one.segment.live_bytes());
        let is_thorough = level != DiskLevel::Ok
            && segments.sealed.values().map(dead).sum::<u64>() > segments.segment_bytes() / 2;
        let candidates = segments.sealed.values().filter(|one| {
            let seq = one.segment.seq;
            let worth =
                one.segment.live_bytes() < copied_max(one.length, is_thorough) || small(one.length);
            let is_kept = one.corrupt || (level == DiskLevel::Ok && self.held.contains(&seq));
            !is_kept && worth && !tried(seq) && (too_much || small(one.length))
        });
        // Prefer the fewest live bytes, then the oldest segment: newer ones let returning followers
        // catch up.
        let chosen = candidates.min_by_key(|one| (one.segment.live_bytes(), one.segment.seq))?;
        Some(Arc::clone(&chosen.segment))
    }

    /// A mostly dead segment whose compaction frees the memory of many dropped logs.
    pub fn choose_short_lived(
        &self,
        segments: &Segments,
        metadata: &MetadataIndex,
    ) -> Option<Arc<Segment>> {
        let chosen = segments.sealed.values().find(|one| {
            let seq = one.segment.seq;
            metadata.has_many_short_lived_logs(seq)
                && one.segment.live_bytes() < one.length / 2
                && !one.corrupt
                && !self.held.contains(&seq)
                && !self.declined.contains_key(&seq)
        })?;
        Some(Arc::clone(&chosen.segment))
    }

    /// The oldest segment that is dead enough for early reuse, unless a compaction is running.
    pub fn choose_dead(&self, segments: &Segments) -> Option<Arc<Segment>> {
        if !matches!(self.state, CompactionState::Idle) {
            return None;
        }
        let chosen = segments.sealed.values().find(|one| {
            one.segment.live_bytes() <= early_copied_max(one.length)
                && one.length >= segments.segment_bytes() / 2
                && !one.corrupt
                && !self.declined.contains_key(&one.segment.seq)
        })?;
        Some(Arc::clone(&chosen.segment))
    }

    pub fn start_planning(&mut self, segment: SegmentSeq, shards: usize, cause: CompactionCause) {
        self.cause = cause;
        self.state = CompactionState::Planning { segment, missing: shards, items: VecDeque::new() };
    }

    /// Adds a shard's list of batches to copy.
    pub fn add_plan(&mut self, shard: usize, segment: SegmentSeq, planned: Vec<CopyItem>) {
        let CompactionState::Planning { segment: asked, missing, items } = &mut self.state else {
            return;
        };
        if *asked != segment {
            return;
        }
        items.extend(planned.into_iter().map(|item| (shard, item)));
        *missing -= 1;
        if *missing == 0 {
            let items = std::mem::take(items);
            self.state = CompactionState::Copying(Copying {
                segment,
                shards: 0,
                items,
                ready: VecDeque::new(),
                ready_cold: VecDeque::new(),
                copied: Vec::new(),
                last_source: None,
                targets: Vec::new(),
            });
        }
    }

    /// Whether compaction is in the copying phase.
    pub fn has_copies(&self) -> bool {
        matches!(self.state, CompactionState::Copying(_))
    }

    /// The size of the next copy that is waiting to be written, if there is one.
    pub fn next_ready_bytes(&self) -> Option<u64> {
        let CompactionState::Copying(copying) = &self.state else { return None };
        copying.ready.front().map(|(_, entry)| entry.payload.len() as u64)
    }

    /// The disk space that the running compaction still needs.
    pub fn bytes_to_copy(&self) -> u64 {
        let CompactionState::Copying(copying) = &self.state else { return 0 };
        copying.bytes_to_copy()
    }

    /// Reads the data to copy with the next group. Abandons the compaction if a read fails, or if
    /// it would gain too little space or needs more than the disk has.
    pub fn prepare(
        &mut self,
        now: Instant,
        shared: &Shared,
        metadata: &MetadataIndex,
        segments: &mut Segments,
    ) {
        let CompactionState::Copying(copying) = &mut self.state else { return };
        let small = segments.small_bytes();
        let is_low = shared.level() != DiskLevel::Ok || shared.is_space_wanted.load(Relaxed);
        // A compaction that ran out of space would block the entries that can free some.
        let fits =
            !is_low || copying.items.is_empty() || segments.can_copy(copying.bytes_to_copy());
        let Some(sealed) = segments.sealed.get_mut(&copying.segment) else { return };
        copying.shards = shared.shards();
        let bytes_max = match self.cause {
            CompactionCause::Reclaim => copied_max(sealed.length, is_low),
            CompactionCause::EarlyReuse => early_copied_max(sealed.length),
        };
        let is_worthwhile = sealed.length < small
            || sealed.corrupt
            || copying.is_worthwhile(bytes_max, is_low, metadata);
        let segment = copying.segment;
        if fits && is_worthwhile {
            let Err(CopyError { source, error }) = copying.read_some(&sealed.segment, metadata)
            else {
                return;
            };
            warn!(segment = segment.0, %error, "segment not compacted");
            if let ReadError::Damaged { .. } = error {
                sealed.corrupt = true;
                source.report_corruption(shared, &sealed.segment, error.to_string());
            }
        } else if self.cause == CompactionCause::EarlyReuse {
            // No backoff, which would delay reclaiming the segment.
            self.state = CompactionState::Idle;
            return;
        } else {
            debug!(
                segment = segment.0,
                "segment not compacted: too little space to gain or to copy"
            );
        }
        self.declined.insert(segment, now);
        self.state = CompactionState::Idle;
    }

    /// Adds copies to a group.
    pub fn add_copies_to(&mut self, group: &mut Group) {
        let CompactionState::Copying(copying) = &mut self.state else { return };
        fill(group, &mut copying.ready);
    }

    /// The size of the next copy for the cold segment, if there is one.
    pub fn next_cold_bytes(&self) -> Option<u64> {
        let CompactionState::Copying(copying) = &self.state else { return None };
        copying.ready_cold.front().map(|(_, entry)| entry.payload.len() as u64)
    }

    /// Adds copies to a group of the cold segment.
    pub fn add_cold_copies_to(&mut self, group: &mut Group) {
        let CompactionState::Copying(copying) = &mut self.state else { return };
        fill(group, &mut copying.ready_cold);
    }

    /// Sends the copies that wait for the cold segment to the active one.
    pub fn redirect_cold_copies(&mut self) {
        let CompactionState::Copying(copying) = &mut self.state else { return };
        copying.ready.append(&mut copying.ready_cold);
    }

    /// Records a durable copy. Those from the span at `source` become a span again, so that the
    /// shard need not handle each batch.
    pub fn record_copy(
        &mut self,
        shard: usize,
        mut copied: Copied,
        source: Option<Offset>,
        target: &Arc<Segment>,
    ) {
        let CompactionState::Copying(copying) = &mut self.state else { return };
        let source = source.map(|base| (copied.queue, base));
        let has_same_source = std::mem::replace(&mut copying.last_source, source) == source;
        if source.is_some() {
            let batch = IndexEntry { base: copied.base, location: copied.location };
            let mut span = Span::of(&batch, copied.generation);
            let last = copying.copied.last().filter(|_| has_same_source);
            if let Some(joined) = last.and_then(|(_, last)| last.span.as_ref()?.joined(&span)) {
                copying.copied.pop();
                span = joined;
            }
            let IndexEntry { base, location } = span.outline();
            copied = Copied { base, location, span: Some(Box::new(span)), ..copied };
        }
        copying.copied.push((shard, copied));
        if copying.targets.iter().all(|known| known.seq != target.seq) {
            copying.targets.push(Arc::clone(target));
        }
    }

    /// Returns the new locations for the shards, once everything has been copied.
    pub fn finish(&mut self, metadata: &MetadataIndex) -> Option<CompactedSegment> {
        let CompactionState::Copying(copying) = &mut self.state else { return None };
        let done =
            copying.items.is_empty() && copying.unwritten().count() == 0 && copying.shards > 0;
        if !done || !metadata.needed_in(copying.segment).is_empty() {
            return None;
        }
        let segment = copying.segment;
        let missing = copying.shards + 1;
        let mut by_shard = vec![Vec::new(); copying.shards];
        for (shard, copied) in copying.copied.drain(..) {
            by_shard[shard].push(copied);
        }
        let targets = std::mem::take(&mut copying.targets);
        self.state = CompactionState::Releasing { segment, missing };
        Some((segment, by_shard, targets))
    }

    /// Records that a shard or the manifest has released the segment. Returns whether it was the last.
    pub fn record_release(&mut self, segment: SegmentSeq) -> bool {
        let CompactionState::Releasing { segment: releasing, missing } = &mut self.state else {
            return false;
        };
        if *releasing != segment {
            return false;
        }
        *missing -= 1;
        let last = *missing == 0;
        if last {
            self.state = CompactionState::Idle;
        }
        last
    }
}

/// The most that is worth copying to free a segment of `length` bytes.
fn copied_max(length: u64, is_thorough: bool) -> u64 {
    if is_thorough { length / 16 * 15 } else { length / 4 * 3 }
}

/// The most that is worth copying only to reuse the file of a segment of `length` bytes.
fn early_copied_max(length: u64) -> u64 {
    length / 64
}

fn fill(group: &mut Group, ready: &mut VecDeque<(Origin, Entry)>) {
    while let Some((_, entry)) = ready.front()
        && group.fits(entry.payload.len() as u64)
        && let Some((origin, entry)) = ready.pop_front()
    {
        group.push(origin, entry);
    }
}

/// A read that has failed during a compaction.
struct CopyError {
    source: CopySource,
    error: ReadError,
}

/// What a failed copy was reading.
enum CopySource {
    Batch(usize, Box<CopyItem>),
    Metadata(QueueId),
}

impl CopySource {
    fn report_corruption(self, shared: &Shared, segment: &Arc<Segment>, what: String) {
        match self {
            CopySource::Metadata(queue) => {
                let corrupt = || Completion::MetadataCorrupt { queue, what: what.clone() };
                shared.notify_shards((0..shared.shards()).map(|shard| (shard, corrupt())));
            }
            // The shard writes a checkpoint, and loses its replica only if that needs the batch.
            CopySource::Batch(shard, item) if item.may_be_dead => {
                let first = u64::from(item.located.location.position);
                let bytes = first..first + u64::from(item.located.location.length);
                let segment = Arc::clone(segment);
                let suspect =
                    Completion::SegmentCorrupt { segment, corrupt_ranges: once(bytes).collect() };
                shared.notify_shards(once((shard, suspect)));
            }
            CopySource::Batch(shard, item) => {
                shared
                    .notify_shards(once((shard, Completion::Corrupt { queue: item.queue, what })));
            }
        }
    }
}

impl Copying {
    fn unwritten(&self) -> impl Iterator<Item = &Entry> {
        self.ready.iter().chain(&self.ready_cold).map(|(_, entry)| entry)
    }

    /// The disk space for the batches that are not copied yet, with their directory entries.
    fn bytes_to_copy(&self) -> u64 {
        let unread = self.items.iter().map(|(_, item)| item.bytes() + item.copies() * ENTRY_COST);
        unread.chain(self.unwritten().map(Entry::cost)).sum()
    }

    /// Whether to go on: copying has begun, or there are at most `bytes_max` bytes to copy.
    fn is_worthwhile(&self, bytes_max: u64, is_low: bool, metadata: &MetadataIndex) -> bool {
        if !self.copied.is_empty() || self.unwritten().count() > 0 {
            return true;
        }
        // Count directory entries and metadata too, or the same data could be copied forever.
        let records: u64 =
            metadata.needed_in(self.segment).iter().map(MetadataRef::disk_bytes).sum();
        let batches = match is_low {
            true => self.bytes_to_copy(),
            false => self.items.iter().map(|(_, item)| item.occupied_bytes()).sum(),
        };
        batches + records <= bytes_max
    }

    fn read_some(&mut self, segment: &Segment, metadata: &MetadataIndex) -> Result<(), CopyError> {
        let mut bytes: u64 = self.unwritten().map(Entry::cost).sum();
        while bytes < COPY_BYTES_MAX
            && let Some((shard, item)) = self.items.pop_front()
        {
            let failed = |error| CopyError {
                source: CopySource::Batch(shard, Box::new(item.clone())),
                error,
            };
            let span = item.span.as_ref().map(|span| span.base);
            let copies = item.read(segment).map_err(failed)?;
            for part in copies {
                let entry = copy_of(&part, item.generation);
                bytes += entry.cost();
                let messages = part.kind().holds_messages();
                let ready = if item.is_cold { &mut self.ready_cold } else { &mut self.ready };
                ready.push_back((Origin::Copy { shard, messages, span }, entry));
            }
        }
        // Copy metadata records last, and only those that are still current by then.
        if self.items.is_empty() && self.ready.is_empty() {
            for register in metadata.needed_in(self.segment) {
                let failed = |error| CopyError {
                    source: CopySource::Metadata(register.header.queue),
                    error,
                };
                let entry = read_metadata(segment, &register).map_err(failed)?;
                self.ready.push_back((Origin::Metadata, entry));
            }
        }
        Ok(())
    }
}

impl CopyItem {
    /// The space that the kept data takes in its present segment, with its directory entries.
    pub fn occupied_bytes(&self) -> u64 {
        let framing = match self.span {
            Some(_) => self.copies() * FRAMING_BYTES,
            None => self.kept_share(FRAMING_BYTES),
        };
        self.bytes() + framing
    }

    fn copies(&self) -> u64 {
        match (&self.keep, &self.span) {
            (Keep::Whole, None) => 1,
            (Keep::Whole, Some(span)) => span.batches.into(),
            (Keep::Parts(parts), None) => parts.len() as u64,
            (Keep::Parts(_), Some(span)) => self.kept_share(span.message_batches.into()),
        }
    }

    fn bytes(&self) -> u64 {
        match (&self.keep, &self.span) {
            (Keep::Parts(_), Some(span)) => self.kept_share(span.message_bytes.into()),
            (Keep::Whole | Keep::Parts(_), _) => {
                self.kept_share(self.located.location.length.into())
            }
        }
    }

    fn kept_share(&self, total: u64) -> u64 {
        let Keep::Parts(parts) = &self.keep else { return total };
        let kept: u64 = parts.iter().map(|part| part.count()).sum();
        total * kept / u64::from(self.located.location.count.max(1))
    }

    /// Reads the batches to write. A span is read at once, so that its copies stay in order.
    fn read(&self, segment: &Segment) -> Result<Vec<Batch>, ReadError> {
        let Some(span) = &self.span else {
            return self.kept(read_batch(segment, self.queue, &self.located)?, &self.located);
        };
        let mut wanted = span.list(segment, self.queue)?;
        if let Keep::Parts(ranges) = &self.keep {
            wanted.retain(|located| holds_messages_in(located, ranges));
        }
        let mut copies = Vec::with_capacity(wanted.len());
        for (batch, located) in read_batches(segment, self.queue, &wanted)?.into_iter().zip(&wanted)
        {
            copies.extend(self.kept(batch, located)?);
        }
        Ok(copies)
    }

    fn kept(&self, batch: Batch, located: &IndexEntry) -> Result<Vec<Batch>, ReadError> {
        match &self.keep {
            Keep::Parts(ranges) if overlap(located, ranges) < batch.count().into() => {
                let cut = parts(located, ranges).map(|part| batch.slice(part));
                cut.collect::<Result<_, _>>().map_err(|error| ReadError::Damaged {
                    segment: located.location.segment.0,
                    position: u64::from(located.location.position),
                    what: error.to_string(),
                })
            }
            Keep::Whole | Keep::Parts(_) => Ok(vec![batch]),
        }
    }
}

/// Reads and verifies a metadata record. A tombstone is re-encoded instead, because its payload is
/// constant.
pub(super) fn read_metadata(segment: &Segment, register: &MetadataRef) -> Result<Entry, ReadError> {
    if register.is_tombstone() {
        let MetadataRef { header, .. } = register;
        let MetadataRecord { header, payload } =
            log_metadata::shape(header.queue, Stamp(header.version), &LogLayout::Dropped);
        return Ok(Entry { header, payload });
    }
    let position = u64::from(register.position);
    let payload = read(segment, position, u64::from(register.header.length))?;
    let entry = Entry { header: register.header, payload };
    let whole = crate::recovery::scan::check_payload(&entry.header, entry.payload.clone());
    whole.map_err(|what| ReadError::Damaged { segment: segment.seq.0, position, what })?;
    Ok(entry)
}

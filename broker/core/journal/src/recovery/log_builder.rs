//! Rebuilds the logs from the scanned segments, in three steps. The metadata record with the
//! highest version determines which batches make up a log. Then the batches are added. Finally each
//! log is checked for gaps and corruption.

mod bookkeeping;
mod losses;
mod unfold;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bellwether_log::{EpochHistory, RecordKind};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId, StoreId};
use bytes::Bytes;
use rustc_hash::FxHashMap;

use super::scan::{Corruption, Scan, ScannedEntry, check_payload};
use crate::format::{EntryHeader, EntryKind, SegmentSeq, Stamp};
use crate::log::Log;
use crate::log_metadata;
use crate::log_metadata::{Lineage, LogLayout, MetadataError};
use crate::manifest::{Changes, ListedLog, Manifest};
use crate::metadata_index::{MetadataIndex, MetadataRef};
use crate::read::read;
use crate::recovery::NewerFormat;
use crate::segment::Segment;
use crate::{Checkpoint, LogCondition, RecoveredLog};
use bookkeeping::BookkeepingRuns;

pub struct LogBuilder {
    store: StoreId,
    first_segment: SegmentSeq,
    segments: HashMap<SegmentSeq, Arc<Segment>>,
    metadata: Vec<MetadataRef>,
    damage: Vec<(SegmentSeq, Corruption)>,
    highest_stamp: u64,
    logs: HashMap<QueueId, PartialLog>,
    manifest: Option<Manifest>,
    has_lost_segments: bool,
}

/// The rebuilt logs, and what the journal's start needs to know about them.
#[derive(Default)]
pub struct BuiltLogs {
    pub metadata: MetadataIndex,
    pub logs: FxHashMap<QueueId, Log>,
    pub reports: Vec<RecoveredLog>,
    /// Those of `logs` that were deleted and need a new tombstone. They have no report.
    pub deleted: Vec<QueueId>,
    /// The logs as the next manifest lists them.
    pub listing: Changes,
    /// The end of each corrupt log that lacks nothing but known offsets after its checkpoint.
    pub ends_after_gaps: HashMap<QueueId, Offset>,
    pub corrupt_batches: Vec<(Arc<Segment>, ScannedEntry)>,
    /// The segments with corruption, or with batches that a corrupt log's lost layout may include.
    pub corrupt_segments: BTreeSet<SegmentSeq>,
}

/// A log being rebuilt.
struct PartialLog {
    queue: QueueId,
    log: Log,
    checkpoint: Option<Checkpoint>,
    /// First offsets of the epochs that are newer than those in the metadata record.
    epochs: BTreeMap<Epoch, Offset>,
    bookkeeping: BookkeepingRuns,
    /// The version of the metadata record that the layout is from. `None` if none is left.
    version: Option<u64>,
    /// The location of the last appended batch.
    last_append: Option<(SegmentSeq, u64)>,
    /// The segments with batches of a generation that is newer than the layout.
    unplaced: BTreeSet<SegmentSeq>,
    /// The log is known to have reached this offset.
    known_end: Offset,
    /// Why the log cannot be trusted even if it has no gap.
    damage: Option<String>,
    /// The corrupt location that explains a gap, if there turns out to be one.
    cause: Option<String>,
}

/// Why a log could not be built from its metadata records.
enum BuildError {
    Newer(NewerFormat),
    Corrupt(MetadataRef, String),
}

impl LogBuilder {
    /// `store` is the data directory's store id, in use since `first_segment`.
    pub fn new(store: StoreId, first_segment: SegmentSeq) -> LogBuilder {
        LogBuilder {
            store,
            first_segment,
            segments: HashMap::new(),
            metadata: Vec::new(),
            damage: Vec::new(),
            highest_stamp: 0,
            logs: HashMap::new(),
            manifest: None,
            has_lost_segments: false,
        }
    }

    /// Collects a segment's metadata records and corrupt locations.
    pub fn metadata(&mut self, segment: &Arc<Segment>, scan: &Scan) {
        self.segments.insert(segment.seq, Arc::clone(segment));
        for entry in &scan.entries {
            self.note_stamps(&entry.header);
            if entry.header.is_metadata() {
                let ScannedEntry { header, position } = *entry;
                self.metadata.push(MetadataRef { header, segment: segment.seq, position });
            }
        }
        for corruption in &scan.corruptions {
            let Some(header) = corruption.header else { continue };
            // The stamps of corrupt entries count as used too. If they were reissued, a corrupt
            // record could outrank its replacement.
            self.note_stamps(&header);
            let position = corruption.position as u32;
            let record = MetadataRef { header, segment: segment.seq, position };
            // The directory entry alone identifies a tombstone, even if its payload is corrupt
            // (guarantee G8).
            if header.is_metadata() && record.is_tombstone() {
                self.metadata.push(record);
            }
        }
        self.damage.extend(scan.corruptions.iter().map(|damage| (segment.seq, damage.clone())));
    }

    /// Records that an entry's generation and version are in use.
    fn note_stamps(&mut self, header: &EntryHeader) {
        self.highest_stamp = self.highest_stamp.max(header.generation.0);
        if header.is_metadata() {
            self.highest_stamp = self.highest_stamp.max(header.version);
        }
    }

    /// Sets the manifest to compare the logs with. Call it before resolving the metadata.
    pub fn expect(&mut self, manifest: Manifest, has_lost_segments: bool) {
        // A lost record may hold the highest stamp.
        for (_, listed) in manifest.logs() {
            self.highest_stamp = self.highest_stamp.max(listed.version).max(listed.generation().0);
        }
        self.manifest = Some(manifest);
        self.has_lost_segments = has_lost_segments;
    }

    /// The corrupt locations found so far.
    pub fn damage(&self) -> &[(SegmentSeq, Corruption)] {
        &self.damage
    }

    /// Reads the current metadata records of each queue. Call it after all segments have been
    /// collected.
    pub fn resolve_metadata(&mut self) -> Result<(), NewerFormat> {
        self.metadata.sort_by_key(|record| record.header.version);
        let mut queues: BTreeMap<QueueId, Vec<MetadataRef>> = BTreeMap::new();
        for record in &self.metadata {
            queues.entry(record.header.queue).or_default().push(*record);
        }
        for (queue, records) in &mut queues {
            let built = loop {
                match self.build(*queue, records) {
                    Ok(built) => break built,
                    Err(BuildError::Newer(newer)) => return Err(newer),
                    Err(BuildError::Corrupt(at, what)) => self.discard(records, at, what),
                }
            };
            if let Some(partial) = built {
                self.logs.insert(*queue, partial);
            }
        }
        self.add_missing_logs(|queue| Some(queues.get(&queue)?.last()?.header.version));
        Ok(())
    }

    /// Treats a record that an index file lists like one that a scan has found corrupt.
    fn discard(&mut self, records: &mut Vec<MetadataRef>, at: MetadataRef, what: String) {
        let is_other = |one: &MetadataRef| (one.segment, one.position) != (at.segment, at.position);
        records.retain(is_other);
        self.metadata.retain(is_other);
        let position = u64::from(at.position);
        let end = position + u64::from(at.header.length);
        self.damage.push((at.segment, Corruption { position, end, header: Some(at.header), what }));
    }

    /// Builds a log from its metadata records, which ascend by version. `None` if the log was
    /// dropped.
    fn build(
        &self,
        queue: QueueId,
        records: &[MetadataRef],
    ) -> Result<Option<PartialLog>, BuildError> {
        let read = |at: &MetadataRef| {
            self.read(at).map_err(|error| match error {
                MetadataError::Newer(newer) => BuildError::Newer(newer),
                MetadataError::Malformed(what) => BuildError::Corrupt(*at, what),
            })
        };
        let Some(top) = records.last() else { return Ok(None) };
        let mut partial = match read(top) {
            Ok((LogLayout::Dropped, _)) => return Ok(None),
            Ok((LogLayout::Live { lineage, epochs }, checkpoint)) => {
                PartialLog::new(queue, lineage, epochs, checkpoint)
            }
            Err(BuildError::Corrupt(..)) if top.is_tombstone() => return Ok(None),
            Err(error) => return Err(error),
        };
        partial.version = Some(top.header.version);
        if partial.checkpoint.is_none() {
            let lineage = &partial.log.lineage;
            let is_own_checkpoint = |record: &&MetadataRef| {
                let header = &record.header;
                header.kind == EntryKind::Checkpoint && header.generation == lineage.root()
            };
            if let Some(record) = records.iter().rev().find(is_own_checkpoint) {
                partial.checkpoint = read(record)?.1;
            }
        }
        let mark = partial.checkpoint.as_ref().map(|kept| (kept.at, kept.high_watermark));
        partial.log.checkpointed = mark;
        Ok(Some(partial))
    }

    fn read(&self, at: &MetadataRef) -> Result<(LogLayout, Option<Checkpoint>), MetadataError> {
        let segment = self
            .segments
            .get(&at.segment)
            .expect("metadata records are collected with their segments");
        let payload: Bytes = read(segment, u64::from(at.position), u64::from(at.header.length))
            .map_err(|error| MetadataError::Malformed(error.to_string()))?;
        check_payload(&at.header, payload.clone()).map_err(MetadataError::Malformed)?;
        log_metadata::decode(&at.header, payload)
    }

    /// Adds the batches of a segment. Segments must be added in order, the cold ones last.
    pub fn add_batches(
        &mut self,
        segment: &Arc<Segment>,
        found: &[ScannedEntry],
    ) -> Result<(), NewerFormat> {
        for entry in found {
            let header = &entry.header;
            if header.is_metadata() {
                continue;
            }
            let Some(partial) = self.logs.get_mut(&header.queue) else { continue };
            if !partial.log.lineage.includes(header.generation, header.base, header.end()) {
                if header.generation > partial.log.lineage.last() || partial.version.is_none() {
                    partial.unplaced.insert(segment.seq);
                }
                continue;
            }
            let Some(kind) = RecordKind::from_number(header.record_kind) else {
                // The checksum is valid, so a later version wrote this record, and its effect on
                // the queue is unknown.
                let what = format!("a record of queue {}", header.queue);
                let found = header.record_kind.into();
                let known = RecordKind::NEWEST.into();
                return Err(NewerFormat { what, found, known });
            };
            let location = entry.located_in(segment.seq).location;
            let is_copy = header.kind == EntryKind::Copy || header.base < partial.log.end;
            // The crash interrupted compaction. Prefer the original, which is intact, to its
            // possibly incomplete copies.
            let original = partial.log.find(header.base);
            if is_copy && original.is_some_and(|original| original.end() >= header.end()) {
                continue;
            }
            if !is_copy {
                partial.log.end = header.end();
                partial.last_append = Some((segment.seq, entry.position.into()));
            }
            if kind.is_bookkeeping() {
                partial.bookkeeping.add(OffsetRange::new(header.base, header.end()));
            }
            partial.log.add_recovered(header.base, segment, location, is_copy);
            partial.add_epoch(Epoch(header.version), header.base);
        }
        Ok(())
    }

    pub fn next_stamp(&self) -> Stamp {
        Stamp(self.highest_stamp + 1)
    }

    /// Call it after all batches have been added.
    pub fn finish(mut self) -> BuiltLogs {
        let mut built = BuiltLogs::default();
        for PartialLog { queue, log, .. } in self.take_deleted_logs() {
            built.logs.insert(queue, log);
            built.deleted.push(queue);
        }
        self.attribute_corruption();
        for record in &self.metadata {
            built.metadata.insert(*record);
        }
        for (segment, damage) in &self.damage {
            built.corrupt_segments.insert(*segment);
            match damage.header {
                Some(header) if header.is_metadata() => {
                    built.metadata.unreadable(header.queue, *segment);
                }
                Some(header) => {
                    let found = ScannedEntry { header, position: damage.position as u32 };
                    built.corrupt_batches.push((Arc::clone(&self.segments[segment]), found));
                }
                None => {}
            }
        }
        for (queue, partial) in std::mem::take(&mut self.logs) {
            partial.finish(self.listed(queue), &mut built);
        }
        built.reports.sort_by_key(|report| report.queue);
        built
    }
}

impl PartialLog {
    /// A log of which nothing is known except that it existed.
    fn unknown(queue: QueueId, generation: Stamp, store: StoreId) -> PartialLog {
        PartialLog::new(queue, Lineage::new(generation, store), EpochHistory::default(), None)
    }

    fn new(
        queue: QueueId,
        lineage: Lineage,
        epochs: EpochHistory,
        checkpoint: Option<Checkpoint>,
    ) -> PartialLog {
        let mut log = Log::new(queue, lineage);
        log.epochs = epochs;
        PartialLog {
            queue,
            log,
            checkpoint,
            epochs: BTreeMap::new(),
            bookkeeping: BookkeepingRuns::default(),
            version: None,
            last_append: None,
            unplaced: BTreeSet::new(),
            known_end: Offset(0),
            damage: None,
            cause: None,
        }
    }

    /// Notes that the log has a batch of `epoch` at `base`.
    fn add_epoch(&mut self, epoch: Epoch, base: Offset) {
        if self.log.epochs.last().is_none_or(|last| epoch > last) {
            let first = self.epochs.entry(epoch).or_insert(base);
            *first = base.min(*first);
        }
    }

    /// Decides the log's condition, and adds it to `built`. `listed` is the manifest's entry for it.
    fn finish(mut self, listed: Option<ListedLog>, built: &mut BuiltLogs) {
        let queue = self.queue;
        let listed = listed.filter(|listed| !self.supersedes(listed));
        self.merge_epochs();
        if let Some(run) = self.bookkeeping.last() {
            self.log.restore_bookkeeping(run);
        }
        if listed.is_some_and(|listed| listed.is_suspect) {
            let what = "an earlier start found corrupt data that may have belonged to this log";
            self.damage.get_or_insert_with(|| what.to_owned());
        }
        let gap = self.first_gap(listed);
        let lost_layout = self.lost_layout(listed);

        let generation = self.log.lineage.last();
        let version = self.version.unwrap_or(0);
        let mut listing = listed.unwrap_or(ListedLog::new(generation, version, Offset(0)));
        listing.is_suspect = self.damage.is_some();
        built.listing.list_log(queue, listing);
        if self.damage.is_some() || lost_layout.is_some() {
            built.corrupt_segments.append(&mut self.unplaced);
        } else {
            built.listing.list_log(queue, ListedLog::new(generation, version, self.known_end));
            if gap.is_some() {
                built.ends_after_gaps.insert(queue, self.known_end);
            }
        }

        let loss = lost_layout.or(gap).map(|loss| match &self.cause {
            Some(cause) => format!("{loss} ({cause})"),
            None => loss,
        });
        if let Some(what) = self.damage.or(loss) {
            self.log.condition = LogCondition::Corrupt(what);
        }
        built.reports.push(RecoveredLog {
            queue,
            store: self.log.lineage.store(),
            checkpoint: self.checkpoint,
            start: self.log.start,
            end: self.log.end,
            synced_end: listed.map(|listed| listed.end()),
            condition: self.log.condition.clone(),
        });
        built.logs.insert(queue, self.log);
    }

    /// Adds the epochs of the batches to those of the metadata record.
    fn merge_epochs(&mut self) {
        let recorded = self.log.epochs.starts().iter().copied();
        let later = std::mem::take(&mut self.epochs);
        match EpochHistory::new(recorded.chain(later).collect()) {
            Ok(epochs) => self.log.epochs = epochs,
            Err(error) => {
                self.damage.get_or_insert_with(|| error.to_string());
            }
        }
    }

    /// Describes the loss if the log lacks the layout that the manifest lists.
    fn lost_layout(&self, listed: Option<ListedLog>) -> Option<String> {
        let listed = listed?;
        if !self.lacks_layout_of(&listed) {
            return None;
        }
        let what = match self.version {
            Some(_) => "the record of its last truncation or snapshot is missing",
            None => "the journal's manifest lists this log, but its records are missing",
        };
        Some(what.to_owned())
    }

    /// Derives the log's offsets, and describes the first records that a replay would lack.
    fn first_gap(&mut self, listed: Option<ListedLog>) -> Option<String> {
        let gap = self.log.finish_recovery().err();
        let end = self.log.end;
        let listed_end = listed.map_or(Offset(0), |listed| listed.end());
        let known_end = self.known_end.max(listed_end).max(self.log.lineage.truncated_at());
        self.known_end = known_end.max(end);
        if gap.is_none() && end < known_end {
            return Some(format!(
                "records from {end} are missing, but it was synced to {known_end}"
            ));
        }
        gap
    }
}

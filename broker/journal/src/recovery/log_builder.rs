//! Rebuilds the logs from the scanned segments, in three steps. The metadata record with the
//! highest version determines which batches make up a log. Then the batches are added. Finally each
//! log is checked for gaps and corruption.

mod unfold;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bellwether_log::{EpochHistory, RecordKind};
use bellwether_protocol::ids::{Epoch, Offset, QueueId, StoreId};
use bytes::Bytes;
use rustc_hash::FxHashMap;

use super::scan::{Corruption, Scan, ScannedEntry, check_payload};
use crate::format::{EntryKind, SegmentSeq, Stamp};
use crate::index::Location;
use crate::log::Log;
use crate::log_metadata;
use crate::log_metadata::{Lineage, LogLayout, MetadataError};
use crate::metadata_index::{MetadataIndex, MetadataRef};
use crate::read::read;
use crate::recovery::NewerFormat;
use crate::segment::Segment;
use crate::{Checkpoint, LogCondition, RecoveredLog};

pub struct LogBuilder {
    store: StoreId,
    first_segment: SegmentSeq,
    segments: HashMap<SegmentSeq, Arc<Segment>>,
    metadata: Vec<MetadataRef>,
    damage: Vec<(SegmentSeq, Corruption)>,
    highest: u64,
    logs: HashMap<QueueId, PartialLog>,
}

/// A log being rebuilt.
struct PartialLog {
    log: Log,
    checkpoint: Option<Checkpoint>,
    /// First offsets of the epochs that are newer than those in the metadata record.
    epochs: BTreeMap<Epoch, Offset>,
    damage: Option<String>,
}

impl LogBuilder {
    /// `store` is the data directory's store id, in use since segment `begun`.
    pub fn new(store: StoreId, first_segment: SegmentSeq) -> LogBuilder {
        LogBuilder {
            store,
            first_segment,
            segments: HashMap::new(),
            metadata: Vec::new(),
            damage: Vec::new(),
            highest: 0,
            logs: HashMap::new(),
        }
    }

    /// Collects a segment's metadata records and corrupt locations.
    pub fn metadata(&mut self, segment: &Arc<Segment>, scan: &Scan) {
        self.segments.insert(segment.seq, Arc::clone(segment));
        let whole = scan.entries.iter().map(|found| (found.header, found.position, true));
        // The stamps of corrupt entries count as used too. If they were reissued, a corrupt record
        // could outrank its replacement.
        let damaged = scan
            .corruptions
            .iter()
            .filter_map(|one| Some((one.header?, one.position as u32, false)));
        for (header, position, is_whole) in whole.chain(damaged) {
            self.highest = self.highest.max(header.generation.0);
            if header.is_metadata() {
                self.highest = self.highest.max(header.version);
                let register = MetadataRef { header, segment: segment.seq, position };
                // The directory entry alone identifies a tombstone, even if its payload is corrupt
                // (guarantee G8).
                if is_whole || register.is_tombstone() {
                    self.metadata.push(register);
                }
            }
        }
        self.damage.extend(scan.corruptions.iter().map(|damage| (segment.seq, damage.clone())));
    }

    /// Reads the current metadata records of each queue. Call it after all segments have been
    /// collected.
    pub fn resolve_metadata(&mut self) -> Result<(), NewerFormat> {
        self.metadata.sort_by_key(|register| register.header.version);
        let mut queues: HashMap<QueueId, Vec<MetadataRef>> = HashMap::new();
        for register in &self.metadata {
            queues.entry(register.header.queue).or_default().push(*register);
        }
        for (queue, registers) in queues {
            if let Some(building) = self.build(queue, &registers)? {
                self.logs.insert(queue, building);
            }
        }
        Ok(())
    }

    /// Builds a log from its metadata records, which ascend by version. `None` if the log was
    /// dropped.
    fn build(
        &self,
        queue: QueueId,
        registers: &[MetadataRef],
    ) -> Result<Option<PartialLog>, NewerFormat> {
        let Some(top) = registers.last() else { return Ok(None) };
        let mut building = match self.read(top) {
            Ok((LogLayout::Dropped, _)) => return Ok(None),
            Ok((LogLayout::Live { lineage, epochs }, checkpoint)) => {
                PartialLog::new(queue, lineage, epochs, checkpoint)
            }
            Err(MetadataError::Newer(newer)) => return Err(newer),
            Err(MetadataError::Malformed(_)) if top.is_tombstone() => return Ok(None),
            Err(MetadataError::Malformed(what)) => {
                return Ok(Some(self.build_corrupt(queue, registers, what)));
            }
        };
        if building.checkpoint.is_none() {
            let lineage = &building.log.lineage;
            let counts = |register: &&MetadataRef| {
                let header = &register.header;
                header.kind == EntryKind::Checkpoint && header.generation == lineage.root()
            };
            match registers.iter().rev().find(counts).map(|register| self.read(register)) {
                Some(Ok((_, checkpoint))) => building.checkpoint = checkpoint,
                Some(Err(MetadataError::Newer(newer))) => return Err(newer),
                Some(Err(MetadataError::Malformed(what))) => building.damage = Some(what),
                None => {}
            }
        }
        let mark = building.checkpoint.as_ref().map(|kept| (kept.at, kept.high_watermark));
        building.log.checkpointed = mark;
        Ok(Some(building))
    }

    /// Builds a log whose newest metadata record is unreadable. The layout from an older record is
    /// kept as evidence.
    fn build_corrupt(&self, queue: QueueId, registers: &[MetadataRef], what: String) -> PartialLog {
        let older = registers.iter().rev().find_map(|register| match self.read(register) {
            Ok((LogLayout::Live { lineage, epochs }, _)) => {
                Some(PartialLog::new(queue, lineage, epochs, None))
            }
            Ok((LogLayout::Dropped, _)) | Err(_) => None,
        });
        let newest = registers.last().map_or(Stamp(0), |top| top.header.generation);
        let mut building = older.unwrap_or_else(|| PartialLog::unknown(queue, newest, self.store));
        building.damage = Some(what);
        building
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
        for ScannedEntry { header, position } in found {
            if header.is_metadata() {
                continue;
            }
            let Some(building) = self.logs.get_mut(&header.queue) else { continue };
            if !building.log.lineage.includes(header.generation, header.base, header.end()) {
                continue;
            }
            let Some(kind) = RecordKind::from_number(header.record_kind) else {
                // The checksum is valid, so a later version wrote this record, and its effect on
                // the queue is unknown.
                let what = format!("a record of queue {}", header.queue);
                let (found, known) = (header.record_kind.into(), RecordKind::NEWEST.into());
                return Err(NewerFormat { what, found, known });
            };
            let place = Location {
                segment: segment.seq,
                position: *position,
                length: header.length,
                count: header.count,
                has_messages: kind.holds_messages(),
            };
            let copy = header.kind == EntryKind::Copy || header.base < building.log.end;
            // The crash interrupted compaction. Prefer the original, which is intact, to its
            // possibly incomplete copies.
            let original = building.log.find(header.base);
            if copy && original.is_some_and(|original| original.end() >= header.end()) {
                continue;
            }
            if !copy {
                building.log.end = header.end();
            }
            building.log.add_recovered(header.base, segment, place, copy);
            let epoch = Epoch(header.version);
            if building.log.epochs.last().is_none_or(|last| epoch > last) {
                let first = building.epochs.entry(epoch).or_insert(header.base);
                *first = header.base.min(*first);
            }
        }
        Ok(())
    }

    pub fn is_corrupt(&self, segment: SegmentSeq) -> bool {
        self.damage.iter().any(|(damaged, _)| *damaged == segment)
    }

    pub fn next_stamp(&self) -> Stamp {
        Stamp(self.highest + 1)
    }

    /// Returns the metadata index, the logs and a report for each. Call it after all batches have
    /// been added.
    pub fn finish(mut self) -> (MetadataIndex, FxHashMap<QueueId, Log>, Vec<RecoveredLog>) {
        self.attribute_corruption();
        let mut registers = MetadataIndex::default();
        for register in self.metadata {
            registers.insert(register);
        }
        for (segment, damage) in &self.damage {
            if let Some(header) = damage.header.filter(|header| header.is_metadata()) {
                registers.unreadable(header.queue, *segment);
            }
        }
        let mut logs = FxHashMap::default();
        let mut reports = Vec::new();
        for (queue, building) in self.logs {
            let (log, checkpoint) = building.finish();
            let (start, end, condition) = (log.start, log.end, log.condition.clone());
            let store = log.lineage.store();
            reports.push(RecoveredLog { queue, store, checkpoint, start, end, condition });
            logs.insert(queue, log);
        }
        reports.sort_by_key(|report| report.queue);
        (registers, logs, reports)
    }

    /// Marks every log that a corrupt location may have affected.
    fn attribute_corruption(&mut self) {
        let damage = std::mem::take(&mut self.damage);
        self.add_missing_logs(&damage);
        for (segment, Corruption { position, header, what }) in &damage {
            let what = format!("segment {} at {position}: {what}", segment.0);
            let Some(header) = header else {
                // The entry may have been a batch, a truncation or a copied message of any queue.
                // Trusting any log could mean serving one that lacks confirmed messages.
                for building in self.logs.values_mut() {
                    // The exception is a log created or rebuilt since the store id changed, which
                    // has nothing in the older segments.
                    if *segment < self.first_segment
                        && building.log.lineage.root() >= self.first_segment.first_stamp()
                    {
                        continue;
                    }
                    building.damage.get_or_insert_with(|| {
                        format!("{what}; the data may have belonged to this log")
                    });
                }
                continue;
            };
            let Some(building) = self.logs.get_mut(&header.queue) else { continue };
            if building.is_affected_by(header, &self.metadata) {
                building.damage.get_or_insert(what);
            }
        }
        self.damage = damage;
    }

    /// Adds the logs of which only corrupt metadata remains. They must not look as if they had
    /// never existed, because an empty log would take part in elections as if it held everything.
    ///
    /// If the corruption cannot be attributed to a queue, the new store id prevents that instead.
    /// Batches without a metadata record add no log even then: most belong to deleted queues, which
    /// could not be rebuilt from any replica (guarantee G8).
    fn add_missing_logs(&mut self, damage: &[(SegmentSeq, Corruption)]) {
        for header in damage.iter().filter_map(|(_, damage)| damage.header) {
            if !header.is_metadata() || self.logs.contains_key(&header.queue) {
                continue;
            }
            let known = self.metadata.iter().filter(|one| one.header.queue == header.queue);
            let newest = known.map(|one| one.header.version).max();
            if newest.is_none_or(|newest| header.version > newest) {
                self.logs.insert(
                    header.queue,
                    PartialLog::unknown(header.queue, header.generation, self.store),
                );
            }
        }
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
        PartialLog { log, checkpoint, epochs: BTreeMap::new(), damage: None }
    }

    /// Whether a corrupt entry belonged to the current log.
    fn is_affected_by(&self, header: &crate::format::EntryHeader, known: &[MetadataRef]) -> bool {
        if !header.is_metadata() {
            return self.log.lineage.includes(header.generation, header.base, header.end());
        }
        let of_queue = known.iter().filter(|one| one.header.queue == header.queue);
        let newest = |kind: Option<EntryKind>| {
            let of_kind =
                of_queue.clone().filter(|one| kind.is_none_or(|kind| one.header.kind == kind));
            of_kind.map(|one| one.header.version).max().unwrap_or(0)
        };
        // A record older than the newest valid one is obsolete.
        match header.kind {
            EntryKind::Checkpoint => header.version > newest(Some(EntryKind::Checkpoint)),
            EntryKind::Layout | EntryKind::Batch | EntryKind::Copy => header.version > newest(None),
        }
    }

    fn finish(mut self) -> (Log, Option<Checkpoint>) {
        let mut damage = self.damage;
        let starts: BTreeSet<(Epoch, Offset)> = self.epochs.into_iter().collect();
        let known = self.log.epochs.starts().to_vec();
        match EpochHistory::new(known.into_iter().chain(starts).collect()) {
            Ok(epochs) => self.log.epochs = epochs,
            Err(error) => damage = damage.or(Some(error.to_string())),
        }
        let whole = self.log.finish_recovery();
        if let Some(what) = damage.or(whole.err()) {
            self.log.condition = LogCondition::Corrupt(what);
        }
        (self.log, self.checkpoint)
    }
}

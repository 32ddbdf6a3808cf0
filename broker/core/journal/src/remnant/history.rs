//! Decides which of a queue's batches belong to its log when metadata records may be lost.
//!
//! The newest intact record names the log's generations. A later generation counts only if the log
//! appended to it, which shows that a lost record had made it part of the log. Otherwise it is a
//! snapshot that was never installed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bellwether_log::EpochHistory;
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};
use bytes::Bytes;

use super::segment::{Listing, SegmentReader, UNKNOWN_GENERATION};
use crate::disk::Disk;
use crate::format::{EntryHeader, EntryKind, SegmentSeq, Stamp};
use crate::log_metadata::{self, Lineage, LogLayout, MetadataError};
use crate::recovery::scan::ScannedEntry;

/// The end of a range that has no upper bound.
const END: Offset = Offset(u64::MAX);

/// Offsets that are known to belong to an epoch. The epoch may extend further on either side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochSpan {
    pub epoch: Epoch,
    pub offsets: OffsetRange,
}

/// A checkpoint, with what identifies the history that led to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemnantCheckpoint {
    pub at: Offset,
    /// The epoch of the record before `at`.
    pub last_epoch: Epoch,
    pub high_watermark: Offset,
    pub state: Bytes,
}

/// What one segment holds of the queue.
#[derive(Default)]
pub struct Summary {
    pub is_final: bool,
    batches: BTreeMap<(Stamp, Epoch), OffsetRange>,
    /// For each generation, the first offset that was appended and not copied.
    appended: BTreeMap<Stamp, Offset>,
    metadata: Vec<ScannedEntry>,
}

#[derive(Default)]
pub struct History {
    /// The offsets within which each generation's batches count.
    generations: BTreeMap<Stamp, OffsetRange>,
    pub epochs: Vec<EpochSpan>,
    pub checkpoint: Option<RemnantCheckpoint>,
}

impl Summary {
    pub fn of(listing: &Listing) -> Summary {
        let mut summary = Summary { is_final: listing.is_final, ..Summary::default() };
        for entry in &listing.entries {
            let header = &entry.header;
            if header.is_metadata() {
                summary.metadata.push(*entry);
                continue;
            }
            let offsets = OffsetRange::new(header.base, header.end());
            widen(&mut summary.batches, (header.generation, Epoch(header.version)), offsets);
            if header.kind == EntryKind::Batch {
                let first = summary.appended.entry(header.generation).or_insert(header.base);
                *first = header.base.min(*first);
            }
        }
        summary
    }

    /// The offsets that the segment's batches span.
    pub fn extent(&self) -> Option<OffsetRange> {
        self.batches.values().copied().reduce(hull)
    }
}

impl History {
    /// Adds the segments with unreadable metadata records to `damaged`.
    pub fn read(
        disk: &dyn Disk,
        segments: &BTreeMap<SegmentSeq, Summary>,
        damaged: &mut BTreeSet<SegmentSeq>,
    ) -> io::Result<History> {
        let mut history = History::default();
        let mut epochs = history.read_metadata(disk, segments, damaged)?;
        history.add_later_generations(segments, &mut epochs);
        history.generations.insert(UNKNOWN_GENERATION, OffsetRange::new(Offset(0), END));
        history.set_epochs(segments, &epochs);
        Ok(history)
    }

    /// Whether the entry is a batch of the log.
    pub fn includes(&self, header: &EntryHeader) -> bool {
        let holds = |range: &OffsetRange| range.first <= header.base && header.end() <= range.end;
        let span = self.epochs.binary_search_by_key(&Epoch(header.version), |span| span.epoch);
        !header.is_metadata()
            && self.generations.get(&header.generation).is_some_and(holds)
            && span.is_ok_and(|at| holds(&self.epochs[at].offsets))
    }

    /// Takes the newest intact layout and checkpoint, and returns that layout's epochs.
    fn read_metadata(
        &mut self,
        disk: &dyn Disk,
        segments: &BTreeMap<SegmentSeq, Summary>,
        damaged: &mut BTreeSet<SegmentSeq>,
    ) -> io::Result<EpochHistory> {
        let mut records: Vec<(SegmentSeq, ScannedEntry)> = Vec::new();
        for (seq, summary) in segments {
            for entry in &summary.metadata {
                records.push((*seq, *entry));
            }
        }
        records.sort_unstable_by_key(|(_, entry)| Reverse(entry.header.version));
        let mut newest = None;
        for (seq, entry) in records {
            let payload = SegmentReader::open(disk, seq)?.read(&entry)?;
            let decoded = payload.map(|payload| log_metadata::decode(&entry.header, payload));
            let (lineage, epochs, checkpoint) = match decoded {
                Some(Ok((LogLayout::Live { lineage, epochs }, kept))) => (lineage, epochs, kept),
                Some(Ok((LogLayout::Dropped, _))) => continue,
                Some(Err(MetadataError::Newer(newer))) => return Err(io::Error::other(newer)),
                Some(Err(MetadataError::Malformed(_))) | None => {
                    damaged.insert(seq);
                    continue;
                }
            };
            // An empty log may have been created in the place of one that had vanished.
            if newest.is_none() && (checkpoint.is_some() || has_batches(segments, &lineage)) {
                self.set_generations(&lineage);
                newest = Some(epochs.clone());
            }
            if let Some(kept) = checkpoint {
                let last = epochs.starts().iter().rfind(|(_, start)| *start < kept.at);
                let last_epoch = last.map_or(Epoch(0), |(epoch, _)| *epoch);
                self.checkpoint = Some(RemnantCheckpoint {
                    at: kept.at,
                    last_epoch,
                    high_watermark: kept.high_watermark,
                    state: kept.state,
                });
                break;
            }
        }
        Ok(newest.unwrap_or_default())
    }

    fn set_generations(&mut self, lineage: &Lineage) {
        let mut end = END;
        for (generation, first) in lineage.generations().iter().rev() {
            self.generations.insert(*generation, OffsetRange::new(*first, end));
            end = *first;
        }
    }

    /// Repeats the truncations and snapshots whose metadata records are lost.
    fn add_later_generations(
        &mut self,
        segments: &BTreeMap<SegmentSeq, Summary>,
        epochs: &mut EpochHistory,
    ) {
        let known = self.generations.last_key_value().map(|(generation, _)| *generation);
        let mut later = BTreeMap::new();
        for (generation, first) in segments.values().flat_map(|one| &one.appended) {
            if Some(*generation) > known {
                widen(&mut later, *generation, OffsetRange::new(*first, END));
            }
        }
        for (generation, OffsetRange { first, .. }) in later {
            for range in self.generations.values_mut() {
                range.end = range.end.min(first.max(range.first));
            }
            epochs.truncate(first);
            self.generations.insert(generation, OffsetRange::new(Offset(0), END));
        }
        if self.generations.is_empty() {
            // Only copies remain. They are committed records, whichever generation they are of.
            let copied = segments.values().flat_map(|one| one.batches.keys());
            let all = OffsetRange::new(Offset(0), END);
            self.generations.extend(copied.map(|(generation, _)| (*generation, all)));
        }
    }

    fn set_epochs(&mut self, segments: &BTreeMap<SegmentSeq, Summary>, logged: &EpochHistory) {
        let mut spans = BTreeMap::new();
        let starts = logged.starts();
        for (at, (epoch, first)) in starts.iter().enumerate() {
            let end = starts.get(at + 1).map_or(first.plus(1), |(_, next)| *next);
            widen(&mut spans, *epoch, OffsetRange::new(*first, end));
        }
        if let Some(kept) = self.checkpoint.as_ref().filter(|kept| kept.at > Offset(0)) {
            widen(&mut spans, kept.last_epoch, OffsetRange::new(Offset(kept.at.0 - 1), kept.at));
        }
        for ((generation, epoch), offsets) in segments.values().flat_map(|one| &one.batches) {
            let Some(valid) = self.generations.get(generation) else { continue };
            let first = offsets.first.max(valid.first);
            let end = offsets.end.min(valid.end);
            if first < end {
                widen(&mut spans, *epoch, OffsetRange::new(first, end));
            }
        }
        // A later epoch has replaced whatever an earlier one wrote from its start on.
        let mut limit = END;
        for (epoch, OffsetRange { first, end }) in spans.into_iter().rev() {
            if first < limit {
                let offsets = OffsetRange::new(first, end.min(limit));
                self.epochs.push(EpochSpan { epoch, offsets });
                limit = first;
            }
        }
        self.epochs.reverse();
    }
}

fn has_batches(segments: &BTreeMap<SegmentSeq, Summary>, lineage: &Lineage) -> bool {
    let mut found = segments.values().flat_map(|one| one.batches.keys());
    found.any(|(generation, _)| lineage.generations().iter().any(|(own, _)| own == generation))
}

/// Extends the range under `key` so that it includes `range`.
fn widen<K: Ord>(ranges: &mut BTreeMap<K, OffsetRange>, key: K, range: OffsetRange) {
    ranges.entry(key).and_modify(|known| *known = hull(*known, range)).or_insert(range);
}

/// The smallest range that includes both.
fn hull(one: OffsetRange, other: OffsetRange) -> OffsetRange {
    OffsetRange::new(one.first.min(other.first), one.end.max(other.end))
}

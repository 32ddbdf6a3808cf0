//! Listing a span: finds its batches in the entry list of its segment. Blocks.
//!
//! An open segment has that list in memory, and a sealed one in its index file. An index file may be
//! missing or corrupt, which must cost no message (guarantee G1), so the last resort is a scan of
//! the segment.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bellwether_log::RecordKind;
use bellwether_protocol::ids::QueueId;
use parking_lot::Mutex;
use tracing::debug;

use super::{Span, fingerprint};
use crate::disk::{DiskFile, read_skipping_bad_pages};
use crate::format::SegmentSeq;
use crate::index::{IndexEntry, Location};
use crate::read::{ReadError, read_error};
use crate::recovery::index_file;
use crate::recovery::scan::{self, ScanHints, ScannedEntry};
use crate::segment::Segment;

/// The limits of the cache, which spares a reader one listing per read: 4 MiB.
const CACHED_BATCHES_MAX: usize = 128 * 1024;
const CACHED_SPANS_MAX: usize = 256;

/// The recent listings of one journal.
#[derive(Debug, Default)]
pub struct ListingCache {
    /// Least recently used first.
    spans: Mutex<VecDeque<(Span, Arc<[IndexEntry]>)>>,
    /// The entries of the last scanned segment. The lock allows one scan at a time, because a scan
    /// holds a whole segment in memory.
    scanned: Mutex<Option<(SegmentSeq, Arc<[ScannedEntry]>)>>,
}

impl ListingCache {
    /// Frees the result of the last scan, unless another scan is running.
    pub fn forget_scan(&self) {
        if let Some(mut scanned) = self.scanned.try_lock() {
            *scanned = None;
        }
    }

    fn get(&self, span: &Span) -> Option<Arc<[IndexEntry]>> {
        let mut spans = self.spans.lock();
        let at = spans.iter().rposition(|(known, _)| known == span)?;
        let (span, batches) = spans.remove(at)?;
        spans.push_back((span, Arc::clone(&batches)));
        Some(batches)
    }

    fn put(&self, span: Span, batches: Arc<[IndexEntry]>) {
        let mut spans = self.spans.lock();
        spans.push_back((span, batches));
        let mut total: usize = spans.iter().map(|(_, batches)| batches.len()).sum();
        while total > CACHED_BATCHES_MAX || spans.len() > CACHED_SPANS_MAX {
            total -= spans.pop_front().map_or(0, |(_, batches)| batches.len());
        }
    }
}

impl Span {
    /// Like [`Span::list`], through the journal's cache.
    pub fn list_cached(
        &self,
        segment: &Segment,
        queue: QueueId,
    ) -> Result<Arc<[IndexEntry]>, ReadError> {
        if let Some(batches) = segment.listings().get(self) {
            return Ok(batches);
        }
        let batches: Arc<[IndexEntry]> = self.list(segment, queue)?.into();
        segment.listings().put(*self, Arc::clone(&batches));
        Ok(batches)
    }

    /// The span's batches, ascending.
    pub fn list(&self, segment: &Segment, queue: QueueId) -> Result<Vec<IndexEntry>, ReadError> {
        if self.batches == 1 {
            return Ok(vec![self.outline()]);
        }
        if let Some(entries) = segment.open_entries().as_deref() {
            return self.list_among(queue, entries);
        }
        let mut batches = Vec::with_capacity(self.batches.into());
        let read = segment.with_index_file(|file| {
            let positions = self.position..self.end_position;
            index_file::read_part(file, positions, |one| batches.extend(self.member(queue, one)))
        });
        if read.is_ok()
            && batches.iter().map(fingerprint).fold(0, u64::wrapping_add) == self.fingerprint
        {
            batches.sort_by_key(|batch| batch.base);
            return Ok(batches);
        }
        debug!(segment = segment.seq.0, ?read, "reading a segment's whole entry list for one span");
        let entries = all_entries(segment).map_err(|error| read_error(segment, 0, error))?;
        self.list_among(queue, &entries)
    }

    /// The span's batches among verified entries of its segment, which ascend by position.
    pub fn list_among(
        &self,
        queue: QueueId,
        entries: &[ScannedEntry],
    ) -> Result<Vec<IndexEntry>, ReadError> {
        let from = entries.partition_point(|one| one.position < self.position);
        let end = entries.partition_point(|one| one.position < self.end_position);
        let mut batches: Vec<IndexEntry> =
            entries[from..end].iter().filter_map(|one| self.member(queue, one)).collect();
        // An abandoned compaction leaves further copies of the same records, or of their ends.
        batches.sort_by_key(|batch| (batch.base, Reverse(batch.end())));
        batches.dedup_by(|later, earlier| later.end() <= earlier.end());
        let messages = batches.iter().filter(|batch| batch.location.has_messages).count();
        if batches.len() < self.batches.into() || messages < self.message_batches.into() {
            let what = format!("only {} of {} batches are listed", batches.len(), self.batches);
            let segment = self.segment.0;
            let position = self.position.into();
            return Err(ReadError::Damaged { segment, position, what });
        }
        Ok(batches)
    }

    fn member(&self, queue: QueueId, entry: &ScannedEntry) -> Option<IndexEntry> {
        let ScannedEntry { header, position } = entry;
        // Truncated batches have the same offsets, but another generation (guarantee G4).
        let belongs = header.queue == queue
            && header.generation == self.generation
            && !header.is_metadata()
            && self.base <= header.base
            && header.end() <= self.end();
        if !belongs {
            return None;
        }
        let kind = RecordKind::from_number(header.record_kind)?;
        let location = Location {
            segment: self.segment,
            position: *position,
            length: header.length,
            count: header.count,
            has_messages: kind.holds_messages(),
        };
        Some(IndexEntry { base: header.base, location })
    }
}

/// The verified entry list of a sealed segment, ascending by position.
pub fn all_entries(segment: &Segment) -> io::Result<Arc<[ScannedEntry]>> {
    let mut scanned = segment.listings().scanned.lock();
    if let Some((_, entries)) = scanned.as_ref().filter(|(seq, _)| *seq == segment.seq) {
        return Ok(Arc::clone(entries));
    }
    let Some(nonce) = segment.nonce() else {
        return Ok(Arc::default());
    };
    let length = segment.file.length()?;
    match segment.with_index_file(|file| Ok(index_file::read(file, &nonce, length))) {
        Ok(Some(entries)) => return Ok(entries.into()),
        read => debug!(segment = segment.seq.0, ?read, "no valid index file; scanning the segment"),
    }
    *scanned = None;
    let mut bytes = vec![0; length as usize];
    let read = |into: &mut [u8], position| segment.file.read_at(into, position);
    let unreadable = read_skipping_bad_pages(&mut bytes, 0, read)?;
    let mut scan = scan::scan(&bytes.into(), &nonce, &ScanHints { synced: length, unreadable });
    // List corrupt batches too. Reading one reports it, and the others stay readable.
    for corruption in &scan.corruptions {
        if let Some(header) = corruption.header {
            scan.entries.push(ScannedEntry { header, position: corruption.position as u32 });
        }
    }
    scan.entries.sort_by_key(|one| one.position);
    let entries: Arc<[ScannedEntry]> = scan.entries.into();
    *scanned = Some((segment.seq, Arc::clone(&entries)));
    Ok(entries)
}

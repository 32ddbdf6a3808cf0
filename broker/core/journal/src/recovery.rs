//! Crash recovery: finds the segments, rebuilds the logs from them, and decides which logs can be
//! trusted.
//!
//! - Every restart begins a new segment, so nothing is appended after a torn group. On a full disk
//!   the torn group is erased instead, and the segment continues.
//! - Only the newest segment and the newest cold segment can end in a torn group.
//! - A log that ends below its last truncation is corrupt, because a segment must be missing.
//! - A log of which only a bad metadata record remains is corrupt, not absent. A deleted log stays
//!   deleted.
//! - The manifest reveals lost segments, ends and logs, and which logs a corrupt location has hit.
//! - If a group's contents are unknown and the manifest does not cover it, the directory takes a new
//!   store id, so that no leader relies on its earlier reports. Later logs take generations from
//!   `SegmentSeq::first_stamp`, so later restarts do not blame them for the old corruption.
//! - Scans bypass the page cache, which after a failed sync holds data that the disk lacks.

mod expected;
pub mod index_file;
mod log_builder;
mod reopen;
pub mod scan;

pub use log_builder::BuiltLogs;
pub use reopen::ReopenedSegment;

use std::collections::{BTreeSet, HashMap};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bellwether_protocol::ids::StoreId;
use bytes::Bytes;
use tracing::{error, info, warn};

use self::expected::ExpectedSegments;
use self::scan::{Corruption, Scan, ScanHints, ScannedEntry};
use crate::LogCondition;
use crate::bit_flip::correct_bit_flip;
use crate::data_dir::mark_if_failed;
use crate::disk::{Disk, DiskFile, read_skipping_bad_pages};
use crate::format::{BLOCK, COLD_FORMAT, Nonce, SegmentHeader, SegmentSeq, Stamp, frame_group};
use crate::manifest::{SENTINEL_NAME, StoredManifest};
use crate::segment::{Segment, SegmentCaches, index_file_name, number_in, segment_name};
use log_builder::LogBuilder;

/// The result of recovery.
pub struct Recovered {
    pub segments: Vec<SealedSegment>,
    /// The one of `segments` that was left open because the disk is full.
    pub reopened: Option<ReopenedSegment>,
    /// Names of spare files that may become segments.
    pub spares: Vec<String>,
    pub built: BuiltLogs,
    /// The state of the manifest's files.
    pub stored_manifest: StoredManifest,
    /// Higher than every stamp on the disk.
    pub next_stamp: Stamp,
    /// Higher than every segment's number.
    pub next_seq: SegmentSeq,
    /// The store ids in the segment headers.
    pub stores: BTreeSet<StoreId>,
    /// Data synced under the current store id is corrupt, and its queue cannot be identified. The
    /// logs that it may have hit are marked corrupt, but other logs may have been lost entirely.
    pub unattributed_corruption: bool,
    /// Corrupt locations found in synced data, whether or not a log needs them.
    pub damage_found: u64,
}

/// A segment that is no longer written to.
#[derive(Debug)]
pub struct SealedSegment {
    pub segment: Arc<Segment>,
    pub length: u64,
    /// The segment is corrupt. It is kept as evidence while any log is corrupt.
    pub corrupt: bool,
}

/// Data written by a later version: what it is, its format, and the newest format that this build
/// knows. This is not corruption, so it is only reported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{what} was written in format {found}; this version of Bellwether knows formats up to {known}. \
     Start the later version again, or move the data directory away and start with an empty one, \
     which is refilled from the other replicas"
)]
pub struct NewerFormat {
    pub what: String,
    pub found: u32,
    pub known: u32,
}

/// Why recovery failed.
#[derive(Debug)]
pub enum RecoveryError {
    Io {
        what: String,
        error: io::Error,
    },
    /// Something was written by a later version.
    Newer(NewerFormat),
    /// A segment belongs to another store.
    Foreign {
        name: String,
        of: StoreId,
    },
}

/// Adds the name of the failed operation to an I/O error.
fn with_context<T>(
    what: impl FnOnce() -> String,
    result: io::Result<T>,
) -> Result<T, RecoveryError> {
    result.map_err(|error| RecoveryError::Io { what: what(), error })
}

/// How a start treats the segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMode {
    Normal,
    /// The newest segment keeps its unused blocks, and is continued.
    DiskFull,
    /// Every segment is verified, and none is continued.
    AfterFailedSync,
}

/// A segment being recovered.
struct OpenedSegment {
    segment: Arc<Segment>,
    length: u64,
    /// Its header was restored, from its checksum or from the manifest.
    header_repaired: bool,
    /// Its file continues after `length`, with zeros.
    is_reopened: bool,
}

impl OpenedSegment {
    /// `None` if the header is unreadable, which makes the whole segment unreadable.
    fn header(&self) -> Option<SegmentHeader> {
        self.segment.header
    }

    fn nonce(&self) -> Option<Nonce> {
        self.segment.nonce()
    }
}

/// Recovers the data directory. Truncates any torn write from the newest segment and syncs the
/// rest, so that everything reported afterwards is durable.
///
/// `stores` lists the store ids that segments may carry. The first is the current id, in use since
/// `first_segment`.
pub fn recover(
    disk: &dyn Disk,
    caches: &Arc<SegmentCaches>,
    stores: &[StoreId],
    first_segment: SegmentSeq,
    mode: StartMode,
) -> Result<Recovered, RecoveryError> {
    let store = *stores.first().expect("the data directory has a store id");
    let stored_manifest = StoredManifest::load(disk, stores);
    let mut stored_manifest = with_context(|| "reading the manifest".to_owned(), stored_manifest)?;
    let mut expected = ExpectedSegments::new(&mut stored_manifest);
    let (opened, spares) = open_files(disk, caches, stores, &expected)?;
    let stores = opened.iter().filter_map(|one| Some(one.header()?.store)).collect();
    let after_last = SegmentSeq(opened.last().map_or(0, |last| last.segment.seq.0 + 1));
    let next_seq = after_last.max(first_segment).max(expected.next_segment());
    let repaired_headers = opened.iter().filter(|one| one.header_repaired).count();

    // Read the metadata records of all segments first, because they determine which batches are
    // valid.
    let mut builder = LogBuilder::new(store, first_segment);
    let ReadSegments { used, mut kept, reopened } =
        read_segments(disk, opened, mode, &mut expected, &mut builder)?;
    let (manifest, lost_segments) = expected.finish();
    if let Some(manifest) = manifest {
        builder.expect(manifest, lost_segments > 0);
    }
    builder.resolve_metadata().map_err(RecoveryError::Newer)?;
    for one in &used {
        add_batches(disk, one, kept.remove(&one.segment.seq), &mut builder)?;
    }

    let unattributed_corruption =
        has_unattributed_corruption(&builder, &used, store, first_segment);
    report_corruption(builder.damage());
    let damage_found = (builder.damage().len() + repaired_headers) as u64
        + lost_segments
        + u64::from(stored_manifest.damage.is_some());
    let next_stamp = builder.next_stamp();
    let built = builder.finish();
    for report in &built.reports {
        if let LogCondition::Corrupt(what) = &report.condition {
            warn!(queue = %report.queue, what, "log found corrupt");
        }
    }
    info!(logs = built.reports.len(), "journal recovered");
    let segments = used.into_iter().map(|one| SealedSegment {
        corrupt: built.corrupt_segments.contains(&one.segment.seq),
        segment: one.segment,
        length: one.length,
    });
    Ok(Recovered {
        segments: segments.collect(),
        reopened,
        spares,
        built,
        stored_manifest,
        next_stamp,
        next_seq,
        stores,
        unattributed_corruption,
        damage_found,
    })
}

/// Whether data that was synced under `store` is corrupt, and neither a directory nor the manifest
/// shows which logs it belonged to.
fn has_unattributed_corruption(
    builder: &LogBuilder,
    segments: &[OpenedSegment],
    store: StoreId,
    first_segment: SegmentSeq,
) -> bool {
    // No leader relies on data that was written under a former store id.
    let is_of_current_store = |seq: SegmentSeq| {
        let segment = segments.iter().find(|one| one.segment.seq == seq);
        let header = segment.and_then(OpenedSegment::header);
        seq >= first_segment && header.is_none_or(|header| header.store == store)
    };
    builder.damage().iter().any(|(seq, damage)| {
        damage.header.is_none() && !builder.is_covered(*seq, damage) && is_of_current_store(*seq)
    })
}

/// The segments that remain after the first pass, the cold ones last.
#[derive(Default)]
struct ReadSegments {
    used: Vec<OpenedSegment>,
    /// The entries of those that have no index file.
    kept: HashMap<SegmentSeq, Vec<ScannedEntry>>,
    reopened: Option<ReopenedSegment>,
}

/// Lists each segment's entries, seals the newest segments and removes the empty ones.
fn read_segments(
    disk: &dyn Disk,
    mut opened: Vec<OpenedSegment>,
    mode: StartMode,
    expected: &mut ExpectedSegments,
    builder: &mut LogBuilder,
) -> Result<ReadSegments, RecoveryError> {
    // A cold segment may hold copies from segments with higher numbers, and originals come first.
    opened.sort_by_key(|one| one.segment.is_cold());
    let newest_regular = opened.iter().rfind(|one| !one.segment.is_cold());
    let newest_regular = newest_regular.map(|one| one.segment.seq);
    let newest_cold = opened.iter().rfind(|one| one.segment.is_cold());
    let newest_cold = newest_cold.map(|one| one.segment.seq);
    let mut read = ReadSegments::default();
    for mut one in opened {
        let seq = one.segment.seq;
        let synced = expected.synced(&one);
        let is_newest = Some(seq) == newest_regular || Some(seq) == newest_cold;
        let (scan, is_indexed) = read_segment(disk, &mut one, is_newest, synced, mode)?;
        builder.metadata(&one.segment, &scan);
        expected.add(&one, &scan);
        let is_valid = scan.corruptions.is_empty();
        if one.is_reopened {
            read.reopened = Some(ReopenedSegment { seq, entries: scan.entries.clone() });
            read.kept.insert(seq, scan.entries);
        } else if is_valid && scan.entries.is_empty() && synced <= BLOCK {
            remove_empty(disk, seq)?;
            continue;
        } else if !is_indexed {
            // A corrupt segment gets no index file, so that the next start scans it again.
            let has_index_file = is_valid && write_index_file(disk, &one, &scan.entries);
            if !has_index_file {
                read.kept.insert(seq, scan.entries);
            }
        }
        read.used.push(one);
    }
    with_context(|| "syncing the directory".to_owned(), mark_if_failed(disk, disk.sync_dir()))?;
    Ok(read)
}

/// Adds a segment's batches to their logs. Its entries are `kept`, or else in its index file.
fn add_batches(
    disk: &dyn Disk,
    one: &OpenedSegment,
    kept: Option<Vec<ScannedEntry>>,
    builder: &mut LogBuilder,
) -> Result<(), RecoveryError> {
    let found = match kept.or_else(|| read_index_file(disk, one)) {
        Some(found) => found,
        // The index file existed a moment ago, and has been removed since.
        None => scan_segment(one, one.length)?.entries,
    };
    let name = segment_name(one.segment.seq);
    with_context(|| format!("indexing {name}"), builder.unfold_around(&found))?;
    builder.add_batches(&one.segment, &found).map_err(RecoveryError::Newer)?;
    builder.fold();
    Ok(())
}

/// Logs the corruption of each segment. Corrupt data that no log needs is compacted before the
/// scrubber reaches it, so nothing else would report the bad disk.
fn report_corruption(damage: &[(SegmentSeq, Corruption)]) {
    for places in damage.chunk_by(|one, next| one.0 == next.0) {
        let (seq, Corruption { position, what, .. }) = &places[0];
        error!(
            segment = seq.0,
            position,
            places = places.len(),
            "synced data on this broker's disk is damaged: {what}. Data that is still needed is \
             fetched from other replicas; check the disk"
        );
    }
}

/// Removes a segment that was never written to. Every restart leaves one.
fn remove_empty(disk: &dyn Disk, seq: SegmentSeq) -> Result<(), RecoveryError> {
    let name = segment_name(seq);
    with_context(|| format!("removing {name}"), disk.remove(&name))
}

fn open_files(
    disk: &dyn Disk,
    caches: &Arc<SegmentCaches>,
    stores: &[StoreId],
    expected: &ExpectedSegments,
) -> Result<(Vec<OpenedSegment>, Vec<String>), RecoveryError> {
    let names = with_context(|| "listing the directory".to_owned(), disk.list_files())?;
    let mut numbers: Vec<u32> =
        names.iter().filter_map(|name| number_in(name, "segment")).collect();
    numbers.sort_unstable();
    let orphan = |name: &&String| {
        number_in(name, "index").is_some_and(|number| numbers.binary_search(&number).is_err())
    };
    for name in names.iter().filter(orphan).filter(|name| *name != SENTINEL_NAME) {
        with_context(|| format!("removing {name}"), disk.remove(name))?;
    }
    let mut opened = Vec::new();
    for number in numbers {
        let seq = SegmentSeq(number);
        opened.push(open_segment(disk, caches, stores, seq, expected.header(seq))?);
    }
    let spares = names.into_iter().filter(|name| number_in(name, "spare").is_some()).collect();
    Ok((opened, spares))
}

/// Opens a segment. `listed` is its header according to the manifest.
fn open_segment(
    disk: &dyn Disk,
    caches: &Arc<SegmentCaches>,
    stores: &[StoreId],
    seq: SegmentSeq,
    listed: Option<SegmentHeader>,
) -> Result<OpenedSegment, RecoveryError> {
    let name = segment_name(seq);
    let file = with_context(|| format!("opening {name}"), disk.open(&name))?;
    let length = with_context(|| format!("length of {name}"), file.length())?;
    let mut block = vec![0; BLOCK.min(length) as usize];
    let read =
        read_skipping_bad_pages(&mut block, 0, |into, position| file.read_at(into, position));
    with_context(|| format!("reading {name}"), read)?;
    let checked = |block: &[u8]| SegmentHeader::decode(block).filter(|header| header.seq == seq);
    let intact = checked(&block);
    let header = intact.or_else(|| {
        let header = correct_bit_flip(&block, checked)?;
        error!(
            segment = seq.0,
            "synced data on this broker's disk is damaged: a bit flipped in a segment header. The \
             checksum identified the bit and nothing is lost; check the disk"
        );
        Some(header)
    });
    let header = header.or_else(|| {
        let header = listed?;
        error!(
            segment = seq.0,
            "synced data on this broker's disk is damaged: a segment header is unreadable, and is \
             taken from the journal's manifest; check the disk"
        );
        Some(header)
    });
    match header {
        Some(header) if header.format > COLD_FORMAT => {
            let (found, known) = (header.format, COLD_FORMAT);
            return Err(RecoveryError::Newer(NewerFormat { what: name, found, known }));
        }
        Some(header) if !stores.contains(&header.store) => {
            return Err(RecoveryError::Foreign { name, of: header.store });
        }
        Some(_) | None => {}
    }
    let header_repaired = intact.is_none() && header.is_some();
    Ok(OpenedSegment {
        segment: Segment::new(seq, None, header, caches),
        length,
        header_repaired,
        is_reopened: false,
    })
}

/// Lists a segment's entries from its index file. Scans the segment instead if it is the newest or
/// has no valid index file. The flag is `true` if the index file was used. The manifest has the
/// segment as `synced` up to that position.
fn read_segment(
    disk: &dyn Disk,
    one: &mut OpenedSegment,
    newest: bool,
    synced: u64,
    mode: StartMode,
) -> Result<(Scan, bool), RecoveryError> {
    // The newest cold segment is sealed if it has an index file, because it need have no successor.
    if (!newest || one.segment.is_cold())
        && mode != StartMode::AfterFailedSync
        && one.length >= synced
        && let Some(entries) = read_index_file(disk, one)
    {
        return Ok((Scan { entries, corruptions: Vec::new(), end: one.length }, true));
    }
    // A segment is fully synced before the next one is started.
    let mut scan = scan_segment(one, if newest { synced } else { one.length })?;
    if one.length < synced {
        let position = one.length;
        let what = format!("the file ends at {position}, but it was synced up to {synced}");
        scan.corruptions.insert(0, Corruption { position, end: synced, header: None, what });
    }
    if newest && let Some(nonce) = one.nonce() {
        finish_newest(disk, one, nonce, &scan, synced, mode)?;
    }
    Ok((scan, false))
}

/// Removes any torn write from a newest segment. The segment is sealed, or reopened on a full disk.
fn finish_newest(
    disk: &dyn Disk,
    one: &mut OpenedSegment,
    nonce: Nonce,
    scan: &Scan,
    synced: u64,
    mode: StartMode,
) -> Result<(), RecoveryError> {
    let name = segment_name(one.segment.seq);
    match mode {
        StartMode::DiskFull if scan.corruptions.is_empty() => {
            return with_context(
                || format!("reopening {name}"),
                reopen(disk, one, nonce, scan.end),
            );
        }
        StartMode::AfterFailedSync if scan.corruptions.is_empty() => {
            let rewritten = rewrite(&one.segment.file, synced.max(BLOCK)..scan.end);
            with_context(|| format!("rewriting {name}"), rewritten)?;
        }
        StartMode::Normal | StartMode::DiskFull | StartMode::AfterFailedSync => {}
    }
    // A file that was cut short may end within a block.
    seal(disk, one, nonce, scan.end.next_multiple_of(BLOCK))
}

/// Writes bytes again as they are. Where the page cache cannot be bypassed, it may hold the data of a
/// failed sync as if that were on the disk, and only a new write makes the next sync cover it.
fn rewrite(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    if range.is_empty() {
        return Ok(());
    }
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_at(&mut bytes, range.start)?;
    file.write_at(&[IoSlice::new(&bytes)], range.start)
}

/// Like `seal`, but needs no free block. Only a cold segment releases its unused blocks.
fn reopen(disk: &dyn Disk, one: &mut OpenedSegment, nonce: Nonce, end: u64) -> io::Result<()> {
    let file = &one.segment.file;
    one.length = reopen::erase_tail(disk, file, nonce, end)?;
    if one.segment.is_cold() {
        file.truncate(one.length)?;
        return mark_if_failed(disk, file.sync());
    }
    one.is_reopened = true;
    Ok(())
}

fn read_index_file(disk: &dyn Disk, one: &OpenedSegment) -> Option<Vec<ScannedEntry>> {
    let file = disk.open(&index_file_name(one.segment.seq)).ok()?;
    let found = index_file::read(&file, &one.nonce()?, one.length);
    if found.is_none() {
        warn!(
            segment = one.segment.seq.0,
            "a segment's index file is invalid, as can happen after a power loss; scanning the segment instead"
        );
    }
    found
}

/// Writes the segment's index file. Returns whether that succeeded.
fn write_index_file(disk: &dyn Disk, one: &OpenedSegment, found: &[ScannedEntry]) -> bool {
    let Some(nonce) = one.nonce() else { return false };
    match index_file::write(disk, one.segment.seq, &nonce, one.length, found) {
        Ok(()) => true,
        Err(error) => {
            warn!(segment = one.segment.seq.0, %error, "index file not written");
            false
        }
    }
}

fn scan_segment(one: &OpenedSegment, synced: u64) -> Result<Scan, RecoveryError> {
    let Some(nonce) = one.nonce() else {
        let what = "the segment header is unreadable".to_owned();
        let corruptions = vec![Corruption { position: 0, end: one.length, header: None, what }];
        return Ok(Scan { entries: Vec::new(), corruptions, end: one.length });
    };
    let read = read_file(&one.segment.file);
    let (bytes, unreadable) =
        with_context(|| format!("reading {}", segment_name(one.segment.seq)), read)?;
    Ok(scan::scan(&bytes, &nonce, &ScanHints { synced, unreadable }))
}

/// Reads a whole file from the disk itself. Returns its bytes and its unreadable ranges.
fn read_file(file: &dyn DiskFile) -> io::Result<(Bytes, Vec<Range<u64>>)> {
    let mut bytes = vec![0; file.length()? as usize];
    let lost = read_skipping_bad_pages(&mut bytes, 0, |into, at| file.read_uncached(into, at))?;
    Ok((bytes.into(), lost))
}

/// Truncates the newest segment after its last complete group, syncs it and appends a sync marker.
/// A torn group can then never reappear, and later corruption is never mistaken for a torn write.
fn seal(
    disk: &dyn Disk,
    one: &mut OpenedSegment,
    nonce: Nonce,
    end: u64,
) -> Result<(), RecoveryError> {
    let name = segment_name(one.segment.seq);
    let file = &one.segment.file;
    with_context(|| format!("truncating {name}"), file.truncate(end))?;
    with_context(|| format!("syncing {name}"), mark_if_failed(disk, file.sync()))?;
    let (head, tail) = frame_group(nonce, end, end, &[], 0);
    let mark = [IoSlice::new(&head), IoSlice::new(&tail)];
    with_context(|| format!("sealing {name}"), file.write_at(&mark, end))?;
    with_context(|| format!("syncing {name}"), mark_if_failed(disk, file.sync()))?;
    one.length = end + BLOCK;
    Ok(())
}

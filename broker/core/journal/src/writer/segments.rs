//! Segment file management: writes to the active segment, rolls and seals it, frees and recycles
//! sealed segments, and preallocates spares.
//!
//! - A roll marks, trims and syncs the old segment. It then writes and syncs the new header under
//!   the spare name, renames the file, and syncs the directory.
//! - A sync marker is written, without its own sync, before durability is reported. The next group
//!   overwrites it.
//! - In a new file, a small group is followed by zeros, so that later syncs need not wait for the
//!   file system's own journal. Recycled files need no zero fill.

mod cold;
mod entry_lists;
mod invariants;
mod preparer;
mod reserve;

pub use preparer::{Preparer, release_surplus};

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::StoreId;
use tracing::{debug, error, info, warn};

use super::group_commit::{Group, ZEROS_MAX};
use crate::DiskLevel;
use crate::data_dir::mark_sync_failed;
use crate::disk::{Disk, DiskFile, is_media_error, is_out_of_space, is_starved};
use crate::format::{BLOCK, FORMAT, Nonce, SegmentHeader, SegmentSeq, frame_group};
use crate::manifest::Changes;
use crate::metadata_index::MetadataIndex;
use crate::metrics::JournalMetrics;
use crate::recovery::index_file;
use crate::recovery::scan::ScannedEntry;
use crate::recovery::{ReopenedSegment, SealedSegment};
use crate::scrub::ScrubTarget;
use crate::segment::{
    Segment, SegmentCaches, index_file_name, number_in, segment_name, spare_name,
};

/// Target number of spare files: the next segment plus one in reserve, so that settles, checkpoints
/// and deletes still have space after publishes have filled the disk.
const SPARES: usize = 2;

/// Maximum spare files kept when segments are freed. Previously written files sync faster than new
/// ones.
const SPARES_MAX: usize = 4;

/// Minimum interval between log messages about missing file descriptors.
const STARVED_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Largest group that triggers a zero fill, in bytes. For a larger group the write outweighs the
/// file system's metadata update, and writing each block twice would cost more than it saves.
const SMALL_GROUP_BYTES: u64 = 64 * 1024;

/// The first zero fill after a large group, in bytes. Each further one doubles. It starts small
/// because, when small and large groups alternate, the zeros are overwritten at once.
const ZEROS_MIN: u64 = 16 * 1024;

/// Upper bound in bytes on the overhead of a segment that holds one group with one entry.
const OVERHEAD: u64 = 4 * BLOCK;

/// Largest payload of one entry.
pub fn entry_bytes_max(segment_bytes: u64) -> u64 {
    segment_bytes - OVERHEAD
}

pub struct Segments {
    disk: Arc<dyn Disk>,
    caches: Arc<SegmentCaches>,
    store: StoreId,
    segment_bytes: u64,
    pub disk_low_bytes: u64,
    active: ActiveSegment,
    /// Only for an assertion.
    pub has_unsynced_group: bool,
    /// The cold segment that receives copies, if one is open.
    cold: Option<ActiveSegment>,
    pub sealed: BTreeMap<SegmentSeq, SealedSegment>,
    spares: VecDeque<Spare>,
    next_spare: u32,
    next_seq: SegmentSeq,
    pub free_bytes: u64,
    /// There is no spare file and none can be created or opened, so queued entries must wait.
    pub stalled: bool,
    /// A segment was sealed or freed since the last maintenance.
    pub changed: bool,
    /// The sealed segments that the manifest does not know as complete yet.
    newly_sealed: Vec<SegmentSeq>,
    sync_failed: bool,
    /// The next segment or a spare file is waiting for a file descriptor.
    starved: bool,
    /// When the lack of file descriptors was last logged.
    starved_logged_at: Option<Instant>,
}

/// A segment that is being written to.
struct ActiveSegment {
    segment: Arc<Segment>,
    nonce: Nonce,
    /// The length of the file, which is less than a whole segment only if the disk was full.
    capacity: u64,
    /// Position of the next group. Everything before it is synced, except a group in progress.
    position: u64,
    /// Everything before this position has been written since the file was created, if only with
    /// zeros.
    written: u64,
    /// Size of the last zero fill. 0 after a large group.
    zero_fill_bytes: u64,
    /// Whether a sync marker is written at `position`.
    marked: bool,
    /// The position that the manifest was last given. 0 if it does not know the segment.
    listed: u64,
}

impl ActiveSegment {
    fn write(&mut self, group: &Group, zeros: u64) -> io::Result<(Vec<u32>, u64)> {
        let ActiveSegment { segment, nonce, position, written, marked, .. } = self;
        *marked = false;
        let positions = group.write(&segment.file, *nonce, *position, zeros)?;
        let end = *position + group.length();
        *written = (end + zeros).max(*written);
        let lines = group.headers.iter().zip(&positions);
        segment.add_entries(
            lines.map(|(header, position)| ScannedEntry { header: *header, position: *position }),
        );
        let length = end - *position;
        *position = end;
        Ok((positions, length))
    }

    fn write_sync_marker(&mut self) -> io::Result<()> {
        if self.marked {
            return Ok(());
        }
        self.marked = true;
        let ActiveSegment { segment, nonce, position, .. } = self;
        let (head, tail) = frame_group(*nonce, *position, *position, &[], 0);
        segment.file.write_at(&[IoSlice::new(&head), IoSlice::new(&tail)], *position)
    }

    /// Truncates the file after the sync marker, so that a later reader knows all of it was synced.
    /// Sync the file next.
    fn trim(&mut self) -> io::Result<()> {
        self.write_sync_marker()?;
        self.segment.file.truncate(self.position + BLOCK)
    }
}

/// A preallocated file for a future segment.
struct Spare {
    name: String,
    length: u64,
    /// Everything before this position has been written at least once.
    written: u64,
}

/// The files that recovery found.
pub struct RecoveredSegments {
    pub caches: Arc<SegmentCaches>,
    pub sealed: Vec<SealedSegment>,
    pub reopened: Option<ReopenedSegment>,
    pub spares: Vec<String>,
    pub next_seq: SegmentSeq,
}

impl Segments {
    /// Starts a new segment after the existing ones, or continues the one that recovery has reopened.
    pub fn start(
        disk: Arc<dyn Disk>,
        store: StoreId,
        segment_bytes: u64,
        disk_low_bytes: u64,
        mut start: RecoveredSegments,
    ) -> io::Result<Segments> {
        let numbers = start.spares.iter().filter_map(|name| number_in(name, "spare"));
        let next_spare = numbers.max().map_or(0, |last| last.wrapping_add(1));
        let mut spares = VecDeque::new();
        for name in std::mem::take(&mut start.spares) {
            let length = disk.open(&name)?.length()?;
            if Spare::is_usable(length, segment_bytes) {
                spares.push_back(Spare { name, length, written: 0 });
            } else {
                // Left by an interrupted allocation, or created with a different segment size.
                disk.remove(&name)?;
            }
        }
        let mut made = next_spare;
        let active = match reserve::resume(&*disk, store, &mut start)? {
            Some(resumed) => resumed,
            None => {
                let make = || reserve::make_first_spare(&*disk, &mut made, segment_bytes);
                let spare = spares.pop_front().map_or_else(make, Ok)?;
                activate_first(&*disk, &start.caches, store, start.next_seq, &spare)?
            }
        };
        let next_seq = start.next_seq.max(SegmentSeq(active.segment.seq.0 + 1));
        let free_bytes = disk.free_bytes()?;
        Ok(Segments {
            disk,
            caches: start.caches,
            store,
            segment_bytes,
            disk_low_bytes,
            active,
            cold: None,
            newly_sealed: start.sealed.iter().map(|one| one.segment.seq).collect(),
            sealed: start.sealed.into_iter().map(|one| (one.segment.seq, one)).collect(),
            spares,
            next_spare: made,
            next_seq,
            free_bytes,
            stalled: false,
            changed: true,
            sync_failed: false,
            has_unsynced_group: false,
            starved: false,
            starved_logged_at: None,
        })
    }

    pub fn active(&self) -> Arc<Segment> {
        Arc::clone(&self.active.segment)
    }

    /// Bytes left in the active segment.
    pub fn remaining_bytes(&self) -> u64 {
        self.active.capacity - self.active.position
    }

    /// Writes a group, which is durable only after [`Segments::sync`]. Returns the positions of its
    /// payloads and its length.
    pub fn write(&mut self, group: &Group) -> io::Result<(Vec<u32>, u64)> {
        let zeros = self.zero_fill_after(group);
        self.has_unsynced_group = true;
        self.active.write(group, zeros)
    }

    /// The number of zero bytes to write after `group`. When a sync covers blocks written for the
    /// first time, the file system must also commit to its own journal. To spare each small group
    /// that wait, the first one zero-fills a range ahead.
    fn zero_fill_after(&mut self, group: &Group) -> u64 {
        let end = self.active.position + group.length();
        if end <= self.active.written {
            return 0;
        }
        self.active.zero_fill_bytes = match group.length() > SMALL_GROUP_BYTES {
            true => 0,
            false => (2 * self.active.zero_fill_bytes).clamp(ZEROS_MIN, ZEROS_MAX),
        };
        self.active.zero_fill_bytes.min(self.active.capacity - end)
    }

    pub fn sync(&mut self) -> io::Result<()> {
        let synced = self.active.segment.file.sync();
        self.has_unsynced_group &= synced.is_err();
        self.record_sync_result(synced)
    }

    /// Remembers a failed sync, after which the page cache cannot be trusted.
    pub fn record_sync_result(&mut self, synced: io::Result<()>) -> io::Result<()> {
        self.sync_failed |= synced.is_err();
        synced
    }

    /// Marks the data directory if a sync failed, so that the next start verifies the journal.
    pub fn persist_sync_failure(&self, failure: &str) {
        if self.sync_failed {
            mark_sync_failed(&*self.disk, failure);
        }
    }

    /// Writes an empty group that marks the last group as synced, so that its corruption is never
    /// mistaken for a torn write. The next group overwrites the marker. The marker is not synced:
    /// it must be accurate, but need not survive.
    pub fn write_sync_marker(&mut self) -> io::Result<()> {
        self.active.write_sync_marker()
    }

    /// Writes the sync marker even if it is there already, so that a sync has something to do.
    pub fn rewrite_sync_marker(&mut self) -> io::Result<()> {
        self.active.marked = false;
        self.write_sync_marker()
    }

    /// Writes and syncs a final sync marker.
    pub fn close(&mut self) -> io::Result<()> {
        self.seal_cold()?;
        self.write_sync_marker()?;
        self.sync()
    }

    /// Seals the active segment and starts the next. Returns `false` if there is no disk space or
    /// file descriptor for it.
    pub fn roll(&mut self) -> io::Result<bool> {
        self.roll_for(0)
    }

    /// Like `roll`, to a segment that holds an entry of `payload` bytes.
    pub fn roll_for(&mut self, payload: u64) -> io::Result<bool> {
        let Some(spare) = self.take_spare(payload)? else {
            self.stalled = true;
            return Ok(false);
        };
        // Open the next file before sealing the old one, so that nothing changes if there is no
        // file descriptor.
        let file = match self.disk.open(&spare.name) {
            Ok(file) => file,
            Err(error) if is_starved(&error) => {
                self.spares.push_front(spare);
                self.stalled = true;
                self.report_starved(&error);
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        (self.stalled, self.starved) = (false, false);
        self.active.trim()?;
        self.sync()?;
        let next = self.activate(FORMAT, &spare, file)?;
        let last = std::mem::replace(&mut self.active, next);
        self.add_sealed(last);
        Ok(true)
    }

    fn activate(
        &mut self,
        format: u32,
        spare: &Spare,
        file: Arc<dyn DiskFile>,
    ) -> io::Result<ActiveSegment> {
        let name = (format, self.store, self.next_seq);
        let next = activate(&*self.disk, &self.caches, name, spare, file, &mut self.sync_failed)?;
        self.next_seq = SegmentSeq(self.next_seq.0 + 1);
        Ok(next)
    }

    /// Adds a segment that is trimmed and synced to the sealed ones.
    fn add_sealed(&mut self, last: ActiveSegment) {
        let length = last.position + BLOCK;
        let seq = last.segment.seq;
        let write = |entries: &[ScannedEntry]| {
            index_file::write(&*self.disk, seq, &last.nonce, length, entries)
        };
        if let Err(error) = write(last.segment.open_entries().as_deref().unwrap_or_default()) {
            warn!(segment = seq.0, %error, "index file not written");
        }
        last.segment.seal();
        let sealed = SealedSegment { segment: last.segment, length, corrupt: false };
        self.sealed.insert(seq, sealed);
        self.newly_sealed.push(seq);
        self.changed = true;
    }

    /// Whether a segment was sealed since the last [`Segments::list_progress`].
    pub fn has_newly_sealed(&self) -> bool {
        !self.newly_sealed.is_empty()
    }

    /// Lists the segments that have changed since the last call. Call it only when all writes are
    /// synced.
    pub fn list_progress(&mut self, changes: &mut Changes) {
        for seq in self.newly_sealed.drain(..) {
            if let Some(sealed) = self.sealed.get(&seq)
                && let Some(header) = sealed.segment.header
            {
                changes.list_segment(header, sealed.length.saturating_sub(BLOCK), true);
            }
        }
        for open in self.cold.iter_mut().chain([&mut self.active]) {
            if let Some(header) = open.segment.header
                && open.listed != open.position
            {
                open.listed = open.position;
                changes.list_segment(header, open.position, false);
            }
        }
    }

    /// Lists the segments after [`Segments::close`], when nothing follows in the active one.
    pub fn list_closed(&mut self, changes: &mut Changes) {
        self.list_progress(changes);
        if let Some(header) = self.active.segment.header {
            changes.list_segment(header, self.active.position, true);
        }
    }

    /// The active segment, and the cold one if it is open.
    fn open(&self) -> impl Iterator<Item = &ActiveSegment> {
        self.cold.iter().chain([&self.active])
    }

    /// Rewrites the original header of a sealed segment.
    pub fn write_header(&mut self, segment: &Segment) -> io::Result<()> {
        if let Err(error) = segment.file.pin() {
            // The next scrub pass reports the header again.
            warn!(segment = segment.seq.0, %error, "could not open a corrupt segment");
            return Ok(());
        }
        let written = self.write_pinned_header(segment);
        segment.file.unpin();
        written
    }

    fn write_pinned_header(&mut self, segment: &Segment) -> io::Result<()> {
        let Some(header) = segment.header else { return Ok(()) };
        match segment.file.write_at(&[IoSlice::new(&header.encode())], 0) {
            Ok(()) => {}
            // A partial page write fails if the rest of the page is unreadable. That is not fatal:
            // nothing else is written here, and the segment will be compacted.
            Err(error) if is_media_error(&error) => {
                let segment = segment.seq.0;
                debug!(segment, %error, "could not rewrite the header of a corrupt segment");
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        let synced = segment.file.sync();
        self.record_sync_result(synced)
    }

    /// Frees a segment that holds no needed data and that no shard refers to.
    pub fn free(&mut self, seq: SegmentSeq) -> io::Result<()> {
        let Some(sealed) = self.sealed.remove(&seq) else { return Ok(()) };
        debug!(segment = seq.0, "segment freed");
        if sealed.corrupt {
            info!(
                segment = seq.0,
                "corrupt segment removed; the data still needed is stored elsewhere"
            );
        }
        let name = segment_name(seq);
        if let Err(error) = sealed.segment.file.detach() {
            debug!(segment = seq.0, %error, "freed segment not opened; pending reads will be retried");
        }
        sealed.segment.listings().forget_scan();
        // Do not recycle a file that still has a reader, who would see another segment's bytes. Do
        // not recycle a corrupt file either.
        let wanted = self.spares.len() < SPARES_MAX && !sealed.corrupt;
        let unused = Arc::into_inner(sealed.segment).filter(|_| wanted);
        let spare = spare_name(self.next_spare);
        match unused {
            Some(_) => self.disk.rename(&name, &spare)?,
            None => self.disk.remove(&name)?,
        }
        // Sync before recycling the file or freeing the next segment. If a segment with a tombstone
        // vanished before one that still holds the log, the dropped log would reappear.
        let synced = self.disk.sync_dir();
        self.record_sync_result(synced)?;
        if let Some(segment) = unused {
            self.next_spare = self.next_spare.wrapping_add(1);
            self.reuse(&segment, spare, sealed.length)?;
        }
        if let Err(error) = self.disk.remove(&index_file_name(seq)) {
            debug!(segment = seq.0, %error, "index file not removed");
        }
        self.changed = true;
        Ok(())
    }

    /// Recycles a freed segment's file as a spare, now that recovery can no longer take it for a
    /// segment. The blocks that sealing truncated are reserved now, because the disk may be full
    /// when the file is needed.
    fn reuse(&mut self, segment: &Segment, name: String, written: u64) -> io::Result<()> {
        match segment.file.allocate(self.segment_bytes) {
            // The file that was freed last is used first: it is the most likely to be cached.
            Ok(()) => self.spares.push_front(Spare { name, length: self.segment_bytes, written }),
            Err(error)
                if is_out_of_space(&error) && Spare::is_usable(written, self.segment_bytes) =>
            {
                self.spares.push_back(Spare { name, length: written, written });
            }
            Err(error) => {
                debug!(name, %error, "freed segment file not recycled");
                self.disk.remove(&name)?;
            }
        }
        Ok(())
    }

    /// Whether a spare file is recycled or prepared, and so faster to write than a new one.
    pub fn has_written_spare(&self) -> bool {
        self.spares.iter().any(|spare| spare.written >= spare.length / 2)
    }

    /// Creates spare files while there is space, and returns the disk level.
    pub fn refill(&mut self) -> io::Result<DiskLevel> {
        self.grow_spares()?;
        let mut wanted = SPARES;
        while self.spares.len() < wanted {
            match make_spare(&*self.disk, &mut self.next_spare, self.segment_bytes) {
                Ok(spare) => {
                    self.starved = false;
                    self.spares.push_back(spare);
                }
                Err(error) if is_out_of_space(&error) => break,
                // This is temporary and not a disk failure: anyone who can reach a port can exhaust
                // the descriptors for a while.
                Err(error) if is_starved(&error) => {
                    self.report_starved(&error);
                    wanted = self.spares.len();
                }
                Err(error) => return Err(error),
            }
        }
        self.free_bytes = self.disk.free_bytes()?;
        if self.spares.is_empty() {
            return Ok(if self.starved { DiskLevel::Starved } else { DiskLevel::Full });
        }
        // Retry the entries that were waiting for the next segment.
        let starved = std::mem::replace(&mut self.stalled, false) && self.starved;
        let scarce = self.spares.len() < wanted || self.free_bytes < self.disk_low_bytes / 2;
        Ok(match self.free_bytes < self.disk_low_bytes {
            _ if starved => DiskLevel::Starved,
            _ if scarce => DiskLevel::Critical,
            true => DiskLevel::Low,
            false => DiskLevel::Ok,
        })
    }

    fn report_starved(&mut self, error: &io::Error) {
        self.starved = true;
        if self.starved_logged_at.is_some_and(|told| told.elapsed() < STARVED_LOG_INTERVAL) {
            return;
        }
        self.starved_logged_at = Some(Instant::now());
        error!(
            %error, spares = self.spares.len(),
            "no file descriptor for the journal's next segment; retrying, and appends will wait \
             without one: raise the limit of open files"
        );
    }

    /// The synced part of every segment, for the scrubber. Call it only when all writes
    /// are synced.
    pub fn scrub_targets(&self) -> Vec<ScrubTarget> {
        let sight = |segment: &Arc<Segment>, synced_end, sealed| ScrubTarget {
            seq: segment.seq,
            segment: Arc::downgrade(segment),
            synced_end,
            sealed,
        };
        let sealed = self.sealed.values().map(|one| sight(&one.segment, one.length, true));
        sealed.chain(self.open().map(|one| sight(&one.segment, one.position, false))).collect()
    }

    /// Bytes in all segments, dead bytes included.
    pub fn used_bytes(&self) -> u64 {
        let sealed = self.sealed.values().map(|one| one.length);
        sealed.chain(self.open().map(|one| one.position)).sum()
    }

    /// Counts the current checkpoints as live. As dead bytes, they would be copied without end.
    pub fn count_checkpoints(&self, metadata: &MetadataIndex) {
        let sealed = self.sealed.values().map(|one| &one.segment);
        for segment in sealed.chain(self.open().map(|one| &one.segment)) {
            segment.set_checkpoint_bytes(metadata.checkpoint_bytes_in(segment.seq));
        }
    }

    pub fn live_bytes(&self) -> u64 {
        let sealed: u64 = self.sealed.values().map(|one| one.segment.live_bytes()).sum();
        sealed + self.open().map(|one| one.segment.live_bytes()).sum::<u64>()
    }

    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// A sealed segment below this length may be compacted even if all of it is live.
    pub fn small_bytes(&self) -> u64 {
        self.segment_bytes / 4
    }

    pub fn report(&self, metrics: &JournalMetrics) {
        let sealed: u64 = self.sealed.values().map(|one| one.length).sum();
        let open = self.open().count() as u64;
        let spares = self.spares.iter().map(|spare| spare.length);
        let unsealed: u64 = self.open().map(|one| one.capacity).chain(spares).sum();
        metrics.disk_bytes.store(sealed + unsealed, Relaxed);
        metrics.live_bytes.store(self.live_bytes(), Relaxed);
        metrics.segments.store(self.sealed.len() as u64 + open, Relaxed);
        let damaged = self.sealed.values().filter(|one| one.corrupt).count() as u64;
        metrics.segments_damaged.store(damaged, Relaxed);
        metrics.disk_free_bytes.store(self.free_bytes, Relaxed);
    }
}

fn make_spare(disk: &dyn Disk, next: &mut u32, bytes: u64) -> io::Result<Spare> {
    let name = spare_name(*next);
    *next = next.wrapping_add(1);
    match disk.create(&name).and_then(|file| file.allocate(bytes)) {
        Ok(()) => Ok(Spare { name, length: bytes, written: 0 }),
        Err(error) => {
            // Release the space allocated before the disk filled.
            if let Err(error) = disk.remove(&name) {
                debug!(name, %error, "spare file not removed");
            }
            Err(error)
        }
    }
}

/// Like `activate`, at startup, when nothing else would mark the directory after a failed sync.
fn activate_first(
    disk: &dyn Disk,
    caches: &Arc<SegmentCaches>,
    store: StoreId,
    seq: SegmentSeq,
    spare: &Spare,
) -> io::Result<ActiveSegment> {
    let file = disk.open(&spare.name)?;
    let mut sync_failed = false;
    let active = activate(disk, caches, (FORMAT, store, seq), spare, file, &mut sync_failed);
    if let (Err(error), true) = (&active, sync_failed) {
        mark_sync_failed(disk, &error.to_string());
    }
    active
}

/// Turns a spare file into the active segment. Its new nonce is synced before the rename, so the
/// file's old contents can never be read as part of the segment.
fn activate(
    disk: &dyn Disk,
    caches: &Arc<SegmentCaches>,
    (format, store, seq): (u32, StoreId, SegmentSeq),
    spare: &Spare,
    file: Arc<dyn DiskFile>,
    sync_failed: &mut bool,
) -> io::Result<ActiveSegment> {
    let Spare { name, length, written } = spare;
    let nonce = disk.nonce();
    let header = SegmentHeader { format, store, seq, nonce };
    file.write_at(&[IoSlice::new(&header.encode())], 0)?;
    file.sync().inspect_err(|_| *sync_failed = true)?;
    disk.rename(name, &segment_name(seq))?;
    disk.sync_dir().inspect_err(|_| *sync_failed = true)?;
    let segment = Segment::new(seq, Some(file), Some(header), caches);
    let position = BLOCK;
    let zero_fill_bytes = 0;
    let marked = false;
    Ok(ActiveSegment {
        segment,
        nonce,
        position,
        capacity: *length,
        written: *written,
        zero_fill_bytes,
        marked,
        listed: 0,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use uuid::Uuid;

    use super::*;
    use crate::disk::crash::CrashDisk;
    use crate::format::entry;
    use crate::shared::Entry;
    use crate::writer::group_commit::Origin;

    /// Without the zero fill, each small sync would also wait for the file system to record which
    /// blocks of a new file are written.
    #[test]
    fn zero_fill_doubles_for_small_groups_and_is_skipped_for_large_ones() {
        let disk = Arc::new(CrashDisk::default());
        let start = RecoveredSegments {
            caches: SegmentCaches::new(disk.clone()),
            sealed: Vec::new(),
            reopened: None,
            spares: Vec::new(),
            next_seq: SegmentSeq(1),
        };
        let mut segments = Segments::start(disk, StoreId(Uuid::nil()), 4 << 20, 0, start).unwrap();
        // Writes a group and returns the length of the zero fill after it.
        let mut writes = |payload: u64| {
            let mut group = Group::new(segments.remaining_bytes());
            let payload = Bytes::from(vec![1; payload as usize]);
            group.push(Origin::Metadata, Entry { header: entry(), payload });
            segments.write(&group).unwrap();
            segments.active.written - segments.active.position
        };
        assert_eq!(writes(100), ZEROS_MIN);
        assert_eq!(writes(100), ZEROS_MIN - BLOCK, "the existing zero fill is reused");
        assert_eq!(writes(ZEROS_MIN), 2 * ZEROS_MIN, "the zero fill doubles");
        assert_eq!(writes(3 * ZEROS_MIN), 4 * ZEROS_MIN);
        assert_eq!(writes(SMALL_GROUP_BYTES + 4 * ZEROS_MIN), 0, "a large group gets no zero fill");
        assert_eq!(writes(100), ZEROS_MIN, "the zero fill restarts at the minimum");
    }
}

//! The reserve: blocks that the journal owns and has not used yet. Freeing space takes writes, so a
//! journal on a full disk lives on them.
//!
//! A block that the journal releases there may never come back: another program takes it, or the
//! file system keeps it for root. A file that cannot grow to a whole segment is therefore used at
//! the length that it has.

use std::io;

use bellwether_protocol::ids::StoreId;
use tracing::{debug, warn};

use super::{
    ActiveSegment, OVERHEAD, RecoveredSegments, SPARES, Segments, Spare, is_starved, make_spare,
};
use crate::data_dir::mark_if_failed;
use crate::disk::{Disk, DiskFile, is_out_of_space};
use crate::format::BLOCK;
use crate::recovery::ReopenedSegment;
use crate::segment::index_file_name;

/// The most index files that are deleted to make space. The next start scans their segments.
const INDEX_FILES_DELETED_MAX: usize = 16;

/// The space that checkpoints and tombstones need, which is also the least that is worth a segment.
fn margin_bytes(segment_bytes: u64) -> u64 {
    segment_bytes / 32
}

fn round_down_to_block(length: u64) -> u64 {
    length / BLOCK * BLOCK
}

impl Spare {
    /// Whether a file of `length` bytes is worth keeping. Half a segment holds the largest batch.
    pub(super) fn is_usable(length: u64, segment_bytes: u64) -> bool {
        (segment_bytes / 2..=segment_bytes).contains(&length)
    }

    pub(super) fn holds(&self, payload: u64) -> bool {
        payload + OVERHEAD <= self.length
    }
}

impl Segments {
    /// The bytes that can be written to the reserve and to further whole segments.
    pub fn writable_bytes(&self) -> u64 {
        let whole = self.free_bytes - self.free_bytes % self.segment_bytes;
        self.reserve_bytes().saturating_add(whole)
    }

    /// Whether compaction can copy `bytes`, and leave space for checkpoints and tombstones.
    pub fn can_copy(&self, bytes: u64) -> bool {
        bytes + margin_bytes(self.segment_bytes)
            <= self.reserve_bytes().saturating_add(self.free_bytes)
    }

    fn reserve_bytes(&self) -> u64 {
        self.remaining_bytes() + self.spares.iter().map(|spare| spare.length).sum::<u64>()
    }

    /// Grows short spares to whole segments, as far as there is space.
    pub(super) fn grow_spares(&mut self) -> io::Result<()> {
        let whole = self.segment_bytes;
        for spare in self.spares.iter_mut().filter(|spare| spare.length < whole) {
            if self.disk.free_bytes()? < whole - spare.length {
                continue;
            }
            match self.disk.open(&spare.name).and_then(|file| file.allocate(whole)) {
                Ok(()) => spare.length = whole,
                Err(error) if is_out_of_space(&error) || is_starved(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Whether only the spares beyond the reserve keep the disk low.
    pub(super) fn is_low_because_of_spares(&self, free: u64) -> bool {
        let surplus: u64 = self.spares.iter().skip(SPARES).map(|spare| spare.length).sum();
        free < self.disk_low_bytes && free.saturating_add(surplus) >= self.disk_low_bytes
    }

    /// Takes a spare that holds an entry of `payload` bytes. If the reserve is used up, makes a short
    /// one of the last free bytes, so that a tombstone or a checkpoint can still free a segment.
    pub(super) fn take_spare(&mut self, payload: u64) -> io::Result<Option<Spare>> {
        if self.spares.is_empty() {
            self.refill()?;
        }
        if let Some(at) = self.spares.iter().position(|spare| spare.holds(payload)) {
            return Ok(self.spares.remove(at));
        }
        if self.disk.free_bytes()? < margin_bytes(self.segment_bytes) {
            self.delete_index_files();
        }
        let mut length = round_down_to_block(self.disk.free_bytes()?.min(self.segment_bytes));
        while length >= payload + OVERHEAD {
            match make_spare(&*self.disk, &mut self.next_spare, length) {
                Ok(spare) => {
                    warn!(length, "the journal's reserve is used up: starting a short segment");
                    return Ok(Some(spare));
                }
                // The file system needs some of the free blocks for itself.
                Err(error) if is_out_of_space(&error) => length = round_down_to_block(length / 2),
                Err(error) if is_starved(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    fn delete_index_files(&self) {
        for seq in self.sealed.keys().take(INDEX_FILES_DELETED_MAX) {
            if let Err(error) = self.disk.remove(&index_file_name(*seq)) {
                debug!(segment = seq.0, %error, "index file not removed");
            }
        }
    }
}

/// Makes the file for the first segment of a start. On a full disk, where a failed sync keeps the
/// last segment from being continued, a short one lets compaction free space.
pub(super) fn make_first_spare(
    disk: &dyn Disk,
    made: &mut u32,
    segment_bytes: u64,
) -> io::Result<Spare> {
    let mut length = segment_bytes;
    loop {
        let shorter = round_down_to_block(length / 2);
        match make_spare(disk, made, length) {
            Err(error) if is_out_of_space(&error) && shorter >= margin_bytes(segment_bytes) => {
                length = shorter
            }
            result => return result,
        }
    }
}

/// Makes the segment that recovery has reopened, if any, the active one. A segment of a former store
/// id is trimmed instead.
pub(super) fn resume(
    disk: &dyn Disk,
    store: StoreId,
    start: &mut RecoveredSegments,
) -> io::Result<Option<ActiveSegment>> {
    let Some(ReopenedSegment { seq, entries }) = start.reopened.take() else { return Ok(None) };
    let at = start.sealed.iter().position(|one| one.segment.seq == seq);
    let last = start.sealed.remove(at.expect("recovery lists the reopened segment"));
    let Some(header) = last.segment.header.filter(|header| header.store == store) else {
        last.segment.file.truncate(last.length)?;
        mark_if_failed(disk, last.segment.file.sync())?;
        start.sealed.push(last);
        return Ok(None);
    };
    last.segment.file.pin()?;
    last.segment.add_entries(entries);
    Ok(Some(ActiveSegment {
        capacity: last.segment.file.length()?,
        segment: last.segment,
        nonce: header.nonce,
        position: last.length - BLOCK,
        written: last.length,
        zero_fill_bytes: 0,
        marked: true,
        listed: 0,
    }))
}

//! Segment preparation: fills the journal's future files with zeros while it is idle.
//!
//! `fallocate` only reserves blocks. The first write to each still makes the file system, and any
//! thin-provisioned volume below it, update its metadata within the sync. Recycled files are past
//! that, so without preparation a journal is slow until it has grown enough to recycle.
//!
//! Zeros go only into spare files and past the active segment's sync marker. Recovery takes neither
//! for data, so a crash may leave a file prepared to any extent.

use std::io::{self, IoSlice};
use std::sync::atomic::Ordering::Relaxed;

use tracing::{debug, info};

use super::{SPARES, SPARES_MAX, Segments, is_starved, make_spare};
use crate::disk::{DiskFile, is_out_of_space};
use crate::format::BLOCK;
use crate::shared::Shared;
use crate::writer::group_commit::{ZEROS, ZEROS_MAX};

/// Prepares files in the order in which the journal will use them. It finishes once per start,
/// which bounds the extra writes.
pub struct Preparer {
    /// The journal size to prepare, used bytes included. 0 once finished.
    target_bytes: u64,
}

impl Preparer {
    pub fn new(target_bytes: u64) -> Preparer {
        Preparer { target_bytes }
    }

    /// Writes and syncs at most `ZEROS_MAX` zeros, which bounds the wait of an entry that arrives
    /// meanwhile. Returns whether to go on. Call it only when all groups are synced.
    pub fn step(&mut self, segments: &mut Segments, shared: &Shared) -> io::Result<bool> {
        if self.target_bytes == 0 {
            return Ok(false);
        }
        // Stay well clear of the level at which spares are released again.
        let free_min = free_bytes_floor(shared).saturating_mul(2);
        let free = segments.disk.free_bytes()?;
        let has_space = free.saturating_sub(segments.segment_bytes) >= free_min;
        if has_space && written_bytes(segments) < self.target_bytes {
            match self.advance(segments) {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                // Opening a file failed, so nothing was written. Retry after the next idle tick.
                Err(error) if is_starved(&error) && !segments.sync_failed => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        self.target_bytes = 0;
        info!(bytes = written_bytes(segments), free, "journal segments prepared");
        Ok(false)
    }

    /// Fills part of the first unfinished file, or adds a spare. Returns `false` if neither is
    /// left to do.
    fn advance(&self, segments: &mut Segments) -> io::Result<bool> {
        let length = segments.segment_bytes;
        let from = segments.active.written.max(segments.active.position + BLOCK);
        let end = segments.active.capacity;
        if from < end {
            segments.active.written = write_zeros(&segments.active.segment.file, from, end)?;
            return segments.sync().map(|()| true);
        }
        if let Some(spare) = segments.spares.iter_mut().find(|spare| spare.written < spare.length) {
            let file = segments.disk.open(&spare.name)?;
            spare.written = write_zeros(&*file, spare.written, spare.length)?;
            return segments.record_sync_result(file.sync()).map(|()| true);
        }
        if written_bytes(segments) + length > self.target_bytes {
            return Ok(false);
        }
        match make_spare(&*segments.disk, &mut segments.next_spare, length) {
            Ok(spare) => segments.spares.push_back(spare),
            Err(error) if is_out_of_space(&error) => return Ok(false),
            Err(error) => return Err(error),
        }
        segments.changed = true;
        Ok(true)
    }
}

/// Deletes the spares that only preparation adds if the disk is filling, so that they never cause
/// publishes to be throttled or refused. Recycled spares go too if that ends the refusals.
pub fn release_surplus(segments: &mut Segments, shared: &Shared) -> io::Result<()> {
    while segments.spares.len() > SPARES
        && let free = segments.disk.free_bytes()?
        && (segments.spares.len() > SPARES_MAX && free < free_bytes_floor(shared)
            || segments.is_low_because_of_spares(free))
        && let Some(spare) = segments.spares.pop_back()
    {
        debug!(name = spare.name, "surplus spare file released");
        segments.disk.remove(&spare.name)?;
    }
    Ok(())
}

/// The free space below which publishes are affected.
fn free_bytes_floor(shared: &Shared) -> u64 {
    shared.disk_warn_bytes.max(shared.disk_low_bytes.load(Relaxed))
}

/// Bytes of all segments and spares that have been written, with data or with zeros.
fn written_bytes(segments: &Segments) -> u64 {
    let ahead = segments.active.written.saturating_sub(segments.active.position);
    let spares: u64 = segments.spares.iter().map(|spare| spare.written).sum();
    segments.used_bytes() + ahead + spares
}

/// Writes zeros from `from` to the next multiple of `ZEROS_MAX`, or to `length`. Returns their end.
fn write_zeros(file: &dyn DiskFile, from: u64, length: u64) -> io::Result<u64> {
    let end = (from + 1).next_multiple_of(ZEROS_MAX).min(length);
    file.write_at(&[IoSlice::new(&ZEROS[..(end - from) as usize])], from)?;
    Ok(end)
}

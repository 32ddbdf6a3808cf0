//! Reopening the newest segment on a full disk. Sealing it would release its unused blocks, which
//! the journal might never get back, and the next segment would use up a spare with every restart.
//!
//! Zeros take the place of the truncation: they are synced before anything is appended, so no part
//! of a torn group can reappear beside a later one.

use std::io::{self, IoSlice};

use super::scan::ScannedEntry;
use crate::data_dir::mark_if_failed;
use crate::disk::{Disk, DiskFile};
use crate::format::{BLOCK, GroupHeader, Nonce, SegmentSeq, frame_group};

/// Bytes checked and erased at once.
const CHUNK_BYTES: u64 = 1024 * 1024;

/// A recovered segment whose file still has its unused blocks. The file must be appended to or
/// trimmed, because only the newest segment may have bytes after its sync marker.
pub struct ReopenedSegment {
    pub seq: SegmentSeq,
    pub entries: Vec<ScannedEntry>,
}

/// Erases what follows the last complete group, which ends at `end`, and leaves a sync marker there
/// without growing the file. Returns the end of the marker. Everything is synced.
pub fn erase_tail(disk: &dyn Disk, file: &dyn DiskFile, nonce: Nonce, end: u64) -> io::Result<u64> {
    let length = file.length()?;
    for from in (end..length).step_by(CHUNK_BYTES as usize) {
        let mut chunk = vec![0; CHUNK_BYTES.min(length - from) as usize];
        let is_blank = file.read_at(&mut chunk, from).is_ok() && chunk.iter().all(|one| *one == 0);
        if !is_blank {
            chunk.fill(0);
            file.write_at(&[IoSlice::new(&chunk)], from)?;
        }
    }
    mark_if_failed(disk, file.sync())?;
    let mut last = [0; BLOCK as usize];
    file.read_at(&mut last, end - BLOCK)?;
    if GroupHeader::decode(&last, &nonce, end - BLOCK).is_some_and(|group| group.entries == 0) {
        return Ok(end);
    }
    // Every group leaves space for a marker after it.
    let (head, tail) = frame_group(nonce, end, end, &[], 0);
    file.write_at(&[IoSlice::new(&head), IoSlice::new(&tail)], end)?;
    mark_if_failed(disk, file.sync())?;
    Ok(end + BLOCK)
}

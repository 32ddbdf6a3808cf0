//! Index files: the entry list of a sealed segment, which saves recovery and a stream's reads from
//! scanning the segment. An index file is only an optimization. It is not synced, is verified by
//! checksum, and is rebuilt if missing.
//!
//! ```text
//! | magic: 8 | crc32c of the rest: u32 | nonce: 16 | length of the segment: u64 | count: u32 | (entry: 56 | position: u32) × count |
//! ```

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use super::scan::ScannedEntry;
use crate::disk::{Disk, DiskFile};
use crate::format::{ENTRY_BYTES, EntryHeader, Nonce, SegmentSeq, array_at, u32_at};
use crate::segment::index_file_name;

const MAGIC: [u8; 8] = *b"BWindex1";
const HEAD_BYTES: usize = 40;
const LINE_BYTES: usize = ENTRY_BYTES + 4;

/// The lines that a partial read holds in memory at once.
const CHUNK_LINES: u64 = 1024;

pub fn write(
    disk: &dyn Disk,
    seq: SegmentSeq,
    nonce: &Nonce,
    length: u64,
    found: &[ScannedEntry],
) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(HEAD_BYTES + found.len() * LINE_BYTES);
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(nonce);
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(&(found.len() as u32).to_be_bytes());
    for one in found {
        one.header.encode(&mut bytes);
        bytes.extend_from_slice(&one.position.to_be_bytes());
    }
    let crc = crc32c::crc32c(&bytes[12..]);
    bytes[8..12].copy_from_slice(&crc.to_be_bytes());
    let name = index_file_name(seq);
    let written = disk.create(&name)?.write_at(&[IoSlice::new(&bytes)], 0);
    // The scrubber would report what a full disk has left of the file as corruption.
    written.or_else(|error| disk.remove(&name).and(Err(error)))
}

/// Reads an index file. `None` unless it is valid and matches the segment's nonce and length.
pub fn read(file: &Arc<dyn DiskFile>, nonce: &Nonce, length: u64) -> Option<Vec<ScannedEntry>> {
    let mut bytes = vec![0; usize::try_from(file.length().ok()?).ok()?];
    file.read_at(&mut bytes, 0).ok()?;
    if bytes.len() < HEAD_BYTES || bytes[..8] != MAGIC {
        return None;
    }
    let whole = u32_at(&bytes, 8) == crc32c::crc32c(&bytes[12..]);
    let same = array_at::<16>(&bytes, 12) == *nonce;
    let as_long = u64::from_be_bytes(array_at(&bytes, 28)) == length;
    let (lines, rest) = bytes[HEAD_BYTES..].as_chunks();
    let complete = rest.is_empty() && lines.len() == u32_at(&bytes, 36) as usize;
    if !(whole && same && as_long && complete) {
        return None;
    }
    lines.iter().map(decode_line).collect()
}

/// Calls `each` for the entries at `positions`. The caller must verify them, because the checksum
/// covers only the whole file.
pub fn read_part(
    file: &Arc<dyn DiskFile>,
    positions: Range<u32>,
    mut each: impl FnMut(&ScannedEntry),
) -> io::Result<()> {
    let at = |line: u64| HEAD_BYTES as u64 + line * LINE_BYTES as u64;
    let lines = file.length()?.saturating_sub(at(0)) / LINE_BYTES as u64;
    let mut low = 0;
    let mut high = lines;
    while low < high {
        let middle = u64::midpoint(low, high);
        let mut position = [0; 4];
        file.read_at(&mut position, at(middle) + ENTRY_BYTES as u64)?;
        if u32::from_be_bytes(position) < positions.start {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    let mut chunk = Vec::new();
    for first in (low..lines).step_by(CHUNK_LINES as usize) {
        chunk.resize(CHUNK_LINES.min(lines - first) as usize * LINE_BYTES, 0);
        file.read_at(&mut chunk, at(first))?;
        for entry in chunk.as_chunks().0.iter().filter_map(decode_line) {
            if entry.position >= positions.end {
                return Ok(());
            }
            each(&entry);
        }
    }
    Ok(())
}

fn decode_line(line: &[u8; LINE_BYTES]) -> Option<ScannedEntry> {
    Some(ScannedEntry { header: EntryHeader::decode(line)?, position: u32_at(line, ENTRY_BYTES) })
}

//! Parses enough of the journal format (docs/internals/storage.md) to tell synced data from what a
//! crash may have torn.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The alignment of everything in a segment.
pub const BLOCK: usize = 512;
pub const SEGMENT_MAGIC: &[u8] = b"BWsegmnt";
pub const GROUP_MAGIC: &[u8] = b"BWgr";
pub const GROUP_HEAD_BYTES: usize = 64;
pub const ENTRY_BYTES: usize = 56;
/// The checksummed part of a segment's first block.
pub const SEGMENT_HEAD: Range<usize> = 0..56;
/// The position of the header's nonce, which identifies one use of the file.
pub const NONCE_AT: usize = 40;

/// The kinds of entries.
pub mod kind {
    /// A batch as its leader encoded it.
    pub const BATCH: u8 = 1;
    /// A live batch that compaction copied from an older segment.
    pub const COPY: u8 = 2;
    /// A log metadata record.
    pub const SHAPE: u8 = 3;
    /// A log metadata record with the queue's state.
    pub const CHECKPOINT: u8 = 4;
}

/// The entries of one group commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub at: usize,
    pub length: usize,
    /// Everything before this position was synced when the group was written.
    synced: usize,
    pub entries: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub kind: u8,
    pub queue: [u8; 16],
    pub generation: u64,
    pub payload: Range<usize>,
}

impl Group {
    /// The leading and the trailing header.
    pub fn heads(&self) -> [Range<usize>; 2] {
        let end = self.at + self.length;
        [self.at..self.at + GROUP_HEAD_BYTES, end - GROUP_HEAD_BYTES..end]
    }

    /// Both directories: one after the leading header, and one before the trailing header.
    pub fn directories(&self) -> [Range<usize>; 2] {
        let bytes = self.entries.len() * ENTRY_BYTES;
        let [first, second] = self.heads();
        [first.end..first.end + bytes, second.start - bytes..second.start]
    }

    /// Reads the group at `at`, if its header is intact and has the segment's nonce.
    fn read(segment: &[u8], at: usize, nonce: &[u8; 16]) -> Option<Group> {
        let head = segment.get(at..at + GROUP_HEAD_BYTES)?;
        let number = |at: usize| u64::from_be_bytes(array(head, at)) as usize;
        let crc = u32::from_be_bytes(array(head, 4));
        let is_whole = head.starts_with(GROUP_MAGIC)
            && crc == crc32c::crc32c(&head[8..])
            && head[8..24] == nonce[..]
            && number(24) == at;
        if !is_whole {
            return None;
        }
        let count = u32::from_be_bytes(array(head, 44)) as usize;
        let framing = 2 * (GROUP_HEAD_BYTES + count * ENTRY_BYTES);
        let length = (framing + number(48)).next_multiple_of(BLOCK);
        if at + length > segment.len() {
            return None;
        }
        let mut payload = at + GROUP_HEAD_BYTES + count * ENTRY_BYTES;
        let mut entries = Vec::with_capacity(count);
        for line in (0..count).map(|entry| at + GROUP_HEAD_BYTES + entry * ENTRY_BYTES) {
            let end = payload + u32::from_be_bytes(array(segment, line + 4)) as usize;
            entries.push(Entry {
                kind: segment[line],
                queue: array(segment, line + 16),
                generation: u64::from_be_bytes(array(segment, line + 32)),
                payload: payload..end,
            });
            payload = end;
        }
        Some(Group { at, length, synced: number(32), entries })
    }
}

/// The groups that a later header declares synced, without the empty sync marks.
pub fn synced(segment: &[u8]) -> Vec<Group> {
    let nonce: [u8; 16] = array(segment, NONCE_AT);
    let (mut at, mut synced, mut groups) = (BLOCK, 0, Vec::new());
    while let Some(group) = Group::read(segment, at, &nonce) {
        (at, synced) = (at + group.length, group.synced);
        groups.push(group);
    }
    groups.retain(|group| !group.entries.is_empty() && group.at + group.length <= synced);
    groups
}

/// The byte ranges of the payloads of this kind.
pub fn payloads(groups: &[Group], kind: u8) -> Vec<Range<usize>> {
    let entries = groups.iter().flat_map(|group| &group.entries);
    let of_kind = entries.filter(|entry| entry.kind == kind && !entry.payload.is_empty());
    of_kind.map(|entry| entry.payload.clone()).collect()
}

/// The path and contents of the active segment, which has the highest number.
pub fn newest(data: &Path) -> Result<Option<(PathBuf, Vec<u8>)>> {
    let newest = all(data)?.into_iter().max_by_key(|(number, _)| *number);
    let Some((_, path)) = newest else { return Ok(None) };
    let bytes = std::fs::read(&path).with_context(|| format!("reading {}", path.display()))?;
    Ok(Some((path, bytes)))
}

/// The segments that have a header, with their numbers.
pub fn all(data: &Path) -> Result<Vec<(u32, PathBuf)>> {
    let mut segments = Vec::new();
    for path in files(data, "segment-")? {
        let mut head = [0; BLOCK];
        let Ok(file) = std::fs::File::open(&path) else { continue };
        let read = std::os::unix::fs::FileExt::read_exact_at(&file, &mut head, 0);
        if read.is_err() || !head.starts_with(SEGMENT_MAGIC) {
            continue;
        }
        segments.push((u32::from_be_bytes(array(&head, 32)), path));
    }
    Ok(segments)
}

/// The files whose names start with `beginning`, sorted.
pub fn files(data: &Path, beginning: &str) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(data)? {
        let path = entry?.path();
        let fits = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with(beginning);
        if path.file_name().is_some_and(fits) {
            files.push(path);
        }
    }
    files.sort_unstable();
    Ok(files)
}

pub fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("a slice of N bytes is an array of N bytes")
}

/// Builds segments for tests.
#[cfg(test)]
pub mod made {
    use super::*;

    const NONCE: [u8; 16] = [7; 16];

    /// A segment with one group per batch, all of queue 1. Each group declares the earlier ones
    /// synced, so the last is not known to be synced.
    pub fn segment(number: u32, batches: &[&str]) -> Vec<u8> {
        let mut segment = SEGMENT_MAGIC.to_vec();
        segment.resize(BLOCK, 0);
        segment[32..36].copy_from_slice(&number.to_be_bytes());
        segment[40..56].copy_from_slice(&NONCE);
        for batch in batches {
            segment.extend(group(segment.len(), batch.as_bytes()));
        }
        segment.extend(vec![0; 4 * BLOCK]);
        segment
    }

    fn group(position: usize, batch: &[u8]) -> Vec<u8> {
        let mut entry = vec![0; ENTRY_BYTES];
        entry[0] = kind::BATCH;
        entry[4..8].copy_from_slice(&(batch.len() as u32).to_be_bytes());
        entry[16..32].copy_from_slice(&[1; 16]);
        let mut head = vec![0; GROUP_HEAD_BYTES];
        head[..4].copy_from_slice(GROUP_MAGIC);
        head[8..24].copy_from_slice(&NONCE);
        head[24..32].copy_from_slice(&(position as u64).to_be_bytes());
        head[32..40].copy_from_slice(&(position as u64).to_be_bytes());
        head[44..48].copy_from_slice(&1_u32.to_be_bytes());
        head[48..56].copy_from_slice(&(batch.len() as u64).to_be_bytes());
        let crc = crc32c::crc32c(&head[8..]);
        head[4..8].copy_from_slice(&crc.to_be_bytes());
        let end = [entry.clone(), head.clone()].concat();
        let mut bytes = [head, entry, batch.to_vec()].concat();
        let length = (bytes.len() + end.len()).next_multiple_of(BLOCK);
        bytes.resize(length - end.len(), 0);
        [bytes, end].concat()
    }
}

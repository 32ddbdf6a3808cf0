//! Reads one queue's entries from a segment in any condition. It finds more than recovery does:
//! the groups of a segment without a header, and the batches of a group without a directory.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bellwether_log::{Batch, HEADER_BYTES};
use bellwether_protocol::ids::QueueId;
use bytes::Bytes;

use crate::disk::{Disk, DiskFile, is_media_error};
use crate::format::{
    BLOCK, EntryKind, GROUP_HEADER_BYTES, GroupHeader, Nonce, SegmentHeader, SegmentSeq, Stamp,
    array_at,
};
use crate::logs::batch_header;
use crate::recovery::index_file;
use crate::recovery::scan::{ScanHints, ScannedEntry, check_payload, scan};
use crate::segment::{index_file_name, segment_name};

/// The generation of a batch that was found without its directory entry. No log has it.
pub const UNKNOWN_GENERATION: Stamp = Stamp(0);

/// The unit in which the kernel reads a file or fails to.
const PAGE_BYTES: usize = 4096;

/// The position of the nonce in a group header.
const NONCE_AT: usize = 8;

pub struct SegmentReader<'a> {
    disk: &'a dyn Disk,
    seq: SegmentSeq,
    file: Arc<dyn DiskFile>,
}

/// One queue's entries in a segment. Their payloads may be unreadable.
#[derive(Default)]
pub struct Listing {
    pub entries: Vec<ScannedEntry>,
    /// The list is from the index file, so the segment no longer changes.
    pub is_final: bool,
    /// Something is unreadable that belongs to the queue, or may.
    pub is_damaged: bool,
}

/// Whether a segment was gone, because compaction has freed it.
pub fn is_freed(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

pub fn kept_name(seq: SegmentSeq) -> String {
    format!("damaged-{}", segment_name(seq))
}

/// Copies a segment to a file that the journal ignores, unless that exists. Returns its name.
pub fn keep(disk: &dyn Disk, seq: SegmentSeq) -> io::Result<String> {
    let name = kept_name(seq);
    if disk.list_files()?.contains(&name) {
        return Ok(name);
    }
    let bytes = SegmentReader::open(disk, seq)?.read_all()?;
    let partial = format!("{name}.partial");
    let file = disk.create(&partial)?;
    if let Err(error) = file.write_at(&[IoSlice::new(&bytes)], 0).and_then(|()| file.sync()) {
        disk.remove(&partial)?;
        return Err(error);
    }
    disk.rename(&partial, &name)?;
    disk.sync_dir()?;
    Ok(name)
}

impl<'a> SegmentReader<'a> {
    pub fn open(disk: &'a dyn Disk, seq: SegmentSeq) -> io::Result<SegmentReader<'a>> {
        Ok(SegmentReader { disk, seq, file: disk.open(&segment_name(seq))? })
    }

    pub fn seq(&self) -> SegmentSeq {
        self.seq
    }

    pub fn list(&self, queue: QueueId) -> io::Result<Listing> {
        let mut listing = match self.indexed_entries()? {
            Some(entries) => Listing { entries, is_final: true, is_damaged: false },
            None => search(&self.read_all()?, queue),
        };
        listing.entries.retain(|entry| entry.header.queue == queue);
        self.check_not_freed()?;
        Ok(listing)
    }

    /// The entry's verified payload, or `None` if it is damaged.
    pub fn read(&self, entry: &ScannedEntry) -> io::Result<Option<Bytes>> {
        let payload = self.read_range(entry.position.into(), entry.header.length as usize)?;
        let intact = payload.filter(|bytes| check_payload(&entry.header, bytes.clone()).is_ok());
        if intact.is_none() {
            self.check_not_freed()?;
        }
        Ok(intact)
    }

    /// The file of a freed segment is recycled, so its bytes would look like damage.
    fn check_not_freed(&self) -> io::Result<()> {
        self.disk.open(&segment_name(self.seq)).map(drop)
    }

    fn indexed_entries(&self) -> io::Result<Option<Vec<ScannedEntry>>> {
        let block = self.read_range(0, BLOCK as usize)?;
        let Some(header) = block.and_then(|block| SegmentHeader::decode(&block)) else {
            return Ok(None);
        };
        // An index file is only an optimization, whatever keeps it from being opened.
        let Ok(index) = self.disk.open(&index_file_name(self.seq)) else { return Ok(None) };
        Ok(index_file::read(&index, &header.nonce, self.file.length()?))
    }

    /// `None` if the disk cannot read the bytes, or the file ends before them.
    fn read_range(&self, position: u64, length: usize) -> io::Result<Option<Bytes>> {
        let mut bytes = vec![0; length];
        match self.file.read_at(&mut bytes, position) {
            Ok(()) => Ok(Some(bytes.into())),
            Err(error) if is_unreadable(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The whole file, with zeros for the pages that cannot be read.
    fn read_all(&self) -> io::Result<Bytes> {
        let length = self.file.length()? as usize;
        if let Some(bytes) = self.read_range(0, length)? {
            return Ok(bytes);
        }
        let mut bytes = vec![0; length];
        for (page, position) in bytes.chunks_mut(PAGE_BYTES).zip((0..).step_by(PAGE_BYTES)) {
            if let Some(read) = self.read_range(position, page.len())? {
                page.copy_from_slice(&read);
            }
        }
        Ok(bytes.into())
    }
}

fn is_unreadable(error: &io::Error) -> bool {
    is_media_error(error) || error.kind() == io::ErrorKind::UnexpectedEof
}

/// Lists the entries of a segment that has no valid index file.
fn search(segment: &Bytes, queue: QueueId) -> Listing {
    let length = segment.len() as u64;
    let header = SegmentHeader::decode(segment);
    let Some(nonce) = header.map(|header| header.nonce).or_else(|| nonce_of_groups(segment)) else {
        let entries = carve(segment, 0..length, queue);
        return Listing { entries, is_final: false, is_damaged: true };
    };
    let found = scan(segment, &nonce, &ScanHints::default());
    let mut listing =
        Listing { entries: found.entries, is_final: false, is_damaged: header.is_none() };
    let mut undescribed = Vec::new();
    for corruption in found.corruptions {
        match corruption.header {
            Some(header) => {
                listing.is_damaged |= header.queue == queue;
                listing.entries.push(ScannedEntry { header, position: corruption.position as u32 });
            }
            None => undescribed.push(corruption.position),
        }
    }
    // The scan takes a last group that is cut short or damaged for a torn write.
    undescribed.extend(group_at(segment, &nonce, found.end).map(|group| group.position));
    for position in undescribed {
        let mut later = (position + BLOCK..length).step_by(BLOCK as usize);
        let next = later.find(|at| group_at(segment, &nonce, *at).is_some());
        let own_end = group_at(segment, &nonce, position).map(|group| position + group.length());
        let end = next.or(own_end).unwrap_or(length).min(length);
        listing.entries.extend(carve(segment, position..end, queue));
        listing.is_damaged = true;
    }
    listing
}

fn group_at(segment: &[u8], nonce: &Nonce, position: u64) -> Option<GroupHeader> {
    GroupHeader::decode(segment.get(position as usize..)?, nonce, position)
}

/// The nonce of the first readable group. What a recycled file held before lies after all groups.
fn nonce_of_groups(segment: &[u8]) -> Option<Nonce> {
    let last = segment.len().checked_sub(GROUP_HEADER_BYTES)?;
    (BLOCK as usize..=last).step_by(BLOCK as usize).find_map(|at| {
        let nonce = array_at(segment, at + NONCE_AT);
        group_at(segment, &nonce, at as u64).map(|_| nonce)
    })
}

/// Finds the queue's batches by their own headers and checksums. It steps over the batches of all
/// queues, so that the body of an intact message is never taken for a batch.
fn carve(segment: &Bytes, within: Range<u64>, queue: QueueId) -> Vec<ScannedEntry> {
    let mut at = within.start as usize;
    let end = within.end as usize;
    let mut entries = Vec::new();
    while at + HEADER_BYTES <= end {
        let Some(batch) = batch_at(segment, at, end) else {
            at += 1;
            continue;
        };
        if batch.queue() == queue {
            let header = batch_header(EntryKind::Copy, UNKNOWN_GENERATION, &batch);
            entries.push(ScannedEntry { header, position: at as u32 });
        }
        at += batch.bytes().len();
    }
    entries
}

/// The intact batch that starts at `at` and does not reach beyond `end`, if there is one.
fn batch_at(segment: &Bytes, at: usize, end: usize) -> Option<Batch> {
    if !Batch::may_start_at(&segment[at..end]) {
        return None;
    }
    Batch::decode(&mut segment.slice(at..end)).ok()
}

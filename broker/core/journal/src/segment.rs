//! A segment file as shared by the shards and the journal thread, and the journal's file names.

mod files;

#[cfg(test)]
pub use files::OPEN_FILES_MAX;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{RwLock, RwLockReadGuard};

use crate::disk::{Disk, DiskFile};
use crate::format::{COLD_FORMAT, Nonce, SegmentHeader, SegmentSeq};
use crate::recovery::scan::ScannedEntry;
use crate::span::ListingCache;
use files::{FilePool, SegmentFile};

/// What the segments of one journal share.
#[derive(Debug)]
pub struct SegmentCaches {
    files: Arc<FilePool>,
    listings: ListingCache,
}

impl SegmentCaches {
    pub fn new(disk: Arc<dyn Disk>) -> Arc<SegmentCaches> {
        Arc::new(SegmentCaches {
            files: Arc::new(FilePool::new(disk)),
            listings: ListingCache::default(),
        })
    }

    pub fn forget_scan(&self) {
        self.listings.forget_scan();
    }
}

/// A segment file. A holder can read it even after it has been freed, because a file is recycled
/// only when nobody else holds it.
pub struct Segment {
    pub seq: SegmentSeq,
    pub file: SegmentFile,
    /// The header as written, whose store id may since have been replaced. `None` if it was
    /// unreadable when the journal was opened.
    pub header: Option<SegmentHeader>,
    /// Bytes of unsettled messages in the segment, as reported by the shards.
    live_bytes: AtomicU64,
    /// Bytes of current checkpoints in the segment, as of the journal thread's last maintenance.
    checkpoint_bytes: AtomicU64,
    /// The entry list, from the first write until it is in the index file.
    entries: RwLock<Option<Vec<ScannedEntry>>>,
    caches: Arc<SegmentCaches>,
}

impl std::fmt::Debug for Segment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Segment({})", self.seq.0)
    }
}

impl Segment {
    /// `file` stays open until [`Segment::seal`]. Without it, the file is opened on demand.
    pub fn new(
        seq: SegmentSeq,
        file: Option<Arc<dyn DiskFile>>,
        header: Option<SegmentHeader>,
        caches: &Arc<SegmentCaches>,
    ) -> Arc<Segment> {
        Arc::new(Segment {
            seq,
            file: SegmentFile::new(segment_name(seq), Arc::clone(&caches.files), file),
            header,
            live_bytes: AtomicU64::new(0),
            checkpoint_bytes: AtomicU64::new(0),
            entries: RwLock::default(),
            caches: Arc::clone(caches),
        })
    }

    pub fn add_entries(&self, written: impl IntoIterator<Item = ScannedEntry>) {
        let mut entries = self.entries.write();
        entries.get_or_insert_default().extend(written);
    }

    /// The entries of a segment that is being written to, ascending by position.
    pub fn open_entries(&self) -> RwLockReadGuard<'_, Option<Vec<ScannedEntry>>> {
        self.entries.read()
    }

    /// Gives up the entry list and the file descriptor. Write the index file first.
    pub fn seal(&self) {
        *self.entries.write() = None;
        self.file.unpin();
    }

    /// Runs `action` on the index file. That is closed afterwards, because it may be deleted.
    pub fn with_index_file<T>(
        &self,
        action: impl FnOnce(&Arc<dyn DiskFile>) -> io::Result<T>,
    ) -> io::Result<T> {
        self.caches.files.with(&index_file_name(self.seq), false, action)
    }

    pub fn listings(&self) -> &ListingCache {
        &self.caches.listings
    }

    pub fn nonce(&self) -> Option<Nonce> {
        self.header.map(|header| header.nonce)
    }

    pub fn is_cold(&self) -> bool {
        self.header.is_some_and(|header| header.format == COLD_FORMAT)
    }

    pub fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Relaxed) + self.checkpoint_bytes.load(Relaxed)
    }

    pub fn set_checkpoint_bytes(&self, bytes: u64) {
        self.checkpoint_bytes.store(bytes, Relaxed);
    }

    pub fn add_live(&self, bytes: u64) {
        self.live_bytes.fetch_add(bytes, Relaxed);
    }

    /// A log never subtracts more than it added.
    pub fn subtract_live(&self, bytes: u64) {
        self.live_bytes.fetch_sub(bytes, Relaxed);
    }
}

pub fn segment_name(seq: SegmentSeq) -> String {
    format!("segment-{:08x}", seq.0)
}

pub fn index_file_name(seq: SegmentSeq) -> String {
    format!("index-{:08x}", seq.0)
}

pub fn spare_name(number: u32) -> String {
    format!("spare-{number:08x}")
}

/// Parses the number from a file name with the prefix `kind`.
pub fn number_in(name: &str, kind: &str) -> Option<u32> {
    let digits = name.strip_prefix(kind)?.strip_prefix('-')?;
    (digits.len() == 8).then(|| u32::from_str_radix(digits, 16).ok()).flatten()
}

//! A segment file as shared by the shards and the journal thread, and the journal's file names.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::disk::DiskFile;
use crate::format::{COLD_FORMAT, Nonce, SegmentHeader, SegmentSeq};

/// A segment file. A holder can read it even after it has been freed, because a file is recycled
/// only when nobody else holds it.
pub struct Segment {
    pub seq: SegmentSeq,
    pub file: Arc<dyn DiskFile>,
    /// The header as written, whose store id may since have been replaced. `None` if it was
    /// unreadable when the journal was opened.
    pub header: Option<SegmentHeader>,
    /// Bytes of unsettled messages in the segment, as reported by the shards.
    live_bytes: AtomicU64,
}

impl std::fmt::Debug for Segment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Segment({})", self.seq.0)
    }
}

impl Segment {
    pub fn new(
        seq: SegmentSeq,
        file: Arc<dyn DiskFile>,
        header: Option<SegmentHeader>,
    ) -> Arc<Segment> {
        Arc::new(Segment { seq, file, header, live_bytes: AtomicU64::new(0) })
    }

    pub fn nonce(&self) -> Option<Nonce> {
        self.header.map(|header| header.nonce)
    }

    pub fn is_cold(&self) -> bool {
        self.header.is_some_and(|header| header.format == COLD_FORMAT)
    }

    pub fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Relaxed)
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

//! The manifest: a record, outside the segments, of which segments and logs exist and how far they
//! were synced. Checksums cannot reveal data that is missing as a whole, so recovery compares the
//! segments with it (guarantee G12).
//!
//! The manifest may lag, but never claims more than is true:
//!
//! - It learns of a group only after that group's sync.
//! - A segment is freed only after the manifest has durably stopped listing it.
//! - Its logs and its segments describe the same moment. A log that still has what the manifest
//!   lists for it has therefore lost nothing in the part of the journal that the manifest covers.

mod file;
mod writer;

pub use file::{FILE_NAMES, ManifestFiles, SENTINEL_NAME, StoredManifest};
pub use writer::{ManifestWriter, PendingChanges};

use std::collections::BTreeMap;

use bellwether_protocol::ids::{Offset, QueueId, StoreId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tracing::error;
use uuid::Uuid;

use crate::format::{EntryHeader, EntryKind, Nonce, SegmentHeader, SegmentSeq, Stamp};
use crate::log_metadata::{self, LogLayout};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    store: [u8; 16],
    /// Higher than the number of every segment that was ever listed.
    next_segment: u32,
    segments: BTreeMap<u32, ListedSegment>,
    logs: BTreeMap<[u8; 16], ListedLog>,
}

/// What the manifest knows of a segment. It repeats the header, which is stored only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedSegment {
    format: u32,
    store: [u8; 16],
    pub nonce: Nonce,
    /// The groups before this position were synced.
    pub synced: u64,
    /// No entry follows `synced`, even if the manifest lags.
    pub is_complete: bool,
}

/// What the manifest knows of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedLog {
    /// The log's last generation, which identifies its layout.
    generation: u64,
    /// The version of the newest metadata record with that layout.
    pub version: u64,
    end: u64,
    /// A recovery could not rule out that the log had lost more. The next one would, because by then
    /// the manifest covers the corrupt location.
    pub is_suspect: bool,
}

/// Changes to a manifest. `None` removes an item.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Changes {
    segments: BTreeMap<u32, Option<ListedSegment>>,
    logs: BTreeMap<[u8; 16], Option<ListedLog>>,
}

impl Manifest {
    pub fn new(store: StoreId) -> Manifest {
        let store = store.0.into_bytes();
        Manifest { store, next_segment: 0, segments: BTreeMap::new(), logs: BTreeMap::new() }
    }

    pub fn store(&self) -> StoreId {
        StoreId(Uuid::from_bytes(self.store))
    }

    pub fn next_segment(&self) -> SegmentSeq {
        SegmentSeq(self.next_segment)
    }

    pub fn segment(&self, seq: SegmentSeq) -> Option<&ListedSegment> {
        self.segments.get(&seq.0)
    }

    pub fn segments(&self) -> impl Iterator<Item = (SegmentSeq, &ListedSegment)> {
        self.segments.iter().map(|(seq, listed)| (SegmentSeq(*seq), listed))
    }

    pub fn log(&self, queue: QueueId) -> Option<&ListedLog> {
        self.logs.get(queue.0.as_bytes())
    }

    pub fn logs(&self) -> impl Iterator<Item = (QueueId, &ListedLog)> {
        self.logs.iter().map(|(queue, listed)| (QueueId(Uuid::from_bytes(*queue)), listed))
    }

    /// Whether the listed logs reflect every entry of the segment that lies before position `end`.
    pub fn covers(&self, seq: SegmentSeq, end: u64) -> bool {
        match self.segment(seq) {
            Some(listed) => listed.is_complete || end <= listed.synced,
            // The segment was about to be freed.
            None => seq < self.next_segment(),
        }
    }

    pub fn apply(&mut self, changes: &Changes) {
        for (seq, listed) in &changes.segments {
            self.next_segment = self.next_segment.max(seq.saturating_add(1));
            match listed {
                Some(listed) => self.segments.insert(*seq, *listed),
                None => self.segments.remove(seq),
            };
        }
        for (queue, listed) in &changes.logs {
            match listed {
                Some(listed) => {
                    let known = self.logs.entry(*queue).or_insert(*listed);
                    *known = listed.after(known);
                }
                None => {
                    self.logs.remove(queue);
                }
            }
        }
    }
}

impl ListedSegment {
    pub fn header(&self, seq: SegmentSeq) -> SegmentHeader {
        let store = StoreId(Uuid::from_bytes(self.store));
        SegmentHeader { format: self.format, store, seq, nonce: self.nonce }
    }
}

impl ListedLog {
    pub fn new(generation: Stamp, version: u64, end: Offset) -> ListedLog {
        ListedLog { generation: generation.0, version, end: end.0, is_suspect: false }
    }

    pub fn generation(&self) -> Stamp {
        Stamp(self.generation)
    }

    /// The log was durable up to this offset.
    pub fn end(&self) -> Offset {
        Offset(self.end)
    }

    /// Combines this with what was known `earlier`. Only a new generation can shorten a log.
    fn after(self, earlier: &ListedLog) -> ListedLog {
        if self.generation != earlier.generation {
            return self;
        }
        ListedLog {
            version: self.version.max(earlier.version),
            end: self.end.max(earlier.end),
            ..self
        }
    }
}

impl Changes {
    /// Lists a segment whose groups are synced up to position `synced`.
    pub fn list_segment(&mut self, header: SegmentHeader, synced: u64, is_complete: bool) {
        let SegmentHeader { format, store, seq, nonce } = header;
        let store = store.0.into_bytes();
        let listed = ListedSegment { format, store, nonce, synced, is_complete };
        self.segments.insert(seq.0, Some(listed));
    }

    pub fn unlist_segment(&mut self, seq: SegmentSeq) {
        self.segments.insert(seq.0, None);
    }

    pub fn list_log(&mut self, queue: QueueId, listed: ListedLog) {
        let known = self.logs.entry(queue.0.into_bytes()).or_default();
        *known = Some(known.map_or(listed, |earlier| listed.after(&earlier)));
    }

    /// Adds the effect of a durable entry that a shard has submitted. Compaction's copies have none.
    pub fn add_entry(&mut self, header: &EntryHeader, payload: &Bytes) {
        let queue = header.queue;
        match header.kind {
            EntryKind::Batch => {
                self.list_log(queue, ListedLog::new(header.generation, 0, header.end()));
            }
            // A staged snapshot counts only from its checkpoint on.
            EntryKind::Copy => {}
            EntryKind::Layout | EntryKind::Checkpoint => {
                match log_metadata::decode(header, payload.clone()) {
                    Ok((LogLayout::Live { lineage, .. }, _)) => {
                        let end = lineage.truncated_at().max(header.base);
                        self.list_log(queue, ListedLog::new(lineage.last(), header.version, end));
                    }
                    Ok((LogLayout::Dropped, _)) => {
                        self.logs.insert(queue.0.into_bytes(), None);
                    }
                    Err(error) => error!(%queue, %error, "an invalid metadata record was written"),
                }
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.logs.is_empty()
    }

    fn unlisted_segments(&self) -> impl Iterator<Item = SegmentSeq> {
        let unlisted = self.segments.iter().filter(|(_, listed)| listed.is_none());
        unlisted.map(|(seq, _)| SegmentSeq(*seq))
    }
}

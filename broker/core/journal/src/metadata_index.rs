//! The metadata index: tracks where each queue's metadata records are on disk, and which of them
//! compaction must keep.

use std::collections::HashMap;

use bellwether_protocol::ids::QueueId;

use crate::format::{EntryHeader, EntryKind, SegmentSeq, Stamp};
use crate::span::FRAMING_BYTES;

/// A segment in which this many logs were both created and dropped is compacted early. Such a log
/// takes about as much memory as disk space, so the limit on dead bytes alone would let short-lived
/// queues occupy hundreds of megabytes of memory.
pub const SHORT_LIVED_LOGS_MAX: usize = 4096;

/// A metadata record's header and disk location.
#[derive(Clone, Copy, Debug)]
pub struct MetadataRef {
    pub header: EntryHeader,
    pub segment: SegmentSeq,
    pub position: u32,
}

impl MetadataRef {
    /// The record's length with its directory entries.
    pub fn disk_bytes(&self) -> u64 {
        u64::from(self.header.length) + FRAMING_BYTES
    }

    /// Whether the record marks its log as dropped.
    pub fn is_tombstone(&self) -> bool {
        self.header.kind == EntryKind::Layout && self.header.generation == Stamp(0)
    }
}

/// All metadata records on disk.
#[derive(Debug, Default)]
pub struct MetadataIndex {
    queues: HashMap<QueueId, QueueMetadata>,
    segments: HashMap<SegmentSeq, Vec<QueueId>>,
    /// The number of dropped logs whose records are all in one segment, by that segment.
    short_lived: HashMap<SegmentSeq, usize>,
    /// The disk space of the current checkpoints, by segment.
    checkpoint_bytes: HashMap<SegmentSeq, u64>,
    /// The queue and segment of each corrupt metadata record that recovery found.
    unreadable: Vec<(QueueId, SegmentSeq)>,
}

/// The metadata records of one queue.
#[derive(Debug)]
struct QueueMetadata {
    /// The newest record, which defines the log's layout.
    newest: MetadataRef,
    /// The newest checkpoint, unless the log was dropped since.
    checkpoint: Option<MetadataRef>,
    /// Number of records on disk, obsolete ones included.
    count: u32,
    /// Its records have been in more than one segment.
    scattered: bool,
}

impl MetadataIndex {
    /// Adds a record that is on disk. A queue's records arrive in ascending version order, except
    /// for compaction's copies of current ones.
    pub fn insert(&mut self, register: MetadataRef) {
        let queue = register.header.queue;
        self.segments.entry(register.segment).or_default().push(queue);
        let held = self.queues.entry(queue).or_insert(QueueMetadata {
            newest: register,
            checkpoint: None,
            count: 0,
            scattered: false,
        });
        let previous = held.checkpoint;
        held.count += 1;
        held.scattered |= register.segment != held.newest.segment;
        if register.is_tombstone() && !held.scattered && held.count > 1 {
            *self.short_lived.entry(register.segment).or_default() += 1;
        }
        let version = register.header.version;
        if version >= held.newest.header.version {
            held.newest = register;
        }
        if register.is_tombstone() {
            // Compaction may copy a tombstone after the checkpoint of a log that has been created
            // since.
            held.checkpoint = held.checkpoint.filter(|known| known.header.version > version);
        }
        let newest = held.checkpoint.is_none_or(|known| version >= known.header.version);
        if register.header.kind == EntryKind::Checkpoint && newest && !held.newest.is_tombstone() {
            held.checkpoint = Some(register);
        }
        if let Some(current) = held.checkpoint {
            *self.checkpoint_bytes.entry(current.segment).or_default() += current.disk_bytes();
        }
        if let Some(previous) = previous
            && let Some(bytes) = self.checkpoint_bytes.get_mut(&previous.segment)
        {
            *bytes -= previous.disk_bytes();
        }
    }

    /// The disk space of the current checkpoints in a segment.
    pub fn checkpoint_bytes_in(&self, segment: SegmentSeq) -> u64 {
        self.checkpoint_bytes.get(&segment).copied().unwrap_or(0)
    }

    /// Records a corrupt metadata record, which only shows that the log existed.
    pub fn unreadable(&mut self, queue: QueueId, segment: SegmentSeq) {
        self.unreadable.push((queue, segment));
    }

    /// Whether freeing the segment would forget at least [`SHORT_LIVED_LOGS_MAX`] dropped logs.
    pub fn has_many_short_lived_logs(&self, segment: SegmentSeq) -> bool {
        self.short_lived.get(&segment).is_some_and(|logs| *logs >= SHORT_LIVED_LOGS_MAX)
    }

    /// The current metadata records in a segment. They must be copied before it is freed.
    pub fn needed_in(&self, segment: SegmentSeq) -> Vec<MetadataRef> {
        let mut queues = self.segments.get(&segment).cloned().unwrap_or_default();
        queues.sort_unstable();
        queues.dedup();
        let mut needed = Vec::new();
        for held in queues.iter().filter_map(|queue| self.queues.get(queue)) {
            // A tombstone must be kept as long as an older record could resurrect the log. Records
            // in its own segment cannot, because they are freed together with it.
            let forgettable = held.newest.is_tombstone()
                && (held.count == 1 || !held.scattered)
                && !self.unreadable.iter().any(|(queue, _)| *queue == held.newest.header.queue);
            if held.newest.segment == segment && !forgettable {
                needed.push(held.newest);
            }
            let older =
                held.checkpoint.filter(|one| one.header.version < held.newest.header.version);
            needed.extend(older.filter(|one| one.segment == segment));
        }
        needed
    }

    /// Removes the records of a freed segment.
    pub fn remove_segment(&mut self, segment: SegmentSeq) {
        self.checkpoint_bytes.remove(&segment);
        self.short_lived.remove(&segment);
        self.unreadable.retain(|(_, at)| *at != segment);
        for queue in self.segments.remove(&segment).unwrap_or_default() {
            if let Some(held) = self.queues.get_mut(&queue) {
                held.count -= 1;
                if held.count == 0 {
                    self.queues.remove(&queue);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    fn record(kind: EntryKind, generation: u64, version: u64, segment: u32) -> MetadataRef {
        let (queue, generation) = (QueueId(uuid::Uuid::nil()), Stamp(generation));
        let header = EntryHeader {
            kind,
            record_kind: 0,
            length: 0,
            crc: 0,
            count: 0,
            queue,
            generation,
            base: Offset(0),
            version,
        };
        MetadataRef { header, segment: SegmentSeq(segment), position: 0 }
    }

    #[test]
    fn only_the_current_checkpoint_counts_as_live() {
        let mut index = MetadataIndex::default();
        let mut insert = |record| {
            index.insert(record);
            [1, 2, 3].map(|segment| index.checkpoint_bytes_in(SegmentSeq(segment)) / FRAMING_BYTES)
        };
        assert_eq!(insert(record(EntryKind::Checkpoint, 1, 2, 1)), [1, 0, 0]);
        assert_eq!(insert(record(EntryKind::Checkpoint, 1, 3, 2)), [0, 1, 0]);
        assert_eq!(insert(record(EntryKind::Layout, 1, 4, 3)), [0, 1, 0], "a truncation");
        assert_eq!(insert(record(EntryKind::Checkpoint, 1, 3, 3)), [0, 0, 1], "a copy");
        assert_eq!(insert(record(EntryKind::Layout, 0, 5, 3)), [0, 0, 0], "a tombstone");
    }

    /// G8: without the tombstone, the layout in the other segment would bring the log back.
    #[test]
    fn tombstone_is_forgotten_only_together_with_all_older_records() {
        for (created_in, needed) in [(1, 1), (2, 0)] {
            let mut index = MetadataIndex::default();
            index.insert(record(EntryKind::Layout, 1, 1, created_in));
            index.insert(record(EntryKind::Layout, 0, 2, 2));
            assert_eq!(index.needed_in(SegmentSeq(2)).len(), needed);
        }
    }

    /// If the next startup found only the corrupt record, the deleted queue's log would return
    /// (G8).
    #[test]
    fn a_tombstone_is_kept_as_long_as_a_corrupt_record_of_its_log_exists() {
        let mut index = MetadataIndex::default();
        let tombstone = record(EntryKind::Layout, 0, 2, 2);
        index.unreadable(tombstone.header.queue, SegmentSeq(1));
        index.insert(tombstone);
        assert_eq!(index.needed_in(SegmentSeq(2)).len(), 1);
        index.remove_segment(SegmentSeq(1));
        assert!(index.needed_in(SegmentSeq(2)).is_empty());
    }

    /// If the checkpoint were freed with its segment, the next startup would find the log without a
    /// starting point (G1).
    #[test]
    fn a_new_logs_checkpoint_is_kept_when_the_old_logs_tombstone_is_copied_after_it() {
        let mut index = MetadataIndex::default();
        let tombstone = |segment| record(EntryKind::Layout, 0, 2, segment);
        index.insert(tombstone(1));
        index.insert(record(EntryKind::Layout, 3, 4, 2));
        index.insert(record(EntryKind::Checkpoint, 3, 5, 2));
        index.insert(tombstone(2));
        index.insert(record(EntryKind::Layout, 3, 7, 3));
        let needed = index.needed_in(SegmentSeq(2));
        assert_eq!(needed.iter().map(|one| one.header.version).collect::<Vec<_>>(), [5]);
    }
}

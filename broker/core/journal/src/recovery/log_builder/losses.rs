//! Decides which logs have lost data.
//!
//! Where the manifest covers a corrupt location, it does not matter what was stored there: a log
//! that has its listed layout, reaches its listed end and has no gap was not hit. Elsewhere, a
//! location of unknown contents may have hit every log that has no later append.
//!
//! Batches below a checkpoint are needed only if they hold retained messages, which only the queue's
//! state can tell. See [`crate::Journal::missing_messages`].

use std::collections::BTreeSet;

use bellwether_protocol::ids::{Epoch, QueueId};

use super::{LogBuilder, PartialLog};
use crate::format::{EntryHeader, EntryKind, SegmentSeq, Stamp};
use crate::manifest::ListedLog;
use crate::metadata_index::MetadataRef;
use crate::recovery::scan::Corruption;

impl LogBuilder {
    /// Whether the manifest reflects whatever was stored at a corrupt location.
    pub fn is_covered(&self, segment: SegmentSeq, corruption: &Corruption) -> bool {
        self.manifest.as_ref().is_some_and(|manifest| manifest.covers(segment, corruption.end))
    }

    pub(super) fn listed(&self, queue: QueueId) -> Option<ListedLog> {
        self.manifest.as_ref()?.log(queue).copied()
    }

    /// Adds the logs that only the manifest or a corrupt metadata record names. They must not look as
    /// if they had never existed, because an empty log would pass for a complete one.
    ///
    /// Batches without a metadata record add no log: most belong to deleted queues, which could not
    /// be rebuilt from any replica (guarantee G8).
    pub(super) fn add_missing_logs(&mut self, newest_version: impl Fn(QueueId) -> Option<u64>) {
        let mut add = |queue: QueueId, generation: Stamp, version: u64| {
            // A newer record of a queue without a log is its tombstone.
            if newest_version(queue).is_none_or(|newest| version > newest) {
                let store = self.store;
                let unknown = || PartialLog::unknown(queue, generation, store);
                self.logs.entry(queue).or_insert_with(unknown);
            }
        };
        if let Some(manifest) = &self.manifest {
            for (queue, listed) in manifest.logs() {
                add(queue, listed.generation(), listed.version);
            }
        }
        for (_, corruption) in &self.damage {
            if let Some(header) = corruption.header
                && header.is_metadata()
            {
                add(header.queue, header.generation, header.version);
            }
        }
    }

    /// Takes out the logs that the manifest knows to be deleted, and whose tombstones are lost
    /// (guarantee G8).
    pub(super) fn take_deleted_logs(&mut self) -> Vec<PartialLog> {
        let Some(manifest) = &self.manifest else { return Vec::new() };
        if self.damage.is_empty() && !self.has_lost_segments {
            return Vec::new();
        }
        let mut deleted: BTreeSet<QueueId> =
            self.logs.keys().copied().filter(|queue| manifest.log(*queue).is_none()).collect();
        // A log with a later record was created after the manifest's last update.
        for record in &self.metadata {
            if !manifest.covers(record.segment, u64::from(record.position) + 1) {
                deleted.remove(&record.header.queue);
            }
        }
        for (segment, damage) in &self.damage {
            if let Some(header) = damage.header
                && !self.is_covered(*segment, damage)
            {
                deleted.remove(&header.queue);
            }
        }
        deleted.iter().filter_map(|queue| self.logs.remove(queue)).collect()
    }

    /// Marks every log that a corrupt location may have affected.
    pub(super) fn attribute_corruption(&mut self) {
        let damage = std::mem::take(&mut self.damage);
        for (segment, corruption) in &damage {
            let Corruption { position, header, what, .. } = corruption;
            let what = format!("segment {} at {position}: {what}", segment.0);
            let is_covered = self.is_covered(*segment, corruption);
            let Some(header) = header else {
                if !is_covered {
                    self.suspect_all(*segment, *position, &what);
                }
                continue;
            };
            let is_listed = self.listed(header.queue).is_some();
            let Some(partial) = self.logs.get_mut(&header.queue) else { continue };
            if !header.is_metadata() {
                partial.add_corrupt_batch(header, what);
            } else if is_current(header, &self.metadata) {
                partial.cause.get_or_insert_with(|| what.clone());
                if !(is_covered && is_listed) {
                    partial.damage.get_or_insert(what);
                }
            }
        }
        self.damage = damage;
    }

    /// Handles a location that may have held a batch, a truncation or a copy of any log. Trusting a
    /// log could mean serving one that lacks confirmed messages.
    fn suspect_all(&mut self, segment: SegmentSeq, position: u64, what: &str) {
        // A cold segment is written out of order, and one without a header may be cold.
        let file = &self.segments[&segment];
        let is_in_order = file.header.is_some() && !file.is_cold();
        for partial in self.logs.values_mut() {
            // A log created or rebuilt since the store id changed has nothing in the older segments.
            let is_newer = segment < self.first_segment
                && partial.log.lineage.root() >= self.first_segment.first_stamp();
            // Any loss before a later append is a gap.
            let continues = is_in_order && partial.last_append > Some((segment, position));
            if !is_newer && !continues {
                let what = || format!("{what}; the data may have belonged to this log");
                partial.damage.get_or_insert_with(what);
            }
        }
    }
}

/// Whether no valid metadata record supersedes a corrupt one.
fn is_current(header: &EntryHeader, valid: &[MetadataRef]) -> bool {
    let supersedes = |other: &EntryHeader| {
        let can_replace = header.kind != EntryKind::Checkpoint || other.kind == header.kind;
        other.queue == header.queue && other.version >= header.version && can_replace
    };
    !valid.iter().any(|record| supersedes(&record.header))
}

impl PartialLog {
    /// Notes what the directory says of a corrupt batch. If no copy replaces the batch, it is a gap.
    fn add_corrupt_batch(&mut self, header: &EntryHeader, what: String) {
        if !self.log.lineage.includes(header.generation, header.base, header.end()) {
            return;
        }
        self.add_epoch(Epoch(header.version), header.base);
        self.known_end = self.known_end.max(header.end());
        if self.log.checkpointed.is_none_or(|(at, _)| header.end() > at) {
            self.cause.get_or_insert(what);
        }
    }

    /// Whether the log has changed, by a truncation or a snapshot, since the manifest listed it.
    pub(super) fn supersedes(&self, listed: &ListedLog) -> bool {
        self.log.lineage.last() != listed.generation() && self.version > Some(listed.version)
    }

    /// Whether the log lacks the metadata record that gave it its listed layout.
    pub(super) fn lacks_layout_of(&self, listed: &ListedLog) -> bool {
        self.version.is_none() || self.log.lineage.last() != listed.generation()
    }
}

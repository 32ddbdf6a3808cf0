//! Snapshot installation: replaces a log atomically. The snapshot's batches are written under an
//! unused generation, and a single metadata record then makes that generation the log.
//!
//! A snapshot can also *extend* the log. Its generation then follows the log's own, as after a
//! truncation at the log end, so the batches that the log already has stay where they are.

use bellwether_log::{Batch, EpochHistory};
use bellwether_protocol::ids::{Offset, QueueId, StoreId};
use bytes::Bytes;

use super::{InFlightKind, Logs};
use crate::format::{EntryKind, Stamp};
use crate::log::{Log, SinceCheckpoint};
use crate::log_metadata;
use crate::log_metadata::Lineage;
use crate::{Checkpoint, LogCondition};

/// Upper bounds in bytes for a new log's metadata record: its fixed overhead, and the two numbers
/// of each epoch or generation.
const METADATA_OVERHEAD_BYTES: u64 = 128;
const EPOCH_BYTES: u64 = 20;

/// A snapshot that has not replaced its log yet.
pub struct Staging {
    pub log: Log,
    pub checkpoint: Checkpoint,
    pub committed: bool,
    /// The end of the log, if the snapshot extends it.
    extends: Option<Offset>,
}

impl Logs {
    /// Whether a snapshot with `epochs` epochs and `state_bytes` bytes of state can be stored. It
    /// is written as one entry, and an entry larger than a segment would block the journal forever.
    #[must_use]
    pub fn snapshot_fits(&self, epochs: usize, state_bytes: usize) -> bool {
        let needs = METADATA_OVERHEAD_BYTES + EPOCH_BYTES * epochs as u64 + state_bytes as u64;
        needs <= self.shared.entry_bytes_max
    }

    /// Begins to replace the queue's log with a snapshot of its state as of `at`, creating the log
    /// if there is none. Add the live batches below `at` with [`Logs::stage_live`], then call
    /// [`Logs::commit_snapshot`].
    ///
    /// The old log stays intact, even across a crash, until the commit is durable
    /// ([`crate::JournalEvent::Installed`]). An earlier uncommitted snapshot is discarded. `store`
    /// is the replica's store id from then on.
    ///
    /// # Panics
    /// If the state is too large: see [`Logs::snapshot_fits`].
    pub fn stage_snapshot(
        &mut self,
        queue: QueueId,
        store: StoreId,
        at: Offset,
        high_watermark: Offset,
        epochs: EpochHistory,
        state: Bytes,
    ) {
        let fits = self.snapshot_fits(epochs.starts().len(), state.len());
        assert!(fits, "the state of queue {queue}, of {} bytes, does not fit", state.len());
        let mut log = Log::new(queue, Lineage::new(self.shared.next_stamp(), store));
        log.epochs = epochs;
        let checkpoint = Checkpoint { at, high_watermark, state };
        self.staging.insert(queue, Staging { log, checkpoint, committed: false, extends: None });
    }

    /// Whether such a snapshot can extend the queue's log: the log is intact, and the metadata
    /// record also holds its generations.
    #[must_use]
    pub fn can_extend(&self, queue: QueueId, epochs: usize, state_bytes: usize) -> bool {
        self.logs.get(&queue).is_some_and(|log| {
            log.condition == LogCondition::Ok
                && !log.kept_corrupt
                && self.snapshot_fits(epochs + log.lineage.generation_count(), state_bytes)
        })
    }

    /// Makes the snapshot that was just staged extend the log, whose batches and store id then
    /// remain. Stage only the batches from the log end on, and abandon the snapshot before the log
    /// is appended to or truncated. Check [`Logs::can_extend`] first.
    ///
    /// # Panics
    /// If no snapshot of the queue is staged, or it ends below the log end.
    pub fn extend_with_snapshot(&mut self, queue: QueueId) {
        let end = self.end(queue);
        let staging = self.staged(queue);
        assert!(end <= staging.checkpoint.at, "the snapshot of queue {queue} ends below {end}");
        staging.extends = Some(end);
    }

    /// Gives the staged snapshot another committed state, and keeps its batches, which must lie below
    /// `at`.
    ///
    /// # Panics
    /// If no snapshot of the queue is staged, or the state is too large.
    pub fn restage_snapshot(
        &mut self,
        queue: QueueId,
        at: Offset,
        epochs: EpochHistory,
        state: Bytes,
    ) {
        let fits = self.snapshot_fits(epochs.starts().len(), state.len());
        assert!(fits, "the state of queue {queue}, of {} bytes, does not fit", state.len());
        let staging = self.staged(queue);
        staging.log.epochs = epochs;
        staging.checkpoint = Checkpoint { at, high_watermark: at, state };
    }

    /// Stages one live batch of the snapshot. Batches must ascend and lie below its `at`.
    ///
    /// # Panics
    /// If no snapshot of the queue is staged, or the batch is not below `at`.
    pub fn stage_live(&mut self, batch: Batch) {
        self.assert_fits(&batch);
        let queue = batch.queue();
        let staging = self.staged(queue);
        assert!(batch.end() <= staging.checkpoint.at, "{batch:?} lies beyond the snapshot");
        assert!(staging.extends <= Some(batch.base()), "{batch:?} lies within the extended log");
        staging.log.track_pending(&batch);
        let generation = staging.log.lineage.last();
        self.buffer_batch(EntryKind::Copy, generation, &batch);
    }

    /// Atomically replaces the log with the fully staged snapshot.
    ///
    /// # Panics
    /// If no snapshot of the queue is staged, or the log that it extends has changed.
    pub fn commit_snapshot(&mut self, queue: QueueId) {
        let lineage = self.lineage_after_install(queue);
        let version = self.shared.next_stamp();
        let staging = self.staged(queue);
        staging.committed = true;
        let Staging { log, checkpoint, .. } = staging;
        let made = log_metadata::checkpoint(queue, version, &lineage, &log.epochs, checkpoint);
        // Free the state, which may be large. The metadata record has its own copy.
        checkpoint.state = Bytes::new();
        self.buffer_metadata(made, InFlightKind::Install { staged: lineage.last() });
    }

    /// Discards the staged snapshot. Does nothing if it is committed or there is none.
    pub fn abandon_snapshot(&mut self, queue: QueueId) {
        if self.staging.get(&queue).is_some_and(|staging| !staging.committed) {
            self.staging.remove(&queue);
        }
    }

    fn lineage_after_install(&mut self, queue: QueueId) -> Lineage {
        let staging = self.staged(queue);
        let Some(end) = staging.extends else { return staging.log.lineage.clone() };
        let generation = staging.log.lineage.last();
        let log = self.log(queue);
        let is_unchanged = log.end == end && log.lineage.last() < generation;
        assert!(is_unchanged, "the log of queue {queue} changed while a snapshot extended it");
        let mut lineage = log.lineage.clone();
        lineage.truncate(end, generation);
        lineage
    }

    fn staged(&mut self, queue: QueueId) -> &mut Staging {
        let staging = self.staging.get_mut(&queue);
        let staging = staging.unwrap_or_else(|| panic!("queue {queue} has no snapshot staged"));
        assert!(!staging.committed, "the snapshot of queue {queue} is already committed");
        staging
    }

    /// Installs a committed snapshot that has become durable. Returns the log's new end, or `None`
    /// if another snapshot has been staged since.
    pub(super) fn install(&mut self, queue: QueueId, generation: Stamp) -> Option<Offset> {
        let staging = self.staging.get(&queue)?;
        if !staging.committed || staging.log.lineage.root() != generation {
            return None;
        }
        let Staging { mut log, checkpoint, extends, .. } = self.staging.remove(&queue)?;
        if let Some(end) = extends {
            let kept = self.logs.remove(&queue).expect("a log is removed with its snapshot");
            let mut staged = std::mem::replace(&mut log, kept);
            log.truncate(end, generation);
            log.epochs = std::mem::take(&mut staged.epochs);
            log.since_checkpoint = SinceCheckpoint::default();
            log.absorb(staged);
        }
        let at = checkpoint.at;
        (log.start, log.end, log.durable) = (at, at, at);
        log.checkpointed = Some((at, checkpoint.high_watermark));
        log.fold();
        self.cache.remove(queue);
        let replaced = self.logs.insert(queue, log);
        self.uncount_corrupt(replaced);
        Some(at)
    }
}

//! A shard's interface to the journal: append, truncate, checkpoint, read and compact the logs of
//! its queues. It runs on the shard's task, and never blocks or touches a file.

mod cache;
mod compaction;
mod completions;
mod corruption;
mod deferred;
mod memory;
mod reading;
mod size_limit;
mod snapshot;
mod space;
mod tail;

pub use size_limit::Excess;
pub use space::Headroom;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bellwether_log::{Batch, EpochHistory};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId, StoreId};
use bytes::Bytes;
use rustc_hash::FxHashMap;
use tracing::error;

use self::cache::Cache;
use self::snapshot::Staging;
use crate::disk::Disk;
use crate::format::{EntryHeader, EntryKind, SegmentSeq, Stamp};
use crate::log::{Log, SinceCheckpoint};
use crate::log_metadata;
use crate::log_metadata::{Lineage, LogLayout, MetadataRecord};
use crate::shared::{Entry, Shared, Work};
use crate::span::FRAMING_BYTES;
use crate::{Checkpoint, DiskLevel, JournalConfig, LogCondition};
use compaction::PendingTrim;

/// The logs of one shard. `append`, `truncate`, `checkpoint` and similar calls buffer entries,
/// which [`Logs::flush`] hands to the journal thread in order. Nothing is durable until
/// [`Logs::poll_events`] reports it.
pub struct Logs {
    shard: usize,
    shared: Arc<Shared>,
    disk: Arc<dyn Disk>,
    logs: FxHashMap<QueueId, Log>,
    staging: FxHashMap<QueueId, Staging>,
    /// Entries buffered since the last flush.
    buffered: Vec<Entry>,
    buffered_bytes: u64,
    /// How many of the buffered entries may wait for a later flush.
    deferred: usize,
    /// Memory cost of all entries in `in_flight`.
    in_flight_bytes: u64,
    /// One item per entry that is buffered or flushed but not yet reported durable, oldest first.
    in_flight: VecDeque<InFlightEntry>,
    cache: Cache,
    reported: memory::ReportedMemory,
    /// Queues whose checkpoint is due.
    checkpoint_due: Vec<QueueId>,
    pending_trims: HashMap<SegmentSeq, Vec<PendingTrim>>,
    thresholds: Thresholds,
}

/// The log growth at which a checkpoint is due.
#[derive(Clone, Copy, Debug)]
struct Thresholds {
    bytes: u64,
    batches: u64,
}

/// An entry whose disk position is not known yet.
#[derive(Clone, Copy, Debug)]
struct InFlightEntry {
    queue: QueueId,
    generation: Stamp,
    kind: InFlightKind,
    cost: u64,
}

#[derive(Clone, Copy, Debug)]
enum InFlightKind {
    Batch {
        base: Offset,
    },
    Staged {
        base: Offset,
    },
    /// The log was created or truncated.
    Layout,
    Checkpoint,
    /// A staged snapshot was committed.
    Install {
        staged: Stamp,
    },
    Drop,
}

impl Logs {
    pub(crate) fn new(
        shard: usize,
        shared: Arc<Shared>,
        disk: Arc<dyn Disk>,
        logs: FxHashMap<QueueId, Log>,
        config: &JournalConfig,
    ) -> Logs {
        let shards = shared.shards() as u64;
        let checkpoint_due = Vec::new();
        let corrupt_logs = logs.values().filter(|log| log.condition != LogCondition::Ok).count();
        shared.corrupt_logs.fetch_add(corrupt_logs, Relaxed);
        Logs {
            shard,
            shared,
            disk,
            logs,
            staging: FxHashMap::default(),
            buffered: Vec::new(),
            buffered_bytes: 0,
            deferred: 0,
            in_flight_bytes: 0,
            in_flight: VecDeque::new(),
            cache: Cache::new(config.cache_bytes / shards, config.cached_batch_overhead),
            reported: memory::ReportedMemory::default(),
            checkpoint_due,
            pending_trims: HashMap::new(),
            thresholds: Thresholds {
                bytes: config.checkpoint_bytes,
                batches: config.checkpoint_batches,
            },
        }
    }

    /// The data directory, for work in the background.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.disk)
    }

    /// The queues that have a log here, corrupt ones included.
    pub fn queues(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.logs.keys().copied()
    }

    #[must_use]
    pub fn contains(&self, queue: QueueId) -> bool {
        self.logs.contains_key(&queue)
    }

    /// Creates an empty log that starts at offset 0. The creation is durable before anything
    /// appended to the log.
    ///
    /// # Panics
    /// If the queue already has a log.
    pub fn create(&mut self, queue: QueueId) {
        self.create_as(queue, self.shared.store);
    }

    /// Like `create`, for a replica whose store id differs from the data directory's.
    ///
    /// # Panics
    /// If the queue already has a log.
    pub fn create_as(&mut self, queue: QueueId, store: StoreId) {
        assert!(!self.contains(queue), "queue {queue} already has a log");
        let log = Log::new(queue, Lineage::new(self.shared.next_stamp(), store));
        let shape = layout_of(&log);
        self.logs.insert(queue, log);
        self.buffer_metadata(
            log_metadata::shape(queue, self.shared.next_stamp(), &shape),
            InFlightKind::Layout,
        );
    }

    /// Durably deletes the log and any staged snapshot. Call it only on a tombstone, or when the
    /// replica has moved away. Does nothing if there is neither. The same queue may be created
    /// again.
    pub fn remove(&mut self, queue: QueueId) {
        let staged = self.staging.remove(&queue).is_some();
        let removed = self.logs.remove(&queue);
        if removed.is_none() && !staged {
            return;
        }
        self.uncount_corrupt(removed);
        self.cache.remove(queue);
        let dropped = log_metadata::shape(queue, self.shared.next_stamp(), &LogLayout::Dropped);
        self.buffer_metadata(dropped, InFlightKind::Drop);
    }

    /// Those of `queues` that cannot reappear after a crash: they have no log, no staged snapshot
    /// and no write in flight.
    #[must_use]
    pub fn durably_removed(&self, queues: &[QueueId]) -> Vec<QueueId> {
        let under_way: HashSet<QueueId> = self.in_flight.iter().map(|sent| sent.queue).collect();
        let held = |queue: &QueueId| {
            self.logs.contains_key(queue)
                || self.staging.contains_key(queue)
                || under_way.contains(queue)
        };
        queues.iter().copied().filter(|queue| !held(queue)).collect()
    }

    /// Whether the log can be trusted. `None` if there is no such log.
    #[must_use]
    pub fn condition(&self, queue: QueueId) -> Option<&LogCondition> {
        self.logs.get(&queue).map(|log| &log.condition)
    }

    /// Marks the log corrupt, because a read found corruption or its state cannot be restored.
    /// Nothing is deleted.
    pub fn quarantine(&mut self, queue: QueueId, what: String) {
        let log = self.log_mut(queue);
        let before = std::mem::replace(&mut log.condition, LogCondition::Corrupt(what));
        let kept = log.kept_corrupt;
        if before == LogCondition::Ok && !kept {
            self.shared.corrupt_logs.fetch_add(1, Relaxed);
        }
    }

    /// Keeps a corrupt log in use because there is no other replica. Readable data is served, and
    /// corrupt data is preserved for manual repair.
    pub fn keep_corrupt(&mut self, queue: QueueId) {
        let log = self.log_mut(queue);
        if log.condition == LogCondition::Ok && !std::mem::replace(&mut log.kept_corrupt, true) {
            self.shared.corrupt_logs.fetch_add(1, Relaxed);
        }
    }

    /// Updates the count of corrupt logs after a log was removed or replaced.
    fn uncount_corrupt(&self, gone: Option<Log>) {
        if gone.is_some_and(|log| log.condition != LogCondition::Ok || log.kept_corrupt) {
            self.shared.corrupt_logs.fetch_sub(1, Relaxed);
        }
    }

    /// The log start offset: every record from here on is stored. Read live messages below it with
    /// [`Logs::read_live`].
    ///
    /// # Panics
    /// If the queue has no log. The same applies to the methods below, unless they say otherwise.
    #[must_use]
    pub fn start(&self, queue: QueueId) -> Offset {
        self.log(queue).start
    }

    /// The log end offset, including appends that are not yet durable.
    #[must_use]
    pub fn end(&self, queue: QueueId) -> Offset {
        self.log(queue).end
    }

    /// Whether no batch spans `offset`, so that the log can be resumed or truncated there. Below a
    /// stream's checkpoint that may be unknown, which counts as `true`.
    #[must_use]
    pub fn is_batch_boundary(&self, queue: QueueId, offset: Offset) -> bool {
        self.log(queue).batch_base(offset) == offset.min(self.end(queue))
    }

    /// Every record below this offset is durable on this broker.
    #[must_use]
    pub fn durable(&self, queue: QueueId) -> Offset {
        self.log(queue).durable
    }

    /// The store id under which this replica takes part in replication.
    #[must_use]
    pub fn store(&self, queue: QueueId) -> StoreId {
        self.log(queue).lineage.store()
    }

    /// The log's epoch history.
    #[must_use]
    pub fn epochs(&self, queue: QueueId) -> &EpochHistory {
        &self.log(queue).epochs
    }

    /// Offset and high watermark of the last checkpoint, whether submitted or recovered.
    #[must_use]
    pub fn checkpointed(&self, queue: QueueId) -> Option<(Offset, Offset)> {
        self.log(queue).checkpointed
    }

    /// Appends a batch, which is readable at once.
    ///
    /// # Panics
    /// If the batch does not begin at the log end, the log is corrupt, or a snapshot is about to
    /// replace the log.
    pub fn append(&mut self, batch: Batch) {
        let queue = batch.queue();
        self.assert_fits(&batch);
        let replaced = self.staging.get(&queue).is_some_and(|staging| staging.committed);
        assert!(!replaced, "queue {queue} is about to be replaced by a snapshot");
        let thresholds = self.thresholds;
        let log = self.log_mut(queue);
        assert_eq!(log.condition, LogCondition::Ok, "queue {queue} is corrupt");
        log.append(&batch);
        let generation = log.lineage.last();
        if log.since_checkpoint.crossed_threshold(thresholds.bytes, thresholds.batches) {
            self.checkpoint_due.push(queue);
        }
        self.buffer_batch(EntryKind::Batch, generation, &batch);
        self.cache.push(batch);
        self.trim_cache();
    }

    /// Log truncation: permanently removes everything from `to` on. If `to` falls inside a batch,
    /// the whole batch is removed. Returns the new end. [`crate::JournalEvent::Durable`] reports
    /// when the truncation is durable.
    ///
    /// # Panics
    /// If the new end is below the last checkpoint, which would remove committed records.
    pub fn truncate(&mut self, queue: QueueId, to: Offset) -> Offset {
        let (generation, version) = (self.shared.next_stamp(), self.shared.next_stamp());
        let log = self.log_mut(queue);
        let end = log.truncate(to, generation);
        let floor = log.checkpointed.map_or(Offset(0), |(at, _)| at);
        assert!(end >= floor, "queue {queue} truncated to {end}, below its checkpoint at {floor}");
        let shape = layout_of(log);
        self.cache.truncate(queue, end);
        self.buffer_metadata(log_metadata::shape(queue, version, &shape), InFlightKind::Layout);
        end
    }

    /// Stores the queue's state as of offset `at`. Older checkpoints become obsolete once this one
    /// is durable.
    ///
    /// # Panics
    /// If `at` is beyond the log end or below the last checkpoint.
    pub fn checkpoint(&mut self, queue: QueueId, at: Offset, high_watermark: Offset, state: Bytes) {
        let version = self.shared.next_stamp();
        let bytes_max = self.shared.entry_bytes_max;
        let log = self.log_mut(queue);
        let before = log.checkpointed.map_or(Offset(0), |(at, _)| at);
        assert!(before <= at && at <= log.end, "checkpoint of queue {queue} at {at}");
        log.since_checkpoint = SinceCheckpoint::default();
        let kept = Checkpoint { at, high_watermark, state };
        let made = log_metadata::checkpoint(queue, version, &log.lineage, &log.epochs, &kept);
        if made.payload.len() as u64 > bytes_max {
            // The previous checkpoint stays valid, and the log since then is kept for replay.
            return error!(%queue, bytes = made.payload.len(), bytes_max, "checkpoint does not fit into a segment");
        }
        log.checkpointed = Some((at, high_watermark));
        log.fold();
        self.buffer_metadata(made, InFlightKind::Checkpoint);
    }

    /// Takes the queues whose checkpoint is due. A queue that is not checkpointed now is returned
    /// again after its log has grown by the same threshold.
    pub fn take_checkpoint_due(&mut self) -> Vec<QueueId> {
        std::mem::take(&mut self.checkpoint_due)
    }

    /// The disk space of the batches that were appended since the last checkpoint.
    #[must_use]
    pub fn growth_since_checkpoint(&self, queue: QueueId) -> u64 {
        let since = &self.log(queue).since_checkpoint;
        since.bytes + since.batches * FRAMING_BYTES
    }

    /// The dead bytes that only a new checkpoint can free, counted again for each compaction that
    /// has had to keep them.
    #[must_use]
    pub fn waste_since_checkpoint(&self, queue: QueueId) -> u64 {
        self.log(queue).since_checkpoint.waste
    }

    /// Records that these previously unsettled messages are permanently gone, so their space can be
    /// reclaimed.
    pub fn mark_settled(&mut self, queue: QueueId, range: OffsetRange) {
        let log = self.log_mut(queue);
        let bytes = log.mark_settled(range);
        log.since_checkpoint.waste += bytes;
    }

    /// Tells the log which messages below `below` are unsettled, in ascending ranges. Call it after
    /// a restart, once the queue's state is restored. Until then, all messages count as live.
    pub fn reset_live_bytes(&mut self, queue: QueueId, below: Offset, unsettled: &[OffsetRange]) {
        self.log_mut(queue).reset_live_bytes(below, unsettled);
    }

    /// Backpressure: whether the bytes waiting for the disk or for [`Logs::poll_events`] are below
    /// the limit. If not, withhold publish credit.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        let waiting = self.shared.metrics.waiting_bytes.load(Relaxed) + self.buffered_bytes;
        waiting.max(self.in_flight_bytes) < self.shared.waiting_bytes_max
    }

    /// The current disk level. At [`DiskLevel::Low`], refuse publishes before appending them.
    #[must_use]
    pub fn disk_level(&self) -> DiskLevel {
        self.shared.level()
    }

    /// Whether free space is below [`JournalConfig::disk_warn_bytes`], so that the least important
    /// publishes should be refused early.
    #[must_use]
    pub fn is_disk_filling(&self) -> bool {
        let free = self.shared.metrics.disk_free_bytes.load(Relaxed);
        // `free` is 0 until the journal first measures it.
        self.disk_level() != DiskLevel::Ok || free > 0 && free < self.shared.disk_warn_bytes
    }

    /// Whether free space is within two segments of a level that throttles or refuses publishes, so
    /// that data which is kept by choice should go.
    #[must_use]
    pub fn is_space_scarce(&self) -> bool {
        let free = self.shared.metrics.disk_free_bytes.load(Relaxed);
        let level = self.shared.disk_warn_bytes.max(self.shared.disk_low_bytes.load(Relaxed));
        self.is_disk_filling() || free > 0 && free < level + 2 * self.segment_bytes()
    }

    /// Hands all buffered entries to the journal thread.
    pub fn flush(&mut self) {
        self.report_cache_bytes();
        if self.buffered.is_empty() {
            return;
        }
        let entries = std::mem::take(&mut self.buffered);
        self.shared.metrics.waiting_bytes.fetch_add(self.buffered_bytes, Relaxed);
        self.buffered_bytes = 0;
        self.deferred = 0;
        self.shared.send(Work::Entries { shard: self.shard, entries });
    }

    fn buffer_batch(&mut self, kind: EntryKind, generation: Stamp, batch: &Batch) {
        let base = batch.base();
        let header = batch_header(kind, generation, batch);
        let entry = Entry { header, payload: batch.bytes().clone() };
        let what = match kind {
            EntryKind::Copy => InFlightKind::Staged { base },
            EntryKind::Batch | EntryKind::Layout | EntryKind::Checkpoint => {
                InFlightKind::Batch { base }
            }
        };
        self.buffer_entry(entry, what);
    }

    fn buffer_metadata(&mut self, register: MetadataRecord, what: InFlightKind) {
        let MetadataRecord { header, payload } = register;
        self.buffer_entry(Entry { header, payload }, what);
    }

    /// Validation of the settings ensures that a segment holds the largest possible batch.
    fn assert_fits(&self, batch: &Batch) {
        let length = batch.bytes().len() as u64;
        assert!(length <= self.shared.entry_bytes_max, "{batch:?} does not fit into a segment");
    }

    fn buffer_entry(&mut self, entry: Entry, kind: InFlightKind) {
        let EntryHeader { queue, generation, .. } = entry.header;
        let cost = entry.cost();
        self.in_flight.push_back(InFlightEntry { queue, generation, kind, cost });
        self.in_flight_bytes += cost;
        self.buffered_bytes += cost;
        self.buffered.push(entry);
    }

    fn log(&self, queue: QueueId) -> &Log {
        self.logs.get(&queue).unwrap_or_else(|| panic!("queue {queue} has no log here"))
    }

    fn log_mut(&mut self, queue: QueueId) -> &mut Log {
        self.logs.get_mut(&queue).unwrap_or_else(|| panic!("queue {queue} has no log here"))
    }
}

fn layout_of(log: &Log) -> LogLayout {
    LogLayout::Live { lineage: log.lineage.clone(), epochs: log.epochs.clone() }
}

/// The directory entry of a batch.
pub(crate) fn batch_header(kind: EntryKind, generation: Stamp, batch: &Batch) -> EntryHeader {
    EntryHeader {
        kind,
        record_kind: batch.kind() as u8,
        length: batch.bytes().len() as u32,
        crc: 0,
        count: batch.count(),
        queue: batch.queue(),
        generation,
        base: batch.base(),
        version: batch.epoch().0,
    }
}

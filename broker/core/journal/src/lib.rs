//! The journal: one append-only write-ahead log of segment files, shared by all queues of a broker.
//!
//! A *log* is one queue's part of the journal: a sequence of *batches* with consecutive offsets.
//! Batches of all logs are interleaved in the segments, so one `fdatasync` covers thousands of
//! queues. Each shard appends to and reads the logs of its own queues through [`Logs`], which keeps
//! their indexes in memory and never touches a file. One thread writes the segments.
//!
//! ```text
//! shard: Logs ── entries, on flush ──> journal thread ── write, fdatasync ──> segments
//!    ^                                   │    │
//!    └────────── Durable events ─────────┘    └── synced ends ──> manifest thread
//! ```
//!
//! [`Journal::open`] recovers a data directory, and [`Journal::start`] starts the threads.
//! In docs/internals, guarantees.md states the guarantees, such as G1. storage.md has the on-disk
//! format, the settings and the limits.
//!
//! # Invariants
//!
//! - Data is durable only after `fdatasync` has returned, and only [`JournalEvent::Durable`]
//!   reports that (G1).
//! - A group is written only after everything before it is synced, and never shares a sector with
//!   synced data. A crash can therefore tear only the last group.
//! - Corruption of synced data is reported, never truncated away. A corrupt log never counts as
//!   empty (G12).
//! - A failed write or sync is never retried, because the kernel may have dropped the pages and
//!   would then report success.
//! - A log's contents do not depend on where its entries lie in the journal, so a truncated batch
//!   or a deleted log never comes back (G4, G8).
//! - A segment is freed only after the copies of its live data are durable, no shard refers to it,
//!   and the manifest has durably dropped it.
//!
//! # Reading order
//!
//! 1. `format` defines segments, groups and entries, and `log_metadata` a log's layout.
//! 2. `logs` is the shard's interface, and `events` what it reports. `log` and `index` track one
//!    log, and `read` fetches batches from the disk.
//! 3. `shared` connects the shards to the journal thread. `writer` is that thread: start at
//!    `serve`, then read `writer::group_commit` and `writer::segments`.
//! 4. `manifest` records what must exist.
//! 5. `recovery` rebuilds the logs: start at `recover`, then read `recovery::scan` and
//!    `recovery::log_builder`. `inspect` lets the broker complete the checks.
//! 6. `writer::compactor`, `logs::compaction` and `metadata_index` reclaim space.
//! 7. `span` and `log::sparse` index streams.
//! 8. `scrub` finds corruption, `bit_flip` corrects single bits, and `remnant` reads what is left
//!    of a damaged log for a salvage.
//!
//! `data_dir` holds the directory's lock and identity, and `segment` its open files. All I/O goes
//! through [`disk`], so that tests can crash the journal at any call.
//!
//! # Group commit
//!
//! 1. [`Logs::append`] buffers a batch, and [`Logs::flush`] hands the buffered entries to the
//!    journal thread.
//! 2. The thread writes the waiting entries of all queues as one *group* (`write_group`), and syncs
//!    it (`sync`).
//! 3. It writes a *sync mark* after the group, so that later corruption of the group cannot look
//!    like a torn write. Then it sends each shard the positions of its entries.
//! 4. [`Logs::poll_events`] adds those positions to the indexes, and reports each log's durable
//!    end.
//!
//! # Truncation, snapshots and checkpoints
//!
//! The journal never changes an entry that it has written. Instead, each batch carries a
//! *generation*, and a log's *layout* says which generation counts for which offsets. A truncation
//! starts a new generation, so truncated batches can stay in the journal without rejoining the log.
//!
//! A snapshot is staged under an unused generation, and one record then makes that generation the
//! log. A snapshot that extends a log stages only the missing messages, and one checkpoint adds its
//! generation to the layout.
//!
//! A *checkpoint* is a layout plus the queue's state at an offset. Layouts and checkpoints are
//! *metadata records*. A queue's record with the highest version wins regardless of position, so
//! compaction can move entries unchanged and in any order. A deleted log's last record is its
//! tombstone.
//!
//! # The manifest
//!
//! Checksums cannot reveal a missing file, or one that was cut short. The manifest therefore
//! records, outside the segments:
//!
//! - For each segment, its header and the position up to which it was synced.
//! - For each log, its last generation and the offset up to which it was synced.
//!
//! A thread of its own writes the changes within a second, and at once when a segment is sealed or
//! the broker stops. No confirm waits for it, and an idle broker writes nothing. The manifest never
//! claims more than is true: it learns of a group after that group's sync, and compaction frees a
//! segment only after the manifest has durably dropped it.
//!
//! # Crash recovery
//!
//! 1. Recovery reads the index files of sealed segments, and scans the newest segment past the page
//!    cache, verifying every checksum.
//! 2. It truncates a torn write: an incomplete group with no readable header after it, which was
//!    never reported durable.
//! 3. It takes each log's layout from the newest metadata record, and indexes the batches that this
//!    layout includes.
//! 4. It compares the segments and logs with the manifest. A log is *corrupt* if it may lack its
//!    layout or a record after its checkpoint.
//! 5. The broker checks that each log has every message that its checkpoint retains
//!    ([`Journal::missing_messages`]). It restores that checkpoint and replays the log from there.
//!
//! # Compaction
//!
//! Unsettled messages and current checkpoints are *live*, and other data is *dead*. Dead data can
//! be dropped once the replay from its queue's checkpoint does not need it. When there is too much
//! dead data, the compactor frees the emptiest segment:
//!
//! 1. It asks every shard what it still needs there ([`JournalEvent::Compact`]). The shard answers
//!    with [`Logs::compact`].
//! 2. It adds a few copies of the live data to each group, so that no append waits long.
//! 3. Once the copies are durable, each shard points its indexes at them and releases the segment.
//! 4. After the manifest has dropped the segment, its file is reused.
//!
//! Under heavy load, a dead segment is freed early if the next segment would otherwise be a new
//! file (`writer::early_reuse`).
//!
//! Freeing space takes writes, so the journal keeps a *reserve* of preallocated blocks for a full
//! disk (`writer::segments::reserve`).
//!
//! # Streams
//!
//! A stream's messages are long-lived, so compaction copies them into a *cold segment*, which holds
//! nothing else and is later freed whole. One is open beside the current segment, and is synced
//! separately while compaction runs. Recovery reads cold segments last and allows a torn write in
//! the newest. While disk space is low, copies go to the current segment.
//!
//! Below its checkpoint, a stream's index is sparse: one *span* stands for up to 2 MiB of batches
//! in one segment. A read finds a span's batches in the segment's index file, and verifies them
//! against a fingerprint in the span. If the index file is missing or corrupt, the read scans the
//! whole segment instead. That is slower and loses nothing. The next restart rewrites the file.

mod bit_flip;
mod config;
mod data_dir;
pub mod disk;
mod events;
mod format;
mod index;
mod inspect;
mod log;
mod log_metadata;
mod logs;
mod manifest;
mod metadata_index;
mod metrics;
mod read;
mod recovery;
mod remnant;
mod scrub;
mod segment;
mod shared;
mod span;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::JoinHandle;
use std::time::Instant;

use bellwether_protocol::ids::{BrokerId, Offset, QueueId, StoreId};
use rustc_hash::FxHashMap;

pub use config::{JournalConfig, SEGMENT_BYTES_MIN};
pub use data_dir::restore::{RegisteredIdentity, restore_identity};
pub use data_dir::{DataDir, OpenError};
pub use events::{
    Checkpoint, CompactionRequest, CorruptionReport, DiskLevel, JournalEvent, LiveMessages,
    LogCondition, QueueExtent, ReadResult,
};
pub use inspect::{Replay, Replayed};
pub use logs::{Excess, Headroom, Logs};
pub use metrics::{JournalMetrics, SYNC_BUCKETS_US};
pub use read::{ReadError, ReadRequest};
pub use recovery::NewerFormat;
pub use remnant::{DamagedBatches, EpochSpan, Remnant, RemnantCheckpoint, RemnantPage};
pub use shared::ENTRY_COST;
pub use span::has_sparse_index;
#[cfg(any(test, feature = "simulation"))]
pub use writer::SteppedJournal;

use self::disk::{Disk, RealDisk};
use self::manifest::{ManifestFiles, ManifestWriter};
use self::recovery::{BuiltLogs, Recovered, StartMode};
use self::scrub::Scrubber;
use self::segment::SegmentCaches;
use self::shared::Shared;
use self::writer::{RecoveredSegments, Segments, Writer};

/// A recovered journal: verified, truncated after its last complete group, and synced. Nothing is
/// appended before [`Journal::start`].
pub struct Journal {
    config: JournalConfig,
    disk: Arc<dyn Disk>,
    data_dir: Arc<DataDir>,
    metrics: Arc<JournalMetrics>,
    recovered: Recovered,
    caches: Arc<SegmentCaches>,
    /// See [`Journal::skip_losses`].
    first_checkpoints: Vec<(QueueId, Checkpoint)>,
}

/// What recovery found for one queue. The log itself is in the [`Logs`] of its shard.
#[derive(Clone, Debug)]
pub struct RecoveredLog {
    pub queue: QueueId,
    /// The store id under which this replica takes part in replication: the data directory's, or
    /// another if the replica was rebuilt ([`Logs::stage_snapshot`]).
    pub store: StoreId,
    /// The state to restore. `None`: replay from offset 0.
    pub checkpoint: Option<Checkpoint>,
    pub start: Offset,
    pub end: Offset,
    /// The end up to which the manifest knew the log to be synced. It lags by about a second, and a
    /// corrupt log may lack records below it. `None` if the manifest does not know the log.
    pub synced_end: Option<Offset>,
    pub condition: LogCondition,
}

/// A handle to the journal thread. Dropping it does not stop the thread.
pub struct JournalThread {
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
    scrub: JoinHandle<()>,
    manifest: JoinHandle<()>,
    /// Keeps the data directory locked while the thread may write to it.
    _data_dir: Arc<DataDir>,
}

impl Journal {
    /// Opens the data directory: locks it, creates or checks its identity, and recovers the durable
    /// data. Blocks.
    ///
    /// # Errors
    /// [`OpenError`] if the directory cannot be used.
    pub fn open(
        config: JournalConfig,
        broker: BrokerId,
    ) -> Result<(Journal, Vec<RecoveredLog>), OpenError> {
        config.check().map_err(OpenError::Config)?;
        let dir = config.dir.clone();
        let disk =
            RealDisk::new(&dir).map_err(|error| OpenError::io(&dir, "creating it", error))?;
        Journal::open_on(Arc::new(disk), config, broker)
    }

    /// Like [`Journal::open`], but on any disk and with any segment size.
    ///
    /// # Errors
    /// [`OpenError`] if the directory cannot be used.
    pub fn open_on(
        disk: Arc<dyn Disk>,
        config: JournalConfig,
        broker: BrokerId,
    ) -> Result<(Journal, Vec<RecoveredLog>), OpenError> {
        let dir = DataDir::open(Arc::clone(&disk), config.dir.clone(), broker)?;
        let free = disk.free_bytes();
        let free = free.map_err(|error| OpenError::io(&config.dir, "measuring it", error))?;
        let mode = match dir.failed_sync() {
            Some(cause) => {
                tracing::warn!(
                    cause,
                    "a sync failed in this data directory: verifying the whole journal on the disk"
                );
                StartMode::AfterFailedSync
            }
            None if free < 2 * config.segment_bytes => StartMode::DiskFull,
            None => StartMode::Normal,
        };
        let caches = SegmentCaches::new(Arc::clone(&disk));
        let recovered =
            recovery::recover(&*disk, &caches, &dir.stores(), dir.first_segment(), mode);
        let mut recovered = recovered.map_err(|error| dir.recovery_error(error))?;
        if recovered.unattributed_corruption {
            // A log that was lost entirely would look as if it had always been empty, yet take part
            // in elections as if it held everything it had reported durable (guarantee G1). Under a
            // new store id, nobody expects what the old id reported.
            dir.assign_new_id(&recovered.stores, recovered.next_seq)?;
            tracing::error!(
                store = %dir.id(),
                "synced data is damaged and its queue cannot be identified: the data directory \
                 continues under a new store id, like a new disk, and is refilled from the other \
                 replicas"
            );
        }
        recovered.next_stamp = recovered.next_stamp.max(dir.first_segment().first_stamp());
        let reports = std::mem::take(&mut recovered.built.reports);
        let metrics = Arc::<JournalMetrics>::default();
        metrics.damage_found.store(recovered.damage_found, Relaxed);
        let data_dir = Arc::new(dir);
        let first_checkpoints = Vec::new();
        let journal =
            Journal { config, disk, data_dir, metrics, recovered, caches, first_checkpoints };
        Ok((journal, reports))
    }

    /// The data directory and its identity, for [`DataDir::claim`].
    #[must_use]
    pub fn data_dir(&self) -> Arc<DataDir> {
        Arc::clone(&self.data_dir)
    }

    #[must_use]
    pub fn metrics(&self) -> Arc<JournalMetrics> {
        Arc::clone(&self.metrics)
    }

    /// The files of the data directory, for [`Remnant::scan`].
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.disk)
    }

    /// The epochs of a recovered log. Empty if there is no such log.
    #[must_use]
    pub fn epochs(&self, queue: QueueId) -> bellwether_log::EpochHistory {
        self.recovered.built.logs.get(&queue).map(|log| log.epochs.clone()).unwrap_or_default()
    }

    /// The end of a recovered log without its final bookkeeping records.
    #[must_use]
    pub fn content_end(&self, queue: QueueId) -> Option<Offset> {
        Some(self.recovered.built.logs.get(&queue)?.content_end())
    }

    /// Starts a new segment and the journal thread, and returns each shard's logs. `shard_of` is
    /// called only during this call. `notify` is called on the journal thread whenever the shard's
    /// [`Logs::poll_events`] has events. It must not block (`Notify::notify_one` is suitable).
    ///
    /// # Errors
    /// If the segment or the thread cannot be created.
    pub fn start(
        self,
        shards: usize,
        shard_of: impl Fn(QueueId) -> usize,
        notify: impl Fn(usize) + Send + Sync + 'static,
    ) -> io::Result<(Vec<Logs>, JournalThread)> {
        let (disk, scrub_rate) = (Arc::clone(&self.disk), self.config.scrub_bytes_per_second);
        let scrub_period = self.config.scrub_period;
        let parts = self.assemble(shards, shard_of, notify, Instant::now())?;
        let JournalParts { logs, writer, manifest, data_dir, shared } = parts;
        let thread = std::thread::Builder::new().name("journal".to_owned());
        let panic_reporter = PanicReporter(Arc::clone(&shared));
        let thread = thread.spawn(move || {
            let _panic_reporter = panic_reporter;
            writer.run();
        })?;
        let panic_reporter = PanicReporter(Arc::clone(&shared));
        let manifest =
            std::thread::Builder::new().name("manifest".to_owned()).spawn(move || {
                let _panic_reporter = panic_reporter;
                manifest.run();
            })?;
        shared.scrub.set_rate(scrub_rate);
        shared.scrub.set_period(scrub_period);
        let scrub = Scrubber::new(Arc::clone(&shared), disk, Arc::clone(&data_dir));
        let scrub =
            std::thread::Builder::new().name("scrub".to_owned()).spawn(move || scrub.run())?;
        Ok((logs, JournalThread { shared, thread, scrub, manifest, _data_dir: data_dir }))
    }

    /// Like `start`, but without a thread: the caller drives the [`SteppedJournal`].
    ///
    /// # Errors
    /// If the segment cannot be created.
    #[cfg(any(test, feature = "simulation"))]
    pub fn start_stepped(
        self,
        shards: usize,
        shard_of: impl Fn(QueueId) -> usize,
        notify: impl Fn(usize) + Send + Sync + 'static,
        now: Instant,
    ) -> io::Result<(Vec<Logs>, SteppedJournal)> {
        let JournalParts { logs, writer, manifest, data_dir, .. } =
            self.assemble(shards, shard_of, notify, now)?;
        let mut steps = SteppedJournal::new(writer, manifest, data_dir);
        steps.maintain()?;
        Ok((logs, steps))
    }

    fn assemble(
        self,
        shards: usize,
        shard_of: impl Fn(QueueId) -> usize,
        notify: impl Fn(usize) + Send + Sync + 'static,
        now: Instant,
    ) -> io::Result<JournalParts> {
        let Journal { config, disk, data_dir, metrics, recovered, caches, first_checkpoints } =
            self;
        let Recovered { segments, spares, built, next_stamp, next_seq, .. } = recovered;
        let BuiltLogs { metadata, logs, deleted, mut listing, .. } = built;
        // On a full disk a segment may be appended to again, so its scan must not be kept.
        caches.forget_scan();
        let segment_bytes = config.segment_bytes;
        let start = RecoveredSegments {
            caches,
            sealed: segments,
            spares,
            next_seq,
            reopened: recovered.reopened,
        };
        let low_bytes = config.disk_low_bytes;
        let mut segments =
            Segments::start(Arc::clone(&disk), data_dir.id(), segment_bytes, low_bytes, start)?;
        segments.list_progress(&mut listing);
        let mut files =
            ManifestFiles::new(disk, data_dir.id(), &recovered.stored_manifest, segment_bytes);
        files.write(&listing)?;
        data_dir.clear_failed_sync()?;
        let shared =
            Shared::new(shards, Box::new(notify), data_dir.id(), next_stamp, &config, metrics);
        shared.metrics.journal.get_or_init(|| Arc::downgrade(&shared));

        let corrupt = logs.values().filter(|log| log.condition != LogCondition::Ok);
        let held = corrupt.flat_map(|log| log.segments()).collect();
        let mut by_shard: Vec<FxHashMap<_, _>> =
            (0..shards).map(|_| FxHashMap::default()).collect();
        for (queue, log) in logs {
            by_shard[shard_of(queue)].insert(queue, log);
        }
        let by_shard = by_shard.into_iter().enumerate();
        let logs = by_shard.map(|(shard, logs)| {
            Logs::new(shard, Arc::clone(&shared), data_dir.disk(), logs, &config)
        });
        let mut logs: Vec<Logs> = logs.collect();
        for queue in deleted {
            logs[shard_of(queue)].remove(queue);
        }
        for (queue, Checkpoint { at, high_watermark, state }) in first_checkpoints {
            logs[shard_of(queue)].checkpoint(queue, at, high_watermark, state);
        }
        for shard_logs in &mut logs {
            shard_logs.flush();
        }
        let writer = Writer::new(Arc::clone(&shared), segments, metadata, held, &config, now);
        let manifest = ManifestWriter::new(Arc::clone(&shared), files);
        Ok(JournalParts { logs, writer, manifest, data_dir, shared })
    }
}

/// The parts of a started journal, before anything drives its writer.
struct JournalParts {
    logs: Vec<Logs>,
    writer: Writer,
    manifest: ManifestWriter,
    data_dir: Arc<DataDir>,
    shared: Arc<Shared>,
}

/// Reports a panic of the journal thread to the shards. Otherwise they would wait forever while
/// still leading their queues.
struct PanicReporter(Arc<Shared>);

impl Drop for PanicReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.notify_failure("the journal thread panicked");
        }
    }
}

/// Changes the settings of a running journal. Clones control the same journal.
#[derive(Clone)]
pub struct JournalTuner(Arc<Shared>);

impl JournalTuner {
    /// Sets [`JournalConfig::scrub_bytes_per_second`] and [`JournalConfig::scrub_period`].
    pub fn set_scrub_pace(&self, bytes_per_second: u64, period: std::time::Duration) {
        self.0.scrub.set_rate(bytes_per_second);
        self.0.scrub.set_period(period);
    }

    /// Sets [`JournalConfig::disk_low_bytes`] and [`JournalConfig::dead_bytes_max`]. They take
    /// effect at the thread's next maintenance, within one tick.
    pub fn set_disk_limits(&self, disk_low_bytes: u64, dead_bytes_max: u64) {
        self.0.disk_low_bytes.store(disk_low_bytes, Relaxed);
        self.0.dead_bytes_max.store(dead_bytes_max, Relaxed);
    }

    /// Asks for compaction if the disk is about to run low, and most of the space that is left is
    /// held by dead data, such as replicas that have moved away.
    pub fn reclaim_if_scarce(&self) {
        let free = self.0.metrics.disk_free_bytes.load(Relaxed);
        let low = self.0.disk_low_bytes.load(Relaxed);
        let is_scarce = free < low.max(self.0.disk_warn_bytes) + 4 * self.0.segment_bytes;
        if is_scarce && self.0.reclaimable_bytes() > free.saturating_sub(low) {
            self.0.is_space_wanted.store(true, Relaxed);
        }
    }

    /// Asks for compaction if most of the journal is dead data. The logs index a dead batch until
    /// its segment is freed, so that frees most of their memory too.
    pub fn reclaim_if_mostly_dead(&self) {
        if self.0.reclaimable_bytes() > self.0.metrics.live_bytes.load(Relaxed) {
            self.0.is_space_wanted.store(true, Relaxed);
        }
    }
}

impl JournalThread {
    /// A handle for changing settings at run time.
    #[must_use]
    pub fn tuner(&self) -> JournalTuner {
        JournalTuner(Arc::clone(&self.shared))
    }

    /// Lets the thread write and sync everything flushed so far, then stops and joins it. Entries
    /// flushed later never become durable. Blocks.
    pub fn stop(self) {
        self.shared.scrub.stop();
        self.shared.stop();
        if self.thread.join().is_err() {
            tracing::error!("the journal thread panicked");
        }
        self.shared.manifest.close();
        if self.manifest.join().is_err() {
            tracing::error!("the manifest thread panicked");
        }
        if self.scrub.join().is_err() {
            tracing::error!("the scrub thread panicked");
        }
    }
}

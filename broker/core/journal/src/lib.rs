//! The journal: one append-only write-ahead log of segment files, shared by all queues of a broker.
//!
//! One thread makes all waiting entries durable with one write and one fdatasync (group commit).
//! Each shard appends to and reads the logs of its own queues through [`Logs`]. See
//! docs/internals/storage.md for the on-disk format.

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
pub use logs::{Excess, Headroom, Logs, SetAside};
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
            tracing::error!(store = %dir.id(), "synced data is damaged and its queue cannot be identified: the data directory continues under a new store id, like a new disk, and is refilled from the other replicas");
        }
        recovered.next_stamp = recovered.next_stamp.max(dir.first_segment().first_stamp());
        let reports = std::mem::take(&mut recovered.built.reports);
        let metrics = Arc::<JournalMetrics>::default();
        metrics.damage_found.store(recovered.damage_found, Relaxed);
        let (data_dir, first_checkpoints) = (Arc::new(dir), Vec::new());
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
        let begun = self.assemble(shards, shard_of, notify, Instant::now())?;
        let JournalParts { logs, writer, manifest, data_dir, shared } = begun;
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
        let bytes = config.segment_bytes;
        let start = RecoveredSegments {
            caches,
            sealed: segments,
            spares,
            next_seq,
            reopened: recovered.reopened,
        };
        let low = config.disk_low_bytes;
        let mut segments = Segments::start(Arc::clone(&disk), data_dir.id(), bytes, low, start)?;
        segments.list_progress(&mut listing);
        let mut files = ManifestFiles::new(disk, data_dir.id(), &recovered.stored_manifest, bytes);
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
        let logs =
            by_shard.map(|(shard, logs)| Logs::new(shard, Arc::clone(&shared), logs, &config));
        let mut logs: Vec<Logs> = logs.collect();
        for queue in deleted {
            logs[shard_of(queue)].remove(queue);
        }
        for (queue, Checkpoint { at, high_watermark, state }) in first_checkpoints {
            logs[shard_of(queue)].checkpoint(queue, at, high_watermark, state);
        }
        logs.iter_mut().for_each(Logs::flush);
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
    /// Sets [`JournalConfig::scrub_bytes_per_second`].
    pub fn set_scrub_rate(&self, bytes_per_second: u64) {
        self.0.scrub.set_rate(bytes_per_second);
    }

    /// Sets [`JournalConfig::disk_low_bytes`] and [`JournalConfig::dead_bytes_max`]. They take
    /// effect at the thread's next maintenance, within one tick.
    pub fn set_disk_limits(&self, disk_low_bytes: u64, dead_bytes_max: u64) {
        self.0.disk_low_bytes.store(disk_low_bytes, Relaxed);
        self.0.dead_bytes_max.store(dead_bytes_max, Relaxed);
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

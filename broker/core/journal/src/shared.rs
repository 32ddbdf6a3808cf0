//! The channels between the shards and the journal thread: one inbox for the thread, and one outbox
//! per shard. Only the idle journal thread ever blocks on them.
//!
//! Backpressure bounds both. An entry is in the inbox, or its position in an outbox, only until its
//! shard has seen the completion, and [`crate::Logs::has_capacity`] limits those entries.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId, StoreId};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use crate::format::{EntryHeader, SegmentSeq, Stamp};
use crate::index::{IndexEntry, Location};
use crate::manifest::PendingChanges;
use crate::metrics::JournalMetrics;
use crate::scrub::ScrubControl;
use crate::segment::Segment;
use crate::span::Span;
use crate::writer::entry_bytes_max;
use crate::{DiskLevel, JournalConfig};

/// Overhead of an entry in bytes: in memory while it waits, and at most in its group on disk.
pub const ENTRY_COST: u64 = 128;

/// An entry waiting to be written.
#[derive(Clone, Debug)]
pub struct Entry {
    pub header: EntryHeader,
    pub payload: Bytes,
}

impl Entry {
    pub fn cost(&self) -> u64 {
        ENTRY_COST + self.payload.len() as u64
    }
}

/// A request to the journal thread.
pub enum Work {
    /// Entries to write, in order.
    Entries { shard: usize, entries: Vec<Entry> },
    /// The batches of this shard that compaction must copy out of a segment.
    Plan { shard: usize, segment: SegmentSeq, items: Vec<CopyItem> },
    /// One more shard, or the manifest, has dropped all references to the segment.
    Released { segment: SegmentSeq },
    /// The scrubber found these synced bytes of the segment corrupt.
    Corrupt { segment: SegmentSeq, corrupt_ranges: Vec<Range<u64>> },
    /// The scrubber or the manifest's thread failed to sync the data directory.
    SyncFailed(std::io::Error),
}

impl Work {
    /// Whether the work holds only settles, which can wait because their messages are already
    /// consumed.
    pub fn can_wait(&self) -> bool {
        match self {
            Work::Entries { entries, .. } => entries.iter().all(|entry| entry.header.is_settle()),
            Work::Plan { .. }
            | Work::Released { .. }
            | Work::Corrupt { .. }
            | Work::SyncFailed(_) => false,
        }
    }
}

/// Why a segment is compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionCause {
    /// Its disk space or its index memory is needed, or it is corrupt.
    Reclaim,
    /// Its file would be faster to write than a new one. That is no reason to drop a record that a
    /// replica lacks.
    EarlyReuse,
}

/// A batch or a span for compaction to copy.
#[derive(Clone, Debug)]
pub struct CopyItem {
    pub queue: QueueId,
    pub generation: Stamp,
    pub located: IndexEntry,
    /// The span of which `located` is the outline.
    pub span: Option<Box<Span>>,
    pub keep: Keep,
    /// The copy belongs in a cold segment.
    pub is_cold: bool,
    /// A new checkpoint may make the copy unnecessary.
    pub may_be_dead: bool,
}

/// The part of a batch or a span to copy.
#[derive(Clone, Debug)]
pub enum Keep {
    Whole,
    /// Only the messages at these offsets, all of which lie within the batch or span.
    Parts(Vec<OffsetRange>),
}

/// The new location of a copied batch, or of the copies from one span.
#[derive(Clone, Debug)]
pub struct Copied {
    pub queue: QueueId,
    pub generation: Stamp,
    pub base: Offset,
    pub location: Location,
    /// The span of which `location` is the outline.
    pub span: Option<Box<Span>>,
}

/// A notification from the journal thread to a shard.
pub enum Completion {
    /// The shard's next `positions.len()` entries are durable at these positions.
    Durable {
        segment: Arc<Segment>,
        positions: Vec<u32>,
    },
    /// Asks the shard which of its data in this segment is still needed.
    Compact {
        segment: Arc<Segment>,
        cause: CompactionCause,
    },
    /// The needed data has been copied durably.
    Moved {
        segment: SegmentSeq,
        targets: Vec<Arc<Segment>>,
        copies: Vec<Copied>,
    },
    Disk(DiskLevel),
    Corrupt {
        queue: QueueId,
        what: String,
    },
    /// These bytes of the segment are corrupt. The shard must check whether it needs them.
    SegmentCorrupt {
        segment: Arc<Segment>,
        corrupt_ranges: Arc<[Range<u64>]>,
    },
    /// The metadata record with the queue's log layout or checkpoint is corrupt.
    MetadataCorrupt {
        queue: QueueId,
        what: String,
    },
    Failed(String),
}

type Notify = Box<dyn Fn(usize) + Send + Sync>;

pub struct Shared {
    inbox: Mutex<Inbox>,
    wake: Condvar,
    outboxes: Vec<Mutex<Vec<Completion>>>,
    notify: Notify,
    level: AtomicU8,
    stamps: AtomicU64,
    /// Number of logs marked corrupt. While there are any, no corrupt segment is freed, because it
    /// may hold the last copy of data that an operator wants to recover.
    pub corrupt_logs: AtomicUsize,
    /// The data directory's store id.
    pub store: StoreId,
    pub waiting_bytes_max: u64,
    /// See [`JournalConfig`].
    pub disk_warn_bytes: u64,
    /// See `JournalConfig`. May change at any time.
    pub disk_low_bytes: AtomicU64,
    /// See `JournalConfig`. May change at any time.
    pub dead_bytes_max: AtomicU64,
    /// Largest payload of one entry.
    pub entry_bytes_max: u64,
    pub segment_bytes: u64,
    /// See `JournalConfig`.
    pub entry_list_bytes_max: u64,
    /// The bytes that the disk can still take, less those that the running compaction needs.
    pub writable_bytes: AtomicU64,
    /// A shard waits for space. Cleared when nothing is left to compact.
    pub is_space_wanted: AtomicBool,
    pub metrics: Arc<JournalMetrics>,
    pub scrub: ScrubControl,
    pub manifest: PendingChanges,
}

#[derive(Default)]
struct Inbox {
    work: Vec<Work>,
    stopping: bool,
    wants_probe: bool,
}

impl Shared {
    pub fn new(
        shards: usize,
        notify: Notify,
        store: StoreId,
        first_stamp: Stamp,
        config: &JournalConfig,
        metrics: Arc<JournalMetrics>,
    ) -> Arc<Shared> {
        Arc::new(Shared {
            inbox: Mutex::default(),
            wake: Condvar::new(),
            outboxes: (0..shards).map(|_| Mutex::default()).collect(),
            notify,
            level: AtomicU8::new(0),
            stamps: AtomicU64::new(first_stamp.0),
            corrupt_logs: AtomicUsize::new(0),
            store,
            waiting_bytes_max: config.waiting_bytes_max,
            disk_warn_bytes: config.disk_warn_bytes,
            disk_low_bytes: AtomicU64::new(config.disk_low_bytes),
            dead_bytes_max: AtomicU64::new(config.dead_bytes_max),
            entry_bytes_max: entry_bytes_max(config.segment_bytes),
            segment_bytes: config.segment_bytes,
            entry_list_bytes_max: config.entry_list_bytes_max,
            writable_bytes: AtomicU64::new(0),
            is_space_wanted: AtomicBool::new(false),
            metrics,
            scrub: ScrubControl::default(),
            manifest: PendingChanges::default(),
        })
    }

    pub fn shards(&self) -> usize {
        self.outboxes.len()
    }

    /// Issues a stamp that has never been used.
    pub fn next_stamp(&self) -> Stamp {
        Stamp(self.stamps.fetch_add(1, Relaxed))
    }

    pub fn send(&self, work: Work) {
        self.inbox.lock().work.push(work);
        self.wake.notify_one();
    }

    pub fn request_probe(&self) {
        self.inbox.lock().wants_probe = true;
        self.wake.notify_one();
    }

    /// Whether a probe was requested since the last call. A request ends every wait for work.
    pub fn take_probe_request(&self) -> bool {
        std::mem::take(&mut self.inbox.lock().wants_probe)
    }

    pub fn stop(&self) {
        self.inbox.lock().stopping = true;
        self.wake.notify_one();
    }

    /// Takes all queued work, waiting up to the timeout if there is none. The flag is `true` if the
    /// thread must stop.
    pub fn take_work(&self, timeout: Duration) -> (Vec<Work>, bool) {
        let mut inbox = self.inbox.lock();
        let idle =
            |inbox: &mut Inbox| inbox.work.is_empty() && !inbox.stopping && !inbox.wants_probe;
        self.wake.wait_while_for(&mut inbox, idle, timeout);
        (std::mem::take(&mut inbox.work), inbox.stopping)
    }

    /// Waits up to the timeout for work other than settles, or for a stop.
    pub fn wait_for_urgent_work(&self, timeout: Duration) {
        let can_wait = |inbox: &mut Inbox| inbox.work.iter().all(Work::can_wait) && !inbox.stopping;
        self.wake.wait_while_for(&mut self.inbox.lock(), can_wait, timeout);
    }

    pub fn has_work(&self) -> bool {
        !self.inbox.lock().work.is_empty()
    }

    /// Posts completions to the shards, waking each shard once.
    pub fn notify_shards(&self, outcomes: impl IntoIterator<Item = (usize, Completion)>) {
        let mut told = vec![false; self.outboxes.len()];
        for (shard, outcome) in outcomes {
            self.outboxes[shard].lock().push(outcome);
            told[shard] = true;
        }
        for shard in (0..told.len()).filter(|shard| told[*shard]) {
            (self.notify)(shard);
        }
    }

    /// Tells every shard that the journal thread has failed or panicked.
    pub fn notify_failure(&self, failure: &str) {
        // A failed store is neither read nor written.
        self.scrub.stop();
        self.manifest.abort();
        let failed = |shard| (shard, Completion::Failed(failure.to_owned()));
        self.notify_shards((0..self.shards()).map(failed));
    }

    pub fn take_completions(&self, shard: usize) -> Vec<Completion> {
        std::mem::take(&mut self.outboxes[shard].lock())
    }

    /// The bytes of the journal's files that are neither live nor its reserve: the current segment
    /// and two spares.
    pub fn reclaimable_bytes(&self) -> u64 {
        let needed = self.metrics.live_bytes.load(Relaxed) + 3 * self.segment_bytes;
        self.metrics.disk_bytes.load(Relaxed).saturating_sub(needed)
    }

    pub fn level(&self) -> DiskLevel {
        match self.level.load(Relaxed) {
            0 => DiskLevel::Ok,
            1 => DiskLevel::Low,
            2 => DiskLevel::Critical,
            3 => DiskLevel::Full,
            _ => DiskLevel::Starved,
        }
    }

    /// Sets the disk level. Returns whether it changed.
    pub fn set_level(&self, level: DiskLevel) -> bool {
        let number = match level {
            DiskLevel::Ok => 0,
            DiskLevel::Low => 1,
            DiskLevel::Critical => 2,
            DiskLevel::Full => 3,
            DiskLevel::Starved => 4,
        };
        self.level.swap(number, Relaxed) != number
    }
}

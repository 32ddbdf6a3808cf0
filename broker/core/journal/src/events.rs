//! Events and results that the journal reports to a shard: durability, compaction requests,
//! corruption and disk space.

use std::ops::Range;
use std::sync::Arc;

use bellwether_log::Batch;
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bytes::Bytes;

use crate::read::ReadRequest;
use crate::segment::Segment;
use crate::shared::CompactionCause;

/// The latest checkpoint of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The state covers the log below this offset. Replay starts here.
    pub at: Offset,
    /// Every record below this offset was known to be committed at the checkpoint. Never below
    /// `at`.
    pub high_watermark: Offset,
    /// The queue's serialized state, opaque to the journal.
    pub state: Bytes,
}

/// Whether a log can be trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogCondition {
    Ok,
    /// Synced data of the log is corrupt, with a description. The replica must neither answer a
    /// leader nor campaign. It is rebuilt from a snapshot
    /// ([`Logs::stage_snapshot`](crate::Logs::stage_snapshot)).
    Corrupt(String),
}

/// The result of a log read.
#[derive(Debug)]
pub enum ReadResult {
    /// Served from the cache. Empty at the end of the log. The first batch contains the requested
    /// offset and may begin before it.
    Ready(Vec<Batch>),
    /// The batches are on disk. Run the request on a thread that may block.
    OnDisk(ReadRequest),
    /// The offset is below the log start offset, or the live messages are not stored. A snapshot is
    /// needed.
    Gone,
}

/// An event from the journal thread for one shard.
#[derive(Debug)]
pub enum JournalEvent {
    /// The log is durable up to `end`. Only this event may be used to report durability.
    Durable { queue: QueueId, end: Offset },
    /// The staged snapshot has durably replaced the log, which now starts and ends at `end`.
    Installed { queue: QueueId, end: Offset },
    /// The compactor wants to free a segment. Answer promptly with
    /// [`Logs::compact`](crate::Logs::compact).
    Compact(CompactionRequest),
    /// Synced data that this queue's log still needs is corrupt. Call
    /// [`Logs::quarantine`](crate::Logs::quarantine), or
    /// [`Logs::keep_corrupt`](crate::Logs::keep_corrupt) if this is the last replica.
    Corrupt { queue: QueueId, what: String },
    /// Bytes of a segment are corrupt, and the listed queues have batches there. Answer with
    /// [`Logs::verification_reads`](crate::Logs::verification_reads).
    SegmentCorrupt(CorruptionReport),
    /// The queue's stored checkpoint or log layout is corrupt. The shard has both in memory, so a
    /// new checkpoint ([`Logs::checkpoint`](crate::Logs::checkpoint)) replaces the record.
    MetadataCorrupt { queue: QueueId, what: String },
    /// The disk level changed.
    Disk(DiskLevel),
    /// A write or an fdatasync failed, and nothing more will become durable. Sent once.
    Failed(String),
}

/// How close the disk is to full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskLevel {
    #[default]
    Ok,
    /// Free space is below [`JournalConfig::disk_low_bytes`](crate::JournalConfig::disk_low_bytes).
    /// Publishes are refused, except to vital queues. Settles, deletes and checkpoints continue.
    Low,
    /// Free space is below half of `disk_low_bytes`, or the reserve segment is in use. Publishes to
    /// vital queues are refused too.
    Critical,
    /// The reserve is used up as well. Appended entries wait for space.
    Full,
    /// There is space but no file descriptor for the next segment. Appended entries wait for one.
    Starved,
}

/// A segment that the compactor wants to free, and this shard's data in it.
#[derive(Debug)]
pub struct CompactionRequest {
    /// The queues with batches in the segment.
    pub queues: Vec<QueueExtent>,
    pub(crate) segment: Arc<Segment>,
    pub(crate) cause: CompactionCause,
}

/// Corrupt byte ranges of a segment, and this shard's queues that may be affected.
#[derive(Debug)]
pub struct CorruptionReport {
    /// The queues with batches in those ranges.
    pub queues: Vec<QueueExtent>,
    pub(crate) segment: Arc<Segment>,
    pub(crate) corrupt_ranges: Arc<[Range<u64>]>,
}

/// The offsets that one queue has in a segment. Batches that the latest checkpoint does not cover
/// are copied in full, so consider a new one ([`Logs::checkpoint`](crate::Logs::checkpoint)) before
/// answering.
#[derive(Clone, Debug)]
pub struct QueueExtent {
    pub queue: QueueId,
    /// Spans the queue's batches in the segment. [`LiveMessages::unsettled`] must be exact within
    /// this range.
    pub offsets: OffsetRange,
}

/// The messages of a queue that are still needed.
#[derive(Clone, Debug)]
pub struct LiveMessages {
    pub queue: QueueId,
    /// Unsettled offsets according to the last checkpoint, ascending. A stream's ranges may also
    /// cover records that are not messages.
    pub unsettled: Vec<OffsetRange>,
    /// Set if records were applied since that checkpoint: the offsets that are still unsettled or
    /// not applied yet, ascending. Copies of any others do not count as live.
    pub unsettled_now: Option<Vec<OffsetRange>>,
    /// The messages are expected to stay for long, so their copies go to a cold segment.
    pub is_long_lived: bool,
}

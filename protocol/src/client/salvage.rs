//! Salvage: rebuilds a queue that has no whole replica from what its replicas can still read. Older
//! brokers reject these requests.

use bytes::Bytes;

use super::ReplicaDetail;
use crate::ids::{BrokerId, Epoch, Offset, OffsetRange, QueueId};
use crate::names::QueueName;
use crate::wire::{wire_enum, wire_struct};

/// How [`ReplicaDetail::why`] begins for a replica whose log is corrupt.
pub const DAMAGED_LOG: &str = "its log on this broker is damaged";

/// The exchange of the empty messages that hold the offsets of a stream's lost ones. Their routing
/// key is the first epoch after the salvage. Readers skip them.
pub const PLACEHOLDER_EXCHANGE: &str = "amq.bellwether.lost";

/// The routing key of a placeholder for an offset that never had a message, which `migrate` copies.
pub const GAP_ROUTING_KEY: &str = "gap";

impl ReplicaDetail {
    /// Whether the replica's log is corrupt, so that a salvage can start on its broker.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.why.as_deref().is_some_and(|why| why.starts_with(DAMAGED_LOG))
    }
}

/// Asks a broker with a damaged replica to preview or perform a salvage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SalvageRequest {
    /// The queue's name.
    pub queue: QueueName,
    /// The preview that the operator has accepted. `None` asks for one, and changes nothing.
    pub accepted: Option<SalvageReport>,
}

/// What a salvage keeps and loses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SalvageReport {
    /// The queue's epoch before the salvage.
    pub epoch: Epoch,
    /// The brokers whose replicas were read.
    pub sources: Vec<BrokerId>,
    /// The intact messages that the queue keeps.
    pub messages: u64,
    /// The messages that the queue still held and no replica can read.
    pub lost: u64,
    /// The first 100 ranges of their offsets.
    pub lost_offsets: Vec<OffsetRange>,
    /// The log offsets of which nothing is left. Each may have been a message.
    pub unreadable: u64,
    /// The first 100 ranges of those.
    pub unreadable_offsets: Vec<OffsetRange>,
    /// Whether the log may have gone on beyond the last offset that any replica knows of.
    pub may_lack_tail: bool,
    /// How many of the kept messages may already have been settled or transferred.
    pub may_repeat: u64,
    /// The new offsets of a stream's messages whose old offsets could not be determined.
    pub renumbered: Option<OffsetRange>,
    /// The copies of damaged segments, in each broker's data directory. Empty in a preview.
    pub kept_files: Vec<(BrokerId, String)>,
}

/// Reads what a broker still has of a queue's log. Only brokers send it, on a relay connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemnantRequest {
    /// The queue's id.
    pub queue: QueueId,
    /// Identifies the scan, which [`RemnantPart::Head`] begins.
    pub scan: u64,
    /// What to read.
    pub part: RemnantPart,
    /// For [`RemnantPart::Batches`], the first offset of interest.
    pub from: Offset,
    /// The bytes of the answer that were already received.
    pub position: u64,
}

/// What a [`RemnantRequest`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemnantPart {
    /// The replica's condition and the log's epochs.
    Head,
    /// The state of the newest intact checkpoint.
    Checkpoint,
    /// The next batches.
    Batches,
    /// Copies the damaged segments, and names the copies.
    KeepFiles,
    /// Ends the scan.
    Close,
}

/// A piece of the answer to a [`RemnantRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemnantChunk {
    /// The answer's bytes from the requested position on.
    pub bytes: Bytes,
    /// Whether the answer ends with them.
    pub is_last: bool,
}

wire_struct!(SalvageRequest { queue, accepted });
wire_struct!(SalvageReport {
    epoch,
    sources,
    messages,
    lost,
    lost_offsets,
    unreadable,
    unreadable_offsets,
    may_lack_tail,
    may_repeat,
    renumbered,
    kept_files,
});
wire_struct!(RemnantRequest { queue, scan, part, from, position });
wire_struct!(RemnantChunk { bytes, is_last });
wire_enum!(RemnantPart "remnant part" { Head = 1, Checkpoint = 2, Batches = 3, KeepFiles = 4, Close = 5 });

//! Follower reads: what a follower that serves a stream's readers exchanges with its leader.

use crate::ids::{Epoch, Offset, QueueId};
use crate::wire::wire_struct;

/// A follower's readers of one stream. Each report replaces the previous one, and asks for a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderReport {
    /// The stream.
    pub queue: QueueId,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// Echoed in the answer.
    pub number: u64,
    /// The readers, including those that wait to attach.
    pub counts: ReaderCounts,
    /// Their traffic since the previous report.
    pub traffic: ReaderTraffic,
    /// A reader starts at a time, so the leader must append a record; see [`ReadGrant::log_end`].
    pub seeks_time: bool,
    /// The follower has closed its readers, which are about to attach elsewhere.
    pub are_moving: bool,
}

/// The numbers of a follower's readers, without cancelled ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReaderCounts {
    /// The readers of native clients.
    pub native: u32,
    /// The native ones that came from an earlier attachment.
    pub returned: u32,
    /// The readers that brokers relay.
    pub relayed: u32,
}

/// What a follower's readers have received and settled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReaderTraffic {
    /// Messages delivered.
    pub delivered: u64,
    /// Their size.
    pub delivered_bytes: u64,
    /// Messages acked.
    pub acked: u64,
    /// Messages rejected.
    pub rejected: u64,
    /// Messages requeued.
    pub requeued: u64,
}

/// A leader's permission to serve the reported readers, with its state at that moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadGrant {
    /// The grant takes effect once the follower has applied the log up to here.
    pub high_watermark: Offset,
    /// A search for a time that finds no message is repeated once the log is applied up to here.
    pub log_end: Offset,
    /// The log time.
    pub time_ms: u64,
    /// The epoch of the stream's last unclean election, or zero.
    pub forced_epoch: Epoch,
}

wire_struct!(ReaderReport { queue, epoch, number, counts, traffic, seeks_time, are_moving });
wire_struct!(ReaderCounts { native, returned, relayed });
wire_struct!(ReaderTraffic { delivered, delivered_bytes, acked, rejected, requeued });
wire_struct!(ReadGrant { high_watermark, log_end, time_ms, forced_epoch });

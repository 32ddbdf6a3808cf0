//! The records that backups and restores write.

use std::collections::VecDeque;

use bellwether_protocol::ids::{Offset, QueueId, Seq};

use crate::record::RemovalReason;

/// One step of a backup or a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupRecord {
    /// No leader transfers or trims messages until this holder's `Resume`.
    Pause(u64),
    Resume(u64),
    /// The next message of this empty stream gets this stream offset.
    SkipTo(Offset),
    Import(Import),
}

/// Announces restored messages. Each enqueue that directly follows takes the next of `states`, and
/// any other record discards the rest. A failover therefore cannot part a message from its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// Identifies the restore.
    pub restore: u64,
    /// The lowest sequence number for messages in transfer.
    pub first_seq: Seq,
    pub states: VecDeque<MessageState>,
}

/// What a queue knows about messages beyond their enqueue record. Times are log times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageState {
    /// Unsettled messages, with their requeue count and the end of their retry delay, which is
    /// never 0.
    Unsettled { returns: u32, retry_ms: Option<u64> },
    /// Unsettled messages without a requeue count that may have been delivered, such as released
    /// ones.
    Redelivered,
    /// Dead letters or moved messages. Without `targets`, they have yet to be routed. `is_stored`
    /// means that another target has them.
    Leaving { why: RemovalReason, targets: Vec<QueueId>, time_ms: u64, is_stored: bool },
}

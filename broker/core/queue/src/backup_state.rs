//! The part of the replicated state that backups and restores change.

use std::collections::{BTreeSet, VecDeque};

use bellwether_log::Import;

use crate::offset_set::OffsetSet;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct BackupState {
    /// The holders of the committed pauses.
    pub pauses: BTreeSet<u64>,
    /// The stream offsets that were skipped.
    pub skipped: u64,
    /// The most recent restores, the latest last.
    pub restores: VecDeque<RestoreProgress>,
    pub last_restored: LastRestored,
    /// The states of the enqueues that come next.
    pub import: Option<Box<Import>>,
    /// The unsettled messages that were restored as redelivered. No delivery window covers them.
    pub redelivered: OffsetSet,
}

/// How many messages of one restore the queue has stored.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct RestoreProgress {
    pub id: u64,
    pub messages: u64,
}

/// The last restored message.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct LastRestored {
    /// `State::enqueued` right after the message.
    pub enqueued: u64,
    pub time_ms: u64,
}

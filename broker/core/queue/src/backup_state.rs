//! The part of the replicated state that backups and restores change.

use std::collections::{BTreeSet, VecDeque};

use bellwether_log::Import;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct BackupState {
    pub pauses: BTreeSet<u64>,
    /// The stream offsets that were skipped.
    pub skipped: u64,
    /// Each restore with the number of its messages, the latest last.
    pub restores: VecDeque<(u64, u64)>,
    /// `State::enqueued` after the last restored message, and that message's time.
    pub last_restored: (u64, u64),
    /// The states of the enqueues that come next.
    pub import: Option<Box<Import>>,
}

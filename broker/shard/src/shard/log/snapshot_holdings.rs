//! Holdings: the part of a snapshot that a replica already has, in its log or from an interrupted
//! transfer. The replica fetches only the messages after them.
//!
//! *Invariants:* holdings serve a snapshot only if both of these are true.
//!
//! - Both have the same epochs below the holdings' end, and therefore the same records. A divergent
//!   tail, or what an unclean election has lost, never stands in for a message (G4, G16).
//! - The holdings include every message of the snapshot below their end. A leader whose state is
//!   older still lists messages that an earlier snapshot left out (G1).

use bellwether_journal::ENTRY_COST;
use bellwether_log::{Batch, EpochHistory};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_queue::{OffsetSet, Queue};

/// The validated head of a snapshot.
pub(super) struct Target {
    pub at: Offset,
    pub epochs: EpochHistory,
    pub machine: Queue,
    /// The messages that the snapshot consists of.
    pub live: OffsetSet,
}

/// What a replica has toward a snapshot. The default is nothing.
#[derive(Default)]
pub(super) struct Holdings {
    /// The end of the local log, if the snapshot extends it.
    log_end: Option<Offset>,
    /// The offsets of the staged batches, and their disk space.
    staged: OffsetSet,
    staged_bytes: u64,
    end: Offset,
}

impl Holdings {
    /// The local log, which ends at `end`.
    pub fn of_log(end: Offset) -> Holdings {
        Holdings { log_end: Some(end), end, ..Holdings::default() }
    }

    /// The offset from which batches are needed.
    pub fn end(&self) -> Offset {
        self.end
    }

    pub fn extends_log(&self) -> bool {
        self.log_end.is_some()
    }

    pub fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    pub fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }

    /// The average disk space of a staged message.
    pub fn message_bytes(&self) -> u64 {
        self.staged_bytes / self.staged.len().max(1)
    }

    /// Adds a batch that starts at or after the end, and returns its disk space.
    pub fn add(&mut self, batch: &Batch) -> u64 {
        let bytes = batch.bytes().len() as u64 + ENTRY_COST;
        self.staged.insert(batch.offsets());
        self.staged_bytes += bytes;
        self.end = batch.end();
        bytes
    }

    /// Whether `target` can be completed from here. `epochs` is the epoch history of the holdings,
    /// and `local` is the state of the local log.
    pub fn can_serve(&self, target: &Target, epochs: &EpochHistory, local: &Queue) -> bool {
        self.end <= target.at
            && epochs.agrees_below(&target.epochs, self.end)
            && self.missing(target, local).first().is_none_or(|first| first >= self.end)
    }

    /// Whether `target` needs any of the holdings, and at least half of the staged messages. Those
    /// cannot be freed before the install, so obsolete ones must not pile up.
    pub fn is_worth_keeping(&self, target: &Target) -> bool {
        target.live.first().is_some_and(|first| first < self.end)
            && self.staged.without(&target.live).len() <= self.staged.len() / 2
    }

    /// The number of `target`'s messages that the local log does not supply.
    pub fn beyond_log(&self, target: &Target) -> u64 {
        target.live.count_in(OffsetRange::new(self.log_end.unwrap_or_default(), target.at))
    }

    /// The messages of `target` that are not here.
    pub fn missing(&self, target: &Target, local: &Queue) -> OffsetSet {
        target.live.without(&self.in_log(local)).without(&self.staged)
    }

    /// The offsets that the journal counts as live, and `target` does not need.
    pub fn obsolete(&self, target: &Target, local: &Queue) -> [OffsetSet; 2] {
        [self.in_log(local).without(&target.live), self.staged.without(&target.live)]
    }

    /// Compaction keeps the messages that the applied state retains, and every later record.
    fn in_log(&self, local: &Queue) -> OffsetSet {
        let Some(end) = self.log_end else { return OffsetSet::default() };
        let mut held = local.retained_set();
        held.insert(OffsetRange::new(local.applied(), end));
        held
    }
}

//! What only a leader knows about its transfers: the records that are not committed yet, and the dead
//! letters for which it has found no target.

use bellwether_log::{Transfer, TransferRun};
use bellwether_protocol::ids::OffsetRange;

use crate::dead_letters::DeadLetters;
use crate::kept::Kept;
use crate::offset_set::OffsetSet;
use crate::steps::StepTracker;

/// *Invariant:* all sets hold only waiting dead letters, and none is both unroutable and unrouted.
#[derive(Debug, Default)]
pub(crate) struct TransferTracker {
    /// The number of uncommitted records that start or complete a transfer.
    uncommitted: u32,
    /// The dead letters that routing skips, including the kept ones.
    unroutable: OffsetSet,
    /// Those of them that wait without bounds.
    blocked: OffsetSet,
    /// The dead letters to route, so that finding them does not visit the unroutable ones. It lacks
    /// those that a transfer has given back or that a restore has added.
    unrouted: OffsetSet,
    /// See [`crate::Queue::presume_kept`].
    presumed_kept: OffsetSet,
    /// Those of them that an earlier leader has kept.
    inherited_kept: OffsetSet,
    pub kept: Kept,
    pub steps: StepTracker,
}

impl TransferTracker {
    pub fn new(dead: &DeadLetters) -> TransferTracker {
        let unrouted = dead.waiting_by_reason().iter().flat_map(OffsetSet::iter).collect();
        TransferTracker { unrouted, ..TransferTracker::default() }
    }

    /// Counts a record that starts `transfer`.
    pub fn on_start_appended(&mut self, transfer: &Transfer) {
        self.steps.on_transfer_appended(transfer, !self.is_certain());
        self.on_appended();
    }

    /// Counts a record that completes a transfer.
    pub fn on_appended(&mut self) {
        self.uncommitted += 1;
    }

    pub fn on_committed(&mut self) {
        self.uncommitted = self.uncommitted.saturating_sub(1);
    }

    /// Handles the commit of the record that starts `transfer`.
    pub fn on_started(&mut self, transfer: &Transfer) {
        self.on_committed();
        for TransferRun { run, .. } in &transfer.runs {
            self.unroutable.remove(*run);
            self.blocked.remove(*run);
            self.unrouted.remove(*run);
            self.presumed_kept.remove(*run);
            self.inherited_kept.remove(*run);
            self.kept.remove(*run);
            self.steps.on_routed(*run);
        }
    }

    /// Handles the commit of a record that has dead-lettered these messages.
    pub fn on_dead_lettered(&mut self, runs: &[OffsetRange]) {
        self.unrouted.extend(runs.iter().copied());
    }

    /// Whether the committed state tells which transfer is in progress.
    pub fn is_certain(&self) -> bool {
        self.uncommitted == 0
    }

    /// The messages for the next transfer, if it may be appended now. Dead letters and the messages
    /// of steps take turns.
    pub fn next_transfer(&self, dead: &DeadLetters) -> Vec<TransferRun> {
        // The only uncommitted record can only be the current transfer's completion.
        let is_completing = self.uncommitted == 1 && dead.current().is_some();
        if is_completing && self.steps.may_chain() {
            return self.steps.next_batch(dead);
        }
        if !self.is_certain() || dead.current().is_some() {
            return Vec::new();
        }
        let has_letters = dead.waiting() > self.unroutable.len();
        match has_letters && (self.steps.went_last() || self.steps.routable(dead) == 0) {
            true => self.next_batch(dead),
            false => self.steps.next_batch(dead),
        }
    }

    /// The dead letters for the next transfer.
    pub fn next_batch(&self, dead: &DeadLetters) -> Vec<TransferRun> {
        match self.unrouted.len() + self.unroutable.len() == dead.waiting() {
            true => dead.batch_among(&self.unrouted),
            false => dead.next_batch(&self.unroutable),
        }
    }

    pub fn unroutable(&self) -> &OffsetSet {
        &self.unroutable
    }

    /// The number of unroutable dead letters that are not kept messages.
    pub fn blocked(&self) -> u64 {
        self.blocked.len()
    }

    /// The number of dead letters that count toward no length limit.
    pub fn exempt(&self) -> u64 {
        self.kept.len() + self.presumed_kept.len()
    }

    /// The number of dead letters that this leader or an earlier one has kept.
    pub fn known_kept(&self) -> u64 {
        self.kept.len() + self.inherited_kept.len()
    }

    pub fn presume_kept(&mut self, inherited_kept: OffsetSet) {
        self.presumed_kept = self.unrouted.clone();
        self.inherited_kept = inherited_kept;
    }

    pub fn mark_unroutable(&mut self, run: OffsetRange) {
        self.skip(run);
        self.blocked.insert(run);
        self.kept.remove(run);
    }

    pub fn skip(&mut self, run: OffsetRange) {
        self.unroutable.insert(run);
        self.unrouted.remove(run);
        self.presumed_kept.remove(run);
        self.inherited_kept.remove(run);
    }

    pub fn retry_unroutable(&mut self) {
        let retries = self.kept.retries();
        self.unrouted.extend(self.unroutable.without(&retries).iter());
        self.unroutable = retries;
        self.blocked = OffsetSet::default();
        self.steps.retry_unroutable();
    }
}

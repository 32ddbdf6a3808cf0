//! Pipeline steps: one record acks messages and holds those that the steps publish (guarantee G31).
//!
//! The published messages are never unsettled. They wait for a transfer from the start, so nothing
//! that acts on the queue's own messages sees them: no delivery, purge, expiry or length limit.

use bellwether_log::{Enqueue, RemovalReason, Steps, Transfer, TransferRun};
use bellwether_protocol::error::BrokenInvariant;
use bellwether_protocol::ids::OffsetRange;

use crate::Queue;
use crate::dead_letters::DeadLetters;
use crate::offset_set::OffsetSet;
use crate::state::{State, expect_below};

/// How many transfers of steps in a row are appended behind an uncommitted completion, which saves
/// each a commit. Dead letters and moves get their turn after that.
const CHAINED_TRANSFERS_MAX: u32 = 7;

/// What only a leader knows about the messages of steps.
///
/// *Invariant:* `unroutable` holds only messages that wait for a transfer.
#[derive(Debug, Default)]
pub(crate) struct StepTracker {
    /// The messages in uncommitted step records.
    uncommitted: u64,
    /// The messages whose targets are all deleted, and whose address routes to no queue.
    unroutable: OffsetSet,
    /// Whether this leader's last transfer was of steps.
    went_last: bool,
    /// The chained transfers since the last one that was not.
    chained: u32,
}

impl StepTracker {
    pub fn on_appended(&mut self, record: &Enqueue) {
        self.uncommitted += u64::from(record.messages.count());
    }

    pub fn on_committed(&mut self, record: &Enqueue) {
        self.uncommitted = self.uncommitted.saturating_sub(record.messages.count().into());
    }

    pub fn on_transfer_appended(&mut self, transfer: &Transfer, is_chained: bool) {
        self.went_last = transfer.is_of_steps();
        self.chained = if is_chained { self.chained + 1 } else { 0 };
    }

    pub fn went_last(&self) -> bool {
        self.went_last
    }

    pub fn may_chain(&self) -> bool {
        self.went_last && self.chained < CHAINED_TRANSFERS_MAX
    }

    pub fn next_batch(&self, dead: &DeadLetters) -> Vec<TransferRun> {
        dead.next_steps(&self.unroutable)
    }

    /// The number of committed messages that wait for a transfer and are not unroutable.
    pub fn routable(&self, dead: &DeadLetters) -> u64 {
        dead.waiting_steps().len() - self.unroutable()
    }

    pub fn unroutable(&self) -> u64 {
        self.unroutable.len()
    }

    pub fn mark_unroutable(&mut self, run: OffsetRange) {
        self.unroutable.insert(run);
    }

    pub fn on_routed(&mut self, run: OffsetRange) {
        self.unroutable.remove(run);
    }

    pub fn retry_unroutable(&mut self) {
        self.unroutable = OffsetSet::default();
    }
}

impl Queue {
    /// The committed messages of steps that are on their way to their targets. Unroutable ones count
    /// as dead letters instead.
    #[must_use]
    pub fn step_messages(&self) -> u64 {
        self.state.dead_letters.step_count()
            - self.step_tracker().map_or(0, StepTracker::unroutable)
    }

    /// Whether any messages of steps are on their way, committed or not.
    #[must_use]
    pub fn has_step_messages(&self) -> bool {
        self.step_messages() > 0 || self.step_tracker().is_some_and(|it| it.uncommitted > 0)
    }

    /// The messages of steps, committed or not, that have yet to enter a transfer and are not
    /// unroutable.
    #[must_use]
    pub fn untransferred_step_messages(&self) -> u64 {
        self.step_tracker().map_or(0, |it| it.uncommitted + it.routable(&self.state.dead_letters))
    }

    fn step_tracker(&self) -> Option<&StepTracker> {
        self.serving.as_ref().map(|serving| &serving.transfers.steps)
    }
}

impl State {
    /// Applies a step record whose messages are at `offsets`.
    pub fn apply_steps(
        &mut self,
        offsets: OffsetRange,
        steps: &Steps,
        gone: &mut Vec<OffsetRange>,
    ) -> Result<(), BrokenInvariant> {
        expect_below(offsets.first, &steps.acked)?;
        self.settled += self.remove_messages(&steps.acked, gone);
        self.enqueued += offsets.count();
        self.dead_letters.add(RemovalReason::Step, offsets);
        Ok(())
    }
}

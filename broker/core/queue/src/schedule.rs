//! Scheduled messages on the leader. A message that is enqueued with a due time is not delivered
//! until a `Release` record for it is committed (guarantee G15). Every later leader therefore agrees
//! on what is due, whatever its clock says.

use bellwether_log::{Record, RemovalReason};
use bellwether_protocol::ids::OffsetRange;

use crate::dead_letters::TRANSFER_MESSAGES_MAX;
use crate::guard::{Guard, Guards};
use crate::offset_set::{OffsetSet, runs_of};
use crate::state::State;

/// Maximum scheduled messages in a queue: 50 million.
pub const SCHEDULED_MAX: u64 = 50_000_000;

/// Maximum messages in one record of due messages, so that a backlog does not stall other queues.
const RELEASE_MESSAGES_MAX: u64 = 4096;

/// A transfer goes in offset order. A delay queue that has fallen behind therefore passes on only
/// this many milliseconds of due times at once, which keeps them in order to that precision. The
/// span grows if transfers are slow; see [`Schedule::transfer_until`].
const TRANSFER_SPAN_MS: u64 = 100;

/// The leader's scheduled messages, except those that a purge or a cancellation is removing.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    waiting: OffsetSet,
    /// Their release is appended but not committed.
    releasing: OffsetSet,
    /// See [`crate::LeaderOptions::is_delay_queue`].
    is_delay_queue: bool,
    /// When a delay queue last passed messages on, if later ones were already due then.
    behind_at_ms: Option<u64>,
}

impl Schedule {
    pub fn new(state: &State, is_delay_queue: bool) -> Schedule {
        Schedule { waiting: state.scheduled.clone(), is_delay_queue, ..Schedule::default() }
    }

    pub fn len(&self) -> u64 {
        self.waiting.len() + self.releasing.len()
    }

    pub fn insert(&mut self, run: OffsetRange) {
        self.waiting.insert(run);
    }

    /// Removes the messages in `range` and returns their number.
    pub fn remove(&mut self, range: OffsetRange) -> u64 {
        self.waiting.remove(range) + self.releasing.remove(range)
    }

    pub fn on_release_appended(&mut self, ranges: &[OffsetRange]) {
        for range in ranges {
            self.releasing.extend(self.waiting.runs(*range));
            self.waiting.remove(*range);
        }
    }

    /// Takes the messages of a committed release, except those that a purge has taken since.
    pub fn take_released(&mut self, range: OffsetRange) -> Vec<OffsetRange> {
        let runs = self.releasing.runs(range).collect();
        self.releasing.remove(range);
        runs
    }

    pub fn has_uncommitted_release(&self) -> bool {
        !self.releasing.is_empty()
    }

    pub fn is_delay_queue(&self) -> bool {
        self.is_delay_queue
    }

    /// The messages whose release is not appended yet.
    pub fn unreleased(&self) -> &OffsetSet {
        &self.waiting
    }

    /// The record that releases the messages that are due. The earliest is due at `first_ms`.
    pub fn release_due(
        &mut self,
        first_ms: u64,
        now_ms: u64,
        state: &State,
        guards: &mut Guards,
    ) -> Option<Record> {
        let (until_ms, max) = match self.is_delay_queue {
            true => (self.transfer_until(first_ms, now_ms), TRANSFER_MESSAGES_MAX),
            false => (now_ms, RELEASE_MESSAGES_MAX),
        };
        if first_ms > until_ms {
            guards.held(Guard::ScheduledWaits);
            return None;
        }
        let due = state.index.due_times.after(None).take_while(|it| it.due_ms <= until_ms);
        let mut offsets: Vec<_> = due.take(max as usize).map(|message| message.offset).collect();
        offsets.retain(|offset| self.waiting.has(*offset));
        offsets.sort_unstable();
        (!offsets.is_empty()).then(|| self.release_record(runs_of(&offsets).collect()))
    }

    pub fn release_record(&self, ranges: Vec<OffsetRange>) -> Record {
        match self.is_delay_queue {
            true => Record::DeadLetter { why: RemovalReason::Expired, ranges },
            false => Record::Release { ranges },
        }
    }

    /// The latest due time in a delay queue's next transfer. To catch up, a transfer must cover
    /// more due time than it takes, so it covers twice the duration of the previous one.
    fn transfer_until(&mut self, first_ms: u64, now_ms: u64) -> u64 {
        let took_ms = self.behind_at_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms));
        let until_ms = now_ms.min(first_ms + TRANSFER_SPAN_MS.max(2 * took_ms));
        self.behind_at_ms = (until_ms < now_ms).then_some(now_ms);
        until_ms
    }
}

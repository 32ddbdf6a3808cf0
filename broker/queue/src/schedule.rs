//! Scheduled messages on the leader. A message that is enqueued with a due time is not delivered
//! until a `Release` record for it is committed (guarantee G15). Every later leader therefore agrees
//! on what is due, whatever its clock says.

use bellwether_log::{Record, RemovalReason, SettleKind};
use bellwether_protocol::client::{CHANGED_MESSAGES_MAX, ScheduledMessage};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::OffsetRange;

use crate::leader::{LeaderState, expect_ascending};
use crate::offset_set::{OffsetSet, first_offsets, runs_of};
use crate::state::State;
use crate::{Guard, Queue, TRANSFER_MESSAGES_MAX};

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
            self.waiting.remove(*range);
            self.releasing.insert(*range);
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

impl LeaderState {
    /// Makes released messages ready, unless a purge has taken them since.
    pub fn commit_release(&mut self, ranges: &[OffsetRange], state: &State) {
        for range in ranges {
            for run in self.schedule.releasing.runs(*range).collect::<Vec<_>>() {
                self.schedule.releasing.remove(run);
                self.make_ready(run, state);
                self.length.mark_ready(run, state);
                self.expire_requeued(run, state);
            }
        }
    }

    /// Whether the last due messages are still on their way. Later ones then share the next record.
    fn is_releasing(&self, state: &State) -> bool {
        match self.schedule.is_delay_queue {
            true => self.purging > 0 || state.dead_letters.waiting() > self.unroutable.len(),
            false => !self.schedule.releasing.is_empty(),
        }
    }

    fn release_record(&self, ranges: Vec<OffsetRange>) -> Record {
        match self.schedule.is_delay_queue {
            true => Record::DeadLetter { why: RemovalReason::Expired, ranges },
            false => Record::Release { ranges },
        }
    }
}

impl Queue {
    /// The number of scheduled messages.
    #[must_use]
    pub fn scheduled(&self) -> u64 {
        self.state.scheduled.len()
    }

    /// The first `limit` scheduled messages that follow `after`, by due time.
    #[must_use]
    pub fn list_scheduled(
        &self,
        after: Option<ScheduledMessage>,
        limit: usize,
    ) -> Vec<ScheduledMessage> {
        self.state.index.due_times.after(after).take(limit).collect()
    }

    /// When [`Queue::release_due`] next has work. `None` also while it waits for a commit.
    #[must_use]
    pub fn next_release(&self) -> Option<u64> {
        let due_ms = self.state.index.due_times.first()?;
        self.serving.as_ref().filter(|serving| !serving.is_releasing(&self.state)).map(|_| due_ms)
    }

    /// The record that releases the messages that are due at `now_ms`, on the clock of
    /// [`Queue::advance_time`]. Append it before any other call on the queue.
    #[must_use]
    pub fn release_due(&mut self, now_ms: u64) -> Option<Record> {
        let (first_ms, serving) = (self.next_release()?, self.serving.as_mut()?);
        let (until_ms, max) = match serving.schedule.is_delay_queue {
            true => (serving.schedule.transfer_until(first_ms, now_ms), TRANSFER_MESSAGES_MAX),
            false => (now_ms, RELEASE_MESSAGES_MAX),
        };
        if first_ms > until_ms {
            self.guards.held(Guard::ScheduledWaits);
            return None;
        }
        let due = self.state.index.due_times.after(None).take_while(|it| it.due_ms <= until_ms);
        let mut offsets: Vec<_> = due.take(max as usize).map(|message| message.offset).collect();
        offsets.retain(|offset| serving.schedule.waiting.has(*offset));
        offsets.sort_unstable();
        (!offsets.is_empty()).then(|| serving.release_record(runs_of(&offsets).collect()))
    }

    /// The record that releases, or with `cancel` removes, the first [`CHANGED_MESSAGES_MAX`]
    /// scheduled messages in `ranges`, and their number. Append it before any other call on the
    /// queue.
    ///
    /// # Errors
    /// Nothing changes if the ranges do not ascend.
    pub fn change_scheduled(
        &mut self,
        ranges: &[OffsetRange],
        cancel: bool,
    ) -> Result<Option<(Record, u64)>, ErrorBody> {
        expect_ascending(ranges)?;
        let Some(serving) = &mut self.serving else { return Ok(None) };
        let scheduled = ranges.iter().flat_map(|range| serving.schedule.waiting.runs(*range));
        let ranges: Vec<_> = first_offsets(scheduled, CHANGED_MESSAGES_MAX.into()).collect();
        let messages = ranges.iter().map(|range| range.count()).sum();
        if messages == 0 {
            return Ok(None);
        }
        if !cancel {
            return Ok(Some((serving.release_record(ranges), messages)));
        }
        for range in &ranges {
            serving.schedule.remove(*range);
            serving.pending.insert(*range);
        }
        Ok(Some((Record::Settle { kind: SettleKind::Reject, ranges }, messages)))
    }
}

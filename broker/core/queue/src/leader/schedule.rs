//! Releases, lists and cancels scheduled messages.

use bellwether_log::{Record, SettleKind};
use bellwether_protocol::client::{CHANGED_MESSAGES_MAX, ScheduledMessage};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::OffsetRange;

use super::LeaderState;
use crate::Queue;
use crate::offset_set::{OffsetSet, first_offsets};
use crate::ranges::{expect_ascending, merged};
use crate::state::State;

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
        serving.schedule.release_due(first_ms, now_ms, &self.state, &mut self.guards)
    }

    /// The record that releases, or with `cancel` removes, the first [`CHANGED_MESSAGES_MAX`]
    /// scheduled messages in `ranges`, and their number. A release includes the messages that
    /// wait for a retry. Append the record before any other call on the queue.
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
        let retries = (!cancel).then(|| serving.waiting.delayed().messages());
        let first_of = |set: &OffsetSet| -> Vec<_> {
            let chosen = ranges.iter().flat_map(|range| set.runs(*range));
            first_offsets(chosen, CHANGED_MESSAGES_MAX.into()).collect()
        };
        let sets = retries.into_iter().chain([serving.schedule.unreleased()]);
        let waiting = merged(sets.flat_map(first_of).collect());
        let ranges: Vec<_> =
            first_offsets(waiting.into_iter(), CHANGED_MESSAGES_MAX.into()).collect();
        let messages = ranges.iter().map(|range| range.count()).sum();
        if messages == 0 {
            return Ok(None);
        }
        if !cancel {
            return Ok(Some((serving.schedule.release_record(ranges), messages)));
        }
        for range in &ranges {
            serving.schedule.remove(*range);
        }
        serving.dispatcher.add_pending(&ranges);
        Ok(Some((Record::Settle { kind: SettleKind::Reject, ranges }, messages)))
    }
}

impl LeaderState {
    /// Makes released messages ready, unless a purge has taken them since.
    pub fn commit_release(&mut self, ranges: &[OffsetRange], state: &State) {
        for range in ranges {
            self.waiting.end_delays(*range, state);
            for run in self.schedule.take_released(*range) {
                self.waiting.make_ready(run, state);
                self.length.mark_ready(run, state);
                self.expire_requeued(run, state);
            }
        }
    }

    /// Whether the last due messages are still on their way. Later ones then share the next record.
    fn is_releasing(&self, state: &State) -> bool {
        match self.schedule.is_delay_queue() {
            true => {
                self.purging > 0 || state.dead_letters.waiting() > self.transfers.unroutable().len()
            }
            false => self.schedule.has_uncommitted_release(),
        }
    }
}

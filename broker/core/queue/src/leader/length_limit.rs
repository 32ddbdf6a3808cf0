//! Enforces the length limit: refuses publishes, or drops the oldest messages.

use bellwether_log::{Record, RemovalReason};
use bellwether_protocol::ids::OffsetRange;

use super::LeaderState;
use crate::expiry::REMOVE_RANGES_MAX;
use crate::length_limit::DEAD_LETTERS_MAX;
use crate::ranges::merged;
use crate::state::State;

impl LeaderState {
    /// The dead letters that count against the limits. Kept messages never do, nor do the
    /// messages of steps, whose consumers wait instead.
    ///
    /// For incoming dead letters, the queue's own dead letters count only if they are unroutable.
    /// Otherwise two queues that dead-letter to each other, or one that dead-letters to itself,
    /// would deadlock.
    fn counted_dead_letters(&self, state: &State, for_dead_letters: bool) -> u64 {
        if for_dead_letters {
            self.transfers.blocked()
        } else {
            state.dead_letters.count() - state.dead_letters.step_count() - self.transfers.exempt()
        }
    }

    /// See [`crate::Queue::blocked_dead_letters`].
    pub fn blocked_dead_letters(&self, state: &State, for_dead_letters: bool) -> u64 {
        let is_blocked = !self.dead_letters
            || !state.dead_letters.backlogs().is_empty()
            || self.transfers.blocked() > 0;
        if is_blocked { self.counted_dead_letters(state, for_dead_letters) } else { 0 }
    }

    /// A description of the dead letters, if they have reached their limit.
    pub fn dead_letter_backlog(&self, state: &State, for_dead_letters: bool) -> Option<String> {
        let dead = self.counted_dead_letters(state, for_dead_letters);
        (dead >= DEAD_LETTERS_MAX)
            .then(|| format!("{dead} dead letters in it are waiting for a target queue"))
    }

    /// If the queue refuses publishes at its length limit and has reached it, a description.
    pub fn overflow(
        &self,
        state: &State,
        for_dead_letters: bool,
        after_dispatch: bool,
    ) -> Option<String> {
        let limit = self.length.limit();
        let uncommitted_messages = self.length.uncommitted();
        if !limit.reject_publish || limit.is_unlimited() {
            return None;
        }
        let capacity = if after_dispatch { self.consumers().capacity() } else { 0 };
        let dead = self.counted_dead_letters(state, for_dead_letters);
        let queued = self.waiting(state) + uncommitted_messages;
        let dispatched = capacity.min(self.ready(state) + uncommitted_messages);
        // Count dead letters too, or they could pile up while the queue itself stays short.
        let messages = queued - dispatched + dead;
        if let Some(limit) = limit.messages.filter(|limit| messages >= *limit) {
            return Some(format!(
                "{messages} messages are waiting in it, and max_length is {limit}"
            ));
        }
        let mut bytes = self.length.ready_bytes(state) + self.length.uncommitted_bytes();
        if dispatched > 0 {
            // An estimate, from the average size.
            bytes = bytes / queued * (queued - dispatched);
        }
        let limit = limit.bytes.filter(|limit| bytes >= *limit)?;
        Some(format!("{bytes} bytes of messages are waiting in it, and max_bytes is {limit}"))
    }

    /// The record that drops enough waiting messages to meet the limit, lowest priority and oldest
    /// first.
    pub fn drop_oldest(&self, state: &State) -> Option<Record> {
        let limit = self.length.limit();
        if limit.reject_publish || limit.is_unlimited() {
            return None;
        }
        let over = |is: u64, limit: Option<u64>| limit.map_or(0, |limit| is.saturating_sub(limit));
        let mut messages = over(self.waiting(state), limit.messages);
        let bytes_max = limit.bytes.filter(|_| !self.length.is_measuring());
        let mut bytes = over(self.length.ready_bytes(state), bytes_max);
        if messages == 0 && bytes == 0 {
            return None;
        }
        let mut waiting = self.waiting.to_drop(state);
        let mut ranges = Vec::new();
        while (messages > 0 || bytes > 0) && ranges.len() < REMOVE_RANGES_MAX {
            let Some(run) = waiting.next() else { break };
            let mut end = run.first.plus(messages.min(run.count()));
            if bytes > 0 {
                end = end.max(self.length.prefix_end(run, bytes, state));
            }
            let oldest = OffsetRange::new(run.first, end);
            messages = messages.saturating_sub(oldest.count());
            bytes = bytes.saturating_sub(self.length.bytes_of(oldest, state));
            ranges.push(oldest);
        }
        (!ranges.is_empty()).then(|| self.removal_record(RemovalReason::Dropped, merged(ranges)))
    }

    /// Stops delivering the messages of a drop record that was just appended.
    pub fn on_drop_appended(&mut self, ranges: &[OffsetRange], state: &State) {
        for range in ranges {
            self.purging += range.count();
            self.length.mark_not_ready(*range, state);
            self.waiting.remove(*range);
            // Every unsettled message that the cursor skips is in this range or an earlier one.
            self.waiting.skip_to(range.end);
        }
    }
}

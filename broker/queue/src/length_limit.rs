//! Queue length limits (`max_length`, `max_bytes`) and overflow behaviour: the leader either
//! refuses new publishes before appending them, or drops the oldest messages. Scheduled
//! messages and those held by consumers do not count and are never dropped.

use bellwether_log::{Enqueue, MessageAttributes, Record, RemovalReason};
use bellwether_protocol::ids::OffsetRange;

use crate::expiry::REMOVE_RANGES_MAX;
use crate::leader::LeaderState;
use crate::offset_set::ALL_OFFSETS;
use crate::state::State;
use crate::{LeaderOptions, merged};

/// The limit on a queue's ready messages. The default is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LengthLimit {
    pub messages: Option<u64>,
    /// Counts only messages whose size was recorded when they were enqueued.
    pub bytes: Option<u64>,
    /// On overflow, refuse new publishes instead of dropping the oldest messages.
    pub reject_publish: bool,
}

impl LengthLimit {
    /// No limit.
    pub const UNLIMITED: LengthLimit =
        LengthLimit { messages: None, bytes: None, reject_publish: false };

    fn is_unlimited(self) -> bool {
        self.messages.is_none() && self.bytes.is_none()
    }
}

/// Maximum dead letters in one queue: one million. At the limit the queue refuses publishes,
/// regardless of its length limit. With this many unroutable ones it also refuses dead letters from
/// other queues. This protects the disk, which other queues share.
pub const DEAD_LETTERS_MAX: u64 = 1_000_000;

/// The additional counters that the leader needs to enforce the length limit.
#[derive(Debug, Default)]
pub(crate) struct LengthTracker {
    limit: LengthLimit,
    /// Bytes of unsettled messages that are not ready.
    not_ready_bytes: u64,
    /// Messages that are appended but not yet committed.
    uncommitted_messages: u64,
    uncommitted_bytes: u64,
}

impl LengthTracker {
    pub fn new(options: LeaderOptions) -> LengthTracker {
        LengthTracker { limit: options.length_limit, ..LengthTracker::default() }
    }

    pub fn set_limit(&mut self, limit: LengthLimit) {
        self.limit = limit;
    }

    pub fn has_uncommitted(&self) -> bool {
        self.uncommitted_messages > 0
    }

    pub fn uncommitted(&self) -> u64 {
        self.uncommitted_messages
    }

    /// Records that these messages are no longer ready.
    pub fn mark_not_ready(&mut self, run: OffsetRange, state: &State) {
        self.not_ready_bytes += state.sizes.bytes_of(run);
    }

    /// Records that these messages are ready again.
    pub fn mark_ready(&mut self, run: OffsetRange, state: &State) {
        self.not_ready_bytes = self.not_ready_bytes.saturating_sub(state.sizes.bytes_of(run));
    }

    /// Records the removal of `bytes` bytes of messages that were not ready.
    pub fn on_removed(&mut self, bytes: u64) {
        self.not_ready_bytes = self.not_ready_bytes.saturating_sub(bytes);
    }

    pub fn on_appended(&mut self, enqueue: &Enqueue) {
        self.uncommitted_messages += u64::from(enqueue.messages.count());
        self.uncommitted_bytes += bytes(&enqueue.attributes);
    }

    pub fn on_committed(&mut self, enqueue: &Enqueue) {
        let messages = u64::from(enqueue.messages.count());
        self.uncommitted_messages = self.uncommitted_messages.saturating_sub(messages);
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(bytes(&enqueue.attributes));
    }
}

fn bytes(marks: &[MessageAttributes]) -> u64 {
    marks.iter().map(|mark| u64::from(mark.count) * u64::from(mark.bytes)).sum()
}

impl LeaderState {
    fn ready_bytes(&self, state: &State) -> u64 {
        state.sizes.total().saturating_sub(self.length.not_ready_bytes)
    }

    /// The dead letters that count against the limits.
    ///
    /// For incoming dead letters, the queue's own dead letters count only if they are unroutable.
    /// Otherwise two queues that dead-letter to each other, or one that dead-letters to itself,
    /// would deadlock.
    fn counted_dead_letters(&self, state: &State, for_dead_letters: bool) -> u64 {
        if for_dead_letters { self.unroutable.len() } else { state.dead_letters.count }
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
        let LengthTracker { limit, uncommitted_messages, uncommitted_bytes, .. } = self.length;
        if !limit.reject_publish || limit.is_unlimited() {
            return None;
        }
        let capacity = if after_dispatch { self.capacity } else { 0 };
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
        let mut bytes = self.ready_bytes(state) + uncommitted_bytes;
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
        let limit = self.length.limit;
        if limit.reject_publish || limit.is_unlimited() {
            return None;
        }
        let over = |is: u64, limit: Option<u64>| limit.map_or(0, |limit| is.saturating_sub(limit));
        let mut messages = over(self.waiting(state), limit.messages);
        let mut bytes = over(self.ready_bytes(state), limit.bytes);
        if messages == 0 && bytes == 0 {
            return None;
        }
        let mut waiting: Box<dyn Iterator<Item = OffsetRange>> = match self.rounds {
            Some(_) => Box::new(self.oldest_first()),
            None => Box::new(self.in_drop_order(state)),
        };
        let mut ranges = Vec::new();
        while (messages > 0 || bytes > 0) && ranges.len() < REMOVE_RANGES_MAX {
            let Some(run) = waiting.next() else { break };
            let mut end = run.first.plus(messages.min(run.count()));
            if bytes > 0 {
                end = end.max(state.sizes.prefix_end(run, bytes));
            }
            let oldest = OffsetRange::new(run.first, end);
            messages = messages.saturating_sub(oldest.count());
            bytes = bytes.saturating_sub(state.sizes.bytes_of(oldest));
            ranges.push(oldest);
        }
        (!ranges.is_empty()).then(|| self.removal_record(RemovalReason::Dropped, merged(ranges)))
    }

    /// Waiting messages in drop order: those waiting for a retry, then by ascending priority,
    /// oldest first.
    fn in_drop_order<'a>(&'a self, state: &'a State) -> impl Iterator<Item = OffsetRange> + 'a {
        let behind = state.unsettled.runs(OffsetRange::new(self.cursor, state.applied));
        let delayed = self.delayed.messages().iter();
        delayed
            .chain(self.requeued.up_to_default())
            .chain(behind)
            .chain(self.requeued.above_default())
    }

    /// The waiting messages of a grouped queue, in offset order.
    fn oldest_first(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        let mut rest = ALL_OFFSETS;
        std::iter::from_fn(move || {
            let run = self.waiting_sets().filter_map(|set| set.next_run(rest, u64::MAX)).min()?;
            rest.first = run.end;
            Some(run)
        })
    }

    /// Stops delivering the messages of a drop record that was just appended.
    pub fn on_drop_appended(&mut self, ranges: &[OffsetRange], state: &State) {
        for range in ranges {
            self.purging += range.count();
            self.length.mark_not_ready(*range, state);
            self.remove_waiting(*range);
            // Every unsettled message that the cursor skips is in this range or an earlier one.
            self.cursor = self.cursor.max(range.end);
        }
    }
}

//! Ack timeouts: a message that a consumer has not settled within its timeout is revoked and
//! requeued, as if the consumer had nacked it. Times come from a monotonic clock and are not
//! replicated. A new leader restarts the timers for the messages that consumers claim.

use std::collections::{BTreeSet, HashMap};

use bellwether_protocol::ids::OffsetRange;

use crate::ranges::merged;
use crate::timer_index::TimerIndex;

/// Deadlines are rounded up to 1/32 of the ack timeout, so they are never early and at most one
/// step late. This keeps the number of distinct deadlines small, however many messages a consumer
/// holds.
const STEPS_PER_TIMEOUT: u64 = 32;

/// The deadline of a paused timer: the consumer has sent a settle that can only be processed later.
const NEVER: u64 = u64::MAX;

/// The ack deadlines of the messages held by consumers that have an ack timeout.
///
/// *Invariant:* an offset has at most one deadline, and only while its consumer holds it. `order`
/// holds the earliest deadline of each consumer that has one.
#[derive(Debug, Default)]
pub(crate) struct AckTimeouts {
    consumers: HashMap<u64, ConsumerTimeouts>,
    /// (Deadline, consumer key).
    order: BTreeSet<(u64, u64)>,
}

#[derive(Debug)]
struct ConsumerTimeouts {
    timeout_ms: u64,
    due: TimerIndex,
}

impl ConsumerTimeouts {
    /// The deadline `now_ms + for_ms`, rounded up to 1/32 of the ack timeout.
    fn due_at(&self, now_ms: u64, for_ms: u64) -> u64 {
        let step = (self.timeout_ms / STEPS_PER_TIMEOUT).max(1);
        // Add 1 ms, because the clock may have been about to tick.
        let at = now_ms.saturating_add(for_ms).saturating_add(1).div_ceil(step);
        at.saturating_mul(step).min(NEVER - 1)
    }

    /// Sets the deadline of `range` to `for_ms` from now, replacing any earlier one.
    fn set(&mut self, range: OffsetRange, now_ms: u64, for_ms: u64) {
        self.due.set(range, self.due_at(now_ms, for_ms));
    }
}

impl AckTimeouts {
    /// Changes a consumer's deadlines and keeps `order` in step. Does nothing if it has no ack
    /// timeout.
    fn update(&mut self, key: u64, change: impl FnOnce(&mut ConsumerTimeouts)) {
        let Some(timed) = self.consumers.get_mut(&key) else { return };
        let before = timed.due.first();
        change(timed);
        let after = timed.due.first();
        if before != after {
            before.map(|at| self.order.remove(&(at, key)));
            after.map(|at| self.order.insert((at, key)));
        }
    }

    pub fn add_consumer(&mut self, key: u64, timeout_ms: u64) {
        self.consumers.insert(key, ConsumerTimeouts { timeout_ms, due: TimerIndex::default() });
    }

    pub fn start(&mut self, key: u64, run: OffsetRange, now_ms: u64) {
        self.update(key, |timed| timed.set(run, now_ms, timed.timeout_ms));
    }

    pub fn pause(&mut self, key: u64, ranges: &[OffsetRange]) {
        self.update(key, |timed| {
            ranges.iter().for_each(|range| timed.due.replace(*range, |_| true, NEVER));
        });
    }

    /// Restarts the paused timers among `ranges`.
    pub fn restart(&mut self, key: u64, ranges: &[OffsetRange], now_ms: u64) {
        self.update(key, |timed| {
            let at = timed.due_at(now_ms, timed.timeout_ms);
            ranges.iter().for_each(|range| timed.due.replace(*range, |at| at == NEVER, at));
        });
    }

    pub fn extend(&mut self, key: u64, ranges: &[OffsetRange], now_ms: u64, for_ms: u64) {
        self.update(key, |timed| ranges.iter().for_each(|range| timed.set(*range, now_ms, for_ms)));
    }

    pub fn next_deadline(&self) -> Option<u64> {
        self.order.first().map(|(at, _)| *at).filter(|at| *at < NEVER)
    }

    /// Cancels the timers of messages that the consumer has settled or no longer holds.
    pub fn cancel(&mut self, key: u64, ranges: &[OffsetRange]) {
        if !self.consumers.is_empty() {
            self.update(key, |timed| ranges.iter().for_each(|range| timed.due.remove(*range)));
        }
    }

    pub fn remove_consumer(&mut self, key: u64) {
        let first = self.consumers.remove(&key).and_then(|timed| timed.due.first());
        first.map(|at| self.order.remove(&(at, key)));
    }

    /// Takes the next consumer whose deadline has passed, with its timed-out messages.
    pub fn next_overdue(&mut self, now_ms: u64) -> Option<(u64, Vec<OffsetRange>)> {
        let (_, key) = self.order.first().copied().filter(|(at, _)| *at <= now_ms)?;
        let mut late = Vec::new();
        self.update(key, |timed| late.extend(std::iter::from_fn(|| timed.due.pop(now_ms))));
        Some((key, merged(late)))
    }
}

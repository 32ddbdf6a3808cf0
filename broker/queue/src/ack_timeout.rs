//! Ack timeouts: a message that a consumer has not settled within its timeout is revoked and
//! requeued, as if the consumer had nacked it. Times come from a monotonic clock and are not
//! replicated. A new leader restarts the timers for the messages that consumers claim.

use std::collections::{BTreeSet, HashMap};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, OffsetRange};

use crate::leader::{LeaderState, expect_ascending};
use crate::timer_index::TimerIndex;
use crate::{Guard, Queue, merged};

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
    fn next_overdue(&mut self, now_ms: u64) -> Option<(u64, Vec<OffsetRange>)> {
        let (_, key) = self.order.first().copied().filter(|(at, _)| *at <= now_ms)?;
        let mut late = Vec::new();
        self.update(key, |timed| late.extend(std::iter::from_fn(|| timed.due.pop(now_ms))));
        Some((key, merged(late)))
    }
}

impl LeaderState {
    /// Revokes timed-out messages from their consumers and marks them pending.
    fn revoke_timed_out(&mut self, now_ms: u64) -> Vec<(u64, Vec<OffsetRange>)> {
        let mut taken = Vec::new();
        while let Some((key, late)) = self.ack_timeouts.next_overdue(now_ms) {
            let runs = self.revoke(key, &late);
            for run in &runs {
                self.pending.insert(*run);
            }
            self.demote(key);
            taken.push((key, runs));
        }
        taken
    }
}

impl Queue {
    /// Gives this consumer `timeout_ms` to settle each message, counted from
    /// [`Queue::start_ack_timer`].
    pub fn set_ack_timeout(&mut self, key: u64, timeout_ms: u64) {
        if let Some(serving) = &mut self.serving {
            let timed = ConsumerTimeouts { timeout_ms, due: TimerIndex::default() };
            serving.ack_timeouts.consumers.insert(key, timed);
        }
    }

    /// Starts the ack timer for a run that was delivered to the consumer that holds it.
    pub fn start_ack_timer(&mut self, key: u64, run: OffsetRange, now_ms: u64) {
        if let Some(serving) = &mut self.serving {
            serving.ack_timeouts.update(key, |timed| timed.set(run, now_ms, timed.timeout_ms));
        }
    }

    /// Pauses the timers of messages whose settle arrived in time but is processed later.
    pub fn pause_ack_timer(&mut self, key: u64, ranges: &[OffsetRange]) {
        if let Some(serving) = &mut self.serving {
            serving.ack_timeouts.update(key, |timed| {
                ranges.iter().for_each(|range| timed.due.replace(*range, |_| true, NEVER));
            });
        }
    }

    /// Restarts the paused timers of the messages that the consumer still holds, after its settle
    /// was processed or refused.
    pub fn restart_ack_timer(&mut self, key: u64, ranges: &[OffsetRange], now_ms: u64) {
        if let Some(serving) = &mut self.serving {
            serving.ack_timeouts.update(key, |timed| {
                let at = timed.due_at(now_ms, timed.timeout_ms);
                ranges.iter().for_each(|range| timed.due.replace(*range, |at| at == NEVER, at));
            });
        }
    }

    /// Moves the ack deadline of held messages to `for_ms` from now, for all of `ranges` or none.
    ///
    /// # Errors
    /// Not done: `Stale` if the messages were delivered in another epoch or are no longer held.
    pub fn extend_ack_timeout(
        &mut self,
        key: u64,
        epoch: Epoch,
        ranges: &[OffsetRange],
        now_ms: u64,
        for_ms: u64,
    ) -> Result<(), ErrorBody> {
        expect_ascending(ranges)?;
        let serving = self.serving.as_mut().filter(|serving| serving.epoch == epoch);
        let Some(serving) = serving.filter(|serving| serving.holds(key, ranges)) else {
            let text = "this consumer no longer holds all of these messages: they were settled, or requeued after the ack timeout; no time was added";
            return Err(ErrorBody::not_done(ErrorCode::Stale, text));
        };
        serving.ack_timeouts.update(key, |timed| {
            ranges.iter().for_each(|range| timed.set(*range, now_ms, for_ms));
        });
        Ok(())
    }

    /// Revokes and returns the timed-out messages, by consumer. The caller must requeue them at
    /// once: see [`Queue::requeue`]. A single active consumer that timed out gives way to a waiting
    /// one.
    #[must_use]
    pub fn revoke_timed_out(&mut self, now_ms: u64) -> Vec<(u64, Vec<OffsetRange>)> {
        let Some(serving) = &mut self.serving else { return Vec::new() };
        let taken = serving.revoke_timed_out(now_ms);
        if !taken.is_empty() {
            self.guards.held(Guard::OverdueTakenBack);
        }
        taken
    }

    /// Whether another consumer is the single active consumer.
    #[must_use]
    pub fn is_standby(&self, key: u64) -> bool {
        self.serving.as_ref().and_then(LeaderState::single_active).is_some_and(|one| one != key)
    }

    /// The earliest ack deadline, if any.
    #[must_use]
    pub fn next_ack_deadline(&self) -> Option<u64> {
        let serving = self.serving.as_ref()?;
        serving.ack_timeouts.order.first().map(|(at, _)| *at).filter(|at| *at < NEVER)
    }
}

//! Runs the ack timers, and revokes the messages that time out.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, OffsetRange};

use super::LeaderState;
use crate::Queue;
use crate::guard::Guard;
use crate::ranges::expect_ascending;

impl Queue {
    /// Gives this consumer `timeout_ms` to settle each message, counted from
    /// [`Queue::start_ack_timer`].
    pub fn set_ack_timeout(&mut self, key: u64, timeout_ms: u64) {
        if let Some(serving) = &mut self.serving {
            serving.ack_timeouts.add_consumer(key, timeout_ms);
        }
    }

    /// Starts the ack timer for a run that was delivered to the consumer that holds it.
    pub fn start_ack_timer(&mut self, key: u64, run: OffsetRange, now_ms: u64) {
        if let Some(serving) = &mut self.serving {
            serving.ack_timeouts.start(key, run, now_ms);
        }
    }

    /// Pauses the timers of messages whose settle arrived in time but is processed later.
    pub fn pause_ack_timer(&mut self, key: u64, ranges: &[OffsetRange]) {
        if let Some(serving) = &mut self.serving {
            serving.ack_timeouts.pause(key, ranges);
        }
    }

    /// Restarts the paused timers of the messages that the consumer still holds, after its settle
    /// was processed or refused.
    pub fn restart_ack_timer(&mut self, key: u64, ranges: &[OffsetRange], now_ms: u64) {
        if let Some(serving) = &mut self.serving {
            serving.ack_timeouts.restart(key, ranges, now_ms);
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
        let Some(serving) = serving.filter(|serving| serving.consumers().holds(key, ranges)) else {
            let text = "this consumer no longer holds all of these messages: they were settled, or \
                        requeued after the ack timeout; no time was added";
            return Err(ErrorBody::not_done(ErrorCode::Stale, text));
        };
        serving.ack_timeouts.extend(key, ranges, now_ms, for_ms);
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
            self.guards.held(Guard::RevokeAfterAckTimeout);
        }
        taken
    }

    /// Whether another consumer is the single active consumer.
    #[must_use]
    pub fn is_standby(&self, key: u64) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.dispatcher.is_standby(key))
    }

    /// The earliest ack deadline, if any.
    #[must_use]
    pub fn next_ack_deadline(&self) -> Option<u64> {
        self.serving.as_ref()?.ack_timeouts.next_deadline()
    }
}

impl LeaderState {
    /// Revokes timed-out messages from their consumers and marks them pending.
    fn revoke_timed_out(&mut self, now_ms: u64) -> Vec<(u64, Vec<OffsetRange>)> {
        let mut taken = Vec::new();
        while let Some((key, late)) = self.ack_timeouts.next_overdue(now_ms) {
            taken.push((key, self.dispatcher.revoke_timed_out(key, &late)));
        }
        taken
    }
}

//! Applies message expiry to the waiting and the held messages, and builds its record.

use bellwether_log::{Enqueue, Record, RemovalReason};
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::LeaderState;
use crate::expiry::REMOVE_RANGES_MAX;
use crate::guard::{Guard, Guards};
use crate::state::State;

impl LeaderState {
    /// Expires the messages whose deadline is at or before `now_ms`, and makes due retries ready.
    /// Nothing is delivered while an expiry backlog remains.
    pub fn advance_time(&mut self, now_ms: u64, state: &State, guards: &mut Guards) {
        for range in self.expiry.advance(now_ms, &state.deadlines) {
            if !self.expiry.has_immediate() {
                self.expire(range, state, guards);
                continue;
            }
            for run in self.expiry.without_immediate(range).iter() {
                self.expire(run, state, guards);
            }
        }
        self.waiting.retry_due(now_ms, state, guards);
    }

    /// Expires the immediate messages. Those that a consumer took expire if they are requeued.
    pub fn expire_immediate(&mut self, state: &State, guards: &mut Guards) {
        for run in self.expiry.take_immediate().iter() {
            self.expire(run, state, guards);
        }
    }

    /// Expires the messages in `range`.
    fn expire(&mut self, range: OffsetRange, state: &State, guards: &mut Guards) {
        self.advance_cursor(range.end, state);
        for run in state.unsettled.runs(range) {
            self.expiry.mark_expired(run);
        }
        let due = self.expiry.due();
        self.expire_waiting(range, state);
        if self.expiry.due() > due {
            guards.held(Guard::ExpiredNotDelivered);
        }
        if self.expiry.expired_in_flight().runs(range).next().is_some() {
            guards.held(Guard::ExpireOnRequeue);
        }
    }

    /// Queues for removal the expired messages in `range` that are waiting.
    fn expire_waiting(&mut self, range: OffsetRange, state: &State) {
        let waits = |run| self.waiting.runs(run);
        let expired: Vec<_> = self.expiry.expired_in_flight().runs(range).flat_map(waits).collect();
        for run in expired {
            self.waiting.remove(run);
            self.length.mark_not_ready(run, state);
            self.expiry.make_due(run);
        }
    }

    /// Queues for removal the messages in `run` that expired while a consumer held them.
    pub fn expire_requeued(&mut self, run: OffsetRange, state: &State) {
        if !self.expiry.expired_in_flight().is_empty() {
            self.expire_waiting(run, state);
        }
    }

    /// Schedules the expiry of newly committed messages, whose deadline may already have passed.
    pub fn schedule_expiry(
        &mut self,
        base: Offset,
        enqueue: &Enqueue,
        state: &State,
        guards: &mut Guards,
    ) {
        for (range, mark) in enqueue.attribute_runs(base) {
            let Some(at) = mark.expires_ms else { continue };
            if at == enqueue.time_ms {
                self.expiry.add_immediate(range);
                continue;
            }
            for chunk in state.deadlines.chunks_of(range) {
                if self.expiry.add(chunk, at) {
                    self.expire(chunk.intersect(range), state, guards);
                }
            }
        }
    }

    /// Cancels the expiry of removed messages.
    pub fn cancel_expiry(&mut self, gone: &[OffsetRange], state: &State) {
        for run in gone {
            self.expiry.remove(*run, &state.deadlines);
        }
    }

    /// Leaves the expired messages below `below` to a purge. Returns their number.
    pub fn purge_expired(&mut self, below: Offset) -> u64 {
        self.expiry.remove_due(OffsetRange::new(Offset(0), below))
    }

    /// Handles the append of the record that removes these expired messages. Returns their number.
    pub fn on_expiry_appended(&mut self, ranges: &[OffsetRange]) -> u64 {
        // A delay queue passes its scheduled messages on as expired ones.
        let remove =
            |range: &OffsetRange| self.expiry.remove_due(*range) + self.schedule.remove(*range);
        ranges.iter().map(remove).sum()
    }

    pub fn remove_expired(&self, state: &State) -> Option<Record> {
        let ranges = self.expiry.next_removal();
        // Kept retries are stored as refused, and must stay also without a dead-letter exchange.
        if !self.dead_letters && self.keys.is_some() {
            let refused = state.refused_among(&ranges);
            if !refused.is_empty() {
                let ranges = refused.iter().take(REMOVE_RANGES_MAX).collect();
                return Some(Record::DeadLetter { why: RemovalReason::Expired, ranges });
            }
        }
        (!ranges.is_empty()).then(|| self.removal_record(RemovalReason::Expired, ranges))
    }

    /// The time of the next expiry or retry.
    pub fn next_deadline(&self) -> Option<u64> {
        self.expiry.next_deadline().into_iter().chain(self.waiting.delayed().next_due()).min()
    }

    /// Revokes the expired part of a run that was dispatched to the consumer, and returns it.
    pub fn revoke_expired(&mut self, key: u64, run: OffsetRange) -> Vec<OffsetRange> {
        if self.expiry.expired_in_flight().is_empty() {
            return Vec::new();
        }
        let late: Vec<_> = self.expiry.expired_in_flight().runs(run).collect();
        let expired = self.dispatcher.revoke(key, &late);
        for run in &expired {
            self.dispatcher.end_flight(*run);
            self.expiry.make_due(*run);
        }
        expired
    }
}

//! Message expiry (TTL) on the leader: stops delivering messages whose deadline has passed, and
//! builds the record that removes or dead-letters them. A message held by a consumer expires only
//! when it is requeued.
//!
//! An *immediate* message has a TTL of 0: its deadline equals the time of its record. It is offered
//! to the consumers once, when it is committed, and expires after that.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{Enqueue, Record, RemovalReason};
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::expiry_index::{Chunk, ExpiryIndex, chunks};
use crate::leader::LeaderState;
use crate::offset_set::OffsetSet;
use crate::state::State;
use crate::{Guard, Guards};

/// Maximum ranges in one removal record: 65,536, which take 1 MiB. The rest go into the next
/// record.
pub(crate) const REMOVE_RANGES_MAX: usize = 65_536;

/// Maximum runs that expire in one turn: 4,096, plus the rest of the last chunk. Millions can
/// expire at once after a failover or a forward clock jump, and must not stall other queues.
pub const EXPIRE_RUNS_MAX: usize = 4096;

/// A queue's clock, its expiry schedule and its expired messages.
///
/// *Invariant:* within a chunk, messages already processed as expired have a deadline before the
/// chunk's entry in `next`. All others have that deadline or a later one.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// The latest time passed in.
    now_ms: u64,
    /// The earliest unprocessed deadline of each chunk. It is in the past if the chunk is part of
    /// the backlog.
    next: BTreeMap<Chunk, u64>,
    /// The entries of `next`, ordered by time.
    order: BTreeSet<(u64, Chunk)>,
    /// Expired messages that a consumer holds, or whose settle or requeue is not yet committed.
    expired_in_flight: OffsetSet,
    /// Expired messages that are no longer delivered. The next removal record takes them.
    due: OffsetSet,
    /// Immediate messages that have not been offered yet. The clock does not expire them.
    immediate: OffsetSet,
}

impl Expiry {
    pub fn new(deadlines: &ExpiryIndex) -> Expiry {
        let mut expiry = Expiry::default();
        for chunk in deadlines.chunks_of(crate::offset_set::ALL_OFFSETS) {
            expiry.schedule_chunk(chunk, deadlines);
        }
        expiry
    }

    /// The number of expired messages waiting for their removal record.
    pub fn due(&self) -> u64 {
        self.due.len()
    }

    pub fn has_immediate(&self) -> bool {
        !self.immediate.is_empty()
    }

    /// Splits `range` into the runs that hold no immediate message.
    fn without_immediate(&self, range: OffsetRange) -> OffsetSet {
        let mut rest = OffsetSet::default();
        rest.insert(range);
        rest.without(&self.immediate)
    }

    /// Schedules the next deadline of a chunk.
    fn schedule_chunk(&mut self, chunk: Chunk, deadlines: &ExpiryIndex) {
        if let Some(at) = deadlines.next_in(chunk, self.now_ms) {
            self.schedule(chunk, at);
        }
    }

    fn schedule(&mut self, chunk: Chunk, at: u64) {
        let known = self.next.get(&chunk).copied();
        if known.is_none_or(|known| at < known) {
            self.unschedule(chunk);
            self.next.insert(chunk, at);
            self.order.insert((at, chunk));
        }
    }

    fn unschedule(&mut self, chunk: Chunk) {
        if let Some(at) = self.next.remove(&chunk) {
            self.order.remove(&(at, chunk));
        }
    }

    /// Advances the clock and returns the newly expired runs, up to the limit for one turn.
    fn advance(&mut self, now_ms: u64, deadlines: &ExpiryIndex) -> Vec<OffsetRange> {
        self.now_ms = self.now_ms.max(now_ms);
        let mut passed = Vec::new();
        while passed.len() < EXPIRE_RUNS_MAX {
            let Some((at, chunk)) = self.first_unprocessed() else { break };
            self.unschedule(chunk);
            passed.extend(deadlines.expired_in(chunk, at.saturating_sub(1), self.now_ms));
            self.schedule_chunk(chunk, deadlines);
        }
        passed
    }

    /// The first chunk with a deadline that has passed but is not yet processed.
    fn first_unprocessed(&self) -> Option<(u64, Chunk)> {
        self.order.first().copied().filter(|(at, _)| *at <= self.now_ms)
    }

    /// Whether more messages have expired than `advance` has processed.
    pub fn has_backlog(&self) -> bool {
        self.first_unprocessed().is_some()
    }

    /// Whether any expired message is in flight.
    pub fn has_expired_in_flight(&self) -> bool {
        !self.expired_in_flight.is_empty()
    }

    /// Schedules a deadline of messages added to a chunk. Returns `true` if it has already passed
    /// and [`Expiry::advance`] will not find them.
    fn add(&mut self, chunk: Chunk, at: u64) -> bool {
        if at > self.now_ms {
            self.schedule(chunk, at);
            return false;
        }
        self.next.get(&chunk).is_none_or(|next| at < *next)
    }

    /// Stops tracking messages that were removed for any reason.
    fn remove(&mut self, run: OffsetRange, deadlines: &ExpiryIndex) {
        if run.count() == 0 || self.next.is_empty() && self.expired_in_flight.is_empty() {
            return;
        }
        self.expired_in_flight.remove(run);
        let left = self.next.range(chunks(run)).map(|(chunk, _)| *chunk);
        for chunk in left.filter(|chunk| !deadlines.holds(*chunk)).collect::<Vec<_>>() {
            self.unschedule(chunk);
        }
    }
}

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
        for run in self.delayed.take_due(now_ms) {
            self.make_ready(run, state);
            guards.held(Guard::TriedAgainLater);
        }
    }

    /// Expires the immediate messages. Those that a consumer took expire if they are requeued.
    pub fn expire_immediate(&mut self, state: &State, guards: &mut Guards) {
        for run in std::mem::take(&mut self.expiry.immediate).iter() {
            self.expire(run, state, guards);
        }
    }

    /// Expires the messages in `range`.
    fn expire(&mut self, range: OffsetRange, state: &State, guards: &mut Guards) {
        self.advance_cursor(range.end, state);
        for run in state.unsettled.runs(range) {
            self.expiry.expired_in_flight.insert(run);
        }
        let due = self.expiry.due();
        self.expire_waiting(range, state);
        if self.expiry.due() > due {
            guards.held(Guard::ExpiredNotDelivered);
        }
        if self.expiry.expired_in_flight.runs(range).next().is_some() {
            guards.held(Guard::ExpiresWhenItComesBack);
        }
    }

    /// Queues for removal the expired messages in `range` that are waiting.
    fn expire_waiting(&mut self, range: OffsetRange, state: &State) {
        let waits = |run| self.waiting_runs(run);
        let expired: Vec<_> = self.expiry.expired_in_flight.runs(range).flat_map(waits).collect();
        for run in expired {
            self.expiry.expired_in_flight.remove(run);
            self.remove_waiting(run);
            self.length.mark_not_ready(run, state);
            self.expiry.due.insert(run);
        }
    }

    /// Queues for removal the messages in `run` that expired while a consumer held them.
    pub fn expire_requeued(&mut self, run: OffsetRange, state: &State) {
        if !self.expiry.expired_in_flight.is_empty() {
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
                self.expiry.immediate.insert(range);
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
        self.expiry.due.remove(OffsetRange::new(Offset(0), below))
    }

    /// Handles the append of the record that removes these expired messages. Returns their number.
    pub fn on_expiry_appended(&mut self, ranges: &[OffsetRange]) -> u64 {
        // A delay queue passes its scheduled messages on as expired ones.
        let remove =
            |range: &OffsetRange| self.expiry.due.remove(*range) + self.schedule.remove(*range);
        ranges.iter().map(remove).sum()
    }

    pub fn remove_expired(&self) -> Option<Record> {
        let ranges: Vec<_> = self.expiry.due.iter().take(REMOVE_RANGES_MAX).collect();
        (!ranges.is_empty()).then(|| self.removal_record(RemovalReason::Expired, ranges))
    }

    /// The time of the next expiry or retry.
    pub fn next_deadline(&self) -> Option<u64> {
        let expires = self.expiry.order.first().map(|(at, _)| *at);
        expires.into_iter().chain(self.delayed.next_due()).min()
    }

    /// Revokes the expired part of a run that was dispatched to the consumer, and returns it.
    pub fn revoke_expired(&mut self, key: u64, run: OffsetRange) -> Vec<OffsetRange> {
        if self.expiry.expired_in_flight.is_empty() {
            return Vec::new();
        }
        let late: Vec<_> = self.expiry.expired_in_flight.runs(run).collect();
        let expired = self.revoke(key, &late);
        for run in &expired {
            self.expiry.expired_in_flight.remove(*run);
            self.expiry.due.insert(*run);
        }
        expired
    }
}

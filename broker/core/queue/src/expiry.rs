//! Message expiry (TTL) on the leader: finds the messages whose deadline has passed, and keeps them
//! until their removal. A message held by a consumer expires only when it is requeued.
//!
//! An *immediate* message has a TTL of 0: its deadline equals the time of its record. It is offered
//! to the consumers once, when it is committed, and expires after that.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::OffsetRange;

use crate::expiry_index::{Chunk, ExpiryIndex, chunks};
use crate::offset_set::OffsetSet;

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
    pub fn without_immediate(&self, range: OffsetRange) -> OffsetSet {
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
    pub fn advance(&mut self, now_ms: u64, deadlines: &ExpiryIndex) -> Vec<OffsetRange> {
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
    pub fn add(&mut self, chunk: Chunk, at: u64) -> bool {
        if at > self.now_ms {
            self.schedule(chunk, at);
            return false;
        }
        self.next.get(&chunk).is_none_or(|next| at < *next)
    }

    /// Stops tracking messages that were removed for any reason.
    pub fn remove(&mut self, run: OffsetRange, deadlines: &ExpiryIndex) {
        if run.count() == 0 || self.next.is_empty() && self.expired_in_flight.is_empty() {
            return;
        }
        self.expired_in_flight.remove(run);
        let left = self.next.range(chunks(run)).map(|(chunk, _)| *chunk);
        for chunk in left.filter(|chunk| !deadlines.holds(*chunk)).collect::<Vec<_>>() {
            self.unschedule(chunk);
        }
    }

    pub fn next_deadline(&self) -> Option<u64> {
        self.order.first().map(|(at, _)| *at)
    }

    pub fn add_immediate(&mut self, range: OffsetRange) {
        self.immediate.insert(range);
    }

    pub fn take_immediate(&mut self) -> OffsetSet {
        std::mem::take(&mut self.immediate)
    }

    /// Marks messages as expired. They count as in flight until [`Expiry::make_due`].
    pub fn mark_expired(&mut self, run: OffsetRange) {
        self.expired_in_flight.insert(run);
    }

    pub fn expired_in_flight(&self) -> &OffsetSet {
        &self.expired_in_flight
    }

    /// Queues expired messages for removal.
    pub fn make_due(&mut self, run: OffsetRange) {
        self.expired_in_flight.remove(run);
        self.due.insert(run);
    }

    /// The messages for the next removal record.
    pub fn next_removal(&self) -> Vec<OffsetRange> {
        self.due.iter().take(REMOVE_RANGES_MAX).collect()
    }

    /// Leaves the due messages in `range` to an appended record. Returns their number.
    pub fn remove_due(&mut self, range: OffsetRange) -> u64 {
        self.due.remove(range)
    }
}

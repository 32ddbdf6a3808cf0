//! A lane: one connection's unconfirmed batches for one queue, kept in order across retries and
//! leader changes (guarantees G1, G5 and G7).
//!
//! An AMQP client never resends, so a lane retries until the queue stores a batch, refuses it for
//! good, stops or is deleted. Each batch names its unconfirmed predecessor, and the leader refuses
//! a batch whose predecessor it lacks. A retry can therefore never be mistaken for a duplicate.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Instant;

use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::Seq;
use bellwether_shard::publish::{LeaderTerm, RETRY_BACKOFF_MAX, RETRY_BACKOFF_MIN};
use bellwether_shard::retry_floors::Hold;

use super::batch::Sealed;

/// A batch that the queue has not answered.
struct Entry {
    batch: Arc<Sealed>,
    /// Keeps the queue from forgetting the producer while the batch may be resent (G7).
    _hold: Option<Hold>,
}

/// The batches of one queue, oldest first.
///
/// *Invariant:* `tokens` holds the attempts in flight, for the first `tokens.len()` batches.
#[derive(Default)]
pub(super) struct Lane {
    batches: VecDeque<Entry>,
    tokens: VecDeque<u64>,
    leader: Option<LeaderTerm>,
    retry_at: Option<Instant>,
    /// Failures since the last success. After one, batches are sent one at a time.
    failures: u32,
    has_sent: bool,
    /// The most attempts in flight, once the lane has held batches. It grows with each success, so
    /// that a queue that frees space slowly is not sent all batches for each free place.
    window: Option<usize>,
    /// The index of the unsealed batch that is routed to this queue.
    pub open: Option<usize>,
}

impl Lane {
    pub fn push(&mut self, batch: Arc<Sealed>, hold: Option<Hold>) {
        self.batches.push_back(Entry { batch, _hold: hold });
    }

    pub fn is_idle(&self) -> bool {
        self.batches.is_empty() && self.open.is_none()
    }

    pub fn has_unsent(&self) -> bool {
        self.tokens.len() < self.batches.len()
    }

    /// Whether a held batch would end with its connection. Those before it must then pass too (G5).
    pub fn cannot_wait(&self) -> bool {
        let has_held_batches = self.window.is_some();
        let holders = self.batches.iter().flat_map(|entry| &entry.batch.holders);
        has_held_batches && holders.filter_map(Weak::upgrade).any(|holder| holder.cannot_wait())
    }

    pub fn unsent_since(&self) -> Option<Instant> {
        self.batches.get(self.tokens.len()).map(|entry| entry.batch.created_at)
    }

    pub fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Directs the lane to `leader`. Returns the attempts that a change of leader abandons.
    pub fn follow(&mut self, leader: Option<LeaderTerm>) -> VecDeque<u64> {
        if self.leader == leader {
            return VecDeque::new();
        }
        self.leader = leader;
        self.retry_at = None;
        self.failures = 0;
        std::mem::take(&mut self.tokens)
    }

    /// The next batch to send now, and the last sequence number of its unconfirmed predecessor.
    pub fn next(&mut self, now: Instant) -> Option<(&Sealed, Option<Seq>)> {
        self.retry_at.take_if(|at| *at <= now);
        let at = self.tokens.len();
        let is_window_full = self.window.is_some_and(|window| at >= window);
        if self.retry_at.is_some() || is_window_full || (self.failures > 0 && at > 0) {
            return None;
        }
        let previous = at.checked_sub(1).map(|before| self.batches[before].batch.last());
        Some((&self.batches.get(at)?.batch, previous))
    }

    /// Records that the batch returned by [`Lane::next`] is in flight.
    pub fn sent(&mut self, token: u64) {
        self.tokens.push_back(token);
        self.has_sent = true;
    }

    /// Whether the lane has made any attempt, so that the queue may have stored its batches.
    pub fn has_sent(&self) -> bool {
        self.has_sent
    }

    pub fn batch_of(&self, token: u64) -> Option<&Arc<Sealed>> {
        Some(&self.batches.get(self.position(token)?)?.batch)
    }

    /// Removes the batch of an attempt that the queue has committed.
    pub fn stored(&mut self, token: u64) -> Option<Arc<Sealed>> {
        let at = self.position(token)?;
        self.tokens.remove(at);
        self.window = self.window.map(|window| window + 1);
        self.failures = 0;
        Some(self.batches.remove(at)?.batch)
    }

    /// Removes the batch of an attempt that was refused for good. Also returns the later attempts,
    /// which the leader refuses because their predecessor is missing.
    pub fn refused(&mut self, token: u64) -> Option<(Arc<Sealed>, VecDeque<u64>)> {
        let at = self.position(token)?;
        self.failures = 1;
        Some((self.batches.remove(at)?.batch, self.tokens.split_off(at)))
    }

    /// Schedules a retry from the batch of a failed attempt. Returns the abandoned attempts.
    pub fn failed(&mut self, token: u64, now: Instant) -> VecDeque<u64> {
        let Some(at) = self.position(token) else { return VecDeque::new() };
        self.back_off(now);
        self.tokens.split_off(at)
    }

    pub fn back_off(&mut self, now: Instant) {
        let delay = RETRY_BACKOFF_MIN * 2_u32.pow(self.failures.min(10));
        self.retry_at = Some(now + delay.min(RETRY_BACKOFF_MAX));
        self.failures = self.failures.saturating_add(1);
    }

    pub fn has_held(&self, refusal: ErrorCode) -> bool {
        self.batches.iter().any(|entry| entry.batch.is_held(refusal))
    }

    /// Removes the batches that are neither in flight nor held.
    pub fn take_unheld(&mut self, refusal: ErrorCode) -> Vec<Arc<Sealed>> {
        self.window = Some(1);
        let mut unheld = Vec::new();
        for entry in self.batches.split_off(self.tokens.len()) {
            if entry.batch.is_held(refusal) {
                self.batches.push_back(entry);
            } else {
                unheld.push(entry.batch);
            }
        }
        unheld
    }

    /// Removes all batches, because the queue was deleted or has stopped.
    pub fn clear(&mut self) -> (VecDeque<Arc<Sealed>>, VecDeque<u64>) {
        (
            self.batches.drain(..).map(|entry| entry.batch).collect(),
            std::mem::take(&mut self.tokens),
        )
    }

    fn position(&self, token: u64) -> Option<usize> {
        self.tokens.iter().position(|sent| *sent == token)
    }
}

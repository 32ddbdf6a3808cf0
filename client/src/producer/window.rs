//! The send window: a state machine that batches, sends, resends and resolves one producer's
//! unconfirmed messages. It has no I/O, clock or tasks.
//!
//! A message takes these steps:
//!
//! 1. [`Window::push`] gives it a sequence number and a *slot* in the *open* batch.
//! 2. The batch is *sealed* when it is full, or when the connection can send it.
//! 3. [`Window::next_chunk`] sends it. Each send is an *attempt*.
//! 4. [`Window::resolve`] confirms or fails it. A batch is freed with its last unresolved message.
//!
//! An *attachment* is the producer's time on one connection. When it ends, or when an attempt fails
//! for a transient reason, the window *rewinds* and sends all unresolved messages again, in order.
//! A broker reports each attempt's *route* as a stamp of its bindings. A resend names that stamp,
//! so that the broker notices if it now goes to other queues.
//!
//! *Invariant:* a message fails as "not done" only if none of its attempts may be stored (G11).

mod capacity;
mod chunk;
mod receipts;

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{Seq, SeqRange};
use bellwether_protocol::message::{Properties, Schedule};
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::batch::{Batch, MESSAGE_OVERHEAD_BYTES, OpenBatch};
use super::failures::Failures;
use super::outcome::{PublishOutcome, failure};
use super::reserve::Reserve;
use super::route_history::{AddressId, RouteHistory};
use super::sender::Sender;
use super::slot::Slot;
use crate::monitor::Monitor;
use capacity::Destinations;
pub(crate) use chunk::{Chunk, Credit};

/// Limits on unconfirmed messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WindowLimits {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
}

/// A message's exchange and routing key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) exchange: ExchangeName,
    pub(crate) routing_key: RoutingKey,
}

/// A call of `send`, at the moment when it offers its message to the window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendCall {
    pub(crate) sender: Sender,
    /// The message's deadline counts from here.
    pub(crate) began: Instant,
    pub(crate) now: Instant,
}

#[derive(Debug)]
pub(crate) struct Window {
    limits: WindowLimits,
    /// The next sequence number to assign.
    next: u64,
    unresolved: usize,
    /// The total bytes in sealed batches.
    bytes: usize,
    /// The sealed batches that have unresolved messages, in order.
    batches: VecDeque<Batch>,
    open: Option<OpenBatch>,
    /// The index of the first batch not fully sent on this attachment.
    unsent: usize,
    pub(super) failures: Failures,
    pub(super) monitor: Arc<Monitor>,
    /// The messages that a queue has dropped by their keys, while their receipts are held.
    duplicates: HashSet<u64>,
    /// Whether the application is publishing messages again that it has received. A deduplicating
    /// queue must store those. Applies to `open` and to the next message.
    is_retrying: bool,
    routes: RouteHistory,

    destinations: Destinations,
    /// Kept only while the window is stalled.
    reserve: Option<Reserve>,
}

impl Window {
    pub(crate) fn new(limits: WindowLimits, first: Seq) -> Window {
        Window {
            limits,
            next: first.0,
            unresolved: 0,
            bytes: 0,
            batches: VecDeque::new(),
            open: None,
            unsent: 0,
            failures: Failures::default(),
            monitor: Arc::default(),
            duplicates: HashSet::new(),
            is_retrying: false,
            routes: RouteHistory::default(),
            destinations: Destinations::None,
            reserve: None,
        }
    }

    /// Sets whether the next messages are retries. A frame says that of all its messages.
    pub(crate) fn set_retrying(&mut self, is_retrying: bool) {
        if self.is_retrying != is_retrying {
            self.seal();
            self.is_retrying = is_retrying;
        }
    }

    /// Adds a message and assigns its sequence number.
    pub(crate) fn push(
        &mut self,
        address: &Address,
        headers: Option<&[u8]>,
        body: &[u8],
        (properties, schedule): (Properties, Option<Schedule>),
        call: SendCall,
    ) -> Seq {
        let bytes = headers.map_or(0, <[u8]>::len) + body.len() + MESSAGE_OVERHEAD_BYTES;
        let address_id =
            self.seal_unless_it_fits(address, bytes, properties.ttl_ms.is_some(), call);
        let seq = self.next;
        let open = self.open.get_or_insert_with(|| {
            // Batches of one load have similar sizes.
            let capacity = self.batches.back().map_or(1, |last| last.slots.len());
            OpenBatch::new(seq, (address.clone(), address_id), capacity, call, self.is_retrying)
        });
        open.block.push_key(&open.address.routing_key, &address.routing_key);
        open.block.push_scheduled(headers, body, properties, schedule);
        open.last_began = open.last_began.max(call.began);
        self.monitor.count_sent();
        let slot = Slot::new(address_id, call.sender, bytes);
        if let Some(reserve) = &mut self.reserve {
            reserve.add(&slot);
        }
        open.slots.push(slot);
        self.destinations.add(address_id);
        self.unresolved += 1;
        self.next += 1;
        Seq(seq)
    }

    /// Seals the open batch if the next message cannot join it. Returns the id of `address`.
    fn seal_unless_it_fits(
        &mut self,
        address: &Address,
        bytes: usize,
        has_ttl: bool,
        call: SendCall,
    ) -> AddressId {
        let Some(open) = &self.open else { return self.routes.id_of(address) };
        let is_same_address = open.address == *address;
        let id = if is_same_address { open.address_id } else { self.routes.id_of(address) };
        let may_share_frame = is_same_address || open.may_share_route(id, &self.routes);
        let fits = may_share_frame
            && open.has_room(address, bytes)
            && open.shares_deadline(call.began)
            && (!has_ttl || open.accepts_ttl(call.now));
        if !fits {
            self.seal();
        }
        id
    }

    /// Seals the open batch.
    pub(crate) fn seal(&mut self) {
        let Some(batch) = self.open.take().map(OpenBatch::seal) else { return };
        self.bytes += batch.block.len();
        self.batches.push_back(batch);
    }

    /// The next messages to send, within the credit.
    pub(crate) fn next_chunk(&mut self, credit: Credit) -> Option<Chunk> {
        loop {
            if self.unsent == self.batches.len() {
                self.seal();
            }
            let batch = self.batches.get_mut(self.unsent)?;
            let Some(run) = batch.unsent_run() else {
                // The rest of this batch is resolved already.
                batch.sent = batch.block.count();
                self.unsent += 1;
                continue;
            };
            let chunk = batch.take_chunk(run, credit, &self.routes)?;
            if batch.sent == batch.block.count() {
                self.unsent += 1;
            }
            return Some(chunk);
        }
    }

    /// Whether something is waiting to be sent.
    pub(crate) fn has_unsent(&self) -> bool {
        self.open.is_some() || self.unsent < self.batches.len()
    }

    /// The lowest sequence number that may not have been sent since the last rewind.
    pub(crate) fn next_to_send(&self) -> u64 {
        let sealed = self.batches.get(self.unsent).map(|batch| batch.first + u64::from(batch.sent));
        sealed.or(self.open.as_ref().map(|open| open.first)).unwrap_or(self.next)
    }

    /// Restarts sending from the lowest unresolved message.
    pub(crate) fn rewind(&mut self) {
        for batch in &mut self.batches {
            batch.sent = 0;
        }
        self.unsent = 0;
    }

    /// Handles the end of an attachment: marks in-flight messages as in doubt and rewinds for the
    /// next one.
    pub(crate) fn detached(&mut self) {
        for slot in self.batches.iter_mut().flat_map(|batch| &mut batch.slots) {
            slot.detached();
        }
        self.rewind();
    }

    /// The lowest unresolved sequence number, or the next one if all are resolved.
    pub(crate) fn lowest(&self) -> u64 {
        let sealed = self.batches.front().map(|batch| batch.first + batch.lowest as u64);
        sealed.or(self.open.as_ref().map(|open| open.first)).unwrap_or(self.next)
    }

    /// The next sequence number to assign.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unresolved == 0
    }

    /// Records one failed attempt for each message in `range`. Returns the messages with no other
    /// attempt in flight, which must be resent or failed.
    pub(crate) fn attempts_failed(
        &mut self,
        range: SeqRange,
        is_outcome_unknown: bool,
    ) -> Vec<SeqRange> {
        let mut not_in_flight: Vec<SeqRange> = Vec::new();
        for (seq, slot) in sealed_slots(&mut self.batches, range) {
            if slot.resolved || slot.in_flight == 0 {
                continue;
            }
            slot.attempt_failed(is_outcome_unknown);
            if slot.in_flight > 0 {
                continue;
            }
            match not_in_flight.last_mut() {
                Some(run) if run.last.0 + 1 == seq => run.last = Seq(seq),
                _ => not_in_flight.push(SeqRange { first: Seq(seq), last: Seq(seq) }),
            }
        }
        not_in_flight
    }

    /// Records that `range` was routed to `queues` queues by the bindings that `stamp` identifies.
    pub(crate) fn routed(&mut self, range: SeqRange, queues: u32, stamp: u64) {
        let first = range.first.0.max(self.lowest());
        let end = range.last.0.saturating_add(1).min(self.next);
        if first >= end {
            return;
        }
        let at = self.batches.partition_point(|batch| batch.end() <= first);
        let first_batch = self.batches.get(at).filter(|batch| batch.first < end);
        let opened = first_batch.map(|batch| batch.opened);
        let mut last_address = None;
        for (_, slot) in sealed_slots(&mut self.batches, SeqRange { first: Seq(first), ..range }) {
            slot.record_route(stamp);
            // The next messages to this address will expect the same route.
            if let Some(opened) = opened
                && last_address != Some(slot.address)
            {
                self.routes.record_stamp(slot.address, stamp, opened);
                last_address = Some(slot.address);
            }
        }
        self.routes.record_queue_count(first, end - 1, queues);
    }

    /// Records that a broker refused a frame because its route was not the expected one.
    pub(crate) fn route_changed(&mut self, now: Instant) {
        self.routes.suspend_expectations(now);
    }

    /// Whether an unresolved message has an attempt without a response.
    pub(crate) fn has_attempts_in_flight(&self) -> bool {
        let mut slots = self.batches.iter().flat_map(|batch| &batch.slots);
        slots.any(|slot| !slot.resolved && slot.in_flight > 0)
    }

    /// Applies an outcome to the unresolved messages in `range`.
    pub(crate) fn resolve(
        &mut self,
        range: SeqRange,
        outcome: &PublishOutcome,
        wake: &mut Vec<Waker>,
    ) {
        let unresolved_before = self.unresolved;
        let may_follow_failure = matches!(outcome, PublishOutcome::Confirmed)
            && (self.failures.total() > 0 || range.first.0 > self.lowest());
        let mut at = self.batches.partition_point(|batch| batch.end() <= range.first.0);
        while let Some(batch) = self.batches.get_mut(at).filter(|batch| batch.first <= range.last.0)
        {
            batch.resolve(range, outcome, |seq, slot| {
                self.unresolved -= 1;
                wake.extend(slot.waker.take());
                if let Some(reserve) = &mut self.reserve {
                    reserve.remove(slot);
                }
                if let Some(error) = failure(outcome, slot.may_be_stored()) {
                    self.failures.record(seq, slot.sender, slot.receipt, error);
                } else if may_follow_failure {
                    self.failures.record_confirm(seq, slot.sender);
                }
            });
            if batch.unresolved == 0 {
                self.remove_batch(at);
            } else {
                at += 1;
            }
        }
        let resolved = (unresolved_before - self.unresolved) as u64;
        let mut counters = self.monitor.counters.lock();
        match outcome {
            PublishOutcome::Confirmed => counters.confirmed += resolved,
            PublishOutcome::Cancelled
            | PublishOutcome::Refused(_)
            | PublishOutcome::Expired { .. }
            | PublishOutcome::Abandoned { .. } => counters.failed += resolved,
        }
    }

    fn remove_batch(&mut self, at: usize) {
        self.bytes -= self.batches.remove(at).map_or(0, |batch| batch.block.len());
        if at < self.unsent {
            self.unsent -= 1;
        }
        if self.unresolved == 0 {
            self.reserve = None;
        }
    }

    /// Fails the batches whose last `send` began `timeout` or longer ago. Returns the next deadline,
    /// which has passed if a batch waits for a last answer.
    pub(crate) fn expire(
        &mut self,
        now: Instant,
        timeout: Duration,
        last_error: &str,
        wake: &mut Vec<Waker>,
    ) -> Option<Instant> {
        if self.open.as_ref().is_some_and(|open| open.last_began + timeout <= now) {
            self.seal();
        }
        // A message that waited for capacity has an earlier deadline than those before it.
        let expired = self.batches.iter().filter(|batch| batch.has_expired(now, timeout));
        let range_of =
            |batch: &Batch| SeqRange { first: Seq(batch.first), last: Seq(batch.end() - 1) };
        for range in expired.map(range_of).collect::<Vec<_>>() {
            let outcome = PublishOutcome::Expired { waited: timeout, last: last_error.to_owned() };
            self.resolve(range, &outcome, wake);
        }
        let sealed = self.batches.iter().map(|batch| batch.last_began);
        let earliest = sealed.chain(self.open.as_ref().map(|open| open.last_began)).min();
        earliest.map(|began| began + timeout)
    }

    /// Cancels a message.
    pub(crate) fn cancel(&mut self, seq: Seq, wake: &mut Vec<Waker>) {
        // The message may be in the open batch.
        self.seal();
        self.resolve(SeqRange { first: seq, last: seq }, &PublishOutcome::Cancelled, wake);
    }

    /// Applies an outcome to all unresolved messages.
    pub(crate) fn resolve_all(&mut self, outcome: &PublishOutcome, wake: &mut Vec<Waker>) {
        self.seal();
        self.resolve(ALL, outcome, wake);
    }

    /// Fails the messages that may be stored.
    pub(crate) fn abandon_sent(&mut self, why: &str, wake: &mut Vec<Waker>) {
        let sent: Vec<Seq> = sealed_slots(&mut self.batches, ALL)
            .filter(|(_, slot)| slot.may_be_stored())
            .map(|(seq, _)| Seq(seq))
            .collect();
        for seq in sent {
            let outcome = PublishOutcome::Abandoned { why: why.to_owned() };
            self.resolve(SeqRange { first: seq, last: seq }, &outcome, wake);
        }
    }
}

const ALL: SeqRange = SeqRange { first: Seq(0), last: Seq(u64::MAX) };

/// The slots in `range`, with their sequence numbers.
fn sealed_slots(
    batches: &mut VecDeque<Batch>,
    range: SeqRange,
) -> impl Iterator<Item = (u64, &mut Slot)> {
    let at = batches.partition_point(|batch| batch.end() <= range.first.0);
    let overlapping = batches.range_mut(at..).take_while(move |batch| batch.first <= range.last.0);
    overlapping.flat_map(move |batch| {
        let indexes = batch.indexes(range);
        (batch.first + indexes.start as u64..).zip(&mut batch.slots[indexes])
    })
}

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;

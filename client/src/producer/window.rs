//! The send window: a state machine that batches, sends, resends and resolves one producer's
//! unconfirmed messages. It has no I/O, clock or tasks.
//!
//! A message occupies one small slot until its batch is resolved, and nothing afterwards. A receipt
//! polls by sequence number: a resolved message that is not among the failures is confirmed.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{Seq, SeqRange};
use bellwether_protocol::message::{MessageBlock, Properties, Schedule};
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::batch::{Batch, MESSAGE_OVERHEAD_BYTES, OpenBatch, TTL_BATCH_SPAN_MAX};
use super::failures::Failures;
use super::outcome::{PublishOutcome, failure};
use super::reserve::{Reserve, STALL_TIME, Usage};
use super::route_history::{AddressId, RouteHistory};
use super::sender::Caller;
use super::slot::Slot;
use crate::error::PublishError;
use crate::monitor::Monitor;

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
    pub(crate) caller: Caller,
    /// The message's deadline counts from here.
    pub(crate) began: Instant,
    pub(crate) now: Instant,
}

/// The publish credit available from a broker.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Credit {
    pub(crate) messages: u64,
    /// A frame that starts within this credit may exceed it. Otherwise a message larger than the
    /// broker's window could never be sent.
    pub(crate) bytes: u64,
    /// The largest message block that one frame may carry.
    pub(crate) frame_bytes: u64,
}

/// A part of the window to send in one frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub(crate) first: Seq,
    pub(crate) resent: bool,
    pub(crate) address: Address,
    pub(crate) messages: MessageBlock,
    /// See [`bellwether_protocol::client::Publish::route`].
    pub(crate) route: Option<u64>,
    /// See [`bellwether_protocol::client::Publish::expected_route`].
    pub(crate) expected_route: Option<u64>,
    /// See [`bellwether_protocol::client::Publish::is_retry`].
    pub(crate) is_retry: bool,
    /// When the chunk's batch was opened.
    opened: Instant,
}

impl Chunk {
    /// See [`bellwether_protocol::client::Publish::age_ms`]. Reads the clock only for a resend.
    pub(crate) fn age_ms(&self, now: impl Fn() -> Instant) -> Option<u64> {
        let age = self.resent.then(|| now().saturating_duration_since(self.opened))?;
        u64::try_from(age.as_millis()).ok()
    }

    /// See [`bellwether_protocol::client::Publish::waited_ms`]. Reads the clock only if a message
    /// has properties.
    pub(crate) fn waited_ms(&self, now: impl Fn() -> Instant) -> u64 {
        if self.messages.is_plain() {
            return 0;
        }
        let held = now().saturating_duration_since(self.opened);
        u64::try_from(held.saturating_sub(TTL_BATCH_SPAN_MAX).as_millis()).unwrap_or(u64::MAX)
    }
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
    /// Whether the client may have received the ids of the messages in `open`, and of the next one.
    is_retrying: bool,
    routes: RouteHistory,
    /// Whether the broker accepts keyed blocks.
    mixes_keys: bool,
    destinations: Destinations,
    /// Kept only while the window is stalled.
    reserve: Option<Reserve>,
}

/// The addresses that the producer has used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Destinations {
    None,
    One(AddressId),
    Several,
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
            mixes_keys: false,
            destinations: Destinations::None,
            reserve: None,
        }
    }

    /// Sets whether messages with different routing keys may share a frame.
    pub(crate) fn mix_keys(&mut self, allowed: bool) {
        self.mixes_keys = allowed;
    }

    /// Sets whether the next messages are retries. A frame says that of all its messages.
    pub(crate) fn set_retrying(&mut self, is_retrying: bool) {
        if self.is_retrying != is_retrying {
            self.seal();
            self.is_retrying = is_retrying;
        }
    }

    /// Records that a queue has dropped these messages by their keys.
    pub(crate) fn mark_duplicates(&mut self, ranges: &[SeqRange]) {
        for range in ranges {
            for seq in
                range.first.0.max(self.lowest())..range.last.0.saturating_add(1).min(self.next)
            {
                if self.slot(Seq(seq)).is_some_and(|slot| slot.receipt && !slot.resolved) {
                    self.duplicates.insert(seq);
                }
            }
        }
    }

    /// Whether a queue has dropped the message by its key. This is returned only once.
    pub(crate) fn take_duplicate(&mut self, seq: Seq) -> bool {
        !self.duplicates.is_empty() && self.duplicates.remove(&seq.0)
    }

    /// Whether a message of `bytes` bytes fits. An empty window accepts any message.
    pub(crate) fn has_capacity(&self, bytes: usize) -> bool {
        let used = self.usage();
        used.messages == 0
            || (used.messages < self.limits.messages
                && used.bytes + bytes + MESSAGE_OVERHEAD_BYTES <= self.limits.bytes)
    }

    /// Whether a message for `address` fits into the window or, if that is stalled, its reserve.
    pub(crate) fn admits(&mut self, address: &Address, bytes: usize, now: Instant) -> bool {
        if self.has_capacity(bytes) {
            return true;
        }
        if self.stalls_at().is_none_or(|at| now < at) {
            self.reserve = None;
            return false;
        }
        let (to, used) = (self.routes.id_of(address), self.usage());
        if self.destinations == Destinations::One(to) {
            return false;
        }
        let reserve = self.reserve.get_or_insert_with(|| {
            let sealed = self.batches.iter().flat_map(|batch| &batch.slots);
            let slots = sealed.chain(self.open.iter().flat_map(|open| &open.slots));
            let mut reserve = Reserve::default();
            for slot in slots.filter(|slot| !slot.resolved) {
                reserve.add(slot);
            }
            reserve
        });
        reserve.admits(to, bytes + MESSAGE_OVERHEAD_BYTES, used, self.limits)
    }

    /// When the window counts as stalled, unless its oldest message is resolved first.
    pub(crate) fn stalls_at(&self) -> Option<Instant> {
        let oldest = self.batches.front().map(|batch| batch.opened);
        oldest.or(self.open_since()).map(|opened| opened + STALL_TIME)
    }

    /// Since when the batch that is being filled has waited for the connection's writer.
    pub(crate) fn open_since(&self) -> Option<Instant> {
        self.open.as_ref().map(|open| open.opened)
    }

    pub(crate) fn has_several_destinations(&self) -> bool {
        self.destinations == Destinations::Several
    }

    fn usage(&self) -> Usage {
        let gathered = self.open.as_ref().map_or(0, |open| open.block.len());
        Usage { messages: self.unresolved, bytes: self.bytes + gathered }
    }

    /// Adds a message and assigns its sequence number.
    pub(crate) fn push(
        &mut self,
        address: &Address,
        headers: Option<&[u8]>,
        body: &[u8],
        (properties, schedule): (Properties, Option<Schedule>),
        SendCall { caller, began, now }: SendCall,
    ) -> Seq {
        let bytes = headers.map_or(0, <[u8]>::len) + body.len() + MESSAGE_OVERHEAD_BYTES;
        let expires = properties.ttl_ms.is_some();
        let same = self.open.as_ref().filter(|open| open.address == *address);
        let address_id = same.map_or_else(|| self.routes.id_of(address), |open| open.address_id);
        let may_mix =
            |open: &OpenBatch| self.mixes_keys && open.may_share_route(address_id, &self.routes);
        if self.open.as_ref().is_some_and(|open| {
            (expires && now.saturating_duration_since(open.opened) > TTL_BATCH_SPAN_MAX)
                || !open.shares_deadline(began)
                || !open.has_room(address, bytes)
                || !(same.is_some() || may_mix(open))
        }) {
            self.seal();
        }
        let seq = self.next;
        let open = self.open.get_or_insert_with(|| OpenBatch {
            first: seq,
            address: address.clone(),
            address_id,
            block: MessageBlock::builder(),
            // Batches of one load have similar sizes.
            slots: Vec::with_capacity(self.batches.back().map_or(1, |last| last.slots.len())),
            opened: now,
            first_began: began,
            last_began: began,
            is_retry: self.is_retrying,
        });
        open.block.push_key(&open.address.routing_key, &address.routing_key);
        open.block.push_scheduled(headers, body, properties, schedule);
        open.last_began = open.last_began.max(began);
        self.failures.note_send(caller);
        self.monitor.count_sent();
        let slot = Slot::new(address_id, caller.sender, bytes);
        if let Some(reserve) = &mut self.reserve {
            reserve.add(&slot);
        }
        open.slots.push(slot);
        self.destinations = match self.destinations {
            Destinations::None => Destinations::One(address_id),
            Destinations::One(only) if only == address_id => Destinations::One(only),
            Destinations::One(_) | Destinations::Several => Destinations::Several,
        };
        self.unresolved += 1;
        self.next += 1;
        Seq(seq)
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
            let Some((from, count)) = batch.unsent_run() else {
                batch.sent = batch.block.count();
                self.unsent += 1;
                continue;
            };
            let first = batch.first + u64::from(from);
            let reports_route = !batch.address.exchange.is_default();
            let (count, route) = match reports_route {
                true => with_one_route(&batch.slots[from as usize..(from + count) as usize]),
                false => (count, None),
            };
            let mut messages = fitting(&batch.block, from, count, credit)?;
            let mut address = batch.address.clone();
            // The batch was filled while the producer was attached to a newer broker.
            if messages.is_keyed() && !self.mixes_keys {
                (address.routing_key, messages) = messages.split_by_key(&address.routing_key)?;
            }
            batch.sent = from + messages.count();
            let slots = &mut batch.slots[from as usize..batch.sent as usize];
            let addresses = slots.iter().map(|slot| slot.address);
            let expected_route = self.routes.common_stamp(addresses, batch.opened);
            let mut resent = false;
            for slot in slots {
                resent |= slot.may_be_stored();
                slot.in_flight = slot.in_flight.saturating_add(1);
                if reports_route {
                    slot.expect_route(expected_route);
                }
            }
            let opened = batch.opened;
            let first = Seq(first);
            let piece = Chunk {
                first,
                resent,
                address,
                messages,
                route,
                expected_route,
                is_retry: batch.is_retry,
                opened,
            };
            if batch.sent == batch.block.count() {
                self.unsent += 1;
            }
            return Some(piece);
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

    /// Records one failed attempt for each message in `range`. `doubt` means that its outcome is
    /// unknown. Returns the messages with no other attempt in flight, which must be resent or
    /// failed.
    pub(crate) fn attempts_failed(&mut self, range: SeqRange, doubt: bool) -> Vec<SeqRange> {
        let mut not_in_flight: Vec<SeqRange> = Vec::new();
        for (seq, slot) in sealed_slots(&mut self.batches, range) {
            if slot.resolved || slot.in_flight == 0 {
                continue;
            }
            slot.in_flight -= 1;
            slot.in_doubt |= doubt;
            // An attempt that failed before routing gets no route report.
            slot.unreported = slot.unreported.min(slot.in_flight);
            match not_in_flight.last_mut() {
                _ if slot.in_flight > 0 => {}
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
        let opened = self.batches.get(at).filter(|batch| batch.first < end).map(|one| one.opened);
        let mut recorded = None;
        for (_, slot) in sealed_slots(&mut self.batches, SeqRange { first: Seq(first), ..range }) {
            slot.record_route(stamp);
            if let Some(opened) = opened.filter(|_| recorded != Some(slot.address)) {
                self.routes.record_stamp(slot.address, stamp, opened);
                recorded = Some(slot.address);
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

    /// The queue count for the last send of a message, if still recorded.
    pub(crate) fn queues_of(&self, seq: Seq) -> Option<u32> {
        self.routes.queues_of(seq)
    }

    /// Applies an outcome to the unresolved messages in `range`.
    pub(crate) fn resolve(
        &mut self,
        range: SeqRange,
        outcome: &PublishOutcome,
        wake: &mut Vec<Waker>,
    ) {
        let (unresolved_before, failed_before) = (self.unresolved, self.failures.total());
        let mut at = self.batches.partition_point(|batch| batch.end() <= range.first.0);
        while let Some(batch) = self.batches.get_mut(at).filter(|batch| batch.first <= range.last.0)
        {
            for index in batch.indexes(range) {
                let slot = &mut batch.slots[index];
                // Ignore a confirm for a message that cannot have been stored.
                let is_false_confirm =
                    matches!(outcome, PublishOutcome::Confirmed) && !slot.may_be_stored();
                if slot.resolved || is_false_confirm {
                    continue;
                }
                slot.resolved = true;
                batch.unresolved -= 1;
                self.unresolved -= 1;
                wake.extend(slot.waker.take());
                if let Some(reserve) = &mut self.reserve {
                    reserve.remove(slot);
                }
                if let Some(error) = failure(outcome, slot.may_be_stored()) {
                    let seq = batch.first + index as u64;
                    self.failures.record(seq, slot.sender, slot.receipt, error);
                }
            }
            if batch.unresolved == 0 {
                self.remove_batch(at);
                continue;
            }
            while batch.slots[batch.lowest].resolved {
                batch.lowest += 1;
            }
            at += 1;
        }
        let failed = self.failures.total() - failed_before;
        let mut counters = self.monitor.counters.lock();
        counters.failed += failed;
        counters.confirmed += (unresolved_before - self.unresolved) as u64 - failed;
    }

    fn remove_batch(&mut self, at: usize) {
        self.bytes -= self.batches.remove(at).map_or(0, |batch| batch.block.len());
        self.unsent -= usize::from(at < self.unsent);
        if self.unresolved == 0 {
            self.reserve = None;
        }
    }

    /// Fails the messages whose `send` began `timeout` or longer ago. Returns the next deadline.
    pub(crate) fn expire(
        &mut self,
        now: Instant,
        timeout: Duration,
        last: &str,
        wake: &mut Vec<Waker>,
    ) -> Option<Instant> {
        if self.open.as_ref().is_some_and(|open| open.last_began + timeout <= now) {
            self.seal();
        }
        // A message that waited for capacity has an earlier deadline than those before it.
        let expired = self.batches.iter().filter(|batch| batch.last_began + timeout <= now);
        let range_of =
            |batch: &Batch| SeqRange { first: Seq(batch.first), last: Seq(batch.end() - 1) };
        for range in expired.map(range_of).collect::<Vec<_>>() {
            let outcome = PublishOutcome::Expired { waited: timeout, last: last.to_owned() };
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

    /// Fails the unresolved messages that have a schedule.
    pub(crate) fn refuse_scheduled(&mut self, error: &PublishError, wake: &mut Vec<Waker>) {
        self.seal();
        let batches = self.batches.iter().filter(|batch| batch.block.has_schedules());
        let all = batches.flat_map(|batch| (batch.first..).zip(batch.block.schedules()));
        let scheduled: Vec<_> = all.filter_map(|(seq, when)| when.map(|_| Seq(seq))).collect();
        for seq in scheduled {
            let outcome = PublishOutcome::Refused(error.clone());
            self.resolve(SeqRange { first: seq, last: seq }, &outcome, wake);
        }
    }

    /// Fails all unresolved messages when the producer ends.
    pub(crate) fn abandon(&mut self, why: &str, wake: &mut Vec<Waker>) {
        self.seal();
        self.resolve(ALL, &PublishOutcome::Abandoned { why: why.to_owned() }, wake);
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

    /// Polls a message's outcome, registering `waker` if it is pending. A failure is returned only
    /// once.
    pub(crate) fn poll(&mut self, seq: Seq, waker: &Waker) -> Poll<Result<(), PublishError>> {
        if let Some(error) = self.failures.take(seq.0) {
            return Poll::Ready(Err(error));
        }
        match self.slot(seq) {
            Some(slot) if !slot.resolved => {
                if slot.waker.as_ref().is_none_or(|known| !known.will_wake(waker)) {
                    slot.waker = Some(waker.clone());
                }
                Poll::Pending
            }
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Records that the message's receipt was dropped.
    pub(crate) fn receipt_dropped(&mut self, seq: Seq) {
        self.take_duplicate(seq);
        match self.slot(seq) {
            Some(slot) if !slot.resolved => {
                slot.receipt = false;
                slot.waker = None;
            }
            _ => self.failures.receipt_dropped(seq.0),
        }
    }

    fn slot(&mut self, seq: Seq) -> Option<&mut Slot> {
        if let Some(open) = self.open.as_mut().filter(|open| open.first <= seq.0) {
            return open.slots.get_mut((seq.0 - open.first) as usize);
        }
        if self.batches.front().is_none_or(|batch| seq.0 < batch.first) {
            return None;
        }
        let at = self.batches.partition_point(|batch| batch.end() <= seq.0);
        let batch = self.batches.get_mut(at)?;
        batch.slots.get_mut(seq.0.checked_sub(batch.first)? as usize)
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

/// The length of the leading run of messages with the same earlier route, and that route.
fn with_one_route(slots: &[Slot]) -> (u32, Option<u64>) {
    let mut routes = slots.iter().map(Slot::route_before);
    let Some(first) = routes.next() else { return (0, None) };
    let others = routes.take_while(|route| *route == first).count();
    (1 + others as u32, first)
}

/// Slices as many of the `count` messages at `from` as the credit allows. Returns `None` if none
/// fit.
fn fitting(block: &MessageBlock, from: u32, count: u32, credit: Credit) -> Option<MessageBlock> {
    let count = u32::try_from(credit.messages).unwrap_or(u32::MAX).min(count);
    let fits = |count: u32, bytes: u64| {
        Some(block.slice(from, count)).filter(|piece| piece.len() as u64 <= bytes)
    };
    if count == 0 || credit.bytes == 0 {
        return None;
    }
    let keys = block.encoded_keys().map_or(0, |keys| keys.len() as u64);
    let bytes = credit.bytes.min(credit.frame_bytes.saturating_sub(keys));
    if let Some(all) = fits(count, bytes) {
        return Some(all);
    }
    let (mut enough, mut too_many) = (0, count);
    while too_many - enough > 1 {
        let middle = enough + (too_many - enough) / 2;
        if fits(middle, bytes).is_some() { enough = middle } else { too_many = middle }
    }
    match enough {
        0 => fits(1, credit.frame_bytes),
        enough => fits(enough, bytes),
    }
}

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;

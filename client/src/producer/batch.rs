//! The batches of the send window: consecutive messages for one exchange, sent as one frame.

use std::ops::{Range, RangeInclusive};
use std::time::{Duration, Instant};

use bellwether_protocol::ids::SeqRange;
use bellwether_protocol::message::{MessageBlock, MessageBlockBuilder};

use super::outcome::PublishOutcome;
use super::route_history::{AddressId, RouteHistory};
use super::slot::Slot;
use super::window::{Address, SendCall};
use crate::runtime::TIME_SLICE;

/// The maximum bytes in a batch, which is sent as one frame. A larger message is sent alone.
const BATCH_BYTES_MAX: usize = 64 * 1024;

/// The maximum messages in a batch, which limits how many fragments a failure can split it into.
const BATCH_MESSAGES_MAX: u32 = 4096;

/// A message with a TTL does not join a batch older than this. A frame reports one client-side wait
/// time for all its messages, reduced by this span so that none expires early.
pub(super) const TTL_BATCH_SPAN_MAX: Duration = Duration::from_millis(10);

/// The messages of a batch fail together, so their `send` calls began at most this far from the
/// first one's.
const DEADLINE_SPAN_MAX: Duration = Duration::from_millis(20);

/// How long after its deadline a refused message waits for the answer to its last resend. Otherwise
/// a full queue's refusal would become "unknown" whenever the deadline fell on a resend.
pub(super) const LAST_ANSWER_WAIT: Duration = Duration::from_secs(1);

/// The maximum per-message overhead in a block, in bytes, for a message without properties.
/// Properties add ten more.
pub(super) const MESSAGE_OVERHEAD_BYTES: usize = 7;

/// A sealed batch of messages with consecutive sequence numbers.
#[derive(Debug)]
pub(super) struct Batch {
    pub first: u64,
    /// The first message's address. Later ones have other routing keys if the block is keyed.
    pub address: Address,
    pub block: MessageBlock,
    pub opened: Instant,
    /// The latest time at which one of the messages' `send` calls began.
    pub last_began: Instant,
    pub is_retry: bool,
    /// One per message.
    pub slots: Vec<Slot>,
    /// The index of the first unresolved message.
    pub lowest: usize,
    /// Messages sent on this attachment since the last rewind.
    pub sent: u32,
    pub unresolved: u32,
}

impl Batch {
    pub fn end(&self) -> u64 {
        self.first + u64::from(self.block.count())
    }

    pub fn has_expired(&self, now: Instant, timeout: Duration) -> bool {
        now.checked_duration_since(self.last_began + timeout).is_some_and(|overdue| {
            overdue >= LAST_ANSWER_WAIT || !self.slots.iter().any(Slot::is_resent_after_refusal)
        })
    }

    /// The indexes of the messages that are in `range`.
    pub fn indexes(&self, range: SeqRange) -> Range<usize> {
        let index = |seq: u64| (seq.clamp(self.first, self.end()) - self.first) as usize;
        let start = index(range.first.0);
        start..index(range.last.0.saturating_add(1)).max(start)
    }

    /// Resolves the unresolved messages in `range`, and passes each to `on_resolved` with its
    /// sequence number.
    pub fn resolve(
        &mut self,
        range: SeqRange,
        outcome: &PublishOutcome,
        mut on_resolved: impl FnMut(u64, &mut Slot),
    ) {
        for index in self.indexes(range) {
            let slot = &mut self.slots[index];
            // Ignore a confirm for a message that cannot have been stored.
            let is_false_confirm =
                matches!(outcome, PublishOutcome::Confirmed) && !slot.may_be_stored();
            if slot.resolved || is_false_confirm {
                continue;
            }
            slot.resolved = true;
            self.unresolved -= 1;
            on_resolved(self.first + index as u64, slot);
        }
        while self.unresolved > 0 && self.slots[self.lowest].resolved {
            self.lowest += 1;
        }
    }

    /// The start index and length of the first run of unresolved, unsent messages.
    pub fn unsent_run(&self) -> Option<(u32, u32)> {
        let count = self.block.count();
        let resolved = |index: u32| self.slots[index as usize].resolved;
        let from = (self.sent..count).find(|index| !resolved(*index))?;
        let end = (from..count).find(|index| resolved(*index)).unwrap_or(count);
        Some((from, end - from))
    }
}

/// The batch that is being filled.
pub(super) struct OpenBatch {
    pub first: u64,
    pub address: Address,
    pub address_id: AddressId,
    pub block: MessageBlockBuilder,
    pub slots: Vec<Slot>,
    pub opened: Instant,
    /// When it has waited a time slice for the connection's writer.
    pub overdue_at: Instant,
    /// When the `send` of a further message must have begun. Each `send` checks both this and
    /// `overdue_at`, and comparing instants costs much less than subtracting them.
    began_within: RangeInclusive<Instant>,
    pub last_began: Instant,
    pub is_retry: bool,
}

impl std::fmt::Debug for OpenBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Open({} messages from {})", self.block.count(), self.first)
    }
}

impl OpenBatch {
    /// An empty batch for the message of `call`, with space for `capacity` messages.
    pub fn new(
        first: u64,
        (address, address_id): (Address, AddressId),
        capacity: usize,
        call: SendCall,
        is_retry: bool,
    ) -> OpenBatch {
        let earliest = call.began.checked_sub(DEADLINE_SPAN_MAX).unwrap_or(call.began);
        OpenBatch {
            first,
            address,
            address_id,
            block: MessageBlock::builder(),
            slots: Vec::with_capacity(capacity),
            opened: call.now,
            overdue_at: call.now + TIME_SLICE,
            began_within: earliest..=call.began + DEADLINE_SPAN_MAX,
            last_began: call.began,
            is_retry,
        }
    }

    /// Whether a message with a TTL may still join.
    pub fn accepts_ttl(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.opened) <= TTL_BATCH_SPAN_MAX
    }

    /// Whether a message of `bytes` bytes with this address fits.
    pub fn has_room(&self, address: &Address, bytes: usize) -> bool {
        self.block.len() + bytes <= BATCH_BYTES_MAX
            && self.block.count() < BATCH_MESSAGES_MAX
            && self.address.exchange == address.exchange
            && self.block.has_room_for_key(&self.address.routing_key, &address.routing_key)
    }

    /// Whether a message whose `send` began at `began` may share the batch's deadline.
    pub fn shares_deadline(&self, began: Instant) -> bool {
        self.began_within.contains(&began)
    }

    /// Whether a message with another routing key may join. A frame states one expected route, so
    /// keys with different routes stay apart, unless there are too many to know their routes.
    pub fn may_share_route(&self, other: AddressId, routes: &RouteHistory) -> bool {
        let expected = |address| routes.expected_stamp(address, self.opened);
        routes.is_crowded(self.opened) || expected(other) == expected(self.address_id)
    }

    pub fn seal(mut self) -> Batch {
        let OpenBatch { first, opened, last_began, is_retry, .. } = self;
        let block = self.block.finish();
        Batch {
            first,
            address: self.address,
            unresolved: block.count(),
            block,
            slots: self.slots,
            lowest: 0,
            opened,
            last_began,
            is_retry,
            sent: 0,
        }
    }
}

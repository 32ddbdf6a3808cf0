//! Chunks: the part of a batch that is sent in one frame, within the broker's credit.

use std::time::Instant;

use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::MessageBlock;

use super::Address;
use crate::producer::batch::{Batch, TTL_BATCH_SPAN_MAX};
use crate::producer::route_history::RouteHistory;
use crate::producer::slot::Slot;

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

impl Batch {
    /// Takes the longest start of an unsent run that one frame can carry, and records an attempt
    /// for each of its messages. Returns `None` if the credit covers no message.
    pub(super) fn take_chunk(
        &mut self,
        (from, count): (u32, u32),
        credit: Credit,
        routes: &RouteHistory,
    ) -> Option<Chunk> {
        // A frame names one earlier route for all its messages. The default exchange has no routes.
        let has_routes = !self.address.exchange.is_default();
        let (count, route) = match has_routes {
            true => with_one_route(&self.slots[from as usize..(from + count) as usize]),
            false => (count, None),
        };
        let messages = slice_within_credit(&self.block, from, count, credit)?;
        let address = self.address.clone();
        self.sent = from + messages.count();

        let slots = &mut self.slots[from as usize..self.sent as usize];
        let addresses = slots.iter().map(|slot| slot.address);
        let expected_route = routes.common_stamp(addresses, self.opened);
        let mut resent = false;
        for slot in slots {
            resent |= slot.may_be_stored();
            slot.in_flight = slot.in_flight.saturating_add(1);
            if has_routes {
                slot.expect_route(expected_route);
            }
        }
        let first = Seq(self.first + u64::from(from));
        let Batch { is_retry, opened, .. } = *self;
        Some(Chunk { first, resent, address, messages, route, expected_route, is_retry, opened })
    }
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
fn slice_within_credit(
    block: &MessageBlock,
    from: u32,
    count: u32,
    credit: Credit,
) -> Option<MessageBlock> {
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

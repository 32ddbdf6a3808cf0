//! Whether the window has room for another message. A window that one destination has filled is
//! *stalled*, and lends a reserve to the others.

use std::time::Instant;

use super::{Address, Window};
use crate::producer::batch::MESSAGE_OVERHEAD_BYTES;
use crate::producer::reserve::{Reserve, STALL_TIME, Usage};
use crate::producer::route_history::AddressId;

/// The addresses that the producer has used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destinations {
    None,
    One(AddressId),
    Several,
}

impl Destinations {
    pub(super) fn add(&mut self, address: AddressId) {
        *self = match *self {
            Destinations::None => Destinations::One(address),
            Destinations::One(only) if only == address => Destinations::One(only),
            Destinations::One(_) | Destinations::Several => Destinations::Several,
        };
    }
}

impl Window {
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
        oldest.or(self.open.as_ref().map(|open| open.opened)).map(|opened| opened + STALL_TIME)
    }

    /// Whether the batch that is being filled has waited a time slice for the connection's writer.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.open.as_ref().is_some_and(|open| now >= open.overdue_at)
    }

    pub(crate) fn has_several_destinations(&self) -> bool {
        self.destinations == Destinations::Several
    }

    fn usage(&self) -> Usage {
        let gathered = self.open.as_ref().map_or(0, |open| open.block.len());
        Usage { messages: self.unresolved, bytes: self.bytes + gathered }
    }
}

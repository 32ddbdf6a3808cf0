//! The reserve of a stalled window. Messages for a full or leaderless queue would otherwise take
//! the whole window, and stop the producer's other destinations.

use std::collections::HashMap;
use std::time::Duration;

use super::route_history::AddressId;
use super::slot::Slot;
use super::window::WindowLimits;

/// A full window counts as stalled once its oldest message has waited this long.
pub(super) const STALL_TIME: Duration = Duration::from_millis(100);

/// The reserve is the window's limits divided by this.
const RESERVE_DIVISOR: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub messages: usize,
    pub bytes: usize,
}

/// What each destination has in the window. Bounded by the unresolved messages.
#[derive(Debug, Default)]
pub(super) struct Reserve(HashMap<AddressId, Usage>);

impl Reserve {
    /// Whether a destination may add a message of `bytes` bytes. It may hold as much as is free of
    /// the reserve, so one that stalls too leaves half for the others.
    pub fn admits(&self, to: AddressId, bytes: usize, used: Usage, limits: WindowLimits) -> bool {
        let free = |limit: usize, used: usize| {
            (limit / RESERVE_DIVISOR).saturating_sub(used.saturating_sub(limit))
        };
        let own = self.0.get(&to).copied().unwrap_or_default();
        own.messages < free(limits.messages, used.messages)
            && own.bytes + bytes <= free(limits.bytes, used.bytes)
    }

    pub fn add(&mut self, slot: &Slot) {
        let usage = self.0.entry(slot.address).or_default();
        usage.messages += 1;
        usage.bytes += slot.bytes as usize;
    }

    pub fn remove(&mut self, slot: &Slot) {
        let Some(usage) = self.0.get_mut(&slot.address) else { return };
        usage.messages -= 1;
        usage.bytes -= slot.bytes as usize;
        if usage.messages == 0 {
            self.0.remove(&slot.address);
        }
    }
}

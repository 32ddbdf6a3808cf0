//! Spare capacity, which no pool counts. Every connection gives it up every few seconds, so one
//! that stays open for years keeps nothing from its busiest moment.

use std::time::Duration;

/// The entries for which a connection's cache or list may keep its capacity.
pub const SPARE_ENTRIES_MAX: usize = 32;

/// How often a connection without a periodic check of its own gives up spare capacity.
pub const SHRINK_INTERVAL: Duration = Duration::from_secs(5);

/// Empties and frees a cache that has outgrown [`SPARE_ENTRIES_MAX`]. A busy connection refills it
/// at once, which costs one look-up per address.
pub fn free_if_large<C: Default>(cache: &mut C, capacity: fn(&C) -> usize) {
    if capacity(cache) > SPARE_ENTRIES_MAX {
        *cache = C::default();
    }
}

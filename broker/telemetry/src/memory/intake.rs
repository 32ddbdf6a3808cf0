//! When a broker reads another message. The alarm is polled, so a burst could overrun it. This rule
//! is checked as the bytes arrive.
//!
//! *Invariant:* below the limit, a message waits only for publishes that leaders have been sent.
//! Those that wait for a full queue may need the very worker whose result is being read.

use super::KIB;
use crate::metrics::Metrics;

/// A message of up to this size waits only for the alarm.
pub const SMALL_MESSAGE_BYTES_MAX: u64 = 8 * KIB;

/// A message above this size is large. Batches of smaller messages stay below it.
pub const LARGE_MESSAGE_BYTES: u64 = 256 * KIB;

/// How often a publish counts toward the limit once it has been sent. Its copies and the buffers
/// that it has passed take memory too.
pub const SENT_PUBLISH_WEIGHT: u64 = 4;

/// The share of the limit for large messages on their way to their replicas. One may cross it.
const LARGE_COPIES_PERCENT: u64 = 10;

/// Whether more of a message of `bytes` may be read now.
#[inline]
#[must_use]
pub fn has_room_for_message(metrics: &Metrics, bytes: u64) -> bool {
    if bytes <= SMALL_MESSAGE_BYTES_MAX {
        return true;
    }
    let Some(limit) = metrics.memory.total_limit() else { return true };
    let (publishes, copies) = (metrics.publish_bytes_in_flight.get(), &metrics.memory.copies);
    // Each size waits for its own kind, so that a stream of smaller ones cannot keep it out.
    if bytes <= LARGE_MESSAGE_BYTES {
        return publishes + (SENT_PUBLISH_WEIGHT - 1) * copies.own.get() < limit;
    }
    publishes < limit && copies.large.get() < limit / 100 * LARGE_COPIES_PERCENT
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{Copies, MIB, PoolLimits};
    use super::*;

    #[test]
    fn messages_wait_for_sent_publishes_and_for_others_only_at_the_limit() {
        let metrics = Arc::<Metrics>::default();
        metrics.memory.set_limits(PoolLimits::split(100 * MIB, MIB, MIB));
        let admitted = || [KIB, 100 * KIB, 16 * MIB].map(|it| has_room_for_message(&metrics, it));
        let send = |bytes| Copies::take(Copies::of(&metrics, bytes, 1).as_ref(), bytes);
        metrics.publish_bytes_in_flight.set(30 * MIB);
        let large = send(16 * MIB);
        assert_eq!(admitted(), [true, true, false]);
        drop(large);
        let medium = Vec::from_iter((0..240).map(|_| send(128 * KIB)));
        assert_eq!(admitted(), [true, false, true]);
        drop(medium);
        metrics.publish_bytes_in_flight.set(99 * MIB);
        assert_eq!(admitted(), [true; 3]);
        metrics.publish_bytes_in_flight.set(100 * MIB);
        assert_eq!(admitted(), [true, false, false]);
    }
}

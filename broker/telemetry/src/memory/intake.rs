//! When a broker reads another message. The alarm is polled, so a burst could overrun it. This rule
//! is checked as the bytes arrive.
//!
//! Publishes that wait for a full or leaderless queue may take all memory but a *reserve*, which is
//! left to smaller messages, and to those that may come from a worker that drains the full queue.
//! The reserve is no larger than the default cache, which yields to it.

use super::{KIB, MIB, Pool};
use crate::metrics::Metrics;

/// A message of up to this size waits only for the alarm.
pub const SMALL_MESSAGE_BYTES_MAX: u64 = 8 * KIB;

/// A message above this size is large. Batches of smaller messages stay below it.
pub const LARGE_MESSAGE_BYTES: u64 = 256 * KIB;

/// How often a publish counts toward the limit once it has been sent. Its copies and the buffers
/// that it has passed take memory too.
pub const SENT_PUBLISH_WEIGHT: u64 = 4;

/// The share of the limit for large messages on their way to their replicas. One may cross it.
pub(super) const SENT_COPIES_PERCENT: u64 = 10;

/// Nothing waits for publishes that hold less of the limit, because that would free too little.
const PUBLISHES_PERCENT_MIN: u64 = 20;

/// The reserve is a quarter of the limit, up to this size.
const RESERVE_BYTES_MAX: u64 = 64 * MIB;

/// The largest message, and the read buffers that wait beside it.
const LAST_UPLOAD_BYTES: u64 = 18 * MIB;

/// Whether more of a message of `bytes` may be read now.
#[inline]
pub(super) fn has_room_for_message(metrics: &Metrics, bytes: u64, may_use_reserve: bool) -> bool {
    if bytes <= SMALL_MESSAGE_BYTES_MAX {
        return true;
    }
    let Some(limit) = metrics.memory.total_limit() else { return true };
    let (publishes, copies) = (metrics.publish_bytes_in_flight.get(), &metrics.memory.copies);
    // Each size waits for its own kind, so that a stream of smaller ones cannot keep it out.
    if bytes <= LARGE_MESSAGE_BYTES {
        return publishes + (SENT_PUBLISH_WEIGHT - 1) * copies.own.get() < limit
            && (may_use_reserve || !leaves_less_than(metrics, reserve(limit) / 4 * 3));
    }
    copies.large.get() < limit / 100 * SENT_COPIES_PERCENT
        && if may_use_reserve { publishes < limit } else { !is_at_reserve(metrics) }
}

/// Whether publishes have left no more than the reserve, so that large messages wait.
pub(super) fn is_at_reserve(metrics: &Metrics) -> bool {
    is_at_reserve_with(metrics, 0)
}

/// Whether only one more of the largest messages fits before the reserve. Large uploads then take
/// turns, because together they would use up that room and none would finish.
#[must_use]
pub fn is_near_reserve(metrics: &Metrics) -> bool {
    is_at_reserve_with(metrics, LAST_UPLOAD_BYTES)
}

/// Like [`is_at_reserve`], if `uncounted` bytes are in use besides.
pub(super) fn is_at_reserve_with(metrics: &Metrics, uncounted: u64) -> bool {
    let limit = metrics.memory.total_limit();
    limit.is_some_and(|limit| leaves_less_than(metrics, reserve(limit) + uncounted))
}

/// The percentage of the cache that must go, so that twice the reserve is free: large forwards from
/// other brokers arrive unannounced. An eighth stays, for followers and consumers that keep up.
pub(super) fn cache_yield_percent(metrics: &Metrics) -> u64 {
    let memory = &metrics.memory;
    let Some((limit, cache)) = memory.total_limit().zip(memory.limit_of(Pool::Cache)) else {
        return 0;
    };
    let excess = (needed_bytes(metrics) + cache + 2 * reserve(limit)).saturating_sub(limit);
    excess.min(cache / 8 * 7) * 100 / cache.max(1)
}

fn reserve(limit: u64) -> u64 {
    RESERVE_BYTES_MAX.min(limit / 4)
}

fn leaves_less_than(metrics: &Metrics, bytes: u64) -> bool {
    metrics.memory.total_limit().is_some_and(|limit| {
        metrics.publish_bytes_in_flight.get() >= limit / 100 * PUBLISHES_PERCENT_MIN
            && needed_bytes(metrics) + bytes >= limit
    })
}

/// The memory in use without the cache. The pool of publishes has only their last polled size.
fn needed_bytes(metrics: &Metrics) -> u64 {
    let others = Pool::ALL.iter().filter(|pool| !matches!(pool, Pool::Cache | Pool::Publishes));
    let held: u64 = others.map(|pool| metrics.memory.counted(*pool)).sum();
    held + metrics.publish_bytes_in_flight.get()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{Copies, PoolLimits};
    use super::*;

    fn limited(total: u64) -> Arc<Metrics> {
        let metrics = Arc::<Metrics>::default();
        metrics.memory.set_limits(PoolLimits::split(total, 64 * MIB, 64 * MIB));
        metrics
    }

    fn admitted(metrics: &Metrics) -> [bool; 3] {
        [KIB, 100 * KIB, 16 * MIB].map(|bytes| has_room_for_message(metrics, bytes, false))
    }

    #[test]
    fn messages_wait_for_the_sent_publishes_of_their_own_size() {
        let metrics = limited(100 * MIB);
        let send = |bytes| Copies::take(Copies::of(&metrics, bytes, 1).as_ref(), bytes);
        metrics.publish_bytes_in_flight.set(30 * MIB);
        let large = send(16 * MIB);
        assert_eq!(admitted(&metrics), [true, true, false]);
        drop(large);
        let _medium = Vec::from_iter((0..240).map(|_| send(128 * KIB)));
        assert_eq!(admitted(&metrics), [true, false, true]);
    }

    #[test]
    fn waiting_publishes_displace_the_cache_and_leave_a_reserve_to_smaller_messages() {
        let metrics = limited(100 * MIB);
        metrics.memory.held(Pool::Cache).set(25 * MIB);
        metrics.memory.held(Pool::Frames).set(10 * MIB);
        let with = |mebibytes| {
            metrics.publish_bytes_in_flight.set(mebibytes * MIB);
            (admitted(&metrics), cache_yield_percent(&metrics))
        };
        assert_eq!(with(15), ([true, true, true], 0));
        assert_eq!(with(25), ([true, true, true], 40));
        assert_eq!(with(65), ([true, true, false], 87));
        assert_eq!(with(72), ([true, false, false], 87));
    }

    #[test]
    fn a_large_broker_stops_no_sooner_than_a_full_cache_would_stop_it() {
        let metrics = limited(1000 * MIB);
        metrics.publish_bytes_in_flight.set(935 * MIB);
        assert_eq!(admitted(&metrics), [true; 3]);
        metrics.publish_bytes_in_flight.set(936 * MIB);
        assert_eq!(admitted(&metrics), [true, true, false]);
    }

    #[test]
    fn uploads_that_fill_the_memory_do_not_wait_for_each_other() {
        let metrics = limited(100 * MIB);
        metrics.memory.held(Pool::Frames).set(90 * MIB);
        metrics.publish_bytes_in_flight.set(19 * MIB);
        assert_eq!(admitted(&metrics), [true; 3]);
    }
}

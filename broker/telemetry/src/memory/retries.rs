//! When those that wait for memory ask again. They poll, so that releasing memory costs no wake-up.
//!
//! *Invariant:* the polls of a broker are spaced out. Hundreds of connections that each polled at
//! the shortest interval would starve the peer connections, and the broker would look cut off.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Memory;

/// The wait for the next poll while few are waiting.
pub const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The wait for the next poll while thousands are waiting.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The time between the polls of two waiters, unless that would exceed [`RETRY_INTERVAL_MAX`].
const SPACING: Duration = Duration::from_micros(500);

/// The latest poll that a broker has scheduled.
#[derive(Debug, Default)]
pub(super) struct LatestRetry(Mutex<Option<Instant>>);

/// The next poll of one waiter.
#[derive(Debug, Default)]
pub struct MemoryRetry(Option<Instant>);

impl MemoryRetry {
    /// When to ask for memory again. A waiter that something else wakes earlier keeps its time.
    pub fn next(&mut self, memory: &Memory, now: Instant) -> Instant {
        self.0.take_if(|at| *at <= now);
        *self.0.get_or_insert_with(|| {
            let mut latest = memory.latest_retry.0.lock();
            let spaced = latest.map_or(now, |at| at + SPACING);
            *latest.insert(spaced.clamp(now + RETRY_INTERVAL_MIN, now + RETRY_INTERVAL_MAX))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_poll_one_after_the_other_and_within_the_longest_interval() {
        let (memory, now) = (Memory::default(), Instant::now());
        let waits = Vec::from_iter((0..5_000).map(|_| MemoryRetry::default().next(&memory, now)));
        assert_eq!(waits[0], now + RETRY_INTERVAL_MIN);
        assert_eq!(waits[900], waits[0] + 900 * SPACING);
        assert_eq!(waits[4_999], now + RETRY_INTERVAL_MAX);
    }

    #[test]
    fn a_waiter_that_is_woken_often_delays_no_other() {
        let (memory, now) = (Memory::default(), Instant::now());
        let mut busy = MemoryRetry::default();
        let due = now + RETRY_INTERVAL_MIN;
        assert!((0..5_000).all(|_| busy.next(&memory, now) == due));
        assert_eq!(MemoryRetry::default().next(&memory, now), due + SPACING);
        assert_eq!(busy.next(&memory, due), due + RETRY_INTERVAL_MIN);
    }
}

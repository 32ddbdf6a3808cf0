//! The rate limit on floods of methods that are answered at once, such as `basic.qos`. Nothing else
//! slows those down, so a few clients could otherwise occupy every CPU.

use std::time::{Duration, Instant};

/// A read with at most this many such methods is free, so a client that awaits replies never waits.
const FREE_METHODS: u32 = 32;

/// The pause per further method: 1,000 per second.
const PAUSE_PER_METHOD: Duration = Duration::from_millis(1);

/// The longest pause after one read, which a large read buffer could otherwise exceed.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Until when to stop reading after a read with this many such `methods`, if it was a flood.
pub(super) fn pause_until(now: Instant, methods: u32) -> Option<Instant> {
    (methods > FREE_METHODS)
        .then(|| now + (PAUSE_PER_METHOD * (methods - FREE_METHODS)).min(PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_flood_pauses_reading_and_only_for_a_bounded_time() {
        let now = Instant::now();
        let pause_ms = |methods| pause_until(now, methods).map(|at| (at - now).as_millis());
        assert_eq!([1, 32, 132, 20_000].map(pause_ms), [None, None, Some(100), Some(1_000)]);
    }
}

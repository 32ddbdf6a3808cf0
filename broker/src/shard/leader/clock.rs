//! The log clock: the monotonic time used for a queue's record timestamps and message expiry (TTL).

use std::time::{Duration, Instant};

/// The log clock catches up with the leader's wall clock by at most 1 ms per `CATCH_UP_DIVISOR` ms.
const CATCH_UP_DIVISOR: u64 = 16;

/// The latest record's timestamp plus the time elapsed since. It never goes backwards, and every
/// replica keeps it, so it keeps running across leader changes. Otherwise a wall clock that was
/// once a year ahead would stop expiry for a year.
///
/// It jumps forward to the wall clock only when the broker first leads the queue after starting,
/// because nothing else tells how long the log was idle. After that it slews, so that a wall clock
/// step does not expire messages that were just confirmed.
#[derive(Debug, Default)]
pub(crate) struct LogClock {
    last: Option<(Instant, u64)>,
    has_led: bool,
}

impl LogClock {
    /// Called when this broker becomes leader. `wall_ms` is its Unix time in milliseconds.
    pub fn start_leading(&mut self, now: Instant, wall_ms: u64) {
        if !std::mem::replace(&mut self.has_led, true) {
            self.advance_to(now, wall_ms);
        }
    }

    /// Advances the clock to a record's timestamp `ms`, if that is later.
    pub fn advance_to(&mut self, now: Instant, ms: u64) {
        // Skip equal times, or each call would lose the elapsed fraction of a millisecond.
        if self.last.is_none() || ms > self.time_ms(now) {
            self.last = Some((now, ms));
        }
    }

    /// Moves the clock gradually toward the leader's wall clock.
    pub fn slew_toward(&mut self, now: Instant, wall_ms: u64) {
        let Some((at, _)) = self.last else { return };
        let time_ms = self.time_ms(now);
        let gain_max = millis(now.saturating_duration_since(at)) / CATCH_UP_DIVISOR;
        let gain = wall_ms.saturating_sub(time_ms).min(gain_max);
        if gain > 0 {
            self.last = Some((now, time_ms + gain));
        }
    }

    /// The current log time, or 0 before the clock is first set.
    pub fn time_ms(&self, now: Instant) -> u64 {
        self.last.map_or(0, |(at, ms)| ms.saturating_add(millis(now.saturating_duration_since(at))))
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_clock_advances_and_never_goes_backwards() {
        let (mut clock, began) = (LogClock::default(), Instant::now());
        let after = |micros| began + Duration::from_micros(micros);
        clock.advance_to(after(0), 90_000);
        for micros in (0..=10_000).step_by(100) {
            clock.advance_to(after(micros), 5_000 + micros / 1_000);
            clock.advance_to(after(micros), 90_000 + micros / 1_000);
            assert_eq!(clock.time_ms(after(micros)), 90_000 + micros / 1_000, "after {micros} µs");
        }
        clock.advance_to(after(11_000), 100_000);
        assert_eq!(clock.time_ms(after(12_000)), 100_001);
    }
    /// The wall clock is corrected by an hour. A jump at the start of the next term would expire an
    /// hour of messages at once.
    #[test]
    fn wall_clock_step_is_followed_gradually_across_leader_terms() {
        const HOUR: u64 = 3_600_000;
        let (mut clock, began) = (LogClock::default(), Instant::now());
        let after = |ms| began + Duration::from_millis(ms);
        clock.start_leading(after(0), 1_000);
        for minute in 1..=60 {
            let at = after(minute * 60_000);
            let before = clock.time_ms(at);
            clock.slew_toward(at, 1_000 + HOUR + minute * 60_000);
            assert_eq!(clock.time_ms(at) - before, 60_000 / CATCH_UP_DIVISOR);
        }
        let before = clock.time_ms(after(HOUR));
        clock.start_leading(after(HOUR), 1_000 + 2 * HOUR);
        assert_eq!(clock.time_ms(after(HOUR)), before);
        clock.slew_toward(after(100 * HOUR), 1_000 + 101 * HOUR);
        assert_eq!(
            clock.time_ms(after(100 * HOUR)),
            1_000 + 101 * HOUR,
            "the log clock should not overtake the wall clock"
        );
    }
}

//! The log clock: the monotonic time used for a queue's record timestamps and message expiry (TTL).

use std::time::{Duration, Instant};

/// The log clock catches up with the leader's wall clock by at most 1 ms per `CATCH_UP_DIVISOR` ms.
pub(crate) const CATCH_UP_DIVISOR: u64 = 16;

/// The latest record's timestamp plus the time elapsed since. It never goes backwards, and every
/// replica keeps it, so it keeps running across leader changes. Otherwise a wall clock that was
/// once a year ahead would stop expiry for a year.
///
/// It jumps forward to the wall clock only when the broker first leads the queue after starting,
/// because nothing else tells how long the log was idle. After that it slews, so that a wall clock
/// step does not expire messages that were just confirmed, or evict active producers (G7).
#[derive(Debug)]
pub(super) struct LogClock {
    last: Option<(Instant, u64)>,
    /// When the replica was opened, and the wall clock then. `None` once the broker has led.
    opened: Option<(Instant, u64)>,
}

impl LogClock {
    /// The clock of a replica that is opened at `now`, at the Unix time `wall_ms`.
    pub fn new(now: Instant, wall_ms: u64) -> LogClock {
        LogClock { last: None, opened: Some((now, wall_ms)) }
    }

    /// Called when this broker becomes leader. The jump leaves out any forward step that the wall
    /// clock has made since the replica was opened.
    pub fn start_leading(&mut self, now: Instant, wall_ms: u64) {
        if let Some((at, opened_ms)) = self.opened.take() {
            let steady_ms = opened_ms.saturating_add(millis(now.saturating_duration_since(at)));
            self.advance_to(now, wall_ms.min(steady_ms));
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
        let elapsed_ms = millis(now.saturating_duration_since(at));
        let gain = wall_ms.saturating_sub(time_ms).min(elapsed_ms / CATCH_UP_DIVISOR);
        if gain > 0 {
            self.last = Some((now, time_ms + gain));
        } else if wall_ms <= time_ms {
            // Time during which the clocks agreed must not count toward a later step.
            self.last = Some((at + Duration::from_millis(elapsed_ms), time_ms));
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
        let began = Instant::now();
        let mut clock = LogClock::new(began, 1_000);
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

    /// A follower's wall clock steps a year ahead, and then it is elected. A jump would evict every
    /// producer, so that their retries would be stored twice (G7).
    #[test]
    fn first_term_ignores_a_wall_clock_step_made_while_following() {
        const YEAR: u64 = 365 * 24 * 3_600_000;
        let (began, elected) = (Instant::now(), Duration::from_secs(5));
        let first_time = |opened_ms, wall_ms| {
            let mut clock = LogClock::new(began, opened_ms);
            clock.advance_to(began, 1_000);
            clock.start_leading(began + elected, wall_ms);
            clock.time_ms(began + elected)
        };
        assert_eq!(first_time(60_000, 65_000), 65_000, "the idle time before the start counts");
        assert_eq!(first_time(60_000, 65_000 + YEAR), 65_000);
        assert_eq!(first_time(60_000 + YEAR, 65_000), 65_000, "a corrected clock is believed");
    }

    /// A jump would deliver scheduled messages an hour early (G15).
    #[test]
    fn wall_clock_step_after_a_long_steady_time_is_followed_gradually() {
        const HOUR: u64 = 3_600_000;
        let began = Instant::now();
        let mut clock = LogClock::new(began, 1_000);
        let after = |ms| began + Duration::from_millis(ms);
        clock.start_leading(after(0), 1_000);
        clock.slew_toward(after(20 * HOUR), 1_000 + 20 * HOUR);
        clock.slew_toward(after(20 * HOUR + 160), 1_160 + 21 * HOUR);
        assert_eq!(clock.time_ms(after(20 * HOUR + 160)), 1_170 + 20 * HOUR);
    }

    /// The wall clock is corrected by an hour. A jump at the start of the next term would expire an
    /// hour of messages at once.
    #[test]
    fn wall_clock_step_is_followed_gradually_across_leader_terms() {
        const HOUR: u64 = 3_600_000;
        let began = Instant::now();
        let mut clock = LogClock::new(began, 1_000);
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

//! Log rate limiting for events that can occur in floods.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Minimum interval between log lines for one event, so that a connection flood does not become a
/// log flood.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Limits one kind of event to a log line per `LOG_INTERVAL`.
#[derive(Debug, Default)]
pub struct LogRateLimiter {
    last_logged: Option<Instant>,
    suppressed: u64,
}

impl LogRateLimiter {
    /// Records an occurrence. If it should be logged, returns the number of occurrences since the
    /// last log line, including this one.
    pub fn record(&mut self, now: Instant) -> Option<u64> {
        self.suppressed += 1;
        if self.last_logged.is_some_and(|said| now.saturating_duration_since(said) < LOG_INTERVAL) {
            return None;
        }
        self.last_logged = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// A log rate limiter shared between tasks.
#[derive(Debug, Default)]
pub struct SharedLogRateLimiter(Mutex<LogRateLimiter>);

impl SharedLogRateLimiter {
    /// Calls [`LogRateLimiter::record`] with the current time.
    pub fn record(&self) -> Option<u64> {
        self.0.lock().record(Instant::now())
    }
}

/// The number of events at the start of a burst that are logged individually.
const BURST_LOGGED_MAX: u32 = 10;

/// A burst ends after this long without an event. Also the interval at which suppressed events are
/// reported.
const BURST_GAP: Duration = Duration::from_secs(1);

/// Limits events that normally deserve a line each but come in thousands when a broker fails, just
/// when an operator is reading the log. Logs the first few of a burst and counts the rest.
#[derive(Debug, Default)]
pub struct BurstLogLimiter {
    last: Option<Instant>,
    logged: u32,
    suppressed: u64,
    /// When the first suppressed event occurred.
    suppressed_since: Option<Instant>,
}

impl BurstLogLimiter {
    /// Records an event, and returns whether to log it.
    pub fn should_log(&mut self, now: Instant) -> bool {
        let paused = |last| now.saturating_duration_since(last) >= BURST_GAP;
        if self.last.replace(now).is_none_or(paused) {
            self.logged = 0;
        }
        if self.logged < BURST_LOGGED_MAX {
            self.logged += 1;
            return true;
        }
        self.suppressed += 1;
        self.suppressed_since.get_or_insert(now);
        false
    }

    /// The number of suppressed events, if it is time to report them.
    pub fn suppressed(&mut self, now: Instant) -> Option<u64> {
        let since = self.suppressed_since?;
        if now.saturating_duration_since(since) < BURST_GAP {
            return None;
        }
        self.suppressed_since = None;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_events_of_a_burst_are_logged_and_the_rest_counted() {
        let (mut burst, begin) = (BurstLogLimiter::default(), Instant::now());
        let logged = |burst: &mut BurstLogLimiter, times: u32, at| {
            (0..times).filter(|_| burst.should_log(at)).count()
        };
        assert_eq!(logged(&mut burst, 3, begin), 3);
        assert_eq!(
            burst.suppressed(begin + 9 * BURST_GAP),
            None,
            "nothing should have been suppressed"
        );

        let begin = begin + 9 * BURST_GAP;
        assert_eq!(logged(&mut burst, 2_500, begin), 10);
        assert_eq!(burst.suppressed(begin + BURST_GAP / 2), None);
        assert_eq!(
            logged(&mut burst, 2_500, begin + BURST_GAP / 2),
            0,
            "a continuing burst must stay suppressed"
        );
        assert_eq!(burst.suppressed(begin + BURST_GAP), Some(4_990));
        assert_eq!(burst.suppressed(begin + 2 * BURST_GAP), None);
        assert_eq!(
            logged(&mut burst, 1, begin + 2 * BURST_GAP),
            1,
            "logging must resume after the burst"
        );
    }

    #[test]
    fn flood_is_logged_immediately_and_then_counted() {
        let (mut flood, begin) = (LogRateLimiter::default(), Instant::now());
        assert_eq!(flood.record(begin), Some(1));
        for _ in 0..99 {
            assert_eq!(flood.record(begin + Duration::from_secs(9)), None);
        }
        assert_eq!(flood.record(begin + LOG_INTERVAL), Some(100));
    }
}

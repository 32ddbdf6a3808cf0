//! The pace of an upload: when a sender is too slow to wait for. Every protocol applies this rule.
//!
//! A sender has one *window* to deliver [`BYTES_PER_SECOND_MIN`] for each of its seconds. The next
//! window begins once it has, so the size of the upload does not matter.

use std::time::{Duration, Instant};

/// The lowest rate at which an upload may arrive.
pub const BYTES_PER_SECOND_MIN: u64 = 1_000;

/// An upload below this rate holds its memory for long. See [`is_slow`].
const FAST_BYTES_PER_SECOND: u64 = 1024 * 1024;

/// The time that an upload has to gather speed.
const START_TIME: Duration = Duration::from_secs(1);

/// The current window of one upload.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    window: Duration,
    since: Instant,
    received_before: u64,
}

impl Pace {
    /// Begins the first window. `received` is a count of the sender's bytes that only rises.
    #[must_use]
    pub fn new(window: Duration, now: Instant, received: u64) -> Pace {
        Pace { window, since: now, received_before: received }
    }

    /// Begins the next window if enough has arrived in this one.
    pub fn record(&mut self, now: Instant, received: u64) {
        let required = self.window.as_millis() as u64 * BYTES_PER_SECOND_MIN / 1_000;
        if received.saturating_sub(self.received_before) >= required {
            *self = Pace::new(self.window, now, received);
        }
    }

    /// Notes that the receiver was not reading until `at`, which is not the sender's delay.
    pub fn excuse_until(&mut self, at: Instant) {
        self.since = self.since.max(at);
    }

    /// When the upload times out, unless [`Pace::record`] sees enough before.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.since + self.window
    }
}

/// Whether faster uploads should not wait for one that has taken `elapsed` for `bytes`.
#[must_use]
pub fn is_slow(bytes: u64, elapsed: Duration) -> bool {
    elapsed > START_TIME + Duration::from_millis(bytes * 1_000 / FAST_BYTES_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_secs(10);

    /// The second at which a steady sender times out, within an hour.
    fn times_out_at(bytes_per_second: u64) -> Option<u64> {
        let start = Instant::now();
        let mut pace = Pace::new(WINDOW, start, 0);
        (1..3_600).find(|second| {
            let now = start + Duration::from_secs(*second);
            pace.record(now, second * bytes_per_second);
            now >= pace.deadline()
        })
    }

    #[test]
    fn only_a_sender_below_the_lowest_rate_times_out() {
        assert_eq!(times_out_at(BYTES_PER_SECOND_MIN), None);
        assert_eq!(times_out_at(BYTES_PER_SECOND_MIN - 1), Some(WINDOW.as_secs()));
    }

    #[test]
    fn a_burst_earns_one_window_and_a_pause_of_the_receiver_does_not_count() {
        let start = Instant::now();
        let mut pace = Pace::new(WINDOW, start, 0);
        pace.record(start, 16_000_000);
        pace.record(start + WINDOW, 16_000_001);
        assert_eq!(pace.deadline(), start + WINDOW);
        pace.excuse_until(start + 3 * WINDOW);
        assert_eq!(pace.deadline(), start + 4 * WINDOW);
    }
}

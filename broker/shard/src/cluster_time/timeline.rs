//! A timeline: a time that advances with the monotonic clock, whatever the wall clock does.

use std::time::{Duration, Instant};

/// Later times are read as this one, so that no sum overflows. It lies in the year 37,000.
const MICROS_MAX: i64 = 1 << 60;

/// A time at one instant, and thereby at every other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeline {
    pub(super) at: Instant,
    pub(super) micros: i64,
}

impl Timeline {
    /// The timeline that shows `time_ms` at `at`.
    #[must_use]
    pub fn new(at: Instant, time_ms: u64) -> Timeline {
        Timeline { at, micros: micros(Duration::from_millis(time_ms)) }
    }

    /// The time at `now`, rounded down.
    #[must_use]
    pub fn time_ms(self, now: Instant) -> u64 {
        u64::try_from(self.micros_at(now)).unwrap_or(0) / 1_000
    }

    /// How far this timeline is ahead of `other`, rounded toward zero.
    #[must_use]
    pub fn ms_ahead_of(self, other: Timeline) -> i64 {
        (self.micros_at(other.at) - other.micros) / 1_000
    }

    /// The timeline that is `ms` behind this one.
    #[must_use]
    pub fn minus(self, ms: i64) -> Timeline {
        let micros = self.micros.saturating_sub(ms.saturating_mul(1_000));
        Timeline { micros: micros.clamp(-MICROS_MAX, MICROS_MAX), ..self }
    }

    /// Whichever of the two is ahead.
    #[must_use]
    pub fn later(self, other: Timeline) -> Timeline {
        if self.micros_at(other.at) >= other.micros { self } else { other }
    }

    pub(super) fn micros_at(self, now: Instant) -> i64 {
        match now.checked_duration_since(self.at) {
            Some(elapsed) => self.micros + micros(elapsed),
            None => self.micros - micros(self.at - now),
        }
    }
}

pub(super) fn micros(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).map_or(MICROS_MAX, |micros| micros.min(MICROS_MAX))
}

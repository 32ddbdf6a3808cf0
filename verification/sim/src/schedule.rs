//! Simulated time and the event queue.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Events in time order. Events with equal times keep the order in which they were scheduled.
#[derive(Debug)]
pub struct Schedule<H> {
    origin: Instant,
    now_us: u64,
    next: u64,
    events: BTreeMap<(u64, u64), H>,
}

impl<H> Schedule<H> {
    #[must_use]
    pub fn new() -> Schedule<H> {
        // The offset keeps subtractions of durations from underflowing.
        let origin = Instant::now() + Duration::from_hours(1);
        Schedule { origin, now_us: 0, next: 0, events: BTreeMap::new() }
    }

    /// Microseconds since the beginning.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// The origin that all simulated clocks share.
    #[must_use]
    pub fn began(&self) -> Instant {
        self.origin
    }

    /// The time to pass to state machines. Only differences between such times are meaningful.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.origin + Duration::from_micros(self.now_us)
    }

    /// The time on a clock that drifts by `ppm` parts per million.
    #[must_use]
    pub fn by_clock(&self, ppm: i64) -> Instant {
        self.origin + Duration::from_micros(drifted_us(self.now_us, ppm))
    }

    pub fn at(&mut self, time_us: u64, event: H) {
        self.events.insert((time_us.max(self.now_us), self.next), event);
        self.next += 1;
    }

    pub fn after(&mut self, delay_us: u64, event: H) {
        self.at(self.now_us + delay_us, event);
    }

    /// Pops the next event and advances the time to it, but not past `until_us`.
    pub fn next(&mut self, until_us: u64) -> Option<H> {
        let (&(time_us, _), _) = self.events.first_key_value()?;
        if time_us > until_us {
            self.now_us = until_us;
            return None;
        }
        self.now_us = time_us;
        self.events.pop_first().map(|(_, event)| event)
    }
}

impl<H> Default for Schedule<H> {
    fn default() -> Self {
        Schedule::new()
    }
}

/// What a clock that drifts by `ppm` parts per million shows at `time_us`.
pub(crate) fn drifted_us(time_us: u64, ppm: i64) -> u64 {
    let scaled = i128::from(time_us) * i128::from(1_000_000 + ppm) / 1_000_000;
    u64::try_from(scaled).unwrap_or_default()
}

//! Stalls of this broker's process. What it reads from a socket just after one may have waited
//! there since the stall began.

use std::time::{Duration, Instant};

use bellwether_telemetry::beat;
use parking_lot::{Mutex, MutexGuard};

use super::Relay;

const TICK: Duration = Duration::from_millis(500);

/// A longer time between two ticks is a stall. The sockets are drained within as long again.
const STALL_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Stalls(Mutex<Times>);

#[derive(Default)]
struct Times {
    last_tick: Option<Instant>,
    /// The beginning and the end of the latest stall.
    latest: Option<(Instant, Instant)>,
}

impl Relay {
    /// Runs until it is dropped.
    pub async fn watch_for_stalls(self) {
        loop {
            self.inner.stalls.lock().tick(Instant::now());
            beat::sleep(TICK).await;
        }
    }

    /// The earliest time at which a client may have sent what this broker reads now.
    #[must_use]
    pub fn earliest_send(&self) -> Instant {
        self.inner.stalls.lock().earliest_send(Instant::now())
    }
}

impl Stalls {
    fn lock(&self) -> MutexGuard<'_, Times> {
        self.0.lock()
    }
}

impl Times {
    fn tick(&mut self, now: Instant) {
        if let Some(last) = self.last_tick.replace(now).filter(|last| now > *last + STALL_MIN) {
            self.latest = Some((last, now));
        }
    }

    fn earliest_send(&mut self, now: Instant) -> Instant {
        // A connection may run before the timer does.
        if self.last_tick.is_some() {
            self.tick(now);
        }
        self.latest.filter(|(_, ended)| now < *ended + STALL_MIN).map_or(now, |(began, _)| began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_dates_from_the_beginning_of_a_stall_only_just_after_it() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut times = Times::default();
        times.tick(start);
        let sent = [500, 5_000, 5_900, 6_100].map(|ms| times.earliest_send(at(ms)));
        assert_eq!(sent, [500, 500, 500, 6_100].map(at));
    }
}

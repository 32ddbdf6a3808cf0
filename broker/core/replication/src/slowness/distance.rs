//! Distance: the part of the round trip to another rack that is not slowness.
//!
//! It is the shortest round trip of the last five to ten minutes. A link that becomes slow
//! therefore shows at once, and counts as distance only if it stays that way.

use std::time::{Duration, Instant};

/// The longest round trip that counts as distance. With the default `promise`, deliveries pause
/// from 150 ms on, because lease grants arrive too late.
const DISTANCE_MAX_US: u32 = 100_000;

/// The shortest round trip is kept for the current and the previous period of this length.
const PERIOD: Duration = Duration::from_secs(300);

/// The recent shortest round trips to one peer, in microseconds.
#[derive(Debug, Default)]
pub(super) struct Distance {
    /// When the current period began, and its shortest round trip.
    current: Option<(Instant, u32)>,
    previous: Option<u32>,
}

impl Distance {
    pub fn record(&mut self, now: Instant, round_trip_us: u32) {
        match &mut self.current {
            Some((began, shortest)) if now < *began + PERIOD => {
                *shortest = round_trip_us.min(*shortest);
            }
            Some(_) | None => {
                let ended = self.current.replace((now, round_trip_us));
                self.previous = ended.map(|(_, shortest)| shortest);
            }
        }
    }

    pub fn micros(&self) -> u32 {
        let current = self.current.map_or(0, |(_, shortest)| shortest);
        current.min(self.previous.unwrap_or(current)).min(DISTANCE_MAX_US)
    }
}

//! Distance: the part of the round trip to another rack that is not slowness.
//!
//! It is the shortest round trip of the last five to ten minutes. A link that becomes slow
//! therefore shows at once, and counts as distance only if it stays that way. The cluster's status
//! then reports it, from [`RoundTrips`].

use std::time::{Duration, Instant};

/// The longest round trip that counts as distance. With the default `promise`, deliveries pause
/// from 150 ms on, because lease grants arrive too late.
const DISTANCE_MAX_US: u32 = 100_000;

/// The shortest round trip is kept for the current and the previous period of this length.
const PERIOD: Duration = Duration::from_mins(5);

/// The recent shortest round trips to one peer, in microseconds.
#[derive(Debug, Default)]
pub(super) struct Distance {
    /// When the current period began, and its shortest round trip.
    current: Option<(Instant, u32)>,
    previous: Option<u32>,
    best: Option<u32>,
}

/// The shortest round trips to a peer: lately, and since both brokers have been live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundTrips {
    pub recent_us: u32,
    pub best_us: u32,
}

impl Distance {
    pub fn record(&mut self, now: Instant, round_trip_us: u32) {
        self.best = Some(self.best.unwrap_or(u32::MAX).min(round_trip_us));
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
        self.round_trips().map_or(0, |measured| measured.recent_us.min(DISTANCE_MAX_US))
    }

    pub fn round_trips(&self) -> Option<RoundTrips> {
        let (_, current) = self.current?;
        let recent_us = current.min(self.previous.unwrap_or(current));
        Some(RoundTrips { recent_us, best_us: self.best? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_that_stays_slow_keeps_its_best_round_trip() {
        let began = Instant::now();
        let mut distance = Distance::default();
        for (periods, round_trip_us) in [(0, 2_000), (1, 80_000), (2, 90_000)] {
            distance.record(began + PERIOD * periods, round_trip_us);
        }
        assert_eq!(distance.round_trips(), Some(RoundTrips { recent_us: 80_000, best_us: 2_000 }));
    }
}

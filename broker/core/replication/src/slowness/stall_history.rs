//! Stall history: when one broker stalled in the last 30 seconds, and whether it has stopped.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Stalls count for this long.
pub(super) const STALL_WINDOW: Duration = Duration::from_secs(30);

/// The number of stalls that make a series. Fewer cause no verdict.
pub(super) const SERIES_STALLS_MIN: u32 = 3;

/// Signs of a stall that are closer together than this show the same stall. It also limits a
/// history to 60 entries.
const SAME_STALL: Duration = Duration::from_millis(500);

/// The shortest time without a stall that ends a series.
const SERIES_END_MIN: Duration = Duration::from_secs(3);

/// The times of a broker's latest stalls, oldest first.
#[derive(Debug, Default)]
pub(super) struct StallHistory(VecDeque<Instant>);

impl StallHistory {
    pub fn record(&mut self, now: Instant) {
        if self.0.back().is_some_and(|latest| now < *latest + SAME_STALL) {
            return;
        }
        self.0.retain(|at| now < *at + STALL_WINDOW);
        self.0.push_back(now);
    }

    pub fn latest(&self) -> Option<Instant> {
        self.0.back().copied()
    }

    /// The number of stalls within [`STALL_WINDOW`] before `moment`, or after it.
    pub fn count_around(&self, moment: Instant) -> u32 {
        self.0.iter().filter(|at| moment < **at + STALL_WINDOW).count() as u32
    }

    /// The number of stalls within [`STALL_WINDOW`] before the latest one, if they are a series
    /// that continues. A series ends after a quiet time as long as its last three stalls took, so
    /// it outlasts the pause between two stalls, whatever their rhythm.
    pub fn ongoing_series(&self, now: Instant) -> Option<u32> {
        let first_of_last_three = self.0.len().checked_sub(SERIES_STALLS_MIN as usize)?;
        let latest = self.latest()?;
        let quiet_needed = (latest - self.0[first_of_last_three]).max(SERIES_END_MIN);
        (now < latest + quiet_needed).then_some(self.0.len() as u32)
    }

    /// Whether the stalls were a series that has ended.
    pub fn has_ended_series(&self, now: Instant) -> bool {
        self.0.len() >= SERIES_STALLS_MIN as usize && self.ongoing_series(now).is_none()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

//! A smoothed rate. It follows a lasting change within about half a minute, and forgets a burst
//! before the planner would act on it.

use std::time::Duration;

/// The time constant of the moving average.
const TIME_CONSTANT: Duration = Duration::from_secs(10);
/// The rate never exceeds the highest of this many recent samples.
const RECENT_SAMPLES: usize = 5;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Smoothed {
    average: f64,
    recent: [f64; RECENT_SAMPLES],
    /// The sum for the next sample.
    pending: f64,
}

impl Smoothed {
    /// Adds `bytes` that were counted during `elapsed` to the next sample.
    pub fn add(&mut self, bytes: u64, elapsed: Duration) {
        self.pending += bytes as f64 / elapsed.as_secs_f64().max(0.001);
    }

    /// Completes a sample, `elapsed` after the previous one.
    pub fn advance(&mut self, elapsed: Duration) {
        let sample = std::mem::take(&mut self.pending);
        self.recent.rotate_right(1);
        self.recent[0] = sample;
        let weight = 1.0 - (-elapsed.div_duration_f64(TIME_CONSTANT)).exp();
        let average = self.average + weight * (sample - self.average);
        self.average = average.min(self.recent.into_iter().fold(0.0, f64::max));
    }

    pub fn per_second(&self) -> u64 {
        self.average as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(samples: &[u64]) -> u64 {
        let step = Duration::from_secs(2);
        let mut rate = Smoothed::default();
        for per_second in samples {
            rate.add(per_second * 2, step);
            rate.advance(step);
        }
        rate.per_second()
    }

    #[test]
    fn rate_follows_the_mean_of_an_uneven_flow() {
        assert!((850..1_150).contains(&after(&[2_000, 0].repeat(20))));
    }

    #[test]
    fn burst_is_forgotten_after_ten_seconds() {
        assert_eq!(after(&[1 << 30, 7, 7, 7, 7, 7]), 7);
    }
}

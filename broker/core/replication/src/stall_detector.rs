//! Disk stall detection, with hysteresis. A disk is stalled once a write or sync has taken `limit`.
//! It is healthy again once none has taken half of `limit` for three times `limit`.

use std::time::{Duration, Instant};

/// The recovery period, as a multiple of the stall limit.
const RECOVERY_FACTOR: u32 = 3;

/// The disk state to report to the queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallStatus {
    Stalled,
    /// Repeated for queues that could not act on the stall earlier.
    StillStalled,
    /// Syncs complete again, but the recovery period has not passed. Also repeated.
    Recovering,
    Healthy,
}

/// Detects stalls of one disk.
#[derive(Debug)]
pub struct StallDetector {
    limit: Duration,
    /// How long the disk must go without a slow sync to be healthy.
    recovery_period: Duration,
    /// When a slow sync was last seen. `None` while the disk is healthy.
    last_bad: Option<Instant>,
}

impl StallDetector {
    /// A detector that reports a stall when one write or sync takes `limit`.
    #[must_use]
    pub fn new(limit: Duration) -> StallDetector {
        StallDetector { limit, recovery_period: limit * RECOVERY_FACTOR, last_bad: None }
    }

    /// `busy` is how long the current write or sync has been running, if there is one.
    pub fn poll(&mut self, now: Instant, busy: Option<Duration>) -> Option<StallStatus> {
        let busy = busy.unwrap_or(Duration::ZERO);
        match self.last_bad {
            None if busy >= self.limit => {
                self.last_bad = Some(now);
                Some(StallStatus::Stalled)
            }
            None => None,
            // Half the limit already counts as stalled here; otherwise leadership would flap.
            Some(_) if busy >= self.limit / 2 => {
                self.last_bad = Some(now);
                Some(StallStatus::StillStalled)
            }
            Some(bad) if now.duration_since(bad) >= self.recovery_period => {
                self.last_bad = None;
                Some(StallStatus::Healthy)
            }
            Some(_) => Some(StallStatus::Recovering),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);
    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_disk_stalls_after_the_limit_and_is_healthy_only_after_three_times_the_limit() {
        let mut watch = StallDetector::new(LIMIT);
        let start = Instant::now();
        assert_eq!(
            watch.poll(start, Some(ms(1_999))),
            None,
            "a sync below the limit is not a stall"
        );
        assert_eq!(watch.poll(start, Some(ms(2_000))), Some(StallStatus::Stalled));
        assert_eq!(watch.poll(start + ms(250), Some(ms(2_250))), Some(StallStatus::StillStalled));
        let returns = Some(StallStatus::Recovering);
        assert_eq!(
            watch.poll(start + ms(500), None),
            returns,
            "one returned sync does not make the disk healthy"
        );
        assert_eq!(watch.poll(start + ms(6_000), Some(ms(10))), returns);
        assert_eq!(watch.poll(start + ms(6_250), None), Some(StallStatus::Healthy));
        assert_eq!(watch.poll(start + ms(6_500), None), None);
    }

    #[test]
    fn a_flapping_disk_never_becomes_healthy() {
        let mut watch = StallDetector::new(LIMIT);
        let mut now = Instant::now();
        assert_eq!(watch.poll(now, Some(ms(3_000))), Some(StallStatus::Stalled));
        for _ in 0..10 {
            now += ms(5_000);
            assert_eq!(watch.poll(now, None), Some(StallStatus::Recovering));
            now += ms(900);
            assert_eq!(watch.poll(now, Some(ms(1_000))), Some(StallStatus::StillStalled));
        }
    }
}

//! The overdraft of the pool for large frames. Bodies that one connection interleaves cannot wait
//! for each other, so they may exceed the pool and raise the alarm. This bounds for how long, however
//! often a client begins new bodies or reconnects.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// An alarm is forgotten after this many times its duration.
const REPAYMENT_FACTOR: u64 = 50;

#[derive(Debug, Default)]
pub struct Overdraft {
    /// For how long the overdraft has recently kept the alarm on. Only the monitor writes it.
    debt_us: AtomicU64,
}

impl Overdraft {
    /// Whether bodies may still exceed the pool, if they may block others for `allowance`.
    #[must_use]
    pub fn is_within(&self, allowance: Duration) -> bool {
        Duration::from_micros(self.debt_us.load(Ordering::Relaxed)) < allowance
    }

    pub(super) fn record(&self, elapsed: Duration, has_caused_alarm: bool) {
        let elapsed_us = elapsed.as_micros() as u64;
        let before = self.debt_us.load(Ordering::Relaxed);
        let debt_us = if has_caused_alarm {
            before + elapsed_us
        } else {
            before.saturating_sub(elapsed_us / REPAYMENT_FACTOR)
        };
        self.debt_us.store(debt_us, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_that_overdraws_whenever_it_may_blocks_others_for_a_fiftieth_of_the_time() {
        const SECOND: Duration = Duration::from_secs(1);
        let overdraft = Overdraft::default();
        let mut blocked_s = 0;
        for _ in 0..1_010 {
            let overdraws = overdraft.is_within(10 * SECOND);
            overdraft.record(SECOND, overdraws);
            blocked_s += u32::from(overdraws);
        }
        assert_eq!(blocked_s, 10 + 20);
    }
}

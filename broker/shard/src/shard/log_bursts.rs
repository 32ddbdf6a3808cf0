//! Log rate limiting for per-queue events. When a broker that led thousands of queues fails, one
//! line per queue would flood the log.

use std::time::Instant;

use tracing::info;

use bellwether_telemetry::log_rate_limit::BurstLogLimiter;

/// One rate limiter per kind of event.
#[derive(Debug, Default)]
pub(super) struct LogBursts {
    pub became_leader: BurstLogLimiter,
    pub lost_leadership: BurstLogLimiter,
    pub isr_changed: BurstLogLimiter,
    pub truncated: BurstLogLimiter,
    pub missed_takeover: BurstLogLimiter,
}

/// Logs at `info` for the first events of a burst and at `debug` for the rest.
macro_rules! log_in_burst {
    ($burst:expr, $now:expr, $($line:tt)*) => {
        if $burst.should_log($now) {
            tracing::info!($($line)*);
        } else {
            tracing::debug!($($line)*);
        }
    };
}
pub(super) use log_in_burst;

impl LogBursts {
    /// Logs the number of suppressed lines, when a summary is due.
    pub fn log_suppressed(&mut self, now: Instant) {
        if let Some(queues) = self.became_leader.suppressed(now) {
            info!(queues, "became leader of more queues (log lines suppressed)");
        }
        if let Some(queues) = self.lost_leadership.suppressed(now) {
            info!(queues, "stopped leading more queues (log lines suppressed)");
        }
        if let Some(changes) = self.isr_changed.suppressed(now) {
            info!(changes, "more in-sync sets changed (log lines suppressed)");
        }
        if let Some(queues) = self.missed_takeover.suppressed(now) {
            info!(queues, "more takeovers ended without some consumers (log lines suppressed)");
        }
        if let Some(queues) = self.truncated.suppressed(now) {
            info!(queues, "truncated more logs to match their leaders (log lines suppressed)");
        }
    }
}

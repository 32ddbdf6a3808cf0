//! Outdated limits. Without the route lease, a leader may have missed a policy that lifts a limit or
//! adds a dead-letter exchange. It then postpones the drops for its limits (G29).

use std::time::{Duration, Instant};

use super::context::ShardContext;

/// How often a postponed removal checks the lease again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

impl ShardContext {
    pub(crate) fn limits_may_be_outdated(&self) -> bool {
        self.route_lease_until.is_some_and(|until| until <= self.now)
    }

    /// When to check again, if removals have to wait.
    pub(crate) fn removals_wait_until(&self) -> Option<Instant> {
        self.limits_may_be_outdated().then(|| self.now + RECHECK_INTERVAL)
    }
}

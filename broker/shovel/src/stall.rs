//! Decides when a link counts as blocked, and when it resends what the target has refused.

use std::time::Duration;

use tokio::time::Instant;

/// A link is blocked after this long without a confirm, if the target has given a reason.
const EXPLAINED: Duration = Duration::from_secs(1);
/// The same without a reason. A failover takes less.
const UNEXPLAINED: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// The time since the link's last progress. Progress replaces it with the default.
#[derive(Default)]
pub(crate) struct Stall {
    /// The latest refusal.
    pub reason: Option<String>,
    since: Option<Instant>,
    retried_at: Option<Instant>,
}

impl Stall {
    /// Why the link is blocked, if it is. Call it only while messages wait.
    pub fn verdict(&mut self, now: Instant) -> Option<String> {
        let waited = now - *self.since.get_or_insert(now);
        match &self.reason {
            Some(reason) => (waited >= EXPLAINED).then(|| reason.clone()),
            None => (waited >= UNEXPLAINED).then(|| "the target confirms nothing".to_owned()),
        }
    }

    /// Whether to resend now. The pauses grow with the stall.
    pub fn take_retry(&mut self, now: Instant) -> bool {
        let pause = ((now - *self.since.get_or_insert(now)) / 4).min(RETRY_MAX);
        let is_due = self.retried_at.is_none_or(|at| now >= at + pause);
        if is_due {
            self.retried_at = Some(now);
        }
        is_due
    }
}

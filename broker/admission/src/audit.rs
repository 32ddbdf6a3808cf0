//! The audit of refusals: each is counted and logged, within a limit on the lines that one user can
//! cause.

use std::collections::HashMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;
use bellwether_protocol::names::{QueueName, UserName};

use crate::audit_event::{AuditEvent, move_event};
use crate::{Admission, Refusal, Rule, no_permission};

const WINDOW: Duration = Duration::from_secs(10);
/// The lines for one user and action in a window. A flood of refused publishes therefore hides
/// neither another user nor an attempt to become an administrator.
const LINES_MAX: u32 = 50;
/// The pairs of user and action that a window counts. Further ones share one count.
const KEYS_MAX: usize = 4_096;

/// The refusals that the current window has seen.
#[derive(Default)]
pub(crate) struct RefusalLines {
    window_end: Option<Instant>,
    counts: HashMap<(Option<UserName>, &'static str), u32>,
}

impl RefusalLines {
    /// Counts a line, and returns its number among those of this user and action.
    fn count(&mut self, user: Option<&UserName>, action: &'static str, now: Instant) -> u32 {
        if self.window_end.is_none_or(|end| end <= now) {
            *self = RefusalLines { window_end: Some(now + WINDOW), counts: HashMap::new() };
        }
        let mut key = (user.cloned(), action);
        if self.counts.len() >= KEYS_MAX && !self.counts.contains_key(&key) {
            key.0 = None;
        }
        let count = self.counts.entry(key).or_default();
        *count = count.saturating_add(1);
        *count
    }
}

impl Admission {
    /// Passes on the result of a permission check for `action` on `object`, and audits a refusal.
    #[inline]
    pub fn permit(
        &self,
        action: &'static str,
        object: &dyn Display,
        check: Result<(), ErrorBody>,
    ) -> Result<(), Refusal> {
        check.map_err(|error| self.refuse(&AuditEvent::new(action, object), no_permission(error)))
    }

    /// Counts and logs a refusal.
    #[cold]
    pub(crate) fn refuse(&self, event: &AuditEvent, refusal: Refusal) -> Refusal {
        let is_redirect = refusal.error.code == ErrorCode::NotLeader;
        if is_redirect {
            return refusal;
        }
        if refusal.error.code == ErrorCode::LoginUnavailable {
            self.metrics().identity_provider_failures.increment();
        } else if refusal.rule == Rule::Permission {
            self.metrics().access_refused.increment();
        }
        self.log_refusal(event, &refusal.error);
        refusal
    }

    pub(crate) fn log_refusal(&self, event: &AuditEvent, error: &ErrorBody) {
        let connection = &*self.connection;
        let now = Instant::now();
        let failure = Some(error);
        let Some(times) = connection.audit_limiter.record(event, failure, now) else { return };
        let user = self.rights().user_name();
        let line = connection.layer.refusal_lines.lock().count(user, event.action(), now);
        if line <= LINES_MAX {
            event.write(self.rights(), connection.from, failure, Some(&error.message), times);
        } else if line == LINES_MAX + 1 {
            let user = user.map(UserName::as_str);
            let what = event.action();
            tracing::info!(target: "audit", audit = true, user, what, "omitting further refusals for up to 10 s");
        }
    }

    /// Logs an operator's move of chosen messages, which travels as a settle.
    pub fn log_move(&self, from: &QueueName, to: &QueueName, ranges: &[OffsetRange]) {
        self.log_outcome(&move_event(from, to, ranges), None);
    }

    /// Logs the outcome of an admitted request.
    pub(crate) fn log_outcome(&self, event: &AuditEvent, failure: Option<&ErrorBody>) {
        let connection = &*self.connection;
        if let Some(times) = connection.audit_limiter.record(event, failure, Instant::now()) {
            event.write(self.rights(), connection.from, failure, None, times);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_hides_no_other_user_or_action_and_ends_with_its_window() {
        let [eve, bob] = ["eve", "bob"].map(|name| UserName::new(name).unwrap());
        let mut lines = RefusalLines::default();
        let now = Instant::now();
        for expected in 1..=2 * LINES_MAX {
            assert_eq!(lines.count(Some(&eve), "publish to", now), expected);
        }
        assert_eq!(lines.count(Some(&eve), "change the tags of", now), 1);
        assert_eq!(lines.count(Some(&bob), "publish to", now), 1);
        assert_eq!(lines.count(Some(&eve), "publish to", now + WINDOW), 1);
    }
}

//! Refused passwords on a reconnect. The password has worked before, so it is probably being
//! changed, and its file may follow in a moment. All requests, producers and consumers of a client
//! share one attempt per broker and interval, because brokers throttle an address with many
//! refusals.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bellwether_protocol::error::ErrorBody;

use super::dial::unreached;
use crate::link::ConnectFailure;

/// The pause between two logins at a broker that refuses the password.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How long a refusal counts as temporary.
const RETRY_TIME: Duration = Duration::from_mins(2);

/// The brokers that have refused the password since the last successful login, by address.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    has_logged_in: bool,
    by_address: HashMap<String, Refusal>,
}

#[derive(Debug)]
struct Refusal {
    first: Instant,
    last: Instant,
    error: ErrorBody,
}

impl Refusals {
    pub(super) fn record_login(&mut self) {
        self.has_logged_in = true;
        self.by_address.clear();
    }

    /// Returns the failure for the caller. A first login fails at once.
    pub(super) fn record(
        &mut self,
        address: &str,
        error: ErrorBody,
        now: Instant,
    ) -> ConnectFailure {
        if !self.has_logged_in {
            return ConnectFailure::Refused { address: address.to_owned(), error };
        }
        tracing::warn!(broker.address = address, reason = error.message, "login refused");
        let first = self.by_address.get(address).map_or(now, |earlier| earlier.first);
        let refusal = Refusal { first, last: now, error };
        let failure = refusal.failure(address);
        self.by_address.insert(address.to_owned(), refusal);
        failure
    }

    /// The last failure, if it is too early for another login.
    pub(super) fn recent(&self, address: &str, now: Instant) -> Option<ConnectFailure> {
        let refusal = self.by_address.get(address)?;
        (now < refusal.last + RETRY_INTERVAL).then(|| refusal.failure(address))
    }
}

impl Refusal {
    fn failure(&self, address: &str) -> ConnectFailure {
        if self.last < self.first + RETRY_TIME {
            return unreached(address, &self.error.message);
        }
        ConnectFailure::Refused { address: address.to_owned(), error: self.error.clone() }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::error::ErrorCode;

    use super::*;

    fn is_final(refusals: &mut Refusals, now: Instant) -> bool {
        let error = ErrorBody::not_done(ErrorCode::LoginRefused, "wrong password");
        matches!(refusals.record("a:1", error, now), ConnectFailure::Refused { .. })
    }

    #[test]
    fn a_first_login_fails_at_once() {
        assert!(is_final(&mut Refusals::default(), Instant::now()));
    }

    #[test]
    fn a_reconnect_is_tried_every_two_seconds_for_two_minutes() {
        let mut refusals = Refusals::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        refusals.record_login();
        for second in (0..120).step_by(2) {
            assert!(refusals.recent("a:1", at(second)).is_none());
            assert!(!is_final(&mut refusals, at(second)));
            assert!(refusals.recent("a:1", at(second + 1)).is_some());
            assert!(refusals.recent("b:1", at(second + 1)).is_none());
        }
        assert!(is_final(&mut refusals, at(120)));
        refusals.record_login();
        assert!(!is_final(&mut refusals, at(122)));
    }
}

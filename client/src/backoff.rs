//! Exponential backoff with jitter. Delays start short, because a new leader is elected within
//! milliseconds. Jitter keeps clients from retrying in step.

use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use rand::RngExt;

use crate::config::Config;

/// The first delay.
const INITIAL_DELAY: Duration = Duration::from_millis(10);

/// The delay cap during the early phase. A failover takes well under a second, and a longer delay
/// would lengthen the outage that the application sees.
const EARLY_DELAY_MAX: Duration = Duration::from_millis(40);

/// The length of the early phase, as a sum of delays.
const EARLY_PHASE: Duration = Duration::from_secs(3);

/// The delay cap after the early phase.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The backoff state for one series of failures.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    last: Duration,
    sum: Duration,
}

impl Backoff {
    /// Doubles the base delay within the caps, and returns a random 50% to 100% of it.
    pub(crate) fn next(&mut self) -> Duration {
        let longest = if self.sum < EARLY_PHASE { EARLY_DELAY_MAX } else { DELAY_MAX };
        self.last = (self.last * 2).clamp(INITIAL_DELAY, longest);
        let wait = self.last.mul_f64(rand::rng().random_range(0.5..=1.0));
        self.sum += wait;
        wait
    }

    /// Restarts from the initial delay.
    pub(crate) fn reset(&mut self) {
        *self = Backoff::default();
    }
}

/// The first pause after a refused login. It doubles, because brokers throttle an address with
/// many.
const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Retries the token or certificate of a running producer, consumer or reader. It has worked
/// before, so a refusal may pass. The connection pool retries a password itself.
#[derive(Debug, Default)]
pub(crate) struct LoginRetries {
    refused_since: Option<Instant>,
}

impl LoginRetries {
    /// The pause before the next attempt. `None` if `error` is no such refusal, or if logins have
    /// been refused for `deadline`.
    pub(crate) fn delay(
        &mut self,
        error: &ErrorBody,
        config: &Config,
        deadline: Duration,
    ) -> Option<Duration> {
        if error.code != ErrorCode::LoginRefused || config.has_password() {
            return None;
        }
        let refused_for = self.refused_since.get_or_insert_with(Instant::now).elapsed();
        let left = deadline.checked_sub(refused_for)?;
        tracing::warn!(reason = error.message, "login refused, retrying");
        Some(left.min(refused_for.max(LOGIN_RETRY_DELAY)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_delays_are_short_and_later_ones_grow_to_one_second() {
        let mut backoff = Backoff::default();
        let waits: Vec<Duration> = (0..200).map(|_| backoff.next()).collect();
        assert!(waits[0] <= INITIAL_DELAY);
        assert!(waits[..20].iter().all(|wait| *wait <= EARLY_DELAY_MAX));
        assert!(waits.iter().all(|wait| *wait >= INITIAL_DELAY / 2 && *wait <= DELAY_MAX));
        assert!(waits[150..].iter().all(|wait| *wait >= DELAY_MAX / 2));
    }
}

//! The reason for a failed attempt and the delay before the next, which a settle takes along.

use std::fmt::Display;
use std::time::Duration;

use bellwether_protocol::client::FAILURE_HEADER;

use super::Delivery;
use super::disposition::truncated;

impl Delivery {
    /// Says why this attempt has failed. If the message is then rejected or requeued, it keeps the
    /// first 1,024 bytes of `reason` in the header `x-failure-reason`, also as a dead letter. An ack
    /// ignores the reason.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use bellwether_client::{Delivery, Verdict};
    /// fn on_rate_limit(delivery: &Delivery) -> Verdict {
    ///     delivery.set_failure_reason("the carrier's rate limit is reached");
    ///     delivery.set_retry_delay(Duration::from_secs(30));
    ///     Verdict::Requeue
    /// }
    ///
    /// let (delivery, outcome) = Delivery::mock("parcel 17");
    /// assert_eq!(on_rate_limit(&delivery), Verdict::Requeue);
    /// assert_eq!(outcome.retry_delay(), Some(Duration::from_secs(30)));
    /// ```
    pub fn set_failure_reason(&self, reason: impl Display) {
        let reason = truncated(reason.to_string());
        self.update_failure(|failure| failure.reason = Some(reason));
    }

    /// Makes the message wait for `delay` if it is requeued, instead of the queue's retry delay. The
    /// requeue counts toward the delivery limit, like any other.
    ///
    /// The requeue fails with [`SettleError::Refused`](crate::SettleError::Refused) if `delay` is
    /// over 30 days, or if the queue can have no retry delays because it has a single active
    /// consumer or is a reply queue. The message is then requeued without the delay.
    pub fn set_retry_delay(&self, delay: Duration) {
        let delay_ms = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        self.update_failure(|failure| failure.retry_after_ms = Some(delay_ms));
    }

    /// The latest reason that a consumer has given for an earlier attempt.
    #[must_use]
    pub fn failure_reason(&self) -> Option<String> {
        self.text_header(FAILURE_HEADER)
    }
}

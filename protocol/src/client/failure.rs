//! What a consumer says about a failed attempt when it rejects or requeues a message.

use bytes::Bytes;

use crate::annotations::fit;
use crate::headers::{HeaderValue, Headers};
use crate::wire::wire_struct;

/// The header in which a message keeps the reason of its latest failure.
pub const FAILURE_HEADER: &str = "x-failure-reason";

/// The longest delay that a consumer may choose for a retry: 30 days.
pub const RETRY_AFTER_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;

/// An optional part of a [`super::Settle`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    /// Why the attempt has failed. The message keeps it in [`FAILURE_HEADER`].
    pub reason: Option<String>,
    /// Replaces the queue's retry delay for this requeue.
    pub retry_after_ms: Option<u64>,
}

wire_struct!(Failure { reason, retry_after_ms });

impl Failure {
    /// The reason as [annotations](crate::annotations), shortened to their limit.
    #[must_use]
    pub fn annotations(&self) -> Option<Bytes> {
        let reason = HeaderValue::Text(self.reason.clone()?);
        fit(Headers([(FAILURE_HEADER.to_owned(), reason)].into())).0
    }
}

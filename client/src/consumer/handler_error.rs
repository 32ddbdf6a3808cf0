//! The error of a handler that returns steps.

use std::fmt::Display;

/// Why the handler of [`Worker::run_steps`](crate::Worker::run_steps) has no step. The text becomes
/// the message's [failure reason](crate::Delivery::set_failure_reason).
///
/// `?` converts any error into one that requeues the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandlerError {
    reason: String,
    is_reject: bool,
}

impl HandlerError {
    /// The message should be tried again. That counts toward the queue's delivery limit.
    pub fn requeue(reason: impl Display) -> HandlerError {
        HandlerError { reason: format!("{reason:#}"), is_reject: false }
    }

    /// The message cannot be processed. The queue dead-letters or drops it.
    pub fn reject(reason: impl Display) -> HandlerError {
        HandlerError { is_reject: true, ..HandlerError::requeue(reason) }
    }

    /// The text of the error.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Whether the message is rejected rather than requeued.
    #[must_use]
    pub fn is_reject(&self) -> bool {
        self.is_reject
    }
}

// This conversion is why `HandlerError` cannot implement `Display` itself.
impl<E: Display> From<E> for HandlerError {
    fn from(error: E) -> HandlerError {
        HandlerError::requeue(error)
    }
}

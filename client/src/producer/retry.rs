//! The producer's retry policy for publish errors.

use bellwether_protocol::client::limit;
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};

/// What to do about a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryAction {
    /// The error is final and is reported on the receipt.
    Fail,
    Resend,
    /// Resend without an expected route, once everything in flight is answered.
    Reroute,
    Reattach,
    /// Reattach at another broker.
    SwitchBroker,
    ReplaceName,
}

impl RetryAction {
    /// Chooses the action for `error`. With `fail_fast`, transient errors are reported instead of
    /// retried.
    pub fn of(error: &ErrorBody, fail_fast: bool) -> RetryAction {
        match (error.outcome, error.code) {
            (_, ErrorCode::ProducerForgotten) => RetryAction::ReplaceName,
            // The outcome can never be determined.
            (Outcome::Unknown, ErrorCode::Rerouted) => RetryAction::Fail,
            (Outcome::NotDone, ErrorCode::Rerouted) => RetryAction::Reroute,
            (_, ErrorCode::ShuttingDown | ErrorCode::NoSuchProducer) => RetryAction::Reattach,
            (_, ErrorCode::NotLeader) => RetryAction::SwitchBroker,
            (Outcome::Unknown, _) | (Outcome::NotDone, ErrorCode::OutOfSequence) => {
                RetryAction::Resend
            }
            (Outcome::NotDone, code) if code.is_worth_retrying() && !fail_fast => {
                RetryAction::Resend
            }
            (Outcome::NotDone, _) => RetryAction::Fail,
        }
    }
}

/// Whether a refusal says that the virtual host is full. A full queue has the same error code, and
/// only its text names another limit.
pub(super) fn names_full_host(refusal: &str) -> bool {
    refusal.contains(limit::BYTES)
}

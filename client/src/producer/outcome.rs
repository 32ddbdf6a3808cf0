//! Publish outcomes and their mapping to errors. *Not done* is reported only for a message that is
//! definitely not stored (guarantee G11).

use std::time::Duration;

use crate::error::{ErrorCode, PublishError};

/// The final outcome of published messages.
#[derive(Clone, Debug)]
pub(crate) enum PublishOutcome {
    Confirmed,
    /// Refused permanently. If the message was sent before, the earlier attempt may still be
    /// stored.
    Refused(PublishError),
    /// The deadline passed.
    Expired {
        waited: Duration,
        last: String,
    },
    /// Cancelled by the caller. The message may or may not be stored, and neither is a failure.
    Cancelled,
    /// Abandoned because the producer ended.
    Abandoned {
        why: String,
    },
}

/// The error, if any, for a message with this outcome, given whether it may be stored.
pub(super) fn failure(fate: &PublishOutcome, may_be_stored: bool) -> Option<PublishError> {
    Some(match (fate, may_be_stored) {
        (PublishOutcome::Confirmed | PublishOutcome::Cancelled, _) => return None,
        (PublishOutcome::Refused(error), false) => error.clone(),
        // The broker's own message says why the outcome is unknown.
        (
            PublishOutcome::Refused(PublishError::Refused { code: ErrorCode::Rerouted, message }),
            true,
        ) => PublishError::Unconfirmed { message: message.clone() },
        (PublishOutcome::Refused(error), true) => PublishError::Unconfirmed {
            message: format!("an earlier attempt got no response, and the retry failed: {error}"),
        },
        (PublishOutcome::Expired { waited, last }, false) => {
            PublishError::Unavailable { waited: *waited, last: last.clone() }
        }
        (PublishOutcome::Expired { waited, last }, true) => PublishError::Unconfirmed {
            message: format!("not confirmed within {waited:.1?}; {last}"),
        },
        (PublishOutcome::Abandoned { why }, false) => PublishError::Closed { reason: why.clone() },
        (PublishOutcome::Abandoned { why }, true) => {
            PublishError::Unconfirmed { message: why.clone() }
        }
    })
}

//! The disposition of settled messages, and how many fit in one frame.

use std::sync::Arc;

use bellwether_protocol::client::{Failure, MOVE_MESSAGES_MAX, Settlement};
use bellwether_protocol::ids::OffsetRange;
use bellwether_protocol::names::QueueName;

use super::pending_step::PendingStep;
use crate::error::{ErrorCode, SettleError};

/// A longer reason is cut, because a queue keeps the reasons of its messages in memory.
const REASON_BYTES_MAX: usize = 1024;

/// How messages are settled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Disposition {
    pub(crate) settlement: Settlement,
    /// The target queue of a move.
    pub(crate) to: Option<QueueName>,
    pub(crate) failure: Option<Box<Failure>>,
    /// The messages that an ack publishes. Such an ack has a frame of its own.
    pub(crate) step: Option<Arc<PendingStep>>,
}

impl From<Settlement> for Disposition {
    fn from(settlement: Settlement) -> Disposition {
        Disposition { settlement, to: None, failure: None, step: None }
    }
}

impl Disposition {
    /// How to settle messages that the consumer still holds after this settle has failed.
    pub(crate) fn after_failure(&self, error: &SettleError) -> Option<Disposition> {
        let SettleError::Refused { code, message } = error else { return None };
        let Some(step) = &self.step else { return self.without_delay() };
        // The broker has released the message itself.
        if matches!(code, ErrorCode::QueueFull | ErrorCode::NoSuchConsumer) {
            return None;
        }
        let mut failure = step.failure(message);
        failure.reason = failure.reason.map(truncated);
        Some(Disposition { failure: Some(Box::new(failure)), ..Settlement::Return.into() })
    }

    /// The same requeue without its chosen delay, if it has one.
    fn without_delay(&self) -> Option<Disposition> {
        let mut plain = self.clone();
        plain.failure.as_mut()?.retry_after_ms.take()?;
        (self.settlement == Settlement::Return).then_some(plain)
    }

    /// Splits `range` into parts that each fit in one frame.
    pub(crate) fn parts(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + use<> {
        let most = self.messages_max();
        let mut rest = range;
        std::iter::from_fn(move || {
            let part = OffsetRange::new(rest.first, rest.end.min(rest.first.plus(most)));
            rest.first = part.end;
            (part.count() > 0).then_some(part)
        })
    }

    /// The maximum number of messages that one frame can settle.
    pub(crate) fn messages_max(&self) -> u64 {
        match self.settlement {
            Settlement::Move => MOVE_MESSAGES_MAX,
            Settlement::Ack | Settlement::Reject | Settlement::Return => u64::from(u32::MAX),
        }
    }
}

/// `reason`, cut to the length that a failure may have.
pub(super) fn truncated(mut reason: String) -> String {
    let end = (0..=REASON_BYTES_MAX).rfind(|at| reason.is_char_boundary(*at));
    reason.truncate(end.unwrap_or(0));
    reason
}

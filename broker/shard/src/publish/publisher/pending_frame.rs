//! A publish frame that waits for its queues, and how their answers combine into one (G1, G11).

use std::time::Instant;

use bellwether_protocol::client::Publish;
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{ProducerHandle, SeqRange};

use crate::publish::producer::range;
use bellwether_telemetry::traces::Parent;

#[derive(Debug)]
pub(super) struct PendingFrame {
    pub producer: ProducerHandle,
    pub range: SeqRange,
    pub messages: u64,
    pub bytes: u64,
    pub received_at: Instant,
    pub unanswered_queues: usize,
    stored_somewhere: bool,
    /// The most severe error so far.
    failure: Option<ErrorBody>,
    /// Parent spans of the frame's traced messages.
    pub traced: Vec<Parent>,
}

impl PendingFrame {
    pub fn new(
        frame: &Publish,
        parts: usize,
        received_at: Instant,
        traced: Vec<Parent>,
    ) -> PendingFrame {
        PendingFrame {
            producer: frame.producer,
            range: range(frame),
            messages: u64::from(frame.messages.count()),
            bytes: frame.messages.len() as u64,
            received_at,
            unanswered_queues: parts,
            stored_somewhere: false,
            failure: None,
            traced,
        }
    }

    /// Records the answer of one queue.
    pub fn record_answer(&mut self, answer: Result<(), ErrorBody>) {
        self.unanswered_queues -= 1;
        let Err(error) = answer else {
            self.stored_somewhere = true;
            return;
        };
        if self.failure.as_ref().is_none_or(|before| is_more_severe(&error, before)) {
            self.failure = Some(error);
        }
    }

    /// The error for the client, once all queues have answered.
    pub fn take_failure(&mut self) -> Option<ErrorBody> {
        let mut error = self.failure.take()?;
        if self.stored_somewhere && error.outcome == Outcome::NotDone {
            // Part of the fan-out was stored, so "not done" would be false.
            error.outcome = Outcome::Unknown;
            error.message =
                format!("only some of the queues it was routed to stored it: {}", error.message);
            // Clients resend after every other unknown outcome, until their timeout.
            if error.code == ErrorCode::QueueStopped {
                error.code = ErrorCode::Rerouted;
            }
        }
        Some(error)
    }
}

/// An unknown outcome outranks a refusal. `OutOfSequence` ranks last, because it is only the
/// consequence of an earlier failure.
fn is_more_severe(error: &ErrorBody, before: &ErrorBody) -> bool {
    before.outcome == Outcome::NotDone
        && (error.outcome == Outcome::Unknown || before.code == ErrorCode::OutOfSequence)
}

//! A step in its wire form, kept until it is answered so that a new leader can be sent it again.

use std::time::Duration;

use bellwether_protocol::client::{Failure, STEP_MESSAGES_MAX, StepPublish, Welcome};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::message::MessageBlock;
use tokio::time::Instant;

use super::step::Step;
use crate::Message;

/// The delay of a message whose step is refused. It doubles with each requeue, because the cause,
/// such as a missing binding, lasts until an operator acts.
const RETRY_DELAY_MS_MIN: u64 = 1_000;
const RETRY_DELAY_MS_MAX: u64 = 60_000;

/// More than the encoding of a frame, and of a run of messages, takes beside names and messages.
const FRAME_OVERHEAD_BYTES: usize = 128;
const RUN_OVERHEAD_BYTES: usize = 32;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PendingStep {
    pub(super) publishes: Vec<StepPublish>,
    /// An upper bound of the frame's size.
    pub(super) bytes: usize,
    /// Why no broker would accept it.
    pub(super) invalid: Option<ErrorBody>,
    began: Instant,
    /// How long the leader may let it wait.
    timeout: Duration,
    retry_after_ms: u64,
}

impl PendingStep {
    /// `deadline` is the client's. `retry_after_ms` is the application's delay for a requeue.
    pub(super) fn new(
        step: &Step,
        deadline: Duration,
        requeues: u32,
        retry_after_ms: Option<u64>,
    ) -> PendingStep {
        let too_many = (step.messages.len() > STEP_MESSAGES_MAX as usize).then(|| {
            let text = format!("a step may publish at most {STEP_MESSAGES_MAX} messages");
            ErrorBody::not_done(ErrorCode::InvalidOption, text)
        });
        let same_address = |one: &Message, next: &Message| {
            one.exchange == next.exchange && one.routing_key == next.routing_key
        };
        let runs = step.messages.chunk_by(same_address);
        let publishes: Vec<_> = runs.map(|run| encode(run, step.is_mandatory)).collect();
        let backoff_ms = RETRY_DELAY_MS_MIN.saturating_mul(2_u64.saturating_pow(requeues));
        PendingStep {
            bytes: FRAME_OVERHEAD_BYTES + publishes.iter().map(encoded_bytes).sum::<usize>(),
            publishes,
            invalid: step.invalid.as_deref().cloned().or(too_many),
            began: Instant::now(),
            // The leader's *not done* must arrive before the client gives up with *unknown*.
            timeout: deadline - deadline / 10,
            retry_after_ms: retry_after_ms.unwrap_or(backoff_ms.min(RETRY_DELAY_MS_MAX)),
        }
    }

    /// Why the step must not be sent to this broker, which would close the connection.
    pub(super) fn refusal(&self, broker: &Welcome) -> Option<ErrorBody> {
        if self.invalid.is_some() {
            return self.invalid.clone();
        }
        let (bytes, bytes_max) = (self.bytes, broker.frame_bytes_max as usize);
        (bytes > bytes_max).then(|| {
            let text = format!("a step has {bytes} bytes; at most {bytes_max} are allowed");
            ErrorBody::not_done(ErrorCode::MessageTooLarge, text)
        })
    }

    pub(super) fn remaining_ms(&self) -> u32 {
        let remaining = self.timeout.saturating_sub(self.began.elapsed());
        u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX)
    }

    /// What the requeue of its message says after a refusal.
    pub(super) fn failure(&self, refusal: &str) -> Failure {
        let reason = format!("the step was refused: {refusal}");
        Failure { reason: Some(reason), retry_after_ms: Some(self.retry_after_ms) }
    }
}

/// Encodes messages that have the same exchange and routing key.
fn encode(run: &[Message], mandatory: bool) -> StepPublish {
    let mut block = MessageBlock::builder();
    for message in run {
        let headers = message.headers.as_deref();
        block.push_scheduled(headers, &message.body, message.properties, message.schedule);
    }
    StepPublish {
        exchange: run[0].exchange.clone().expect("a step addresses its messages"),
        routing_key: run[0].routing_key.clone().expect("a step addresses its messages"),
        messages: block.finish(),
        mandatory,
    }
}

fn encoded_bytes(publish: &StepPublish) -> usize {
    let names = publish.exchange.as_str().len() + publish.routing_key.as_str().len();
    RUN_OVERHEAD_BYTES + names + publish.messages.len()
}

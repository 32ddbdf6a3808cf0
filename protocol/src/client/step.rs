//! Pipeline steps: an ack and the messages that it publishes, which take effect together or not at
//! all (guarantee G31).

use super::wire::check_ranges;
use crate::frame::{FrameError, Problem};
use crate::ids::{ConsumerHandle, Epoch, OffsetRange};
use crate::message::MessageBlock;
use crate::names::{ExchangeName, RoutingKey};
use crate::wire::wire_struct;

/// Maximum messages that one step publishes.
pub const STEP_MESSAGES_MAX: u32 = 1024;

/// The longest that a step waits at the leader: one hour. A longer timeout counts as this one.
pub const STEP_TIMEOUT_MS_MAX: u32 = 3_600_000;

/// Acks deliveries of one consumer and publishes messages, in one log record. It is answered like a
/// [`Settle`](super::Settle).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The consumer's handle.
    pub consumer: ConsumerHandle,
    /// From the same sequence as [`Settle::number`](super::Settle::number).
    pub number: u64,
    /// The epoch that the deliveries carried.
    pub epoch: Epoch,
    /// The offsets to ack, ascending and non-overlapping.
    pub ranges: Vec<OffsetRange>,
    /// The messages, in the order in which their targets get them.
    pub publishes: Vec<StepPublish>,
    /// How long the step may wait, for example for a full target. It then fails with
    /// [`ErrorCode::QueueFull`](crate::error::ErrorCode::QueueFull), and the broker releases its
    /// deliveries.
    pub timeout_ms: u32,
    /// See [`Settle::take_backs`](super::Settle::take_backs).
    pub take_backs: Option<u64>,
}

/// Messages of a step that share an exchange, and a routing key unless the block is keyed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepPublish {
    /// The target exchange.
    pub exchange: ExchangeName,
    /// The routing key.
    pub routing_key: RoutingKey,
    /// The messages.
    pub messages: MessageBlock,
    /// A message without a route fails the step, instead of being dropped.
    pub mandatory: bool,
}

wire_struct!(Step { consumer, number, epoch, ranges, publishes, timeout_ms; take_backs } checked_by check_step);
wire_struct!(StepPublish { exchange, routing_key, messages, mandatory });

fn check_step(step: &Step) -> Result<(), FrameError> {
    check_ranges(&step.ranges).map_err(|error| error.at("Step.ranges"))?;
    let (value, max) = (step.publishes.len() as u64, STEP_MESSAGES_MAX.into());
    if value > max {
        let problem = Problem::Limit { what: "publishes", value, max };
        return Err(FrameError::Field { place: "Step.publishes", problem });
    }
    Ok(())
}

//! Dead-lettering: transfers dead letters, moved messages and the messages of steps from their
//! source queue to their target queues.
//!
//! A shard submits them with sequence numbers and targets, and is told how far
//! each target has got.
//!
//! The source queue acts as an idempotent producer, so a message that this broker or the queue's
//! next leader resends is deduplicated (guarantee G7). The targets are written to the source
//! queue's log before sending and are never looked up again. A resend under changed bindings could
//! reach a queue that already has later sequence numbers, which would mistake it for a duplicate.

mod attempt;
mod batches;
mod delayed;
mod departure;
mod forwarder;
mod moved;
mod refused;
mod rooms;
mod router;
mod steps;
mod subscribers;
#[cfg(test)]
mod tests;
mod transfers;
pub mod x_death;

pub use moved::MoveTarget;
pub use refused::{Refused, dead_letter_refused};
pub use router::DeadLetterRouter;
pub use transfers::{TargetLookup, Transfers};

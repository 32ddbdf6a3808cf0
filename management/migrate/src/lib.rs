//! Moves messages from an AMQP 0-9-1 broker, the *source*, into Bellwether queues.
//!
//! [`plan`] selects and checks the queues, and [`run`] moves them.
//!
//! *Invariants:* a message is acked at the source only after Bellwether has confirmed it and every
//! earlier message of its queue. No message is rejected or skipped: one that cannot be moved stops
//! its queue. At most [`Options::window`] messages per queue are unacked, which bounds the
//! duplicates after an interruption. A stream is copied instead, without duplicates.

mod convert;
mod job;
mod plan;
mod progress;
mod scheduler;
mod sessions;
mod source;
mod stream;
mod target;
#[cfg(test)]
mod tests;
mod transfer;
mod window;

pub use job::Options;
pub use plan::{Mapping, Plan, PlanError, QueuePlan, plan};
pub use progress::{Progress, QueueProgress, QueueState};
pub use scheduler::run;
pub use source::{InvalidSource, Source, SourceError, SourceTls, SourceUrl};
pub use stream::{Carried, StreamOptions, StreamPlan, Tracked, TrackedKind};

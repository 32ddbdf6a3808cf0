//! Naming rules that several modules share.

pub mod amqp_producer;
pub mod ephemeral;
mod kind;
pub mod reply;
pub mod shell_quote;

pub use kind::QueueKind;

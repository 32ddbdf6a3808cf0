//! Naming rules that several modules share.

pub(crate) mod amqp_producer;
pub(crate) mod ephemeral;
mod kind;
pub(crate) mod reply;
pub mod shell_quote;

pub use kind::QueueKind;

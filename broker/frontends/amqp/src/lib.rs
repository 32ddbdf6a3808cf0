//! Client connections over AMQP 0-9-1. Any broker serves any queue, and a client never notices a
//! change of leader.
//!
//! ```text
//! listener ──> connection ──> channel ──> outbound ──> shards, peers    publishes and confirms
//!                                    ├──> relay ─────> queue leader     deliveries and settles
//!                                    └──> topology ──> catalog, relay   declarations
//! ```
//!
//! The frames and the mapping of properties and arguments are in the `bellwether-amqp` crate.

mod channel;
mod connection;
mod failure;
mod federated;
pub mod listener;

pub use federated::{local_exchange, local_queue};

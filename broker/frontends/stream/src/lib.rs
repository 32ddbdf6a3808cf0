//! Client connections over RabbitMQ's stream protocol. Any broker serves any stream.
//!
//! ```text
//! handshake ──> session ──> requests, pending ──> streams, metadata      declarations and queries
//!                      ├──> publishers ─────────> unconfirmed, passes    publishes and confirms
//!                      └──> subscriptions ──────> subscription, reader   groups and chunks
//! ```
//!
//! The frames are in `bellwether-stream`, and the rules for clients in `bellwether-admission`.

mod chunk;
mod committed;
mod failure;
mod handshake;
mod metadata;
mod passes;
mod pending;
mod publishers;
mod reader;
mod requests;
mod session;
mod streams;
mod subscription;
mod subscriptions;
mod unconfirmed;

pub use handshake::Server;

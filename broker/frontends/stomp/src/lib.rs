//! Client connections over STOMP. Any broker serves any destination.
//!
//! ```text
//! handshake ──> session ──> send ───────────> clients                 publishes
//!                      ├──> subscribe ──────> declare                 queues and bindings
//!                      ├──> subscriptions ──> consumer ──> relay      deliveries from queues
//!                      │                 └──> feeds ─────> topics     deliveries from topics
//!                      └──> transactions, receipts
//! ```
//!
//! Frames, destinations and headers are in the `bellwether-stomp` crate.

mod consumer;
mod declare;
mod durable;
mod feeds;
mod handshake;
mod receipts;
mod send;
mod session;
mod subscribe;
mod subscription;
mod subscriptions;
mod transactions;

use bellwether_amqp::Exception;
use futures::future::BoxFuture;
pub use handshake::Server;

use bellwether_frontends_common::errors::precondition;

/// The longest id of a subscription, transaction or receipt.
const ID_BYTES_MAX: usize = 255;

/// Numbers a connection's subscriptions from 1. A number is never reused.
type Slot = u32;

/// Work that waits for another broker or the coordinator.
type Operation<T = ()> = BoxFuture<'static, Result<T, Exception>>;

/// Checks a name that the client chose and the connection has to remember.
fn checked_id(id: &str) -> Result<String, Exception> {
    match id.len() <= ID_BYTES_MAX {
        true => Ok(id.to_owned()),
        false => Err(precondition(format!("id '{id:.40}…' is longer than {ID_BYTES_MAX} bytes"))),
    }
}

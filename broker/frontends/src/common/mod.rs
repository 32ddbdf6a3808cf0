//! The layer below AMQP, MQTT, STOMP and the stream protocol. A protocol adds a codec and a session.
//!
//! ```text
//! port ──> (websocket) ──> arrival ──> connection ──> publisher ──> outbound ──> leaders
//!                             └──> login        ├──> topology
//!                                               └──> upkeep
//! ```
//!
//! AMQP 0-9-1 has its own handshake and loop, because of its channels, and an `Outbound` per
//! connection. Both loops drive the types in `upkeep`. All protocols report errors as its
//! `Exception`, whose codes they translate.

mod arrival;
pub mod client_properties;
mod command_order;
mod connection;
pub mod consuming;
pub mod errors;
mod inbox;
pub(crate) mod leaders;
pub mod login;
pub(crate) mod outbound;
mod own_publisher;
pub(crate) mod partial_frame;
pub mod port;
mod published;
mod publisher;
pub(crate) mod senders;
mod service;
pub mod socket;
pub mod topology;
pub(crate) mod upkeep;
mod websocket;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use arrival::{Admitted, Arrival, Authenticated, CONNECT_BYTES_MAX, Entrance, Protocol};
pub(crate) use connection::{Answered, Confirm, Ticket};
pub use connection::{Connection, Ending, Event};
pub(crate) use login::{Refusal, RefusalKind};
pub use outbound::{Message, PublishingId, Route};
pub use own_publisher::{AnsweredRange, OwnPublisher};
pub(crate) use published::Published;
pub use service::{Parts, Service};
pub use websocket::WebSockets;

/// How often a connection that waits for memory checks it. Thousands may be waiting.
pub(crate) const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A name that no other client will generate or guess.
pub(crate) fn generated_name(prefix: &str) -> String {
    format!("{prefix}{:032x}", rand::random::<u128>())
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
fn test_config() -> bellwether_cluster::config::BrokerConfig {
    let addresses =
        bellwether_cluster::config::Addresses { client: String::new(), peer: String::new() };
    bellwether_cluster::config::BrokerConfig::new(
        bellwether_protocol::ids::BrokerId(1),
        "unused".into(),
        addresses,
    )
}

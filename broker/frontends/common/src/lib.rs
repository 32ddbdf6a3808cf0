//! The layer below AMQP, MQTT, STOMP and the stream protocol. A protocol adds a codec and a session.
//! The native protocol shares only `topology`.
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
//!
//! The compiler generates an async function's code in each crate that polls it. Large functions
//! that several protocols call therefore return boxed futures and are never inlined. So do the
//! entry points of the protocols, because the server crate is not optimized for speed.

mod arrival;
pub mod client_properties;
mod command_order;
mod connection;
pub mod consuming;
pub mod errors;
mod event_publisher;
mod full_host;
mod inbox;
mod last_fanouts;
pub mod leaders;
pub mod login;
pub mod outbound;
mod own_publisher;
pub mod partial_frame;
pub mod port;
mod published;
mod publisher;
pub mod senders;
mod service;
pub mod socket;
pub mod topology;
pub mod upkeep;
mod websocket;

pub use arrival::{Admitted, Arrival, Authenticated, CONNECT_BYTES_MAX, Entrance, Protocol};
pub use connection::{Answered, AtLimit, Confirm, Ticket};
pub use connection::{Connection, Ending, Event};
pub use login::{Refusal, RefusalKind};
pub use outbound::{Message, PublishingId, Route};
pub use own_publisher::{AnsweredRange, OwnPublisher};
pub use published::Published;
pub use service::{Parts, Service};
pub use websocket::WebSockets;

/// A name that no other client will generate or guess.
pub fn generated_name(prefix: &str) -> String {
    format!("{prefix}{:032x}", rand::random::<u128>())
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

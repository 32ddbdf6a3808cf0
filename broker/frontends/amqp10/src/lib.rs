//! Client connections over AMQP 1.0, which share the ports of AMQP 0-9-1. Any broker serves any
//! address, and a link never notices a change of leader.
//!
//! ```text
//! handshake ──> connection ──> session ──> link ──> publisher ──> common       publishes
//!                                              ├──> consumer ───> relay        deliveries
//!                                              └──> requests ───> management   declarations
//! ```
//!
//! A *link* here is the standard's one-way route for messages, and not a shovel or a federation
//! link. Frames, addresses and the mapping of messages are in the `bellwether-amqp10` crate.

mod alarm;
mod channel;
mod connection;
mod context;
mod farewell;
mod gauges;
mod handshake;
mod inspect;
mod linger;
mod link;
mod management;
mod session;
mod sessions;
mod unsettled;

pub use handshake::Server;

/// The largest frame in either direction, as in RabbitMQ.
const FRAME_BYTES_MAX: usize = 128 * 1024;
/// The highest channel of a session, as over AMQP 0-9-1.
const CHANNEL_MAX: u16 = 2_047;
/// The highest handle of a link within its session.
const HANDLE_MAX: u32 = 4_095;

//! A small MQTT 3.1.1 and 5 client for tests, chaos runs and benchmarks.
//!
//! [`Connection`] never reconnects, pings or acknowledges by itself, so that a test sees exactly
//! what the server did. It shares no codec with the broker, and works with other brokers too.

mod connection;
mod packet;

pub use connection::{Connection, Refused};
pub use packet::{Ack, Connect, Packet, Publish};

//! AMQP 0-9-1 clients for tests, chaos runs and benchmarks.
//!
//! [`Connection`] is a small client with one channel. It batches reads and writes, never reconnects
//! and sends no heartbeats, so that a test sees exactly what the server did. It works with RabbitMQ
//! too. [`third_party`] runs real client libraries.

mod connection;
mod methods;
mod publisher;
pub mod third_party;
mod transport;

use std::fmt;

pub(crate) use connection::REPLY_TIMEOUT;
pub use connection::{CHANNEL, Connection, Event, Message};
pub use methods::QueueStatus;
pub use publisher::{Confirm, PendingConfirm, Publisher, Route};
pub use transport::Transport;

/// The user that a cluster with AMQP ports has. It may do everything in the virtual host `/`.
pub const USER: &str = "amqp-tests";
/// The password of [`USER`].
pub const PASSWORD: &str = "only-for-tests";

/// A server's address and the login to use there.
#[derive(Clone, Debug, serde::Deserialize, serde::Serialize)]
pub struct Endpoint {
    pub address: String,
    pub user: String,
    pub password: String,
    pub virtual_host: String,
}

impl Endpoint {
    /// An endpoint in the virtual host `/`.
    #[must_use]
    pub fn new(address: &str, user: &str, password: &str) -> Endpoint {
        Endpoint {
            address: address.to_owned(),
            user: user.to_owned(),
            password: password.to_owned(),
            virtual_host: "/".to_owned(),
        }
    }
}

/// What a protocol error closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Channel,
    Connection,
}

/// The server sent `channel.close` or `connection.close`.
#[derive(Clone, Debug)]
pub struct Closed {
    pub scope: Scope,
    pub code: u16,
    pub text: String,
}

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = match self.scope {
            Scope::Channel => "channel",
            Scope::Connection => "connection",
        };
        write!(f, "the server closed the {scope}: {} {}", self.code, self.text)
    }
}

impl std::error::Error for Closed {}

//! The AMQP ports: everything from the protocol header to `connection.open-ok`.
//!
//! ```text
//! common::port  -> protocol header -> start -> tune -> open -> Sessions::serve
//! ```
//!
//! *Invariants:* all steps together take at most `handshake-timeout`; no frame above the handshake
//! limit is buffered; nothing of the handshake but [`Opened`] stays in memory afterwards.

mod arrival;
mod handshake;
mod internal;
mod negotiation;
mod sasl;
#[cfg(test)]
mod tests;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use bellwether_admission::WayIn;
use bellwether_amqp::{Exception, Table};
use bellwether_cluster::auth::{Access, Login, LoginProof, Origin, User};
use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::listener::Duplex;
use bellwether_cluster::stats::CountedConnection;
use bellwether_protocol::names::VirtualHost;
use bytes::BytesMut;
use futures::future::BoxFuture;
pub use internal::InternalPort;
use tokio_util::sync::CancellationToken;

use bellwether_frontends_common::Entrance;
use bellwether_frontends_common::port::{Gate, Handler};

/// The result of a successful handshake.
pub struct Opened {
    /// `None` has full access: the guest of a development cluster.
    pub user: Option<Arc<User>>,
    pub proof: LoginProof,
    /// Checks `proof` again when the user changes.
    pub logins: Arc<Login>,
    /// The name that the client logged in with.
    pub login: String,
    /// The SASL mechanism.
    pub mechanism: String,
    pub host: VirtualHost,
    pub origin: Origin,
    pub counted: CountedConnection,
    /// The largest frame in either direction, including its overhead. Never zero.
    pub frame_max: usize,
    /// The highest channel number. Never zero.
    pub channel_max: u16,
    /// The negotiated heartbeat timeout. Zero disables heartbeats.
    pub heartbeat: Duration,
    pub client_properties: Table,
    /// Bytes received after `connection.open`.
    pub read_buffer: BytesMut,
    /// The configuration in effect when the connection was accepted.
    pub config: Arc<BrokerConfig>,
}

/// Serves connections once they are open.
pub trait Sessions: Send + Sync + 'static {
    /// Decides whether a client that has logged in may open `host` now.
    ///
    /// # Errors
    /// The exception to close the connection with, instead of `connection.open-ok`.
    fn admit<'a>(&'a self, host: &'a VirtualHost) -> BoxFuture<'a, Result<(), Exception>>;

    /// Counts an admitted connection against the limits of its virtual host and its user.
    ///
    /// # Errors
    /// As for [`Sessions::admit`].
    fn count<'a>(
        &'a self,
        way_in: WayIn,
        access: Access,
        origin: &'a Origin,
        config: &'a BrokerConfig,
    ) -> BoxFuture<'a, Result<CountedConnection, Exception>>;

    /// Serves a connection after `connection.open-ok`. The connection counts against the limits
    /// and in the connection gauges until this returns. It must return when the broker stops.
    fn serve(self: Arc<Self>, socket: Box<dyn Duplex>, opened: Opened) -> BoxFuture<'static, ()>;
}

/// The state that the handshakes share.
struct Port {
    gate: Gate,
    sessions: Arc<dyn Sessions>,
    /// Takes over the clients that send a protocol header of AMQP 1.0.
    amqp10: Option<Arc<Entrance>>,
    shutdown: CancellationToken,
}

/// The handler of the AMQP ports. It ends pending handshakes at `shutdown`.
pub fn handler(
    gate: Gate,
    sessions: Arc<dyn Sessions>,
    amqp10: Option<Arc<Entrance>>,
    shutdown: CancellationToken,
) -> Arc<dyn Handler> {
    Arc::new(Port { gate, sessions, amqp10, shutdown })
}

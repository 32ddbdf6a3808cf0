//! The AMQP ports: everything from accepting a socket to `connection.open-ok`.
//!
//! ```text
//! admission -> PROXY header -> TLS -> protocol header -> start -> tune -> open -> Sessions::serve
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

use async_trait::async_trait;
use bellwether_amqp::{Exception, ReplyCode, Table};
use bellwether_protocol::names::VirtualHost;
use bytes::BytesMut;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::auth::{Login, LoginProof, Origin, User};
pub use crate::config::AmqpListener;
use crate::config::BrokerConfig;
use crate::listener::Duplex;
use crate::listener::accept::Acceptor;
use crate::listener::admission::{Admission, ConnectionPermit};
use crate::listener::transport::Transport;
use crate::metadata::Catalog;
use crate::telemetry::metrics::Metrics;
pub(crate) use internal::InternalPort;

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
#[async_trait]
pub trait Sessions: Send + Sync + 'static {
    /// Decides whether a client that has logged in may open `host` now.
    ///
    /// # Errors
    /// The exception to close the connection with, instead of `connection.open-ok`.
    async fn admit(&self, host: &VirtualHost) -> Result<(), Exception>;

    /// Serves a connection after `connection.open-ok`. The connection counts against the limits
    /// and in the connection gauges until this returns. It must return when the broker stops.
    async fn serve(self: Arc<Self>, socket: Box<dyn Duplex>, opened: Opened);
}

/// What the AMQP ports share with the native port.
#[derive(Clone)]
pub struct Gate {
    pub(crate) catalog: Catalog,
    pub(crate) login: Arc<Login>,
    pub(crate) admission: Arc<Admission>,
    /// The transport of the native port.
    pub(crate) transport: Transport,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) config: watch::Receiver<Arc<BrokerConfig>>,
}

/// The state that the connections of one port share.
struct Port {
    gate: Gate,
    transport: Transport,
    sessions: Arc<dyn Sessions>,
    shutdown: CancellationToken,
}

/// Accepts AMQP clients until `shutdown`, then waits for all connections to close.
pub async fn serve(
    listeners: Vec<AmqpListener>,
    gate: Gate,
    sessions: Arc<dyn Sessions>,
    shutdown: CancellationToken,
) {
    let ports = listeners.into_iter().map(|AmqpListener { socket, tls }| {
        let rate = gate.config.borrow().limits.bounds.accepts_per_second_max;
        let port = Port {
            gate: gate.clone(),
            transport: if tls { gate.transport.clone() } else { Transport::Plain },
            sessions: Arc::clone(&sessions),
            shutdown: shutdown.clone(),
        };
        accept_clients(Acceptor::new(socket, rate, Arc::clone(&gate.metrics)), Arc::new(port))
    });
    futures::future::join_all(ports).await;
}

async fn accept_clients(mut acceptor: Acceptor, port: Arc<Port>) {
    let proxied = port.gate.config.borrow().amqp.proxy_protocol;
    loop {
        let (socket, from) = tokio::select! {
            accepted = acceptor.accept() => accepted,
            () = port.shutdown.cancelled() => break,
        };
        // A load balancer's address stands for many clients, so no per-address limit applies to it.
        let address = (!proxied).then(|| from.ip());
        match port.gate.admission.admit_on_port(address, port.transport.has_tls()) {
            Ok(permit) => acceptor.spawn(serve_socket(socket, from, permit, Arc::clone(&port))),
            // Behind an unread PROXY header, the client's transport cannot be detected.
            Err(reason) if proxied && matches!(port.transport, Transport::Either(_)) => {
                acceptor.reject(from, &reason, async { drop(socket) });
            }
            Err(reason) => {
                let close = Exception::new(ReplyCode::ConnectionForced, reason.message.as_str());
                let farewell = port.transport.clone().reject(socket, wire::close_frame(&close));
                acceptor.reject(from, &reason, farewell);
            }
        }
    }
    acceptor.close().await;
}

async fn serve_socket(
    socket: TcpStream,
    from: std::net::SocketAddr,
    mut permit: ConnectionPermit,
    port: Arc<Port>,
) {
    let metrics = &port.gate.metrics;
    // Boxed, so that the handshake's state is freed instead of staying part of this task.
    let session = match Box::pin(arrival::open(socket, from, &mut permit, &port)).await {
        Some((socket, opened)) => {
            debug!(%from, user = opened.login, virtual_host = %opened.host, "AMQP client connected");
            Arc::clone(&port.sessions).serve(socket, opened)
        }
        None => return,
    };
    permit.finish_handshake();
    metrics.client_connections_opened.increment();
    metrics.client_connections.add(1);
    metrics.amqp_connections.add(1);
    session.await;
    metrics.amqp_connections.subtract(1);
    metrics.client_connections.subtract(1);
}

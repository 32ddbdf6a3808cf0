//! A port of AMQP, MQTT, STOMP or WebSockets: everything between accepting a socket and the first
//! byte of its protocol.
//!
//! ```text
//! admission -> PROXY header -> first byte -> handshake slot -> TLS -> Handler::open -> session
//! ```
//!
//! *Invariant:* the client has `handshake-timeout` for all steps together. The wait for a slot does
//! not count, and no buffer exists before it ends.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::auth::{Login, Origin};
use bellwether_cluster::config::{BrokerConfig, PortProtocol, ProtocolListener};
use bellwether_cluster::listener::accept::Acceptor;
use bellwether_cluster::listener::admission::{Admission, ConnectionPermit};
use bellwether_cluster::listener::drain::drain;
use bellwether_cluster::listener::transport::{Established, Transport, TransportError};
use bellwether_cluster::listener::{Duplex, proxy};
use bellwether_cluster::metadata::Catalog;
use bellwether_telemetry::memory::Uploader;
use bellwether_telemetry::metrics::Metrics;
use bytes::BytesMut;
use futures::future::BoxFuture;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

/// How long a connection waits for a handshake slot. Most clients have given up by then.
const SLOT_TIMEOUT: Duration = Duration::from_mins(1);

/// What these ports share with the native port.
#[derive(Clone)]
pub struct Gate {
    pub catalog: Catalog,
    pub login: Arc<Login>,
    pub admission: Arc<Admission>,
    /// The transport of the native port.
    pub transport: Transport,
    pub metrics: Arc<Metrics>,
    pub config: watch::Receiver<Arc<BrokerConfig>>,
}

/// The protocol's side of a port.
pub trait Handler: Send + Sync + 'static {
    /// What a client is sent if it is refused before its handshake.
    fn refusal(&self, reason: &Exception) -> BytesMut;

    /// Performs the handshake. Returns `None` after reporting a failure.
    fn open(&self, accepted: Accepted) -> BoxFuture<'_, Option<Session>>;
}

/// An open connection's protocol, and its loop. The loop must end when the broker stops.
pub type Session = (PortProtocol, BoxFuture<'static, ()>);

/// A connection that is ready for the handshake of its protocol.
pub struct Accepted {
    pub stream: Box<dyn Duplex>,
    pub origin: Origin,
    /// The configuration in effect when the connection was accepted.
    pub config: Arc<BrokerConfig>,
    pub deadline: Instant,
    pub port: Arc<Port>,
    pub uploader: Uploader,
}

/// The state that the connections of one port share.
pub struct Port {
    pub protocol: PortProtocol,
    pub gate: Gate,
    pub shutdown: CancellationToken,
    transport: Transport,
    handler: Arc<dyn Handler>,
}

/// Accepts clients until `shutdown`, then waits for all connections to close.
#[inline(never)]
pub fn serve(
    listener: ProtocolListener,
    gate: Gate,
    handler: Arc<dyn Handler>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(accept_until_shutdown(listener, gate, handler, shutdown))
}

async fn accept_until_shutdown(
    ProtocolListener { protocol, socket, tls }: ProtocolListener,
    gate: Gate,
    handler: Arc<dyn Handler>,
    shutdown: CancellationToken,
) {
    let config = gate.config.borrow().clone();
    let proxied = protocol.options(&config).proxy_protocol;
    let rate = config.limits.bounds.accepts_per_second_max;
    let mut acceptor = Acceptor::new(socket, rate, Arc::clone(&gate.metrics));
    acceptor.extend_backlog();
    acceptor.poll_inline_unless(gate.login.has_login_service());
    let transport = if tls { gate.transport.clone() } else { Transport::Plain };
    let port = Arc::new(Port { protocol, gate, shutdown, transport, handler });
    while let Some((socket, from)) = port.shutdown.run_until_cancelled(acceptor.accept()).await {
        // A load balancer's address stands for many clients, so no per-address limit applies to it.
        match port.gate.admission.admit_waiting((!proxied).then(|| from.ip())) {
            Ok(permit) => acceptor.spawn(Arc::clone(&port).serve_socket(socket, from, permit)),
            // Behind an unread PROXY header, the client's transport cannot be detected.
            Err(reason) if proxied && matches!(port.transport, Transport::Either(_)) => {
                acceptor.reject(from, &reason, async { drop(socket) });
            }
            Err(reason) => acceptor.reject(from, &reason, port.reject(socket, &reason.message)),
        }
    }
    acceptor.close().await;
}

/// The client's address according to a PROXY header from `peer`. A header from another machine
/// cannot make a connection local, or a loopback-only user could log in from there.
pub fn proxied_address(source: Option<SocketAddr>, peer: SocketAddr) -> SocketAddr {
    let Some(source) = source else { return peer };
    let source = SocketAddr::new(source.ip().to_canonical(), source.port());
    let falsely_claims_loopback = source.ip().is_loopback() && !peer.ip().is_loopback();
    if falsely_claims_loopback { peer } else { source }
}

/// Why a client that missed its deadline is refused.
pub fn timeout_text(config: &BrokerConfig) -> String {
    format!("the handshake did not complete within {:?}", config.timing.handshake_timeout)
}

impl Port {
    /// Counts and logs a failed handshake.
    pub fn record_failure(&self, from: Option<IpAddr>, reason: &str) {
        self.gate.metrics.handshakes_failed.increment();
        self.log_failure(from, reason);
    }

    /// Load balancers probe a port by connecting and closing, so this is not worth a log line.
    pub fn record_departure(&self, from: Option<IpAddr>) {
        self.gate.metrics.handshakes_failed.increment();
        debug!(protocol = self.protocol.key(), ?from, "a client left during the handshake");
    }

    fn log_failure(&self, from: Option<IpAddr>, reason: &str) {
        if let Some(times) = self.gate.login.handshake_failure_log.record() {
            let from = from.map(tracing::field::display);
            let name = self.protocol.key();
            info!(reason, from, times, "{} handshake failed", name.to_uppercase());
        }
    }

    async fn serve_socket(
        self: Arc<Self>,
        socket: TcpStream,
        from: SocketAddr,
        mut permit: ConnectionPermit,
    ) {
        // Boxed, so that the handshake's state is freed instead of staying part of this task.
        let opening = Box::pin(async {
            let accepting = self.accept(socket, from, &mut permit);
            let accepted = self.shutdown.run_until_cancelled(accepting).await.flatten()?;
            self.handler.open(accepted).await
        });
        let Some((protocol, session)) = opening.await else { return };
        permit.finish_handshake();
        let metrics = &self.gate.metrics;
        let gauge = |protocol| match protocol {
            PortProtocol::Amqp => &metrics.amqp_connections,
            PortProtocol::Mqtt => &metrics.mqtt_connections,
            PortProtocol::Stomp => &metrics.stomp_connections,
            PortProtocol::Stream => &metrics.stream_connections,
            PortProtocol::WebSocket => &metrics.websocket_connections,
        };
        let carrier = (protocol != self.protocol).then(|| gauge(self.protocol));
        let gauges = [Some(&metrics.client_connections), Some(gauge(protocol)), carrier];
        metrics.client_connections_opened.increment();
        for gauge in gauges.iter().flatten() {
            gauge.add(1);
        }
        session.await;
        for gauge in gauges.iter().flatten() {
            gauge.subtract(1);
        }
    }

    async fn accept(
        self: &Arc<Self>,
        socket: TcpStream,
        peer: SocketAddr,
        permit: &mut ConnectionPermit,
    ) -> Option<Accepted> {
        let config = self.gate.config.borrow().clone();
        let deadline = Instant::now() + config.timing.handshake_timeout;
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let local = socket.local_addr().ok();
        let (socket, client) = match self.protocol.options(&config).proxy_protocol {
            true => self.read_proxy_header(socket, peer, permit, deadline).await?,
            false => (socket, peer),
        };
        // The client sends first in every protocol, and a silent one must not hold a slot.
        let first_byte = timeout_at(deadline, socket.peek(&mut [0])).await;
        let waited = match first_byte {
            Ok(Ok(1..)) => self.wait_for_slot(permit).await,
            Ok(Ok(0) | Err(_)) => {
                self.record_departure(Some(client.ip()));
                return None;
            }
            Err(_) => Err(timeout_text(&config)),
        };
        let deadline = match waited {
            Ok(waited) => deadline + waited,
            Err(reason) => {
                self.record_failure(Some(client.ip()), &reason);
                self.reject(socket, &reason).await;
                return None;
            }
        };
        let (stream, mut origin) = self.establish(socket, client.ip(), deadline).await?;
        origin.sockets = local.map(|local| (client, local));
        let uploader = Uploader::new(&self.gate.metrics);
        Some(Accepted { stream, origin, config, deadline, port: Arc::clone(self), uploader })
    }

    /// Returns the client's address, after applying the per-address limits to it.
    async fn read_proxy_header(
        &self,
        mut socket: TcpStream,
        peer: SocketAddr,
        permit: &mut ConnectionPermit,
        deadline: Instant,
    ) -> Option<(TcpStream, SocketAddr)> {
        let header = timeout_at(deadline, proxy::read_header(&mut socket)).await;
        let client = match header.unwrap_or_else(|late| Err(std::io::Error::from(late).into())) {
            Ok(source) => proxied_address(source, peer),
            Err(error) => {
                self.record_failure(Some(peer.ip()), &error.to_string());
                return None;
            }
        };
        if let Err(reason) = permit.assign_address(client.ip()) {
            self.log_failure(Some(client.ip()), &reason.message);
            self.reject(socket, &reason.message).await;
            return None;
        }
        Some((socket, client))
    }

    /// Returns how long it waited.
    async fn wait_for_slot(&self, permit: &mut ConnectionPermit) -> Result<Duration, String> {
        let since = Instant::now();
        if timeout(SLOT_TIMEOUT, permit.begin_handshake(self.transport.has_tls())).await.is_ok() {
            return Ok(since.elapsed());
        }
        self.gate.metrics.client_connections_refused.increment();
        Err(format!("no handshake could begin within {SLOT_TIMEOUT:?} (handshakes-max); reconnect"))
    }

    async fn establish(
        &self,
        socket: TcpStream,
        client: IpAddr,
        deadline: Instant,
    ) -> Option<(Box<dyn Duplex>, Origin)> {
        match self.transport.establish(socket, deadline, &self.gate.metrics).await {
            Ok(Established::Plain(socket)) => {
                return Some((Box::new(socket), Origin::plain(client)));
            }
            Ok(Established::Tls(stream, certificate)) => {
                return Some((stream, Origin::tls(client, certificate)));
            }
            Err(TransportError::TlsExpected(socket)) => {
                let text = format!(
                    "this port speaks TLS, but the client sent plaintext: connect with {}://",
                    self.protocol.scheme(true)
                );
                self.record_failure(Some(client), &text);
                let farewell = self.handler.refusal(&Exception::new(ReplyCode::NotAllowed, text));
                Transport::Plain.reject(socket, farewell).await;
            }
            Err(TransportError::Failed { reason, socket }) => {
                self.record_failure(Some(client), &reason);
                if let Some(mut socket) = socket {
                    drain(&mut socket).await;
                }
            }
        }
        None
    }

    fn reject(&self, socket: TcpStream, reason: &str) -> BoxFuture<'static, ()> {
        let farewell = self.handler.refusal(&Exception::new(ReplyCode::ConnectionForced, reason));
        Box::pin(self.transport.clone().reject(socket, farewell))
    }
}

//! The management ports: accepts connections within their limits and terminates TLS.
//!
//! *Invariant:* these connections have limits of their own, so an operator can connect when the
//! client ports are full, and HTTP clients cannot fill the client ports.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_cluster::config::HttpListener;
use bellwether_cluster::listener::accept::Acceptor;
use bellwether_cluster::listener::connection_slots::ConnectionSlots;
use bellwether_cluster::listener::drain::drain;
use bellwether_cluster::listener::transport::{Established, Transport, TransportError};
use bellwether_cluster::listener::{Duplex, fd_limit};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::{Gateway, HttpPeer, HttpService};

/// At this number of connections the oldest is evicted, so that idle ones lock nobody out. One
/// address may have half of them.
const CONNECTIONS_MAX: usize = 512;

/// Bounds the CPU time that TLS handshakes take from the shards.
const ACCEPTS_PER_SECOND_MAX: u32 = 1_000;

const TLS_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that the connections of all ports share.
struct Ports {
    gateway: Gateway,
    service: Arc<dyn HttpService>,
    slots: Mutex<ConnectionSlots<IpAddr>>,
    connections_max: usize,
    shutdown: CancellationToken,
}

/// Accepts HTTP clients until `shutdown`, then waits for all connections to close. `transport` is
/// that of the client port.
pub async fn serve(
    listeners: Vec<HttpListener>,
    transport: Transport,
    gateway: Gateway,
    service: Arc<dyn HttpService>,
    shutdown: CancellationToken,
) {
    let connections_max = fd_limit::fit_management_connections(CONNECTIONS_MAX);
    let slots = Mutex::default();
    let ports = Arc::new(Ports { gateway, service, slots, connections_max, shutdown });
    let accepting = listeners.into_iter().map(|listener| {
        let transport = if listener.tls { transport.clone() } else { Transport::Plain };
        accept(listener, transport, &ports)
    });
    futures::future::join_all(accepting).await;
}

async fn accept(listener: HttpListener, transport: Transport, ports: &Arc<Ports>) {
    let HttpListener { socket, plaintext_login, .. } = listener;
    let metrics = Arc::clone(&ports.gateway.metrics);
    let mut acceptor = Acceptor::new(socket, ACCEPTS_PER_SECOND_MAX, metrics);
    while let Some((socket, from)) = ports.shutdown.run_until_cancelled(acceptor.accept()).await {
        let address = from.ip().to_canonical();
        let transport = transport.clone();
        let evicted = match ports.admit(address) {
            Ok(evicted) => evicted,
            Err(reason) => {
                let farewell =
                    response("429 Too Many Requests", "too_many_requests", &reason.message);
                acceptor.reject(from, &reason, transport.reject(socket, farewell));
                continue;
            }
        };
        let ports = Arc::clone(ports);
        acceptor.spawn(async move {
            tokio::select! {
                () = ports.serve(socket, address, transport, plaintext_login) => {}
                _ = evicted => {}
            }
        });
    }
    acceptor.close().await;
}

impl Ports {
    /// Takes a slot. The receiver resolves when a newer connection needs it.
    fn admit(&self, address: IpAddr) -> Result<oneshot::Receiver<()>, ErrorBody> {
        let mut slots = self.slots.lock();
        let per_address_max = self.connections_max.div_ceil(2);
        if slots.count(|owner| *owner == address) >= per_address_max {
            let text = format!("this address has {per_address_max} HTTP connections; close some");
            return Err(ErrorBody::not_done(ErrorCode::TooManyConnections, text));
        }
        if slots.count(|_| true) >= self.connections_max {
            slots.evict_oldest(|_| true);
        }
        Ok(slots.occupy(address))
    }

    async fn serve(
        &self,
        socket: TcpStream,
        address: IpAddr,
        transport: Transport,
        plaintext_login: bool,
    ) {
        let establishing = self.establish(socket, address, transport);
        if let Some(Some((stream, tls))) = self.shutdown.run_until_cancelled(establishing).await {
            let local = address.is_loopback();
            let peer =
                HttpPeer { address, tls, local, may_log_in: tls || local || plaintext_login };
            self.service.serve(stream, peer, self.shutdown.clone()).await;
        }
    }

    /// Returns the stream and whether it uses TLS, or `None` after reporting a failure.
    async fn establish(
        &self,
        socket: TcpStream,
        from: IpAddr,
        transport: Transport,
    ) -> Option<(Box<dyn Duplex>, bool)> {
        let deadline = Instant::now() + TLS_TIMEOUT;
        match transport.establish(socket, deadline, &self.gateway.metrics).await {
            Ok(Established::Plain(socket)) => return Some((Box::new(socket), false)),
            Ok(Established::Tls(stream, _)) => return Some((stream, true)),
            Err(TransportError::TlsExpected(socket)) => {
                let text = "this port speaks TLS, but the client sent plaintext: use https://";
                self.log_failure(from, text);
                let farewell = response("400 Bad Request", "bad_request", text);
                Transport::Plain.reject(socket, farewell).await;
            }
            Err(TransportError::Failed { reason, socket }) => {
                self.log_failure(from, &reason);
                if let Some(mut socket) = socket {
                    drain(&mut socket).await;
                }
            }
        }
        None
    }

    fn log_failure(&self, from: IpAddr, reason: &str) {
        if let Some(times) = self.gateway.login.handshake_failure_log.record() {
            info!(reason, %from, times, "HTTPS handshake failed");
        }
    }
}

/// A complete response that closes the connection.
fn response(status: &str, error: &str, reason: &str) -> String {
    let body = serde_json::json!({ "error": error, "reason": reason }).to_string();
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\
         retry-after: 1\r\nconnection: close\r\n\r\n{body}",
        body.len()
    )
}

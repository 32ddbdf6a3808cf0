//! The start of a native connection: establishes its transport, and tells a client that uses the
//! wrong one.

use std::net::IpAddr;
use std::sync::Arc;

use bellwether_cluster::auth::Origin;
use bellwether_cluster::listener::admission::ConnectionPermit;
use bellwether_cluster::listener::drain::drain;
use bellwether_cluster::listener::transport::{Established, Transport, TransportError};
use bellwether_protocol::Frame;
use bellwether_protocol::client::BrokerFrame;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bytes::BytesMut;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::Service;
use super::handshake::{AcceptedConnection, serve_accepted};

/// Serves a socket accepted on the client port.
pub(super) async fn serve_socket(
    socket: TcpStream,
    from: IpAddr,
    permit: ConnectionPermit,
    service: Arc<Service>,
    shutdown: CancellationToken,
) {
    let deadline = Instant::now() + service.handshake_timeout;
    let transport = service.transport();
    let sockets = socket.peer_addr().ok().zip(socket.local_addr().ok());
    let established = tokio::select! {
        biased;
        established = transport.establish(socket, deadline, &service.metrics) => established,
        () = shutdown.cancelled() => return,
    };
    let arrival = |origin| AcceptedConnection {
        origin: Origin { sockets, ..origin },
        deadline,
        permit: Some(permit),
    };
    match established {
        Ok(Established::Plain(socket)) => {
            serve_accepted(socket, arrival(Origin::plain(from)), service, shutdown).await;
        }
        Ok(Established::Tls(stream, certificate)) => {
            let origin = Origin::tls(from, certificate);
            serve_accepted(stream, arrival(origin), service, shutdown).await;
        }
        Err(TransportError::TlsExpected(socket)) => {
            let error = tls_expected();
            record_failure(&service, from, &error.message);
            Transport::Plain.reject(socket, goodbye(error)).await;
        }
        Err(TransportError::Failed { reason, socket }) => {
            record_failure(&service, from, &reason);
            if let Some(mut socket) = socket {
                drain(&mut socket).await;
            }
        }
    }
}

/// An encoded `Goodbye` frame.
pub(super) fn goodbye(reason: ErrorBody) -> BytesMut {
    let mut bytes = BytesMut::new();
    BrokerFrame::Goodbye(reason).encode(&mut bytes);
    bytes
}

/// The reply of a plaintext port to a TLS client. The client cannot parse it, but can tell that it
/// is not TLS.
pub(super) fn tls_unexpected() -> ErrorBody {
    ErrorBody::not_done(
        ErrorCode::TlsUnexpected,
        "the client sent TLS, but this port does not speak TLS: connect without TLS, or give the \
         broker a certificate (--tls-cert, --tls-key)",
    )
}

fn tls_expected() -> ErrorBody {
    ErrorBody::not_done(
        ErrorCode::TlsExpected,
        "this port speaks TLS, but the client sent plaintext: connect with TLS (--tls, or --tls-ca \
         FILE with the cluster's CA)",
    )
}

fn record_failure(service: &Service, from: IpAddr, reason: &str) {
    service.metrics.handshakes_failed.increment();
    if let Some(times) = service.login.handshake_failure_log.record() {
        info!(reason, %from, times, "client handshake failed");
    }
}

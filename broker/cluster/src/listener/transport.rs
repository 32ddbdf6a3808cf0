//! TLS termination on the client ports. The TLS handshake counts towards the handshake timeout, and
//! the connection counts towards the connection limit from its first byte.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bellwether_telemetry::metrics::Metrics;
use bellwether_tls::tokio_rustls::TlsAcceptor;
use bellwether_tls::tokio_rustls::server::TlsStream;
use bellwether_tls::{CertificateIdentity, Side, TLS_FIRST_BYTE, explain};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use super::drain::drain;
use crate::config::tls::ClientTls;

/// A TLS record with the fatal alert "internal error". A rejected client is not worth a TLS
/// handshake, and cannot read the reason without one.
const TLS_REJECTION_ALERT: [u8; 7] = [0x15, 0x03, 0x03, 0x00, 0x02, 0x02, 0x50];

/// How long to wait for a rejected client's first byte, which shows whether it uses TLS. The client
/// sends first in every protocol.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a client may take to read its rejection, which is a few hundred bytes.
const REJECTION_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The transport that a client port accepts.
#[derive(Clone)]
pub enum Transport {
    Plain,
    Tls(Arc<ClientTls>),
    /// Detected from the client's first byte.
    Either(Arc<ClientTls>),
}

/// A connection that is ready for the first byte of its protocol.
pub enum Established {
    Plain(TcpStream),
    /// With the identity in the client's verified certificate, if it presented one.
    Tls(Box<TlsStream<TcpStream>>, Option<CertificateIdentity>),
}

/// Why no transport was established.
pub enum TransportError {
    /// The port requires TLS, and the client's first byte is not TLS.
    TlsExpected(TcpStream),
    /// The TLS handshake failed. If `socket` is there, an alert was sent on it.
    Failed { reason: String, socket: Option<TcpStream> },
}

impl Transport {
    pub fn new(tls: Option<Arc<ClientTls>>, allow_plaintext: bool) -> Transport {
        match (tls, allow_plaintext) {
            (None, _) => Transport::Plain,
            (Some(tls), false) => Transport::Tls(tls),
            (Some(tls), true) => Transport::Either(tls),
        }
    }

    pub fn has_tls(&self) -> bool {
        !matches!(self, Transport::Plain)
    }

    /// Performs the TLS handshake before `deadline`, if the port and the client use TLS.
    pub async fn establish(
        &self,
        socket: TcpStream,
        deadline: Instant,
        metrics: &Metrics,
    ) -> Result<Established, TransportError> {
        let (tls, optional) = match self {
            Transport::Plain => return Ok(Established::Plain(socket)),
            Transport::Tls(tls) => (tls, false),
            Transport::Either(tls) => (tls, true),
        };
        // Boxed, so that the state of a TLS handshake is not part of every connection's task.
        match timeout_at(deadline, Box::pin(accept_tls(tls, socket))).await {
            Ok(Err(TransportError::TlsExpected(socket))) if optional => {
                metrics.client_connections_plain.increment();
                debug!(from = ?socket.peer_addr().ok(), "accepted a client without TLS");
                Ok(Established::Plain(socket))
            }
            Ok(result) => result,
            Err(_elapsed) => Err(failed("the TLS handshake timed out")),
        }
    }

    /// Rejects a connection. A plaintext client is sent `farewell`, and a TLS client only an alert.
    /// Nothing is sent if the transport is unknown, because a reply in the wrong one would make the
    /// client conclude that its own is permanently unsupported.
    pub async fn reject(self, mut socket: TcpStream, farewell: impl AsRef<[u8]>) {
        let secure = match self {
            Transport::Plain => false,
            Transport::Tls(_) => true,
            Transport::Either(_) => {
                let mut first = [0];
                match timeout(FIRST_BYTE_TIMEOUT, socket.peek(&mut first)).await {
                    Ok(Ok(1)) => first[0] == TLS_FIRST_BYTE,
                    Ok(Ok(_) | Err(_)) | Err(_) => return,
                }
            }
        };
        let bytes = if secure { &TLS_REJECTION_ALERT } else { farewell.as_ref() };
        let sent = timeout(REJECTION_WRITE_TIMEOUT, socket.write_all(bytes)).await;
        if let Err(error) = sent.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            debug!(%error, "could not send the rejection to the client");
        }
        drain(&mut socket).await;
    }
}

async fn accept_tls(tls: &ClientTls, socket: TcpStream) -> Result<Established, TransportError> {
    let disconnected = || failed("the client disconnected during the TLS handshake");
    let mut first = [0];
    match socket.peek(&mut first).await {
        Ok(0) | Err(_) => return Err(disconnected()),
        Ok(_) if first[0] != TLS_FIRST_BYTE => return Err(TransportError::TlsExpected(socket)),
        Ok(_) => {}
    }
    let accepting = TlsAcceptor::from(tls.current()).accept(socket).into_fallible();
    let stream = accepting.await.map_err(|(error, socket)| match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => disconnected(),
        _ => TransportError::Failed {
            reason: explain(&error, Side::Acceptor).unwrap_or_else(|| error.to_string()),
            socket: Some(socket),
        },
    })?;
    let chain = stream.get_ref().1.peer_certificates();
    let certificate = chain.and_then(CertificateIdentity::of);
    Ok(Established::Tls(Box::new(stream), certificate))
}

fn failed(reason: &str) -> TransportError {
    TransportError::Failed { reason: reason.to_owned(), socket: None }
}

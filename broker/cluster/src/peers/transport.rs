//! The peer transport: mutual TLS or plain TCP. With TLS, each broker presents a certificate that
//! names its id and cluster, and verifies the other's before any frame is sent or read.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bellwether_protocol::CodecError;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::peer::PeerFrame;
use bellwether_tls::rustls::pki_types::ServerName;
use bellwether_tls::tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use bellwether_tls::{BrokerName, NotABroker, Side, TLS_FIRST_BYTE, explain};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::PeersConfig;
use super::dial::Target;
use super::handshake::{Framed, HELLO_TIMEOUT, HelloError};
use crate::listener::drain::drain;

/// A connection between brokers. An enum rather than `Box<dyn …>`, so that without TLS the halves
/// are the socket's own and share no lock. The only overhead is one branch per read or write.
pub(super) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// The read half of a `Stream`.
pub(super) enum ReadHalf {
    Plain(OwnedReadHalf),
    Tls(tokio::io::ReadHalf<TlsStream<TcpStream>>),
}

/// The write half of a `Stream`.
pub(super) enum WriteHalf {
    Plain(OwnedWriteHalf),
    Tls(tokio::io::WriteHalf<TlsStream<TcpStream>>),
}

impl Stream {
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self {
            Stream::Plain(stream) => {
                let (read, write) = stream.into_split();
                (ReadHalf::Plain(read), WriteHalf::Plain(write))
            }
            Stream::Tls(stream) => {
                let (read, write) = tokio::io::split(*stream);
                (ReadHalf::Tls(read), WriteHalf::Tls(write))
            }
        }
    }
}

/// Why TLS was not established. Never evidence that a broker is dead.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerTlsError {
    #[error("{0}")]
    Handshake(String),
    #[error("the TLS handshake took longer than {} s", HELLO_TIMEOUT.as_secs())]
    TimedOut,
    /// Typical of a dying process, so the peer is redialed soon.
    #[error("the connection closed during the TLS handshake")]
    Ended,
    /// The first byte received is not TLS.
    #[error("this port speaks TLS, but the peer sent plaintext")]
    Plain,
    #[error("the peer's certificate is not a broker certificate: {0}")]
    NotABroker(NotABroker),
    #[error("the peer's certificate is for {found}; expected {wanted}")]
    OtherBroker { found: BrokerName, wanted: String },
}

type Secured = (Stream, Option<BrokerName>);

/// Sets up TLS on a dialed connection and verifies that the peer is `target`. Never falls back to
/// plaintext for a broker that advertises TLS.
pub(super) async fn secure_outbound(
    config: &PeersConfig,
    target: &Target,
    stream: TcpStream,
) -> Result<Secured, PeerTlsError> {
    let tls = config.tls.as_ref().filter(|_| target.tls || !config.allow_plaintext);
    let Some(tls) = tls else { return Ok((Stream::Plain(stream), None)) };
    // The host name is not verified. The broker identity in the certificate is checked below.
    let name = ServerName::try_from("broker.invalid").expect("a valid host name");
    let connecting = TlsConnector::from(tls.current().client).connect(name, stream);
    let stream =
        with_timeout(connecting).await?.map_err(|error| handshake_error(&error, Side::Dialer))?;
    let named = broker_name(stream.get_ref().1.peer_certificates())?;
    let wanted = BrokerName { cluster: config.cluster.0, broker: target.incarnation.broker.0 };
    if named != wanted {
        return Err(PeerTlsError::OtherBroker { found: named, wanted: wanted.to_string() });
    }
    Ok((Stream::Tls(Box::new(TlsStream::from(stream))), Some(named)))
}

/// Sets up TLS on an accepted connection. A rejected peer is sent the reason, and none of its
/// frames are read.
pub(super) async fn secure_inbound(
    config: &PeersConfig,
    stream: TcpStream,
) -> Result<Secured, PeerTlsError> {
    let Some(tls) = &config.tls else { return Ok((Stream::Plain(stream), None)) };
    let mut first = [0];
    match with_timeout(stream.peek(&mut first)).await? {
        Ok(0) | Err(_) => return Err(PeerTlsError::Ended),
        // A plaintext connection starts with a hello, whose length prefix starts with a zero byte.
        Ok(_) if first[0] != TLS_FIRST_BYTE && config.allow_plaintext => {
            return Ok((Stream::Plain(stream), None));
        }
        Ok(_) if first[0] != TLS_FIRST_BYTE => {
            refuse(
                stream,
                ErrorCode::TlsExpected,
                "this broker requires TLS from other brokers: pass --peer-tls-cert, --peer-tls-key \
                 and --peer-tls-ca, and use --peer-tls accept while migrating a running cluster",
            )
            .await;
            return Err(PeerTlsError::Plain);
        }
        Ok(_) => {}
    }
    let accepting = TlsAcceptor::from(tls.current().server).accept(stream).into_fallible();
    let stream = match with_timeout(accepting).await? {
        Ok(stream) => stream,
        Err((error, mut socket)) => {
            drain(&mut socket).await;
            return Err(handshake_error(&error, Side::Acceptor));
        }
    };
    let cluster = config.cluster;
    match broker_name(stream.get_ref().1.peer_certificates()) {
        Ok(named) if named.cluster == cluster.0 => {
            Ok((Stream::Tls(Box::new(TlsStream::from(stream))), Some(named)))
        }
        Ok(found) => {
            let text = format!("the certificate is for {found}, but this is cluster {cluster}");
            refuse(stream, ErrorCode::WrongCertificate, text).await;
            Err(PeerTlsError::OtherBroker {
                found,
                wanted: format!("a broker of cluster {cluster}"),
            })
        }
        Err(error) => {
            let text =
                format!("this is a port for brokers, and the certificate was rejected: {error}");
            refuse(stream, ErrorCode::WrongCertificate, text).await;
            Err(error)
        }
    }
}

fn broker_name(
    chain: Option<&[bellwether_tls::rustls::pki_types::CertificateDer<'_>]>,
) -> Result<BrokerName, PeerTlsError> {
    BrokerName::of(chain.unwrap_or_default()).map_err(PeerTlsError::NotABroker)
}

async fn with_timeout<T>(doing: impl Future<Output = T>) -> Result<T, PeerTlsError> {
    tokio::time::timeout(HELLO_TIMEOUT, doing).await.map_err(|_| PeerTlsError::TimedOut)
}

fn handshake_error(error: &io::Error, side: Side) -> PeerTlsError {
    explain(error, side)
        .map_or(PeerTlsError::Ended, |text| PeerTlsError::Handshake(with_peer_flags(&text)))
}

/// Rewrites the client port's flag names in an explanation to their peer equivalents.
fn with_peer_flags(text: &str) -> String {
    text.replace("--tls-", "--peer-tls-")
}

/// Explains why the accepting broker rejected this broker's certificate. With TLS 1.3 the alert
/// arrives only after the handshake.
pub(super) fn certificate_rejection(error: &HelloError) -> Option<PeerTlsError> {
    match error {
        HelloError::Codec(CodecError::Io(error)) => {
            explain(error, Side::Dialer).map(|text| PeerTlsError::Handshake(with_peer_flags(&text)))
        }
        _ => None,
    }
}

async fn refuse<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    code: ErrorCode,
    text: impl Into<String>,
) {
    let goodbye = PeerFrame::Goodbye(ErrorBody::not_done(code, text));
    let mut framed = Framed::new(stream);
    match with_timeout(framed.write(&goodbye)).await {
        Ok(Ok(())) => drain(&mut framed.stream).await,
        Ok(Err(error)) => {
            tracing::debug!(%error, "could not send the rejection to the peer")
        }
        Err(error) => tracing::debug!(%error, "timed out sending the rejection to the peer"),
    }
}

/// Implements `AsyncRead` or `AsyncWrite` by delegating to the inner stream.
macro_rules! hand_on {
    ($name:ident: read) => {
        impl AsyncRead for $name {
            fn poll_read(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buf: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $name::Plain(inner) => Pin::new(inner).poll_read(cx, buf),
                    $name::Tls(inner) => Pin::new(inner).poll_read(cx, buf),
                }
            }
        }
    };
    ($name:ident: write) => {
        impl AsyncWrite for $name {
            fn poll_write(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buf: &[u8],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $name::Plain(inner) => Pin::new(inner).poll_write(cx, buf),
                    $name::Tls(inner) => Pin::new(inner).poll_write(cx, buf),
                }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                slices: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $name::Plain(inner) => Pin::new(inner).poll_write_vectored(cx, slices),
                    $name::Tls(inner) => Pin::new(inner).poll_write_vectored(cx, slices),
                }
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $name::Plain(inner) => Pin::new(inner).poll_flush(cx),
                    $name::Tls(inner) => Pin::new(inner).poll_flush(cx),
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $name::Plain(inner) => Pin::new(inner).poll_shutdown(cx),
                    $name::Tls(inner) => Pin::new(inner).poll_shutdown(cx),
                }
            }
        }
    };
}

hand_on!(Stream: read);
hand_on!(Stream: write);
hand_on!(ReadHalf: read);
hand_on!(WriteHalf: write);

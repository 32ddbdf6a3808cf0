//! A TLS tunnel for one ZooKeeper connection.
//!
//! The client library verifies a certificate against the host that it dials, looks that host up
//! within its own connect timeout, and discards handshake errors. This module therefore opens the
//! TLS connection to a resolved address itself, and the library reaches it through a loopback port.
//!
//! *Invariant:* no other process can use the connection, which carries the broker's identity. The
//! loopback hop is mutual TLS with a key that is made for it and never leaves memory.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bellwether_tls::rustls::pki_types::ServerName;
use bellwether_tls::rustls::{CertificateError, ClientConfig, Error};
use bellwether_tls::tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use zookeeper_client as zk;

use super::dialer::NO_CERTIFICATE_HINT;
use crate::session::DialError;

/// The validity of the loopback certificate, which is used once, immediately.
const VALIDITY: Duration = Duration::from_hours(24);

const NOT_TLS: &str = "it does not answer in TLS; check that this is its secureClientPort";

/// Attaches to the server `host` at `address`. The tunnel runs on the current runtime until either
/// side closes. The inner error is the library's.
pub(super) async fn connect(
    connector: zk::Connector,
    config: Arc<ClientConfig>,
    host: &str,
    address: SocketAddr,
) -> io::Result<Result<zk::Client, zk::Error>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let mut server = TlsConnector::from(config).connect(name, socket).await?;

    let (acceptor, options) = loopback_tls()?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let entrance = listener.local_addr()?.to_string();
    let (report, mut failure) = oneshot::channel();
    tokio::spawn(async move {
        let mut library = None;
        let copying = async {
            let (socket, _) = listener.accept().await?;
            // One connection only: the session layer reconnects, not the library.
            drop(listener);
            socket.set_nodelay(true)?;
            let library = library.insert(acceptor.accept(socket).await?);
            tokio::io::copy_bidirectional(library, &mut server).await
        };
        // Report before `library` closes, so that the cause is there when the library fails.
        if let Err(Err(error)) = copying.await.map_err(|error| report.send(error)) {
            tracing::debug!(%error, "the TLS connection to ZooKeeper ended");
        }
    });
    match (connector.with_tls(options).secure_connect(&entrance).await, failure.try_recv()) {
        // With TLS 1.3, the rejection of a client certificate arrives after the handshake.
        (Err(zk::Error::NoHosts), Ok(cause)) if tls_error(&cause).is_some() => Err(cause),
        (connected, _) => Ok(connected),
    }
}

/// Describes a failure of [`connect`]. `Invalid` means that the server's certificate is wrong.
pub(super) fn dial_error(server: &str, error: &io::Error, has_identity: bool) -> DialError {
    let why = match tls_error(error) {
        Some(Error::InvalidCertificate(error)) => {
            return DialError::Invalid(format!(
                "the certificate of ZooKeeper server {server} {}",
                fault(error)
            ));
        }
        Some(Error::AlertReceived(alert)) if has_identity => format!(
            "it refuses the TLS connection ({alert:?}); check that its ssl.trustStore holds the CA \
             of --zookeeper-tls-cert"
        ),
        Some(Error::AlertReceived(alert)) => {
            format!("it refuses the TLS connection ({alert:?}); {NO_CERTIFICATE_HINT}")
        }
        Some(Error::InvalidMessage(_)) => NOT_TLS.to_owned(),
        None if matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
        ) =>
        {
            format!("{NOT_TLS} ({error})")
        }
        _ => error.to_string(),
    };
    DialError::Unreachable(format!("{server}: {why}"))
}

fn fault(error: &CertificateError) -> String {
    match error {
        // A bad signature means a CA with the same name but a different key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a CA in --zookeeper-tls-ca: pass the CA that issued it".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!(
                "does not match the host name in --zookeeper ({error}): use a name that it lists"
            )
        }
        other => format!("is not acceptable: {other}"),
    }
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Both ends of the loopback hop.
fn loopback_tls() -> io::Result<(TlsAcceptor, zk::TlsOptions)> {
    let tls = bellwether_tls::Loopback::new(VALIDITY).map_err(io::Error::other)?;
    let options = zk::TlsOptions::new()
        .with_pem_ca(&tls.ca)
        .and_then(|options| options.with_pem_identity(&tls.client.certificate, &tls.client.key));
    Ok((TlsAcceptor::from(tls.server), options.map_err(io::Error::other)?))
}

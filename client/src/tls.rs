//! Client TLS: options, certificate loading and the TLS handshake.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bellwether_tls::rustls::pki_types::ServerName;
use bellwether_tls::rustls::{ClientConfig, RootCertStore};
use bellwether_tls::tokio_rustls::TlsConnector;
use bellwether_tls::tokio_rustls::client::TlsStream;
use bellwether_tls::{
    Files, Side, TlsError, client_config, explain, revocations, roots, system_roots,
};
use parking_lot::Mutex;
use tokio::net::TcpStream;

/// TLS settings for broker connections. By default the client trusts the system's CAs, presents no
/// certificate, and verifies each broker against the host name used to reach it.
///
/// Files are in PEM format and are reloaded for each connection, so a renewed certificate needs no
/// restart.
///
/// ```no_run
/// # async fn example() -> Result<(), bellwether_client::ConnectError> {
/// use bellwether_client::{Client, TlsOptions};
/// let tls = TlsOptions::new().ca_file("ca.crt").certificate("billing.crt", "billing.key");
/// let client = Client::builder().tls(tls).connect(["broker-1:7400"]).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    ca: Option<PathBuf>,
    crl: Option<PathBuf>,
    certificate: Option<(PathBuf, PathBuf)>,
    server_name: Option<String>,
}

impl TlsOptions {
    /// Returns the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts the CAs in this file instead of the system's.
    #[must_use]
    pub fn ca_file(mut self, path: impl AsRef<Path>) -> Self {
        self.ca = Some(path.as_ref().to_owned());
        self
    }

    /// Rejects broker certificates listed in this file's certificate revocation lists (CRLs), which
    /// must be signed by the issuing CAs.
    #[must_use]
    pub fn crl_file(mut self, path: impl AsRef<Path>) -> Self {
        self.crl = Some(path.as_ref().to_owned());
        self
    }

    /// Sets the client certificate and key, presented to brokers that request one (mutual TLS).
    #[must_use]
    pub fn certificate(mut self, certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        self.certificate = Some((certificate.as_ref().to_owned(), key.as_ref().to_owned()));
        self
    }

    /// Verifies every broker's certificate against `name` instead of its address. Use it when the
    /// certificates do not include the addresses.
    #[must_use]
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Whether a client certificate is configured.
    pub(crate) fn has_certificate(&self) -> bool {
        self.certificate.is_some()
    }

    /// Loads and validates the files before the first connection.
    pub(crate) fn open(self) -> Result<TlsContext, TlsError> {
        let name = self.server_name.as_deref().map(server_name).transpose()?;
        let system = match self.ca {
            Some(_) => None,
            None => Some(system_roots()?),
        };
        let config = self.read(system.as_ref())?;
        Ok(TlsContext { options: self, name, system, config: Mutex::new(config) })
    }

    fn read(&self, system: Option<&RootCertStore>) -> Result<Arc<ClientConfig>, TlsError> {
        let roots = match (&self.ca, system) {
            (Some(path), _) => roots(path)?,
            (None, Some(system)) => system.clone(),
            (None, None) => system_roots()?,
        };
        let identity = match self.certificate.clone() {
            Some((certificate, key)) => {
                Some(Files { certificate, key, ca: None, crl: None }.read()?)
            }
            None => None,
        };
        let revoked = self.crl.as_deref().map(revocations).transpose()?.unwrap_or_default();
        client_config(roots, &revoked, identity.as_ref())
    }
}

/// Validated [`TlsOptions`].
#[derive(Debug)]
pub(crate) struct TlsContext {
    options: TlsOptions,
    name: Option<ServerName<'static>>,
    /// The system's root certificates, loaded once because they span many files.
    system: Option<RootCertStore>,
    /// Built from the last valid set of files.
    config: Mutex<Arc<ClientConfig>>,
}

/// Why a TLS connection failed.
pub(crate) enum TlsFailure {
    Socket(std::io::Error),
    Tls(String),
}

impl TlsContext {
    /// Performs the TLS handshake on `stream`, which is connected to `address`.
    pub(crate) async fn connect(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, TlsFailure> {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => {
                server_name(host_of(address)).map_err(|error| TlsFailure::Tls(error.to_string()))?
            }
        };
        TlsConnector::from(self.current()).connect(name, stream).await.map_err(classify_io_error)
    }

    fn current(&self) -> Arc<ClientConfig> {
        let read = self.options.read(self.system.as_ref());
        let mut config = self.config.lock();
        match read {
            Ok(now) => *config = now,
            Err(error) => {
                tracing::warn!(%error, "could not reload the certificate files; keeping the previous ones");
            }
        }
        Arc::clone(&config)
    }
}

/// Classifies an I/O error as a TLS failure or a socket failure.
pub(crate) fn classify_io_error(error: std::io::Error) -> TlsFailure {
    match explain(&error, Side::Dialer) {
        Some(text) => TlsFailure::Tls(text),
        None => TlsFailure::Socket(error),
    }
}

fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

fn server_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(name.to_owned()).map_err(|_| TlsError::ServerName(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_name_is_the_host_without_the_port() {
        assert_eq!(host_of("broker-1.example:7400"), "broker-1.example");
        assert_eq!(host_of("[::1]:7400"), "::1");
        assert!(matches!(server_name(host_of("[::1]:1")), Ok(ServerName::IpAddress(_))));
        assert!(matches!(server_name("no name"), Err(TlsError::ServerName(_))));
    }

    #[test]
    fn an_unreadable_file_is_named_before_any_connection_attempt() {
        let error = TlsOptions::new().ca_file("/nowhere/ca.crt").open().unwrap_err();
        assert!(error.to_string().contains("/nowhere/ca.crt"), "{error}");
    }
}

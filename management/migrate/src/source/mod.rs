//! The source: where it is, how to log in, and what can go wrong with it.

mod connection;
mod handshake;
mod transport;
mod url;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bellwether_amqp::{Exception, Method, ReplyCode};
use bellwether_net::Resolver;
use bellwether_tls::rustls::pki_types::ServerName;
use bellwether_tls::tokio_rustls::TlsConnector;
use bellwether_tls::{Files, Revocations, Side, TlsError};
use bellwether_tls::{client_config, explain, roots, system_roots};

pub(crate) use connection::{Connection, Delivery, Event, SourceCounts};
use transport::Transport;
pub use url::SourceUrl;

/// The limit for a TCP connect, and again for the TLS and AMQP handshakes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// An AMQP 0-9-1 broker to move messages from.
pub struct Source {
    url: SourceUrl,
    tls: Option<(TlsConnector, ServerName<'static>)>,
    /// Log in with the client certificate instead of a password.
    external: bool,
    resolver: Resolver,
}

/// TLS options for an `amqps://` source. Files are in PEM format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceTls {
    /// The CAs to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// A client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name to expect in the source's certificate instead of the URL's host.
    pub server_name: Option<String>,
}

/// Why a source's settings are invalid.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSource {
    #[error("the source URL is invalid: {0}")]
    Url(&'static str),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A failure on a connection to the source.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("the connection to the source failed: {0}")]
    Lost(String),
    #[error("TLS with the source failed: {0}")]
    Tls(String),
    #[error("the source closed the connection: {text}")]
    ConnectionClosed { code: u16, text: String },
    #[error("the source refused: {text}")]
    ChannelClosed { code: u16, text: String },
    #[error("the source does not follow AMQP 0-9-1: {0}")]
    Protocol(String),
}

impl Source {
    /// Loads the TLS files. A URL without a login stands for the client certificate if there is
    /// one, and otherwise for `guest`.
    ///
    /// # Errors
    /// If a file is invalid, or if the URL is not `amqps://` although there are TLS options.
    pub fn new(url: SourceUrl, tls: &SourceTls) -> Result<Source, InvalidSource> {
        if !url.tls && *tls != SourceTls::default() {
            return Err(InvalidSource::Url("with TLS options it must start with amqps://"));
        }
        let external = tls.identity.is_some() && url.user.is_none() && url.password.is_none();
        let tls = url.tls.then(|| tls.load(&url.host)).transpose()?;
        Ok(Source { url, tls, external, resolver: Resolver::default() })
    }

    pub(crate) fn virtual_host(&self) -> &str {
        &self.url.virtual_host
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        Duration::from_secs(self.url.heartbeat_seconds.into())
    }

    pub(crate) async fn connect(&self) -> Result<Connection, SourceError> {
        let address = self.url.to_string();
        let socket = self.resolver.connect(&address, CONNECT_TIMEOUT).await;
        let socket = socket.map_err(|error| SourceError::Lost(format!("{address}: {error}")))?;
        let opening = async {
            let transport = match &self.tls {
                Some((tls, name)) => Transport::new(tls.connect(name.clone(), socket).await?),
                None => Transport::new(socket),
            };
            handshake::open(transport, self).await
        };
        let timed_out = |_| SourceError::Lost(format!("{address} did not finish the handshake"));
        tokio::time::timeout(CONNECT_TIMEOUT, opening).await.map_err(timed_out)?
    }
}

impl SourceTls {
    fn load(&self, host: &str) -> Result<(TlsConnector, ServerName<'static>), TlsError> {
        let name = self.server_name.as_deref().unwrap_or(host.trim_matches(['[', ']'])).to_owned();
        let name = ServerName::try_from(name.clone()).map_err(|_| TlsError::ServerName(name))?;
        let roots = self.ca.as_deref().map_or_else(system_roots, roots)?;
        let read = |(certificate, key)| Files { certificate, key, ca: None, crl: None }.read();
        let identity = self.identity.clone().map(read).transpose()?;
        let config = client_config(roots, &Revocations::default(), identity.as_ref())?;
        Ok((TlsConnector::from(config), name))
    }
}

impl SourceError {
    /// Whether the channel was closed with `code`.
    pub(crate) fn is_refusal(&self, wanted: ReplyCode) -> bool {
        matches!(self, SourceError::ChannelClosed { code, .. } if *code == wanted.number())
    }

    /// RabbitMQ answers 404 also for a queue whose node is down, with another text.
    pub(crate) fn is_missing_queue(&self) -> bool {
        self.is_refusal(ReplyCode::NotFound) && self.to_string().contains("no queue")
    }

    /// Whether a new connection may succeed without an operator's help.
    pub(crate) fn is_transient(&self) -> bool {
        use ReplyCode::{AccessRefused, NotImplemented, ResourceLocked};
        match self {
            SourceError::Lost(_) => true,
            SourceError::Tls(_) | SourceError::Protocol(_) => false,
            SourceError::ConnectionClosed { code, .. }
            | SourceError::ChannelClosed { code, .. } => {
                let permanent = [AccessRefused, NotImplemented, ResourceLocked];
                !self.is_missing_queue() && permanent.iter().all(|one| one.number() != *code)
            }
        }
    }

    pub(crate) fn unexpected(method: &Method) -> SourceError {
        SourceError::Protocol(format!("unexpected {}", method.name()))
    }
}

impl From<io::Error> for SourceError {
    fn from(error: io::Error) -> SourceError {
        match explain(&error, Side::Dialer) {
            // The explanations name the flags of a connection to Bellwether.
            Some(why) => SourceError::Tls(
                why.replace("--tls-", "--from-tls-").replace("Omit the TLS options", "Use amqp://"),
            ),
            None => SourceError::Lost(error.to_string()),
        }
    }
}

impl From<Exception> for SourceError {
    fn from(exception: Exception) -> SourceError {
        SourceError::Protocol(exception.text)
    }
}

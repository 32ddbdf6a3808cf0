//! The AMQP 0-9-1 client of links and of `migrate`: where a server is, how to log in, and what can
//! go wrong with it.

mod connection;
mod delivery;
mod emptiness;
mod handshake;
mod transport;
mod url;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bellwether_amqp::{Exception, Method, ReplyCode};
use bellwether_net::Resolver;
use bellwether_tls::rustls::ProtocolVersion;
use bellwether_tls::rustls::pki_types::ServerName;
use bellwether_tls::tokio_rustls::TlsConnector;
use bellwether_tls::{Files, Revocations, Side, TlsError};
use bellwether_tls::{client_config, explain, roots, system_roots};

pub use connection::{Connection, Event, QueueCounts};
pub use delivery::Delivery;
pub(crate) use delivery::as_text;
pub use emptiness::Emptiness;
pub(crate) use handshake::Login;
pub use handshake::Server;
pub use transport::Socket;
pub use url::Url;

/// The limit for a TCP connect, and again for each of the TLS and AMQP handshakes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const GUEST: &str = "guest";

/// An AMQP 0-9-1 broker.
pub struct Endpoint {
    url: Url,
    tls: Option<(TlsConnector, ServerName<'static>)>,
    /// Log in with the client certificate instead of a password.
    external: bool,
    resolver: Resolver,
    /// Refuse a server that offers only TLS 1.2.
    pub(crate) needs_tls_1_3: bool,
}

/// TLS options for an `amqps://` server. Files are in PEM format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// The CAs to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// A client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name to expect in the server's certificate instead of the URL's host.
    pub server_name: Option<String>,
}

/// Why a server's settings are invalid.
#[derive(Debug, thiserror::Error)]
pub enum InvalidEndpoint {
    #[error("the source URL is invalid: {0}")]
    Url(&'static str),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A failure on a connection. It is displayed in the terms of `migrate`; links use `at`.
#[derive(Debug, thiserror::Error)]
pub enum AmqpError {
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

impl Endpoint {
    /// Loads the TLS files. A URL without a login stands for the client certificate if there is
    /// one, and otherwise for `guest`.
    ///
    /// # Errors
    /// If a file is invalid, or if the URL is not `amqps://` although there are TLS options.
    pub fn new(url: Url, tls: &TlsOptions) -> Result<Endpoint, InvalidEndpoint> {
        if !url.tls && *tls != TlsOptions::default() {
            return Err(InvalidEndpoint::Url("with TLS options it must start with amqps://"));
        }
        let external = tls.identity.is_some() && url.user.is_none() && url.password.is_none();
        let tls = url.tls.then(|| tls.load(&url.host)).transpose()?;
        Ok(Endpoint { url, tls, external, resolver: Resolver::default(), needs_tls_1_3: false })
    }

    pub fn virtual_host(&self) -> &str {
        &self.url.virtual_host
    }

    pub fn heartbeat(&self) -> Duration {
        Duration::from_secs(self.url.heartbeat_seconds.into())
    }

    pub fn url(&self) -> &Url {
        &self.url
    }

    /// The user and the password, or `None` if the client certificate is the login.
    pub fn plain_login(&self) -> Option<(&str, &str)> {
        let plain = [&self.url.user, &self.url.password].map(|it| it.as_deref().unwrap_or(GUEST));
        (!self.external).then_some(plain.into())
    }

    /// Connects under a name that the server shows in its lists.
    pub async fn connect_as(&self, name: &str) -> Result<Connection, AmqpError> {
        let socket = self.socket_to(&self.url.host, self.url.port).await?;
        let login = Login {
            name,
            address: &self.url.to_string(),
            plain: self.plain_login(),
            virtual_host: self.virtual_host(),
            heartbeat_seconds: self.url.heartbeat_seconds,
        };
        login.open(socket).await
    }

    /// Opens a socket, with this endpoint's TLS options, to any port and node of the same broker.
    pub async fn socket_to(&self, host: &str, port: u16) -> Result<Box<dyn Socket>, AmqpError> {
        let address = format!("{host}:{port}");
        let socket = self.resolver.connect(&address, CONNECT_TIMEOUT).await;
        let socket = socket.map_err(|error| AmqpError::Lost(format!("{address}: {error}")))?;
        let Some((tls, own_name)) = &self.tls else { return Ok(Box::new(socket)) };
        let name = match host == self.url.host {
            true => own_name.clone(),
            false => server_name(host).map_err(|error| AmqpError::Tls(error.to_string()))?,
        };
        let secured = tokio::time::timeout(CONNECT_TIMEOUT, tls.connect(name, socket)).await;
        let secured = secured.map_err(|_| handshake::timed_out(&address))??;
        let version = secured.get_ref().1.protocol_version();
        if self.needs_tls_1_3 && version != Some(ProtocolVersion::TLSv1_3) {
            return Err(AmqpError::Tls("it lacks TLS 1.3, which the URI asks for".to_owned()));
        }
        Ok(Box::new(secured))
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    let name = host.trim_matches(['[', ']']).to_owned();
    ServerName::try_from(name.clone()).map_err(|_| TlsError::ServerName(name))
}

impl TlsOptions {
    fn load(&self, host: &str) -> Result<(TlsConnector, ServerName<'static>), TlsError> {
        let name = server_name(self.server_name.as_deref().unwrap_or(host))?;
        let roots = self.ca.as_deref().map_or_else(system_roots, roots)?;
        let read = |(certificate, key)| Files { certificate, key, ca: None, crl: None }.read();
        let identity = self.identity.clone().map(read).transpose()?;
        let config = client_config(roots, &Revocations::default(), identity.as_ref())?;
        Ok((TlsConnector::from(config), name))
    }
}

impl AmqpError {
    /// The failure in the terms of a link, whose `end` is the source or the target.
    pub(crate) fn at(&self, end: &str) -> String {
        const PARAMETERS: [(&str, &str); 4] = [
            ("--from-tls-ca", "cacertfile"),
            ("--from-tls-cert", "certfile"),
            ("--from-tls-key", "keyfile"),
            ("--from-tls-server-name", "server_name_indication"),
        ];
        let text = self.to_string().replacen("source", end, 1);
        PARAMETERS.iter().fold(text, |text, (flag, parameter)| text.replace(flag, parameter))
    }

    /// Whether the channel was closed with `code`.
    pub fn is_refusal(&self, wanted: ReplyCode) -> bool {
        matches!(self, AmqpError::ChannelClosed { code, .. } if *code == wanted.number())
    }

    /// RabbitMQ answers 404 also for a queue whose node is down, with another text.
    pub fn is_missing_queue(&self) -> bool {
        self.is_refusal(ReplyCode::NotFound) && self.to_string().contains("no queue")
    }

    /// Whether a new connection may succeed without an operator's help.
    pub fn is_transient(&self) -> bool {
        use ReplyCode::{AccessRefused, NotImplemented, ResourceLocked};
        match self {
            AmqpError::Lost(_) => true,
            AmqpError::Tls(_) | AmqpError::Protocol(_) => false,
            AmqpError::ConnectionClosed { code, .. } | AmqpError::ChannelClosed { code, .. } => {
                let permanent = [AccessRefused, NotImplemented, ResourceLocked];
                !self.is_missing_queue() && permanent.iter().all(|one| one.number() != *code)
            }
        }
    }

    pub fn unexpected(method: &Method) -> AmqpError {
        AmqpError::Protocol(format!("unexpected {}", method.name()))
    }
}

impl From<io::Error> for AmqpError {
    fn from(error: io::Error) -> AmqpError {
        match explain(&error, Side::Dialer) {
            // The explanations name the flags of a connection to Bellwether.
            Some(why) => AmqpError::Tls(
                why.replace("--tls-", "--from-tls-").replace("Omit the TLS options", "Use amqp://"),
            ),
            None => AmqpError::Lost(error.to_string()),
        }
    }
}

impl From<Exception> for AmqpError {
    fn from(exception: Exception) -> AmqpError {
        AmqpError::Protocol(exception.text)
    }
}

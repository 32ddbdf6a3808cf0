//! Connections to a provider's servers. TLS always verifies the chain and the configured host name.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use bellwether_net::Resolver;
use bellwether_tls::Revocations;
use bellwether_tls::rustls::RootCertStore;
use bellwether_tls::rustls::pki_types::ServerName;
use bellwether_tls::tokio_rustls::TlsConnector;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use url::Url;

use crate::settings;

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

pub(crate) struct Network {
    resolver: Resolver,
    tls: TlsConnector,
    pub timeout: Duration,
}

impl Network {
    /// Trusts only `ca` if it is set, and otherwise the system's CAs.
    pub fn open(
        ca: Option<&Path>,
        directory: &Path,
        uses_tls: bool,
        timeout: Duration,
    ) -> Result<Network, String> {
        let roots = match ca {
            Some(ca) => bellwether_tls::roots(&settings::path(ca, directory)),
            None if uses_tls => bellwether_tls::system_roots(),
            None => Ok(RootCertStore::empty()),
        };
        let config = roots
            .and_then(|roots| bellwether_tls::client_config(roots, &Revocations::default(), None))
            .map_err(|error| format!("tls-ca: {error}"))?;
        Ok(Network { resolver: Resolver::default(), tls: config.into(), timeout })
    }

    pub async fn connect(&self, url: &Url, default_port: u16) -> io::Result<TcpStream> {
        let host = url.host_str().unwrap_or_default();
        let port = url.port().unwrap_or(default_port);
        self.resolver.connect(&format!("{host}:{port}"), self.timeout).await
    }

    pub async fn secure(&self, url: &Url, socket: TcpStream) -> io::Result<Box<dyn Socket>> {
        let name = ServerName::try_from(host(url).to_owned()).map_err(io::Error::other)?;
        match self.tls.connect(name, socket).await {
            Ok(socket) => Ok(Box::new(socket)),
            Err(error) => Err(io::Error::other(format!(
                "TLS failed ({error}); check tls-ca and the names in the server's certificate"
            ))),
        }
    }
}

/// Parses a URL that has a host and no credentials. The error does not quote it.
pub(crate) fn parse_url(key: &str, text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("{key} is not a URL: {error}"))?;
    let has_login = !url.username().is_empty() || url.password().is_some();
    if host(&url).is_empty() || has_login || text.contains(char::is_whitespace) {
        return Err(format!("{key} must be a URL with a host, and without spaces or a login"));
    }
    Ok(url)
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    host(url) == "localhost" || host(url).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

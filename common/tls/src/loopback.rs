//! Throwaway mutual TLS for a loopback port that only this process may use.

use std::sync::Arc;
use std::time::Duration;

use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};

use crate::make::{Authority, Pair};
use crate::{TlsError, pem, provider};

/// A server on 127.0.0.1 and the only client that it accepts.
pub struct Loopback {
    pub server: Arc<ServerConfig>,
    /// The certificate of the CA that signed both sides, PEM-encoded. Its key is discarded.
    pub ca: String,
    pub client: Pair,
}

impl Loopback {
    /// Creates a CA and both certificates.
    ///
    /// # Errors
    /// [`TlsError::Setup`] if no keys can be generated.
    pub fn new(validity: Duration) -> Result<Loopback, TlsError> {
        Loopback::generate(validity).map_err(|error| TlsError::Setup(error.to_string()))
    }

    fn generate(validity: Duration) -> Result<Loopback, Box<dyn std::error::Error>> {
        let authority = Authority::new("loopback", validity)?;
        let ca = authority.pair().certificate.clone();
        let mut roots = RootCertStore::empty();
        roots.add(pem::first(ca.as_bytes())?)?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider()?);
        let Pair { certificate, key } = authority.server(&["127.0.0.1".to_owned()], validity)?;
        let server = ServerConfig::builder_with_provider(provider()?)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(clients.build()?)
            .with_single_cert(pem::all(certificate.as_bytes())?, pem::first(key.as_bytes())?)?;
        Ok(Loopback { server: server.into(), ca, client: authority.client("client", validity)? })
    }
}

#[cfg(test)]
mod tests {
    use rustls::ClientConfig;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    async fn accepts(tls: &Loopback, identity: Option<&Pair>) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add(pem::first(tls.ca.as_bytes()).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(provider().unwrap());
        let config =
            config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = match identity {
            Some(Pair { certificate, key }) => {
                let chain = pem::all(certificate.as_bytes()).unwrap();
                config.with_client_auth_cert(chain, pem::first(key.as_bytes()).unwrap()).unwrap()
            }
            None => config.with_no_client_auth(),
        };
        let (near, far) = tokio::io::duplex(64 * 1024);
        let client =
            TlsConnector::from(Arc::new(config)).connect("127.0.0.1".try_into().unwrap(), near);
        tokio::join!(client, TlsAcceptor::from(tls.server.clone()).accept(far)).1.is_ok()
    }

    #[tokio::test]
    async fn only_its_own_client_is_accepted() {
        let [tls, other] = [(); 2].map(|()| Loopback::new(Duration::from_hours(1)).unwrap());
        assert!(accepts(&tls, Some(&tls.client)).await);
        assert!(!accepts(&tls, Some(&other.client)).await);
        assert!(!accepts(&tls, None).await);
    }
}

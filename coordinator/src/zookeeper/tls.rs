//! TLS for ZooKeeper connections. The files are reread for each connection, so rotating
//! certificates needs no restart.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bellwether_tls::rustls::ClientConfig;
use bellwether_tls::{Files, Revocations, TlsError};
use parking_lot::Mutex;

/// The files with the servers' CA certificates and the optional client certificate.
#[derive(Clone)]
pub struct ZooKeeperTls {
    ca: PathBuf,
    identity: Option<(PathBuf, PathBuf)>,
    /// Built from the last valid files.
    config: Arc<Mutex<Arc<ClientConfig>>>,
}

impl fmt::Debug for ZooKeeperTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZooKeeperTls").field("ca", &self.ca).finish_non_exhaustive()
    }
}

impl PartialEq for ZooKeeperTls {
    fn eq(&self, other: &Self) -> bool {
        (&self.ca, &self.identity) == (&other.ca, &other.identity)
    }
}

impl Eq for ZooKeeperTls {}

impl ZooKeeperTls {
    /// Loads the files. `identity` is a client certificate and its key.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub fn open(ca: PathBuf, identity: Option<(PathBuf, PathBuf)>) -> Result<Self, TlsError> {
        // The library uses the process-wide crypto provider.
        bellwether_tls::install_provider();
        let config = Arc::new(Mutex::new(read(&ca, identity.as_ref())?));
        Ok(Self { ca, identity, config })
    }

    /// Whether a client certificate is configured.
    pub(super) fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// The configuration from the current files, or from the last valid ones.
    pub(super) fn config(&self) -> Arc<ClientConfig> {
        let mut config = self.config.lock();
        match read(&self.ca, self.identity.as_ref()) {
            Ok(now) => *config = now,
            Err(error) => {
                tracing::error!(%error, "ZooKeeper certificate files are invalid; keeping the previous ones");
            }
        }
        config.clone()
    }
}

fn read(ca: &Path, identity: Option<&(PathBuf, PathBuf)>) -> Result<Arc<ClientConfig>, TlsError> {
    let roots = bellwether_tls::roots(ca)?;
    // The CA file may also hold revocation lists.
    let revocations = match bellwether_tls::revocations(ca) {
        Err(TlsError::NoRevocations { .. }) => Revocations::default(),
        found => found?,
    };
    let files =
        identity.cloned().map(|(certificate, key)| Files { certificate, key, ca: None, crl: None });
    let identity = files.map(|files| files.read()).transpose()?;
    bellwether_tls::client_config(roots, &revocations, identity.as_ref())
}

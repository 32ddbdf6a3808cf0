//! The production coordinator backend: a session with a ZooKeeper ensemble. This is the only module
//! that uses the client library, and it works around the library's pitfalls.

mod acl;
mod chroot;
mod config;
mod connect_string;
mod dialer;
mod errors;
mod link;
mod ownership;
mod servers;
mod tls;
#[cfg_attr(not(feature = "zookeeper-tls"), path = "no_tunnel.rs")]
mod tunnel;

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bellwether_net::Resolver;

pub use self::config::{Digest, Login, ZooKeeperConfig};
pub use self::connect_string::InvalidEnsemble;
use self::dialer::ZooKeeperDialer;
pub use self::tls::ZooKeeperTls;
use crate::coordinator::{ConnectError, Connector, Coordinator, ServerStates};
use crate::session;

/// Opens sessions with an ensemble.
#[derive(Clone, Debug)]
pub struct ZooKeeperConnector {
    config: ZooKeeperConfig,
    /// Shared by all sessions, so that a new one has the last good addresses.
    resolver: Resolver,
    /// The chroot in use, once the first session is open.
    chroot: Arc<OnceLock<String>>,
    server_states: Arc<servers::Cache>,
    /// What the server of the latest connection has said.
    members: Arc<AtomicU32>,
}

impl ZooKeeperConnector {
    #[must_use]
    pub fn new(config: ZooKeeperConfig) -> Self {
        Self {
            config,
            resolver: Resolver::default(),
            chroot: Arc::default(),
            server_states: Arc::default(),
            members: Arc::default(),
        }
    }

    /// Resolves the servers' names with `resolver`.
    #[must_use]
    pub fn with_resolver(self, resolver: Resolver) -> Self {
        Self { resolver, ..self }
    }
}

#[async_trait]
impl Connector for ZooKeeperConnector {
    async fn connect(&self) -> Result<Arc<dyn Coordinator>, ConnectError> {
        if self.config.login().is_some() && self.config.chroot().is_empty() {
            return Err(ConnectError::Invalid(format!(
                "--zookeeper-auth needs a chroot for the cluster, because ZooKeeper's root stays \
                 open to everybody: --zookeeper {}/bellwether",
                self.config
            )));
        }
        let dialer = ZooKeeperDialer::new(self.clone());
        Ok(session::open(Box::new(dialer), self.config.session_timeout()).await?)
    }

    async fn server_states(&self) -> ServerStates {
        self.ask_servers().await
    }

    fn members(&self) -> u32 {
        self.members.load(Ordering::Relaxed)
    }
}

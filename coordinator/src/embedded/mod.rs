//! The embedded coordinator: ZooKeeper's contract in a single process, with fault injection, for
//! standalone brokers, `dev`, `demo`, tests and simulation. It is not replicated.

mod frames;
mod hub;
mod local;
mod remote;
mod server;
mod state_machine;
#[cfg(feature = "test-support")]
mod stepped;
mod store;
mod tree;
mod write_log;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::net::TcpListener;

use self::hub::Hub;
use self::local::LocalDialer;
use self::remote::RemoteDialer;
pub use self::server::EmbeddedServer;
#[cfg(feature = "test-support")]
pub use self::stepped::{SessionHandle, SteppedCoordinator, WatchEvent, Written};
use self::store::Store;
pub use self::store::StoreError;
use self::tree::Tree;
pub use self::write_log::{Documents, Edits, WriteLog};
use crate::coordinator::{ConnectError, Connector, Coordinator};
use crate::session;
use state_machine::WatchMode;

/// Configuration of an embedded coordinator.
#[derive(Clone, Debug)]
pub struct EmbeddedConfig {
    /// The directory for persistent documents. By default they are kept only in memory. A restart
    /// ends every session.
    pub data: Option<PathBuf>,
    /// Requested session timeouts are clamped between this and `longest_timeout`.
    pub shortest_timeout: Duration,
    pub longest_timeout: Duration,
}

impl Default for EmbeddedConfig {
    fn default() -> Self {
        Self {
            data: None,
            shortest_timeout: Duration::from_millis(400),
            longest_timeout: Duration::from_mins(1),
        }
    }
}

/// A running coordinator. It runs until this handle, its servers and its connections are dropped.
#[derive(Clone, Debug)]
pub struct Embedded {
    hub: Arc<Hub>,
}

impl Embedded {
    /// Starts a coordinator on the current runtime.
    ///
    /// # Errors
    /// If its data directory cannot be used or read.
    pub fn start(config: EmbeddedConfig) -> Result<Embedded, StoreError> {
        let (store, tree) = match config.data {
            Some(dir) => Store::open(&dir).map(|(store, tree)| (Some(store), tree))?,
            None => (None, Tree::default()),
        };
        Ok(Embedded {
            hub: Hub::start(tree, store, None, config.shortest_timeout, config.longest_timeout),
        })
    }

    /// Opens sessions within this process.
    #[must_use]
    pub fn connector(&self, timeout: Duration) -> InProcessConnector {
        InProcessConnector { hub: Arc::clone(&self.hub), timeout }
    }

    /// Serves other processes. There is no authentication, so the listener should be on loopback.
    ///
    /// # Errors
    /// If the listener has no local address.
    pub fn serve(&self, listener: TcpListener) -> io::Result<EmbeddedServer> {
        EmbeddedServer::start(Arc::clone(&self.hub), listener)
    }

    /// A handle for fault injection.
    #[must_use]
    pub fn faults(&self) -> Faults {
        Faults { hub: Arc::clone(&self.hub) }
    }
}

/// Injects the failures of a real ensemble into an embedded coordinator.
#[derive(Clone, Debug)]
pub struct Faults {
    hub: Arc<Hub>,
}

impl Faults {
    /// Applies the next `writes` writes, but closes each connection before the reply.
    pub fn lose_replies(&self, writes: u32) {
        self.hub.lose_replies(writes);
    }

    /// Drops the next `writes` writes and closes their connections.
    pub fn lose_requests(&self, writes: u32) {
        self.hub.lose_requests(writes);
    }

    /// Holds back watch notifications until [`Faults::resume_changes`] is called.
    pub fn delay_changes(&self) {
        self.hub.set_watches(WatchMode::Delayed);
    }

    /// Drops all watch notifications.
    pub fn drop_changes(&self) {
        self.hub.set_watches(WatchMode::Dropped);
    }

    /// Sends the delayed notifications and resumes immediate delivery.
    pub fn resume_changes(&self) {
        self.hub.set_watches(WatchMode::Immediate);
    }

    /// Freezes every session's view at the current tree until it syncs, writes or loses its
    /// connection.
    pub fn serve_stale(&self) {
        self.hub.serve_stale();
    }

    /// Expires the session with this id ([`crate::coordinator::SessionInfo::id`]). Returns `false`
    /// if it does not exist.
    pub fn expire(&self, session: i64) -> bool {
        self.hub.expire(session)
    }

    /// Closes every connection. Sessions stay alive.
    pub fn disconnect_all(&self) {
        self.hub.disconnect_all();
    }

    /// Closes every connection and refuses new ones until [`Faults::go_online`]. Sessions stay
    /// alive, as with an ensemble that is down.
    pub fn go_offline(&self) {
        self.hub.go_offline();
    }

    pub fn go_online(&self) {
        self.hub.go_online();
    }
}

/// Opens sessions with an embedded coordinator in this process.
#[derive(Clone, Debug)]
pub struct InProcessConnector {
    hub: Arc<Hub>,
    timeout: Duration,
}

impl InProcessConnector {
    /// Starts a coordinator that only this process can reach, on the current runtime. It holds
    /// `documents`, and the caller stores its writes.
    #[must_use]
    pub fn with_log(documents: Documents, timeout: Duration) -> (InProcessConnector, WriteLog) {
        let mut tree = Tree::default();
        for (path, (version, bytes)) in documents {
            tree.restore(path, bytes, version);
        }
        let (appender, log) = write_log::channel();
        let hub = Hub::start(tree, None, Some(appender), timeout, timeout);
        (InProcessConnector { hub, timeout }, log)
    }
}

#[async_trait]
impl Connector for InProcessConnector {
    async fn connect(&self) -> Result<Arc<dyn Coordinator>, ConnectError> {
        let dialer = LocalDialer::new(Arc::clone(&self.hub), self.timeout);
        Ok(session::open(Box::new(dialer), self.timeout).await?)
    }
}

/// Opens sessions with an embedded coordinator that another process serves.
#[derive(Clone, Debug)]
pub struct EmbeddedConnector {
    address: String,
    timeout: Duration,
}

impl EmbeddedConnector {
    /// `address` is the `host:port` of an [`EmbeddedServer`].
    #[must_use]
    pub fn new(address: impl Into<String>, timeout: Duration) -> Self {
        Self { address: address.into(), timeout }
    }
}

#[async_trait]
impl Connector for EmbeddedConnector {
    async fn connect(&self) -> Result<Arc<dyn Coordinator>, ConnectError> {
        let dialer = RemoteDialer::new(self.address.clone(), self.timeout);
        Ok(session::open(Box::new(dialer), self.timeout).await?)
    }
}

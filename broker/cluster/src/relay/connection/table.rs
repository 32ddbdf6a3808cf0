//! The open connections, one per broker incarnation and virtual host, and the task behind each.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::inline_task::InlineTask;
use bellwether_telemetry::log_rate_limit::SharedLogRateLimiter;
use bellwether_telemetry::metrics::Metrics;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::socket::Socket;
use super::{Closure, RelayConnection};
use crate::peers::Replaced;
use crate::relay::{RelayDialer, retry};

/// A connection that could not connect stays in the table for this long and fails its callers at
/// once. Otherwise each of thousands of subscriptions would dial a dead leader.
pub(in crate::relay) const REDIAL_DELAY: Duration = Duration::from_millis(10);

type Key = (BrokerIncarnation, VirtualHost);

/// Dials connections on demand. A connection removes itself when it fails or is idle.
pub(in crate::relay) struct RelayConnections {
    dialer: Arc<dyn RelayDialer>,
    metrics: Arc<Metrics>,
    open: Mutex<HashMap<Key, Arc<RelayConnection>>>,
    shutdown: CancellationToken,
    losses: SharedLogRateLimiter,
}

impl RelayConnections {
    pub fn new(
        dialer: Arc<dyn RelayDialer>,
        metrics: Arc<Metrics>,
        shutdown: CancellationToken,
    ) -> Arc<RelayConnections> {
        let losses = SharedLogRateLimiter::default();
        Arc::new(RelayConnections { dialer, metrics, open: Mutex::default(), shutdown, losses })
    }

    /// See [`RelayDialer::may_be_running`].
    pub fn may_be_running(&self, broker: BrokerIncarnation) -> bool {
        self.dialer.may_be_running(broker)
    }

    /// The connection to `broker` for `host`, which may still be connecting.
    pub fn to(
        self: &Arc<Self>,
        broker: BrokerIncarnation,
        host: &VirtualHost,
    ) -> Arc<RelayConnection> {
        let key = (broker, host.clone());
        let mut open = self.open();
        if let Some(connection) = open.get(&key) {
            return Arc::clone(connection);
        }
        let connection = Arc::<RelayConnection>::default();
        open.insert(key.clone(), Arc::clone(&connection));
        drop(open);
        let running = Arc::clone(self).run(key, Arc::clone(&connection));
        tokio::spawn(InlineTask::new(running));
        connection
    }

    async fn run(self: Arc<Self>, key: Key, connection: Arc<RelayConnection>) {
        let served = self.shutdown.run_until_cancelled(self.serve(&key, &connection)).await;
        let (closure, error) = served.unwrap_or_else(|| (Closure::Broken, retry::shutting_down()));
        match closure {
            Closure::Refused | Closure::Replaced(_) | Closure::Unreachable => {
                connection.close(closure, &error);
                tokio::time::sleep(REDIAL_DELAY).await;
                self.open().remove(&key);
            }
            Closure::Broken => {
                // Remove it first, so that those who retry get a new connection.
                self.open().remove(&key);
                connection.close(closure, &error);
            }
        }
    }

    /// Connects and serves the connection. Returns why it ended, and the error for its users.
    async fn serve(&self, (to, host): &Key, connection: &RelayConnection) -> (Closure, ErrorBody) {
        let broker = to.broker;
        let is_remote = self.dialer.origin() != Some(broker);
        let socket = match Socket::open(&*self.dialer, *to, host, is_remote).await {
            Ok(socket) => socket,
            Err(error) => {
                debug!(broker.id = %broker, %error, "could not open a relay connection");
                let replaced = error.get_ref().and_then(|cause| cause.downcast_ref::<Replaced>());
                let closure = match (replaced, error.kind()) {
                    (Some(replaced), _) => Closure::Replaced(replaced.new),
                    (None, io::ErrorKind::ConnectionRefused) => Closure::Refused,
                    (None, _) => Closure::Unreachable,
                };
                let text = format!("broker {broker} cannot be reached: {error}");
                return (closure, ErrorBody::not_done(ErrorCode::NotLeader, text));
            }
        };
        let text = match socket.serve(connection, &self.metrics.memory, is_remote).await {
            Ok(()) => format!("the idle connection to broker {broker} was closed"),
            Err(error) => {
                let is_used = !connection.state().is_unused();
                if is_used && let Some(connections) = self.losses.record() {
                    warn!(broker.id = %broker, %error, connections, "relay connection lost");
                }
                format!("the connection to broker {broker} was lost: {error}")
            }
        };
        (Closure::Broken, ErrorBody::unknown(ErrorCode::NotLeader, text))
    }

    fn open(&self) -> MutexGuard<'_, HashMap<Key, Arc<RelayConnection>>> {
        self.open.lock()
    }
}

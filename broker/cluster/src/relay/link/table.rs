//! The open links, one per broker incarnation and virtual host, and the task behind each.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerLife;
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::telemetry::log_rate_limit::SharedLogRateLimiter;
use bellwether_shard::telemetry::metrics::Metrics;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::connection::Connection;
use super::{Closure, Link};
use crate::relay::{RelayDialer, retry};

/// A link that could not connect stays in the table for this long and fails its callers at once.
/// Otherwise each of thousands of subscriptions would dial a dead leader.
pub(in crate::relay) const REDIAL_DELAY: Duration = Duration::from_millis(10);

type Key = (BrokerLife, VirtualHost);

/// Dials links on demand. A link removes itself when it fails or is idle.
pub(in crate::relay) struct Links {
    dialer: Arc<dyn RelayDialer>,
    metrics: Arc<Metrics>,
    open: Mutex<HashMap<Key, Arc<Link>>>,
    shutdown: CancellationToken,
    losses: SharedLogRateLimiter,
}

impl Links {
    pub fn new(
        dialer: Arc<dyn RelayDialer>,
        metrics: Arc<Metrics>,
        shutdown: CancellationToken,
    ) -> Arc<Links> {
        let losses = SharedLogRateLimiter::default();
        Arc::new(Links { dialer, metrics, open: Mutex::default(), shutdown, losses })
    }

    /// The link to `broker` for `host`, which may still be connecting.
    pub fn to(self: &Arc<Self>, broker: BrokerLife, host: &VirtualHost) -> Arc<Link> {
        let key = (broker, host.clone());
        let mut open = self.open();
        if let Some(link) = open.get(&key) {
            return Arc::clone(link);
        }
        let link = Arc::<Link>::default();
        open.insert(key.clone(), Arc::clone(&link));
        drop(open);
        tokio::spawn(Arc::clone(self).run(key, Arc::clone(&link)));
        link
    }

    async fn run(self: Arc<Self>, key: Key, link: Arc<Link>) {
        let served = self.shutdown.run_until_cancelled(self.serve(&key, &link)).await;
        let (closure, error) = served.unwrap_or_else(|| (Closure::Broken, retry::shutting_down()));
        match closure {
            Closure::Refused | Closure::Unreachable => {
                link.close(closure, &error);
                tokio::time::sleep(REDIAL_DELAY).await;
                self.open().remove(&key);
            }
            Closure::Broken => {
                // Remove it first, so that those who retry get a new link.
                self.open().remove(&key);
                link.close(closure, &error);
            }
        }
    }

    /// Connects and serves the link. Returns why it ended, and the error for its users.
    async fn serve(&self, (to, host): &Key, link: &Link) -> (Closure, ErrorBody) {
        let broker = to.broker;
        let connection = match Connection::open(&*self.dialer, *to, host).await {
            Ok(connection) => connection,
            Err(error) => {
                debug!(broker.id = %broker, %error, "could not open a relay link");
                let closure = match error.kind() {
                    io::ErrorKind::ConnectionRefused => Closure::Refused,
                    _ => Closure::Unreachable,
                };
                let text = format!("broker {broker} cannot be reached: {error}");
                return (closure, ErrorBody::not_done(ErrorCode::NotLeader, text));
            }
        };
        let is_remote = self.dialer.origin() != Some(broker);
        let text = match connection.serve(link, &self.metrics.memory, is_remote).await {
            Ok(()) => format!("the idle link to broker {broker} was closed"),
            Err(error) => {
                let is_used = !link.state().is_unused();
                if is_used && let Some(links) = self.losses.record() {
                    warn!(broker.id = %broker, %error, links, "relay link lost");
                }
                format!("the link to broker {broker} was lost: {error}")
            }
        };
        (Closure::Broken, ErrorBody::unknown(ErrorCode::NotLeader, text))
    }

    fn open(&self) -> MutexGuard<'_, HashMap<Key, Arc<Link>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

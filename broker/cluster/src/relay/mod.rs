//! The relay: consumes from queues and manages them on behalf of clients that cannot follow a
//! redirect. It speaks the native protocol to each queue's leader and follows leader changes, so
//! that its callers never see a failover. A stream's reader without a cursor may use a follower.
//!
//! - `connection` reaches one broker, and is shared by everything in one virtual host.
//! - `local` passes deliveries from a leader on this broker as values.
//! - `leaders` wakes those who wait for a queue's leader to change.
//! - `requests`, `propagate`, `flush` and `direct` send single requests.
//! - `freshness` finds out whether this broker may route by its cache.
//! - `subscription` keeps a consumer attached, and `state` is its pure state machine.
//! - `membership` and `offsets` serve clients that choose and store their own stream offsets.
//! - `fences` keeps a publisher's late messages from taking its successor's ids.
//! - `takeover` tells a new leader when this broker's consumers have returned.
//!
//! *Invariant:* no lock of this module is held while another is taken or a callback runs.

mod connection;
mod direct;
mod fences;
mod flush;
mod freshness;
mod leaders;
pub mod local;
mod membership;
mod offsets;
mod outage;
mod propagate;
mod replays;
mod requests;
mod retry;
mod stalls;
mod state;
mod subscription;
mod takeover;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bellwether_protocol::client::DeliveredRun;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use bellwether_routing::freshness::Freshness;
use bellwether_telemetry::log_rate_limit::SharedLogRateLimiter;
use bellwether_telemetry::metrics::Metrics;
use connection::RelayConnections;
pub use direct::dialing_broker;
pub use fences::{FenceNotice, NamedPublisher};
use leaders::{ClusterView, Leaders};
pub use membership::{MemberUpdate, Membership};
pub use offsets::{OnStoreFailure, Store};
use parking_lot::Mutex;
pub use subscription::{AwaitedPublish, InboxBudget, Subscription};
use tokio_util::sync::CancellationToken;

use crate::listener::Duplex;
use crate::metadata::Catalog;

/// Opens relay connections.
#[async_trait]
pub trait RelayDialer: Send + Sync {
    /// Connects to this incarnation of a broker, which may be the local one. The stream carries the
    /// native client protocol, starting with `Hello`.
    async fn dial(&self, to: BrokerIncarnation) -> io::Result<Box<dyn Duplex>>;

    /// Like [`RelayDialer::dial`], for a connection that carries deliveries. The local broker
    /// passes them through the returned receiver.
    async fn dial_for_deliveries(
        &self,
        to: BrokerIncarnation,
    ) -> io::Result<(Box<dyn Duplex>, Option<local::DeliveryReceiver>)> {
        Ok((self.dial(to).await?, None))
    }

    /// Whether a refused connection may be a firewall's doing, and no sign of a death.
    fn may_be_running(&self, _broker: BrokerIncarnation) -> bool {
        false
    }

    /// The broker that dials. A connection tells it to the other end, for the statistics.
    fn origin(&self) -> Option<BrokerId> {
        None
    }
}

/// Handle to this broker's relay. Clones share its connections.
#[derive(Clone)]
pub struct Relay {
    inner: Arc<Inner>,
}

struct Inner {
    leaders: Arc<Leaders>,
    connections: Arc<RelayConnections>,
    subscriptions: takeover::Subscriptions,
    offsets: offsets::PendingOffsets,
    publishers: fences::NamedPublishers,
    replays: replays::ExpectedReplays,
    freshness: Mutex<Freshness>,
    /// The hashes of the objects that [`Relay::propagate_once`] has propagated.
    propagated: Mutex<HashSet<u64>>,
    outage: outage::Outage,
    /// This broker is closing its clients' connections, because it stops.
    is_closing_clients: AtomicBool,
    stalls: stalls::Stalls,
    metrics: Arc<Metrics>,
    shutdown: CancellationToken,
    missed_declarations: SharedLogRateLimiter,
}

/// The options of a [`Subscription`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscribeOptions {
    /// Maximum unsettled messages: at least 1, or `u32::MAX` for no limit.
    pub prefetch: u32,
    /// The subscription receives nothing while a higher-priority consumer has capacity.
    pub priority: i16,
    /// The subscription must be the queue's only consumer.
    pub exclusive: bool,
    /// The subscription receives only what [`Subscription::get`] requests.
    pub pulls: bool,
    /// The subscription receives only what [`Subscription::set_credit`] allows.
    pub uses_credit: bool,
    /// The id of the shovel or federation link that the subscription is for.
    pub link: Option<u64>,
}

/// Messages taken from a [`Subscription`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// Message `i` of the run has the id `first_id + i`. Ids ascend, are never reused within a
    /// subscription and stay valid across leader changes.
    pub first_id: u64,
    /// The messages.
    pub run: DeliveredRun,
}

impl Relay {
    /// Starts the relay on the current runtime. `shutdown` closes its connections and ends its
    /// subscriptions without waiting for their settles.
    #[must_use]
    pub fn new(
        catalog: Catalog,
        dialer: Arc<dyn RelayDialer>,
        metrics: Arc<Metrics>,
        shutdown: CancellationToken,
    ) -> Relay {
        Relay::start(Arc::new(catalog), dialer, metrics, shutdown)
    }

    /// Tells the leaders of subscriptions that close from now on that no client has failed.
    pub fn begin_shutdown(&self) {
        self.inner.is_closing_clients.store(true, Ordering::Release);
    }

    fn start(
        cluster: Arc<dyn ClusterView>,
        dialer: Arc<dyn RelayDialer>,
        metrics: Arc<Metrics>,
        shutdown: CancellationToken,
    ) -> Relay {
        let inner = Inner {
            leaders: Leaders::start(cluster, shutdown.clone()),
            connections: RelayConnections::new(dialer, Arc::clone(&metrics), shutdown.clone()),
            subscriptions: takeover::Subscriptions::default(),
            offsets: offsets::PendingOffsets::default(),
            publishers: fences::NamedPublishers::default(),
            replays: replays::ExpectedReplays::default(),
            freshness: Mutex::new(Freshness::new(freshness::now())),
            propagated: Mutex::default(),
            outage: outage::Outage::default(),
            is_closing_clients: AtomicBool::new(false),
            stalls: stalls::Stalls::default(),
            metrics,
            shutdown,
            missed_declarations: SharedLogRateLimiter::default(),
        };
        Relay { inner: Arc::new(inner) }
    }
}

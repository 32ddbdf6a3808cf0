//! The client's connection pool and broker discovery. There is one connection per broker, shared by
//! all of the client's producers and consumers.

mod addresses;
mod dial;
mod endpoints;
mod refusals;
mod request;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::ids::BrokerId;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

pub(crate) use endpoints::{ConsumerEndpoint, ProducerEndpoint};
pub(crate) use request::{BrokerResponse, PrepareRequest, Target};

use crate::config::Config;
use crate::error::FlushError;
use crate::link::Link;
use crate::monitor::ConnectionState;
use addresses::Addresses;
use dial::{DialResult, PendingDials, unreached};
use endpoints::Endpoints;
use refusals::Refusals;

/// How long a connection attempt runs before the next broker is tried in parallel. A frozen process
/// accepts connections and never responds, so waiting for it would delay failover.
const HEAD_START: Duration = Duration::from_millis(150);

/// How long to wait for the last broker of a round before starting a new round, since others may
/// have recovered. Attempts in progress continue.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);

/// State shared by all parts of one client.
#[derive(Debug)]
pub(crate) struct Cluster {
    me: Weak<Cluster>,
    pub(crate) config: Config,
    addresses: Mutex<Addresses>,
    links: Mutex<HashMap<BrokerId, Arc<Link>>>,
    dialing: Mutex<PendingDials>,
    refusals: Mutex<Refusals>,
    endpoints: Mutex<Endpoints>,
    reconnecting: Mutex<Option<JoinHandle<()>>>,
    /// The dropped readers that are still storing their acknowledgements.
    pub(crate) leaving_readers: TaskTracker,
    closing: CancellationToken,
    /// Closes the connections when the last handle to this client is dropped.
    _closes: DropGuard,
}

impl Cluster {
    pub(crate) fn new(config: Config, given: Vec<String>) -> Arc<Cluster> {
        let closing = CancellationToken::new();
        // A tracker can be awaited only once it is closed. It still takes new members.
        let leaving_readers = TaskTracker::new();
        leaving_readers.close();
        Arc::new_cyclic(|me| Cluster {
            me: Weak::clone(me),
            config,
            addresses: Mutex::new(Addresses::new(given)),
            links: Mutex::default(),
            dialing: Mutex::default(),
            refusals: Mutex::default(),
            endpoints: Mutex::default(),
            reconnecting: Mutex::default(),
            leaving_readers,
            _closes: closing.clone().drop_guard(),
            closing,
        })
    }

    pub(crate) fn track_producer<P: ProducerEndpoint + 'static>(&self, pipe: &Arc<P>) {
        self.endpoints.lock().add_producer(Arc::<P>::clone(pipe));
    }

    pub(crate) fn track_consumer<C: ConsumerEndpoint + 'static>(&self, inbox: &Arc<C>) {
        self.endpoints.lock().add_consumer(Arc::<C>::downgrade(inbox));
    }

    /// Ends a consumer, and keeps its unconfirmed settles for [`Cluster::close`].
    pub(crate) fn end_consumer(&self, consumer: &dyn ConsumerEndpoint) {
        consumer.abandon();
        self.endpoints.lock().collect_unconfirmed(consumer);
    }

    /// Resolves when the client is closed.
    pub(crate) async fn closed(&self) {
        self.closing.cancelled().await;
    }

    pub(crate) fn closing(&self) -> CancellationToken {
        self.closing.clone()
    }

    pub(crate) fn state(self: &Arc<Self>) -> ConnectionState {
        if self.closing.is_cancelled() {
            return ConnectionState::Closed;
        }
        match self.any_live(None) {
            Some(_) if self.config.monitor.is_blocked() => ConnectionState::Blocked,
            Some(_) => ConnectionState::Connected,
            None => {
                self.reconnect_in_background();
                ConnectionState::Reconnecting
            }
        }
    }

    fn reconnect_in_background(self: &Arc<Self>) {
        let mut task = self.reconnecting.lock();
        if task.as_ref().is_none_or(JoinHandle::is_finished)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let cluster = Arc::clone(self);
            // Each attempt logs its own failure.
            *task = Some(runtime.spawn(async move { drop(cluster.connect_any(None).await) }));
        }
    }

    /// Closes the producers and consumers, then the connections.
    pub(crate) async fn close(&self) -> Result<(), FlushError> {
        // The list stays, so that another close waits for the same messages instead of cutting
        // their connections.
        let endpoints = self.endpoints.lock().clone();
        if endpoints.is_reported {
            return Ok(());
        }
        let consumers = endpoints.close(self.config.deadline).await;
        self.closing.cancel();
        for consumer in consumers {
            self.end_consumer(&*consumer);
        }
        let links: Vec<Arc<Link>> = self.links.lock().drain().map(|(_, link)| link).collect();
        for link in &links {
            link.closed().await;
        }
        self.endpoints.lock().report()
    }

    /// Removes closed connections and marks their addresses as suspect.
    fn remove_closed_links(&self) {
        let mut links = self.links.lock();
        let gone: Vec<String> = links
            .extract_if(|_, link| link.is_closed())
            .map(|(_, link)| link.address().to_owned())
            .collect();
        drop(links);
        for address in gone {
            self.suspect(&address);
        }
    }

    /// The open connection to `broker`, if any.
    fn live(&self, broker: BrokerId) -> Option<Arc<Link>> {
        self.links.lock().get(&broker).filter(|link| !link.is_closed()).cloned()
    }

    /// Any open connection to a broker other than `avoid`.
    fn any_live(&self, avoid: Option<BrokerId>) -> Option<Arc<Link>> {
        self.remove_closed_links();
        let links = self.links.lock();
        links.values().find(|link| Some(link.broker()) != avoid).cloned()
    }

    /// Connects to `broker`, reusing an open connection.
    pub(crate) async fn connect_to(&self, broker: &BrokerAddress) -> DialResult {
        if let Some(link) = self.live(broker.broker) {
            return Ok(link);
        }
        let broker = &self.config.address_of(broker);
        self.addresses.lock().learn(broker);
        // An open connection under this name leads to another broker, through an outdated address.
        self.dial_anew(&broker.address).await
    }

    /// Records a broker address received in a hint.
    pub(crate) fn learn(&self, broker: &BrokerAddress) {
        self.addresses.lock().learn(&self.config.address_of(broker));
    }

    /// A known broker that is not in `these`.
    pub(crate) fn other_than(&self, these: &[BrokerId]) -> Option<BrokerAddress> {
        self.addresses.lock().other_than(these, Instant::now())
    }

    /// The next broker after `current`, in a circle, from which the client has consumed.
    pub(crate) fn next_consuming(&self, current: BrokerId) -> Option<BrokerAddress> {
        let links: Vec<Arc<Link>> = self.links.lock().values().cloned().collect();
        let others = links.iter().filter(|link| link.broker() != current && !link.is_closed());
        let consuming = others.filter(|link| link.has_consumed());
        let next = consuming.min_by_key(|link| (link.broker() < current, link.broker()))?;
        Some(BrokerAddress { broker: next.broker(), address: next.address().to_owned() })
    }

    /// Connects to any broker. `avoid` has just failed and is used only as a last resort.
    pub(crate) async fn connect_any(&self, avoid: Option<BrokerId>) -> DialResult {
        // One broker sees its own writes at once, and the others a moment later.
        let home = self.config.dialer.as_ref().map(|dialer| dialer.home());
        if let Some(home) = home.filter(|home| Some(*home) != avoid)
            && let Ok(link) = self.connect_to(&crate::dialer::address_of(home)).await
        {
            return Ok(link);
        }
        if let Some(link) = self.any_live(avoid) {
            return Ok(link);
        }
        let mut to_try = self.addresses.lock().candidates(Instant::now()).into_iter();
        let mut attempts = FuturesUnordered::new();
        let first = to_try.as_slice().first().map_or("(none)", String::as_str);
        let mut last = Err(Arc::new(unreached(first, "no answer yet from it or its name server")));
        loop {
            attempts.extend(to_try.next().map(|address| self.dial(&address)));
            // Try the next broker in parallel if this one does not respond within its head start.
            let head_start = if to_try.len() > 0 { HEAD_START } else { ROUND_TIMEOUT };
            match tokio::time::timeout(head_start, attempts.next()).await {
                // Compare ids, because the avoided broker may have several addresses.
                Ok(Some(Ok(link))) if Some(link.broker()) == avoid => last = Ok(link),
                Ok(Some(Ok(link))) => return Ok(link),
                Ok(Some(Err(failure))) if last.is_err() => last = Err(failure),
                Ok(Some(Err(_))) => {}
                Ok(None) | Err(_) if to_try.len() == 0 => return last,
                Ok(None) | Err(_) => {}
            }
        }
    }

    /// Marks `address` as suspect, so that other brokers are tried first for a while.
    pub(crate) fn suspect(&self, address: &str) {
        self.addresses.lock().suspect(address, Instant::now());
    }
}

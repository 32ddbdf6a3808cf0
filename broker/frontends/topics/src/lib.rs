//! Topic logs on this broker: the I/O around `bellwether_topics`. Every broker runs one *hub* for
//! each virtual host that has a topic log.
//!
//! ```text
//! session ──> commands ──> the stream ──> reader ──> Machine ──> mailboxes ──> session
//! steward ──────┘              └── publishes to amq.topic
//! ```
//!
//! The shared publisher and the relay follow the stream's leader, so a hub never sees a failover.
//! An idle hub has no timers: records and the `monitor` wake it.

mod barriers;
mod commands;
mod compaction;
mod contents;
mod delayed_wills;
mod discards;
mod feed;
mod full_sessions;
mod hub;
mod lagging;
mod ledger;
mod limits;
mod load;
mod log;
mod mailboxes;
mod monitor;
mod offline;
pub mod operator;
mod pacer;
mod quota;
mod read_ahead;
mod reader;
mod refill;
mod session;
mod skipping;
mod source;
mod steward;
mod takeover;
mod wills;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bellwether_cluster::metadata::TopicSubscribers;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, QueueId};
use bellwether_protocol::names::{RoutingKey, VirtualHost};
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_shard::shard::input::QueuePublish;
use bellwether_topics::{Content, Totals};
use bytes::Bytes;
pub use commands::Commit;
use discards::Discards;
use futures::future::{BoxFuture, join_all};
use hub::Hub;
use ledger::{Account, Ledger};
pub use log::TopicLog;
use parking_lot::Mutex;
pub use session::{FilterChange, Session};
pub use takeover::Claimant;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use bellwether_frontends_common::Service;

/// How long the broker waits to restart a hub, or to check the catalog again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long a caller waits for a hub to load its state.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a caller waits for the catalog to show a new topic log.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);

/// The hub of one topic log, while it is up to date.
type Slot = watch::Sender<Option<TopicLog>>;

/// Handle to this broker's hubs.
#[derive(Clone)]
pub struct Topics(Arc<Hubs>);

struct Hubs {
    service: Arc<Service>,
    ledger: Arc<Ledger>,
    slots: Mutex<BTreeMap<QueueId, Slot>>,
    /// Rises when the monitor finds a new subscription in any hub.
    subscriptions_version: AtomicU64,
    /// Lets one of a wave of first clients create the log.
    creating: tokio::sync::Mutex<()>,
    /// A shard may call from a thread of its own.
    runtime: Handle,
    stop: CancellationToken,
}

impl Topics {
    /// Runs a hub for every topic log until `stop`.
    pub fn start(service: Arc<Service>, stop: CancellationToken) -> Topics {
        let hubs = Arc::new(Hubs {
            ledger: limits::new_ledger(&service),
            service,
            slots: Mutex::default(),
            subscriptions_version: AtomicU64::new(0),
            creating: tokio::sync::Mutex::default(),
            runtime: Handle::current(),
            stop: stop.clone(),
        });
        hubs.service.catalog.set_topic_subscribers(Arc::<Hubs>::downgrade(&hubs));
        tokio::spawn(stop.run_until_cancelled_owned(monitor::run(Arc::clone(&hubs))));
        Topics(hubs)
    }

    /// The topic log of a virtual host, which is created at its first use.
    pub async fn open(&self, host: &VirtualHost) -> Result<TopicLog, ErrorBody> {
        let queue = match self.0.service.catalog.topic_log(host) {
            Some(queue) => queue,
            None => {
                let _turn = self.0.creating.lock().await;
                Box::pin(self.0.service.topology.create_topic_log(host)).await?
            }
        };
        let mut slot = self.0.slot(host, queue);
        let ready = async {
            let filled = timeout(OPEN_TIMEOUT, slot.wait_for(Option::is_some)).await;
            let Ok(Ok(log)) = filled else { return Err(unavailable()) };
            log.clone().ok_or_else(unavailable)
        };
        tokio::select! {
            biased;
            error = self.stopped(queue) => Err(error),
            log = ready => log,
        }
    }

    /// Completes with the error for clients once the topic log has stopped.
    async fn stopped(&self, queue: QueueId) -> ErrorBody {
        let catalog = &self.0.service.catalog;
        while catalog.leader(queue) != Leadership::Stopped {
            sleep(RETRY_INTERVAL).await;
        }
        catalog.stopped_error(queue)
    }

    /// Like [`Topics::open`], but creates nothing.
    pub async fn existing(&self, host: &VirtualHost) -> Result<Option<TopicLog>, ErrorBody> {
        let catalog = &self.0.service.catalog;
        if catalog.topic_log(host).is_none() {
            catalog.try_catch_up(CATALOG_TIMEOUT).await;
        }
        match catalog.topic_log(host) {
            Some(_) => self.open(host).await.map(Some),
            None if catalog.is_complete() => Ok(None),
            None => Err(unavailable()),
        }
    }

    /// The totals of the topic logs that this broker has loaded. Each limit is lowered to what the
    /// other logs leave.
    pub fn totals(&self) -> Vec<(VirtualHost, Totals)> {
        let totals = |hub: &Hub| hub.machine().shared_totals(&hub.account.sharing());
        self.0.loaded().iter().map(|hub| (hub.host.clone(), totals(hub))).collect()
    }
}

impl Hubs {
    /// Starts the missing hubs, and returns all topic logs.
    fn discover(self: &Arc<Self>) -> Vec<QueueId> {
        let mut logs = Vec::new();
        for (host, queue) in self.service.catalog.topic_logs() {
            self.slot(&host, queue);
            logs.push(queue);
        }
        logs
    }

    fn loaded(&self) -> Vec<Arc<Hub>> {
        let slots = self.slots.lock();
        slots.values().filter_map(|slot| slot.borrow().clone()).map(|log| log.hub).collect()
    }

    /// Starts the log's hub if necessary.
    fn slot(
        self: &Arc<Self>,
        host: &VirtualHost,
        queue: QueueId,
    ) -> watch::Receiver<Option<TopicLog>> {
        let start = || {
            let slot = Slot::new(None);
            let account = self.ledger.open();
            let running = Arc::clone(self).keep_running(host.clone(), queue, slot.clone(), account);
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(running));
            slot
        };
        self.slots.lock().entry(queue).or_insert_with(start).subscribe()
    }

    /// Replaces each hub that fails, until the log is deleted.
    async fn keep_running(
        self: Arc<Self>,
        host: VirtualHost,
        queue: QueueId,
        slot: Slot,
        account: Arc<Account>,
    ) {
        let mut last_reason = String::new();
        let mut discards = Discards::default();
        let mut has_unreported_loss = false;
        loop {
            let hub =
                Hub::new(Arc::clone(&self.service), host.clone(), queue, Arc::clone(&account));
            if has_unreported_loss {
                hub.note_loss();
            }
            discards.send_before(&hub);
            let reason = hub.run(&slot).await.message;
            let was_ready = slot.send_replace(None).is_some();
            hub.close();
            sleep(RETRY_INTERVAL).await;
            if self.service.catalog.topic_log(&host) != Some(queue) {
                self.slots.lock().remove(&queue);
                return;
            }
            has_unreported_loss = hub.has_unreported_loss();
            if was_ready {
                discards = Discards::of(&hub);
            }
            let is_new_failure = was_ready || reason != last_reason;
            if is_new_failure && !self.service.is_closing_connections() {
                warn!(
                    virtual_host = %host, reason,
                    "cannot follow the topic log; closed its connections and reloading it"
                );
            }
            last_reason = reason;
        }
    }
}

impl TopicSubscribers for Hubs {
    fn matches(
        &self,
        queue: QueueId,
        keys: &[&RoutingKey],
        headers: Option<&Bytes>,
    ) -> Option<bool> {
        let log = self.slots.lock().get(&queue)?.borrow().clone()?;
        let is_behind = log.is_behind();
        let has_subscribers = log.hub.machine().has_subscribers(keys, headers);
        (has_subscribers || !is_behind).then_some(has_subscribers)
    }

    fn has_session(&self, queue: QueueId, client_id: &str) -> bool {
        let log = self.slots.lock().get(&queue).and_then(|slot| slot.borrow().clone());
        log.is_some_and(|log| log.hub.machine().has_session(client_id))
    }

    fn decide(&self, log: QueueId, contents: &[Content], first: Offset) -> Option<Vec<bool>> {
        let log = self.slots.lock().get(&log)?.borrow().clone()?;
        full_sessions::decide(&log.hub, contents, first.0)
    }

    fn check_after_commit(self: Arc<Self>, publish: &mut QueuePublish, is_resend: bool) {
        // A broker that has just started may get a publish before its monitor has found the log.
        if !self.slots.lock().contains_key(&publish.queue) {
            let _in_runtime = self.runtime.enter();
            self.discover();
        }
        let Some(log) = self.slots.lock().get(&publish.queue).map(Slot::subscribe) else { return };
        let (runtime, escapes) = (self.runtime.clone(), self.service.catalog.escapes_sparkplug());
        full_sessions::check::after_commit(log, runtime, publish, is_resend, escapes);
    }

    fn is_starting(&self, queue: QueueId) -> bool {
        let is_loaded = |slot: &Slot| slot.borrow().as_ref().is_some_and(|log| !log.is_behind());
        self.ledger.is_within_startup() && !self.slots.lock().get(&queue).is_some_and(is_loaded)
    }

    fn await_limits(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            join_all(self.loaded().iter().map(|hub| limits::await_settings(hub))).await;
        })
    }

    fn await_offset(&self, queue: QueueId, end: u64) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let log = self.slots.lock().get(&queue).map(Slot::subscribe);
            let Some(log) = log else { return false };
            barriers::await_own_hub(log, end).await
        })
    }

    fn version(&self) -> u64 {
        self.subscriptions_version.load(Ordering::Relaxed)
    }
}

fn unavailable() -> ErrorBody {
    let text =
        "this broker cannot reach the virtual host's topic log; try again, or use another broker";
    ErrorBody::unknown(ErrorCode::TimedOut, text)
}

fn no_space() -> ErrorBody {
    let text = "the disks of the virtual host's topic log are too full; free space, then try again";
    ErrorBody::not_done(ErrorCode::DiskFull, text)
}

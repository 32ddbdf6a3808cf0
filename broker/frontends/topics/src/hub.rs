//! A hub: one node of one topic log. It lasts until it can no longer follow the log, and then ends
//! its connections (guarantee G12).
//!
//! *Invariant:* locks are taken in the order machine, mailbox table, inbox, commands. None of them
//! is held while the catalog is read.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bellwether_admission::{AddressPermit, MessagePermit};
use bellwether_cluster::relay::Subscription;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_topics::{Basis, Command, Content, Machine, NodeId, Rules};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::{Semaphore, watch};

use super::barriers::Propagation;
use super::commands::Commands;
use super::feed::Feed;
use super::full_sessions::FullSessions;
use super::ledger::Account;
use super::mailboxes::Mailboxes;
use super::pacer::Activity;
use super::quota::Offer;
use super::skipping::Skipping;
use super::steward::{self, Snapshots};
use super::{Slot, TopicLog, lagging, limits, reader, refill, unavailable};
use bellwether_frontends_common::Service;
use bellwether_frontends_common::outbound::{Message, Route};

/// How often an active hub checks that it still follows the log.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The checks for which a command may wait while the log stands still. A failover takes far fewer.
const STALLED_CHECKS_MAX: u32 = 60;

pub(super) struct Hub {
    pub service: Arc<Service>,
    pub host: VirtualHost,
    pub queue: QueueId,
    pub node: NodeId,
    pub commands: Commands,
    pub mailboxes: Mailboxes,
    pub feed: Feed,
    pub full_sessions: FullSessions,
    pub propagation: tokio::sync::Mutex<Propagation>,
    pub skipping: Skipping,
    pub snapshots: Mutex<Snapshots>,
    /// Whether the log grows faster than this hub delivers.
    pub behind: watch::Sender<bool>,
    /// [`Machine::subscriptions_added`] at the monitor's last sweep.
    pub subscriptions_seen: AtomicU64,
    /// A node can collect one import at a time.
    pub importing: Arc<tokio::sync::Mutex<()>>,
    /// Limits the connections that read their messages from the log.
    pub readers: Semaphore,
    pub account: Arc<Account>,
    pub offer: Offer,
    pub activity: Activity,
    /// Whether the hub has found that it is not the steward since the monitor last woke it for that.
    pub has_missed_duties: AtomicBool,
    /// Whether this broker has found that the log lost records, and has yet to report that.
    has_seen_loss: AtomicBool,
    /// Lets the reader wait for a snapshot without blocking its thread.
    pub applying: tokio::sync::Mutex<()>,
    machine: RwLock<Machine>,
    /// The subscription that feeds the machine, from its load until the hub closes.
    subscription: Mutex<Option<Subscription>>,
    /// Replaces the subscription's progress while the state depends on a later record.
    pinned_basis: Mutex<Option<Basis>>,
    /// The epoch of the last unclean election before this hub. If the catalog lacked it, the
    /// stream's leader refuses this hub's `Join`, and the broker starts another hub.
    forced_epoch: Epoch,
    started_at: Instant,
    /// The log time at `started_at`, according to the last record.
    started_ms: AtomicI64,
}

impl Hub {
    pub fn new(
        service: Arc<Service>,
        host: VirtualHost,
        queue: QueueId,
        account: Arc<Account>,
    ) -> Arc<Hub> {
        let node = NodeId(rand::random());
        let forced_epoch = service.catalog.last_forced_epoch(queue).unwrap_or_default();
        Arc::new(Hub {
            commands: Commands::new(node, forced_epoch, Arc::clone(&service)),
            mailboxes: Mailboxes::new(Arc::clone(&service.metrics)),
            service,
            host,
            queue,
            node,
            feed: Feed::default(),
            full_sessions: FullSessions::default(),
            propagation: tokio::sync::Mutex::default(),
            skipping: Skipping::default(),
            snapshots: Mutex::default(),
            behind: watch::Sender::new(false),
            subscriptions_seen: AtomicU64::new(0),
            importing: Arc::default(),
            readers: Semaphore::new(refill::READERS_MAX),
            account,
            offer: Offer::default(),
            activity: Activity::new(),
            has_missed_duties: AtomicBool::new(false),
            has_seen_loss: AtomicBool::new(false),
            applying: tokio::sync::Mutex::default(),
            machine: RwLock::new(Machine::new(node)),
            subscription: Mutex::default(),
            pinned_basis: Mutex::default(),
            forced_epoch,
            started_at: Instant::now(),
            started_ms: AtomicI64::new(0),
        })
    }

    /// Loads the state, fills `slot`, and follows the log. Returns why it has failed.
    pub async fn run(self: &Arc<Self>, slot: &Slot) -> ErrorBody {
        let end =
            match self.service.relay.request_counts(&self.host, self.queue, false, false).await {
                Ok(counts) => counts.stream_end,
                Err(error) => return error,
            };
        let joined = self.commands.ask(&Command::Join { broker: self.service.catalog.me().0 });
        let serving = async {
            joined.answer().await?;
            if self.is_outdated() {
                return self.watch_elections(slot).await;
            }
            // The first clients of a new log do not wait for its steward.
            limits::upgrade(self).await?;
            self.report_loss().await?;
            slot.send_replace(Some(TopicLog { hub: Arc::clone(self) }));
            tokio::select! {
                failed = steward::run(self) => failed,
                failed = self.watch_progress() => failed,
                never = lagging::watch(self) => Ok(never),
            }
        };
        // The set polls the upkeep's many timers only when one of them is due, not for each record.
        let mut serving = FuturesUnordered::from_iter([serving]);
        let append = |batch: &Content| {
            // The watch for a stalled log starts here, because that log returns no record.
            self.activity.wake();
            match self.basis() {
                Some(basis) => self.publish(&basis.added_to(batch), vec![self.queue]),
                None => self.publish(batch, vec![self.queue]),
            }
        };
        let Err(error) = tokio::select! {
            failed = reader::run(self, end) => failed,
            failed = self.commands.append_all(append) => failed,
            failed = serving.select_next_some() => failed,
            failed = self.watch_elections(slot) => failed,
        };
        // Both the reader and the commands from before a loss fail with this code.
        if error.code == ErrorCode::NotAllowed {
            self.note_loss();
        }
        error
    }

    pub fn note_loss(&self) {
        self.has_seen_loss.store(true, Ordering::Relaxed);
    }

    /// Whether the next hub must report a loss, because no election has recorded it.
    pub fn has_unreported_loss(&self) -> bool {
        self.has_seen_loss.load(Ordering::Relaxed) && !self.is_outdated()
    }

    /// Fails every command, and ends every connection.
    pub fn close(&self) {
        self.commands.close();
        self.mailboxes.close();
        self.set_subscription(None);
        self.behind.send_replace(false);
        *self.machine_mut() = Machine::new(self.node);
    }

    pub fn machine(&self) -> RwLockReadGuard<'_, Machine> {
        self.machine.read()
    }

    pub fn machine_within(&self, wait: Duration) -> Option<RwLockReadGuard<'_, Machine>> {
        self.machine.try_read_for(wait)
    }

    pub fn machine_mut(&self) -> RwLockWriteGuard<'_, Machine> {
        self.machine.write()
    }

    pub fn is_applying(&self) -> bool {
        self.machine.try_read().is_none()
    }

    /// Reads the state on another thread, because a large one would hold up the runtime.
    pub async fn read_paused<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Machine) -> T + Send + 'static,
    ) -> Result<T, ErrorBody> {
        let hub = Arc::clone(self);
        let _paused = self.applying.lock().await;
        tokio::task::spawn_blocking(move || read(&hub.machine())).await.map_err(|_| unavailable())
    }

    /// The log time. It is never ahead, so nothing expires early (G15).
    pub fn now_ms(&self) -> u64 {
        self.elapsed_ms().saturating_add_signed(self.started_ms.load(Ordering::Relaxed))
    }

    /// When the log time will be `at_ms`, unless no clock reaches that.
    pub fn instant_of(&self, at_ms: u64) -> Option<Instant> {
        Instant::now().checked_add(Duration::from_millis(at_ms.saturating_sub(self.now_ms())))
    }

    pub fn set_time(&self, log_ms: u64) {
        let started_ms = log_ms.cast_signed() - self.elapsed_ms().cast_signed();
        self.started_ms.store(started_ms, Ordering::Relaxed);
    }

    /// The most memory for the state, and as much again for the connections' inboxes.
    pub fn default_memory_limit(&self) -> u64 {
        self.account.ledger.default_memory_limit
    }

    pub fn publish(
        &self,
        content: &Content,
        queues: Vec<QueueId>,
    ) -> BoxFuture<'static, Result<(), ErrorBody>> {
        let Content { exchange, routing_key, headers, properties, body, .. } = content.clone();
        let route = Arc::new(Route::new(AddressPermit::OF_BROKER, exchange, routing_key, queues));
        let message = Message {
            headers: headers.as_deref(),
            properties,
            body: &body,
            permit: MessagePermit::OF_BROKER,
        };
        self.service.publish(&self.host, &route, &message)
    }

    /// Whether an unclean election may have removed records that this hub has applied.
    pub fn is_outdated(&self) -> bool {
        self.service.catalog.last_forced_epoch(self.queue) > Some(self.forced_epoch)
    }

    pub fn set_subscription(&self, subscription: Option<Subscription>) {
        *self.subscription.lock() = subscription;
    }

    /// Keeps the subscription's present progress as the basis of all commands.
    pub fn pin_basis(&self) {
        *self.pinned_basis.lock() = self.read_basis();
    }

    pub fn unpin_basis(&self) {
        *self.pinned_basis.lock() = None;
    }

    /// Whether the log of `epoch` may lack records that this hub has applied, for all that it knows.
    /// Only the reader's attach in that epoch rules out a loss that no election has recorded (G24).
    pub fn awaits_attach_in(&self, epoch: Epoch) -> bool {
        self.basis().is_some_and(|basis| basis.epoch < epoch)
    }

    /// The offset after the last record that has reached this broker.
    pub fn received_end(&self) -> Option<u64> {
        self.read_basis().map(|basis| basis.end.0)
    }

    fn basis(&self) -> Option<Basis> {
        let pinned = *self.pinned_basis.lock();
        pinned.or_else(|| self.read_basis())
    }

    fn read_basis(&self) -> Option<Basis> {
        let progress = self.subscription.lock().as_ref()?.read_progress()?;
        Some(Basis { epoch: progress.epoch, end: progress.next })
    }

    pub fn reaches_leader(&self) -> bool {
        self.service.check_leaders_reachable(std::iter::once(self.queue)).is_ok()
    }

    /// Subscribers may hold the packet ids of lost deliveries, and would discard new ones (G20).
    async fn report_loss(&self) -> Result<(), ErrorBody> {
        let rules = self.machine().rules();
        if self.has_unreported_loss() && rules >= Rules::V3 {
            self.commands.ask(&Command::ReportLoss).await?;
        }
        self.has_seen_loss.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// The reader would notice only at the next record, which a lost subscription never gets.
    async fn watch_elections(&self, slot: &Slot) -> Result<Infallible, ErrorBody> {
        let mut pacer = self.activity.pacer(CHECK_INTERVAL);
        while !self.is_outdated() {
            // The monitor watches only the hubs that have loaded.
            let is_loading = slot.borrow().is_none();
            pacer.rest(is_loading).await;
        }
        Err(ErrorBody::unknown(ErrorCode::Stale, "it has had an unclean leader election"))
    }

    /// Fails if the clients would be better off on another broker.
    async fn watch_progress(&self) -> Result<Infallible, ErrorBody> {
        let mut offset = 0;
        let mut stalled_checks = 0;
        let mut pacer = self.activity.pacer(CHECK_INTERVAL);
        while stalled_checks < STALLED_CHECKS_MAX && self.reaches_leader() {
            pacer.rest(self.commands.has_unanswered()).await;
            let before = offset;
            offset = self.machine().offset();
            let is_stalled = before == offset && self.commands.has_unanswered();
            stalled_checks = if is_stalled { stalled_checks + 1 } else { 0 };
        }
        Err(ErrorBody::unknown(ErrorCode::TimedOut, "its leader is unreachable or stores nothing"))
    }

    fn elapsed_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }
}

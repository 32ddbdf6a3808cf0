//! Leader lookup, and waiting for a queue's leader to change. One task checks all waiters when the
//! catalog changes, so that a declaration does not wake every subscription of the broker.

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::publish::{LeaderLookup, Leadership};
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::subscription::KeyRules;
use crate::metadata::Catalog;

/// After a check of the waiters, the task pauses for this many times as long as the check took.
const PAUSE_FACTOR: u32 = 10;

/// A shorter pause is skipped, because the timer would round it up.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Keeps the pause short, because a new leader delivers nothing until its consumers are back.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The relay's view of the cluster metadata.
pub(super) trait ClusterView: Send + Sync {
    fn leadership(&self, queue: QueueId) -> Leadership;

    /// The follower from which this broker should read a stream. `None` means the leader.
    fn read_follower(&self, stream: QueueId) -> Option<BrokerIncarnation>;

    /// The error for a queue that is [`Leadership::Stopped`].
    fn stopped_error(&self, queue: QueueId) -> ErrorBody;

    /// See [`LeaderLookup::awaited_brokers`].
    fn awaited_brokers(&self, _queue: QueueId) -> Option<String> {
        None
    }

    /// This broker's incarnation, if it is registered.
    fn own_incarnation(&self) -> Option<BrokerIncarnation>;

    /// A counter that changes whenever a leadership or an ISR does.
    fn versions(&self) -> watch::Receiver<u64>;

    /// The other live brokers.
    fn other_brokers(&self) -> Vec<BrokerIncarnation>;

    /// Whether the broker is registered.
    fn is_live(&self, broker: BrokerIncarnation) -> bool;

    /// A counter that changes whenever a queue's options do.
    fn definitions_version(&self) -> u64;

    /// `None` unless the queue deduplicates by key.
    fn key_rules(&self, queue: QueueId) -> Option<KeyRules>;

    /// Whether a queue of `host` deduplicates by message id.
    fn checks_message_ids(&self, _host: &VirtualHost) -> bool {
        false
    }

    /// Whether a limit or the TTL of the queue could remove a message that returns to it.
    fn may_drop_returned(&self, _queue: QueueId) -> bool {
        false
    }

    /// Whether the view may lack recent changes.
    fn may_be_stale(&self) -> bool {
        false
    }
}

impl ClusterView for Catalog {
    fn leadership(&self, queue: QueueId) -> Leadership {
        match self.leader(queue) {
            // A queue that is missing from a partly loaded cache may still exist.
            Leadership::Deleted if !self.is_complete() => Leadership::Vacant,
            known @ (Leadership::Led(_)
            | Leadership::Vacant
            | Leadership::Stopped
            | Leadership::Deleted) => known,
        }
    }

    fn may_drop_returned(&self, queue: QueueId) -> bool {
        self.effective_queue(queue).is_none_or(|queue| {
            let limits = &queue.limits;
            limits.max_length.or(limits.max_bytes).or(limits.message_ttl_ms).is_some()
        })
    }

    fn read_follower(&self, stream: QueueId) -> Option<BrokerIncarnation> {
        self.follower_to_read(stream).map(|record| record.incarnation)
    }

    fn stopped_error(&self, queue: QueueId) -> ErrorBody {
        LeaderLookup::stopped_error(self, queue)
    }

    fn awaited_brokers(&self, queue: QueueId) -> Option<String> {
        LeaderLookup::awaited_brokers(self, queue)
    }

    fn own_incarnation(&self) -> Option<BrokerIncarnation> {
        let mut live = self.live_brokers().into_iter().map(|record| record.incarnation);
        live.find(|incarnation| incarnation.broker == self.me())
    }

    fn versions(&self) -> watch::Receiver<u64> {
        self.changes()
    }

    fn other_brokers(&self) -> Vec<BrokerIncarnation> {
        let live = self.live_brokers().into_iter().map(|record| record.incarnation);
        live.filter(|other| other.broker != self.me()).collect()
    }

    fn is_live(&self, broker: BrokerIncarnation) -> bool {
        self.live_brokers().iter().any(|record| record.incarnation == broker)
    }

    fn definitions_version(&self) -> u64 {
        self.routing_version()
    }

    fn key_rules(&self, queue: QueueId) -> Option<KeyRules> {
        self.effective_queue(queue).as_deref().and_then(KeyRules::of)
    }

    fn checks_message_ids(&self, host: &VirtualHost) -> bool {
        self.checks_message_ids_since(host).is_some()
    }

    fn may_be_stale(&self) -> bool {
        !self.is_up_to_date()
    }
}

/// The cluster view, and those who wait for it to change.
pub(super) struct Leaders {
    pub cluster: Arc<dyn ClusterView>,
    waiters: Mutex<Waiters>,
}

/// Holds at most one entry per subscription or open request.
#[derive(Default)]
struct Waiters {
    last_key: u64,
    by_key: FxHashMap<u64, Waiter>,
}

struct Waiter {
    queue: QueueId,
    seen: Seen,
    /// Dropping the sender wakes the waiter.
    _wake: oneshot::Sender<()>,
}

/// What a waiter wants to see change.
#[derive(Clone, Copy)]
enum Seen {
    Leadership(Leadership),
    ReadFollower(Option<BrokerIncarnation>),
}

/// Removes a waiter when its future is dropped.
struct Registration<'a> {
    leaders: &'a Leaders,
    key: u64,
}

impl Leaders {
    /// Spawns the task that wakes waiters until `shutdown`.
    pub fn start(cluster: Arc<dyn ClusterView>, shutdown: CancellationToken) -> Arc<Leaders> {
        let versions = cluster.versions();
        let leaders = Arc::new(Leaders { cluster, waiters: Mutex::default() });
        tokio::spawn(shutdown.run_until_cancelled_owned(Arc::clone(&leaders).run(versions)));
        leaders
    }

    pub fn of(&self, queue: QueueId) -> Leadership {
        self.cluster.leadership(queue)
    }

    /// Waits until the queue's leadership differs from `seen`.
    pub async fn changed(&self, queue: QueueId, seen: Leadership) {
        self.outdated(queue, Seen::Leadership(seen)).await;
    }

    /// Waits until the follower from which to read a stream differs from `seen`.
    pub async fn read_follower_changed(&self, stream: QueueId, seen: Option<BrokerIncarnation>) {
        self.outdated(stream, Seen::ReadFollower(seen)).await;
    }

    async fn outdated(&self, queue: QueueId, seen: Seen) {
        let (wake, woken) = oneshot::channel();
        let _registration = self.register(Waiter { queue, seen, _wake: wake });
        // Check after registering, so that no change is missed.
        if self.is_current(queue, seen) {
            let _sender_dropped = woken.await;
        }
    }

    /// Waits until the queue is deleted, has stopped, or is led by a broker other than `leader`.
    pub async fn replaced(&self, queue: QueueId, leader: BrokerIncarnation) {
        let is_replaced = |leadership| match leadership {
            Leadership::Led(term) => term.incarnation != leader,
            Leadership::Vacant => false,
            Leadership::Stopped | Leadership::Deleted => true,
        };
        self.until(queue, is_replaced).await;
    }

    /// Waits until the queue's leadership satisfies `holds`.
    pub async fn until(&self, queue: QueueId, holds: impl Fn(Leadership) -> bool) {
        loop {
            let seen = self.of(queue);
            if holds(seen) {
                return;
            }
            self.changed(queue, seen).await;
        }
    }

    fn is_current(&self, queue: QueueId, seen: Seen) -> bool {
        match seen {
            Seen::Leadership(leadership) => self.of(queue) == leadership,
            Seen::ReadFollower(follower) => self.cluster.read_follower(queue) == follower,
        }
    }

    fn register(&self, waiter: Waiter) -> Registration<'_> {
        let mut waiters = self.waiters();
        waiters.last_key += 1;
        let key = waiters.last_key;
        waiters.by_key.insert(key, waiter);
        Registration { leaders: self, key }
    }

    async fn run(self: Arc<Self>, mut versions: watch::Receiver<u64>) {
        while versions.changed().await.is_ok() {
            let started = Instant::now();
            self.wake_outdated();
            let pause = started.elapsed() * PAUSE_FACTOR;
            if pause >= PAUSE_MIN {
                tokio::time::sleep(pause.min(PAUSE_MAX)).await;
            }
        }
    }

    fn wake_outdated(&self) {
        let entry = |(key, waiter): (&u64, &Waiter)| (*key, waiter.queue, waiter.seen);
        let mut outdated: Vec<_> = self.waiters().by_key.iter().map(entry).collect();
        outdated.retain(|(_, queue, seen)| !self.is_current(*queue, *seen));
        let mut waiters = self.waiters();
        for (key, ..) in outdated {
            waiters.by_key.remove(&key);
        }
    }

    fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock()
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.leaders.waiters().by_key.remove(&self.key);
    }
}

//! What the channels of a connection share: the client, the output, the publishes in flight and the
//! inbox through which other tasks wake the connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bellwether_amqp::{Exception, Field, Method, Table};
use bellwether_cluster::config::{BrokerConfig, Limits};
use bellwether_cluster::stats::{ClientMeters, ConnectionConsumers, ExchangeCounts};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_shard::shard::input::PublishOrigin;
use bellwether_telemetry::memory::{MemoryRetry, Uploader};
use bellwether_telemetry::overshoot::Overshoot;
use bytes::BytesMut;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::channel::{Completion, Routes};
use bellwether_frontends_common::Published;
use bellwether_frontends_common::errors::refused;
use bellwether_frontends_common::outbound::{ChannelId, Holder, Outbound};
use bellwether_frontends_common::topology::Client;
use bellwether_frontends_common::upkeep::{Health, OutputMemory, Unwritten};

/// A running operation. It yields its channel's number and its result.
pub(crate) type Operation = BoxFuture<'static, (u16, Result<Completion, Exception>)>;
/// Wakes the channel of a subscription.
pub(crate) type Waker = Arc<dyn Fn() + Send + Sync>;

/// The state of a connection that its channels use.
pub(crate) struct Context {
    pub client: Client,
    pub login: String,
    pub capabilities: Capabilities,
    pub config: Arc<BrokerConfig>,
    pub frame_max: usize,
    pub now: Instant,
    pub health: Health,
    /// Encoded frames that the socket has not accepted yet.
    pub output: BytesMut,
    pub output_memory: OutputMemory,
    /// The length of the prefix of `output` that ends with the last delivery.
    pub delivery_bytes: usize,
    /// The channel and the tag of each delivery in `output` that needs an ack.
    pub unwritten: Unwritten<(ChannelId, u64)>,
    /// Cleared when the connection begins to close.
    pub delivers: bool,
    /// Channels that have messages for which the output had no capacity.
    pub starved: BTreeSet<u16>,
    pub routes: Routes,
    pub outbound: Outbound,
    pub published: Published,
    pub exchange_counts: ExchangeCounts,
    /// The queues of the publishes since the last update of the metrics.
    pub new_targets: Vec<QueueId>,
    pub meters: ClientMeters,
    /// `None` for a connection that is not listed.
    pub consumer_index: Option<ConnectionConsumers>,
    /// A publish is waiting for the memory alarm to clear.
    pub blocked_by_memory: bool,
    pub memory_retry: MemoryRetry,
    /// Keeps the publishes without confirms waiting at a cap.
    pub holder: Arc<Holder>,
    /// Set for the target of a shovel within the virtual host.
    pub link_overshoot: Option<Arc<Overshoot>>,
    /// What the socket had received when the connection last advanced.
    pub received_bytes: u64,
    /// Each body that is partly received, and does not wait for memory, holds a reference.
    pub partial_bodies: Arc<()>,
    /// So does each body that has waited long for memory.
    pub waiting_bodies: Arc<()>,
    pub uploader: Uploader,
    /// At most one per channel.
    pub operations: FuturesUnordered<Operation>,
    /// The memory of all channels' backlogs.
    pub backlog_bytes: usize,
    pub inbox: Arc<Inbox>,
    pub last_opening: u64,
}

impl Context {
    /// When a connection that waits for memory asks again.
    pub fn memory_check_at(&mut self) -> Instant {
        self.memory_retry.next(&self.client.service.metrics.memory, self.now)
    }

    pub fn overshoot(&self) -> &Overshoot {
        self.link_overshoot.as_ref().unwrap_or(&self.client.inbox_budget.overshoot)
    }

    pub fn limits(&self) -> &Limits {
        &self.config.limits
    }

    /// Tells the uploader whether the message that is being received goes to a full queue.
    #[inline]
    pub fn note_targets(&self, queues: &[QueueId]) {
        let full = &self.client.service.metrics.memory.full_queues;
        self.uploader.set_for_full_queue(full.includes_any(queues));
    }

    pub fn consumes(&self) -> bool {
        self.inbox.subscriptions.load(Ordering::Relaxed) > 0
    }

    pub fn has_waiting_body(&self) -> bool {
        Arc::strong_count(&self.waiting_bodies) > 1
    }

    pub fn interleaves_bodies(&self) -> bool {
        Arc::strong_count(&self.partial_bodies) > 2
    }

    pub fn has_partial_body(&self) -> bool {
        Arc::strong_count(&self.partial_bodies) > 1
    }

    pub fn send(&mut self, channel: ChannelId, method: &Method) {
        method.encode(channel.number, &mut self.output);
    }

    pub fn new_channel_id(&mut self, number: u16) -> ChannelId {
        self.last_opening += 1;
        ChannelId { number, opening: self.last_opening }
    }

    /// Whether deliveries must wait for the socket.
    pub fn is_output_full(&self) -> bool {
        self.output_memory.is_full(&self.output)
    }

    /// Discards the output and releases its memory.
    pub(super) fn free_output(&mut self) {
        self.output_memory.free(&mut self.output);
        self.delivery_bytes = 0;
    }

    /// The tag of a channel's first unwritten delivery. All its later ones are unwritten too.
    pub fn first_unwritten_tag(&self, channel: ChannelId) -> Option<u64> {
        let (_, tag) = self.unwritten.deliveries().find(|(owner, _)| *owner == channel)?;
        Some(*tag)
    }

    pub fn wake_when_drained(&mut self, channel: ChannelId) {
        self.starved.insert(channel.number);
    }

    /// The waker for a new subscription. It counts against the consumer limit until it is dropped.
    /// A channel's first one is exempt, because the client was offered that channel.
    pub fn consumer_waker(&self, channel: ChannelId, is_first: bool) -> Result<Waker, Exception> {
        let registration = Registration(Arc::clone(&self.inbox));
        let others = self.inbox.subscriptions.fetch_add(1, Ordering::Relaxed);
        if !is_first {
            self.client.admission.one_more("consumers", others).map_err(refused)?;
        }
        Ok(Arc::new(move || registration.wake(channel.number)))
    }

    /// A function that makes `channel` advance.
    pub fn waker(&self, channel: ChannelId) -> Waker {
        let inbox = Arc::clone(&self.inbox);
        Arc::new(move || inbox.wake(channel.number))
    }
}

struct Registration(Arc<Inbox>);

impl Registration {
    fn wake(&self, channel: u16) {
        self.0.wake(channel);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.subscriptions.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Events from other tasks. Bounded by the publishes in flight and by the number of channels.
#[derive(Default)]
pub(crate) struct Inbox {
    events: Mutex<Events>,
    pub arrived: Notify,
    subscriptions: AtomicUsize,
}

#[derive(Default)]
pub(super) struct Events {
    pub outcomes: Vec<(u64, Result<(), ErrorBody>)>,
    /// Channels whose subscriptions have new events.
    pub channels: BTreeSet<u16>,
}

impl Inbox {
    pub(super) fn events(&self) -> MutexGuard<'_, Events> {
        self.events.lock()
    }

    fn wake(&self, channel: u16) {
        self.events().channels.insert(channel);
        self.arrived.notify_one();
    }
}

impl PublishOrigin for Inbox {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.events().outcomes.extend(outcomes);
        self.arrived.notify_one();
    }
}

/// What a client announced about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capabilities {
    pub cancel_notify: bool,
    pub blocked_notify: bool,
    /// The client expects `basic.qos` without `global` to reach running consumers. py-amqp, under
    /// kombu and Celery, does so with any server but RabbitMQ.
    pub live_prefetch: bool,
    /// The client is a link that knows `link.dropped`.
    pub link_drops: bool,
}

impl Capabilities {
    pub fn of(properties: &Table) -> Capabilities {
        let has = |name: &str| match properties.get("capabilities") {
            Some(Field::Table(all)) => all.get(name) == Some(&Field::Bool(true)),
            _ => false,
        };
        Capabilities {
            cancel_notify: has("consumer_cancel_notify"),
            blocked_notify: has("connection.blocked"),
            link_drops: has(bellwether_amqp::LINK_2_CAPABILITY),
            live_prefetch: properties.get("product").and_then(Field::as_str) == Some("py-amqp"),
        }
    }
}

//! The registry of this broker's client connections. It holds what is fixed at login. Everything
//! else stays with the connection's task, which describes itself when it is asked.

pub(super) mod events;
mod offer;
pub(super) mod reports;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};

use bellwether_metadata::events::Events;
use bellwether_protocol::client::stats::{
    ChannelStats, Churn, ClientKind, ConnectionStats, ConsumerStats, StreamPublisherStats,
};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{QueueName, UserName, VirtualHost};
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::input::ConsumerKey;
use bellwether_telemetry::metrics::Counter;
pub use offer::ShedOffer;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::events::ConnectionConsumers;
use super::consumer_index::ConsumerIndex;
use super::meters::{ByteMeters, ClientMeters, ExchangeMeters};
use super::now_ms;
use crate::auth::Origin;

/// The most queues for which a connection is listed as a publisher.
pub const TARGETS_MAX: usize = 64;

/// A connection, as other tasks reach it.
pub trait ListedConnection: Send + Sync {
    /// Makes its task call [`Registration::take_commands`]. Must not block.
    fn wake(&self);

    /// The ephemeral queues that it owns.
    fn ephemeral_queues(&self) -> Vec<QueueId>;
}

/// A request to a connection's task.
pub enum Command {
    /// Describe yourself, with the channels or consumers if those are being listed.
    Inspect(ClientKind, oneshot::Sender<Inspection>),
    /// Close, and tell the client this reason.
    Close(String),
    /// Close, unless that would delete a queue or publish a will.
    Shed(ShedOffer),
}

/// The changing state of a connection.
#[derive(Debug, Default)]
pub struct Inspection {
    pub blocked: bool,
    pub consumer_count: u32,
    /// `None` if the connection did not answer.
    pub meters: Option<ClientMeters>,
    pub bytes: Option<ByteMeters>,
    pub channels: Vec<ChannelStats>,
    pub stream_publishers: Vec<StreamPublisherStats>,
    /// A native consumer has its key, because only its shard knows the rest.
    pub consumers: Vec<(ConsumerStats, Option<ConsumerKey>)>,
}

/// The open client connections. The connection limits bound their number.
pub struct Registry {
    broker: BrokerId,
    /// Whether all brokers run on this host, so that a loopback address identifies one of them.
    shares_host: bool,
    reports_clients: bool,
    table: Mutex<Table>,
    consumers: ConsumerIndex,
    events: Arc<Events>,
    /// What all connections, listed or not, have published.
    pub exchanges: ExchangeMeters,
    connections_closed: Counter,
    channels_opened: Counter,
    channels_closed: Counter,
}

#[derive(Default)]
struct Table {
    /// The number of connections registered so far.
    last_id: u64,
    by_id: BTreeMap<u64, Arc<Entry>>,
    by_name: HashMap<String, u64>,
}

/// One connection.
pub(super) struct Entry {
    pub id: u64,
    pub stats: ConnectionStats,
    channels: AtomicU32,
    has_commands: AtomicBool,
    /// A bit for each [`reports::Risk`].
    reported_risks: AtomicU8,
    /// The last queues that it has published to, oldest first.
    targets: Mutex<Vec<QueueId>>,
    /// `None` once the connection has ended.
    mailbox: Mutex<Option<Mailbox>>,
}

struct Mailbox {
    connection: Arc<dyn ListedConnection>,
    /// At most one per request that is still waiting.
    commands: Vec<Command>,
}

/// The totals that need no answer from the connections.
#[derive(Default)]
pub(super) struct Census {
    /// The numbers of connections and of channels.
    pub clients: BTreeMap<(VirtualHost, Option<UserName>), (u64, u64)>,
    /// Each ephemeral queue with its connection's name and user.
    pub owners: Vec<(QueueId, String, Option<UserName>)>,
}

/// Keeps a connection listed until it is dropped.
pub struct Registration {
    registry: Arc<Registry>,
    entry: Arc<Entry>,
    /// The numbers of the open AMQP 0-9-1 channels.
    channel_numbers: BTreeSet<u16>,
}

impl Registry {
    #[must_use]
    pub fn new(broker: BrokerId, shares_host: bool) -> Registry {
        let (table, connections_closed, channels_opened, channels_closed) = Default::default();
        Registry {
            broker,
            shares_host,
            reports_clients: false,
            table,
            consumers: ConsumerIndex::default(),
            events: Arc::default(),
            exchanges: ExchangeMeters::default(),
            connections_closed,
            channels_opened,
            channels_closed,
        }
    }

    #[must_use]
    pub fn with_events(self, events: &Arc<Events>) -> Registry {
        Registry { events: Arc::clone(events), ..self }
    }

    /// Starts the description of a new connection. `None` for one without a socket of its own,
    /// which is internal and not listed.
    #[must_use]
    pub fn describe(&self, origin: &Origin) -> Option<ConnectionStats> {
        let canonical = |at: SocketAddr| SocketAddr::new(at.ip().to_canonical(), at.port());
        let (peer, local) =
            origin.sockets.map(|(peer, local)| (canonical(peer), canonical(local)))?;
        let name = match local.ip().is_loopback() && !self.shares_host {
            true => format!("{peer} -> {local} on broker {}", self.broker),
            false => format!("{peer} -> {local}"),
        };
        let mut stats = ConnectionStats::new(self.broker, name);
        (stats.peer, stats.local) = (peer.to_string(), local.to_string());
        (stats.tls, stats.connected_at_ms) = (origin.tls, now_ms());
        Some(stats)
    }

    /// Lists a connection.
    pub fn register(
        self: &Arc<Self>,
        mut stats: ConnectionStats,
        connection: Arc<dyn ListedConnection>,
    ) -> Registration {
        let mut table = self.table.lock();
        table.last_id += 1;
        let id = table.last_id;
        // Two load balancers can use the same port for one client address.
        if table.by_name.contains_key(&stats.name) {
            stats.name = format!("{} #{id}", stats.name);
        }
        table.by_name.insert(stats.name.clone(), id);
        let mailbox = Mutex::new(Some(Mailbox { connection, commands: Vec::new() }));
        let (channels, has_commands) = Default::default();
        let entry = Arc::new(Entry {
            id,
            stats,
            channels,
            has_commands,
            reported_risks: AtomicU8::new(0),
            targets: Mutex::default(),
            mailbox,
        });
        table.by_id.insert(id, Arc::clone(&entry));
        drop(table);
        self.report(&entry, None, None);
        if entry.stats.user.is_some() {
            self.events.report(|| entry.login_event());
        }
        self.events.report(|| entry.connection_event("connection.created"));
        Registration { registry: Arc::clone(self), entry, channel_numbers: BTreeSet::new() }
    }

    /// The connections from id `from` on, oldest first.
    pub(super) fn entries(&self, from: u64) -> Vec<Arc<Entry>> {
        self.table.lock().by_id.range(from..).map(|(_, entry)| Arc::clone(entry)).collect()
    }

    pub(super) fn find(&self, name: &str) -> Option<Arc<Entry>> {
        let table = self.table.lock();
        table.by_id.get(table.by_name.get(name)?).cloned()
    }

    /// The connections that consume a queue of this name, oldest first, each with the number of
    /// those consumers.
    pub(super) fn consuming(&self, queue: &QueueName) -> Vec<(Arc<Entry>, u32)> {
        let counts = self.consumers.connections(queue).into_iter();
        let table = self.table.lock();
        counts.filter_map(|(id, count)| Some((Arc::clone(table.by_id.get(&id)?), count))).collect()
    }

    /// The part of [`Census::owners`] that concerns `queues`.
    pub(super) fn owners_of(&self, queues: &[QueueId]) -> Vec<(QueueId, String, Option<UserName>)> {
        let ephemeral: HashSet<_> =
            queues.iter().filter(|id| QueueKind::of(**id).is_ephemeral()).collect();
        if ephemeral.is_empty() {
            return Vec::new();
        }
        self.census().owners.into_iter().filter(|(queue, ..)| ephemeral.contains(queue)).collect()
    }

    /// Tells a connection to close, and stops listing it. Returns whether it existed.
    pub(super) fn close(&self, name: &str, reason: String) -> bool {
        let id = self.table.lock().by_name.get(name).copied();
        let Some(entry) = id.and_then(|id| self.remove(id)) else { return false };
        entry.send(Command::Close(reason));
        true
    }

    pub(super) fn census(&self) -> Census {
        let mut census = Census::default();
        for entry in self.entries(0) {
            let ConnectionStats { name, user, virtual_host, .. } = &entry.stats;
            let counts = census.clients.entry((virtual_host.clone(), user.clone())).or_default();
            *counts = (counts.0 + 1, counts.1 + u64::from(entry.channels()));
            let connection = entry.mailbox.lock().as_ref().map(|open| Arc::clone(&open.connection));
            let queues = connection.iter().flat_map(|open| open.ephemeral_queues());
            census.owners.extend(queues.map(|queue| (queue, name.clone(), user.clone())));
        }
        census
    }

    /// The totals of connections and channels.
    pub(super) fn churn(&self) -> Churn {
        let mut churn = Churn::default();
        churn.connections_opened.total = self.table.lock().last_id;
        churn.connections_closed.total = self.connections_closed.get();
        churn.channels_opened.total = self.channels_opened.get();
        churn.channels_closed.total = self.channels_closed.get();
        churn
    }

    fn remove(&self, id: u64) -> Option<Arc<Entry>> {
        let mut table = self.table.lock();
        let entry = table.by_id.remove(&id)?;
        table.by_name.remove(&entry.stats.name);
        Some(entry)
    }
}

impl Entry {
    pub fn channels(&self) -> u32 {
        self.channels.load(Ordering::Relaxed)
    }

    pub fn publishes_to(&self, queue: QueueId) -> bool {
        self.targets.lock().contains(&queue)
    }

    /// Asks the connection's task to describe itself. The answer fails if the connection ends.
    pub fn inspect(&self, kind: ClientKind) -> oneshot::Receiver<Inspection> {
        let (reply, answer) = oneshot::channel();
        self.send(Command::Inspect(kind, reply));
        answer
    }

    fn send(&self, command: Command) {
        let connection = {
            let mut mailbox = self.mailbox.lock();
            let Some(Mailbox { connection, commands }) = &mut *mailbox else { return };
            commands.retain(|old| match old {
                Command::Inspect(_, reply) => !reply.is_closed(),
                Command::Shed(offer) => !offer.has_expired(),
                Command::Close(_) => true,
            });
            commands.push(command);
            self.has_commands.store(true, Ordering::Release);
            Arc::clone(connection)
        };
        connection.wake();
    }
}

impl Registration {
    /// The commands that are waiting. Costs one atomic load if there are none.
    #[must_use]
    pub fn take_commands(&self) -> Vec<Command> {
        if !self.entry.has_commands.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut mailbox = self.entry.mailbox.lock();
        self.entry.has_commands.store(false, Ordering::Release);
        mailbox.as_mut().map(|open| std::mem::take(&mut open.commands)).unwrap_or_default()
    }

    /// Where the connection must add each consumer that it lists.
    #[must_use]
    pub fn consumers(&self) -> ConnectionConsumers {
        ConnectionConsumers { registry: Arc::clone(&self.registry), entry: Arc::clone(&self.entry) }
    }

    /// Lists the connection as a publisher of these queues.
    pub fn published_to(&self, queues: &[QueueId]) {
        let mut targets = self.entry.targets.lock();
        for queue in queues.iter().take(TARGETS_MAX) {
            if !targets.contains(queue) {
                if targets.len() == TARGETS_MAX {
                    targets.remove(0);
                }
                targets.push(*queue);
            }
        }
    }

    pub fn channel_opened(&self) {
        self.entry.channels.fetch_add(1, Ordering::Relaxed);
        self.registry.channels_opened.increment();
    }

    pub fn channel_closed(&self) {
        self.entry.channels.fetch_sub(1, Ordering::Relaxed);
        self.registry.channels_closed.increment();
    }

    /// Like [`Registration::channel_opened`], with the event that an AMQP 0-9-1 channel has.
    pub fn amqp_channel_opened(&mut self, number: u16) {
        self.channel_opened();
        self.channel_numbers.insert(number);
        self.registry.events.report(|| self.entry.channel_event("channel.created", number));
    }

    pub fn amqp_channel_closed(&mut self, number: u16) {
        self.channel_closed();
        self.channel_numbers.remove(&number);
        self.registry.events.report(|| self.entry.channel_event("channel.closed", number));
    }

    /// A row for one of the connection's channels, with the connection's fields filled in.
    #[must_use]
    pub fn channel(&self, number: u16) -> ChannelStats {
        let of = &self.entry.stats;
        let mut row = ChannelStats::new(of.broker, of.name.clone(), number);
        (row.user, row.virtual_host) = (of.user.clone(), of.virtual_host.clone());
        row.peer.clone_from(&of.peer);
        row
    }

    /// A row for one of the connection's consumers, with the connection's fields filled in.
    #[must_use]
    pub fn consumer(&self, queue: QueueName, tag: String) -> ConsumerStats {
        let of = &self.entry.stats;
        let mut row = ConsumerStats::new(of.broker, of.name.clone(), queue);
        (row.user, row.virtual_host) = (of.user.clone(), of.virtual_host.clone());
        row.peer.clone_from(&of.peer);
        row.client_name.clone_from(&of.client_name);
        (row.protocol, row.tag, row.active, row.ack_required) = (of.protocol, tag, true, true);
        row.newer_protocol = of.newer_protocol;
        row.protocol_version = of.protocol_version.clone().filter(|_| of.newer_protocol.is_none());
        row
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.remove(self.entry.id);
        while let Some(&number) = self.channel_numbers.first() {
            self.amqp_channel_closed(number);
        }
        self.registry.events.report(|| self.entry.connection_event("connection.closed"));
        self.registry.connections_closed.increment();
        self.registry.channels_closed.add(self.entry.channels().into());
        // A listing that still holds the entry must not keep the connection's state alive.
        let _mailbox = self.entry.mailbox.lock().take();
    }
}

#[cfg(test)]
mod tests;

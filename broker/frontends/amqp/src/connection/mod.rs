//! An AMQP connection after its handshake: one task that reads frames, advances its channels and
//! writes their output.
//!
//! *Invariant:* the loop waits only in its one `select!`. Whatever else takes time is an operation
//! of a channel, so heartbeats, confirms and other channels never wait for it. The exception
//! is the check of the login after its user has changed, during which nothing may be served.

mod close;
mod context;
mod health;
mod input;
mod listing;
mod publishing;
mod user;

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use bellwether_admission::WayIn;
use bellwether_amqp::{Exception, Frame, Method, ReplyCode, decode_frame};
use bellwether_cluster::auth::{Access, Origin};
use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::listener::Duplex;
use bellwether_cluster::stats::{CountedConnection, Registration};
use bellwether_protocol::names::VirtualHost;
use bellwether_telemetry::memory::{MemoryCharge, MemoryRetry, Pool, Uploader};
use bytes::{Bytes, BytesMut};
use close::Ending;
use context::{Capabilities, Inbox};
pub(super) use context::{Context, Waker};
use futures::StreamExt;
use futures::future::BoxFuture;
use input::InputMemory;
use rustc_hash::FxHashMap;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::channel::{Channel, Routes};
use super::failure::Failure;
use super::listener::{Opened, Sessions};
use bellwether_frontends_common::errors::refused;
use bellwether_frontends_common::outbound::Holder;
use bellwether_frontends_common::socket::{Socket, Transfer};
use bellwether_frontends_common::topology::Client;
use bellwether_frontends_common::upkeep::{
    FloodLimit, Health, OutputMemory, SavedLogin, Unwritten,
};
use bellwether_frontends_common::{Published, Service};

/// Bytes in the channels' backlogs at which reading pauses.
const BACKLOG_BYTES_MAX: usize = 1024 * 1024;
/// Unwritten replies, confirms and returns at which reading pauses. Deliveries do not count: a
/// blocking client may be unable to read them until its own write has finished.
const UNREAD_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The same limit while the outbox memory pool is full.
const UNREAD_BYTES_LOW_MEMORY: usize = 64 * 1024;
/// Consecutive reads before publishes are dispatched. More input makes larger batches.
const READS_MAX: usize = 8;
/// How often a waiting publish is tried again.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// One client connection.
pub(super) struct Connection {
    cx: Context,
    socket: Socket,
    /// Set while the connection is listed in the statistics.
    registration: Option<Registration>,
    counted: CountedConnection,
    /// Bounded by `channel_max`.
    channels: FxHashMap<u16, Box<Channel>>,
    channel_max: u16,
    /// Channels to advance before the loop waits again.
    touched: BTreeSet<u16>,
    /// Where the next round of the touched channels begins.
    first_channel: u16,
    /// Channels that have a deadline.
    timed: HashMap<u16, Instant>,
    /// Channels that cannot track more confirms.
    full: BTreeSet<u16>,
    changes: watch::Receiver<u64>,
    /// Zero if heartbeats are off.
    heartbeat: Duration,
    login: SavedLogin,
    /// The secret of a `connection.update-secret` that has not been checked yet.
    new_secret: Option<Bytes>,
    is_blocked: bool,
    /// No frame behind this publish is handled, so that no ack overtakes it.
    waiting_publish: Option<Frame>,
    /// It waits for `max-bytes`, and not only for its channel.
    waits_for_room: bool,
    /// The first failure after the connection began to close.
    late_failure: Option<Failure>,
    /// This connection's share of the broker's unconfirmed bytes.
    counted_bytes: u64,
    /// A link's unconfirmed bytes count here instead while they wait for space.
    blocked_link_memory: MemoryCharge,
    input: InputMemory,
    flood: FloodLimit,
}

impl Sessions for Service {
    fn admit<'a>(&'a self, host: &'a VirtualHost) -> BoxFuture<'a, Result<(), Exception>> {
        Box::pin(async move { Service::admit(self, host).await })
    }

    fn count<'a>(
        &'a self,
        way_in: WayIn,
        access: Access,
        origin: &'a Origin,
        config: &'a BrokerConfig,
    ) -> BoxFuture<'a, Result<CountedConnection, Exception>> {
        Box::pin(async move {
            let admission = self.admission.open(way_in, access, origin.address, &config.limits);
            admission.connect(&self.counts).await.map_err(refused)
        })
    }

    fn serve(self: Arc<Self>, socket: Box<dyn Duplex>, opened: Opened) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let _open = self.track_connection();
            Box::new(Connection::new(self, socket, opened)).run().await;
        })
    }
}

impl Connection {
    pub fn new(service: Arc<Service>, stream: Box<dyn Duplex>, opened: Opened) -> Connection {
        let stats = listing::describe(&service.registry, &opened);
        let way_in = opened.way_in();
        let Opened { user, proof, logins, login, host, origin, frame_max, config, .. } = opened;
        let now = Instant::now();
        let access = Access::new(user, host.clone());
        let admission = service.admission.open(way_in, access, origin.address, &config.limits);
        let uploader = Uploader::in_host(&service.metrics, &host);
        let client = Client::new(Arc::clone(&service), host, admission);
        let inbox = Arc::new(Inbox::default());
        let woken_by_eviction = Arc::clone(&inbox);
        let output_memory =
            OutputMemory::new(&client, move || woken_by_eviction.arrived.notify_one());
        let holder = Arc::new(Holder::AtCaps(Arc::clone(&client.inbox_budget.overshoot)));
        let mut cx = Context {
            client,
            login,
            capabilities: Capabilities::of(&opened.client_properties),
            config,
            frame_max,
            now,
            health: Health::with_heartbeats(now, opened.heartbeat),
            output: BytesMut::new(),
            output_memory,
            delivery_bytes: 0,
            unwritten: Unwritten::default(),
            delivers: true,
            starved: BTreeSet::new(),
            routes: Routes::default(),
            outbound: service.new_outbound(),
            published: Published::default(),
            exchange_counts: Default::default(),
            new_targets: Vec::new(),
            meters: Default::default(),
            consumer_index: None,
            blocked_by_memory: false,
            memory_retry: MemoryRetry::default(),
            holder,
            link_overshoot: None,
            received_bytes: 0,
            partial_bodies: Arc::default(),
            waiting_bodies: Arc::default(),
            uploader,
            operations: Default::default(),
            backlog_bytes: 0,
            inbox,
            last_opening: 0,
        };
        let registration = stats.map(|stats| listing::register(stats, &cx));
        cx.consumer_index = registration.as_ref().map(Registration::consumers);
        Connection {
            registration,
            counted: opened.counted,
            cx,
            socket: Socket::new(stream, opened.read_buffer, now),
            channels: FxHashMap::default(),
            channel_max: opened.channel_max,
            touched: BTreeSet::new(),
            first_channel: 0,
            timed: HashMap::new(),
            full: BTreeSet::new(),
            changes: service.catalog.changes(),
            heartbeat: opened.heartbeat,
            // The user may have changed during the handshake.
            login: SavedLogin::new(
                logins,
                proof,
                origin.address,
                SavedLogin::UNKNOWN_USERS_VERSION,
            ),
            new_secret: None,
            is_blocked: false,
            waiting_publish: None,
            waits_for_room: false,
            late_failure: None,
            counted_bytes: 0,
            blocked_link_memory: MemoryCharge::new(&service.metrics, Pool::Links, 0),
            input: InputMemory::new(&service.metrics),
            flood: FloodLimit::default(),
        }
    }

    /// Serves the client until the connection has closed.
    pub async fn run(mut self: Box<Self>) {
        self.cx.client.inbox_budget.overshoot.grant_first_publishes();
        let closing = self.cx.client.service.closing();
        let ending = loop {
            if let Err(ending) = self.step(&closing).await {
                break ending;
            }
        };
        // A stopping broker may not wait for the end of the close, so its events come first.
        for channel in self.channels.values_mut() {
            channel.unlist_consumers();
        }
        self.registration = None;
        self.counted.release();
        // Boxed, so that an open connection does not carry the memory of its close.
        Box::pin(self.close(ending)).await;
    }

    /// One round of the loop: applies the changes of the user, or else does all the work that needs
    /// no waiting and then handles one event.
    async fn step(&mut self, closing: &CancellationToken) -> Result<(), Ending> {
        if self.has_user_changes() {
            Box::pin(self.apply_user_changes()).await?;
            return self.handle_input();
        }
        self.cx.client.check_ending(&self.socket);
        if self.waiting_publish.is_some() {
            self.handle_input()?;
        }
        self.check_departure()?;
        self.advance()?;
        self.check_evicted()?;
        let reads = self.may_read();
        let login_changed = self.login.changed();
        tokio::select! {
            biased;
            () = closing.cancelled() => Err(self.cx.client.service.closing_reason().into()),
            () = login_changed => {
                self.cx.now = Instant::now();
                Ok(())
            }
            handled = self.wait(reads) => handled,
        }
    }

    /// A connection that waits at a tenant's limit is not read, so its end must be looked for.
    fn check_departure(&mut self) -> Result<(), Ending> {
        let waits_at_limit = self.waits_for_room || self.cx.outbound.is_capped();
        if !waits_at_limit || self.lacks_input_memory() {
            return Ok(());
        }
        let must_end = match self.cx.link_overshoot {
            // A link sends again whatever was not confirmed.
            Some(_) => self.socket.read_ahead_to_end(),
            None => self.cx.client.check_departure(&mut self.socket),
        };
        self.account_input();
        if must_end { Err(Ending::Disconnected) } else { Ok(()) }
    }

    /// Waits for the next event and handles it.
    async fn wait(&mut self, reads: bool) -> Result<(), Ending> {
        let timers = self.timed.values().copied().chain(self.cx.outbound.wake_at());
        let check_at = self.waiting_publish.as_ref().map(|_| self.cx.now + ROOM_CHECK_INTERVAL);
        let retry_at = self.input.is_waiting().then(|| self.cx.memory_check_at());
        let wake_at =
            timers.chain(check_at).chain(retry_at).fold(self.cx.health.next_check(), Instant::min);
        let socket = &mut self.socket;
        let cx = &mut self.cx;
        let is_flooded = self.flood.is_paused();
        let publishes = cx.outbound.bytes() > 0;
        let transfer = tokio::select! {
            transfer = poll_fn(|task| socket.poll_transfer(task, &mut cx.output, reads)) => Some(transfer),
            () = cx.inbox.arrived.notified() => None,
            Some((number, result)) = cx.operations.next() => {
                cx.now = Instant::now();
                self.touched.insert(number);
                if let Some(channel) = self.channels.get_mut(&number) {
                    channel.complete(result, cx)?;
                }
                None
            }
            // Only connections with publishes in flight are woken by a change of the topology.
            Ok(()) = self.changes.changed(), if publishes => {
                cx.outbound.recheck_leaders();
                None
            }
            () = poll_fn(|task| self.flood.poll_open(task)), if is_flooded => None,
            () = tokio::time::sleep_until(wake_at.into()) => None,
        };
        self.cx.now = Instant::now();
        if !reads {
            self.cx.health.note_reading_paused(self.cx.now);
        }
        match transfer {
            Some(transfer) => self.handle_transfer(transfer),
            None => Ok(()),
        }
    }

    fn handle_transfer(&mut self, mut transfer: Transfer) -> Result<(), Ending> {
        for reads in 1.. {
            match transfer {
                Transfer::Ended => return Err(Ending::Disconnected),
                Transfer::Wrote(bytes) => {
                    self.note_write(bytes);
                    break;
                }
                // The loop handles this input once it has applied the changes.
                Transfer::Read { .. } if self.has_user_changes() => break,
                Transfer::Read { filled } => {
                    self.handle_input()?;
                    self.account_input();
                    let wants_more = filled && reads < READS_MAX && self.new_secret.is_none();
                    if !wants_more || !self.may_read() {
                        break;
                    }
                }
            }
            // The loop polls the socket again with its own waker before it waits.
            let mut task = std::task::Context::from_waker(std::task::Waker::noop());
            let Poll::Ready(next) = self.socket.poll_read(&mut task) else { break };
            transfer = next;
            self.cx.now = Instant::now();
        }
        Ok(())
    }

    fn note_write(&mut self, bytes: usize) {
        let cx = &mut self.cx;
        cx.delivery_bytes = cx.delivery_bytes.saturating_sub(bytes);
        cx.unwritten.advance(self.socket.written);
        if self.socket.is_broken {
            cx.delivers = false;
        }
        cx.output_memory.shrink(&mut cx.output);
    }

    fn may_read(&self) -> bool {
        self.cx.backlog_bytes < BACKLOG_BYTES_MAX
            && !self.lacks_input_memory()
            && !self.input.is_waiting()
            && self.has_room_for_replies()
            && self.full.is_empty()
            && self.waiting_publish.is_none()
            && !self.cx.outbound.is_capped()
            && !self.flood.is_paused()
            && !self.has_too_many_publishes()
    }

    fn has_room_for_replies(&self) -> bool {
        let unread = self.cx.output.len() - self.cx.delivery_bytes;
        if unread < UNREAD_BYTES_LOW_MEMORY {
            return true;
        }
        unread < UNREAD_BYTES_MAX && !self.cx.output_memory.is_low()
    }

    /// Handles all complete frames of the input.
    fn handle_input(&mut self) -> Result<(), Ending> {
        let mut last_number = 0;
        // The methods that were answered at once, which count toward the flood limit.
        let mut answered = 0;
        let frame_max = self.input_frame_max();
        // What follows a new secret is handled with the new rights.
        while self.new_secret.is_none()
            && let Some(frame) = self.next_frame(frame_max)?
        {
            let number = match frame {
                Frame::Heartbeat => continue,
                Frame::Method { channel: 0, payload } => {
                    self.handle_control(payload)?;
                    answered += 1;
                    continue;
                }
                Frame::Method { channel, .. }
                | Frame::Header { channel, .. }
                | Frame::Body { channel, .. } => channel,
            };
            // Channel 0 goes to `touch` too, which refuses it.
            if number != last_number || number == 0 {
                self.share_settles(last_number);
                self.touch(number)?;
                last_number = number;
            }
            let has_other_channels = self.channels.len() > 1;
            if let Some(channel) = self.channels.get_mut(&number) {
                self.waits_for_room = channel.must_wait_for_room(&frame, &self.cx);
                if self.waits_for_room || has_other_channels && channel.could_be_overtaken(&frame) {
                    self.waiting_publish = Some(frame);
                    break;
                }
                let is_method = matches!(frame, Frame::Method { .. });
                let output_before = self.cx.output.len();
                channel.receive(frame, &mut self.cx)?;
                if is_method && self.cx.output.len() > output_before {
                    answered += 1;
                }
            }
        }
        self.share_settles(last_number);
        if self.flood.count_answered_requests(self.cx.now, answered) {
            self.socket.shrink();
        }
        Ok(())
    }

    #[inline]
    fn next_frame(&mut self, frame_max: usize) -> Result<Option<Frame>, Exception> {
        match self.waiting_publish.is_some() {
            true => Ok(self.waiting_publish.take()),
            false => decode_frame(&mut self.socket.input, frame_max),
        }
    }

    fn share_settles(&mut self, number: u16) {
        if let Some(channel) = self.channels.get_mut(&number) {
            channel.share_settles(&self.cx);
        }
    }

    /// Schedules a channel to advance, and creates it if its number is unused.
    fn touch(&mut self, number: u16) -> Result<(), Exception> {
        if number == 0 {
            return Err(Exception::new(ReplyCode::UnexpectedFrame, "content frame on channel 0"));
        }
        // As in RabbitMQ, the limit applies to the number of channels, not to their numbers.
        let max = self.channel_max;
        if self.channels.len() >= usize::from(max) && !self.channels.contains_key(&number) {
            let text =
                format!("number of channels opened has reached the negotiated channel_max ({max})");
            return Err(Exception::new(ReplyCode::NotAllowed, text));
        }
        if let Entry::Vacant(unused) = self.channels.entry(number) {
            self.cx.client.admission.open_channel(&mut self.counted).map_err(refused)?;
            self.cx.client.service.metrics.amqp_channels.add(1);
            if let Some(registration) = &mut self.registration {
                registration.amqp_channel_opened(number);
            }
            unused.insert(Box::new(Channel::new(self.cx.new_channel_id(number))));
        }
        self.touched.insert(number);
        Ok(())
    }

    /// Handles a method of channel 0.
    fn handle_control(&mut self, payload: Bytes) -> Result<(), Ending> {
        match Method::decode(payload)? {
            Method::ConnectionClose { .. } => return Err(Ending::Requested),
            Method::ConnectionUpdateSecret { new_secret, .. } => self.update_secret(new_secret),
            other => {
                let text = format!("unexpected method {} on channel 0", other.name());
                let exception = Exception::new(ReplyCode::ChannelError, text);
                return Err(Failure { exception, method: other.id() }.into());
            }
        }
        Ok(())
    }

    fn advance(&mut self) -> Result<(), Failure> {
        self.cx.received_bytes = self.socket.received;
        self.advance_work()?;
        self.notify_blocked();
        self.check_blocked_link()?;
        self.handle_commands()?;
        self.check_health()?;
        self.account_input();
        self.cx.output_memory.account(&mut self.cx.output, self.socket.written);
        Ok(())
    }

    /// Fails if the client was evicted. It then gets no `connection.close`.
    fn check_evicted(&self) -> Result<(), Ending> {
        if !self.cx.output_memory.is_evicted() {
            return Ok(());
        }
        let text = "the client does not read its deliveries, and others wait for the memory; lower \
                    its prefetch or raise memory-limit";
        let exception = Exception::new(ReplyCode::ConnectionForced, text);
        self.cx.client.service.connection_failed(&exception, &self.cx.client);
        Err(Ending::Disconnected)
    }

    /// Does all the work of the channels that needs no waiting.
    fn advance_work(&mut self) -> Result<(), Failure> {
        let events = std::mem::take(&mut *self.cx.inbox.events());
        self.touched.extend(events.channels);
        for (number, deadline) in &self.timed {
            if *deadline <= self.cx.now {
                self.touched.insert(*number);
            }
        }
        if !self.cx.starved.is_empty() && !self.cx.is_output_full() {
            self.touched.append(&mut self.cx.starved);
        }
        self.pump_publishes(events.outcomes);
        while !self.touched.is_empty() {
            self.advance_channels()?;
            self.pump_publishes(Vec::new());
        }
        if self.cx.starved.is_empty() && !self.cx.is_output_full() {
            self.cx.client.inbox_budget.caught_up();
        }
        Ok(())
    }

    /// Advances the touched channels, beginning after the one that last filled the output.
    fn advance_channels(&mut self) -> Result<(), Failure> {
        let mut before = std::mem::take(&mut self.touched);
        let after = before.split_off(&self.first_channel);
        for number in after.into_iter().chain(before) {
            let Some(channel) = self.channels.get_mut(&number) else { continue };
            if !self.cx.is_output_full() {
                self.first_channel = number.wrapping_add(1);
            }
            channel.advance(&mut self.cx)?;
            match channel.wake_at() {
                Some(at) => self.timed.insert(number, at),
                None => self.timed.remove(&number),
            };
            if channel.is_full() {
                self.full.insert(number)
            } else {
                self.full.remove(&number)
            };
            if channel.is_closed() {
                self.channels.remove(&number);
                self.counted.remove_channel();
                self.cx.client.service.metrics.amqp_channels.subtract(1);
                if let Some(registration) = &mut self.registration {
                    registration.amqp_channel_closed(number);
                }
            }
        }
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let metrics = &self.cx.client.service.metrics;
        metrics.amqp_channels.subtract(self.channels.len() as u64);
        metrics.publish_bytes_in_flight.subtract(self.counted_bytes);
        metrics.producers_withheld.subtract(self.is_blocked.into());
    }
}

//! The subscriptions of one connection. Those that have messages take turns at the output.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_admission::Reads;
use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::stats::Inspection;
use bellwether_protocol::client::stats::ClientKind;
use bellwether_protocol::client::{RequeueCause, Settlement};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::QueueKind;
use bellwether_stomp::{AckMode, Command, Frame, MessageId};
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use futures::future::{self, FutureExt};
use parking_lot::Mutex;

use super::feeds::{Feeds, too_slow};
use super::subscription::{Source, Style, Subscription};
use super::{Operation, Slot};
use bellwether_frontends_common::Connection;
use bellwether_frontends_common::errors::{precondition, refused};
use bellwether_frontends_common::senders::Settling;
use bellwether_frontends_common::topology::Client;

/// The turn in which the topic log hands over one message.
const FEEDS: Slot = 0;
/// The topic messages that may wait for a connection's acks: four of the largest.
const BUFFERED_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// While the outbox memory pool is full, a connection with more is closed.
const BUFFERED_BYTES_LOW_MEMORY: u64 = 1024 * 1024;
/// Beyond this, topic messages wait in the topic log unless a subscription could send one at once.
const READ_AHEAD_BYTES: u64 = 256 * 1024;
/// The memory of a buffered message, beside its headers and body.
const MESSAGE_OVERHEAD_BYTES: usize = 512;
/// How often consumer timeouts and the reachability of leaders are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A consumer timeout waits until the broker has read for this long, as the ack may be unread.
const READING_MIN: Duration = Duration::from_millis(100);

pub(super) struct Subscriptions {
    pub feeds: Feeds,
    style: Style,
    /// Boxed, because a node has room for eleven and most connections have one.
    by_slot: BTreeMap<Slot, Box<Subscription>>,
    last_slot: Slot,
    /// The slots that may have messages, and the one that had the last turn.
    ready: BTreeSet<Slot>,
    cursor: Slot,
    /// The slots that the relay has woken since.
    woken: Arc<Mutex<BTreeSet<Slot>>>,
    /// The bytes in the buffers of topic subscriptions.
    buffered: MemoryCharge,
    check_at: Option<Instant>,
    reading_since: Option<Instant>,
}

impl Subscriptions {
    pub fn new(style: Style, connection: &Connection) -> Subscriptions {
        Subscriptions {
            feeds: Feeds::default(),
            style,
            by_slot: BTreeMap::new(),
            last_slot: FEEDS,
            ready: BTreeSet::new(),
            cursor: FEEDS,
            woken: Arc::default(),
            buffered: MemoryCharge::new(&connection.client.service.metrics, Pool::Outboxes, 0),
            check_at: None,
            reading_since: None,
        }
    }

    /// The slot for a new subscription, if the connection may have it.
    pub fn new_slot(&mut self, name: &str, connection: &Connection) -> Result<Slot, Exception> {
        connection
            .client
            .admission
            .one_more("subscriptions", self.by_slot.len())
            .map_err(refused)?;
        let text = if self.find(name).is_some() {
            format!("subscription '{name}' exists already; use another id")
        } else if self.last_slot == Slot::MAX {
            "this connection has used up its subscriptions; connect again".to_owned()
        } else {
            self.last_slot += 1;
            return Ok(self.last_slot);
        };
        Err(Exception::new(ReplyCode::NotAllowed, text))
    }

    pub fn waker(&self, slot: Slot, connection: &Connection) -> Arc<dyn Fn() + Send + Sync> {
        let (woken, wake) = (Arc::clone(&self.woken), connection.waker());
        Arc::new(move || {
            woken.lock().insert(slot);
            wake();
        })
    }

    pub fn add(&mut self, slot: Slot, subscription: Subscription) {
        self.by_slot.insert(slot, Box::new(subscription));
        self.ready.insert(slot);
        self.check_at.get_or_insert_with(Instant::now);
    }

    pub fn consumed_queues(&self) -> impl Iterator<Item = QueueId> {
        self.by_slot.values().filter_map(|one| Some(one.consumer()?.queue))
    }

    /// The queue of a `/temp-queue` that is open.
    pub fn reply_queue(&self, name: &str) -> Option<QueueId> {
        let queue = self.by_slot[&self.find(name)?].consumer()?.queue;
        QueueKind::of(queue).is_reply().then_some(queue)
    }

    /// Stops a subscription's deliveries. The operation ends it.
    pub fn remove(&mut self, name: &str, client: &Client) -> Option<(Reads, Operation)> {
        let slot = self.find(name)?;
        let Subscription { reads, source, .. } = *self.by_slot.remove(&slot)?;
        let ended = match source {
            Source::Queue(consumer) => consumer.close(client.clone()),
            Source::Topic(buffer, _) => {
                self.buffered.set(self.buffered.bytes() - buffer.bytes() as u64);
                self.feeds.leave(slot).unwrap_or_else(|| future::ok(()).boxed())
            }
        };
        Some((reads, ended))
    }

    /// Stops all deliveries. The operation completes when the held messages are ready again.
    pub fn release(&mut self, connection: &Connection) -> Operation {
        let all = std::mem::replace(self, Subscriptions::new(self.style, connection)).by_slot;
        let closes = all.into_values().filter_map(|one| {
            if connection.socket.is_broken {
                one.forget_unwritten(connection.socket.written);
            }
            match one.source {
                Source::Queue(consumer) => Some(consumer.close(connection.client.clone())),
                Source::Topic(..) => None,
            }
        });
        future::join_all(closes).map(|results| results.into_iter().collect()).boxed()
    }

    /// Fails unless an `ACK` or `NACK` would settle a message.
    pub fn check_held(&self, frame: &Frame) -> Result<(), Exception> {
        let (id, _) = parse_settle(frame)?;
        let found = self.by_slot.get(&id.subscription).filter(|_| id.session == self.style.session);
        match found.is_some_and(|one| one.unacked.contains(id.delivery)) {
            true => Ok(()),
            false => Err(precondition(format!("this connection does not hold message {id}"))),
        }
    }

    /// The messages that would leave their queues through these `ACK` and `NACK` frames, which have
    /// passed [`Subscriptions::check_held`].
    pub fn removed_by(&self, frames: &[Frame]) -> Result<Settling, Exception> {
        let mut settling = Settling::default();
        // A cumulative frame covers only what the frames before it have left.
        let mut left = BTreeMap::new();
        for frame in frames {
            let (id, settlement) = parse_settle(frame)?;
            let Some(one) = self.by_slot.get(&id.subscription) else { continue };
            let Some(consumer) = one.consumer() else { continue };
            let unacked = left.entry(id.subscription).or_insert_with(|| one.unacked.clone());
            let kind = (settlement, RequeueCause::Returned);
            for ids in unacked.remove(id.delivery, one.ack == AckMode::Cumulative) {
                settling.add(consumer.queue, consumer.relayed.removed_by(kind, ids));
            }
        }
        Ok(settling)
    }

    /// Handles an `ACK` or `NACK`. With `needs_commit`, it returns the commit in the queue.
    pub fn settle(
        &mut self,
        frame: &Frame,
        needs_commit: bool,
    ) -> Result<Option<Operation>, Exception> {
        let (id, settlement) = parse_settle(frame)?;
        if id.session != self.style.session {
            return Ok(None);
        }
        let buffered_before = self.buffered.bytes();
        let commit = self.update(id.subscription, |one| {
            let commit = one.consumer().filter(|_| needs_commit).map(|of| of.next_commit());
            one.settle(id.delivery, settlement);
            commit
        });
        // A large message in a buffer can keep many acks from making space for the next one.
        if self.buffered.bytes() < buffered_before {
            self.feeds.note_progress();
        }
        self.ready.extend(commit.is_some().then_some(id.subscription));
        Ok(commit.flatten())
    }

    /// Writes waiting messages while the output has room, and runs the checks that are due.
    pub fn advance(&mut self, connection: &mut Connection, reads: bool) -> Result<(), Exception> {
        self.reading_since = reads.then(|| self.reading_since.unwrap_or(connection.now));
        self.ready.append(&mut self.woken.lock());
        self.ready.insert(FEEDS);
        while !connection.is_output_full() && !connection.socket.is_broken {
            let later = self.ready.range(self.cursor.wrapping_add(1)..).next();
            let Some(&slot) = later.or(self.ready.first()) else { break };
            self.cursor = slot;
            let to = (self.style, slot);
            let was_limited = self.buffered.bytes() > READ_AHEAD_BYTES;
            let had_messages = match slot {
                FEEDS => self.take_from_feeds(&connection.client),
                _ => self.update(slot, |one| one.deliver(to, connection)).unwrap_or(Ok(false))?,
            };
            // A delivery or an expiry may have made space for the next topic message.
            if slot != FEEDS && was_limited {
                self.ready.insert(FEEDS);
            }
            if !had_messages {
                self.ready.remove(&slot);
            }
        }
        self.feeds.check()?;
        self.check_buffered(&connection.client)?;
        self.check_consumers(connection)
    }

    /// When [`Subscriptions::advance`] is next due.
    pub fn check_at(&self) -> Option<Instant> {
        self.check_at
    }

    pub fn check_permissions(&self, client: &Client) -> Result<(), Exception> {
        self.by_slot
            .values()
            .try_for_each(|one| client.admission.consume(&one.reads))
            .map_err(refused)
    }

    /// Describes the connection and its consumers for the statistics.
    pub fn inspect(&self, connection: &Connection, kind: ClientKind) -> Inspection {
        let mut inspection = connection.inspection();
        let listed = connection.registration().filter(|_| matches!(kind, ClientKind::Consumers));
        let consumers = self.by_slot.values().filter_map(|one| Some((one, one.consumer()?)));
        for (one, consumer) in consumers.filter(|(_, of)| !QueueKind::of(of.queue).is_reply()) {
            inspection.consumer_count += 1;
            let Some(registration) = listed else { continue };
            let mut row = registration.consumer(consumer.name.clone(), one.name().to_owned());
            (row.handle, row.priority) = (consumer.relayed.handle(), consumer.priority);
            (row.prefetch, row.unacked) =
                (consumer.prefetch.unwrap_or(0), Some(one.unacked.count()));
            row.ack_required = one.ack != AckMode::Auto;
            inspection.consumers.push((row, None));
        }
        inspection
    }

    fn find(&self, name: &str) -> Option<Slot> {
        self.by_slot.iter().find(|(_, one)| one.name() == name).map(|(slot, _)| *slot)
    }

    /// Changes a subscription, and releases the memory that its buffer no longer holds.
    fn update<T>(&mut self, slot: Slot, change: impl FnOnce(&mut Subscription) -> T) -> Option<T> {
        let one: &mut Subscription = self.by_slot.get_mut(&slot)?;
        let bytes = |one: &mut Subscription| one.buffer().map_or(0, |buffer| buffer.bytes() as u64);
        let before = bytes(one);
        let result = change(one);
        self.buffered.set(self.buffered.bytes() - before + bytes(one));
        Some(result)
    }

    fn take_from_feeds(&mut self, client: &Client) -> bool {
        let Subscriptions { feeds, by_slot, ready, buffered, .. } = self;
        let has_space = buffered.bytes() <= READ_AHEAD_BYTES
            || (buffered.bytes() <= BUFFERED_BYTES_MAX && may_read_further(by_slot, client));
        has_space
            && feeds.take(|slot, message| {
                let Some(buffer) = by_slot.get_mut(&slot).and_then(|one| one.buffer()) else {
                    return;
                };
                client.note_topic_delivery(message.content.headers.as_ref());
                let headers = message.content.headers.as_ref().map_or(0, |headers| headers.len());
                let bytes = MESSAGE_OVERHEAD_BYTES + headers + message.content.body.len();
                buffer.push(Arc::clone(message), bytes);
                buffered.set(buffered.bytes() + bytes as u64);
                ready.insert(slot);
            })
    }

    fn check_buffered(&mut self, client: &Client) -> Result<(), Exception> {
        let metrics = &client.service.metrics;
        let is_low = metrics.memory.is_full(Pool::Outboxes);
        if !is_low || self.buffered.bytes() <= BUFFERED_BYTES_LOW_MEMORY {
            return Ok(());
        }
        let buffers = self.by_slot.values_mut().filter_map(|one| one.buffer());
        metrics.topic_dropped_slow.add(buffers.map(|buffer| buffer.ready() as u64).sum());
        metrics.topic_slow_disconnects.increment();
        Err(too_slow())
    }

    fn check_consumers(
        &mut self,
        Connection { client, now, .. }: &Connection,
    ) -> Result<(), Exception> {
        if self.check_at.is_none_or(|at| *now < at) {
            return Ok(());
        }
        // A topic subscription without acks holds nothing, so it needs no timer.
        let holds =
            self.by_slot.values().any(|one| one.consumer().is_some() || one.ack != AckMode::Auto);
        self.check_at = holds.then(|| *now + CHECK_INTERVAL);
        let has_read = self.reading_since.is_some_and(|since| since + READING_MIN <= *now);
        for one in self.by_slot.values().filter(|_| has_read) {
            if let Some((consumer, oldest)) = one.consumer().zip(one.unacked.oldest()) {
                consumer.check_timeout(*now - oldest, client)?;
            }
        }
        let queues = self.by_slot.values().filter_map(|one| Some(one.consumer()?.queue));
        client.service.check_leaders_reachable(queues)
    }
}

/// Whether to read on for a subscription that could send a message at once. The messages of a
/// lagging one pile up meanwhile. They stop at half of the pool, as a full pool closes the connection.
fn may_read_further(by_slot: &mut BTreeMap<Slot, Box<Subscription>>, client: &Client) -> bool {
    let mut is_one_waiting = false;
    let mut is_one_lagging = false;
    for buffer in by_slot.values_mut().filter_map(|one| one.buffer()) {
        is_one_waiting |= buffer.is_waiting();
        is_one_lagging |= buffer.ready() > 0;
    }
    let memory = &client.service.metrics.memory;
    let limit = memory.limit_of(Pool::Outboxes).unwrap_or(u64::MAX);
    let held_max = if is_one_lagging { limit / 2 } else { limit };
    is_one_waiting && memory.held(Pool::Outboxes).get() < held_max
}

fn parse_settle(frame: &Frame) -> Result<(MessageId, Settlement), Exception> {
    let settlement = match frame.flag("requeue") {
        _ if frame.command == Command::Ack => Settlement::Ack,
        Some(true) | None => Settlement::Return,
        Some(false) => Settlement::Reject,
    };
    Ok((MessageId::of(frame)?, settlement))
}

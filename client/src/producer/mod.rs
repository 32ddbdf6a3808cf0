//! Idempotent producer: assigns sequence numbers, sends messages in batches and reports each
//! message's outcome.

mod batch;
mod driver;
mod failures;
mod outcome;
mod pipe;
mod receipt;
mod reserve;
mod retry;
mod route_history;
mod sender;
mod slot;
mod window;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bellwether_protocol::client::Withheld;
use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::HEADERS_ALLOWANCE_BYTES;
use bellwether_protocol::names::{ExchangeName, ProducerName, QueueName, RoutingKey};

pub use receipt::{Confirmation, Receipt};

use crate::cluster::Cluster;
use crate::error::{FlushError, ProducerError, PublishError};
use crate::message::Message;
use crate::received::Received;
use crate::runtime::{FOREVER, spawn_guarded, yield_to_client};
use crate::spans;
use driver::{Driver, random_name};
use pipe::{Offer, ProducerCore};
pub(crate) use sender::as_own_sender;
use sender::{CloneId, Sender};
use window::{Address, SendCall, Window, WindowLimits};

/// Default of [`ProducerBuilder::window`], in messages.
const WINDOW_MESSAGES: usize = 1000;

/// Default of [`ProducerBuilder::window_bytes`].
const WINDOW_BYTES: usize = 32 * 1024 * 1024;

/// Configures a [`Producer`]. Created by [`Client::producer`](crate::Client::producer).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct ProducerBuilder {
    pub(crate) cluster: Arc<Cluster>,
    exchange: String,
    routing_key: String,
    name: Option<(String, u64)>,
    limits: WindowLimits,
    deadline: Duration,
    fail_fast: bool,
    mandatory: bool,
    headers_allowance: usize,
    import_queue: Option<String>,
}

impl ProducerBuilder {
    pub(crate) fn new(cluster: Arc<Cluster>) -> ProducerBuilder {
        ProducerBuilder {
            deadline: cluster.config.deadline,
            cluster,
            exchange: String::new(),
            routing_key: String::new(),
            name: None,
            limits: WindowLimits { messages: WINDOW_MESSAGES, bytes: WINDOW_BYTES },
            fail_fast: false,
            mandatory: false,
            headers_allowance: 0,
            import_queue: None,
        }
    }

    /// Sets the exchange for messages that do not specify one. Default: the default exchange, where
    /// the routing key is a queue name.
    pub fn exchange(mut self, exchange: impl Into<String>) -> Self {
        self.exchange = exchange.into();
        self
    }

    /// Sets the routing key for messages that do not specify one. Default: empty.
    pub fn routing_key(mut self, routing_key: impl Into<String>) -> Self {
        self.routing_key = routing_key.into();
        self
    }

    /// Publishes directly to `queue` through the default exchange.
    pub fn to_queue(self, queue: impl Into<String>) -> Self {
        self.exchange("").routing_key(queue)
    }

    /// Sets the producer name and next sequence number, which brokers use for deduplication. Pass 1
    /// for a new name, or the last sequence number plus one to resume.
    ///
    /// A message whose sequence number the queue has already seen under this name is confirmed but
    /// not stored again. An application that persists its sequence numbers can therefore publish
    /// exactly once across its own restarts. Sequence numbers must increase: a new message numbered
    /// at or below the last one is treated as a duplicate, so it is confirmed and not stored.
    ///
    /// By default the client generates a unique name. Retries within one producer's lifetime are
    /// deduplicated either way.
    pub fn named(mut self, name: impl Into<String>, next: u64) -> Self {
        self.name = Some((name.into(), next.max(1)));
        self
    }

    /// Sets the maximum number of unconfirmed messages. At the limit, [`Producer::send`] waits
    /// (backpressure). Default: 1000.
    ///
    /// While the window is full and its oldest message has waited for 100 ms, other exchanges and
    /// routing keys may add a quarter of the limit, so that one full queue does not stop them. The
    /// same goes for [`window_bytes`](Self::window_bytes).
    pub fn window(mut self, messages: usize) -> Self {
        self.limits.messages = messages.max(1);
        self
    }

    /// Sets the maximum number of unconfirmed bytes. Default: 32 MiB.
    pub fn window_bytes(mut self, bytes: usize) -> Self {
        self.limits.bytes = bytes.max(1);
        self
    }

    /// Sets how long after the start of its [`send`](Producer::send) a message fails with the
    /// outcome "not done" or "unknown". Default: the client's deadline. A refused message that is
    /// being resent at that moment waits up to a second longer for the answer.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline.min(FOREVER);
        self
    }

    /// Reports transient errors, such as too few replicas or a full disk, immediately. By default
    /// the producer retries until the deadline and preserves order.
    pub fn fail_fast(mut self) -> Self {
        self.fail_fast = true;
        self
    }

    /// Fails unroutable messages with [`PublishError::Unroutable`]. By default a message that
    /// matches no binding is dropped and confirmed.
    pub fn mandatory(mut self) -> Self {
        self.mandatory = true;
        self
    }

    /// Lets headers take a message up to 60 KiB past the broker's size limit. Use it to republish
    /// messages from a queue: a dead letter grows by its history, and AMQP limits only the body.
    pub fn allow_added_headers(mut self) -> Self {
        self.headers_allowance = HEADERS_ALLOWANCE_BYTES;
        self
    }

    /// Stores every message in `queue` without routing it. Consumers see the exchange and routing
    /// key that the message names, which need not exist. Use it to copy messages from another
    /// broker. Requires the administrator tag.
    pub fn import_into(mut self, queue: impl Into<String>) -> Self {
        self.import_queue = Some(queue.into());
        self
    }

    /// Starts the producer. Cancel safe: dropping the future leaves no producer behind.
    ///
    /// # Errors
    /// Returns [`ProducerError`] if the producer could not be started.
    pub async fn start(self) -> Result<Producer, ProducerError> {
        let address = Address {
            exchange: ExchangeName::new(&self.exchange)?,
            routing_key: RoutingKey::new(&self.routing_key)?,
        };
        let import_queue = self.import_queue.map(QueueName::new).transpose()?;
        // An imported message is never unroutable.
        let mandatory = self.mandatory && import_queue.is_none();
        let named = self.name.is_some();
        let (name, next) = match self.name {
            Some((name, next)) => (ProducerName::new(name)?, next),
            None => (random_name(&self.cluster.config.name), 1),
        };
        let mut window = Window::new(self.limits, Seq(next));
        window.monitor = Arc::clone(&self.cluster.config.monitor);
        window.failures.add_clone(0);
        let pipe = Arc::new(ProducerCore::new(window, self.deadline, self.fail_fast, mandatory));
        let home = match address.exchange.is_default() {
            true => QueueName::new(address.routing_key.as_str()).ok(),
            false => None,
        };
        let mut driver = Driver {
            leader: None,
            cluster: Arc::clone(&self.cluster),
            pipe: Arc::clone(&pipe),
            name: name.clone(),
            named,
            deadline: self.deadline,
            home: import_queue.clone().or(home),
            import_queue,
        };
        let link = driver.start().await?;
        let message_bytes_max = link.welcome().message_bytes_max as usize + self.headers_allowance;
        self.cluster.track_producer(&pipe);
        let aborted = Arc::clone(&pipe);
        spawn_guarded(driver.run(link), move |cause| aborted.abandon(cause));
        let received = self.cluster.config.received.clone();
        let handles = Arc::new(Handles { open: AtomicU64::new(1), last: AtomicU64::new(0) });
        Ok(Producer {
            pipe,
            handles,
            handle: CloneId::default(),
            address,
            name,
            message_bytes_max,
            received,
        })
    }
}

/// An idempotent producer. Each message has a sequence number, so it is stored once however often
/// it is sent. After a lost connection or a failover, the producer resends all unconfirmed
/// messages, in order, to any available broker.
///
/// Cloning is cheap, and the clones share one window and one order. The producer closes with its
/// last clone. Messages that it has accepted are still sent after that.
///
/// While brokers refuse the producer, for example because its user has lost a permission, its
/// messages fail with that cause. It works again as soon as they accept it.
///
/// ```no_run
/// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let producer = client.producer().to_queue("orders").start().await?;
/// let receipt = producer.send("42 apples").await?; // waits only while the window is full
/// receipt.await?; // confirmed: on the disk of every in-sync replica
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Producer {
    pipe: Arc<ProducerCore>,
    handles: Arc<Handles>,
    handle: CloneId,
    address: Address,
    name: ProducerName,
    message_bytes_max: usize,
    received: Received,
}

/// Counts the clones of a producer.
#[derive(Debug)]
struct Handles {
    open: AtomicU64,
    last: AtomicU64,
}

impl Producer {
    /// Sends a message and returns a receipt for its outcome. Waits only while the window of
    /// unconfirmed messages is full.
    ///
    /// Cancel safe: if the future is dropped, the message is not sent.
    ///
    /// # Errors
    /// Returns [`PublishError::TooLarge`] or [`PublishError::Closed`], or
    /// [`PublishError::Unavailable`] if the window stays full until the message's deadline. The
    /// message was not sent.
    pub async fn send(&self, message: impl Into<Message>) -> Result<Receipt, PublishError> {
        self.send_until(message.into(), None).await
    }

    /// Like `send`, but the message expires at `expires`, however long it waits for window
    /// capacity.
    pub(crate) async fn send_until(
        &self,
        mut message: Message,
        expires: Option<Instant>,
    ) -> Result<Receipt, PublishError> {
        let (bytes, bytes_max) = (message.size(), self.message_bytes_max);
        if bytes > bytes_max {
            return Err(PublishError::TooLarge { bytes, bytes_max });
        }
        // Yield, so that a sender that never fills the window does not starve the writer task.
        tokio::task::coop::consume_budget().await;
        let began = Instant::now();
        let mut call = SendCall { sender: Sender::current(self.handle), began, now: began };
        let is_retry = self.received.prepare_retry(&mut message);
        let address = self.address_of(&message);
        let span = spans::of_send(&address.exchange, &address.routing_key, &message);
        #[cfg(feature = "opentelemetry")]
        if let Some(span) = &span {
            spans::propagate(span, &mut message, bytes_max);
        }
        let fail =
            |error: &PublishError| span.iter().for_each(|span| spans::fail_send(span, error));
        let mut may_yield = true;
        loop {
            if let Some(expires) = expires {
                message.expire_at(expires);
            }
            let offer = self.pipe.offer(&address, &message, is_retry, (call, may_yield));
            match offer.inspect_err(fail)? {
                Offer::Accepted(seq) => {
                    let by_name = address.exchange.is_default();
                    return Ok(Receipt::new(Arc::clone(&self.pipe), seq, by_name, span));
                }
                Offer::Full => {
                    self.pipe.wait_for_capacity(&address, bytes, call).await.inspect_err(fail)?;
                }
                Offer::YieldFirst => yield_to_client().await,
            }
            (call.now, may_yield) = (Instant::now(), false);
        }
    }

    fn address_of(&self, message: &Message) -> Cow<'_, Address> {
        if message.exchange.is_none() && message.routing_key.is_none() {
            return Cow::Borrowed(&self.address);
        }
        Cow::Owned(Address {
            exchange: message.exchange.as_ref().unwrap_or(&self.address.exchange).clone(),
            routing_key: message.routing_key.as_ref().unwrap_or(&self.address.routing_key).clone(),
        })
    }

    /// Sends a message and waits for its confirm.
    ///
    /// Not cancel safe: after the future is dropped, the message may still be stored. In `select!`,
    /// keep the [`Receipt`] of [`send`](Self::send) instead.
    ///
    /// # Errors
    /// Returns [`PublishError`]. Its [`outcome`](PublishError::outcome) tells whether the message
    /// was definitely not stored.
    pub async fn send_and_confirm(&self, message: impl Into<Message>) -> Result<(), PublishError> {
        self.send(message).await?.await
    }

    /// Waits until every message sent so far, by any task, is confirmed or has failed.
    ///
    /// Cancel safe: a dropped flush leaves its failures to the next one.
    ///
    /// # Errors
    /// A flush errs toward failure, and only a receipt tells which message failed. It fails for:
    ///
    /// 1. every failure, on any clone, that no receipt or flush had reported when it began;
    /// 2. the failures of its own clone since that clone's last flush, and those of its own task
    ///    since that task's last flush. A [`Worker`](crate::Worker)'s handler has only its own
    ///    failures. A dropped clone leaves its unread ones to the clone that it was made from;
    /// 3. a failure on its clone whose receipt was not read, until a later message of that clone
    ///    has been confirmed.
    ///
    /// One gap remains. The branches of one task, as in `join!`, count as one caller, and a flush
    /// in another task than the `send` does not know that task. One such flush can take the failure
    /// of another. To be safe there, await the receipts, or send and flush through the same clone
    /// and share it with nobody. The same goes for a task that flushes only after the messages of
    /// 32,768 other tasks have failed.
    pub async fn flush(&self) -> Result<(), FlushError> {
        self.pipe.flush(self.handle, false).await
    }

    /// Flushes and drops this clone. Cancel safe: its messages are still sent, and
    /// [`Client::close`](crate::Client::close) reports their failures.
    ///
    /// # Errors
    /// As for [`Producer::flush`], without its third rule.
    pub async fn close(self) -> Result<(), FlushError> {
        if self.handles.open.load(Ordering::Acquire) == 1 {
            self.pipe.close("it was closed by the application");
        }
        self.pipe.flush(self.handle, true).await
    }

    /// Why the broker makes this producer wait (backpressure), if it does. A full virtual host
    /// counts as [`Withheld::Memory`]. The producer accepts messages until its window is full.
    /// They wait, and fail only at their deadline.
    ///
    /// ```no_run
    /// # async fn example(producer: bellwether_client::Producer) {
    /// if let Some(reason) = producer.blocked_reason() {
    ///     eprintln!("publishing is blocked: {reason:?}"); // Memory: consumers are behind
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn blocked_reason(&self) -> Option<Withheld> {
        self.pipe.withheld()
    }

    /// A human-readable reason why messages are still unconfirmed: the last transient error, or why
    /// no broker is reachable. `None` if everything is confirmed.
    ///
    /// In normal operation it reports only that the broker has not responded yet, so call it when
    /// confirms have stalled.
    #[must_use]
    pub fn stall_reason(&self) -> Option<String> {
        self.pipe.stall_reason()
    }

    /// The largest [`Message::size`] that [`Producer::send`] accepts.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.message_bytes_max
    }

    /// Whether the producer has stopped accepting messages.
    pub(crate) fn is_closed(&self) -> bool {
        self.pipe.is_closed()
    }

    /// The name that identifies this producer to brokers.
    #[must_use]
    pub fn name(&self) -> &str {
        self.name.as_str()
    }
}

impl Clone for Producer {
    fn clone(&self) -> Producer {
        self.handles.open.fetch_add(1, Ordering::Relaxed);
        let own = self.handles.last.fetch_add(1, Ordering::Relaxed) + 1;
        self.pipe.with_window(|window| window.failures.add_clone(own));
        Producer {
            pipe: Arc::clone(&self.pipe),
            handles: Arc::clone(&self.handles),
            handle: CloneId { own, parent: self.handle.own },
            address: self.address.clone(),
            name: self.name.clone(),
            message_bytes_max: self.message_bytes_max,
            received: self.received.clone(),
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.pipe.with_window(|window| window.failures.remove_clone(self.handle));
        if self.handles.open.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.pipe.close("it was dropped by the application");
        }
    }
}

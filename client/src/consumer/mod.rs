//! Consumers: a stream of deliveries from one queue that follows the queue's leader.

mod delivery;
mod delivery_order;
mod disposition;
mod driver;
mod failure;
mod handler_error;
mod handler_limit;
mod inbox;
mod mock;
mod mover;
mod pace;
mod pending_step;
mod puller;
mod ranges;
mod responder;
mod settles;
mod step;
mod unsettled;
mod worker;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bellwether_protocol::client::{ConsumerTerms, Settlement};
use bellwether_protocol::names::QueueName;
use futures::Stream;

pub use delivery::{Delivery, Settled};
pub use handler_error::HandlerError;
pub use handler_limit::HandlerLimit;
pub use mock::MockOutcome;
pub(crate) use mock::StepTarget;
pub use mover::Mover;
pub use puller::Puller;
pub(crate) use responder::Responder;
pub use step::Step;
pub use worker::{Verdict, Worker, WorkerSummary};

use crate::backoff::LoginRetries;
use crate::cluster::Cluster;
use crate::error::{ConsumeError, InvalidName, SettleError, aborted};
use crate::owned_queue::OwnedQueue;
use crate::runtime::{Yielder, spawn_guarded};
use disposition::Disposition;
use driver::Driver;
use inbox::Inbox;

/// Default of [`ConsumerBuilder::prefetch`], in messages.
const PREFETCH: u32 = 500;

/// Default of [`ConsumerBuilder::prefetch_bytes`].
const PREFETCH_BYTES: u64 = 32 * 1024 * 1024;

/// Configures a [`Consumer`]. Created by [`Client::consumer`](crate::Client::consumer).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct ConsumerBuilder {
    cluster: Arc<Cluster>,
    queue: String,
    prefetch: Option<u32>,
    prefetch_bytes: u64,
    priority: i16,
    /// Set for a reply queue or an ephemeral queue.
    owned: Option<Arc<OwnedQueue>>,
    rpc: Option<Arc<dyn Responder>>,
    terms: ConsumerTerms,
}

impl ConsumerBuilder {
    pub(crate) fn new(cluster: Arc<Cluster>, queue: String) -> ConsumerBuilder {
        ConsumerBuilder {
            cluster,
            queue,
            prefetch: None,
            prefetch_bytes: PREFETCH_BYTES,
            priority: 0,
            owned: None,
            rpc: None,
            terms: ConsumerTerms::default(),
        }
    }

    /// A builder for a reply queue or an ephemeral queue, which is deleted with the consumer.
    pub(crate) fn for_owned(cluster: Arc<Cluster>, own: Arc<OwnedQueue>) -> ConsumerBuilder {
        let queue = own.name().to_string();
        ConsumerBuilder { owned: Some(own), ..ConsumerBuilder::new(cluster, queue) }
    }

    /// Enables replies to this consumer's deliveries.
    pub(crate) fn with_rpc(mut self, calls: Arc<impl Responder + 'static>) -> Self {
        self.rpc = Some(calls);
        self
    }

    /// Sets the maximum number of unsettled messages, including those buffered in the client. 1
    /// gives fair dispatch to whichever consumer is free; higher values give more throughput.
    ///
    /// Default: 500. A [`Worker`] then adapts it, so that it holds its concurrency and what its
    /// handlers take in about 200 ms.
    pub fn prefetch(mut self, messages: u32) -> Self {
        self.prefetch = Some(messages.max(1));
        self
    }

    /// Sets the maximum number of unsettled bytes, or 0 for no limit. A single message is always
    /// allowed, whatever its size. Default: 32 MiB.
    pub fn prefetch_bytes(mut self, bytes: u64) -> Self {
        self.prefetch_bytes = bytes;
        self
    }

    /// Sets the consumer priority. Lower-priority consumers receive nothing while a higher-priority
    /// one has prefetch capacity. For example, you can prefer the nearest data centre and use
    /// another only when it is busy or down. In a single-active-consumer queue, priority decides
    /// which consumer is next. Default: 0.
    pub fn priority(mut self, priority: i16) -> Self {
        self.priority = priority;
        self
    }

    /// Sets how long a message may stay unsettled, from 100 ms to 7 days. Default: no timeout.
    ///
    /// After the timeout the broker requeues the message, and settling it fails with
    /// [`Stale`](crate::SettleError::Stale) (*not done*). The timer starts when the broker sends
    /// the message, so time in the client's buffer counts: use a small
    /// [`prefetch`](ConsumerBuilder::prefetch). [`Delivery::extend`] extends the deadline.
    pub fn ack_timeout(mut self, time: Duration) -> Self {
        // At least 1, because 0 disables the timeout. The broker validates the range.
        self.terms.ack_timeout_ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1);
        self
    }

    /// Allows the consumer to move messages to other queues with [`Consumer::move_all`]. Every
    /// broker in the cluster must support moves.
    pub fn moving(mut self) -> Self {
        self.terms.moves = true;
        self
    }

    /// Starts a pull consumer, which receives messages only through [`Puller::get`].
    ///
    /// Each call sets its own message count. [`prefetch`](ConsumerBuilder::prefetch) is replaced by
    /// the broker's maximum (65,535 by default), and
    /// [`prefetch_bytes`](ConsumerBuilder::prefetch_bytes) limits the bytes that one call returns.
    ///
    /// # Errors
    /// Returns [`ConsumeError`] if the consumer could not be started.
    pub async fn puller(mut self) -> Result<Puller, ConsumeError> {
        self.terms.pulls = true;
        self.prefetch = Some(u32::MAX);
        Ok(Puller::new(self.start().await?))
    }

    /// Starts a [`Mover`], which moves messages from this queue to others and receives no
    /// deliveries. Every broker in the cluster must support moves.
    ///
    /// # Errors
    /// Returns [`ConsumeError`] if the mover could not be started.
    pub async fn mover(mut self) -> Result<Mover, ConsumeError> {
        self.terms.pulls = true;
        self.prefetch = Some(u32::MAX);
        Ok(Mover::new(self.moving().start().await?))
    }

    /// Starts the consumer. Cancel safe: dropping the future leaves no consumer behind.
    ///
    /// # Errors
    /// Returns [`ConsumeError`] if the consumer could not be started.
    pub async fn start(self) -> Result<Consumer, ConsumeError> {
        let queue = QueueName::new(&self.queue)?;
        let calls = self.rpc.map(|calls| (calls, Arc::clone(&self.cluster)));
        let prefetch = self.prefetch.unwrap_or(PREFETCH);
        let config = &self.cluster.config;
        let received = config.received.clone();
        let inbox = Arc::new(Inbox::new(prefetch, self.terms, config.deadline, calls, received));
        if self.owned.is_some() {
            inbox.mark_queue_as_owned();
        }
        // From here on, dropping this future closes the consumer.
        let consumer = Consumer {
            inbox: Arc::clone(&inbox),
            cluster: Arc::clone(&self.cluster),
            queue: queue.clone(),
            has_default_prefetch: self.prefetch.is_none(),
            yielder: Yielder::default(),
        };
        let mut driver = Driver {
            cluster: Arc::clone(&self.cluster),
            inbox: Arc::clone(&inbox),
            queue,
            prefetch,
            prefetch_bytes: self.prefetch_bytes,
            priority: self.priority,
            terms: self.terms,
            owned: self.owned,
            queue_missing_once: false,
            logins: LoginRetries::default(),
        };
        driver.start().await?;
        self.cluster.track_consumer(&inbox);
        spawn_guarded(driver.run(), move |cause| inbox.on_driver_ended(aborted(cause)));
        Ok(consumer)
    }
}

/// A [`Stream`] of deliveries from one queue. It reattaches to the new leader after a failover, and
/// ends with an error if the queue is deleted or stops.
///
/// [`run`](Self::run) and [`worker`](Self::worker) call a handler for each delivery, and suit most
/// applications. [`next`](Self::next) leaves settling to you. A loop that awaits each ack handles
/// only one message per commit, so await acks later or in batches.
///
/// Closing or dropping the consumer requeues the unsettled messages that the application was
/// handed. It *releases* those in its buffer, which costs them no attempt and no retry delay.
///
/// ```no_run
/// # use bellwether_client::{Client, Verdict};
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let consumer = client.consumer("orders").start().await?;
/// consumer
///     .run(async |delivery| {
///         println!("{:?}", delivery.body());
///         Verdict::Ack
///     })
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Consumer {
    inbox: Arc<Inbox>,
    cluster: Arc<Cluster>,
    queue: QueueName,
    has_default_prefetch: bool,
    yielder: Yielder,
}

impl Consumer {
    /// Calls `handler` for each delivery in order, and settles the delivery as it decides. The next
    /// call does not wait for that settle's confirm. [`Consumer::worker`] adds concurrency, clean
    /// shutdown and a callback for failed settles, which are otherwise logged.
    ///
    /// Not cancel safe: see [`Worker::run`].
    ///
    /// # Errors
    /// Returns the error that ended the consumer, such as the deletion of its queue.
    pub async fn run<F: Future<Output = Verdict>>(
        self,
        handler: impl FnMut(Arc<Delivery>) -> F,
    ) -> Result<WorkerSummary, ConsumeError> {
        self.worker().run(handler).await
    }

    /// Configures a [`Worker`], which calls a handler for each delivery.
    pub fn worker<'a>(self) -> Worker<'a> {
        Worker::new(self)
    }

    /// The limit of [`Worker::handler_timeout`], for a loop of the caller's own. This is not part of
    /// the supported API.
    #[doc(hidden)]
    #[must_use]
    pub fn handler_limit(&self, own: Option<Duration>) -> HandlerLimit {
        HandlerLimit::new(own, Arc::clone(&self.cluster), self.queue.clone())
    }

    /// Waits for the next delivery, or returns `None` once the stream has ended. Equivalent to
    /// `next` from [`futures::StreamExt`], without the import.
    ///
    /// Cancel safe: dropping the future loses no delivery.
    pub async fn next(&mut self) -> Option<Result<Delivery, ConsumeError>> {
        std::future::poll_fn(|context| self.poll_delivery(context)).await
    }

    fn poll_delivery(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Delivery, ConsumeError>>> {
        ready!(self.yielder.poll_yield(context));
        let next = ready!(self.inbox.poll_next(context));
        self.yielder.note_message();
        Poll::Ready(next)
    }

    /// The queue's name.
    #[must_use]
    pub fn queue(&self) -> &str {
        self.queue.as_str()
    }

    /// Acknowledges `delivery` and every earlier unsettled delivery of this consumer (a cumulative
    /// ack). Earlier means that the consumer has returned it before, whatever its offset.
    pub fn ack_up_to(&self, delivery: &Delivery) -> Settled {
        let (generation, offset) = delivery.key();
        let settle = || self.inbox.settle_up_to(generation, Settlement::Ack, offset);
        match delivery.belongs_to(&self.inbox).then(settle).flatten() {
            Some(tickets) => Settled::of_many(Arc::clone(&self.inbox), tickets, 0),
            None => Settled::new(Arc::clone(&self.inbox), None, 1),
        }
    }

    /// Acknowledges a batch of deliveries. If some are stale, the rest are still acknowledged and
    /// the error reports the stale count. Deliveries from another consumer count as stale and are
    /// requeued.
    pub fn ack_all(&self, deliveries: impl IntoIterator<Item = Delivery>) -> Settled {
        self.settle_all(&Settlement::Ack.into(), deliveries)
    }

    /// Rejects a batch of deliveries. Stale ones are handled as in [`Consumer::ack_all`].
    pub fn reject_all(&self, deliveries: impl IntoIterator<Item = Delivery>) -> Settled {
        self.settle_all(&Settlement::Reject.into(), deliveries)
    }

    /// Requeues a batch of deliveries. Stale ones are handled as in [`Consumer::ack_all`].
    pub fn requeue_all(&self, deliveries: impl IntoIterator<Item = Delivery>) -> Settled {
        self.settle_all(&Settlement::Return.into(), deliveries)
    }

    /// Moves deliveries, unchanged, to the queue `to`. Requires [`ConsumerBuilder::moving`].
    ///
    /// Once the move is confirmed, the messages have left this queue, and its leader ensures that
    /// each reaches the target exactly once, even if this client fails.
    ///
    /// # Errors
    /// Fails if `to` is not a valid queue name. The returned future reports the result of the move.
    /// If the move is refused, this consumer holds the messages until it is closed.
    pub fn move_all(
        &self,
        deliveries: impl IntoIterator<Item = Delivery>,
        to: impl AsRef<str>,
    ) -> Result<Settled, InvalidName> {
        let to = Some(QueueName::new(to)?);
        Ok(self.settle_all(&Disposition { to, ..Settlement::Move.into() }, deliveries))
    }

    /// Extends the ack deadline of all the deliveries or of none. See [`Delivery::extend`].
    ///
    /// # Errors
    /// Returns [`SettleError::Stale`] if any delivery was already requeued or settled, or belongs
    /// to another consumer.
    pub async fn extend_all(
        &self,
        deliveries: impl IntoIterator<Item = &Delivery>,
        time: Duration,
    ) -> Result<(), SettleError> {
        let (own, others): (Vec<_>, Vec<_>) =
            deliveries.into_iter().partition(|one| one.belongs_to(&self.inbox));
        if !others.is_empty() {
            let message =
                "the deliveries belong to another consumer; extend them through that consumer"
                    .to_owned();
            return Err(SettleError::Stale { stale: others.len() as u64, message });
        }
        let places = own.into_iter().map(Delivery::key).collect();
        self.inbox.extend(places, time).await
    }

    fn settle_all(
        &self,
        disposition: &Disposition,
        deliveries: impl IntoIterator<Item = Delivery>,
    ) -> Settled {
        let (mut places, mut tickets, mut stale) = (Vec::new(), Vec::new(), 0);
        for delivery in deliveries {
            if !delivery.belongs_to(&self.inbox) {
                stale += 1;
            } else if let Some(own) = delivery.disposition_with_failure(disposition.settlement) {
                let (generation, offset) = delivery.into_key();
                let ticket = self.inbox.settle(generation, own, offset);
                stale += u64::from(ticket.is_none());
                tickets.extend(ticket);
            } else {
                places.push(delivery.into_key());
            }
        }
        let (shared, missing) = self.inbox.settle_all(disposition, places.into_iter());
        tickets.extend(shared);
        Settled::of_many(Arc::clone(&self.inbox), tickets, stale + missing)
    }

    /// Ends the stream of deliveries, and releases these at no attempt, along with the messages
    /// that the application was never handed. Use it when the program must stop for a reason that
    /// has nothing to do with them, and then call [`close`](Self::close).
    pub fn stop_and_release(&self, deliveries: impl IntoIterator<Item = Delivery>) {
        let own = deliveries.into_iter().filter(|one| one.belongs_to(&self.inbox));
        self.inbox.take_back(own.map(Delivery::into_key).collect());
        self.inbox.stop();
    }

    /// Closes the consumer. It requeues the unsettled messages that the application was handed, and
    /// releases the others. Waits, up to the client's deadline, until every pending settle is
    /// confirmed or has failed. [`Client::close`](crate::Client::close) reports those failures.
    ///
    /// Cancel safe: closing goes on in the background.
    pub async fn close(self) {
        self.inbox.finish().await;
    }
}

impl Stream for Consumer {
    type Item = Result<Delivery, ConsumeError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_delivery(context)
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.inbox.close();
    }
}

//! A delivered message, and the future that resolves when its settle is confirmed.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_protocol::client::{Failure, Settlement};
use bellwether_protocol::headers::{Headers, InvalidHeaders};
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_protocol::message::{Message, MessageBlock, Properties};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Sleep;

use super::disposition::Disposition;
use super::inbox::Inbox;
use super::mock::MockOutcome;
use super::pending_step::PendingStep;
use super::settles::Ticket;
use super::step::Step;
use super::unsettled::Generation;
use crate::cluster::Cluster;
use crate::consumer::Responder;
use crate::error::SettleError;
use crate::properties::{MessageProperties, application_headers};

/// Metadata shared by the deliveries of one run.
#[derive(Debug)]
pub(crate) struct RunMetadata {
    pub(super) inbox: Arc<Inbox>,
    pub(super) serial: Generation,
    pub(super) epoch: Epoch,
    pub(super) redelivered: bool,
    pub(super) returns: u32,
    pub(super) time_ms: u64,
    pub(super) exchange: ExchangeName,
    pub(super) routing_key: RoutingKey,
    /// The run's first offset and its messages, if any of them has a TTL or a priority.
    pub(super) with_properties: Option<(Offset, MessageBlock)>,
    pub(super) mock: Option<MockOutcome>,
}

/// A delivered message, held until it is settled: acknowledged, rejected or requeued. Dropping it
/// unsettled requeues it at its original position.
///
/// A delivery survives a failover, because the consumer reclaims it from the new leader. Settling
/// fails with [`Stale`](SettleError::Stale) (not done) if that leader has already delivered the
/// message to another consumer, or if this consumer has ended. The message is then redelivered.
#[must_use = "dropping a delivery requeues it"]
pub struct Delivery {
    origin: Arc<RunMetadata>,
    offset: Offset,
    message: Message,
    /// Atomic because a worker settles a delivery that its handler may still share.
    settled: AtomicBool,
    /// Set once, so that a delivery without a failure takes no lock.
    failure: OnceLock<Box<Mutex<Failure>>>,
    /// Tells the record of deduplication marks that the application holds the message.
    _held: Option<Arc<()>>,
}

impl std::fmt::Debug for Delivery {
    /// Omits the body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Delivery")
            .field("offset", &self.offset.0)
            .field("epoch", &self.origin.epoch.0)
            .field("redelivered", &self.origin.redelivered)
            .field("bytes", &self.message.body.len())
            .finish()
    }
}

impl Delivery {
    pub(super) fn new(origin: Arc<RunMetadata>, offset: Offset, message: Message) -> Delivery {
        let _held = message.headers.as_ref().and_then(|it| origin.inbox.received.add_marks(it));
        Delivery {
            origin,
            offset,
            message,
            settled: AtomicBool::new(false),
            failure: OnceLock::new(),
            _held,
        }
    }

    /// The message body.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.message.body
    }

    /// The headers set by the producer; empty if there are none.
    ///
    /// # Errors
    /// Fails if the headers cannot be decoded. Brokers reject such headers on publish.
    pub fn headers(&self) -> Result<Headers, InvalidHeaders> {
        application_headers(self.message.headers.as_ref())
    }

    /// The standard properties, such as the content type.
    ///
    /// # Errors
    /// Fails if the headers cannot be decoded. Brokers reject such headers on publish.
    pub fn properties(&self) -> Result<MessageProperties, InvalidHeaders> {
        MessageProperties::read(self.message.headers.as_ref())
    }

    /// The headers and properties as stored, for [`crate::Message::with_encoded_headers`].
    #[must_use]
    pub fn encoded_headers(&self) -> Option<&Bytes> {
        self.message.headers.as_ref()
    }

    /// The message's own time to live, counted from [`Self::time_ms`].
    #[must_use]
    pub fn ttl(&self) -> Option<Duration> {
        self.ttl_and_priority().ttl_ms.map(Duration::from_millis)
    }

    /// The message's priority; 0 if it has none.
    #[must_use]
    pub fn priority(&self) -> u8 {
        self.ttl_and_priority().priority
    }

    /// Decoded on demand, so that consumers that never ask pay nothing per message.
    fn ttl_and_priority(&self) -> Properties {
        let Some((first, run)) = &self.origin.with_properties else { return Properties::default() };
        run.properties().nth((self.offset.0 - first.0) as usize).unwrap_or_default()
    }

    pub(crate) fn mock_outcome(&self) -> Option<&MockOutcome> {
        self.origin.mock.as_ref()
    }

    pub(crate) fn rpc(&self) -> Option<&(Arc<dyn Responder>, Arc<Cluster>)> {
        self.origin.inbox.rpc()
    }

    /// The message's offset in the queue.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset.0
    }

    /// The leader epoch in which the message was delivered.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.origin.epoch.0
    }

    /// Whether the message may have been delivered before.
    #[must_use]
    pub fn redelivered(&self) -> bool {
        self.origin.redelivered
    }

    /// How many times the message was requeued before this delivery.
    #[must_use]
    pub fn requeue_count(&self) -> u32 {
        self.origin.returns
    }

    /// When the queue's leader accepted the message, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.origin.time_ms
    }

    /// The exchange the message was published to; empty for the default exchange.
    #[must_use]
    pub fn exchange(&self) -> &str {
        self.origin.exchange.as_str()
    }

    /// The routing key the message was published with.
    #[must_use]
    pub fn routing_key(&self) -> &str {
        self.origin.routing_key.as_str()
    }

    /// Acknowledges the message, which removes it from the queue. Await the result for
    /// confirmation. The ack is sent even if the future is dropped.
    pub fn ack(self) -> Settled {
        self.settle(Settlement::Ack)
    }

    /// Acknowledges the message and publishes the messages of `step`, as one record: both happen, or
    /// neither. The step is sent even if the future is dropped.
    ///
    /// | Result | Outcome | The delivered message |
    /// |---|---|---|
    /// | `Ok` | Done | Is gone. The step's messages reach their queues exactly once. |
    /// | [`Refused`](SettleError::Refused) with [`QueueFull`](crate::ErrorCode::QueueFull), after waiting for most of the client's deadline | Not done | Is released, at no attempt |
    /// | Any other `Refused`, such as for a missing route or permission | Not done | Is requeued with the reason, after a [delay](Self::set_retry_delay) that by default doubles from 1 s to 1 min |
    /// | [`Stale`](SettleError::Stale) | Not done | Is another consumer's |
    /// | Any other error | Unknown | Is redelivered, unless a step or an ack took effect |
    ///
    /// So no error needs handling to keep the guarantee. Never publish the messages in another way.
    pub fn finish(self, step: Step) -> Settled {
        self.settle_step(&step)
    }

    /// Rejects the message (a nack without requeue). It is not redelivered.
    pub fn reject(self) -> Settled {
        self.settle(Settlement::Reject)
    }

    /// Requeues the message at its original position for the next available consumer (a nack with
    /// requeue).
    pub fn requeue(self) -> Settled {
        self.settle(Settlement::Return)
    }

    /// Sets this delivery's ack deadline to `time` from now, overriding the consumer's [ack
    /// timeout](crate::ConsumerBuilder::ack_timeout). Use
    /// [`Consumer::extend_all`](crate::Consumer::extend_all) for several deliveries. A failover
    /// restarts the ack timeout, so extend again after one.
    ///
    /// Not cancel safe: after the future is dropped, the deadline may or may not be extended.
    ///
    /// # Errors
    /// Returns [`SettleError::Stale`] if the message was already requeued or settled.
    pub async fn extend(&self, time: Duration) -> Result<(), SettleError> {
        if self.origin.mock.is_some() {
            return Ok(());
        }
        self.origin.inbox.extend(vec![self.key()], time).await
    }

    pub(super) fn settle(&self, settlement: Settlement) -> Settled {
        self.settled.store(true, Ordering::Relaxed);
        if let Some(mock) = &self.origin.mock {
            mock.record(settlement);
            return Settled::new(Arc::clone(&self.origin.inbox), None, 0);
        }
        self.send(self.disposition(settlement))
    }

    pub(super) fn settle_step(&self, step: &Step) -> Settled {
        if step.messages.is_empty() && step.invalid.is_none() {
            return self.settle(Settlement::Ack);
        }
        self.settled.store(true, Ordering::Relaxed);
        let inbox = &self.origin.inbox;
        let retry_after_ms = self.failure.get().and_then(|failure| failure.lock().retry_after_ms);
        let pending = PendingStep::new(step, inbox.timeout(), self.origin.returns, retry_after_ms);
        if let Some(mock) = &self.origin.mock {
            let mut settled = Settled::new(Arc::clone(inbox), None, 0);
            settled.failed = mock.record_step(step, &pending).err();
            return settled;
        }
        self.send(Disposition { step: Some(Arc::new(pending)), ..Settlement::Ack.into() })
    }

    fn send(&self, disposition: Disposition) -> Settled {
        let inbox = Arc::clone(&self.origin.inbox);
        match inbox.settle(self.origin.serial, disposition, self.offset) {
            Some(ticket) => Settled::new(inbox, Some(ticket), 0),
            None => Settled::new(inbox, None, 1),
        }
    }

    pub(super) fn update_failure(&self, change: impl FnOnce(&mut Failure)) {
        let mut failure = self.failure.get_or_init(Box::default).lock();
        change(&mut failure);
        if let Some(mock) = &self.origin.mock {
            mock.record_failure(failure.clone());
        }
    }

    /// The disposition of a reject or a requeue, if the application has described the failure.
    pub(super) fn disposition_with_failure(&self, settlement: Settlement) -> Option<Disposition> {
        let has_failed = matches!(settlement, Settlement::Reject | Settlement::Return);
        let failure = self.failure.get().filter(|_| has_failed)?.lock().clone();
        Some(Disposition { failure: Some(Box::new(failure)), ..settlement.into() })
    }

    fn disposition(&self, settlement: Settlement) -> Disposition {
        self.disposition_with_failure(settlement).unwrap_or_else(|| settlement.into())
    }

    /// Whether `inbox` made this delivery. Another consumer may hold the same offsets of a
    /// different queue.
    pub(super) fn belongs_to(&self, inbox: &Arc<Inbox>) -> bool {
        Arc::ptr_eq(&self.origin.inbox, inbox)
    }

    pub(super) fn key(&self) -> (Generation, Offset) {
        (self.origin.serial, self.offset)
    }

    /// Consumes the delivery for a batch settle, without requeuing it on drop.
    pub(super) fn into_key(mut self) -> (Generation, Offset) {
        *self.settled.get_mut() = true;
        self.key()
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !*self.settled.get_mut() {
            match &self.origin.mock {
                Some(mock) => mock.record(Settlement::Return),
                None => {
                    let requeue = self.disposition(Settlement::Return);
                    self.origin.inbox.requeue_dropped(self.origin.serial, requeue, self.offset);
                }
            }
        }
    }
}

/// A future that resolves when a settle is confirmed. Cancel safe: dropping it does not cancel the
/// settle, and `&mut` of it can be awaited again.
pub struct Settled {
    inbox: Arc<Inbox>,
    /// The ticket of the settle frame. Usually there is only one.
    ticket: Option<Ticket>,
    more: Vec<Ticket>,
    /// The number of stale deliveries in the call.
    stale: u64,
    failed: Option<SettleError>,
    epoch: Option<Epoch>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl std::fmt::Debug for Settled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let open = usize::from(self.ticket.is_some()) + self.more.len();
        write!(f, "Settled({open} open, {} stale)", self.stale)
    }
}

impl Settled {
    pub(super) fn new(inbox: Arc<Inbox>, ticket: Option<Ticket>, stale: u64) -> Settled {
        Settled {
            inbox,
            ticket,
            more: Vec::new(),
            stale,
            failed: None,
            epoch: None,
            deadline: None,
        }
    }

    pub(super) fn of_many(inbox: Arc<Inbox>, mut tickets: Vec<Ticket>, stale: u64) -> Settled {
        let ticket = tickets.pop();
        Settled { inbox, ticket, more: tickets, stale, failed: None, epoch: None, deadline: None }
    }

    /// The highest leader epoch known to the consumer when this future resolved, or `None` before
    /// then. It is at least the epoch in which the settle was confirmed.
    #[must_use]
    pub fn epoch(&self) -> Option<u64> {
        self.epoch.map(|epoch| epoch.0)
    }

    fn outcome(&mut self) -> Result<(), SettleError> {
        match self.failed.take() {
            Some(failed) => Err(failed),
            None if self.stale > 0 => Err(SettleError::Stale {
                stale: self.stale,
                message:
                    "the delivery was lost in a failover or disconnect, revoked after its ack \
                          timeout, or already settled; the message is redelivered if it is unsettled"
                        .to_owned(),
            }),
            None => Ok(()),
        }
    }
}

impl Future for Settled {
    type Output = Result<(), SettleError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        while let Some(ticket) = this.ticket {
            match this.inbox.with_settles(|settles| settles.poll(ticket, context.waker())) {
                Poll::Ready(outcome) => {
                    this.inbox.with_settles(|settles| settles.receipt_dropped(ticket));
                    this.ticket = this.more.pop();
                    let failed = this.failed.take().into_iter().chain(outcome.err());
                    this.failed = failed.reduce(SettleError::or_worse);
                }
                Poll::Pending => {
                    let timeout = this.inbox.timeout();
                    let deadline =
                        this.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
                    return match deadline.as_mut().poll(context) {
                        Poll::Ready(()) => {
                            Poll::Ready(Err(SettleError::TimedOut { waited: timeout }))
                        }
                        Poll::Pending => Poll::Pending,
                    };
                }
            }
        }
        this.epoch = Some(this.inbox.epoch());
        Poll::Ready(this.outcome())
    }
}

impl Drop for Settled {
    fn drop(&mut self) {
        for ticket in self.ticket.take().into_iter().chain(self.more.drain(..)) {
            self.inbox.with_settles(|settles| settles.receipt_dropped(ticket));
        }
    }
}

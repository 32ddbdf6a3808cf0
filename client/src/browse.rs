//! Queue browsing: reads a queue's messages without consuming them.

use std::time::Duration;

use bellwether_protocol::client::stats::ClientQuery;
use bellwether_protocol::client::{
    BROWSE_BYTES_MAX, BROWSE_MESSAGES_MAX, Basis, Browse, Browsed, DeliveredRun, FAILURE_HEADER,
    Request, Response,
};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::headers::{HeaderValue, Headers, InvalidHeaders};
use bellwether_protocol::ids::{Epoch, Offset, QueueId};
use bellwether_protocol::message::{Message, Properties, Schedule};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bytes::Bytes;

use crate::client::Client;
use crate::cluster::Target;
use crate::error::{CallError, QueryError, unexpected};
use crate::message_state::{self, MessageState};
use crate::properties::{MessageProperties, application_headers};

/// A message read by a [`Browser`]. It stays in its queue.
#[derive(Clone)]
pub struct BrowsedMessage {
    offset: u64,
    redelivered: bool,
    returns: u32,
    time_ms: u64,
    exchange: ExchangeName,
    routing_key: RoutingKey,
    message: Message,
    ttl_and_priority: Properties,
    schedule: Option<Schedule>,
    state: Option<MessageState>,
    /// For a stream's message, the generation of its reader in which it arrived.
    pub(crate) generation: u64,
}

impl std::fmt::Debug for BrowsedMessage {
    /// Omits the body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BrowsedMessage")
            .field("offset", &self.offset)
            .field("redelivered", &self.redelivered)
            .field("bytes", &self.message.body.len())
            .finish()
    }
}

impl BrowsedMessage {
    /// The message body.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.message.body
    }

    /// What the message was doing when it was browsed. `None` for a stream's message.
    #[must_use]
    pub fn state(&self) -> Option<&MessageState> {
        self.state.as_ref()
    }

    /// The latest [reason](crate::Delivery::set_failure_reason) that a consumer has given for a
    /// failed attempt. An empty one counts as none.
    #[must_use]
    pub fn failure_reason(&self) -> Option<String> {
        match self.headers().ok()?.0.remove(FAILURE_HEADER)? {
            HeaderValue::Text(reason) if !reason.is_empty() => Some(reason),
            _ => None,
        }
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

    /// The encoded headers, if any. See [`crate::Message::with_encoded_headers`].
    #[must_use]
    pub fn encoded_headers(&self) -> Option<&Bytes> {
        self.message.headers.as_ref()
    }

    /// The due time that the producer asked for, in milliseconds since the Unix epoch. It may have
    /// passed, or an operator may have released the message.
    #[must_use]
    pub fn due_ms(&self) -> Option<u64> {
        let delay_ms = self.schedule?.delay_ms(self.time_ms);
        (delay_ms > 0).then(|| self.time_ms.saturating_add(delay_ms))
    }

    /// The message's own time to live, counted from [`Self::due_ms`] or else [`Self::time_ms`].
    #[must_use]
    pub fn ttl(&self) -> Option<Duration> {
        self.ttl_and_priority.ttl_ms.map(Duration::from_millis)
    }

    /// The message's priority; 0 if it has none.
    #[must_use]
    pub fn priority(&self) -> u8 {
        self.ttl_and_priority.priority
    }

    /// The message's offset in the queue.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Whether the message may have been delivered before.
    #[must_use]
    pub fn redelivered(&self) -> bool {
        self.redelivered
    }

    /// How many times the message has been requeued.
    #[must_use]
    pub fn requeue_count(&self) -> u32 {
        self.returns
    }

    /// When the queue's leader accepted the message, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The exchange the message was published to.
    #[must_use]
    pub fn exchange(&self) -> &str {
        self.exchange.as_str()
    }

    /// The routing key the message was published with.
    #[must_use]
    pub fn routing_key(&self) -> &str {
        self.routing_key.as_str()
    }
}

/// Reads a queue page by page, up to the high watermark reported with the first page. Created by
/// [`Client::browse`].
///
/// Every message below that watermark that stays unsettled is returned once and in order, even
/// across a leader change. A message settled while browsing may or may not be returned. Browsing
/// consumes nothing and does not count as a delivery.
///
/// ```no_run
/// # async fn example(client: bellwether_client::Client) -> Result<(), bellwether_client::QueryError> {
/// let mut browser = client.browse("orders")?;
/// while let Some(page) = browser.next_page().await? {
///     for message in page {
///         println!("{}: {} bytes", message.offset(), message.body().len());
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Browser {
    client: Client,
    pub(crate) queue: QueueName,
    pub(crate) next: Offset,
    pub(crate) page_messages: u32,
    page_bytes: u32,
    /// Set by the first page.
    bound: Option<BrowseBound>,
    /// The broker that served the last page.
    leader: Option<BrokerAddress>,
    /// That broker's epoch.
    pub(crate) last_epoch: Epoch,
}

/// The queue id, epoch and end offset, fixed by the first page.
#[derive(Clone, Copy, Debug)]
struct BrowseBound {
    queue: QueueId,
    epoch: Epoch,
    until: Offset,
}

/// # Administration: browsing
impl Client {
    /// Creates a browser, which reads a queue's messages without consuming them.
    ///
    /// # Errors
    /// Fails if the queue name is invalid. A missing queue is reported when the first page is
    /// fetched.
    pub fn browse(&self, queue: impl AsRef<str>) -> Result<Browser, QueryError> {
        Ok(self.browser(QueueName::new(queue)?))
    }

    pub(crate) fn browser(&self, queue: QueueName) -> Browser {
        Browser {
            client: self.clone(),
            queue,
            next: Offset(0),
            page_messages: BROWSE_MESSAGES_MAX,
            page_bytes: BROWSE_BYTES_MAX,
            bound: None,
            leader: None,
            last_epoch: Epoch(0),
        }
    }

    /// Looks up the consumers that hold any of these `messages` of `queue`, for
    /// [`Hold::consumer`](crate::admin::Hold::consumer). A consumer stays unknown if it has left, if
    /// its broker does not answer, or if this user may not see its connection.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn identify_holders(
        &self,
        queue: impl AsRef<str>,
        messages: &mut [BrowsedMessage],
    ) -> Result<(), QueryError> {
        let mut holds = Vec::new();
        for message in messages {
            if let Some(MessageState::Held(hold)) = &mut message.state {
                holds.push(hold);
            }
        }
        if holds.is_empty() {
            return Ok(());
        }
        let mut query = ClientQuery::default();
        query.virtual_host = Some(self.virtual_host().clone());
        query.queue = Some(QueueName::new(queue)?);
        message_state::identify(holds, self.consumers(&query).await?.items);
        Ok(())
    }

    /// Reads the message at `offset` without consuming it. `None` if it is settled or removed.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn peek(
        &self,
        queue: impl AsRef<str>,
        offset: Offset,
    ) -> Result<Option<BrowsedMessage>, QueryError> {
        let request = Request::Browse(Browse {
            queue: QueueName::new(queue)?,
            from: offset,
            until: Some(Offset(offset.0.saturating_add(1))),
            messages_max: 1,
            bytes_max: BROWSE_BYTES_MAX,
        });
        match self.call(request).await? {
            Response::Browsed(page) => Ok(messages_of_page(page).next()),
            other => Err(unexpected(&other).into()),
        }
    }
}

impl Browser {
    /// Sets the start offset. Default: the first message.
    #[must_use]
    pub fn starting_at(mut self, offset: u64) -> Self {
        self.next = Offset(offset);
        self
    }

    /// Sets the maximum number of messages per page. The broker may return fewer, and limits a page
    /// to 1 MiB.
    #[must_use]
    pub fn page_messages(mut self, messages: u32) -> Self {
        self.page_messages = messages.clamp(1, BROWSE_MESSAGES_MAX);
        self
    }

    /// The queue's id, or `None` before the first page.
    #[must_use]
    pub fn queue_id(&self) -> Option<QueueId> {
        self.bound.map(|bound| bound.queue)
    }

    /// The log that the offsets refer to, or `None` before the first page.
    #[must_use]
    pub fn basis(&self) -> Option<Basis> {
        self.bound.map(|bound| Basis { queue: bound.queue, epoch: bound.epoch })
    }

    /// The exclusive end offset: the high watermark of the first page. `None` before the first
    /// page.
    #[must_use]
    pub fn until(&self) -> Option<u64> {
        self.bound.map(|bound| bound.until.0)
    }

    /// The offset at which the next page starts.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.next.0
    }

    /// Fetches the next page, which holds at least one message. Returns `None` at the end.
    ///
    /// # Errors
    /// Returns [`QueryError`], including when the queue was deleted and redeclared while browsing,
    /// or lost messages in an unclean leader election.
    pub async fn next_page(&mut self) -> Result<Option<Vec<BrowsedMessage>>, QueryError> {
        Ok(self.read_page().await?)
    }

    pub(crate) async fn read_page(&mut self) -> Result<Option<Vec<BrowsedMessage>>, CallError> {
        while self.bound.is_none_or(|bound| self.next < bound.until) {
            let page = self.fetch_page().await?;
            let Browsed { queue, epoch, next, high_watermark, .. } = page;
            let bound =
                *self.bound.get_or_insert(BrowseBound { queue, epoch, until: high_watermark });
            self.check(bound, queue, high_watermark, next)?;
            self.next = next;
            self.last_epoch = epoch;
            if !page.runs.is_empty() {
                return Ok(Some(messages_of_page(page).collect()));
            }
        }
        Ok(None)
    }

    async fn fetch_page(&mut self) -> Result<Browsed, CallError> {
        let request = Request::Browse(Browse {
            queue: self.queue.clone(),
            from: self.next,
            until: self.bound.map(|bound| bound.until),
            messages_max: self.page_messages,
            bytes_max: self.page_bytes,
        });
        let at = self.leader.take().map_or(Target::Anywhere, Target::Broker);
        let found = self.client.call_at(request, at).await?;
        self.leader = Some(found.link.broker_address());
        match found.response {
            Response::Browsed(browsed) => Ok(browsed),
            other => Err(unexpected(&other)),
        }
    }

    fn check(
        &self,
        bound: BrowseBound,
        queue: QueueId,
        high_watermark: Offset,
        next: Offset,
    ) -> Result<(), CallError> {
        let name = &self.queue;
        if queue != bound.queue {
            let text =
                format!("queue {name} was deleted and redeclared while it was being browsed");
            return Err(CallError::Refused(ErrorBody::not_done(ErrorCode::NoSuchQueue, text)));
        }
        if high_watermark < bound.until {
            let text = format!(
                "the high watermark of queue {name} fell from {} to {high_watermark} during browsing \
                 because an unclean leader election lost messages; browse it again",
                bound.until
            );
            return Err(CallError::Refused(ErrorBody::not_done(ErrorCode::QueueStopped, text)));
        }
        if next <= self.next && next < bound.until {
            let text = format!(
                "the broker returned a page of queue {name} that does not advance past {next}"
            );
            return Err(CallError::Refused(ErrorBody::not_done(ErrorCode::Internal, text)));
        }
        Ok(())
    }
}

pub(crate) fn messages_of(run: DeliveredRun) -> impl Iterator<Item = BrowsedMessage> {
    let DeliveredRun { first, redelivered, returns, time_ms, exchange, routing_key, messages } =
        run;
    let all = messages.iter().zip(messages.properties()).zip(messages.schedules()).zip(first.0..);
    all.map(move |(((message, ttl_and_priority), schedule), offset)| BrowsedMessage {
        offset,
        redelivered,
        returns,
        time_ms,
        exchange: exchange.clone(),
        routing_key: routing_key.clone(),
        message,
        ttl_and_priority,
        schedule,
        state: None,
        generation: 0,
    })
}

fn messages_of_page(page: Browsed) -> impl Iterator<Item = BrowsedMessage> {
    let Browsed { runs, states, .. } = page;
    runs.into_iter().flat_map(messages_of).map(move |message| {
        let state = states.as_ref().map(|states| MessageState::of(Offset(message.offset), states));
        BrowsedMessage { state, ..message }
    })
}

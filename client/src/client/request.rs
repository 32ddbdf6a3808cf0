//! Request/reply, the requester's side: [`Client::request`] and reply queues.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Client;
use crate::backoff::Backoff;
use crate::consumer::{Consumer, ConsumerBuilder};
use crate::error::{ConsumeError, Outcome, PublishError};
use crate::message::Message;
use crate::owned_queue::OwnedQueue;
use crate::producer::{Producer, ProducerBuilder};
use crate::rpc::{CORRELATION_ID, REPLY_TO, Reply, ReplyQueue, RequestError};

/// # Requests
impl Client {
    /// Publishes a request to `queue` and waits up to `deadline` for the reply. The queue's
    /// consumer responds with [`Delivery::reply`](crate::Delivery::reply).
    ///
    /// Unless the message has its own TTL, it expires at the deadline, so that it is not delivered
    /// after the caller has stopped waiting. That includes a Rust consumer's prefetch buffer.
    ///
    /// Not cancel safe: dropping the future withdraws a request that is not sent yet, but one that
    /// is sent may still be processed.
    ///
    /// ```no_run
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// let reply = client.request("prices", "42 apples", Duration::from_secs(5)).await?;
    /// println!("{:?}", reply.body());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`RequestError`]. Its [`outcome`](RequestError::outcome) tells whether the request
    /// was definitely not processed.
    pub async fn request(
        &self,
        queue: impl AsRef<str>,
        message: impl Into<Message>,
        deadline: Duration,
    ) -> Result<Reply, RequestError> {
        let began = Instant::now();
        let message = message.into().to_exchange("")?.with_key(queue.as_ref())?;
        crate::QueueName::new(queue)?;
        // A deadline that overflows the clock means no expiry.
        let until = began.checked_add(deadline).filter(|_| !message.expires());
        let ready = tokio::time::timeout(deadline, self.prepare_request());
        let (producer, replies) = ready.await.unwrap_or_else(|_| {
            let message = format!("no broker was ready within {deadline:.1?}");
            Err(RequestError::Unavailable { message })
        })?;
        let mut waiting = replies.register();
        let message = message
            .with_header(REPLY_TO, replies.queue())?
            .with_header(CORRELATION_ID, waiting.id())?;
        let mut state = RequestState::Unknown;
        let answered = async {
            let storing = publish_request(&producer, message, until, &mut state);
            tokio::pin!(storing);
            let mut is_sent = false;
            loop {
                tokio::select! {
                    // The reply may arrive before the confirm.
                    biased;
                    reply = waiting.reply() => return reply.ok_or(RequestError::ReplyLost),
                    sent = &mut storing, if !is_sent => match sent {
                        Ok(()) => is_sent = true,
                        Err(error) => return Err(RequestError::NotSent(error)),
                    },
                }
            }
        };
        let left = deadline.saturating_sub(began.elapsed());
        match (tokio::time::timeout(left, answered).await, state) {
            (Ok(answered), _) => answered,
            (Err(_), RequestState::Refused(error)) => Err(RequestError::NotSent(error)),
            (Err(_), state) => {
                let stored = matches!(state, RequestState::Stored);
                Err(RequestError::NoReply { waited: began.elapsed(), stored })
            }
        }
    }

    /// Declares a *reply queue* and starts consuming from it. [`Consumer::queue`] returns its
    /// name. Any client that knows the name can publish to it through any broker.
    ///
    /// The queue lives in one broker's memory and holds at most 10,000 messages or 8 MiB. It is
    /// deleted when the consumer is dropped or the connection to that broker is lost. After a lost
    /// connection the consumer ends with [`ConsumeError::NoSuchQueue`], and you can declare another
    /// queue.
    ///
    /// # Errors
    /// Returns [`ConsumeError`] if the consumer could not be started.
    pub async fn reply_queue(&self) -> Result<Consumer, ConsumeError> {
        let own = OwnedQueue::declare(&self.cluster).await?;
        let consumer = ConsumerBuilder::for_owned(Arc::clone(&self.cluster), own);
        consumer.with_rpc(Arc::clone(&self.rpc)).start().await
    }

    async fn prepare_request(&self) -> Result<(Arc<Producer>, Arc<ReplyQueue>), RequestError> {
        let unavailable = |message: String| RequestError::Unavailable { message };
        // Fail fast: retrying a request that one queue refuses would block requests to other
        // queues.
        let asks = ProducerBuilder::new(Arc::clone(&self.cluster)).fail_fast().start();
        let producer = self.rpc.request_producer.get_or_init(asks).await;
        let producer = producer.map_err(|error| unavailable(error.to_string()))?;
        let starting = ReplyQueue::start(&self.cluster, Arc::downgrade(&self.rpc));
        let replies = self.rpc.replies.get_or_init(starting).await;
        Ok((producer, replies.map_err(|error| unavailable(error.to_string()))?))
    }
}

/// The publish state of a request.
enum RequestState {
    /// In flight, or the outcome is unknown.
    Unknown,
    /// Stored in a queue.
    Stored,
    /// Not stored; it will be retried.
    Refused(PublishError),
}

/// Publishes a request, retrying until it is stored or may be stored, so that a reply is possible.
/// Every attempt expires at `until`.
async fn publish_request(
    producer: &Producer,
    message: Message,
    until: Option<Instant>,
    state: &mut RequestState,
) -> Result<(), PublishError> {
    let mut backoff = Backoff::default();
    loop {
        let sent = match producer.send_until(message.clone(), until).await {
            // If the caller is cancelled before the request is sent, cancel it, so that it is not
            // processed and frees its space in the window.
            Ok(receipt) => receipt.cancel_on_drop().await,
            Err(error) => Err(error),
        };
        match sent {
            Ok(()) => {
                *state = RequestState::Stored;
                return Ok(());
            }
            Err(error) if error.outcome() == Outcome::Unknown => return Ok(()),
            Err(error) if error.is_transient() => *state = RequestState::Refused(error),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(backoff.next()).await;
        *state = RequestState::Unknown;
    }
}

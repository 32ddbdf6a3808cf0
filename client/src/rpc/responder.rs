//! The responder side of request/reply (RPC).

use std::sync::Arc;

use bellwether_protocol::headers::HeaderValue;
use futures::future::BoxFuture;

use super::{CORRELATION_ID, REPLY_TO, RpcState};
use crate::cluster::Cluster;
use crate::consumer::{Delivery, Responder};
use crate::error::{Outcome, ProducerError, PublishError};
use crate::message::{InvalidMessage, Message};
use crate::producer::{Producer, ProducerBuilder};

/// Where the reply to a mock delivery goes, unless its message names a queue.
const MOCK_REPLY_QUEUE: &str = "replies";

/// An error from sending a reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// The message has no `reply-to` header that names a queue. Not done.
    #[error("cannot reply: the message has no {REPLY_TO} header that names a queue")]
    NotAsked,
    /// The correlation id does not fit in the reply's headers, or `reply-to` is not a valid routing
    /// key. Not done.
    #[error(transparent)]
    InvalidMessage(#[from] InvalidMessage),
    /// No broker is available to send the reply to. Not done.
    #[error(transparent)]
    Unavailable(#[from] ProducerError),
    /// The requester is gone, or its reply queue did not accept the reply. The outcome tells
    /// whether the reply definitely did not arrive.
    #[error(transparent)]
    NotTaken(#[from] PublishError),
}

impl ReplyError {
    /// Whether the reply definitely did not reach the requester, or the result is unknown.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            ReplyError::NotAsked | ReplyError::InvalidMessage(_) => Outcome::NotDone,
            ReplyError::Unavailable(error) => error.outcome(),
            ReplyError::NotTaken(error) => error.outcome(),
        }
    }

    /// Whether a retry may succeed. If so, requeue the request so that it is redelivered. Otherwise
    /// no requester can receive a reply.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        match self {
            ReplyError::NotAsked | ReplyError::InvalidMessage(_) => false,
            ReplyError::Unavailable(_)
            | ReplyError::NotTaken(
                PublishError::Closed { .. } | PublishError::Unconfirmed { .. },
            ) => true,
            ReplyError::NotTaken(error) => error.is_transient(),
        }
    }
}

impl Delivery {
    /// The `reply-to` header: the queue to reply to, if the sender expects a reply.
    #[must_use]
    pub fn reply_to(&self) -> Option<String> {
        self.text_header(REPLY_TO)
    }

    /// The value of a header, if it is text, such as `traceparent`.
    #[must_use]
    pub fn text_header(&self, header: &str) -> Option<String> {
        match self.headers().ok()?.0.remove(header) {
            Some(HeaderValue::Text(text)) => Some(text),
            _ => None,
        }
    }

    /// Replies to a request made with [`Client::request`](crate::Client::request), or by any client
    /// that names a queue in the `reply-to` header.
    ///
    /// Replying does not settle the request. Settle it after the reply, or it is redelivered and
    /// answered twice. The requester receives the first reply.
    ///
    /// Not cancel safe: after the future is dropped, the reply may still be sent.
    ///
    /// ```no_run
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut requests = client.consumer("prices").start().await?;
    /// while let Some(request) = requests.next().await {
    ///     let request = request?;
    ///     match request.reply("EUR 12.40").await {
    ///         Err(error) if error.is_worth_retrying() => request.requeue().await?,
    ///         Ok(()) | Err(_) => request.ack().await?, // replied, or the requester is gone
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`ReplyError`] if the reply was not confirmed.
    pub async fn reply(&self, message: impl Into<Message>) -> Result<(), ReplyError> {
        let mock_queue = || self.mock_outcome().map(|_| MOCK_REPLY_QUEUE.to_owned());
        let reply_to = self.reply_to().or_else(mock_queue).ok_or(ReplyError::NotAsked)?;
        let mut message = message.into().to_exchange("")?.with_key(reply_to)?;
        // AMQP clients also use binary correlation ids.
        let id = self.headers().map_err(InvalidMessage::from)?.0.remove(CORRELATION_ID);
        if let Some(id @ (HeaderValue::Text(_) | HeaderValue::Binary(_))) = id {
            message = message.with_header_value(CORRELATION_ID.to_owned(), id)?;
        }
        if let Some(mock) = self.mock_outcome() {
            mock.record_reply(message);
            return Ok(());
        }
        let Some((calls, cluster)) = self.rpc() else { return Err(ReplyError::NotAsked) };
        let producer = calls.reply_producer(cluster).await?;
        Ok(producer.send_and_confirm(message).await?)
    }
}

impl Responder for RpcState {
    fn reply_producer<'a>(
        &'a self,
        cluster: &'a Arc<Cluster>,
    ) -> BoxFuture<'a, Result<Arc<Producer>, ProducerError>> {
        Box::pin(async move {
            // Fail fast: retrying for a requester that is gone would block replies to the others.
            let answers = ProducerBuilder::new(Arc::clone(cluster)).fail_fast().start();
            self.reply_producer.get_or_init(answers).await
        })
    }
}

//! Request/reply (RPC). A request is a message that names a reply queue. Replies stay in
//! memory and bypass replication.

mod lazy;
mod replies;
mod responder;

use std::time::Duration;

use bellwether_protocol::headers::{Headers, InvalidHeaders};
use bytes::Bytes;

pub use bellwether_protocol::amqp_properties::{CORRELATION_ID, REPLY_TO};
pub(crate) use replies::ReplyQueue;
pub use responder::ReplyError;

use crate::error::{InvalidName, Outcome, PublishError};
use crate::message::InvalidMessage;
use crate::producer::Producer;
use crate::properties::{MessageProperties, application_headers};
use lazy::{LazyShared, Terminable};

/// The producers and reply queue used for requests and replies. Each is created on first use and
/// dropped with the last client clone, consumer or delivery.
#[derive(Debug, Default)]
pub(crate) struct RpcState {
    pub(crate) request_producer: LazyShared<Producer>,
    reply_producer: LazyShared<Producer>,
    pub(crate) replies: LazyShared<ReplyQueue>,
}

impl Terminable for Producer {
    fn has_ended(&self) -> bool {
        self.is_closed()
    }
}

/// The reply to a request.
#[derive(Clone, PartialEq, Eq)]
pub struct Reply {
    body: Bytes,
    headers: Option<Bytes>,
}

impl std::fmt::Debug for Reply {
    /// Omits the body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Reply({} bytes)", self.body.len())
    }
}

impl Reply {
    /// The reply body.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// The reply headers.
    ///
    /// # Errors
    /// Fails if the headers cannot be decoded. Brokers reject such headers on publish.
    pub fn headers(&self) -> Result<Headers, InvalidHeaders> {
        application_headers(self.headers.as_ref())
    }

    /// The standard properties, such as the content type.
    ///
    /// # Errors
    /// Fails if the headers cannot be decoded. Brokers reject such headers on publish.
    pub fn properties(&self) -> Result<MessageProperties, InvalidHeaders> {
        MessageProperties::read(self.headers.as_ref())
    }
}

/// An error from a request that received no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The queue name is invalid. Not done.
    #[error(transparent)]
    InvalidName(#[from] InvalidName),
    /// The `reply-to` and `correlation-id` headers do not fit in the message's headers. Not done.
    #[error(transparent)]
    InvalidMessage(#[from] InvalidMessage),
    /// No queue stored the request, so no consumer will process it. Not done.
    #[error("the request was not sent: {0}")]
    NotSent(PublishError),
    /// The request producer or reply queue could not be set up, so nothing was sent. Not done.
    #[error("the request was not sent because no reply can be received: {message}")]
    Unavailable {
        /// The cause.
        message: String,
    },
    /// No reply arrived before the deadline. The request may have been processed, or may still be.
    #[error("no reply within {waited:.1?}; the request may or may not have been processed")]
    NoReply {
        /// How long the client waited.
        waited: Duration,
        /// Whether the request is known to have been stored.
        stored: bool,
    },
    /// The connection that holds the reply queue was lost. The request may have been processed, or
    /// may still be.
    #[error(
        "the connection of the reply queue was lost; the request may or may not have been processed"
    )]
    ReplyLost,
}

impl RequestError {
    /// Whether the request was definitely not processed, or the result is unknown.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            RequestError::InvalidName(_)
            | RequestError::InvalidMessage(_)
            | RequestError::Unavailable { .. } => Outcome::NotDone,
            RequestError::NotSent(error) => error.outcome(),
            RequestError::NoReply { .. } | RequestError::ReplyLost => Outcome::Unknown,
        }
    }
}

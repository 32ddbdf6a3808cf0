//! Streams: declaring them, and managing their cursors. `reader` reads them.

mod driver;
mod partitioned;
mod reader;
mod state;

use std::time::Duration;

use bellwether_protocol::client::{
    AmqpDeclaration, BacklogRequest, BacklogResponse, Deduplication, QueueLimits, QueueOptions,
    Request, Response, StreamReport,
};
use bellwether_protocol::ids::{Offset, POSITION_MAX};
use bellwether_protocol::names::{CursorName, QueueName};
use bellwether_protocol::stream::{
    QUEUE_TYPE_ARGUMENT, STREAM_TYPE, StreamPosition, interval_text,
};

pub use partitioned::{PartitionMessage, PartitionedProducer, PartitionedReader};
pub use reader::{ReadError, Reader, ReaderBuilder, StreamMessage};

use crate::client::Client;
use crate::error::{CallError, ConsumeError, DeclareError, QueryError, unexpected};
use crate::queue_arguments::deduplication_arguments;

/// The options of a stream. By default it keeps every message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct StreamOptions {
    max_age: Option<Duration>,
    max_bytes: Option<u64>,
    replicas: Option<u8>,
    deduplication: Option<Deduplication>,
}

impl StreamOptions {
    /// Removes messages that are older than this. It is rounded up to whole seconds.
    pub fn max_age(self, age: Duration) -> Self {
        StreamOptions { max_age: Some(age), ..self }
    }

    /// Removes the oldest messages while the stream takes more disk space than this on a replica.
    pub fn max_bytes(self, bytes: u64) -> Self {
        StreamOptions { max_bytes: Some(bytes), ..self }
    }

    /// Sets the replication factor. Default: 3.
    pub fn replicas(self, replicas: u8) -> Self {
        StreamOptions { replicas: Some(replicas), ..self }
    }

    /// Gives a duplicate no offset. This needs a [`Deduplication::cache_ttl`]. Each partition of a
    /// partitioned stream drops its own duplicates.
    pub fn deduplication(self, deduplication: Deduplication) -> Self {
        StreamOptions { deduplication: Some(deduplication), ..self }
    }

    fn into_declaration(self) -> (QueueOptions, AmqpDeclaration) {
        let StreamOptions { max_age, max_bytes, replicas, deduplication } = self;
        let mut arguments = deduplication_arguments(deduplication.as_ref());
        arguments[QUEUE_TYPE_ARGUMENT] = STREAM_TYPE.into();
        if let Some(age) = max_age {
            let seconds = age.as_secs().saturating_add((age.subsec_nanos() > 0).into());
            arguments["x-max-age"] = interval_text(seconds).into();
        }
        if let Some(bytes) = max_bytes {
            arguments["x-max-length-bytes"] = bytes.min(POSITION_MAX).into();
        }
        let defaults = QueueOptions::default();
        let options = QueueOptions {
            replicas: replicas.unwrap_or(defaults.replicas),
            limits: QueueLimits {
                max_bytes: max_bytes.map(|bytes| bytes.min(POSITION_MAX)),
                ..QueueLimits::default()
            },
            ..defaults
        };
        let declaration = AmqpDeclaration { durable: true, arguments: arguments.to_string() };
        (options, declaration)
    }
}

/// # Streams
impl Client {
    /// Creates a stream: a queue whose messages stay until their retention ends, whoever has read
    /// them. Succeeds if it exists with the same retention. Publish to it as to any queue.
    ///
    /// # Errors
    /// Returns [`DeclareError`].
    pub async fn declare_stream(
        &self,
        stream: impl AsRef<str>,
        options: StreamOptions,
    ) -> Result<(), DeclareError> {
        let (options, declaration) = options.into_declaration();
        self.declare_amqp_queue(stream, options, declaration).await
    }

    /// Configures a [`Reader`] of a stream.
    pub fn reader(&self, stream: impl Into<String>) -> ReaderBuilder {
        ReaderBuilder::new(self.cluster.clone(), stream.into())
    }

    /// The offsets that a stream retains, and its cursors.
    ///
    /// # Errors
    /// Returns [`QueryError`], also if the queue is not a stream.
    pub async fn describe_stream(
        &self,
        stream: impl AsRef<str>,
    ) -> Result<StreamReport, QueryError> {
        let request = BacklogRequest::DescribeStream { queue: QueueName::new(stream)? };
        match self.call(Request::Backlog(request)).await? {
            Response::Backlog(BacklogResponse::Stream(report)) => Ok(report),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Creates or moves a cursor, and returns the offset at which its next reader starts.
    ///
    /// # Errors
    /// Returns [`ConsumeError`], also if the cursor has a reader, or `to` is beyond the stream's end.
    pub async fn reset_cursor(
        &self,
        stream: impl AsRef<str>,
        cursor: impl AsRef<str>,
        to: StreamPosition,
    ) -> Result<u64, ConsumeError> {
        let (stream, cursor) = (QueueName::new(stream)?, CursorName::new(cursor)?);
        let offset =
            self.reader(stream.as_str()).from(to).prefetch(1).start().await?.start_offset();
        self.set_cursor(stream, cursor, Some(Offset(offset))).await?;
        Ok(offset)
    }

    /// Deletes a cursor, and returns whether it existed.
    ///
    /// # Errors
    /// Returns [`ConsumeError`], also if the cursor has a reader.
    pub async fn delete_cursor(
        &self,
        stream: impl AsRef<str>,
        cursor: impl AsRef<str>,
    ) -> Result<bool, ConsumeError> {
        Ok(self.set_cursor(QueueName::new(stream)?, CursorName::new(cursor)?, None).await?)
    }

    async fn set_cursor(
        &self,
        queue: QueueName,
        cursor: CursorName,
        offset: Option<Offset>,
    ) -> Result<bool, CallError> {
        // A reader that was just dropped may still hold the cursor.
        self.cluster.leaving_readers.wait().await;
        let request = BacklogRequest::SetCursor { queue, cursor, offset };
        match self.call_once(Request::Backlog(request)).await? {
            Response::Backlog(BacklogResponse::Changed { messages }) => Ok(messages > 0),
            other => Err(unexpected(&other)),
        }
    }
}

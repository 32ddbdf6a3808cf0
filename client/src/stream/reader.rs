//! The application's handle to a reader of a stream.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::names::{CursorName, QueueName};
use bellwether_protocol::partitions::{GroupMember, next_rank};
use bellwether_protocol::stream::{ReadTerms, StreamFilter, StreamPosition};
use futures::Stream;
use tokio_util::task::TaskTracker;

use super::driver::Driver;
use super::state::{Item, Shared};
use crate::browse::{BrowsedMessage, messages_of};
use crate::cluster::{Cluster, Target};
use crate::error::{ConsumeError, aborted};
use crate::received::Received;
use crate::runtime::{Yielder, spawn_guarded};

/// Default of [`ReaderBuilder::prefetch`], in messages.
const PREFETCH: u32 = 8_192;

/// The most unsettled bytes, which bounds the reader's memory. Partitions share them.
const PREFETCH_BYTES: u64 = 32 * 1024 * 1024;

/// A message of a stream. Its `offset` counts the stream's messages from 0.
pub type StreamMessage = BrowsedMessage;

/// Why [`Reader::next`] has no message.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// Retention or a salvage removed these messages before they were read. The reader goes on
    /// after them.
    #[error(
        "retention or a salvage removed the messages from offset {first} up to {end} before they were read"
    )]
    Overtaken {
        /// The first offset that was missed.
        first: u64,
        /// The offset at which reading continues.
        end: u64,
    },
    /// The reader has ended, for instance because its stream was deleted.
    #[error(transparent)]
    Ended(#[from] ConsumeError),
}

/// Configures a [`Reader`]. Created by [`Client::reader`](crate::Client::reader).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct ReaderBuilder {
    pub(super) cluster: Arc<Cluster>,
    pub(super) stream: String,
    start: StreamPosition,
    filter: StreamFilter,
    cursor: Option<String>,
    prefetch: u32,
}

impl ReaderBuilder {
    pub(super) fn new(cluster: Arc<Cluster>, stream: String) -> ReaderBuilder {
        let (start, filter) = (StreamPosition::Next, StreamFilter::default());
        ReaderBuilder { cluster, stream, start, filter, cursor: None, prefetch: PREFETCH }
    }

    /// Sets where the reader starts, unless its cursor exists. Default: at the next message.
    pub fn from(mut self, position: StreamPosition) -> Self {
        self.start = position;
        self
    }

    /// Reads only the messages whose `x-stream-filter-value` header has this value, or that of
    /// another call.
    pub fn filter(mut self, value: impl Into<String>) -> Self {
        self.filter.values.push(value.into());
        self
    }

    /// Lets a filter pass the messages without that header too.
    pub fn match_unfiltered(mut self) -> Self {
        self.filter.match_unfiltered = true;
        self
    }

    /// Stores the reader's progress in the stream under this name. It starts at the first message
    /// that no reader of that name has [acknowledged](Reader::ack). While another such reader is
    /// active, it waits as a standby.
    pub fn cursor(mut self, name: impl Into<String>) -> Self {
        self.cursor = Some(name.into());
        self
    }

    /// Sets the maximum number of messages that are buffered or, with a cursor, unacknowledged.
    /// They are also limited to 32 MiB. Default: 8,192.
    pub fn prefetch(mut self, messages: u32) -> Self {
        self.prefetch = messages.max(1);
        self
    }

    /// Starts the reader.
    ///
    /// # Errors
    /// Returns [`ConsumeError`] if the reader could not be started.
    pub async fn start(self) -> Result<Reader, ConsumeError> {
        self.start_among(1, next_rank()).await
    }

    /// Starts one of `readers` that share the memory and the `rank` in their group.
    pub(super) async fn start_among(
        self,
        readers: usize,
        rank: u64,
    ) -> Result<Reader, ConsumeError> {
        let ReaderBuilder { cluster, stream, start, filter, cursor, prefetch } = self;
        let (stream, cursor) = (QueueName::new(stream)?, cursor.map(CursorName::new).transpose()?);
        let has_cursor = cursor.is_some();
        let member = has_cursor.then_some(GroupMember { rank: (rank, 0), chooses_offset: false });
        let terms = ReadTerms {
            reader: rand::random(),
            start,
            filter,
            cursor,
            member,
            ..ReadTerms::default()
        };
        let shared = Arc::new(Shared::new(terms, cluster.config.deadline));
        // From here on, dropping this future closes the reader.
        let mut reader = Reader {
            shared: Arc::clone(&shared),
            stream: stream.clone(),
            has_cursor,
            start_offset: 0,
            run: None,
            waiting: None,
            has_ended: false,
            yielder: Yielder::default(),
            received: cluster.config.received.clone(),
            leaving: cluster.leaving_readers.clone(),
        };
        cluster.track_consumer(&shared);
        let prefetch_bytes = PREFETCH_BYTES / readers as u64;
        let driver = Driver { cluster, shared, stream, prefetch, prefetch_bytes };
        reader.start_offset = driver.attach(Target::Anywhere).await?.0;
        let shared = Arc::clone(&driver.shared);
        spawn_guarded(driver.run(), move |cause| shared.end(aborted(cause)));
        Ok(reader)
    }
}

/// Reads a stream in order. With a cursor it reads from the stream's leader, and without one from
/// any in-sync replica. A failover causes neither a gap nor a repeat. If the stream loses messages
/// that the reader has received, the reader goes back to the first offset that is reused.
///
/// ```no_run
/// use bellwether_client::StreamPosition;
/// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut reader = client.reader("events").from(StreamPosition::First).cursor("audit").start().await?;
/// loop {
///     let message = reader.next().await?;
///     println!("{}: {:?}", message.offset(), message.body());
///     reader.ack(&message);
/// }
/// # }
/// ```
pub struct Reader {
    shared: Arc<Shared>,
    stream: QueueName,
    has_cursor: bool,
    start_offset: u64,
    /// The rest of the current run, and the generation that it belongs to.
    run: Option<(u64, Box<dyn Iterator<Item = StreamMessage> + Send + Sync>)>,
    waiting: Option<NextItem>,
    /// As a `Stream`, it has returned its final error.
    has_ended: bool,
    yielder: Yielder,
    received: Received,
    leaving: TaskTracker,
}

type NextItem = Pin<Box<dyn Future<Output = Result<(u64, Item), ConsumeError>> + Send + Sync>>;

impl Reader {
    /// The stream that it reads.
    #[must_use]
    pub fn stream(&self) -> &QueueName {
        &self.stream
    }

    /// The offset at which the reader started. For a standby it is where its cursor was then.
    #[must_use]
    pub fn start_offset(&self) -> u64 {
        self.start_offset
    }

    /// Whether another reader of its cursor is active.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.shared.is_standby()
    }

    /// Waits for the next message. Cancel safe: dropping the future loses none.
    ///
    /// # Errors
    /// After [`ReadError::Overtaken`], call it again to go on. Other errors are final.
    pub async fn next(&mut self) -> Result<StreamMessage, ReadError> {
        self.yielder.between_messages().await;
        self.read().await
    }

    pub(super) async fn read(&mut self) -> Result<StreamMessage, ReadError> {
        poll_fn(|context| self.poll_read(context)).await
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<StreamMessage, ReadError>> {
        loop {
            if let Some(message) = self.next_of_run() {
                return Poll::Ready(Ok(message));
            }
            self.run = None;
            let waiting = self.waiting.get_or_insert_with(|| {
                let shared = Arc::clone(&self.shared);
                Box::pin(async move { shared.next_item().await })
            });
            let item = ready!(waiting.as_mut().poll(context));
            self.waiting = None;
            match item? {
                (_, Item::Missed(OffsetRange { first, end })) => {
                    return Poll::Ready(Err(ReadError::Overtaken { first: first.0, end: end.0 }));
                }
                (generation, Item::Run(run)) => {
                    if !self.has_cursor {
                        let end = run.first.plus(run.messages.count().into());
                        self.shared.ack(generation, OffsetRange::new(run.first, end));
                    }
                    self.run = Some((generation, Box::new(messages_of(run))));
                }
            }
        }
    }

    fn next_of_run(&mut self) -> Option<StreamMessage> {
        let (generation, messages) = self.run.as_mut().filter(|_| !self.shared.is_stopped())?;
        let mut message = messages.next()?;
        // A reader that has lost its cursor to a standby must not go on with what it has.
        if self.has_cursor && !self.shared.hand_out(*generation, Offset(message.offset())) {
            return None;
        }
        message.generation = *generation;
        if let Some(headers) = message.encoded_headers() {
            // A stream keeps the message, so the reader does not hold it.
            drop(self.received.add_marks(headers));
        }
        Some(message)
    }

    /// Acknowledges a message, in any order. The cursor stores that shortly afterwards, unless more
    /// than 256 runs of unacknowledged messages precede it. Without a cursor this does nothing.
    pub fn ack(&self, message: &StreamMessage) {
        if self.has_cursor {
            let offset = Offset(message.offset());
            self.shared.ack(message.generation, OffsetRange::new(offset, offset.plus(1)));
        }
    }

    /// Waits until the cursor that the acknowledgements so far call for is committed. Cancel safe.
    ///
    /// # Errors
    /// The reader has ended, has lost its cursor to another reader, or reached no leader in time.
    /// The messages may then be read again.
    pub async fn flush(&self) -> Result<(), ConsumeError> {
        self.shared.flush().await
    }

    /// Flushes, and frees the cursor for a standby. Cancel safe: a dropped reader does the same in
    /// the background, and [`Client::close`](crate::Client::close) waits for it.
    ///
    /// # Errors
    /// As for [`Reader::flush`].
    pub async fn close(self) -> Result<(), ConsumeError> {
        self.flush().await
    }
}

/// Yields what [`Reader::next`] returns, and ends after [`ReadError::Ended`].
impl Stream for Reader {
    type Item = Result<StreamMessage, ReadError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        ready!(self.yielder.poll_yield(context));
        let read = ready!(self.poll_read(context));
        self.yielder.note_message();
        self.has_ended = matches!(read, Err(ReadError::Ended(_)));
        Poll::Ready(Some(read))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.shared.leave(&self.leaving);
    }
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Reader(from {})", self.start_offset)
    }
}

//! The target: one Bellwether queue, written through an idempotent producer that bypasses routing.

use std::time::Duration;

use bellwether_client::{
    Client, Described, Overflow, Producer, ProducerError, PublishError, QueryError, Receipt,
};
use bellwether_protocol::message::HEADERS_ALLOWANCE_BYTES;
use futures::future::{Either, Ready, ready};

use crate::convert::Converted;
use crate::plan::QueuePlan;
use crate::source::SourceError;
use crate::stream::{Copied, StreamPlan, begin_at};

/// In effect no deadline. If one message timed out, later ones would overtake it.
const NO_DEADLINE: Duration = Duration::from_hours(10 * 365 * 24);

/// The most messages to send to a length-limited queue on one reading of its length, because other
/// publishers fill it too.
const ROOM_MESSAGES_MAX: u64 = 100;

/// Why a queue cannot be moved, for now or for good.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("{0}")]
    Transient(String),
    #[error("{0}")]
    Fatal(String),
}

/// What a queue can take without dropping its head.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Room {
    pub messages: u64,
    pub bytes: u64,
    /// Whether `bytes` counts only bodies.
    pub bodies_only: bool,
}

/// A queue that stores messages in the order in which they are sent. Tests substitute their own.
pub(crate) trait Target {
    type Confirm: Future<Output = Result<(), PublishError>> + Unpin;

    /// Prepares for sending, and returns the cluster's `message-bytes-max`.
    async fn attach(&mut self) -> Result<usize, Problem>;

    /// For a stream, how far it had been copied at the last `attach`.
    fn copied(&self) -> Option<Copied> {
        None
    }

    /// Frees what `attach` took, so that idle queues cost the cluster nothing.
    fn detach(&mut self);

    async fn room(&self) -> Result<Room, Problem>;

    /// Whether `message` may be sent only once all earlier ones are confirmed.
    fn must_wait_before(&self, _message: &Converted) -> bool {
        false
    }

    /// Sends a message without waiting. An error says why it cannot be stored.
    async fn send(&mut self, message: Converted) -> Result<Self::Confirm, String>;

    /// Why confirms are outstanding.
    fn stall_reason(&self) -> Option<String>;
}

pub(crate) struct NativeTarget<'a> {
    client: &'a Client,
    queue: &'a QueuePlan,
    producer: Option<Producer>,
    /// The producer's name is kept across turns, because a queue remembers each name for a week.
    name: Option<String>,
    next_sequence: u64,
    copied: Option<Copied>,
}

impl<'a> NativeTarget<'a> {
    pub fn new(client: &'a Client, queue: &'a QueuePlan) -> NativeTarget<'a> {
        NativeTarget { client, queue, producer: None, name: None, next_sequence: 1, copied: None }
    }

    /// Returns the cluster's `message-bytes-max`.
    async fn start_producer(&mut self) -> Result<usize, Problem> {
        // The caller's window is the limit, so the producer's never fills.
        let mut builder = self
            .client
            .producer()
            .import_into(self.queue.target.as_str())
            .allow_added_headers()
            .window(usize::MAX)
            .window_bytes(usize::MAX)
            .deadline(NO_DEADLINE);
        if let Some(name) = &self.name {
            builder = builder.named(name, self.next_sequence);
        }
        let producer = builder.start().await.map_err(|error| match error {
            ProducerError::Unavailable { .. } | ProducerError::Unknown { .. } => {
                Problem::Transient(format!("Bellwether is unavailable: {error}"))
            }
            _ => Problem::Fatal(error.to_string()),
        })?;
        self.name = Some(producer.name().to_owned());
        Ok(self.producer.insert(producer).message_bytes_max() - HEADERS_ALLOWANCE_BYTES)
    }

    /// For a copy that follows a gap in the source's offsets, the producer that it needs.
    fn other_producer_for(&self, message: &Converted) -> Option<String> {
        let lineage = self.queue.stream.as_ref()?.lineage;
        let name = lineage.producer(message.source_offset()?, self.next_sequence - 1);
        (self.name.as_ref() != Some(&name)).then_some(name)
    }
}

impl Target for NativeTarget<'_> {
    type Confirm = Either<Receipt, Ready<Result<(), PublishError>>>;

    async fn attach(&mut self) -> Result<usize, Problem> {
        if let Some(StreamPlan { lineage, .. }) = self.queue.stream {
            let stream = (&self.queue.target, lineage);
            let copied = *self.copied.insert(Copied::find(self.client, stream, self.copied).await?);
            let next_offset = copied.last.map_or(0, |last| last + 1);
            self.name = Some(lineage.producer(next_offset, copied.next_number));
            self.next_sequence = copied.next_number + 1;
        }
        self.start_producer().await
    }

    fn copied(&self) -> Option<Copied> {
        self.copied
    }

    fn detach(&mut self) {
        self.producer = None;
    }

    async fn room(&self) -> Result<Room, Problem> {
        // A full session refuses a message.
        if self.queue.session.is_some() {
            return Ok(Room::UNLIMITED);
        }
        let Described { queue, counts } = self.client.describe(&self.queue.target).await?;
        let limits = queue.limits;
        let drops_head = match limits.overflow {
            Overflow::DropHead => limits.max_length.or(limits.max_bytes).is_some(),
            // The producer resends, in order, what a full queue rejects.
            Overflow::RejectPublish => false,
        };
        // A stream's limit is its retention, which applies to copied messages as to others.
        if !drops_head || self.queue.is_stream() {
            return Ok(Room::UNLIMITED);
        }
        let left = |max: Option<u64>, used| max.map_or(u64::MAX, |max| max.saturating_sub(used));
        Ok(Room {
            messages: left(limits.max_length, counts.ready).min(ROOM_MESSAGES_MAX),
            bytes: left(limits.max_bytes, counts.bytes),
            bodies_only: self.queue.counts_bodies_only,
        })
    }

    /// Two producers' messages have no order.
    fn must_wait_before(&self, message: &Converted) -> bool {
        self.other_producer_for(message).is_some()
    }

    async fn send(&mut self, message: Converted) -> Result<Self::Confirm, String> {
        if let Some(client_id) = &self.queue.session {
            crate::sessions::append(self.client, client_id, message).await?;
            return Ok(Either::Right(ready(Ok(()))));
        }
        if self.next_sequence == 1
            && let Some(copied) = self.copied.as_mut().filter(|copied| copied.is_target_unused())
            && let Some(first) = message.source_offset().filter(|first| *first > 0)
        {
            let has_skipped = begin_at(self.client, &self.queue.target, first).await;
            if has_skipped.map_err(|error| error.to_string())? {
                copied.skip_to(first);
            }
        }
        if let Some(name) = self.other_producer_for(&message) {
            self.name = Some(name);
            self.start_producer().await.map_err(|problem| problem.to_string())?;
        }
        let producer = self.producer.as_ref().expect("a transfer attaches before it sends");
        let message = message.into_message().map_err(|error| error.to_string())?;
        let receipt = producer.send(message).await.map_err(|error| error.to_string())?;
        self.next_sequence = receipt.sequence() + 1;
        Ok(Either::Left(receipt))
    }

    fn stall_reason(&self) -> Option<String> {
        self.producer.as_ref()?.stall_reason()
    }
}

impl Room {
    pub const UNLIMITED: Room = Room { messages: u64::MAX, bytes: u64::MAX, bodies_only: false };

    /// Takes the room for `message`, if there is enough.
    pub fn take(&mut self, message: &Converted) -> bool {
        let size = if self.bodies_only { message.body.len() } else { message.size() } as u64;
        let fits = self.messages > 0 && self.bytes >= size;
        if fits {
            (self.messages, self.bytes) = (self.messages - 1, self.bytes - size);
        }
        fits
    }
}

impl From<SourceError> for Problem {
    fn from(error: SourceError) -> Problem {
        match error.is_transient() {
            true => Problem::Transient(error.to_string()),
            false => Problem::Fatal(error.to_string()),
        }
    }
}

impl From<QueryError> for Problem {
    fn from(error: QueryError) -> Problem {
        match error {
            QueryError::Unavailable { .. } | QueryError::Unknown { .. } => {
                Problem::Transient(format!("Bellwether is unavailable: {error}"))
            }
            _ => Problem::Fatal(error.to_string()),
        }
    }
}

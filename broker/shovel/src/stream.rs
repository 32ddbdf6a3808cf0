//! Streams that have no cursor for a link: finds the offset from which a shovel misses nothing. AMQP
//! tells neither a queue's type nor a stream's end or identity, so a short-lived consumer asks.
//!
//! *Invariant:* every doubt lowers the offset, which repeats messages and skips none (G19).

use std::time::Duration;

use bellwether_amqp::{BasicProperties, Field, ReplyCode};
use tokio::time::timeout;

use crate::client::{AmqpError, Connection, Delivery, Event};

/// The consumer argument that names a position, and the header that holds a delivery's offset.
pub(crate) const STREAM_OFFSET: &str = "x-stream-offset";
/// A stream that delivers nothing for this long counts as empty.
const SILENCE: Duration = Duration::from_secs(5);

/// A position in a stream. The default is the stream's beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bookmark {
    /// The next offset to read.
    pub next: i64,
    /// Of the message before `next`. It tells the stream from a later one with the same name.
    pub checksum: u32,
}

impl Bookmark {
    /// The position behind a stream's delivery that is not rewritten yet.
    pub(crate) fn behind(message: &Delivery) -> Option<Bookmark> {
        let headers = BasicProperties::decode(&message.properties).ok()?.headers?;
        let next = headers.get(STREAM_OFFSET)?.as_integer()?.saturating_add(1);
        Some(Bookmark::new(next, message))
    }

    pub(crate) fn new(next: i64, previous: &Delivery) -> Bookmark {
        let parts = [&previous.routing_key[..], &previous.properties[..], &previous.body[..]];
        Bookmark { next, checksum: parts.into_iter().fold(0, crc32c::crc32c_append) }
    }
}

/// A queue that may be a stream.
pub(crate) struct Probe<'a> {
    pub connection: &'a mut Connection,
    pub queue: &'a str,
    /// The `x-stream-offset` in the shovel's definition.
    pub start: Option<&'a Field>,
    pub backlog: u64,
}

impl Probe<'_> {
    /// Only a stream accepts a consumer with `x-stream-offset`. An unknown broker is not asked,
    /// because it may ignore the argument and deliver a queue's messages.
    pub async fn is_stream(&mut self) -> Result<bool, AmqpError> {
        let server = &self.connection.server;
        if self.start.is_some() {
            return Ok(true);
        }
        let supports_streams = server.has_streams() || server.is_bellwether();
        if !supports_streams {
            return Ok(false);
        }
        match self.consume(Field::text("next"), 1).await {
            Ok(()) => {
                self.replace_channel().await?;
                Ok(true)
            }
            // The refusal has closed the channel.
            Err(error) if error.is_refusal(ReplyCode::PreconditionFailed) => {
                self.connection.open_channel().await?;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// A position that is not after the start of a new shovel. `None` if the definition names a
    /// start that does not move.
    pub async fn pin_start(&mut self) -> Result<Option<Bookmark>, AmqpError> {
        let found = match self.start.map_or(Some("next"), Field::as_str) {
            None | Some("first") => return Ok(None),
            Some(_) if self.backlog == 0 => None,
            // `last` delivers RabbitMQ's last chunk, which the largest prefetch covers.
            Some("next") => self.sample(Field::text("last"), u16::MAX).await?.map(|(_, last)| last),
            Some(start) => match self.sample(Field::text(start), 1).await? {
                Some((first, _)) => self.bookmark_at(first.next - 1).await?,
                None => None,
            },
        };
        Ok(Some(found.unwrap_or_default()))
    }

    /// Returns `bookmark` if the message before it is still there, and otherwise the beginning.
    /// Then the stream was replaced, or its retention has left nothing that could be repeated.
    pub async fn check(&mut self, bookmark: Bookmark) -> Result<Bookmark, AmqpError> {
        let offset = bookmark.next;
        if offset == 0 || self.bookmark_at(offset).await? == Some(bookmark) {
            return Ok(bookmark);
        }
        tracing::warn!(offset, "a stream no longer has the message at its shovel's position");
        Ok(Bookmark::default())
    }

    /// `None` if the stream has no message just before `next`.
    async fn bookmark_at(&mut self, next: i64) -> Result<Option<Bookmark>, AmqpError> {
        if next <= 0 {
            return Ok(None);
        }
        let seen = self.sample(Field::I64(next - 1), 1).await?;
        Ok(seen.map(|(first, _)| first).filter(|first| first.next == next))
    }

    /// The positions behind the first and last messages that a consumer gets if it cancels at its
    /// first delivery.
    async fn sample(
        &mut self,
        start: Field,
        max: u16,
    ) -> Result<Option<(Bookmark, Bookmark)>, AmqpError> {
        self.consume(start, max).await?;
        let mut seen = None;
        loop {
            let event = match timeout(SILENCE, self.connection.event(true)).await {
                Ok(event) => event?,
                Err(_) if self.connection.is_receiving() => continue,
                Err(_) => break,
            };
            let Event::Delivery(delivery) = event else { break };
            let Some(behind) = Bookmark::behind(&delivery) else { break };
            let first = match seen {
                Some((first, _)) => first,
                None => {
                    self.connection.request_cancel();
                    behind
                }
            };
            seen = Some((first, behind));
        }
        self.replace_channel().await?;
        Ok(seen)
    }

    async fn consume(&mut self, start: Field, prefetch: u16) -> Result<(), AmqpError> {
        let arguments = [(STREAM_OFFSET, start)].into_iter().collect();
        self.connection.request_consume(self.queue, prefetch, arguments).await?;
        self.connection.reply().await.map(drop)
    }

    async fn replace_channel(&mut self) -> Result<(), AmqpError> {
        let body_bytes_max = self.connection.body_bytes_max;
        self.connection.close_channel().await?;
        self.connection.body_bytes_max = body_bytes_max;
        self.connection.open_channel().await
    }
}

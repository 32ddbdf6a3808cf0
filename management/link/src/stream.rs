//! Streams of a broker that keeps no cursor for a link: finds the offset from which a shovel misses
//! nothing. AMQP tells neither a queue's type nor a stream's end, so a short-lived consumer asks.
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
        if self.start.is_some() || !(server.has_streams() || server.is_bellwether_with_streams()) {
            return Ok(self.start.is_some());
        }
        let is_stream = match self.consume("next", 1).await {
            Ok(()) => true,
            Err(error) if error.is_refusal(ReplyCode::PreconditionFailed) => false,
            Err(error) => return Err(error),
        };
        match is_stream {
            true => self.replace_channel().await?,
            false => self.connection.open_channel().await?,
        }
        Ok(is_stream)
    }

    /// An offset that is not after the start of a new shovel. `None` if the definition names a
    /// start that does not move.
    pub async fn pin_start(&mut self) -> Result<Option<i64>, AmqpError> {
        Ok(match self.start.map_or(Some("next"), Field::as_str) {
            None | Some("first") => None,
            Some(_) if self.backlog == 0 => Some(0),
            Some("next") => Some(self.end().await?),
            Some(start) => Some(self.sample(start, 1).await?.map_or(0, |(first, _)| first)),
        })
    }

    /// Returns `offset`, or 0 if the stream ends before it and so has been replaced. RabbitMQ would
    /// skip the new stream's messages up to `offset`.
    pub async fn check(&mut self, offset: i64) -> Result<i64, AmqpError> {
        if offset == 0 || offset <= self.end().await? {
            return Ok(offset);
        }
        tracing::warn!(offset, "a stream ends before its shovel's position; copying all of it");
        Ok(0)
    }

    /// `last` delivers RabbitMQ's last chunk, which the largest prefetch covers.
    async fn end(&mut self) -> Result<i64, AmqpError> {
        Ok(self.sample("last", u16::MAX).await?.map_or(0, |(_, last)| last.saturating_add(1)))
    }

    /// The first and last offsets that a consumer gets if it cancels at its first delivery.
    async fn sample(&mut self, start: &str, max: u16) -> Result<Option<(i64, i64)>, AmqpError> {
        self.consume(start, max).await?;
        let mut seen = None;
        loop {
            let event = match timeout(SILENCE, self.connection.event(true)).await {
                Ok(event) => event?,
                Err(_) if self.connection.is_receiving() => continue,
                Err(_) => break,
            };
            let Event::Delivery(delivery) = event else { break };
            let Some(offset) = offset_of(&delivery) else { break };
            if seen.is_none() {
                self.connection.request_cancel();
            }
            seen.get_or_insert((offset, offset)).1 = offset;
        }
        self.replace_channel().await.map(|()| seen)
    }

    async fn consume(&mut self, start: &str, prefetch: u16) -> Result<(), AmqpError> {
        let arguments = [(STREAM_OFFSET, Field::text(start))].into_iter().collect();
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

pub(crate) fn offset_of(message: &Delivery) -> Option<i64> {
    BasicProperties::decode(&message.properties).ok()?.headers?.get(STREAM_OFFSET)?.as_integer()
}

//! An outgoing message: body, headers, properties and destination.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bellwether_protocol::deduplication::KEY_HEADER;
use bellwether_protocol::headers::{HeaderValue, Headers, InvalidHeaders};
use bellwether_protocol::message::{DELAY_MS_MAX, PRIORITY_MAX, Properties, Schedule, TTL_MS_MAX};
use bellwether_protocol::names::{ExchangeName, InvalidName, RoutingKey};
use bytes::Bytes;

use crate::properties::{MessageProperties, all_headers, keep_properties};

/// A message to publish. Any value that converts into [`Bytes`] also converts into a message, which
/// has no headers and uses the producer's exchange and routing key.
///
/// ```
/// use bellwether_client::Message;
/// # fn example() -> Result<(), bellwether_client::InvalidMessage> {
/// let message = Message::new("42 apples")
///     .to_exchange("orders")?
///     .with_key("fruit")?
///     .with_header("trace", "a1b2")?;
/// # let _ = message; Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Message {
    pub(crate) body: Bytes,
    /// The encoded headers.
    pub(crate) headers: Option<Bytes>,
    /// TTL and priority.
    pub(crate) properties: Properties,
    pub(crate) schedule: Option<Schedule>,
    pub(crate) exchange: Option<ExchangeName>,
    pub(crate) routing_key: Option<RoutingKey>,
}

/// An error from building a message that a broker would reject.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidMessage {
    /// The exchange name or routing key is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// The headers are invalid.
    #[error(transparent)]
    Headers(#[from] InvalidHeaders),
    /// The TTL is out of range.
    #[error("a message's time to live is {0:?}; it must be above 0 and at most 3,650 days")]
    Ttl(Duration),
    /// The delay, or the time until the due time, is too long.
    #[error("a message's delay is {0:?}; at most ten years are allowed")]
    Delay(Duration),
    /// The priority is out of range.
    #[error("a message's priority is {0}; 0 to {PRIORITY_MAX} are allowed")]
    Priority(u8),
    /// A standard property is too long.
    #[error("a message's {name} has {bytes} bytes; at most 255 are allowed")]
    Property {
        /// The property's name.
        name: &'static str,
        /// The length of its value.
        bytes: usize,
    },
}

impl Message {
    /// Creates a message with `body`.
    #[must_use]
    pub fn new(body: impl Into<Bytes>) -> Message {
        Message::default().with_body(body)
    }

    /// Replaces the body.
    #[must_use]
    pub fn with_body(mut self, body: impl Into<Bytes>) -> Message {
        self.body = body.into();
        self
    }

    /// Sets the time to live (TTL), measured from when the queue accepts the message. After that
    /// the message expires, unless a consumer holds it. If the queue also has a TTL, the shorter
    /// one applies.
    ///
    /// Broker versions without per-message TTL ignore it and keep the message.
    ///
    /// ```
    /// use std::time::Duration;
    /// use bellwether_client::Message;
    /// # fn example() -> Result<(), bellwether_client::InvalidMessage> {
    /// let quote = Message::new("EUR 1.07").with_ttl(Duration::from_secs(30))?;
    /// # let _ = quote; Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if `ttl` is zero or longer than 3,650 days.
    pub fn with_ttl(mut self, ttl: Duration) -> Result<Message, InvalidMessage> {
        // Round a sub-millisecond TTL up to 1 ms.
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1);
        if ttl.is_zero() || ttl_ms > TTL_MS_MAX {
            return Err(InvalidMessage::Ttl(ttl));
        }
        self.properties.ttl_ms = Some(ttl_ms);
        Ok(self)
    }

    /// Schedules the message: it is stored and confirmed at once, and delivered no earlier than
    /// `delay` after its queue has accepted it. Its TTL starts then. A delay of zero is no delay.
    ///
    /// ```
    /// use std::time::Duration;
    /// use bellwether_client::Message;
    /// # fn example() -> Result<(), bellwether_client::InvalidMessage> {
    /// let reminder = Message::new("pay invoice 17").with_delay(Duration::from_hours(24))?;
    /// # let _ = reminder; Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if `delay` is longer than ten years.
    pub fn with_delay(mut self, delay: Duration) -> Result<Message, InvalidMessage> {
        self.schedule = Some(checked_delay_ms(delay)?).filter(|ms| *ms > 0).map(Schedule::After);
        Ok(self)
    }

    /// Like [`Message::with_delay`], until `due` by the clock of the queue's leader. A time in the
    /// past is no delay.
    ///
    /// # Errors
    /// Fails if `due` is more than ten years ahead.
    pub fn with_due_time(mut self, due: SystemTime) -> Result<Message, InvalidMessage> {
        checked_delay_ms(due.duration_since(SystemTime::now()).unwrap_or_default())?;
        let due_ms = millis_rounded_up(due.duration_since(UNIX_EPOCH).unwrap_or_default());
        self.schedule = Some(Schedule::At(due_ms));
        Ok(self)
    }

    /// Sets the priority, from 0 (the default) to 9. A queue declared with priorities delivers
    /// higher-priority messages first. Other queues ignore it.
    ///
    /// ```
    /// use bellwether_client::Message;
    /// # fn example() -> Result<(), bellwether_client::InvalidMessage> {
    /// let alarm = Message::new("smoke in hall 3").with_priority(9)?;
    /// # let _ = alarm; Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if `priority` is above 9.
    pub fn with_priority(mut self, priority: u8) -> Result<Message, InvalidMessage> {
        if priority > PRIORITY_MAX {
            return Err(InvalidMessage::Priority(priority));
        }
        self.properties.priority = priority;
        Ok(self)
    }

    /// Like [`Message::with_priority`], for AMQP's range of 0 to 255. Brokers accept more than 9
    /// only from a producer with [`import_into`](crate::ProducerBuilder::import_into).
    #[must_use]
    pub fn with_amqp_priority(mut self, priority: u8) -> Message {
        self.properties.priority = priority;
        self
    }

    /// Overrides the producer's exchange for this message.
    ///
    /// # Errors
    /// Fails if the exchange name is invalid.
    pub fn to_exchange(mut self, exchange: impl AsRef<str>) -> Result<Message, InvalidMessage> {
        self.exchange = Some(ExchangeName::new(exchange)?);
        Ok(self)
    }

    /// Overrides the producer's routing key for this message. For the default exchange, the key is
    /// a queue name.
    ///
    /// # Errors
    /// Fails if the routing key is invalid.
    pub fn with_key(mut self, routing_key: impl AsRef<str>) -> Result<Message, InvalidMessage> {
        self.routing_key = Some(RoutingKey::new(routing_key)?);
        Ok(self)
    }

    /// Adds a text header, replacing any header of the same name.
    ///
    /// # Errors
    /// Fails if the headers become too large.
    pub fn with_header(
        self,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<Message, InvalidMessage> {
        self.with_header_value(name.into(), HeaderValue::Text(value.into()))
    }

    /// Sets the key by which a deduplicating queue or exchange recognizes this message.
    ///
    /// # Errors
    /// The headers would be too large.
    pub fn with_deduplication_key(self, key: impl Into<String>) -> Result<Message, InvalidMessage> {
        self.with_header(KEY_HEADER, key)
    }

    pub(crate) fn with_header_value(
        mut self,
        name: String,
        value: HeaderValue,
    ) -> Result<Message, InvalidMessage> {
        let mut headers = all_headers(self.headers.as_ref())?;
        headers.0.insert(name, value);
        self.headers = Some(headers.encode()?);
        Ok(self)
    }

    /// Replaces the standard properties, including the `reply-to` and `correlation-id` headers. The
    /// content type is kept unless `properties` has one, because it belongs to the body. Setters
    /// such as [`Message::with_message_id`] change one property.
    ///
    /// # Errors
    /// Fails if a property is longer than 255 bytes, or if the headers become too large.
    pub fn with_properties(
        self,
        properties: &MessageProperties,
    ) -> Result<Message, InvalidMessage> {
        self.change_properties(|current| {
            let content_type = current.content_type.take();
            current.clone_from(properties);
            current.content_type = current.content_type.take().or(content_type);
        })
    }

    pub(crate) fn change_properties(
        mut self,
        change: impl FnOnce(&mut MessageProperties),
    ) -> Result<Message, InvalidMessage> {
        let mut properties = MessageProperties::read(self.headers.as_ref())?;
        change(&mut properties);
        if let Some((name, bytes)) = properties.too_long() {
            return Err(InvalidMessage::Property { name, bytes });
        }
        let mut headers = all_headers(self.headers.as_ref())?;
        properties.write(&mut headers);
        self.headers = Some(headers.encode()?);
        Ok(self)
    }

    /// Sets already encoded headers byte for byte, such as those of a
    /// [`BrowsedMessage`](crate::admin::BrowsedMessage).
    ///
    /// # Errors
    /// Fails if the headers are malformed or too large.
    pub fn with_encoded_headers(mut self, headers: Bytes) -> Result<Message, InvalidMessage> {
        // Validate here rather than at the broker, so that the error points to this message.
        Headers::decode(&headers)?.encode()?;
        self.headers = Some(headers);
        Ok(self)
    }

    /// Replaces all headers. What [`Message::with_properties`] and
    /// [`Message::with_deduplication_key`] have set is kept, unless `headers` sets it too.
    ///
    /// # Errors
    /// Fails if the headers are too large or too deeply nested.
    pub fn with_headers(mut self, mut headers: Headers) -> Result<Message, InvalidMessage> {
        let mut old = all_headers(self.headers.as_ref())?;
        if let Some((name, key)) = old.0.remove_entry(KEY_HEADER) {
            headers.0.entry(name).or_insert(key);
        }
        keep_properties(old, &mut headers);
        self.headers = Some(headers.encode()?);
        Ok(self)
    }
}

impl Message {
    /// Whether the message has its own TTL.
    pub(crate) fn expires(&self) -> bool {
        self.properties.ttl_ms.is_some()
    }

    /// Sets the TTL to the time remaining until `then`, as if the message were stored now.
    pub(crate) fn expire_at(&mut self, then: Instant) {
        let left = then.saturating_duration_since(Instant::now());
        let left_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        self.properties.ttl_ms = Some(left_ms.clamp(1, TTL_MS_MAX));
    }

    /// The size that counts against the broker's limit: encoded headers plus body, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.headers.as_ref().map_or(0, Bytes::len) + self.body.len()
    }
}

fn checked_delay_ms(delay: Duration) -> Result<u64, InvalidMessage> {
    let delay_ms = Some(millis_rounded_up(delay)).filter(|ms| *ms <= DELAY_MS_MAX);
    delay_ms.ok_or(InvalidMessage::Delay(delay))
}

/// Rounds up, so that no message is early.
fn millis_rounded_up(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

impl<B: Into<Bytes>> From<B> for Message {
    fn from(body: B) -> Message {
        Message::new(body)
    }
}

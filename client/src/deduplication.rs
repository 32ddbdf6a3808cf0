//! Deduplication by key: declaring queues, streams and exchanges that drop duplicates.

use std::time::Duration;

use bellwether_protocol::client::{AmqpDeclaration, ExchangeKind, QueueOptions};
use bellwether_protocol::deduplication::{DEDUPLICATING_TYPE, KEY_HEADER};
use bellwether_protocol::groups::{GROUP_BY_ARGUMENT, GroupBy};
use bellwether_protocol::hash_exchange::TYPE_ARGUMENT;
use bellwether_protocol::ids::POSITION_MAX;
use bellwether_protocol::message::TTL_MS_MAX;
use serde_json::{Value, json};

use crate::client::Client;
use crate::error::DeclareError;
use crate::message::{InvalidMessage, Message};
use crate::stream::StreamOptions;

/// How duplicates are recognized. By default, a message is one while another message with its
/// [key](Message::with_deduplication_key) is in the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Deduplication {
    header: Option<String>,
    is_by_message_id: bool,
    ttl: Option<Duration>,
    size: Option<u64>,
}

impl Deduplication {
    /// Takes each message's key from this header.
    pub fn by_header(name: impl Into<String>) -> Self {
        Deduplication { header: Some(name.into()), ..Deduplication::default() }
    }

    /// Drops resends: messages with the same user, message id, headers and body. A client that has
    /// received the id is retrying the job, so its copy is stored.
    pub fn by_message_id() -> Self {
        Deduplication { is_by_message_id: true, ..Deduplication::default() }
    }

    /// Also keeps a key for this long after its message was stored. A stream needs this.
    pub fn cache_ttl(self, ttl: Duration) -> Self {
        Deduplication { ttl: Some(ttl), ..self }
    }

    /// Keeps at most this many keys after their messages have left.
    pub fn cache_size(self, keys: u64) -> Self {
        Deduplication { size: Some(keys), ..self }
    }

    /// The arguments of a declaration.
    fn arguments(&self) -> Value {
        let ttl_ms = self.ttl.map(|ttl| ttl.as_millis().min(TTL_MS_MAX.into()) as u64);
        let all = [
            (DEDUPLICATING_TYPE, json!(true)),
            (KEY_HEADER, json!(self.header)),
            ("x-deduplicate-by", json!(self.is_by_message_id.then_some("message-id"))),
            ("x-cache-ttl", json!(ttl_ms)),
            ("x-cache-size", json!(self.size.map(|keys| keys.min(POSITION_MAX)))),
        ];
        all.into_iter().filter(|(_, value)| !value.is_null()).collect()
    }
}

impl Message {
    /// Sets the key by which a deduplicating queue or exchange recognizes this message.
    ///
    /// # Errors
    /// The headers would be too large.
    pub fn with_deduplication_key(self, key: impl Into<String>) -> Result<Message, InvalidMessage> {
        self.with_header(KEY_HEADER, key)
    }
}

/// # Deduplication
impl Client {
    /// Creates a queue that confirms and drops duplicates. Succeeds if it exists with the same options.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use bellwether_client::{Deduplication, Message, QueueOptions};
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let for_an_hour = Deduplication::default().cache_ttl(Duration::from_secs(3600));
    /// client.declare_deduplicated("invoices", &for_an_hour, QueueOptions::default()).await?;
    ///
    /// let producer = client.producer().to_queue("invoices").start().await?;
    /// producer.send_and_confirm(Message::new("due").with_deduplication_key("order-17")?).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`DeclareError`].
    pub async fn declare_deduplicated(
        &self,
        queue: impl AsRef<str>,
        deduplication: &Deduplication,
        options: QueueOptions,
    ) -> Result<(), DeclareError> {
        self.declare_with_arguments(queue.as_ref(), deduplication.arguments(), options).await
    }

    /// Like [`Client::declare_grouped`], for a queue that also drops duplicates.
    ///
    /// # Errors
    /// Returns [`DeclareError`].
    pub async fn declare_deduplicated_grouped(
        &self,
        queue: impl AsRef<str>,
        deduplication: &Deduplication,
        group_by: &GroupBy,
        options: QueueOptions,
    ) -> Result<(), DeclareError> {
        let mut arguments = deduplication.arguments();
        arguments[GROUP_BY_ARGUMENT] = group_by.to_string().into();
        self.declare_with_arguments(queue.as_ref(), arguments, options).await
    }

    /// Like [`Client::declare_stream`], for a stream that gives a duplicate no offset.
    ///
    /// # Errors
    /// Returns [`DeclareError`], also without a [`Deduplication::cache_ttl`].
    pub async fn declare_deduplicated_stream(
        &self,
        stream: impl AsRef<str>,
        deduplication: &Deduplication,
        options: StreamOptions,
    ) -> Result<(), DeclareError> {
        self.declare_stream_with(stream.as_ref(), deduplication.arguments(), options).await
    }

    /// Like [`Client::declare_partitioned_stream`]. Each partition drops its own duplicates.
    ///
    /// # Errors
    /// As for [`Client::declare_deduplicated_stream`].
    pub async fn declare_deduplicated_partitions(
        &self,
        name: impl AsRef<str>,
        partitions: u16,
        deduplication: &Deduplication,
        options: StreamOptions,
    ) -> Result<(), DeclareError> {
        self.declare_partitions(name.as_ref(), partitions, deduplication.arguments(), options).await
    }

    /// Creates a fanout exchange that drops duplicates for all its queues.
    ///
    /// # Errors
    /// Returns [`DeclareError`], also if the keys are message ids, or have neither a TTL nor a size.
    pub async fn declare_deduplicated_exchange(
        &self,
        exchange: impl AsRef<str>,
        deduplication: &Deduplication,
    ) -> Result<(), DeclareError> {
        let mut arguments = deduplication.arguments();
        if let Some(all) = arguments.as_object_mut() {
            all.remove(DEDUPLICATING_TYPE);
        }
        arguments[TYPE_ARGUMENT] = DEDUPLICATING_TYPE.into();
        let declaration = AmqpDeclaration { durable: true, arguments: arguments.to_string() };
        self.declare_amqp_exchange(exchange, ExchangeKind::Fanout.into(), declaration).await
    }
}

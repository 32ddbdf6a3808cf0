//! Messages: what a publisher sent, and the MQTT fields that follow from it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bellwether_protocol::amqp_properties::{ENVELOPE, Envelope, Property, PropertyList};
use bellwether_protocol::headers::{HeaderValue, Headers, find_header};
use bellwether_protocol::hidden_headers::is_from_mqtt_client;
use bellwether_protocol::message::{MessageBlock, Properties};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::topic_log::SESSION_QUEUE_PREFIX;
use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::store::Origin;
use crate::{Address, NameHash, headers};

/// Approximate memory of a message beyond its key, headers and body.
pub(crate) const OVERHEAD_BYTES: usize = 400;

/// The AMQP delivery mode of a transient message.
const TRANSIENT: u8 = 1;

/// A message as it was published.
#[derive(Clone, PartialEq, Eq)]
pub struct Content {
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    /// The encoded native headers.
    pub headers: Option<Bytes>,
    pub properties: Properties,
    pub body: Bytes,
    pub address: Option<Arc<Address>>,
}

/// A message that all its recipients on one broker share.
#[derive(Debug)]
pub struct Message {
    pub content: Content,
    pub topic: String,
    pub qos: u8,
    /// Whether another protocol's publisher has marked it as transient. Unlike an MQTT publisher's
    /// QoS 0, that does not keep a session from storing it.
    pub is_transient: bool,
    pub retain: bool,
    /// The log time at which it expires.
    pub expires_ms: Option<u64>,
    /// A cache for a protocol's encoding of it.
    pub encoded: OnceLock<Bytes>,
    /// Set if a lagging session may keep its place instead of this copy.
    pub(crate) origin: Option<Origin>,
    charge: Option<Charge>,
}

/// Counts bytes in a total for as long as it exists.
#[derive(Debug)]
struct Charge {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl Content {
    /// The messages of a publish to a topic log, as a reader of that log gets them.
    pub fn all_of(
        exchange: &ExchangeName,
        common_key: &RoutingKey,
        messages: &MessageBlock,
    ) -> impl Iterator<Item = Content> {
        let mut keys = messages.keys();
        messages.iter().zip(messages.properties()).map(move |(message, properties)| {
            let content = Content {
                exchange: exchange.clone(),
                routing_key: keys.next().unwrap_or_else(|| common_key.clone()),
                headers: message.headers,
                properties,
                body: message.body,
                address: None,
            };
            content.unwrapped()
        })
    }

    /// Its approximate memory.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let headers = self.headers.as_ref().map_or(0, Bytes::len);
        let address = self.address.as_deref().map_or(0, Address::bytes);
        (OVERHEAD_BYTES + 3 * self.routing_key.as_str().len() + headers + address + self.body.len())
            as u64
    }

    /// Its size inside a command.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        postcard::serialized_size(self).expect("every length is known")
    }

    /// Copies it out of the buffer that it arrived in.
    #[must_use]
    pub fn detached(self) -> Content {
        let headers = self.headers.as_deref().map(Bytes::copy_from_slice);
        Content { headers, body: Bytes::copy_from_slice(&self.body), ..self }
    }

    fn header(&self, name: &str) -> Option<HeaderValue> {
        find_header(self.headers.as_ref()?, name)
    }

    /// The topic, if the publisher has named one that its routing key does not imply.
    fn named_topic(&self) -> Option<String> {
        if let Some(topic) = self.long_topic() {
            return Some(topic.to_owned());
        }
        let topic = self.topic_header()?;
        (self.is_moved() || topic.replace('/', ".") == self.routing_key.as_str()).then_some(topic)
    }

    pub(crate) fn topic_header(&self) -> Option<String> {
        let HeaderValue::Text(topic) = self.header(headers::TOPIC)? else { return None };
        Some(topic)
    }

    /// Whether it is addressed to the queue that a session had in RabbitMQ.
    #[must_use]
    pub fn is_moved(&self) -> bool {
        self.exchange.is_default() && self.routing_key.as_str().starts_with(SESSION_QUEUE_PREFIX)
    }

    /// Whether its publisher chose a topic. Otherwise each dot of its key may stand for `.` or `/`.
    #[must_use]
    pub fn has_exact_topic(&self) -> bool {
        let envelope = self.headers.as_deref().and_then(Envelope::split);
        envelope.is_some_and(|(it, _)| it.copy_bytes_max == headers::MQTT_COPY_BYTES_MAX)
            || self.named_topic().is_some()
    }

    fn is_transient(&self) -> bool {
        let Some(envelope) = self.header(ENVELOPE) else { return false };
        let headers = Headers([(ENVELOPE.to_owned(), envelope)].into());
        let properties = Envelope::of(&headers).and_then(|it| PropertyList::parse(it.properties));
        matches!(properties.and_then(|it| it.get(Property::DeliveryMode)), Some([TRANSIENT]))
    }
}

impl Message {
    /// The message that `content` becomes when it is published at the log time `now_ms`.
    #[must_use]
    pub fn new(content: Content, now_ms: u64) -> Message {
        let key = content.routing_key.as_str();
        let topic = content.named_topic().unwrap_or_else(|| key.replace('.', "/"));
        let (qos, is_transient) = match content.header(headers::QOS) {
            Some(HeaderValue::UInt(qos @ 0..=2)) => (qos as u8, false),
            Some(HeaderValue::Int(qos @ 0..=2)) => (qos as u8, false),
            _ if content.is_transient() => (0, !is_from_mqtt_client(content.headers.as_ref())),
            _ => (1, false),
        };
        let retain = content.header(headers::RETAIN) == Some(HeaderValue::Bool(true));
        let expires_ms = content.properties.ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms));
        Message {
            content,
            topic,
            qos,
            is_transient,
            retain,
            expires_ms,
            encoded: OnceLock::new(),
            origin: None,
            charge: None,
        }
    }

    /// A saved message.
    pub(crate) fn expiring(content: Content, expires_ms: Option<u64>) -> Message {
        Message { expires_ms, ..Message::new(content, 0) }
    }

    /// Copies it out of the buffer that it arrived in, and counts it in `total` until it is dropped.
    pub(crate) fn share(mut self, total: &Arc<AtomicU64>) -> Arc<Message> {
        self.content = self.content.detached();
        let content = &self.content;
        total.fetch_add(content.bytes(), Ordering::Relaxed);
        self.charge.get_or_insert(Charge { total: Arc::clone(total), bytes: content.bytes() });
        Arc::new(self)
    }

    /// Whether MQTT allows its topic. A routing key may be empty or contain wildcards.
    pub(crate) fn is_for_mqtt(&self) -> bool {
        !self.content.exchange.is_default()
            && !self.topic.is_empty()
            && !self.topic.contains(['+', '#'])
    }

    pub(crate) fn is_from(&self, client_id: &str) -> bool {
        let publisher = self.content.header(headers::CLIENT_ID);
        matches!(publisher, Some(HeaderValue::Text(id)) if id == client_id)
    }

    pub(crate) fn client(&self) -> NameHash {
        match self.content.header(headers::CLIENT_ID) {
            Some(HeaderValue::Text(id)) => NameHash::of(&id),
            _ => NameHash::NONE,
        }
    }

    pub(crate) fn user(&self) -> NameHash {
        match self.content.header(headers::OWNER) {
            Some(HeaderValue::UInt(hash)) => NameHash(hash),
            Some(HeaderValue::Int(hash)) => NameHash(hash.cast_unsigned()),
            _ => NameHash::NONE,
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl std::fmt::Debug for Content {
    /// Never shows a body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Content({:?}, {} bytes)", self.routing_key, self.body.len())
    }
}

/// The stored form of [`Content`].
#[derive(Serialize, Deserialize)]
struct SavedContent<'a> {
    exchange: &'a str,
    routing_key: &'a str,
    /// Empty if there are none.
    #[serde(with = "blob")]
    headers: Bytes,
    ttl_ms: Option<u64>,
    priority: u8,
    #[serde(with = "blob")]
    body: Bytes,
}

impl Serialize for Content {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (exchange, body) = match &self.address {
            Some(address) => address.wrap(&self.exchange, &self.body),
            None => (self.exchange.clone(), self.body.clone()),
        };
        let saved = SavedContent {
            exchange: exchange.as_str(),
            routing_key: self.routing_key.as_str(),
            headers: self.headers.clone().unwrap_or_default(),
            ttl_ms: self.properties.ttl_ms,
            priority: self.properties.priority,
            body,
        };
        saved.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Content, D::Error> {
        let saved = SavedContent::deserialize(deserializer)?;
        let content = Content {
            exchange: ExchangeName::new(saved.exchange).map_err(D::Error::custom)?,
            routing_key: RoutingKey::new(saved.routing_key).map_err(D::Error::custom)?,
            headers: Some(saved.headers).filter(|headers| !headers.is_empty()),
            properties: Properties { ttl_ms: saved.ttl_ms, priority: saved.priority },
            body: saved.body,
            address: None,
        };
        Ok(content.unwrapped())
    }
}

/// Encodes bytes in one piece, where serde would visit each of them.
pub(crate) mod blob {
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>, T: From<Vec<u8>>>(
        from: D,
    ) -> Result<T, D::Error> {
        <&[u8]>::deserialize(from).map(|bytes| bytes.to_vec().into())
    }
}

//! Addresses: what selects a message's subscribers where its routing key cannot. That is a topic
//! that is longer than a routing key, or the keys of AMQP's `CC` and `BCC` headers.
//!
//! A broker has checked the publisher's permission for an address. Any publisher can set any header,
//! and consumers must not see `BCC`, so the log gets a *wrapped* copy of the message instead. Its
//! exchange has the topic log's name, which no client may declare. This is a stored format:
//!
//! ```text
//! body = | postcard: version = 1, exchange, topic?, extra keys | the message's body |
//! ```

use std::sync::Arc;

use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::topic_log;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Content;

const VERSION: u8 = 1;

/// Approximate memory of a key beyond its text.
const KEY_BYTES: usize = 32;

/// The part of a message's destination that its routing key lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// The MQTT topic, of which the routing key has only the start or another spelling.
    pub topic: Option<String>,
    /// The keys of `CC` and `BCC`.
    pub extra_keys: Vec<String>,
}

impl Address {
    /// The exchange and the body of a message's wrapped copy.
    #[must_use]
    pub fn wrap(&self, exchange: &ExchangeName, body: &[u8]) -> (ExchangeName, Bytes) {
        let prefix = (VERSION, exchange.as_str(), self);
        let mut wrapped = postcard::to_io(&prefix, Vec::new()).expect("a vector takes any bytes");
        wrapped.extend_from_slice(body);
        (ExchangeName::new(topic_log::QUEUE).expect("the name is valid"), wrapped.into())
    }

    /// Its approximate memory. A message and the list of retained messages each copy the topic.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let keys: usize = self.extra_keys.iter().map(|key| KEY_BYTES + key.len()).sum();
        keys + 3 * self.topic.as_ref().map_or(0, String::len)
    }
}

impl Content {
    /// The key that subscriptions see. It may be too long to send.
    #[must_use]
    pub fn whole_key(&self) -> RoutingKey {
        let key = self.long_topic().map(|topic| RoutingKey::for_matching(&topic.replace('/', ".")));
        key.and_then(Result::ok).unwrap_or_else(|| self.routing_key.clone())
    }

    /// The keys of its `CC` and `BCC` headers.
    #[must_use]
    pub fn extra_keys(&self) -> &[String] {
        self.address.as_ref().map_or(&[], |address| &address.extra_keys)
    }

    pub(crate) fn long_topic(&self) -> Option<&str> {
        self.address.as_ref()?.topic.as_deref()
    }

    /// The message that a wrapped copy stands for. Any other message is unchanged.
    #[must_use]
    pub fn unwrapped(mut self) -> Content {
        if self.exchange.as_str() == topic_log::QUEUE
            && let Ok((prefix, body)) = postcard::take_from_bytes::<(u8, &str, Address)>(&self.body)
            && let (VERSION, exchange, address) = prefix
            && let Ok(exchange) = ExchangeName::new(exchange)
        {
            self.body = self.body.slice_ref(body);
            self.exchange = exchange;
            self.address = Some(Arc::new(address));
        }
        self
    }
}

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
//!
//! Under an operator's `reject-publish`, the leader wraps messages to store its decision with them.
//! An *admitted* message is confirmed, so no session drops it at its cap:
//!
//! ```text
//! body = | postcard: version = 2, exchange, address?, is admitted | the message's body |
//! ```

use std::sync::Arc;

use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::topic_log;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Content;

const VERSION: u8 = 1;
const DECIDED_VERSION: u8 = 2;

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
        wrap(&(VERSION, exchange.as_str(), self), body)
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

    /// The exchange and the body of the copy that has the leader's decision.
    #[must_use]
    pub fn wrap_decided(&self, is_admitted: bool) -> (ExchangeName, Bytes) {
        let address = self.address.as_deref();
        wrap(&(DECIDED_VERSION, self.exchange.as_str(), address, is_admitted), &self.body)
    }

    /// The message that a wrapped copy stands for. Any other message is unchanged.
    #[must_use]
    pub fn unwrapped(self) -> Content {
        self.with_decision().0
    }

    /// Like [`Content::unwrapped`]. Also returns whether the leader has admitted the message.
    pub(crate) fn with_decision(mut self) -> (Content, bool) {
        if self.exchange.as_str() == topic_log::QUEUE
            && let Some((prefix, body)) = take_prefix(&self.body)
            && let (exchange, address, is_admitted) = prefix
            && let Ok(exchange) = ExchangeName::new(exchange)
        {
            self.body = self.body.slice_ref(body);
            self.exchange = exchange;
            self.address = address.map(Arc::new);
            return (self, is_admitted);
        }
        (self, false)
    }
}

/// The exchange, the address, and whether the message is admitted.
type Prefix<'a> = (&'a str, Option<Address>, bool);

fn wrap(prefix: &impl Serialize, body: &[u8]) -> (ExchangeName, Bytes) {
    let mut wrapped = postcard::to_vec(prefix).expect("a vector takes any bytes");
    wrapped.extend_from_slice(body);
    (ExchangeName::new(topic_log::QUEUE).expect("the name is valid"), wrapped.into())
}

fn take_prefix(wrapped: &[u8]) -> Option<(Prefix<'_>, &[u8])> {
    match wrapped {
        [VERSION, rest @ ..] => {
            let ((exchange, address), body) = postcard::take_from_bytes(rest).ok()?;
            Some(((exchange, Some(address), false), body))
        }
        [DECIDED_VERSION, rest @ ..] => postcard::take_from_bytes(rest).ok(),
        _ => None,
    }
}

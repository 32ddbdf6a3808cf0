//! Addresses: RabbitMQ's names for the node at a link's end, or in a message's `to` field.
//!
//! | Version 2, percent-encoded | Version 1 |
//! |---|---|
//! | `/queues/NAME` | `/amq/queue/NAME`; `/queue/NAME` and `NAME` also declare the queue |
//! | `/exchanges/NAME/KEY` | `/exchange/NAME/KEY`, `/topic/KEY` |
//! | `/exchanges/NAME`, with an empty key | `/exchange/NAME` and `/queue`, keyed by the subject |
//!
//! Clients of ActiveMQ write `topic://KEY`, which means the same as `/topic/KEY`.

use crate::{Error, condition, path};

const TOPIC_SCHEME: &str = "topic://";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Management,
    Queue {
        name: String,
        /// A missing queue is declared.
        declare: bool,
    },
    Exchange {
        name: String,
        /// Without one, each message's subject is its routing key.
        key: Option<String>,
        /// Only in version 1 can an exchange be a source.
        is_v1: bool,
    },
}

impl Address {
    pub fn parse(text: &str) -> Result<Address, Error> {
        if let Some(key) = text.strip_prefix(TOPIC_SCHEME) {
            return Ok(Address::topic(key));
        }
        let found = match text.strip_prefix('/') {
            Some(path) => Address::of_path(&path.splitn(4, '/').collect::<Vec<_>>()),
            None => queue(text.to_owned(), true),
        };
        found.ok_or_else(|| {
            let advice = "use /queues/NAME or /exchanges/NAME/KEY, and percent-encode each part";
            Error::new(condition::INVALID_FIELD, format!("invalid address '{text}': {advice}"))
        })
    }

    /// Like [`Address::parse`], but a bare name is a topic if `is_topic`. JMS clients say that
    /// beside the address.
    pub fn parse_as(text: &str, is_topic: bool) -> Result<Address, Error> {
        let is_bare = !text.starts_with('/') && !text.starts_with(TOPIC_SCHEME);
        if is_topic && is_bare { Ok(Address::topic(text)) } else { Address::parse(text) }
    }

    fn topic(key: &str) -> Address {
        Address::Exchange { name: "amq.topic".to_owned(), key: Some(key.to_owned()), is_v1: true }
    }

    fn of_path(segments: &[&str]) -> Option<Address> {
        match *segments {
            ["management"] => Some(Address::Management),
            ["queues", name] => queue(path::decode(name)?.into_owned(), false),
            ["exchanges", name] => exchange(name, ""),
            ["exchanges", name, key] => exchange(name, key),
            ["amq", "queue", name] => queue(unescape_v1(name), false),
            ["queue", name] => queue(unescape_v1(name), true),
            ["queue"] => Some(exchange_v1("", None)),
            ["topic", key] => Some(exchange_v1("amq.topic", Some(key))),
            ["exchange", name] => Some(exchange_v1(name, None)),
            ["exchange", name, key] => Some(exchange_v1(name, Some(key))),
            _ => None,
        }
    }
}

fn queue(name: String, declare: bool) -> Option<Address> {
    (!name.is_empty()).then_some(Address::Queue { name, declare })
}

/// Version 2 reaches the default exchange only through a queue's address.
fn exchange(name: &str, key: &str) -> Option<Address> {
    let name = path::decode(name).filter(|name| !name.is_empty() && name != "amq.default")?;
    let key = Some(path::decode(key)?.into_owned());
    Some(Address::Exchange { name: name.into_owned(), key, is_v1: false })
}

fn exchange_v1(name: &str, key: Option<&str>) -> Address {
    Address::Exchange { name: unescape_v1(name), key: key.map(unescape_v1), is_v1: true }
}

/// Version 1 escapes only the slash.
fn unescape_v1(segment: &str) -> String {
    segment.replace("%2F", "/")
}

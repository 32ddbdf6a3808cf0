//! The part of a definitions backup that records which objects were declared over AMQP, and how.

use std::collections::BTreeMap;

use bellwether_amqp::{hash_exchange, is_deduplicating, is_delayed};
use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::{Client, Destination, ExchangeKind};
use bellwether_options::{
    Settings, deduplication_arguments, is_deduplication_argument, is_updatable_argument, key,
};
use bellwether_protocol::deduplication::DEDUPLICATING_TYPE;
use bellwether_protocol::delayed_exchange::{
    DELAYED_TYPE, DELAYED_TYPE_ARGUMENT, exchange_of_delay_queue,
};
use bellwether_protocol::groups::GROUP_BY_ARGUMENT;
use bellwether_protocol::hash_exchange::HashExchange;
use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::Failure;

/// The AMQP declarations by name. The objects' options are in the other parts of the document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AmqpJson {
    #[serde(default)]
    pub exchanges: BTreeMap<String, DeclarationJson>,
    #[serde(default, deserialize_with = "restorable_queues")]
    pub queues: BTreeMap<String, DeclarationJson>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclarationJson {
    pub durable: bool,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub arguments: Map<String, Value>,
}

impl AmqpJson {
    pub async fn read(client: &Client) -> Result<AmqpJson, Failure> {
        let mut found = AmqpJson::default();
        for (object, AmqpDeclaration { durable, arguments }) in client.amqp_declarations().await? {
            let arguments = serde_json::from_str(&arguments).map_err(Failure::not_done)?;
            let declarations = match object {
                Destination::Exchange(_) => &mut found.exchanges,
                Destination::Queue(_) => &mut found.queues,
            };
            declarations.insert(object.name().to_owned(), DeclarationJson { durable, arguments });
        }
        found.queues.values_mut().for_each(DeclarationJson::drop_invalid_deduplication);
        Ok(found)
    }

    /// How the exchange routes, if it is a hash exchange.
    pub fn hash_of(&self, exchange: &str) -> Option<HashExchange> {
        hash_exchange(ExchangeKind::Fanout, &self.exchanges.get(exchange)?.arguments).ok()?
    }

    /// Describes the exchange's type, if it is a hash, delayed or deduplicating exchange.
    pub fn type_of(&self, exchange: &str) -> Option<String> {
        let arguments = &self.exchanges.get(exchange)?.arguments;
        if is_deduplicating(arguments) {
            return Some(DEDUPLICATING_TYPE.to_owned());
        }
        let hash = self.hash_of(exchange).map(|hash| hash.to_string());
        if !is_delayed(arguments) {
            return hash;
        }
        let declared = arguments.get(DELAYED_TYPE_ARGUMENT).and_then(Value::as_str);
        Some(format!("{DELAYED_TYPE} ({})", hash.as_deref().or(declared).unwrap_or_default()))
    }

    /// How the queue groups its messages, if it does.
    pub fn group_by(&self, queue: &str) -> Option<&str> {
        self.queues.get(queue)?.arguments.get(GROUP_BY_ARGUMENT)?.as_str()
    }

    /// Whether the queue's arguments ask for deduplication by key.
    pub fn deduplicates(&self, queue: &str) -> bool {
        let arguments = self.queues.get(queue).map(|it| Settings::of_arguments(&it.arguments));
        arguments.is_some_and(|settings| settings.deduplication().is_some())
    }

    pub fn is_empty(&self) -> bool {
        self.exchanges.is_empty() && self.queues.is_empty()
    }

    /// Whether `queue update` can change the queue.
    pub fn is_updatable(&self, queue: &str) -> bool {
        exchange_of_delay_queue(queue).is_none()
            && !self.queues.get(queue).is_some_and(DeclarationJson::is_stream)
    }

    /// Describes the exchanges that are declared over AMQP both in this backup and in the cluster
    /// (`found`), but differently.
    pub fn exchange_differences(&self, found: &AmqpJson) -> Vec<String> {
        let differences = self.exchanges.iter().filter_map(|(name, wanted)| {
            let there = found.exchanges.get(name).filter(|there| *there != wanted)?;
            Some(format!("exchange {name} has {there} here and {wanted} in the backup"))
        });
        differences.collect()
    }
}

fn restorable_queues<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, DeclarationJson>, D::Error> {
    let mut queues = BTreeMap::<String, DeclarationJson>::deserialize(from)?;
    queues.values_mut().for_each(DeclarationJson::drop_invalid_deduplication);
    Ok(queues)
}

impl DeclarationJson {
    /// As in a redeclare, `x-ignore-priorities` is not compared. The Rust client adds it to a new
    /// queue, so the same program may have declared one queue with it and one without.
    pub fn compared(&self) -> DeclarationJson {
        let mut compared = self.clone();
        compared.arguments.remove("x-ignore-priorities");
        compared
    }

    /// What is compared, without the arguments that an update can change.
    pub fn fixed(&self) -> DeclarationJson {
        let mut fixed = self.compared();
        fixed.arguments.retain(|name, _| !is_updatable_argument(name));
        fixed
    }

    fn is_stream(&self) -> bool {
        self.arguments.get(QUEUE_TYPE_ARGUMENT).is_some_and(|it| it == STREAM_TYPE)
    }

    /// A backup may hold values that its cluster ignored. No queue could be created with them.
    fn drop_invalid_deduplication(&mut self) {
        let is_stream = self.is_stream();
        let lacks_ttl =
            |it: Settings| is_stream && it.flag(key::DEDUPLICATION) && !it.has(key::CACHE_TTL);
        if deduplication_arguments(&self.arguments).ok().is_none_or(lacks_ttl) {
            self.arguments.retain(|name, _| !is_deduplication_argument(name));
        }
    }

    pub fn declaration(&self) -> AmqpDeclaration {
        let arguments = Value::Object(self.arguments.clone()).to_string();
        AmqpDeclaration { durable: self.durable, arguments }
    }
}

impl std::fmt::Display for DeclarationJson {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let AmqpDeclaration { durable, arguments } = self.declaration();
        write!(f, "durable {durable}, AMQP arguments {arguments}")
    }
}

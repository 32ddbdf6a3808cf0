//! Definitions backup file format: the JSON schema, its format versions, and conversions to and
//! from the client's types.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::{
    Arguments, Binding, DeadLetters, Destination, ExchangeKind, ExchangeName, ExchangeOptions,
    Lifetime, Overflow, QueueClass, QueueLimits, QueueName, QueueOptions, RoutingKey,
};
use bellwether_coordinator::records::{arguments_from_json, arguments_to_json};
use bellwether_definitions::updates::EarlierValues;
use bellwether_management::operations::option_text::retries_text;
use bellwether_options::{DEFAULT_DELIVERY_LIMIT, is_further, parse_earlier_values};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::amqp::AmqpJson;
use super::parameters::ParameterJson;
use super::placements::Placements;
use super::policies::PolicyJson;
use super::syntax;
use super::virtual_host::VirtualHostJson;
use crate::Failure;
use crate::data;
use crate::users::Users;

/// The newest format. Each format only adds keys: see docs/reference/formats.md.
const FORMAT: u32 = 15;

/// The format of a backup without further options, which the previous release can restore.
pub const FORMAT_PREVIOUS: u32 = 14;

/// The backup document. Unknown keys are refused, so a new field needs a new `format` and an entry
/// in `syntax.rs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definitions {
    pub format: u32,
    pub virtual_host: String,
    /// The id of the saved cluster, if a link leads out of it. Older versions skip this key as a
    /// comment, so it needs no newer format.
    #[serde(default, rename = "$cluster", skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_host_options: Option<VirtualHostJson>,
    pub exchanges: BTreeMap<String, Exchange>,
    pub queues: BTreeMap<String, Options>,
    /// Only those that differ from the queue's declaration.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub placements: Placements,
    /// The queues whose deliveries are paused.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub paused: BTreeSet<String>,
    /// For each updated queue, the values that a redeclare may also state.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_values: BTreeMap<String, EarlierValues>,
    pub bindings: BTreeSet<BindingJson>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<String, PolicyJson>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<ParameterJson>,
    #[serde(default, skip_serializing_if = "AmqpJson::is_empty")]
    pub amqp: AmqpJson,
    /// Cluster-wide settings.
    pub settings: BTreeMap<String, String>,
    /// The cluster's users, present only with `--users`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<Users>,
}

impl Definitions {
    /// Raises the format if a queue has or had further options.
    pub fn raise_format(&mut self) {
        let mut earlier = self.earlier_values.values().flat_map(EarlierValues::keys);
        if self.queues.values().any(|it| !it.further.is_empty()) || earlier.any(|it| is_further(it))
        {
            self.format = FORMAT;
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    pub replicas: u8,
    pub min_isr: u8,
    /// Absent from backups that predate queue classes.
    #[serde(default)]
    pub class: QueueClass,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_active_consumer: bool,
    #[serde(flatten)]
    pub limits: QueueLimits,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_exchange: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_routing_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub auto_delete: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub further: BTreeMap<String, String>,
}

impl From<QueueOptions> for Options {
    fn from(options: QueueOptions) -> Options {
        let QueueOptions { replicas, min_isr, class, single_active_consumer, limits, .. } = options;
        let Lifetime { expires_ms, auto_delete } = options.lifetime;
        let DeadLetters { exchange, routing_key } = options.dead_letters;
        let dead_letter_exchange = exchange.map(|name| name.to_string());
        let dead_letter_routing_key = routing_key.map(|key| key.to_string());
        // The definition records the value that the queue was declared with.
        let min_isr = min_isr.unwrap_or(replicas / 2 + 1);
        Options {
            replicas,
            min_isr,
            class,
            single_active_consumer,
            limits,
            dead_letter_exchange,
            dead_letter_routing_key,
            expires_ms,
            auto_delete,
            further: options.further.into_iter().collect(),
        }
    }
}

impl Options {
    pub fn options(&self) -> Result<QueueOptions, Failure> {
        Ok(QueueOptions {
            replicas: self.replicas,
            // A definition records the default like an explicit value. Only the default can be
            // declared with fewer brokers than `min_isr`, as it may have been originally.
            min_isr: Some(self.min_isr).filter(|min_isr| *min_isr != self.replicas / 2 + 1),
            class: self.class,
            single_active_consumer: self.single_active_consumer,
            limits: self.limits,
            dead_letters: self.dead_letters()?,
            lifetime: Lifetime { expires_ms: self.expires_ms, auto_delete: self.auto_delete },
            further: self.further.clone().into_iter().collect(),
            ..QueueOptions::default()
        })
    }

    /// These options as a redeclare compares them. A backup may list the default delivery limit
    /// like a declared one.
    pub fn with_default_limit(&self) -> Options {
        let default = self.dead_letter_exchange.as_ref().map(|_| DEFAULT_DELIVERY_LIMIT);
        let delivery_limit = self.limits.delivery_limit.or(default);
        Options { limits: QueueLimits { delivery_limit, ..self.limits }, ..self.clone() }
    }

    /// These options without those that an update can change.
    pub fn fixed(&self) -> Options {
        let limits =
            QueueLimits { max_priority: self.limits.max_priority, ..QueueLimits::default() };
        let (dead_letter_exchange, dead_letter_routing_key, expires_ms) = (None, None, None);
        let further = BTreeMap::new();
        Options {
            limits,
            dead_letter_exchange,
            dead_letter_routing_key,
            expires_ms,
            further,
            ..*self
        }
    }

    fn dead_letters(&self) -> Result<DeadLetters, Failure> {
        let exchange = self.dead_letter_exchange.as_ref().map(ExchangeName::new).transpose();
        let routing_key = self.dead_letter_routing_key.as_ref().map(RoutingKey::new).transpose();
        Ok(DeadLetters {
            exchange: exchange.map_err(Failure::usage)?,
            routing_key: routing_key.map_err(Failure::usage)?,
        })
    }
}

impl std::fmt::Display for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Options { replicas, min_isr, class, single_active_consumer, limits, .. } = self;
        write!(f, "replicas {replicas}, min_isr {min_isr}, class {class}")?;
        if *single_active_consumer {
            f.write_str(", single_active_consumer")?;
        }
        if let Some(ttl) = limits.message_ttl_ms {
            write!(f, ", message_ttl_ms {ttl}")?;
        }
        if let Some(limit) = limits.delivery_limit {
            write!(f, ", delivery_limit {limit}")?;
        }
        if let Some(most) = limits.max_length {
            write!(f, ", max_length {most}")?;
        }
        if let Some(most) = limits.max_bytes {
            write!(f, ", max_bytes {most}")?;
        }
        let QueueLimits { overflow, retries, .. } = *limits;
        if overflow != Overflow::default() {
            write!(f, ", overflow {overflow}")?;
        }
        if let Some(most) = limits.max_priority {
            write!(f, ", max_priority {most}")?;
        }
        if let Some(delays) = retries {
            write!(f, ", retry delay {}", retries_text(delays))?;
        }
        if let Some(exchange) = &self.dead_letter_exchange {
            write!(f, ", dead_letter_exchange {exchange:?}")?;
        }
        if let Some(key) = &self.dead_letter_routing_key {
            write!(f, ", dead_letter_routing_key {key:?}")?;
        }
        if let Some(expires) = &self.expires_ms {
            write!(f, ", expires_ms {expires}")?;
        }
        if self.auto_delete {
            f.write_str(", auto_delete")?;
        }
        self.further.iter().try_for_each(|(key, value)| write!(f, ", {key:?} {value:?}"))
    }
}

/// An exchange definition. One without options is stored as its kind alone, as in format 1.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Exchange {
    Plain(String),
    With {
        kind: String,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        internal: bool,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        auto_delete: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        alternate: Option<String>,
    },
}

impl Exchange {
    pub fn alternate(&self) -> Option<&str> {
        match self {
            Exchange::Plain(_) => None,
            Exchange::With { alternate, .. } => alternate.as_deref(),
        }
    }

    pub fn options(&self) -> Result<ExchangeOptions, Failure> {
        let of_kind = |name: &str| {
            ExchangeKind::named(name).map(ExchangeOptions::from).ok_or_else(|| {
                Failure::Usage(format!("exchange kind {name:?} is not supported by this version"))
            })
        };
        Ok(match self {
            Exchange::Plain(kind) => of_kind(kind)?,
            Exchange::With { kind, internal, auto_delete, alternate } => {
                let alternate = alternate.as_ref().map(ExchangeName::new).transpose();
                let (internal, auto_delete) = (*internal, *auto_delete);
                let alternate = alternate.map_err(Failure::usage)?;
                ExchangeOptions { internal, auto_delete, alternate, ..of_kind(kind)? }
            }
        })
    }
}

impl From<ExchangeOptions> for Exchange {
    fn from(options: ExchangeOptions) -> Exchange {
        let kind = options.kind.name().to_owned();
        if options.is_plain() {
            return Exchange::Plain(kind);
        }
        let ExchangeOptions { kind: _, internal, auto_delete, alternate } = options;
        let alternate = alternate.map(|name| name.to_string());
        Exchange::With { kind, internal, auto_delete, alternate }
    }
}

impl std::fmt::Display for Exchange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Exchange::Plain(kind) => f.write_str(kind),
            Exchange::With { kind, internal, auto_delete, alternate } => {
                let alternate = alternate.as_deref().unwrap_or("none");
                write!(
                    f,
                    "{kind} (internal {internal}, auto_delete {auto_delete}, alternate {alternate})"
                )
            }
        }
    }
}

/// A binding. In format 1 its destination is always a queue and it has no arguments.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BindingJson {
    pub exchange: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub queue: String,
    /// The destination exchange of an exchange-to-exchange binding, set instead of `queue`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination: Option<String>,
    pub routing_key: String,
    #[serde(default, skip_serializing_if = "ArgumentsJson::is_empty")]
    pub arguments: ArgumentsJson,
}

/// Binding arguments, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArgumentsJson(Arguments);

impl ArgumentsJson {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Serialize for ArgumentsJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        arguments_to_json(&self.0).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ArgumentsJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = serde_json::Map::deserialize(deserializer)?;
        arguments_from_json(json).map(ArgumentsJson).map_err(serde::de::Error::custom)
    }
}

impl BindingJson {
    pub fn of(binding: Binding) -> BindingJson {
        let Binding { exchange, destination, routing_key, arguments } = binding;
        let (queue, destination) = match destination {
            Destination::Queue(queue) => (queue.to_string(), None),
            Destination::Exchange(exchange) => (String::new(), Some(exchange.to_string())),
        };
        BindingJson {
            exchange: exchange.to_string(),
            queue,
            destination,
            routing_key: routing_key.to_string(),
            arguments: ArgumentsJson(arguments),
        }
    }

    /// Whether the destination is an exchange, and its name.
    pub fn end(&self) -> (bool, &str) {
        (self.destination.is_some(), self.destination.as_deref().unwrap_or(&self.queue))
    }

    pub fn binding(&self) -> Result<Binding, Failure> {
        let destination = match &self.destination {
            Some(_) if !self.queue.is_empty() => {
                return Err(Failure::usage("set either \"queue\" or \"destination\", not both"));
            }
            Some(name) => Destination::Exchange(ExchangeName::new(name).map_err(Failure::usage)?),
            None => Destination::Queue(QueueName::new(&self.queue).map_err(Failure::usage)?),
        };
        Ok(Binding {
            exchange: ExchangeName::new(&self.exchange).map_err(Failure::usage)?,
            destination,
            routing_key: RoutingKey::new(&self.routing_key).map_err(Failure::usage)?,
            arguments: self.arguments.0.clone(),
        })
    }
}

impl std::fmt::Display for BindingJson {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (exchange, (_, destination), key) = (&self.exchange, self.end(), &self.routing_key);
        write!(f, "binding from {exchange:?} to {destination:?} with key {key:?}")
    }
}

pub fn parse(text: &[u8]) -> Result<Definitions, String> {
    if data::is_data(text) {
        return Err("this is a data backup: restore it with --data".to_owned());
    }
    let text = &*bellwether_text::decode(text).map_err(|error| error.to_string())?;
    // Parse the format version first, because a newer format may have a different schema.
    #[derive(Deserialize)]
    struct Versioned {
        format: u32,
    }
    let unreadable = |error: serde_json::Error| match error.is_data() {
        true => format!("not a definitions backup: {error}"),
        false => format!("not valid JSON: {error}"),
    };
    let Versioned { format } = serde_json::from_str(text).map_err(unreadable)?;
    if format > FORMAT {
        return Err(format!(
            "the file has format {format}, but this version of Bellwether supports formats up to \
             {FORMAT}: restore it with a newer version"
        ));
    }
    syntax::check_keys(text)?;
    let mut wanted: Definitions = serde_json::from_str(text).map_err(unreadable)?;
    for options in wanted.queues.values_mut().filter(|one| one.dead_letter_exchange.is_none()) {
        // Without a dead-letter exchange, 0 and unset both mean unlimited. With one, unset means
        // 20.
        options.limits.delivery_limit = options.limits.delivery_limit.filter(|limit| *limit > 0);
    }
    if let Some(queue) = wanted.paused.iter().find(|name| !wanted.queues.contains_key(*name)) {
        return Err(format!("paused lists {queue:?}, which is no queue of this file; remove it"));
    }
    for (queue, values) in &wanted.earlier_values {
        parse_earlier_values(&serde_json::json!(values).to_string())
            .map_err(|why| format!("earlier_values of queue {queue:?}: {why}"))?;
    }
    for (queue, placement) in &wanted.placements {
        if !wanted.queues.contains_key(queue) {
            return Err(format!("placements[{queue:?}] names no queue of this file; remove it"));
        }
        placement.check(queue)?;
    }
    Ok(wanted)
}

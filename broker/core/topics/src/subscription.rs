//! Subscriptions and their filters.

use serde::{Deserialize, Serialize};

/// The longest filter, which is MQTT's limit for a string.
const FILTER_BYTES_MAX: usize = u16::MAX as usize;

/// Approximate memory of a subscription, and of each of its levels in the index.
const SUBSCRIPTION_BYTES: usize = 512;
const LEVEL_BYTES: usize = 192;

/// The messages that a subscription selects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Filter {
    /// A valid MQTT topic filter, which may start with `$share/NAME/`.
    Mqtt(String),
    /// An AMQP binding pattern on `amq.topic`.
    Pattern(String),
    /// A routing key of the default exchange.
    Queue(String),
}

/// A filter with its MQTT options. A session has one subscription per filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    pub filter: Filter,
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
    pub id: Option<u32>,
}

/// When subscribing sends the matching retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetainHandling {
    Always,
    IfNew,
    Never,
}

/// The identifiers of the subscriptions that a message has matched.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ids(Box<[u32]>);

/// The options of a subscription, as the index holds them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Options {
    pub id: Option<u32>,
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
}

impl Filter {
    /// The filter as the client wrote it.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let (Filter::Mqtt(text) | Filter::Pattern(text) | Filter::Queue(text)) = self;
        text
    }

    /// The filter as a session from RabbitMQ has it. RabbitMQ stores both `.` and `/` as a dot, so
    /// an MQTT filter with either becomes a pattern, which matches both.
    #[must_use]
    pub fn as_moved(&self) -> Filter {
        match self {
            Filter::Mqtt(text) if text.contains(['.', '/']) => {
                Filter::Pattern(text.replace('/', ".").replace('+', "*"))
            }
            Filter::Mqtt(_) | Filter::Pattern(_) | Filter::Queue(_) => self.clone(),
        }
    }

    /// The MQTT filter that needs the same permissions. `None` for a queue.
    #[must_use]
    pub fn to_mqtt(&self) -> Option<String> {
        match self {
            Filter::Mqtt(text) => Some(text.clone()),
            Filter::Pattern(key) => {
                let levels = key.split('.').map(|word| if word == "*" { "+" } else { word });
                Some(Vec::from_iter(levels).join("/"))
            }
            Filter::Queue(_) => None,
        }
    }

    /// For a shared subscription, the topic filter that follows the share name.
    pub(crate) fn shared(&self) -> Option<&str> {
        let Filter::Mqtt(text) = self else { return None };
        let (_share_name, filter) = text.strip_prefix("$share/")?.split_once('/')?;
        Some(filter)
    }
}

impl Subscription {
    pub(crate) fn is_valid(&self) -> bool {
        self.qos <= 2 && self.filter.as_str().len() <= FILTER_BYTES_MAX
    }

    pub(crate) fn bytes(&self) -> u64 {
        let text = self.filter.as_str();
        let levels = text.split(['/', '.']).count();
        (SUBSCRIPTION_BYTES + 2 * text.len() + LEVEL_BYTES * levels) as u64
    }

    pub(crate) fn options(&self) -> Options {
        let Subscription { qos, no_local, retain_as_published, id, .. } = *self;
        Options { id, qos, no_local, retain_as_published }
    }
}

impl RetainHandling {
    pub(crate) fn sends_retained(self, is_new_subscription: bool) -> bool {
        match self {
            RetainHandling::Always => true,
            RetainHandling::IfNew => is_new_subscription,
            RetainHandling::Never => false,
        }
    }
}

impl Ids {
    #[must_use]
    pub fn as_slice(&self) -> &[u32] {
        &self.0
    }
}

impl FromIterator<u32> for Ids {
    fn from_iter<I: IntoIterator<Item = u32>>(ids: I) -> Ids {
        Ids(ids.into_iter().collect())
    }
}

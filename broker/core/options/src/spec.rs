//! The table of options: each one's name, values, precedence and queue types.

use bellwether_protocol::groups::GroupBy;
use bellwether_protocol::ids::POSITION_MAX;
use bellwether_protocol::message::{HEADER_NAME_BYTES_MAX, TTL_MS_MAX};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::stream::{STREAM_TYPE, interval_ms};
use serde_json::Value;

/// An option's name as a queue argument is this prefix followed by its key.
pub const ARGUMENT_PREFIX: &str = "x-";

/// The values of `x-queue-type`.
pub const QUEUE_TYPES: &[&str] = &["classic", "quorum", STREAM_TYPE];

/// The keys of the options that have an effect.
pub mod key {
    pub const CACHE_SIZE: &str = "cache-size";
    pub const CACHE_TTL: &str = "cache-ttl";
    pub const CONSUMER_TIMEOUT: &str = "consumer-timeout";
    pub const DEAD_LETTER_EXCHANGE: &str = "dead-letter-exchange";
    pub const DEAD_LETTER_KEY: &str = "dead-letter-routing-key";
    pub const DEAD_LETTER_STRATEGY: &str = "dead-letter-strategy";
    pub const DEDUPLICATE_BY: &str = "deduplicate-by";
    pub const DEDUPLICATION: &str = "message-deduplication";
    pub const DEDUPLICATION_HEADER: &str = "deduplication-header";
    pub const DELIVERY_LIMIT: &str = "delivery-limit";
    pub const EXPIRES: &str = "expires";
    pub const GROUP_BY: &str = "group-by";
    pub const GROUP_SIZE: &str = "quorum-initial-group-size";
    pub const IGNORE_PRIORITIES: &str = "ignore-priorities";
    pub const MAX_AGE: &str = "max-age";
    pub const MAX_BYTES: &str = "max-length-bytes";
    pub const MAX_LENGTH: &str = "max-length";
    pub const MAX_PRIORITY: &str = "max-priority";
    pub const MESSAGE_TTL: &str = "message-ttl";
    pub const OVERFLOW: &str = "overflow";
    pub const QUEUE_TYPE: &str = "queue-type";
    pub const RETRY_FACTOR: &str = "delayed-retry-factor";
    pub const RETRY_JITTER: &str = "delayed-retry-jitter";
    pub const RETRY_MAX: &str = "delayed-retry-max";
    pub const RETRY_MIN: &str = "delayed-retry-min";
    pub const RETRY_TYPE: &str = "delayed-retry-type";
    pub const SINGLE_ACTIVE_CONSUMER: &str = "single-active-consumer";
    pub const UPSTREAM: &str = "federation-upstream";
    pub const UPSTREAM_PATTERN: &str = "federation-upstream-pattern";
    pub const UPSTREAM_SET: &str = "federation-upstream-set";
}

/// The policy keys that choose upstreams. They apply to exchanges too.
pub const UPSTREAM_KEYS: [&str; 3] = [key::UPSTREAM, key::UPSTREAM_PATTERN, key::UPSTREAM_SET];

/// The options of delayed retries.
pub const RETRY_KEYS: [&str; 5] =
    [key::RETRY_TYPE, key::RETRY_MIN, key::RETRY_MAX, key::RETRY_FACTOR, key::RETRY_JITTER];

/// The options of deduplication by key.
pub const DEDUPLICATION_KEYS: [&str; 5] = [
    key::DEDUPLICATION,
    key::DEDUPLICATE_BY,
    key::DEDUPLICATION_HEADER,
    key::CACHE_TTL,
    key::CACHE_SIZE,
];

/// The value of [`key::DEDUPLICATE_BY`] that recognizes resends.
pub const BY_MESSAGE_ID: &str = "message-id";

/// Decides which rules a queue follows. All types are stored and replicated alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueType {
    Classic,
    Quorum,
    /// A work queue that was declared with the native protocol. It has the options of both.
    Native,
    Stream,
}

/// RabbitMQ's queue types that have an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Types {
    All,
    /// All but streams.
    Queues,
    Classic,
    Quorum,
    Stream,
}

impl Types {
    fn includes(self, kind: QueueType) -> bool {
        matches!(
            (self, kind),
            (Types::All, _)
                | (_, QueueType::Native)
                | (Types::Queues, QueueType::Classic | QueueType::Quorum)
                | (Types::Stream, QueueType::Stream)
                | (Types::Classic, QueueType::Classic)
                | (Types::Quorum, QueueType::Quorum)
        )
    }
}

/// The values of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An integer from the first bound to the second.
    Count(u64, u64),
    /// A number from the first bound to the second, which may have a fraction.
    Number(u8, u8),
    /// Any integer. A negative one means unlimited.
    Limit,
    Flag,
    Choice(&'static [&'static str]),
    Exchange,
    RoutingKey,
    GroupBy,
    HeaderName,
    /// A number and a unit, such as `7D`.
    Interval,
    /// Text that chooses federation upstreams. Only a policy can set it.
    Upstreams,
    /// Any value, because the option has no effect. The text says why.
    Ignored(&'static str),
}

/// Which value applies if both the declaration and the policy set an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Smaller,
    Declared,
    /// The policy's on a quorum queue, and otherwise the declared one.
    PolicyOnQuorum,
    /// The policy's on a stream, and otherwise the smaller one.
    PolicyOnStream,
}

/// One option.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    pub key: &'static str,
    pub kind: Kind,
    pub(super) rule: Rule,
    argument_types: Types,
    /// `None` if it is not a policy key.
    policy_types: Option<Types>,
    /// Whether an invalid argument fails the declaration. Otherwise it is shown as ignored.
    pub is_strict: bool,
}

const fn spec(key: &'static str, kind: Kind, rule: Rule, types: Types) -> Spec {
    Spec { key, kind, rule, argument_types: types, policy_types: Some(types), is_strict: true }
}

const fn argument(key: &'static str, kind: Kind, types: Types) -> Spec {
    Spec { policy_types: None, ..spec(key, kind, Rule::Declared, types) }
}

/// An option that released versions accept with any value, so a declaration may not fail on it.
const fn lenient(key: &'static str, kind: Kind, rule: Rule, types: Types) -> Spec {
    Spec { is_strict: false, ..spec(key, kind, rule, types) }
}

const fn ignored(key: &'static str, why: &'static str, types: Types) -> Spec {
    lenient(key, Kind::Ignored(why), Rule::Declared, types)
}

const DURATION: Kind = Kind::Count(1, TTL_MS_MAX);
const LENGTH: Kind = Kind::Count(0, POSITION_MAX);
const OVERFLOWS: Kind = Kind::Choice(&["drop-head", "reject-publish", "reject-publish-dlx"]);
const STRATEGIES: Kind = Kind::Choice(&["at-most-once", "at-least-once"]);
const RETRY_TYPES: Kind = Kind::Choice(&["disabled", "all", "failed", "returned"]);

const REPLICATED: &str = "queues are always replicated";
const BALANCED: &str = "leaders are placed and balanced automatically";
const ONE_FORMAT: &str = "all queues are stored on disk in one format";

/// The queue arguments and policy keys of RabbitMQ 3.8 to 4.3, and Bellwether's own.
pub const SPECS: &[Spec] = &[
    argument(key::QUEUE_TYPE, Kind::Choice(QUEUE_TYPES), Types::All),
    argument(key::GROUP_SIZE, Kind::Count(1, POSITION_MAX), Types::Quorum),
    argument(key::SINGLE_ACTIVE_CONSUMER, Kind::Flag, Types::Queues),
    argument(key::GROUP_BY, Kind::GroupBy, Types::Queues),
    argument(key::MAX_PRIORITY, Kind::Count(0, 255), Types::Classic),
    spec(key::MESSAGE_TTL, Kind::Count(0, TTL_MS_MAX), Rule::Smaller, Types::Queues),
    spec(key::EXPIRES, DURATION, Rule::Smaller, Types::Queues),
    spec(key::MAX_LENGTH, LENGTH, Rule::Smaller, Types::Queues),
    spec(key::MAX_BYTES, LENGTH, Rule::PolicyOnStream, Types::All),
    spec(key::OVERFLOW, OVERFLOWS, Rule::PolicyOnQuorum, Types::Queues),
    spec(key::DELIVERY_LIMIT, Kind::Limit, Rule::Smaller, Types::Quorum),
    spec(key::DEAD_LETTER_EXCHANGE, Kind::Exchange, Rule::Declared, Types::Queues),
    spec(key::DEAD_LETTER_KEY, Kind::RoutingKey, Rule::Declared, Types::Queues),
    spec(key::DEAD_LETTER_STRATEGY, STRATEGIES, Rule::Declared, Types::Quorum),
    lenient(key::CONSUMER_TIMEOUT, DURATION, Rule::Smaller, Types::All),
    lenient(key::RETRY_TYPE, RETRY_TYPES, Rule::Declared, Types::Quorum),
    lenient(key::RETRY_MIN, DURATION, Rule::Declared, Types::Quorum),
    lenient(key::RETRY_MAX, DURATION, Rule::Declared, Types::Quorum),
    spec(key::RETRY_FACTOR, Kind::Number(1, 100), Rule::Declared, Types::Quorum),
    spec(key::RETRY_JITTER, Kind::Number(0, 1), Rule::Declared, Types::Quorum),
    lenient(key::MAX_AGE, Kind::Interval, Rule::PolicyOnStream, Types::Stream),
    // For all types, so that adding it to a policy does not change which queues the policy covers.
    lenient(key::IGNORE_PRIORITIES, Kind::Flag, Rule::Declared, Types::All),
    // Only the creation of a queue checks these, so that an older queue can be declared again.
    lenient(key::DEDUPLICATION, Kind::Flag, Rule::Declared, Types::All),
    lenient(
        key::DEDUPLICATE_BY,
        Kind::Choice(&["header", BY_MESSAGE_ID]),
        Rule::Declared,
        Types::All,
    ),
    lenient(key::DEDUPLICATION_HEADER, Kind::HeaderName, Rule::Declared, Types::All),
    lenient(key::CACHE_TTL, DURATION, Rule::Declared, Types::All),
    lenient(key::CACHE_SIZE, Kind::Count(1, POSITION_MAX), Rule::Declared, Types::All),
    // For all types, so that a stored policy with it keeps the queues that it covers.
    ignored(
        "consumer-disconnected-timeout",
        "messages are requeued when the session of their consumer's broker expires",
        Types::All,
    ),
    ignored("ha-mode", REPLICATED, Types::Classic),
    ignored("ha-params", REPLICATED, Types::Classic),
    ignored("ha-promote-on-failure", REPLICATED, Types::Classic),
    ignored("ha-promote-on-shutdown", REPLICATED, Types::Classic),
    ignored("ha-sync-batch-size", REPLICATED, Types::All),
    ignored("ha-sync-mode", REPLICATED, Types::Classic),
    ignored("target-group-size", "a queue keeps its number of replicas", Types::Quorum),
    ignored("queue-leader-locator", BALANCED, Types::All),
    ignored("queue-master-locator", BALANCED, Types::Classic),
    ignored("queue-mode", ONE_FORMAT, Types::Classic),
    Spec { argument_types: Types::Classic, ..ignored("queue-version", ONE_FORMAT, Types::Queues) },
    ignored("max-in-memory-bytes", ONE_FORMAT, Types::Quorum),
    ignored("max-in-memory-length", ONE_FORMAT, Types::Quorum),
    lenient(key::UPSTREAM, Kind::Upstreams, Rule::Declared, Types::All),
    lenient(key::UPSTREAM_PATTERN, Kind::Upstreams, Rule::Declared, Types::All),
    lenient(key::UPSTREAM_SET, Kind::Upstreams, Rule::Declared, Types::All),
    ignored(
        "initial-cluster-size",
        "only the declaration of a stream sets its replicas",
        Types::Stream,
    ),
    ignored("stream-filter-size-bytes", "filters are exact", Types::All),
    ignored("stream-max-segment-size-bytes", "retention removes single batches", Types::Stream),
];

impl Spec {
    /// The option with this key.
    #[must_use]
    pub fn of_key(key: &str) -> Option<&'static Spec> {
        SPECS.iter().find(|spec| spec.key == key)
    }

    /// The option that a queue argument sets.
    #[must_use]
    pub fn of_argument(name: &str) -> Option<&'static Spec> {
        Spec::of_key(name.strip_prefix(ARGUMENT_PREFIX)?)
            .filter(|spec| spec.kind != Kind::Upstreams)
    }

    /// The option that a policy key sets.
    #[must_use]
    pub fn of_policy_key(key: &str) -> Option<&'static Spec> {
        Spec::of_key(key).filter(|spec| spec.policy_types.is_some())
    }

    /// Whether RabbitMQ accepts it as an argument of such a queue.
    #[must_use]
    pub fn is_argument_of(&self, kind: QueueType) -> bool {
        self.argument_types.includes(kind)
    }

    /// Whether RabbitMQ applies a policy with this key to such a queue.
    pub(super) fn is_policy_key_of(&self, kind: QueueType) -> bool {
        self.policy_types.is_some_and(|types| types.includes(kind))
    }
}

impl Kind {
    /// Checks and normalizes a value. Numbers and flags may be strings, as templates write them. A
    /// count above its maximum becomes the maximum.
    ///
    /// # Errors
    /// What is wrong with the value, as a phrase that follows the option's name.
    pub fn read(self, value: &Value) -> Result<Value, String> {
        let number = || integer(value).ok_or("must be an integer");
        let text = || value.as_str().ok_or("must be a string");
        let invalid = |error| format!("is invalid: {error}");
        Ok(match self {
            Kind::Count(min, max) => match number()? {
                count if count >= min.cast_signed() => count.cast_unsigned().min(max).into(),
                count => return Err(format!("is {count}; it must be at least {min}")),
            },
            Kind::Number(min, max) => {
                let given = value.as_f64().or_else(|| value.as_str()?.parse().ok());
                let valid = given.filter(|it| (f64::from(min)..=f64::from(max)).contains(it));
                let valid = valid.ok_or(format!("must be a number from {min} to {max}"))?;
                integer(value).map_or(valid.into(), Value::from)
            }
            Kind::Limit => number()?.clamp(-1, u32::MAX.into()).into(),
            Kind::Flag => {
                let flag = value.as_bool().or_else(|| value.as_str()?.parse().ok());
                flag.ok_or("must be true or false")?.into()
            }
            Kind::Choice(allowed) => match text()? {
                choice if allowed.contains(&choice) => choice.into(),
                choice => return Err(format!("is {choice:?}; use one of {}", allowed.join(", "))),
            },
            Kind::Exchange => ExchangeName::new(text()?).map_err(invalid)?.as_str().into(),
            Kind::RoutingKey => RoutingKey::new(text()?).map_err(invalid)?.as_str().into(),
            Kind::GroupBy => {
                let group_by = text()?.parse::<GroupBy>();
                group_by.map_err(|error| format!("is invalid: {error}"))?.to_string().into()
            }
            Kind::HeaderName => match text()? {
                name if (1..=HEADER_NAME_BYTES_MAX).contains(&name.len()) => name.into(),
                _ => return Err(format!("must be a name of 1 to {HEADER_NAME_BYTES_MAX} bytes")),
            },
            Kind::Interval => match text()? {
                interval if interval_ms(interval).is_some() => interval.into(),
                other => {
                    return Err(format!(
                        "is {other:?}; use a number and one of Y, M, D, h, m, s, such as 7D"
                    ));
                }
            },
            Kind::Upstreams => text()?.into(),
            Kind::Ignored(_) => value.clone(),
        })
    }
}

/// An integer, also if a template wrote it as `"5"` or `5.0`.
#[must_use]
pub fn integer(value: &Value) -> Option<i64> {
    let whole = value.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < 9e15);
    value.as_i64().or(whole.map(|float| float as i64)).or_else(|| value.as_str()?.parse().ok())
}

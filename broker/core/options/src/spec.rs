//! The table of options: each one's name, meaning, values, precedence and queue types.

use bellwether_protocol::ids::POSITION_MAX;
use bellwether_protocol::message::TTL_MS_MAX;
use bellwether_protocol::stream::STREAM_TYPE;

use crate::Kind;

/// An option's name as a queue argument is this prefix followed by its key.
pub const ARGUMENT_PREFIX: &str = "x-";

/// The values of `x-queue-type`.
pub const QUEUE_TYPES: &[&str] = &["classic", "quorum", STREAM_TYPE];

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
type Types = &'static [QueueType];

const ALL: Types = &[QueueType::Classic, QueueType::Quorum, QueueType::Stream];
const QUEUES: Types = &[QueueType::Classic, QueueType::Quorum];
const CLASSIC: Types = &[QueueType::Classic];
const QUORUM: Types = &[QueueType::Quorum];
const STREAM: Types = &[QueueType::Stream];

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

/// Where a declaration holds an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Home {
    /// In a field of `QueueOptions`, or nowhere.
    Field,
    /// Only in the arguments, which a native queue lacks.
    Arguments,
    /// In the arguments, or in the `further` options of a native queue.
    Further,
}

/// One option.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    pub key: &'static str,
    /// For the manual, as are `default` and `names`.
    pub meaning: &'static str,
    pub default: &'static str,
    /// The CLI's flag and the Rust client's name, where it has its own.
    pub names: [&'static str; 2],
    pub kind: Kind,
    pub home: Home,
    pub(super) rule: Rule,
    argument_types: Types,
    /// `None` if it is not a policy key.
    policy_types: Option<Types>,
    /// Whether an invalid argument fails the declaration. Otherwise it is shown as ignored.
    pub is_strict: bool,
    pub is_updatable: bool,
    /// Whether an operator policy may have it.
    pub is_cap: bool,
}

/// An option that every interface can set by its key, and that policies and updates can change.
const fn option(kind: Kind, types: Types) -> Spec {
    Spec {
        key: "",
        meaning: "",
        default: "None",
        names: ["", ""],
        kind,
        home: Home::Further,
        rule: Rule::Declared,
        argument_types: types,
        policy_types: Some(types),
        is_strict: true,
        is_updatable: true,
        is_cap: false,
    }
}

const fn field(kind: Kind, types: Types) -> Spec {
    Spec { home: Home::Field, ..option(kind, types) }
}

const fn argument(kind: Kind, types: Types) -> Spec {
    Spec { home: Home::Arguments, ..option(kind, types) }
}

const fn ignored(key: &'static str, why: &'static str, types: Types) -> Spec {
    Spec { key, ..field(Kind::Ignored(why), types).lenient().fixed() }
}

/// Defines each row's key as a constant, and its doc comment as its meaning.
macro_rules! options {
    ($($(#[doc = $meaning:literal])+ $name:ident = $key:literal: $spec:expr;)* [$($other:expr,)*]) => {
        /// The keys of the options that have an effect.
        pub mod key {
            $($(#[doc = $meaning])+ pub const $name: &str = $key;)*
        }

        /// The queue arguments and policy keys of RabbitMQ 3.8 to 4.3, and Bellwether's own.
        pub const SPECS: &[Spec] =
            &[$(Spec { key: $key, meaning: concat!($($meaning),+), ..$spec },)* $($other),*];
    };
}

const DURATION: Kind = Kind::Count(1, TTL_MS_MAX);
const LENGTH: Kind = Kind::Count(0, POSITION_MAX);
const POSITIVE: Kind = Kind::Count(1, POSITION_MAX);
const OVERFLOWS: Kind = Kind::Choice(&["drop-head", "reject-publish", "reject-publish-dlx"]);
const STRATEGIES: Kind = Kind::Choice(&["at-most-once", "at-least-once"]);
const RETRY_TYPES: Kind = Kind::Choice(&["disabled", "all", "failed", "returned"]);
const KEY_SOURCES: Kind = Kind::Choice(&["header", BY_MESSAGE_ID]);

const REPLICATED: &str = "queues are always replicated";
const BALANCED: &str = "leaders are placed and balanced automatically";
const ONE_FORMAT: &str = "all queues are stored on disk in one format";

// A key is for all types where adding it to a policy must not change the queues that the policy
// covers. Only a queue's creation checks the deduplication options.
options! {
    /// The [type](../use/queues.md#queue-types) of the queue.
    QUEUE_TYPE = "queue-type": field(Kind::Choice(QUEUE_TYPES), ALL).declared_only()
        .or("The virtual host's; native from the CLI and Rust");
    /// The number of replicas, up to 7.
    GROUP_SIZE = "quorum-initial-group-size": field(POSITIVE, QUORUM).declared_only()
        .or("3").named("--replicas", "replicas");
    /// Delivers to [one consumer at a time](../use/consumers.md#single-active-consumer).
    SINGLE_ACTIVE_CONSUMER = "single-active-consumer": field(Kind::Flag, QUEUES).declared_only()
        .named("--single-active-consumer", "single_active_consumer");
    /// What names a message's [group](../use/groups.md).
    GROUP_BY = "group-by": argument(Kind::GroupBy, QUEUES).declared_only()
        .named("--group-by", "group_by");
    /// The highest [priority](../use/priorities.md).
    MAX_PRIORITY = "max-priority": field(Kind::Count(0, 255), CLASSIC).declared_only()
        .or("None; a quorum queue has priorities").named("--max-priority", "limits.max_priority");
    /// The milliseconds after which a message [expires](../use/ttl-and-limits.md).
    MESSAGE_TTL = "message-ttl": field(Kind::Count(0, TTL_MS_MAX), QUEUES).rule(Rule::Smaller)
        .named("--message-ttl", "limits.message_ttl_ms").cap();
    /// The milliseconds without use after which the queue is deleted.
    EXPIRES = "expires": field(DURATION, QUEUES).rule(Rule::Smaller)
        .named("--expires", "lifetime.expires_ms").cap();
    /// The most ready messages.
    MAX_LENGTH = "max-length": field(LENGTH, QUEUES).rule(Rule::Smaller)
        .named("--max-length", "limits.max_length").cap();
    /// The most bytes of ready messages, or of a stream.
    MAX_BYTES = "max-length-bytes": field(LENGTH, ALL).rule(Rule::PolicyOnStream)
        .named("--max-bytes", "limits.max_bytes").cap();
    /// What a queue does at its [length limit](../use/ttl-and-limits.md#queue-length-limits).
    OVERFLOW = "overflow": field(OVERFLOWS, QUEUES).rule(Rule::PolicyOnQuorum)
        .or("`drop-head`").named("--overflow", "limits.overflow").cap();
    /// The most [requeues](../use/retries.md) of a message. -1 is unlimited.
    DELIVERY_LIMIT = "delivery-limit": field(Kind::Limit, QUORUM).rule(Rule::Smaller)
        .or("None; 20 in a quorum or native queue with a dead-letter exchange")
        .named("--delivery-limit", "limits.delivery_limit").cap();
    /// The exchange for [dead letters](../use/dead-letters.md).
    DEAD_LETTER_EXCHANGE = "dead-letter-exchange": field(Kind::Exchange, QUEUES)
        .named("--dead-letter-exchange", "dead_letters.exchange");
    /// The routing key of dead letters.
    DEAD_LETTER_KEY = "dead-letter-routing-key": field(Kind::RoutingKey, QUEUES)
        .or("The message's own").named("--dead-letter-routing-key", "dead_letters.routing_key");
    /// Whether a dead letter without a route is dropped or waits.
    DEAD_LETTER_STRATEGY = "dead-letter-strategy": argument(STRATEGIES, QUORUM)
        .or("Only failed jobs are kept; `at-least-once` in a native queue");
    /// The milliseconds for which a consumer may [hold a message](../use/consumers.md#consumer-timeout).
    CONSUMER_TIMEOUT = "consumer-timeout": option(DURATION, ALL).rule(Rule::Smaller).lenient()
        .named("--consumer-timeout", "");
    /// Which requeues are [delayed](../use/retries.md#delayed-retries).
    RETRY_TYPE = "delayed-retry-type": option(RETRY_TYPES, QUORUM).lenient()
        .or("`disabled`; every requeue with a factor");
    /// The first retry delay in milliseconds.
    RETRY_MIN = "delayed-retry-min": option(DURATION, QUORUM).lenient()
        .named("--retry-delay", "limits.retries");
    /// The longest retry delay in milliseconds.
    RETRY_MAX = "delayed-retry-max": option(DURATION, QUORUM).lenient()
        .or("The first delay; 10 minutes with a factor").named("--retry-delay-max", "limits.retries");
    /// Multiplies the delay at each retry. Without a factor, delays need a type, and grow linearly.
    RETRY_FACTOR = "delayed-retry-factor": option(Kind::Number(1, 100), QUORUM)
        .or("None; 2 with `--retry-delay`").named("--retry-factor", "limits.retries");
    /// The fraction by which a retry delay may vary.
    RETRY_JITTER = "delayed-retry-jitter": option(Kind::Number(0, 1), QUORUM)
        .or("0; 0.1 with a factor").named("--retry-jitter", "limits.retries");
    /// How long a [stream](../use/streams.md#retention) retains a message, such as `7D`.
    MAX_AGE = "max-age": argument(Kind::Interval, STREAM).rule(Rule::PolicyOnStream).lenient()
        .fixed().named("--max-age", "StreamOptions::max_age");
    /// Makes a quorum queue deliver in the order of arrival.
    IGNORE_PRIORITIES = "ignore-priorities": argument(Kind::Flag, ALL).lenient().fixed();
    /// Drops [duplicates](../use/deduplication.md).
    DEDUPLICATION = "message-deduplication": argument(Kind::Flag, ALL).lenient().fixed()
        .named("--deduplicate-by", "deduplication");
    /// What identifies a duplicate.
    DEDUPLICATE_BY = "deduplicate-by": argument(KEY_SOURCES, ALL).lenient().fixed()
        .or("`header`").named("--deduplicate-by", "deduplication");
    /// The header with a message's deduplication key.
    DEDUPLICATION_HEADER = "deduplication-header": argument(Kind::HeaderName, ALL).lenient().fixed()
        .or("`x-deduplication-header`").named("--deduplicate-by", "deduplication");
    /// The milliseconds for which a deduplication key is remembered.
    CACHE_TTL = "cache-ttl": argument(DURATION, ALL).lenient()
        .or("Until its message leaves").named("--cache-ttl", "deduplication");
    /// The most deduplication keys whose messages have left.
    CACHE_SIZE = "cache-size": argument(POSITIVE, ALL).lenient()
        .named("--cache-size", "deduplication");
    /// The [upstream](../operate/links.md#federation) of a federated queue.
    UPSTREAM = "federation-upstream": field(Kind::Upstreams, ALL).lenient().fixed();
    /// A pattern for the names of its upstreams.
    UPSTREAM_PATTERN = "federation-upstream-pattern": field(Kind::Upstreams, ALL).lenient().fixed();
    /// The set of its upstreams.
    UPSTREAM_SET = "federation-upstream-set": field(Kind::Upstreams, ALL).lenient().fixed();
    [
        ignored(
            "consumer-disconnected-timeout",
            "messages are requeued when the session of their consumer's broker expires",
            ALL,
        ),
        ignored("ha-mode", REPLICATED, CLASSIC).cap(),
        ignored("ha-params", REPLICATED, CLASSIC).cap(),
        ignored("ha-promote-on-failure", REPLICATED, CLASSIC),
        ignored("ha-promote-on-shutdown", REPLICATED, CLASSIC),
        ignored("ha-sync-batch-size", REPLICATED, ALL),
        ignored("ha-sync-mode", REPLICATED, CLASSIC).cap(),
        ignored("target-group-size", "a queue keeps its number of replicas", QUORUM).cap(),
        ignored("queue-leader-locator", BALANCED, ALL),
        ignored("queue-master-locator", BALANCED, CLASSIC),
        ignored("queue-mode", ONE_FORMAT, CLASSIC),
        Spec { argument_types: CLASSIC, ..ignored("queue-version", ONE_FORMAT, QUEUES).cap() },
        ignored("max-in-memory-bytes", ONE_FORMAT, QUORUM).cap(),
        ignored("max-in-memory-length", ONE_FORMAT, QUORUM).cap(),
        ignored("initial-cluster-size", "only the declaration of a stream sets its replicas", STREAM),
        ignored("stream-filter-size-bytes", "filters are exact", ALL),
        ignored("stream-max-segment-size-bytes", "retention removes single batches", STREAM),
    ]
}

/// Whether a native queue holds the option of this key among its `further` options.
#[must_use]
pub fn is_further(key: &str) -> bool {
    Spec::of_key(key).is_some_and(|spec| spec.home == Home::Further)
}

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
        kind == QueueType::Native || self.argument_types.contains(&kind)
    }

    /// Whether RabbitMQ applies a policy with this key to such a queue.
    pub(super) fn is_policy_key_of(&self, kind: QueueType) -> bool {
        self.policy_types.is_some_and(|types| kind == QueueType::Native || types.contains(&kind))
    }

    /// Released versions accept any value, so a declaration may not fail on it.
    const fn lenient(self) -> Spec {
        Spec { is_strict: false, ..self }
    }

    const fn fixed(self) -> Spec {
        Spec { is_updatable: false, ..self }
    }

    const fn cap(self) -> Spec {
        Spec { is_cap: true, ..self }
    }

    const fn declared_only(self) -> Spec {
        Spec { policy_types: None, ..self.fixed() }
    }

    const fn rule(self, rule: Rule) -> Spec {
        Spec { rule, ..self }
    }

    const fn or(self, default: &'static str) -> Spec {
        Spec { default, ..self }
    }

    const fn named(self, flag: &'static str, rust: &'static str) -> Spec {
        Spec { names: [flag, rust], ..self }
    }
}

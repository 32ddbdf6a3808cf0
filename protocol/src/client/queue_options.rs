//! The options with which a native client declares a queue. Their serde form is a stored format.

use serde::{Deserialize, Serialize};

use super::{Deduplication, Lifetime};
use crate::groups::GroupBy;
use crate::names::{ExchangeName, RoutingKey};
use crate::wire::{wire_enum, wire_struct};

/// Queue declaration options.
///
/// `group_by` and `deduplication` travel as the arguments of an
/// [`AmqpDeclaration`](super::AmqpDeclaration), so they are `None` in options that a broker lists.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct QueueOptions {
    /// Requested replica count, 1 to 7. A higher `default-replicas` of the cluster replaces 3.
    pub replicas: u8,
    /// Minimum in-sync replicas for a confirm. `None` means a majority of the replicas.
    pub min_isr: Option<u8>,
    /// Fail if there are fewer live brokers than replicas.
    pub strict: bool,
    /// The queue's precedence when disk space is low.
    pub class: QueueClass,
    /// Deliver to one consumer at a time; the others wait until it detaches.
    pub single_active_consumer: bool,
    /// TTL, length, priority and redelivery options.
    pub limits: QueueLimits,
    /// Dead-letter routing.
    pub dead_letters: DeadLetters,
    /// Automatic deletion options.
    pub lifetime: Lifetime,
    /// Deliver each group's messages one at a time and in order. Excludes priorities and a single
    /// active consumer.
    pub group_by: Option<GroupBy>,
    /// Confirm and drop duplicates.
    pub deduplication: Option<Deduplication>,
    /// The options that have no field, by key. See [`QueueOptions::with_option`].
    pub further: Vec<(String, String)>,
}

impl QueueOptions {
    /// Sets an option that has no field, such as `consumer-timeout`, by its policy key. The broker
    /// refuses an unknown key or an invalid value.
    #[must_use]
    pub fn with_option(mut self, key: &str, value: impl std::fmt::Display) -> QueueOptions {
        self.further.retain(|(name, _)| name != key);
        self.further.push((key.to_owned(), value.to_string()));
        self.further.sort();
        self
    }
}

/// Dead-letter routing for messages that are rejected, expire, exceed the delivery limit or are
/// dropped on overflow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeadLetters {
    /// The dead-letter exchange. `None` discards the messages.
    #[serde(rename = "dead_letter_exchange", skip_serializing_if = "Option::is_none")]
    pub exchange: Option<ExchangeName>,
    /// The routing key for dead letters. `None` keeps each message's original key.
    #[serde(rename = "dead_letter_routing_key", skip_serializing_if = "Option::is_none")]
    pub routing_key: Option<RoutingKey>,
}

/// A queue's TTL, length, priority and redelivery options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueueLimits {
    /// Message TTL in milliseconds; `None` means no expiry. A shorter per-message TTL takes
    /// precedence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_ttl_ms: Option<u64>,
    /// Maximum requeues of a message; a poison message that exceeds it is removed. `None`, or 0 in
    /// a request, means unlimited. With a dead-letter exchange the default is 20, and only 0 means
    /// unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery_limit: Option<u32>,
    /// Maximum number of ready messages; `None` means unlimited. Messages held by consumers do not
    /// count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_length: Option<u64>,
    /// Maximum total bytes of ready messages, headers and bodies; `None` means unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// What happens when a length or size limit is exceeded.
    #[serde(default, skip_serializing_if = "Overflow::is_default")]
    pub overflow: Overflow,
    /// The highest priority level, 1 to [`crate::message::PRIORITY_MAX`]; higher message priorities
    /// are capped to it. `None` means FIFO delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_priority: Option<u8>,
    /// Backoff before a requeued message is redelivered; `None` redelivers immediately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retries: Option<RetryDelays>,
}

/// Exponential backoff for redelivering requeued messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RetryDelays {
    /// Delay after the first requeue, in milliseconds. Must be above 0.
    pub first_ms: u64,
    /// Multiplier for each further requeue, in percent: 200 doubles the delay. At least 100.
    pub factor_percent: u32,
    /// Maximum random variation in either direction, 0 to 100 percent, to spread out retries.
    pub jitter_percent: u8,
    /// Maximum delay in milliseconds.
    pub most_ms: u64,
}

impl std::fmt::Display for RetryDelays {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let RetryDelays { first_ms, factor_percent, jitter_percent, most_ms } = self;
        write!(
            f,
            "first_ms {first_ms}, factor_percent {factor_percent}, jitter_percent {jitter_percent}, most_ms {most_ms}"
        )
    }
}

/// What a queue does at its length or size limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overflow {
    /// Accept new messages and drop the oldest ready ones.
    #[default]
    DropHead,
    /// Reject new messages with [`crate::error::ErrorCode::QueueFull`].
    RejectPublish,
}

impl Overflow {
    /// Every variant.
    pub const EVERY: [Overflow; 2] = [Overflow::DropHead, Overflow::RejectPublish];

    /// The name that RabbitMQ uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Overflow::DropHead => "drop-head",
            Overflow::RejectPublish => "reject-publish",
        }
    }

    /// Looks up a variant by name.
    #[must_use]
    pub fn named(name: &str) -> Option<Overflow> {
        Overflow::EVERY.into_iter().find(|overflow| overflow.name() == name)
    }

    fn is_default(&self) -> bool {
        *self == Overflow::default()
    }
}

impl std::fmt::Display for Overflow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// A queue's precedence when its leader's disk fills: publishes to lower classes are rejected
/// first. Settles and deletes are always accepted.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum QueueClass {
    /// Rejected below `disk-free-warn`, where producer throttling starts.
    Bulk,
    /// Rejected below `disk-free-min`.
    #[default]
    Standard,
    /// Rejected below half of `disk-free-min`.
    Vital,
}

impl std::fmt::Display for QueueClass {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            QueueClass::Bulk => "bulk",
            QueueClass::Standard => "standard",
            QueueClass::Vital => "vital",
        })
    }
}

impl Default for QueueOptions {
    fn default() -> Self {
        QueueOptions {
            replicas: 3,
            min_isr: None,
            strict: false,
            class: QueueClass::Standard,
            single_active_consumer: false,
            limits: QueueLimits::default(),
            dead_letters: DeadLetters::default(),
            lifetime: Lifetime::default(),
            group_by: None,
            deduplication: None,
            further: Vec::new(),
        }
    }
}

wire_struct!(QueueOptions { replicas, min_isr, strict; class, single_active_consumer, limits, dead_letters, lifetime, further }
    not_sent { group_by, deduplication });
wire_struct!(DeadLetters { exchange, routing_key });
wire_struct!(QueueLimits { message_ttl_ms; delivery_limit, max_length, max_bytes, overflow, max_priority, retries });
wire_struct!(RetryDelays { first_ms, factor_percent, jitter_percent, most_ms });
wire_enum!(QueueClass "queue class" { Bulk = 1, Standard = 2, Vital = 3 });
wire_enum!(Overflow "overflow" { DropHead = 1, RejectPublish = 2 });

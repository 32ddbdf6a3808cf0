//! Broker responses, and the queue and broker descriptions that they carry.

use super::Deduplication;
use super::stats::StatsResponse;
use super::{
    AccountResponse, AffectedQueues, AmqpDeclaration, Binding, Browsed, Destination, Drain,
    ElectionReport, ExchangeKind, ExchangeSummary, HealthReport, Lifetime, Policy, QueueBinding,
    QueueCondition, QuotaUsage, RelayCounts, ReplicaStatus, UserSummary,
};
use crate::error::BrokerAddress;
use crate::groups::GroupBy;
use crate::ids::{BrokerId, ClusterId, Epoch, Offset, OffsetRange, QueueId};
use crate::names::{ExchangeName, PolicyName, QueueName, RoutingKey, UserName, VirtualHost};
use crate::scram::Credentials;

/// A response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// Success, with no result data.
    Done,
    /// The queue that was declared.
    Declared {
        /// Whether this request created the queue.
        created: bool,
        /// The queue's configuration and state.
        queue: Box<QueueSummary>,
        /// A warning for the user, such as fewer replicas than requested.
        warning: Option<String>,
    },
    /// The queue was purged.
    Purged {
        /// The number of messages removed.
        messages: u64,
    },
    /// Exchanges, sorted by name.
    Exchanges(Vec<(ExchangeName, ExchangeKind)>),
    /// A page of queues, sorted by name. Continue after the last name until a page is empty.
    Queues(Vec<QueueSummary>),
    /// One queue.
    Queue {
        /// The queue's configuration and leader.
        summary: Box<QueueSummary>,
        /// The queue's message counters.
        counts: Box<QueueCounts>,
    },
    /// Queue bindings by routing key.
    Bindings(Vec<QueueBinding>),
    /// Exchanges with their options, sorted by name.
    ExchangeSummaries(Vec<ExchangeSummary>),
    /// Bindings of every kind.
    AllBindings(Vec<Binding>),
    /// One run of bindings.
    ScannedBindings(Box<super::Scanned<Binding, Binding>>),
    /// One run of exchanges.
    ScannedExchanges(Box<super::Scanned<super::ExchangeDetails, ExchangeName>>),
    /// The cluster status.
    Cluster(ClusterStatus),
    /// A page of queues with their declared options, sorted by name. Continue after the last name
    /// until a page is empty.
    Definitions(Vec<(QueueName, QueueOptions)>),
    /// Cluster-wide settings as key-value pairs, sorted by key.
    Settings(Vec<(String, String)>),
    /// A queue's detailed replication state.
    Condition(Box<QueueCondition>),
    /// The status of one replica.
    Replica(Box<ReplicaStatus>),
    /// Recent leader elections, newest first.
    Elections(Vec<ElectionReport>),
    /// The coordinator has stored the unclean leader election. Carries the resulting queue state.
    Recovered(Box<QueueSummary>),
    /// Health issues that need an operator.
    Attention(Box<HealthReport>),
    /// Users, sorted by name.
    Users(Vec<UserSummary>),
    /// Password verifiers, sorted by user name.
    Credentials(Vec<(UserName, Credentials)>),
    /// A page of browsed messages.
    Browsed(Browsed),
    /// Quota usage and limits.
    Counted(Vec<QuotaUsage>),
    /// The progress of replica moves.
    MoveProgress(super::MoveProgress),
    /// The brokers' loads and the controller's moves.
    Balance(Box<super::BalanceReport>),
    /// Where a queue is meant to be.
    Placement(super::Placement),
    /// One broker's load.
    Load(super::LoadReport),
    /// The broker's replicas that overrun their share of its memory for indexes.
    IndexOverruns(super::AffectedQueues),
    /// The blocked transfer targets of the queues that the broker leads.
    BlockedTransfers(Vec<super::stats::BlockedTransfer>),
    /// The live brokers' racks and degradations.
    BrokerConditions(Box<super::stats::BrokerConditions>),
    /// The cluster has the newest metadata format.
    UpgradeFinalized {
        /// The format before the request.
        previous: u32,
        /// The format now.
        format: u32,
    },
    /// The producer may publish; credit follows.
    ProducerAttached {
        /// The broker will report routes, as requested, and supports mandatory publishes.
        routes: bool,
    },
    /// The planned rebalancing moves, in order.
    Plan {
        /// The first moves.
        moves: Vec<PlannedMove>,
        /// Whether more moves are planned than are listed.
        more: bool,
    },
    /// Queues with a replica or leadership that no broker can accept.
    Stuck(Stuck),
    /// A reply queue was created.
    Exclusive {
        /// The generated queue name.
        queue: QueueName,
    },
    /// The virtual host's policies, sorted by name.
    Policies(Vec<Policy>),
    /// A pull has completed.
    Pulled {
        /// Messages assigned to the consumer by all pulls since it attached. The last ones may
        /// still be in transit.
        total: u64,
        /// The ready messages that are left. Only a relay is told, and not by a broker of 0.1.8.
        ready: Option<u64>,
    },
    /// The messages that a consumer acquired by offset.
    Taken {
        /// The epoch to use when settling them.
        epoch: Epoch,
        /// The offsets that the consumer now holds. No deliveries are sent for them.
        held: Vec<OffsetRange>,
    },
    /// The consumer is attached; deliveries follow.
    ConsumerAttached(ConsumerAttached),
    /// Cluster-wide statistics.
    Stats(StatsResponse),
    /// The response to a request about accounts, virtual hosts or policy details.
    Accounts(AccountResponse),
    /// A queue's counts, for a relay connection.
    RelayCounts(RelayCounts),
    /// What a broker knows of the peer that asks, for a relay connection.
    PeerReport(super::PeerReport),
    /// A publisher's last id, if the stream knows the publisher, for a relay connection.
    LastPublishingId(Option<u64>),
    /// A page of the exchanges and queues that were declared over AMQP.
    AmqpDeclarations(Vec<(Destination, AmqpDeclaration)>),
    /// The response to a request about scheduled messages or groups.
    Backlog(super::BacklogResponse),
    /// The response to a step of a backup or a restore.
    Backup(Box<super::BackupResponse>),
    /// The response to a request about MQTT sessions or retained messages.
    Sessions(Box<super::SessionsResponse>),
    /// A reader of a stream is attached.
    ReaderAttached(crate::stream::ReaderAttached),
    /// What a salvage keeps and loses.
    Salvaged(Box<super::SalvageReport>),
    /// Partitioned streams, by name.
    PartitionedStreams(Vec<crate::partitions::PartitionedStream>),
    /// The answer about a broker's set-aside messages and orphaned logs.
    Leftovers(Box<super::LeftoversResponse>),
    /// A piece of what is left of a queue's log.
    Remnant(super::RemnantChunk),
    /// The result of a step of a recovery.
    Recovery(Box<super::RecoveryResponse>),
}

/// The result of attaching a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerAttached {
    /// The epoch that the consumer's deliveries carry.
    pub epoch: Epoch,
    /// The queue.
    pub queue: QueueId,
    /// The claimed offsets that the consumer holds in this epoch, as if delivered in it.
    pub held: Vec<OffsetRange>,
    /// The claimed offsets that are permanently settled or purged.
    pub settled: Vec<OffsetRange>,
}

/// A planned move of a replica or a leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    /// The queue's virtual host.
    pub virtual_host: VirtualHost,
    /// The queue's name.
    pub queue: QueueName,
    /// Whether a replica or the leadership moves.
    pub what: MoveKind,
    /// The source broker, or `None` if a missing replica is being created.
    pub from: Option<BrokerId>,
    /// The destination broker.
    pub to: BrokerId,
}

/// Replicas and leaderships that need to be moved or created but that no broker can accept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stuck {
    /// Brokers that can accept replicas: live and not being drained.
    pub takers: Vec<BrokerId>,
    /// The affected queues, grouped by what is stuck.
    pub queues: Vec<StuckQueues>,
}

/// Queues that are stuck for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckQueues {
    /// Whether a replica or the leadership is stuck.
    pub what: MoveKind,
    /// True if a requested replica was never created; false if it is on a broker that must give it
    /// up.
    pub missing: bool,
    /// The replica count that each of these queues was declared with.
    pub copies: u8,
    /// The number of queues and the first few names.
    pub queues: AffectedQueues,
}

/// The kind of a rebalancing move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MoveKind {
    /// The leadership.
    Leadership,
    /// A replica.
    Copy,
}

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
}

/// Dead-letter routing for messages that are rejected, expire, exceed the delivery limit or are
/// dropped on overflow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DeadLetters {
    /// The dead-letter exchange. `None` discards the messages.
    pub exchange: Option<ExchangeName>,
    /// The routing key for dead letters. `None` keeps each message's original key.
    pub routing_key: Option<RoutingKey>,
}

/// A queue's TTL, length, priority and redelivery options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct QueueLimits {
    /// Message TTL in milliseconds; `None` means no expiry. A shorter per-message TTL takes
    /// precedence.
    pub message_ttl_ms: Option<u64>,
    /// Maximum requeues of a message; a poison message that exceeds it is removed. `None`, or 0 in
    /// a request, means unlimited. With a dead-letter exchange the default is 20, and only 0 means
    /// unlimited.
    pub delivery_limit: Option<u32>,
    /// Maximum number of ready messages; `None` means unlimited. Messages held by consumers do not
    /// count.
    pub max_length: Option<u64>,
    /// Maximum total bytes of ready messages, headers and bodies; `None` means unlimited.
    pub max_bytes: Option<u64>,
    /// What happens when a length or size limit is exceeded.
    pub overflow: Overflow,
    /// The highest priority level, 1 to [`crate::message::PRIORITY_MAX`]; higher message priorities
    /// are capped to it. `None` means FIFO delivery.
    pub max_priority: Option<u8>,
    /// Backoff before a requeued message is redelivered; `None` redelivers immediately.
    pub retries: Option<RetryDelays>,
}

/// Exponential backoff for redelivering requeued messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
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
}

impl std::fmt::Display for Overflow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// A queue's precedence when its leader's disk fills: publishes to lower classes are rejected
/// first. Settles and deletes are always accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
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
        }
    }
}

/// A queue's metadata as stored in the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSummary {
    /// The queue's name.
    pub name: QueueName,
    /// The queue's unique id.
    pub id: QueueId,
    /// Brokers that hold a replica. The first is the preferred leader.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas (ISR).
    pub in_sync: Vec<BrokerId>,
    /// Minimum in-sync replicas for a confirm.
    pub min_isr: u8,
    /// The current leader, if any.
    pub leader: Option<BrokerId>,
    /// The leader epoch.
    pub epoch: Epoch,
    /// The queue's precedence when disk space is low.
    pub class: QueueClass,
    /// The queue had an unclean leader election, and no operator has acknowledged the data loss
    /// yet.
    pub tainted: bool,
    /// Deliver to one consumer at a time; the others wait until it detaches.
    pub single_active_consumer: bool,
    /// TTL, length, priority and redelivery options.
    pub limits: QueueLimits,
    /// Dead-letter routing.
    pub dead_letters: DeadLetters,
    /// Automatic deletion options.
    pub lifetime: Lifetime,
    /// The policy that applies, if any. `limits`, `dead_letters` and `lifetime` include its effect.
    pub policy: Option<PolicyName>,
    /// The consumer timeout from the queue's arguments or policy, which limits a worker's handlers.
    pub consumer_timeout_ms: Option<u64>,
}

/// The leader's message counters (guarantee G9): `enqueued` is the sum of `ready`, `delivered`,
/// `settled`, `purged`, `expired`, `undeliverable`, `dropped`, `dead_lettered` and
/// `dead_letters_waiting`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounts {
    /// Committed enqueues since the queue was created.
    pub enqueued: u64,
    /// Waiting for a consumer, including `delayed` messages.
    pub ready: u64,
    /// Held by consumers.
    pub delivered: u64,
    /// Acknowledged or rejected.
    pub settled: u64,
    /// Removed by purges.
    pub purged: u64,
    /// Consumers attached.
    pub consumers: u32,
    /// Bytes of ready and delivered messages if the queue has a byte limit; otherwise 0.
    pub bytes: u64,
    /// Every offset below is committed.
    pub high_watermark: Offset,
    /// The end of the leader's log.
    pub log_end: Offset,
    /// Removed because their TTL expired.
    pub expired: u64,
    /// Removed for exceeding the delivery limit.
    pub undeliverable: u64,
    /// Removed on overflow.
    pub dropped: u64,
    /// Dead-lettered and stored by the target queues.
    pub dead_lettered: u64,
    /// Dead-lettered and retained until the target queues have stored them.
    pub dead_letters_waiting: u64,
    /// The part of `ready` that is scheduled, or waits for a retry delay.
    pub delayed: u64,
    /// The part of `dead_letters_waiting` that steps have published and that is on its way to its
    /// targets. Like a moved message, such a message counts as `settled` once they have it.
    pub step_messages: u64,
}

impl QueueCounts {
    /// Messages that have left the queue for any reason.
    #[must_use]
    pub fn gone(&self) -> u64 {
        let removed = self.purged + self.expired + self.undeliverable + self.dropped;
        self.settled + removed + self.dead_lettered
    }

    /// `dead_letters_waiting` without `step_messages`, which a working pipeline always has.
    #[must_use]
    pub fn pending_dead_letters(&self) -> u64 {
        self.dead_letters_waiting.saturating_sub(self.step_messages)
    }
}

/// The cluster as seen by the responding broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// Live brokers.
    pub brokers: Vec<BrokerStatus>,
    /// Whether the responding broker's coordinator session is connected.
    pub coordinator_connected: bool,
    /// The session time-out that the coordinator granted, in milliseconds.
    pub session_timeout_ms: u32,
    /// Queues in all virtual hosts.
    pub queues: u64,
    /// Queues without a leader.
    pub queues_without_leader: u64,
    /// Queues with fewer in-sync replicas than replicas.
    pub queues_under_replicated: u64,
    /// Brokers that are expected but not live.
    pub absent: Vec<AbsentBroker>,
    /// The broker that rebalances replicas and leaderships, if any.
    pub controller: Option<BrokerId>,
    /// For each broker, the number of deleted queues whose tombstones it has not acknowledged.
    pub tombstones: Vec<(BrokerId, u64)>,
}

/// A live broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerStatus {
    /// The broker's client address.
    pub address: BrokerAddress,
    /// The broker's incarnation, as 16 hex digits.
    pub incarnation: String,
    /// Its software version.
    pub version: String,
    /// Queues it leads.
    pub leads: u64,
    /// Queues that assign it a replica or that depend on its replica for confirms.
    pub copies: u64,
    /// The broker's drain mode, if any.
    pub drain: Option<Drain>,
}

/// A broker that is not live, but that queues depend on or that is being drained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbsentBroker {
    /// The broker's id.
    pub broker: BrokerId,
    /// Queues that assign it a replica or that depend on its replica for confirms.
    pub copies: u64,
    /// The broker's drain mode, if any.
    pub drain: Option<Drain>,
}

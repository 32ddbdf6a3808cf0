//! The table of broker responses, and the queue and broker descriptions that they carry.

use super::stats::StatsResponse;
use super::{
    AccountResponse, AffectedQueues, AmqpDeclaration, Binding, Browsed, DeadLetters, Destination,
    Drain, ElectionReport, ExchangeKind, ExchangeSummary, HealthReport, Lifetime, Policy,
    QueueBinding, QueueClass, QueueCondition, QueueLimits, QueueOptions, QuotaUsage, RelayCounts,
    ReplicaStatus, UserSummary,
};
use crate::error::BrokerAddress;
use crate::ids::{BrokerId, ClusterId, Epoch, Offset, OffsetRange, QueueId};
use crate::names::{ExchangeName, PolicyName, QueueName, UserName, VirtualHost};
use crate::scram::Credentials;
use crate::wire::{wire_enum, wire_struct, wire_table};

wire_table! {
    /// A response to a request.
    pub enum Response("response") {
        /// Success, with no result data.
        Done = 1;
        /// The queue that was declared.
        Declared {
            /// Whether this request created the queue.
            created: bool,
            /// The queue's configuration and state.
            queue: Box<QueueSummary>,
            /// A warning for the user, such as fewer replicas than requested.
            warning: Option<String>,
        } = 2;
        /// The queue was purged.
        Purged {
            /// The number of messages removed.
            messages: u64,
        } = 3;
        /// Exchanges, sorted by name.
        Exchanges(exchanges: Vec<(ExchangeName, ExchangeKind)>) = 4;
        /// A page of queues, sorted by name. Continue after the last name until a page is empty.
        Queues(queues: Vec<QueueSummary>) = 5;
        /// One queue.
        Queue {
            /// The queue's configuration and leader.
            summary: Box<QueueSummary>,
            /// The queue's message counters.
            counts: Box<QueueCounts>,
        } = 6;
        /// Queue bindings by routing key.
        Bindings(bindings: Vec<QueueBinding>) = 7;
        /// Exchanges with their options, sorted by name.
        ExchangeSummaries(exchanges: Vec<ExchangeSummary>) = 71;
        /// Bindings of every kind.
        AllBindings(bindings: Vec<Binding>) = 74;
        /// One run of bindings.
        ScannedBindings(run: Box<super::Scanned<Binding, Binding>>) = 140;
        /// One run of exchanges.
        ScannedExchanges(run: Box<super::Scanned<super::ExchangeDetails, ExchangeName>>) = 141;
        /// The cluster status.
        Cluster(status: ClusterStatus [inline]) = 8;
        /// A page of queues with their declared options, sorted by name. Continue after the last
        /// name until a page is empty.
        Definitions(queues: Vec<(QueueName, QueueOptions)>) = 31;
        /// Cluster-wide settings as key-value pairs, sorted by key.
        Settings(settings: Vec<(String, String)>) = 30;
        /// A queue's detailed replication state.
        Condition(condition: Box<QueueCondition> [inline]) = 18;
        /// The status of one replica.
        Replica(status: Box<ReplicaStatus> [inline]) = 19;
        /// Recent leader elections, newest first.
        Elections(elections: Vec<ElectionReport>) = 20;
        /// The coordinator has stored the unclean leader election. Carries the resulting queue
        /// state.
        Recovered(queue: Box<QueueSummary>) = 21;
        /// Health issues that need an operator.
        Attention(report: Box<HealthReport> [inline]) = 22;
        /// Users, sorted by name.
        Users(users: Vec<UserSummary>) = 23;
        /// Password verifiers, sorted by user name.
        Credentials(users: Vec<(UserName, Credentials)>) = 24;
        /// A page of browsed messages.
        Browsed(page: Browsed [inline]) = 50;
        /// Quota usage and limits.
        Counted(quotas: Vec<QuotaUsage>) = 52;
        /// The progress of replica moves.
        MoveProgress(progress: super::MoveProgress [inline]) = 125;
        /// The brokers' loads and the controller's moves.
        Balance(report: Box<super::BalanceReport>) = 160;
        /// Where a queue is meant to be.
        Placement(placement: super::Placement) = 161;
        /// One broker's load.
        Load(report: super::LoadReport) = 162;
        /// The broker's replicas that overrun their share of its memory for indexes.
        IndexOverruns(queues: super::AffectedQueues) = 55;
        /// The blocked transfer targets of the queues that the broker leads.
        BlockedTransfers(transfers: Vec<super::stats::BlockedTransfer>) = 58;
        /// The live brokers' racks and degradations.
        BrokerConditions(conditions: Box<super::stats::BrokerConditions> [inline]) = 57;
        /// The cluster has the newest metadata format.
        UpgradeFinalized {
            /// The format before the request.
            previous: u32,
            /// The format now.
            format: u32,
        } = 108;
        /// The producer may publish; credit follows.
        ProducerAttached {
            /// The broker will report routes, as requested, and supports mandatory publishes.
            routes: bool [optional],
        } = 9;
        /// The planned rebalancing moves, in order.
        Plan {
            /// The first moves.
            moves: Vec<PlannedMove>,
            /// Whether more moves are planned than are listed.
            more: bool,
        } = 40;
        /// Queues with a replica or leadership that no broker can accept.
        Stuck(stuck: Stuck [inline]) = 56;
        /// A reply queue was created.
        Exclusive {
            /// The generated queue name.
            queue: QueueName,
        } = 80;
        /// The virtual host's policies, sorted by name.
        Policies(policies: Vec<Policy>) = 83;
        /// A pull has completed.
        Pulled {
            /// Messages assigned to the consumer by all pulls since it attached. The last ones may
            /// still be in transit.
            total: u64,
            /// The ready messages that are left. Only a relay is told.
            ready: Option<u64> [optional],
        } = 85;
        /// The messages that a consumer acquired by offset.
        Taken {
            /// The epoch to use when settling them.
            epoch: Epoch,
            /// The offsets that the consumer now holds. No deliveries are sent for them.
            held: Vec<OffsetRange>,
        } = 87;
        /// The consumer is attached; deliveries follow.
        ConsumerAttached(attached: ConsumerAttached [inline]) = 10;
        /// A queue's counts, for a relay connection.
        RelayCounts(counts: RelayCounts [inline]) = 92;
        /// What a broker knows of the peer that asks, for a relay connection.
        PeerReport(report: super::PeerReport [inline]) = 238;
        /// A publisher's last id, if the stream knows the publisher, for a relay connection.
        LastPublishingId(id: Option<u64>) = 220;
        /// A page of the exchanges and queues that were declared over AMQP.
        AmqpDeclarations(page: Vec<(Destination, AmqpDeclaration)>) = 96;
        /// The response to a step of a backup or a restore.
        Backup(result: Box<super::BackupResponse>) = 59;
        /// The response to a request about MQTT sessions or retained messages.
        Sessions(result: Box<super::SessionsResponse>) = 77;
        /// A reader of a stream is attached.
        ReaderAttached(attached: crate::stream::ReaderAttached [inline]) = 65;
        /// What a salvage keeps and loses.
        Salvaged(report: Box<super::SalvageReport>) = 67;
        /// Partitioned streams, by name.
        PartitionedStreams(streams: Vec<crate::partitions::PartitionedStream>) = 224;
        /// The answer about a broker's set-aside messages and orphaned logs.
        Leftovers(result: Box<super::LeftoversResponse>) = 211;
        /// A piece of what is left of a queue's log.
        Remnant(chunk: super::RemnantChunk) = 68;
        /// The result of a step of a recovery.
        Recovery(result: Box<super::RecoveryResponse>) = 226;
    }
    nested {
        /// Cluster-wide statistics.
        Stats(response: StatsResponse);
        /// The response to a request about accounts, virtual hosts or policy details.
        Accounts(response: AccountResponse);
        /// The response to a request about scheduled messages or groups.
        Backlog(response: super::BacklogResponse);
    }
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

wire_struct!(QueueSummary { name, id, replicas, in_sync, min_isr, leader, epoch; class, tainted, single_active_consumer, limits, dead_letters, lifetime, policy, consumer_timeout_ms });
wire_struct!(QueueCounts {
    enqueued,
    ready,
    delivered,
    settled,
    purged,
    consumers,
    bytes,
    high_watermark,
    log_end;
    expired,
    undeliverable,
    dropped,
    dead_lettered,
    dead_letters_waiting,
    delayed,
    step_messages,
});
wire_struct!(ClusterStatus {
    cluster,
    brokers,
    coordinator_connected,
    session_timeout_ms,
    queues,
    queues_without_leader,
    queues_under_replicated,
    absent,
    controller;
    tombstones,
});
wire_struct!(BrokerStatus { address, incarnation, version, leads, copies, drain });
wire_struct!(AbsentBroker { broker, copies, drain });
wire_struct!(PlannedMove { virtual_host, queue, what, from, to });
wire_struct!(Stuck { takers, queues });
wire_struct!(StuckQueues { what, missing, copies, queues });
wire_struct!(ConsumerAttached { epoch, queue, held, settled });
wire_enum!(MoveKind "kind of move" { Leadership = 1, Copy = 2 });

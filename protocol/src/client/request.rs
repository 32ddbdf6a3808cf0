//! Client requests: topology, administration, and attaching producers and consumers.

use super::stats::StatsRequest;
use super::{
    AccountRequest, AmqpRequest, AttachConsumerWith, Binding, Browse, Destination, DryRun,
    ExchangeOptions, Extend, Permissions, Policy, QueueOptions, Recover, RelayRequest, Release,
    UserTag,
};
use crate::ids::{
    BrokerId, ConsumerHandle, Epoch, Offset, OffsetRange, ProducerHandle, QueueId, Seq,
};
use crate::names::{ExchangeName, PolicyName, ProducerName, QueueName, UserName, VirtualHost};
use crate::scram::Credentials;

/// A request from a client to a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Creates an exchange. Also succeeds if it exists with the same options.
    DeclareExchange {
        /// The exchange's name.
        exchange: ExchangeName,
        /// The exchange's options.
        options: ExchangeOptions,
    },
    /// Deletes an exchange and the bindings whose source it is.
    DeleteExchange {
        /// The exchange's name.
        exchange: ExchangeName,
        /// Fail if anything is bound to the exchange.
        if_unused: bool,
    },
    /// Lists the virtual host's exchanges with their kinds only.
    ListExchanges,
    /// Lists the virtual host's exchanges with their options.
    DescribeExchanges,
    /// Creates a queue. Also succeeds if it exists with the same options.
    DeclareQueue {
        /// The queue's name.
        queue: QueueName,
        /// The queue's options.
        options: QueueOptions,
    },
    /// Deletes a queue, its messages and its bindings. Leader only.
    DeleteQueue {
        /// The queue's name.
        queue: QueueName,
        /// Fail if the queue has consumers.
        if_unused: bool,
        /// Fail if the queue has messages.
        if_empty: bool,
    },
    /// Removes the ready messages. Leader only.
    PurgeQueue {
        /// The queue's name.
        queue: QueueName,
    },
    /// Pauses or resumes a queue's deliveries. Also succeeds if nothing changes. Leader only.
    PauseQueue {
        /// The queue's name.
        queue: QueueName,
        /// `false` resumes the deliveries.
        paused: bool,
    },
    /// Changes a queue's options in place. Also succeeds if nothing changes.
    UpdateQueue {
        /// The queue's name.
        queue: QueueName,
        /// A JSON object with the new values by policy key. `null` removes an option.
        values: String,
        /// For a restore: the values that a redeclare may also state, as in
        /// [`QueueStats::earlier_values`](super::stats::QueueStats::earlier_values).
        earlier_values: Option<String>,
    },
    /// Reads messages without consuming them. Leader only.
    Browse(Browse),
    /// Returns the cluster's queue, exchange and binding counts and their quotas.
    CountObjects,
    /// Lists one page of the virtual host's queues, sorted by name.
    ListQueues {
        /// Start after this name.
        after: Option<QueueName>,
        /// Maximum number of results; the broker may send fewer.
        limit: u32,
    },
    /// Returns a queue with its counters. Leader only.
    DescribeQueue {
        /// The queue's name.
        queue: QueueName,
    },
    /// Binds a queue or another exchange to an exchange. Also succeeds if the binding exists.
    Bind(Binding),
    /// Removes a binding. Also succeeds if it does not exist.
    Unbind(Binding),
    /// Lists the virtual host's queue bindings by routing key.
    ListBindings {
        /// Only bindings to this queue.
        queue: Option<QueueName>,
    },
    /// Lists the virtual host's bindings of every kind.
    ListAllBindings {
        /// Only bindings to this destination.
        destination: Option<Destination>,
    },
    /// Examines the next run of bindings, in sorted order.
    ScanBindings {
        /// The rows to return. The offset counts from `after`.
        query: Box<super::TopologyQuery>,
        /// The key of the previous response.
        after: Option<Box<Binding>>,
    },
    /// Examines the next run of exchanges, by name.
    ScanExchanges {
        /// The rows to return. The offset counts from `after`.
        query: Box<super::TopologyQuery>,
        /// The key of the previous response.
        after: Option<ExchangeName>,
    },
    /// Returns the brokers and a summary of queue health.
    ClusterStatus,
    /// Sets or clears a broker's drain mode. Succeeds once the mode is stored; the moves happen
    /// afterwards.
    Drain {
        /// The broker, which need not be live.
        broker: BrokerId,
        /// What to move off the broker. `None` cancels the drain.
        drain: Option<Drain>,
    },
    /// Lists queues with the declared options needed to recreate them, sorted by name.
    ListDefinitions {
        /// Start after this name.
        after: Option<QueueName>,
        /// Maximum number of results; the broker may send fewer.
        limit: u32,
    },
    /// Lists the cluster-wide settings.
    ListSettings,
    /// Sets or unsets a cluster-wide setting. Succeeds once it is stored; every broker then applies
    /// it.
    ChangeSetting {
        /// The key, as in a configuration file.
        key: String,
        /// The value in configuration file syntax. `None` removes the cluster-wide value.
        value: Option<String>,
    },
    /// Returns a queue's detailed state from the coordinator. Any broker can respond.
    QueueCondition {
        /// The queue's name.
        queue: QueueName,
    },
    /// Returns the status of the receiving broker's replica of a queue.
    ReplicaStatus {
        /// The queue's name.
        queue: QueueName,
        /// Count messages up to the log end, which may require reading the log.
        count: bool,
        /// Also count the messages below this offset separately.
        below: Option<Offset>,
    },
    /// Lists recent leader elections, newest first.
    Elections {
        /// Only this queue's elections. `None` selects all queues in the virtual host.
        queue: Option<QueueName>,
        /// Maximum number of results; the broker may send fewer.
        limit: u32,
    },
    /// Forces an unclean leader election of the receiving broker's replica. Confirmed messages
    /// missing from that replica are lost.
    Recover(Recover),
    /// Returns the health issues known to the receiving broker.
    Attention {
        /// Maximum number of queues to list per issue.
        limit: u32,
    },
    /// Permanently retires a broker, live or not. Its replicas and leaderships are moved away, and
    /// once it is down the cluster no longer waits for anything on its disk. [`Request::Drain`]
    /// with `None` cancels the retirement.
    Retire {
        /// The broker's id.
        broker: BrokerId,
    },
    /// Acknowledges the data loss of an unclean leader election, so that the queue is no longer
    /// reported. The election, the loss and who acknowledged it remain in the queue's history.
    ClearTaint {
        /// The queue's name.
        queue: QueueName,
        /// The forced leader's first epoch, as shown to the operator.
        epoch: Epoch,
    },
    /// Creates a user with no permissions. Like all user requests, requires the administrator tag.
    AddUser {
        /// The user's name.
        user: UserName,
        /// The password verifier. The password itself is not sent.
        credentials: Credentials,
        /// The user's tags.
        tags: Vec<UserTag>,
    },
    /// Changes a user's password and closes connections that used the old one.
    SetPassword {
        /// The user's name.
        user: UserName,
        /// The password verifier. The password itself is not sent.
        credentials: Credentials,
    },
    /// Replaces a user's tags. Also applies to open connections.
    SetTags {
        /// The user's name.
        user: UserName,
        /// The new tags.
        tags: Vec<UserTag>,
        /// Proceed even if no administrator would remain.
        force: bool,
    },
    /// Lists all users' password verifiers, for backup.
    ListCredentials,
    /// Deletes a user and closes its connections.
    DeleteUser {
        /// The user's name.
        user: UserName,
        /// Proceed even if no administrator would remain.
        force: bool,
    },
    /// Lists all users.
    ListUsers,
    /// Sets a user's permissions in a virtual host. Also applies to open connections.
    SetPermissions {
        /// The user's name.
        user: UserName,
        /// The virtual host.
        virtual_host: VirtualHost,
        /// The new permissions. `None` removes all access.
        permissions: Option<Permissions>,
    },
    /// Starts a producer on this connection.
    AttachProducer {
        /// Chosen by the client.
        producer: ProducerHandle,
        /// The name used for deduplication. Without one, retried messages may be stored twice.
        name: Option<ProducerName>,
        /// The lowest unconfirmed sequence number, which the producer sends first.
        next: Seq,
        /// Request route reports. The producer includes the reported route when it resends.
        routes: bool,
    },
    /// Detaches a producer. Outstanding confirms are still sent.
    DetachProducer {
        /// The producer's handle.
        producer: ProducerHandle,
    },
    /// Starts a consumer on this connection. Leader only.
    AttachConsumer {
        /// Chosen by the client.
        consumer: ConsumerHandle,
        /// The queue to consume from.
        queue: QueueName,
        /// Maximum unsettled messages; at least 1.
        prefetch: u32,
        /// Maximum unsettled bytes, or 0 for no limit. One message is always allowed.
        prefetch_bytes: u64,
        /// Deliveries from an earlier leader that the consumer wants to keep.
        claim: Option<Claim>,
        /// The consumer receives nothing while a higher-priority consumer has capacity.
        priority: i16,
    },
    /// Creates a broker-named reply queue. It belongs to this connection, is held in the
    /// broker's memory, and is lost with either.
    DeclareExclusive,
    /// Keeps a reply queue of this connection usable through a planned stop of the broker.
    BrokerStop {
        /// The reply queue.
        queue: QueueName,
        /// What the client asks for.
        step: StopStep,
    },
    /// Creates an ephemeral queue: a one-replica queue on the receiving broker that belongs to this
    /// connection and is deleted when the connection ends. Also succeeds if the connection already
    /// owns the queue with the same options.
    DeclareEphemeral {
        /// The queue's name. `None` lets the broker choose one.
        queue: Option<QueueName>,
        /// The queue's options. The replica counts are ignored.
        options: QueueOptions,
    },
    /// Deletes an ephemeral queue of this connection. Also succeeds if it is already gone. Unlike
    /// [`Request::DeleteQueue`], it cannot affect a later queue of the same name.
    DeleteEphemeral {
        /// The queue's id.
        queue: QueueId,
    },
    /// Creates or replaces a policy. Administrators only.
    SetPolicy(Policy),
    /// Deletes a policy. Also succeeds if it does not exist. Administrators only.
    DeletePolicy {
        /// The policy's name.
        policy: PolicyName,
    },
    /// Lists the virtual host's policies.
    ListPolicies,
    /// Starts a consumer that pulls, has an ack timeout or moves messages.
    AttachConsumerWith(AttachConsumerWith),
    /// Starts a consumer and states its history. It travels as one of the other two attach requests
    /// with a further field.
    AttachConsumerWithHistory(AttachConsumerWith, super::ConsumerHistory),
    /// Requests messages for a pull consumer and ends its previous pull. The response is sent once
    /// the messages are assigned.
    Pull {
        /// The consumer's handle.
        consumer: ConsumerHandle,
        /// Maximum number of messages. 0 only ends the previous pull.
        messages: u32,
        /// Wait for at least one message instead of responding immediately.
        waits: bool,
    },
    /// Extends the ack timeout of messages that a consumer holds.
    Extend(Extend),
    /// Gives back a consumer's unseen messages and sets its prefetch. Answered with `Done`, after
    /// the `TakenBack` frames that name them.
    Release(Release),
    /// Acquires specific messages, found with [`Request::Browse`], in order to settle them. Only
    /// those that are ready are acquired.
    Take {
        /// The consumer's handle.
        consumer: ConsumerHandle,
        /// The offsets, ascending and non-overlapping.
        ranges: Vec<OffsetRange>,
        /// The log in which the offsets were browsed.
        basis: Option<super::Basis>,
    },
    /// Returns the controller's currently planned moves. Any broker can respond.
    Plan,
    /// Lists queues with replicas or leaderships that no broker can accept. Any broker can respond.
    Stuck {
        /// Evaluate as if this drain were in effect. `None` evaluates the current state.
        suppose: Option<(BrokerId, Drain)>,
        /// Maximum number of queues to list per group.
        limit: u32,
    },
    /// Detaches a consumer and requeues its unsettled messages.
    DetachConsumer {
        /// The consumer's handle.
        consumer: ConsumerHandle,
    },
    /// A request from another broker. Accepted only on a relay connection.
    Relay(RelayRequest),
    /// Lists or recreates what AMQP clients have declared.
    Amqp(AmqpRequest),
    /// Reads cluster-wide statistics, or closes a connection.
    Stats(StatsRequest),
    /// Reads or changes accounts, virtual hosts or policy details.
    Accounts(AccountRequest),
    /// Checks an operation without performing it.
    DryRun(DryRun),
    /// Raises the cluster's metadata format to the newest one, which rules out a downgrade. Refused
    /// while an older broker is live. Administrators only.
    FinalizeUpgrade,
    /// Asks the controller how far its replica moves have come.
    MoveProgress,
    /// Reads the brokers' loads and the controller's moves.
    Balance {
        /// Also lists the planned moves.
        preview: bool,
    },
    /// Reads or changes a queue's leader, brokers or number of replicas.
    PlaceQueue {
        /// The queue's name.
        queue: QueueName,
        /// What to change.
        change: super::PlacementChange,
    },
    /// Asks one broker for its load. Only brokers send it, on a relay connection.
    ReportLoad {
        /// From the controller: the brokers that new queues should avoid.
        short_of_space: Option<Vec<BrokerId>>,
    },
    /// Lists this broker's replicas that overrun their share of its memory for indexes.
    IndexOverruns {
        /// Maximum number of names.
        limit: u32,
    },
    /// Lists the blocked transfer targets of the queues that this broker leads.
    BlockedTransfers {
        /// Maximum number of entries.
        limit: u32,
    },
    /// Returns the live brokers' racks and degradations, and the racks that queues depend on.
    BrokerConditions {
        /// The only queue to examine. `None` examines all queues of all virtual hosts.
        queue: Option<QueueName>,
        /// Maximum number of queues to name per rack.
        limit: u32,
    },
    /// Reads or changes a queue's scheduled messages or cursors, or reads its groups.
    Backlog(super::BacklogRequest),
    /// Saves or restores a queue's messages with their state.
    Backup(Box<super::BackupRequest>),
    /// Lists, deletes, saves or restores MQTT sessions and retained messages.
    Sessions(Box<super::SessionsRequest>),
    /// Starts a reader of a stream. Leader only.
    AttachReader(Box<super::AttachReader>),
    /// Declares, deletes or lists partitioned streams.
    Partitions(Box<super::PartitionsRequest>),
    /// Previews or performs the salvage of a queue that has no whole replica.
    Salvage(Box<super::SalvageRequest>),
    /// Lists, reads or discards a broker's set-aside messages and orphaned logs.
    Leftovers(Box<super::LeftoversRequest>),
    /// Reads what is left of a queue's log, for another broker's salvage.
    ReadRemnant(super::RemnantRequest),
    /// Gathers evidence about a queue's logs, or gives up the set-aside files of an absent broker.
    Recovery(super::RecoveryRequest),
}

/// Deliveries from an earlier attachment that are unsettled, or whose settle is unconfirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The queue that delivered them. A queue redeclared under the same name has a different id.
    pub queue: QueueId,
    /// The epoch in which they were delivered or last reclaimed.
    pub epoch: Epoch,
    /// The offsets, ascending and non-overlapping: 1 to
    /// [`SETTLE_RANGES_MAX`](super::SETTLE_RANGES_MAX) ranges and at most
    /// [`CLAIM_MESSAGES_MAX`](super::CLAIM_MESSAGES_MAX) messages.
    pub ranges: Vec<OffsetRange>,
}

/// A drain mode: what to move off a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Drain {
    /// Move leaderships but keep replicas, for short maintenance.
    Leaderships,
    /// Move all replicas, before the broker is removed permanently.
    Copies,
}

/// A step of [`Request::BrokerStop`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStep {
    /// The broker answers when it begins to stop.
    Watch,
    /// Requests are in flight, so the broker waits until the client deletes the queue.
    Delay,
}

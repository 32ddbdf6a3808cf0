//! The table of client requests: topology, administration, and attaching producers and consumers.
//!
//! A row gives a request's fields, its kind and its [`Rules`]. Kinds are part of the protocol and
//! are never reused, and new fields are only appended.

use super::request_forms::{
    put_attach, put_binding, put_declare_exchange, take_attach_with, take_plain_attach,
    take_plain_bind, take_plain_exchange, take_plain_unbind,
};
use super::rules::Permission::{
    self, Administrator, Compound, ConfigureExchange, ConfigureQueue, Monitoring, Open, ReadQueue,
    SeeQueue,
};
use super::rules::Source::{Coordinator, Memory, Shards};
use super::rules::{READ_DEFINITIONS, Rules, VIEW_CLUSTER, needs, reading};
use super::stats::StatsRequest;
use super::wire::check_ranges;
use super::{
    AccountRequest, AmqpRequest, AttachConsumerWith, Binding, Browse, Destination, DryRun,
    ExchangeOptions, Extend, Permissions, Policy, QueueOptions, Recover, RelayRequest, Release,
    UserTag,
};
use crate::frame::FrameError;
use crate::ids::{
    BrokerId, ConsumerHandle, Epoch, Offset, OffsetRange, ProducerHandle, QueueId, Seq,
};
use crate::names::{ExchangeName, PolicyName, ProducerName, QueueName, UserName, VirtualHost};
use crate::scram::Credentials;
use crate::wire::{wire_enum, wire_struct, wire_table};

const MANAGE_USERS: Permission<'_> = Administrator("view or change users");
const DRAIN_BROKERS: Permission<'_> = Administrator("drain brokers");
const MOVE_QUEUES: Permission<'_> = Administrator("move queues between brokers");
const RECOVER_QUEUES: Permission<'_> = Administrator("recover queues with data loss");
/// Counting reads the replica's whole log.
const COUNT_REPLICA: Permission<'_> = Monitoring("count the messages of a replica");

wire_table! {
    /// A request from a client to a broker.
    pub enum Request("request") -> Rules {
        /// Creates an exchange. Also succeeds if it exists with the same options.
        DeclareExchange {
            /// The exchange's name.
            exchange: ExchangeName,
            /// The exchange's options.
            options: ExchangeOptions,
        } = 1 | 70, put: put_declare_exchange, take: take_plain_exchange => needs(Compound);
        /// Deletes an exchange and the bindings whose source it is.
        DeleteExchange {
            /// The exchange's name.
            exchange: ExchangeName,
            /// Fail if anything is bound to the exchange.
            if_unused: bool,
        } = 2 => needs(ConfigureExchange(exchange)).audited("delete exchange", exchange);
        /// Lists the virtual host's exchanges with their kinds only.
        ListExchanges = 3 => needs(Open).listing();
        /// Lists the virtual host's exchanges with their options.
        DescribeExchanges = 71 => needs(Open).listing();
        /// Creates a queue. Also succeeds if it exists with the same options.
        DeclareQueue {
            /// The queue's name.
            queue: QueueName,
            /// The queue's options.
            options: QueueOptions,
        } = 4 => needs(Compound);
        /// Deletes a queue, its messages and its bindings. Leader only.
        DeleteQueue {
            /// The queue's name.
            queue: QueueName,
            /// Fail if the queue has consumers.
            if_unused: bool,
            /// Fail if the queue has messages.
            if_empty: bool,
        } = 5 => needs(ConfigureQueue(queue)).changing("delete queue", queue);
        /// Removes the ready messages. Leader only.
        PurgeQueue {
            /// The queue's name.
            queue: QueueName,
        } = 6 => needs(ReadQueue(queue)).changing("purge queue", queue);
        /// Pauses or resumes a queue's deliveries. Also succeeds if nothing changes. Leader only.
        PauseQueue {
            /// The queue's name.
            queue: QueueName,
            /// `false` resumes the deliveries.
            paused: bool,
        } = 214 => needs(ConfigureQueue(queue))
            .changing(if *paused { "pause queue" } else { "resume queue" }, queue);
        /// Changes a queue's options in place. Also succeeds if nothing changes.
        UpdateQueue {
            /// The queue's name.
            queue: QueueName,
            /// A JSON object with the new values by policy key. `null` removes an option.
            values: String,
            /// For a restore: the values that a redeclare may also state, as in
            /// [`QueueStats::earlier_values`](super::stats::QueueStats::earlier_values).
            earlier_values: Option<String>,
        } = 215 => needs(Compound).changing("update queue", queue);
        /// Reads messages without consuming them. Leader only.
        Browse(browse: Browse [inline]) = 50 => reading("browse", &browse.queue).lookup(Shards);
        /// Returns the cluster's queue, exchange and binding counts and their quotas.
        CountObjects = 52 => needs(VIEW_CLUSTER);
        /// Lists one page of the virtual host's queues, sorted by name.
        ListQueues {
            /// Start after this name.
            after: Option<QueueName>,
            /// Maximum number of results; the broker may send fewer.
            limit: u32,
        } = 7 => needs(Open).listing();
        /// Returns a queue with its counters. Leader only.
        DescribeQueue {
            /// The queue's name.
            queue: QueueName,
        } = 8 => needs(SeeQueue(queue)).for_relays();
        /// Binds a queue or another exchange to an exchange. Also succeeds if the binding exists.
        Bind(binding: Binding [inline]) = 9 | 72, put: put_binding, take: take_plain_bind
            => needs(Compound);
        /// Removes a binding. Also succeeds if it does not exist.
        Unbind(binding: Binding [inline]) = 10 | 73, put: put_binding, take: take_plain_unbind
            => needs(Compound);
        /// Lists the virtual host's queue bindings by routing key.
        ListBindings {
            /// Only bindings to this queue.
            queue: Option<QueueName>,
        } = 11 => needs(Open).listing();
        /// Lists the virtual host's bindings of every kind.
        ListAllBindings {
            /// Only bindings to this destination.
            destination: Option<Destination>,
        } = 74 => needs(Open).listing();
        /// Examines the next run of bindings, in sorted order.
        ScanBindings {
            /// The rows to return. The offset counts from `after`.
            query: Box<super::TopologyQuery>,
            /// The key of the previous response.
            after: Option<Box<Binding>>,
        } = 140 => needs(Open).listing();
        /// Examines the next run of exchanges, by name.
        ScanExchanges {
            /// The rows to return. The offset counts from `after`.
            query: Box<super::TopologyQuery>,
            /// The key of the previous response.
            after: Option<ExchangeName>,
        } = 141 => needs(Open).listing();
        /// Returns the brokers and a summary of queue health.
        ClusterStatus = 12 => needs(VIEW_CLUSTER).listing();
        /// Sets or clears a broker's drain mode. Succeeds once the mode is stored; the moves happen
        /// afterwards.
        Drain {
            /// The broker, which need not be live.
            broker: BrokerId,
            /// What to move off the broker. `None` cancels the drain.
            drain: Option<Drain>,
        } = 17 => needs(DRAIN_BROKERS);
        /// Lists queues with the declared options needed to recreate them, sorted by name.
        ListDefinitions {
            /// Start after this name.
            after: Option<QueueName>,
            /// Maximum number of results; the broker may send fewer.
            limit: u32,
        } = 32 => needs(READ_DEFINITIONS).listing();
        /// Lists the cluster-wide settings.
        ListSettings = 30 => needs(Monitoring("view cluster settings")).lookup(Coordinator);
        /// Sets or unsets a cluster-wide setting. Succeeds once it is stored; every broker then
        /// applies it.
        ChangeSetting {
            /// The key, as in a configuration file.
            key: String,
            /// The value in configuration file syntax. `None` removes the cluster-wide value.
            value: Option<String>,
        } = 31 => needs(Administrator("change cluster settings"));
        /// Returns a queue's detailed state from the coordinator. Any broker can respond.
        QueueCondition {
            /// The queue's name.
            queue: QueueName,
        } = 18 => needs(SeeQueue(queue)).lookup(Coordinator);
        /// Returns the status of the receiving broker's replica of a queue.
        ReplicaStatus {
            /// The queue's name.
            queue: QueueName,
            /// Count messages up to the log end, which may require reading the log.
            count: bool,
            /// Also count the messages below this offset separately.
            below: Option<Offset> [optional],
        } = 19 => needs(if *count { COUNT_REPLICA } else { SeeQueue(queue) });
        /// Lists recent leader elections, newest first.
        Elections {
            /// Only this queue's elections. `None` selects all queues in the virtual host.
            queue: Option<QueueName>,
            /// Maximum number of results; the broker may send fewer.
            limit: u32,
        } = 20 => needs(queue.as_ref().map_or(VIEW_CLUSTER, SeeQueue)).lookup(Memory);
        /// Forces an unclean leader election of the receiving broker's replica. Confirmed messages
        /// missing from that replica are lost.
        Recover(recover: Recover [inline]) = 21 => needs(RECOVER_QUEUES);
        /// Returns the health issues known to the receiving broker.
        Attention {
            /// Maximum number of queues to list per issue.
            limit: u32,
        } = 22 => needs(VIEW_CLUSTER).lookup(Shards).needing_catalog();
        /// Permanently retires a broker, live or not. Its replicas and leaderships are moved away,
        /// and once it is down the cluster no longer waits for anything on its disk.
        /// [`Request::Drain`] with `None` cancels the retirement.
        Retire {
            /// The broker's id.
            broker: BrokerId,
        } = 45 => needs(DRAIN_BROKERS);
        /// Acknowledges the data loss of an unclean leader election, so that the queue is no longer
        /// reported. The election, the loss and who acknowledged it remain in the queue's history.
        ClearTaint {
            /// The queue's name.
            queue: QueueName,
            /// The forced leader's first epoch, as shown to the operator.
            epoch: Epoch,
        } = 44 => needs(RECOVER_QUEUES);
        /// Creates a user with no permissions. Like all user requests, requires the administrator
        /// tag.
        AddUser {
            /// The user's name.
            user: UserName,
            /// The password verifier. The password itself is not sent.
            credentials: Credentials,
            /// The user's tags.
            tags: Vec<UserTag>,
        } = 23 => needs(MANAGE_USERS);
        /// Changes a user's password and closes connections that used the old one.
        SetPassword {
            /// The user's name.
            user: UserName,
            /// The password verifier. The password itself is not sent.
            credentials: Credentials,
        } = 24 => needs(MANAGE_USERS).audited("change the password of", user);
        /// Replaces a user's tags. Also applies to open connections.
        SetTags {
            /// The user's name.
            user: UserName,
            /// The new tags.
            tags: Vec<UserTag>,
            /// Proceed even if no administrator would remain.
            force: bool [optional],
        } = 28 => needs(MANAGE_USERS);
        /// Lists all users' password verifiers, for backup.
        ListCredentials = 29
            => needs(MANAGE_USERS).audited("read the credentials of all users", &"");
        /// Deletes a user and closes its connections.
        DeleteUser {
            /// The user's name.
            user: UserName,
            /// Proceed even if no administrator would remain.
            force: bool [optional],
        } = 25 => needs(MANAGE_USERS).audited("delete user", user);
        /// Lists all users.
        ListUsers = 26 => needs(MANAGE_USERS).lookup(Memory);
        /// Sets a user's permissions in a virtual host. Also applies to open connections.
        SetPermissions {
            /// The user's name.
            user: UserName,
            /// The virtual host.
            virtual_host: VirtualHost,
            /// The new permissions. `None` removes all access.
            permissions: Option<Permissions>,
        } = 27 => needs(MANAGE_USERS);
        /// Starts a producer on this connection.
        AttachProducer {
            /// Chosen by the client.
            producer: ProducerHandle,
            /// The name used for deduplication. Without one, retried messages may be stored twice.
            name: Option<ProducerName>,
            /// The lowest unconfirmed sequence number, which the producer sends first.
            next: Seq,
            /// Request route reports. The producer includes the reported route when it resends.
            routes: bool [optional],
        } = 13 => needs(Open);
        /// Detaches a producer. Outstanding confirms are still sent.
        DetachProducer {
            /// The producer's handle.
            producer: ProducerHandle,
        } = 14 => needs(Open);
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
            priority: i16 [optional],
        } = 15, take: take_plain_attach => reading("consume from", queue);
        /// Creates a broker-named reply queue. It belongs to this connection, is held in the
        /// broker's memory, and is lost with either.
        DeclareExclusive = 80 => needs(Open);
        /// Keeps a reply queue of this connection usable through a planned stop of the broker.
        BrokerStop {
            /// The reply queue.
            queue: QueueName,
            /// What the client asks for.
            step: StopStep,
        } = 79 => needs(Open);
        /// Creates an ephemeral queue: a one-replica queue on the receiving broker that belongs to
        /// this connection and is deleted when the connection ends. Also succeeds if the connection
        /// already owns the queue with the same options.
        DeclareEphemeral {
            /// The queue's name. `None` lets the broker choose one.
            queue: Option<QueueName>,
            /// The queue's options. The replica counts are ignored.
            options: QueueOptions,
        } = 88 => needs(if queue.is_some() { Compound } else { Open });
        /// Deletes an ephemeral queue of this connection. Also succeeds if it is already gone.
        /// Unlike [`Request::DeleteQueue`], it cannot affect a later queue of the same name.
        DeleteEphemeral {
            /// The queue's id.
            queue: QueueId,
        } = 89 => needs(Open);
        /// Creates or replaces a policy. Administrators only.
        SetPolicy(policy: Policy [inline]) = 81 => needs(Compound);
        /// Deletes a policy. Also succeeds if it does not exist. Administrators only.
        DeletePolicy {
            /// The policy's name.
            policy: PolicyName,
        } = 82 => needs(Compound).audited("delete policy", policy);
        /// Lists the virtual host's policies.
        ListPolicies = 83 => needs(Compound).listing();
        /// Starts a consumer that pulls, has an ack timeout or moves messages.
        AttachConsumerWith(attach: AttachConsumerWith [inline]) = 84, take: take_attach_with
            => reading("consume from", &attach.queue);
        /// Starts a consumer and states its history. It travels as one of the other two attach
        /// requests with a further field.
        AttachConsumerWithHistory(attach: AttachConsumerWith, history: super::ConsumerHistory) as 15 | 84, put: put_attach
            => reading("consume from", &attach.queue);
        /// Requests messages for a pull consumer and ends its previous pull. The response is sent
        /// once the messages are assigned.
        Pull {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// Maximum number of messages. 0 only ends the previous pull.
            messages: u32,
            /// Wait for at least one message instead of responding immediately.
            waits: bool,
        } = 85 => needs(Open).for_relays();
        /// Extends the ack timeout of messages that a consumer holds.
        Extend(extend: Extend [inline]) = 86 => needs(Open);
        /// Gives back a consumer's unseen messages and sets its prefetch. Answered with `Done`,
        /// after the `TakenBack` frames that name them.
        Release(release: Release [inline]) = 232 => needs(Open);
        /// Acquires specific messages, found with [`Request::Browse`], in order to settle them.
        /// Only those that are ready are acquired.
        Take {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// The offsets, ascending and non-overlapping.
            ranges: Vec<OffsetRange> [checked check_ranges],
            /// The log in which the offsets were browsed.
            basis: Option<super::Basis> [optional],
        } = 87 => needs(Open);
        /// Returns the controller's currently planned moves. Any broker can respond.
        Plan = 37 => needs(VIEW_CLUSTER).lookup(Coordinator).needing_catalog();
        /// Lists queues with replicas or leaderships that no broker can accept. Any broker can
        /// respond.
        Stuck {
            /// Evaluate as if this drain were in effect. `None` evaluates the current state.
            suppose: Option<(BrokerId, Drain)>,
            /// Maximum number of queues to list per group.
            limit: u32,
        } = 56 => needs(VIEW_CLUSTER).needing_catalog();
        /// Detaches a consumer and requeues its unsettled messages.
        DetachConsumer {
            /// The consumer's handle.
            consumer: ConsumerHandle,
        } = 16 => needs(Open).for_relays();
        /// Checks an operation without performing it.
        DryRun(dry_run: DryRun [inline]) = 110 => needs(Compound).needing_catalog();
        /// Raises the cluster's metadata format to the newest one, which rules out a downgrade.
        /// Refused while an older broker is live. Administrators only.
        FinalizeUpgrade = 108
            => needs(Administrator("finalize an upgrade")).audited("finalize the upgrade", &"");
        /// Asks the controller how far its replica moves have come.
        MoveProgress = 125 => needs(VIEW_CLUSTER);
        /// Reads the brokers' loads and the controller's moves.
        Balance {
            /// Also lists the planned moves.
            preview: bool,
        } = 160 => needs(VIEW_CLUSTER).lookup(Coordinator).needing_catalog().for_relays();
        /// Reads or changes a queue's leader, brokers or number of replicas.
        PlaceQueue {
            /// The queue's name.
            queue: QueueName,
            /// What to change.
            change: super::PlacementChange,
        } = 161
            => needs(if change.is_empty() { VIEW_CLUSTER } else { MOVE_QUEUES }).needing_catalog();
        /// Asks one broker for its load. Only brokers send it, on a relay connection.
        ReportLoad {
            /// From the controller: the brokers that new queues should avoid.
            short_of_space: Option<Vec<BrokerId>>,
        } = 162 => needs(VIEW_CLUSTER).for_relays();
        /// Lists this broker's replicas that overrun their share of its memory for indexes.
        IndexOverruns {
            /// Maximum number of names.
            limit: u32,
        } = 55 => needs(VIEW_CLUSTER).lookup(Shards);
        /// Lists the blocked transfer targets of the queues that this broker leads.
        BlockedTransfers {
            /// Maximum number of entries.
            limit: u32,
        } = 58 => needs(VIEW_CLUSTER).lookup(Shards);
        /// Returns the live brokers' racks and degradations, and the racks that queues depend on.
        BrokerConditions {
            /// The only queue to examine. `None` examines all queues of all virtual hosts.
            queue: Option<QueueName>,
            /// Maximum number of queues to name per rack.
            limit: u32,
        } = 57 => match (queue, limit) {
            (Some(queue), _) => needs(SeeQueue(queue)).lookup(Memory),
            (None, 0) => needs(VIEW_CLUSTER).listing(),
            // It asks ZooKeeper's servers.
            (None, 1..) => needs(VIEW_CLUSTER).lookup(Coordinator).needing_catalog(),
        };
        /// Saves or restores a queue's messages with their state.
        Backup(request: Box<super::BackupRequest> [inline]) = 59
            => request.step.rules().using("back up", &request.queue).needing_catalog();
        /// Lists, deletes, saves or restores MQTT sessions and retained messages.
        Sessions(operation: Box<super::SessionsRequest>) = 77
            => operation.rules().needing_catalog();
        /// Starts a reader of a stream. Leader only.
        AttachReader(attach: Box<super::AttachReader> [inline]) = 65
            => reading("consume from", &attach.stream);
        /// Declares, deletes or lists partitioned streams.
        Partitions(step: Box<super::PartitionsRequest>) = 224 => needs(Open).needing_catalog();
        /// Previews or performs the salvage of a queue that has no whole replica.
        Salvage(request: Box<super::SalvageRequest> [inline]) = 67 => needs(RECOVER_QUEUES);
        /// Lists, reads or discards a broker's set-aside messages and orphaned logs.
        Leftovers(step: Box<super::LeftoversRequest>) = 211 => step.rules();
        /// Reads what is left of a queue's log, for another broker's salvage.
        ReadRemnant(request: super::RemnantRequest [inline]) = 68
            => needs(RECOVER_QUEUES).for_relays();
        /// Gathers evidence about a queue's logs, or gives up the set-aside files of an absent
        /// broker.
        Recovery(step: super::RecoveryRequest) = 226 => step.rules();
    }
    nested {
        /// A request from another broker. Accepted only on a relay connection.
        Relay(request: RelayRequest) => needs(Open).for_relays();
        /// Lists or recreates what AMQP clients have declared.
        Amqp(request: AmqpRequest) => request.rules();
        /// Reads cluster-wide statistics, or closes a connection.
        Stats(request: StatsRequest) => request.rules().needing_catalog().for_relays();
        /// Reads or changes accounts, virtual hosts or policy details.
        Accounts(request: AccountRequest) => request.rules();
        /// Reads or changes a queue's scheduled messages or cursors, or reads its groups.
        Backlog(request: super::BacklogRequest) => request.rules();
    }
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

wire_struct!(Claim { queue, epoch, ranges } checked_by check_claim);
wire_enum!(Drain "kind of drain" { Leaderships = 1, Copies = 2 });
wire_enum!(StopStep "step of a stop" { Watch = 1, Delay = 2 });

fn check_claim(claim: &Claim) -> Result<(), FrameError> {
    check_ranges(&claim.ranges).map_err(|error| error.at("Claim.ranges"))
}

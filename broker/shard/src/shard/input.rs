//! The shard's interface: its input messages and the traits through which it replies. Inputs are
//! batched.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::set_aside::IdentitySource;
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::racks::Racks;
use bellwether_coordinator::records::{BrokerRecord, QueueDefinition, QueueState};
use bellwether_protocol::client::{
    BacklogRequest, BacklogResponse, BackupResponse, BackupStep, Basis, Claim, ConsumerAttached,
    ConsumerHistory, ConsumerTerms, DeliveredRun, Extend, Flow, Leftovers, QueueCounts,
    RelayCounts, ReplicaDetail, ReplicaEvidence, RequeueCause, Settlement, StoppedReplica,
};
use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, ConsumerHandle, Epoch, Offset, OffsetRange, POSITION_MAX, QueueId,
    Seq, SeqRange, StoreId,
};
use bellwether_protocol::message::{Message, MessageBlock, Properties};
use bellwether_protocol::names::{ExchangeName, ProducerName, QueueName, RoutingKey};
use bellwether_protocol::partitions::ReaderRole;
use bellwether_protocol::peer::PeerFrame;
use bellwether_protocol::publishing_ids::{Fence, PublisherName, PublishingIds};
use bellwether_protocol::stream::{ReadTerms, ReaderAttached};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_queue::ClockOffsets;
use bellwether_replication::RackRollout;
use bellwether_replication::{ForceError, ForceRequest, Membership};
use tokio::sync::oneshot;

use super::dead_letter_port::TransferResult;
pub use super::lease::{ConnectionId, Lease, LeaseGrants, Leases};
use super::log::browse::{BrowseRange, BrowseReply, ExportedMessages};
use super::salvage::{SalvageAnswer, SalvageStep};
use super::statistics::StatisticsQuery;
use bellwether_telemetry::metrics::queues::{QueueSelection, ShardSample};

/// A request or event for a shard.
pub enum ShardInput {
    /// Messages for queues that this broker may lead.
    Publish(Vec<QueuePublish>),
    /// Attaches a consumer.
    Attach(AttachConsumer),
    /// Attaches a consumer on behalf of an AMQP client. `attach.prefetch` equals `flow.prefetch`.
    /// Fails with `InUse` if the consumer or an attached one is exclusive and would not be alone.
    AttachRelayed { attach: Box<AttachConsumer>, exclusive: bool, flow: Flow, link: Option<u64> },
    /// Attaches a reader of a stream. `flow` is set for a relayed one. With `any_replica`, a
    /// follower serves it too, unless it has a cursor.
    AttachReader {
        attach: Box<AttachConsumer>,
        terms: Box<ReadTerms>,
        flow: Option<Flow>,
        any_replica: bool,
    },
    /// Changes a relayed consumer's flow control. The reply follows every earlier delivery.
    Regulate {
        queue: QueueId,
        consumer: ConsumerKey,
        flow: Flow,
        reply: oneshot::Sender<Result<(), ErrorBody>>,
    },
    /// Replies with a queue's counts as AMQP reports them, after any earlier relayed pull. `touch`
    /// restarts the queue's expiry. With `committed`, the reply waits until everything that the
    /// leader accepted before is committed.
    Counts {
        queue: QueueId,
        touch: bool,
        committed: bool,
        reply: oneshot::Sender<Result<RelayCounts, ErrorBody>>,
    },
    /// Detaches a consumer and requeues its unsettled messages.
    Detach { queue: QueueId, consumer: ConsumerKey },
    /// Detaches a relayed consumer. Of its unsettled messages, only `delivered` count as requeued.
    Close { queue: QueueId, consumer: ConsumerKey, closing: Closing },
    /// Settles from consumers.
    Settle(Vec<ConsumerSettle>),
    /// A pull consumer requests messages.
    Pull { queue: QueueId, consumer: ConsumerKey, messages: u32, waits: bool },
    /// A consumer extends its ack timeout.
    Extend(ConsumerExtend),
    /// A consumer gives back the messages that its application has not seen.
    Release(ConsumerRelease),
    /// A consumer takes messages that it has browsed, by offset.
    Take(ConsumerTake),
    /// A consumer's outbox has capacity again.
    Drained { queue: QueueId, consumer: ConsumerKey },
    /// The consumers that `broker` relays have returned to the leader of `epoch`, or have ended
    /// with their broker. Without `answered`, that is unknown.
    ConsumersAwaited { queue: QueueId, epoch: Epoch, broker: BrokerIncarnation, answered: bool },
    /// A dead-letter transfer was delivered or rejected.
    TransferFinished { queue: QueueId, carried: TransferResult },
    /// A connection has declared a reply queue.
    OpenReplyQueue { queue: QueueId },
    /// A connection has closed or released these reply queues.
    EndReplyQueues { queues: Vec<QueueId> },
    /// Removes ready messages and replies with their count once the purge is committed.
    Purge { queue: QueueId, reply: oneshot::Sender<Result<u64, ErrorBody>> },
    /// Reads or changes scheduled messages or cursors, or describes groups. A change is answered
    /// once it is committed.
    Backlog {
        queue: QueueId,
        request: Box<BacklogRequest>,
        reply: oneshot::Sender<Result<BacklogResponse, ErrorBody>>,
    },
    /// Checks the conditions for deletion and stops the queue. After `Ok` the leader accepts
    /// nothing more for it. The caller then deletes the queue in the coordinator and reports the
    /// result with [`ShardInput::DeleteDecided`].
    PrepareDelete {
        queue: QueueId,
        if_unused: bool,
        if_empty: bool,
        reply: oneshot::Sender<Result<DeletePermit, ErrorBody>>,
    },
    /// Like `PrepareDelete`, for an AMQP client, whose `if_empty` ignores the unacked messages of a
    /// classic queue.
    PrepareAmqpDelete {
        queue: QueueId,
        if_unused: bool,
        if_empty: bool,
        reply: oneshot::Sender<Result<DeletePermit, ErrorBody>>,
    },
    /// Like `PrepareDelete`, for an auto-delete. Succeeds only if the queue is still unused.
    PrepareAutoDelete { queue: QueueId, reply: oneshot::Sender<Result<DeletePermit, ErrorBody>> },
    /// Replies with those of the queues that have no data here that could reappear after a restart.
    /// Sent after their tombstones.
    DurablyGone { queues: Vec<QueueId>, reply: oneshot::Sender<Vec<QueueId>> },
    /// The result of a delete: `deleted` is `false` if the coordinator rejected it. `epoch` comes
    /// from the [`DeletePermit`].
    DeleteDecided { queue: QueueId, epoch: Epoch, deleted: bool },
    /// Reads messages of a queue led here without consuming them.
    Browse { queue: QueueId, look: BrowseRange, reply: BrowseReply },
    /// Reads a page of a backup; see [`BackupStep::Export`].
    Export { queue: QueueId, which: ExportedMessages, within: OffsetRange, reply: BrowseReply },
    /// Any other step of a backup or a restore.
    Backup { queue: QueueId, input: Box<BackupInput> },
    /// Replies with a publisher's last id, once that and `fence` are committed.
    LastPublishingId {
        queue: QueueId,
        name: PublisherName,
        fence: Option<Box<Fence>>,
        reply: oneshot::Sender<Result<Option<u64>, ErrorBody>>,
    },
    /// Replies with the counts of a queue led here.
    Describe { queue: QueueId, reply: oneshot::Sender<Result<QueueCounts, ErrorBody>> },

    /// Metadata updates for queues that have a replica here.
    Queues(Vec<QueueUpdate>),
    /// The live brokers, from a synced read.
    Brokers(Arc<LiveBrokers>),
    /// This broker's incarnation started, or its session expired (`None`).
    Incarnation(Option<BrokerIncarnation>),
    /// Whether the coordinator session is connected.
    CoordinatorConnected(bool),
    /// Whether the coordinator is connected, or was until very recently. If not, queues led here
    /// may have other leaders.
    CoordinatorReachable(bool),
    /// New settings: the follower lag limit, and how long a preferred leader must be in sync before
    /// it takes over.
    UpdateTiming { lag_limit: Duration, settle: Duration, replace_after: Option<Duration> },
    /// The value of the setting `recall-header-keys`.
    RecallHeaderKeys(bool),

    /// An event from a peer connection.
    Peer(PeerEvent),
    /// Another task found corruption while running a read request from this shard.
    CorruptionFound { queue: QueueId, what: String },
    /// A peer requests the head of a snapshot of a queue led here in `epoch`.
    SnapshotRequested {
        queue: QueueId,
        epoch: Epoch,
        reply: oneshot::Sender<Result<super::ports::SnapshotHead, ErrorBody>>,
    },
    /// Requests the snapshot's live batches for `ranges`. The reply covers a prefix of about 1 MiB.
    /// A disk read is returned to the caller to run. The number counts the bytes that were published
    /// to the queue on this broker.
    SnapshotMore {
        queue: QueueId,
        ranges: Vec<OffsetRange>,
        reply: oneshot::Sender<Result<(super::ports::SnapshotBatches, u64), ErrorBody>>,
    },
    /// A liveness check.
    Ping { reply: oneshot::Sender<()> },
    /// Samples the queues led here, for metrics.
    Sample { wanted: Arc<QueueSelection>, reply: oneshot::Sender<ShardSample> },
    /// Reads the queues led here, for the cluster's statistics.
    Statistics(StatisticsQuery),
    /// Replies with the local replica's status and the applied offset that its counts refer to, or
    /// `None` without a replica.
    ReplicaStatus {
        queue: QueueId,
        reply: oneshot::Sender<Option<(ReplicaDetail, Offset, ClockOffsets)>>,
    },
    /// Replies with the number of stopped replicas and the details of up to `limit` of them.
    StoppedReplicas { limit: usize, reply: oneshot::Sender<(u64, Vec<StoppedReplica>)> },
    /// Replies with the queues whose ISR names this broker although its replica cannot lead, each
    /// with the version of its state.
    UnusableReplicas { reply: oneshot::Sender<Vec<(QueueId, Version)>> },
    /// An operator forces the local replica to lead (unclean leader election).
    Force(Box<ForceLeaderRequest>),
    /// An operator lists or gives up orphaned logs, or messages that cannot be set aside.
    Leftovers(LeftoverStep),
    /// A step of the salvage of a damaged queue.
    Salvage { queue: QueueId, step: SalvageStep, reply: oneshot::Sender<SalvageAnswer> },
    /// The disk has stalled (`true`), or has been healthy for long enough again (`false`).
    DiskStalls(bool),
    /// Syncs complete again after a stall, but have not been healthy for long enough yet.
    DiskRecovering,
    /// The broker is about to stop: its remaining leaders record their final offsets (G25). Replies
    /// with the number that have yet to, and is repeated until that is zero.
    ShutDown { reply: oneshot::Sender<usize> },
    /// The broker is draining. `begin` starts handing over leaderships. Replies with the number
    /// still to hand over.
    HandOver { begin: bool, reply: oneshot::Sender<usize> },
}

/// A shard's part of a [`LeftoversRequest`](bellwether_protocol::client::LeftoversRequest) or a
/// [`RecoveryRequest`](bellwether_protocol::client::RecoveryRequest).
pub enum LeftoverStep {
    /// Replies with the waiting replicas and the orphaned logs.
    List(oneshot::Sender<Leftovers>),
    DiscardWaiting(QueueId, oneshot::Sender<Result<(), ErrorBody>>),
    DropOrphan(QueueId, oneshot::Sender<Result<(), ErrorBody>>),
    /// Replies with the local replica's evidence, or `None` without a replica.
    Evidence(QueueId, oneshot::Sender<Option<ReplicaEvidence>>),
    /// Starts a page of the identities that the queue has stored after an epoch, from an offset on.
    Identities(QueueId, (Epoch, Offset), oneshot::Sender<Result<IdentitySource, ErrorBody>>),
}

/// A step of a backup or a restore.
pub struct BackupInput {
    pub step: BackupStep,
    /// The existing queues among the targets of imported messages.
    pub targets: BTreeMap<QueueName, QueueId>,
    pub reply: oneshot::Sender<Result<BackupResponse, ErrorBody>>,
}

/// A request for an unclean leader election, with the queue state from a synced read.
pub struct ForceLeaderRequest {
    pub queue: QueueId,
    pub state: QueueState,
    pub version: Version,
    /// The leader named in `state`, if its registration was found missing after the state was read.
    pub gone: Option<BrokerIncarnation>,
    pub order: ForceRequest,
    /// Receives the state proposed to the coordinator, or the reason for refusing.
    pub reply: oneshot::Sender<Result<Box<QueueState>, ForceError>>,
}

/// The registrations of the brokers known to be live.
#[derive(Clone, Debug, Default)]
pub struct LiveBrokers {
    pub brokers: Vec<BrokerRecord>,
    /// The broker has read the cluster record, which is the last part of the metadata to be loaded.
    pub is_loaded: bool,
    pub membership: Membership,
    /// The upgrade is finalized: no broker of the previous release is a member or can become one.
    pub is_finalized: bool,
    /// Includes the brokers that are no longer live.
    pub racks: Racks,
    /// The shards have received every queue that existed when this process started.
    pub has_all_queues: bool,
    /// The cluster's `mqtt-sparkplug`.
    pub escapes_sparkplug: bool,
}

impl LiveBrokers {
    /// The brokers that would decline to lead or reject publishes because of their disk, sorted by
    /// id.
    #[must_use]
    pub fn unready(&self) -> Vec<BrokerId> {
        let stalling = self.brokers.iter().filter(|record| record.disk_stalls || record.disk_full);
        let mut unready: Vec<BrokerId> = stalling.map(|record| record.incarnation.broker).collect();
        unready.sort_unstable();
        unready
    }

    #[must_use]
    pub fn rack_rollout(&self) -> Option<Arc<RackRollout>> {
        RackRollout::among(&self.brokers, &self.racks)
    }

    /// The brokers that are judged slow or are on probation, sorted by id.
    #[must_use]
    pub fn slow(&self) -> Vec<BrokerId> {
        let slow = self.brokers.iter().filter(|record| record.slow.is_some());
        let mut slow: Vec<BrokerId> = slow.map(|record| record.incarnation.broker).collect();
        slow.sort_unstable();
        slow
    }
}

/// A metadata update for one queue.
#[derive(Clone, Debug)]
pub enum QueueUpdate {
    /// The queue's definition and state, each with its version. `synced` means that the read
    /// followed a coordinator sync.
    State {
        definition: Arc<QueueDefinition>,
        declared: Version,
        state: QueueState,
        version: Version,
        synced: bool,
    },
    /// The queue's definition is not on this broker's disk yet. Until it is, nothing in the log
    /// counts as durable, because a rebuild of the coordinator could not restore the queue (G1).
    DefinitionUnsaved(QueueId),
    DefinitionSaved(QueueId),
    /// The disk refused the definition for this reason, so the replica must stop.
    DefinitionFailed(QueueId, String),
    /// The queue's tombstone was read, so its local data is deleted.
    Deleted(QueueId),
    /// The coordinator has neither state nor tombstone. The replica stops and keeps its data.
    Vanished(QueueId),
}

/// Permission to delete a queue, with the state version at which its leader stopped.
#[derive(Clone, Debug)]
pub struct DeletePermit {
    pub version: Version,
    pub epoch: Epoch,
    /// For an auto-delete, the version of the definition under which the queue was found unused.
    pub declared: Option<Version>,
}

/// Messages for one queue.
pub struct QueuePublish {
    pub queue: QueueId,
    /// Returned with the outcome.
    pub token: u64,
    pub origin: Arc<dyn PublishOrigin>,
    pub producer: Option<ProducerName>,
    /// See [`bellwether_protocol::peer::Forward::previous`].
    pub previous: Seq,
    /// See [`bellwether_protocol::peer::Forward::chained`].
    pub chained: bool,
    pub first: Seq,
    pub resent: bool,
    /// See [`bellwether_protocol::peer::Forward::age_ms`].
    pub age_ms: Option<u64>,
    /// See [`bellwether_protocol::peer::Forward::unsure`].
    pub may_be_rerouted: bool,
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub messages: MessageBlock,
    /// When the client library accepted the messages. Per-message TTLs count from here.
    pub created_at: Instant,
    /// See [`bellwether_protocol::peer::Forward::sender`].
    pub sender: Option<Arc<Sender>>,
    /// See [`bellwether_protocol::peer::Forward::ids`].
    pub ids: Option<Arc<PublishingIds>>,
}

impl QueuePublish {
    /// Whether [`PublishOrigin::duplicates`] is to be called.
    pub(crate) fn wants_duplicates(&self) -> bool {
        self.sender.as_ref().is_some_and(|sender| sender.wants_duplicates)
    }

    /// Whether a full MQTT session refuses its messages.
    pub(crate) fn is_refusable(&self) -> bool {
        self.sender.as_ref().is_some_and(|sender| sender.is_refusable)
    }

    /// Whether its messages with an empty routing key are commands of a topic log.
    pub(crate) fn may_hold_topic_commands(&self) -> bool {
        is_topic_log_id(self.queue) && self.exchange.is_default()
    }
}

/// Receives publish outcomes. Never blocks: publish credit bounds the number outstanding.
pub trait PublishOrigin: Send + Sync {
    /// Reports a batch of outcomes by token. `Ok` means committed.
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>);

    /// Ahead of an outcome, names the messages that were dropped by their keys or refused for a
    /// full MQTT session, if the sender asked.
    fn duplicates(&self, _token: u64, _ranges: Vec<SeqRange>) {}
}

/// Identifies a consumer within this incarnation of the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConsumerKey(pub u64);

/// A request to attach a consumer.
pub struct AttachConsumer {
    pub queue: QueueId,
    pub consumer: ConsumerKey,
    pub prefetch: u32,
    /// 0 means no limit.
    pub prefetch_bytes: u64,
    /// The unsettled messages that it received from an earlier leader.
    pub claim: Option<Box<Claim>>,
    /// `None` from an older client or broker, and on a relay's first attach.
    pub history: Option<ConsumerHistory>,
    /// It receives nothing while a consumer with a higher priority has capacity.
    pub priority: i16,
    pub terms: ConsumerTerms,
    pub sink: Arc<dyn ConsumerSink>,
    /// Receives `Ok` once the consumer is attached. The details go to `sink` first.
    pub reply: oneshot::Sender<Result<(), ErrorBody>>,
}

/// Receives a consumer's deliveries and settle outcomes. Never blocks: the shard pauses when
/// [`ConsumerSink::deliver`] returns `false`.
pub trait ConsumerSink: Send + Sync {
    /// Whether its connection has closed the consumer. That is set before the detach is sent, so
    /// the shard recognizes an attach that its own detach has overtaken.
    fn is_closed(&self) -> bool {
        false
    }

    /// For a relayed consumer, the broker of its connection and its handle.
    fn relayed_by(&self) -> Option<(BrokerId, ConsumerHandle)> {
        None
    }

    /// For a reader of a stream, its property and SQL filters.
    fn selector(&self) -> Option<Arc<dyn MessageSelector>> {
        None
    }

    /// For a relayed consumer, reports the epochs that a link's ids include, with their first offsets.
    fn link_epochs(&self, _starts: Vec<(Epoch, Offset)>) {}

    /// Reports that the consumer is attached. Called before the methods below.
    fn attached(&self, attached: ConsumerAttached);
    /// Replaces [`ConsumerSink::attached`] for a reader of a stream.
    fn reader_attached(&self, _attached: ReaderAttached) {}
    /// For a reader of a partition, that partition's position among its siblings.
    fn partition(&self) -> Option<usize> {
        None
    }
    /// For a group member, reports its new role.
    fn role_changed(&self, _role: ReaderRole) {}

    /// Queues runs for the client. They are written in order while `lease` is valid, held while it
    /// is not, and dropped once it has ended. Returns `false` to pause delivery until
    /// [`ShardInput::Drained`].
    fn deliver(&self, epoch: Epoch, lease: Lease, runs: Vec<DeliveredRun>) -> bool;
    /// Whether the connection, which other consumers share, can take a delivery. If not, delivery
    /// pauses until [`ShardInput::Drained`].
    fn has_capacity(&self) -> bool {
        true
    }
    /// Whether the broker that relays for the client can take only small deliveries.
    fn is_short_of_memory(&self) -> bool {
        false
    }
    /// Whether the broker has memory for a delivery of cached messages of `bytes` each. If not,
    /// delivery pauses until [`ShardInput::Drained`].
    fn permit_cached(&self, _bytes: u64) -> bool {
        true
    }
    /// Counts a disk read of `bytes` against the connection and the broker until the result is
    /// dropped. `None` pauses delivery until [`ShardInput::Drained`].
    fn reserve_read(&self, _bytes: u64) -> Option<ReadPermit> {
        Some(Box::new(()))
    }
    /// After the consumer has closed, the delivered messages that its client can never receive.
    fn take_unwritten(&self) -> Vec<OffsetRange> {
        Vec::new()
    }
    /// Settles up to this number are committed.
    fn settled(&self, up_to: u64);
    /// The settle failed, or its outcome is unknown.
    fn settle_failed(&self, number: u64, error: ErrorBody);
    /// The oldest open pull is complete. `total` counts the messages sent since the attach, and
    /// `ready` those that are left, unless a later pull has ended it. Only for pull consumers.
    fn pulled(&self, _total: u64, _ready: Option<u64>) {}
    /// The ack timeout of these messages expired, and they were revoked. For a native reader of a
    /// stream, retention removed them before they were sent.
    fn revoked(&self, _ranges: Vec<OffsetRange>) {}
    /// The broker detached the consumer.
    fn closed(&self, error: ErrorBody);
}

/// Decides which messages of a stream a reader gets. The reader's protocol defines the language.
pub trait MessageSelector: Send + Sync {
    /// Whether the message is selected. Adds the effort to `work`, in about nanoseconds.
    fn selects(&self, message: &Message, properties: Properties, work: &mut u64) -> bool;
}

/// See [`ConsumerSink::reserve_read`].
pub type ReadPermit = Box<dyn Send + Sync>;

/// What a consumer's broker knows about its end.
#[derive(Debug)]
pub struct Closing {
    /// The unsettled offsets that were written to the client, ascending.
    pub delivered: Vec<OffsetRange>,
    /// That broker has closed the client's connection, because it stops.
    pub is_shutdown: bool,
}

impl Closing {
    /// For a consumer that may have received all that it was sent.
    #[must_use]
    pub fn by_shutdown() -> Closing {
        let all = OffsetRange::new(Offset(0), Offset(POSITION_MAX));
        Closing { delivered: vec![all], is_shutdown: true }
    }
}

/// A settle from one consumer.
pub struct ConsumerSettle {
    pub queue: QueueId,
    pub consumer: ConsumerKey,
    pub number: u64,
    pub epoch: Epoch,
    pub settlement: Settlement,
    /// Why the messages are requeued, if they are.
    pub cause: RequeueCause,
    /// Encoded headers to set on requeued or rejected messages.
    pub annotations: Option<Box<bytes::Bytes>>,
    /// The delay that the consumer has chosen for a requeue.
    pub retry_after_ms: Option<u64>,
    pub ranges: Vec<OffsetRange>,
    /// The target queue of a move.
    pub to: Option<QueueId>,
    /// The number of revocations that the client had received, if it tracks them.
    pub revocations_seen: Option<u64>,
    /// Makes an ack a step. Only a work queue may get one.
    pub step: Option<Box<super::step::StepInput>>,
}

/// A request to extend the ack timeout of messages.
pub struct ConsumerExtend {
    pub queue: QueueId,
    pub consumer: ConsumerKey,
    pub extend: Extend,
    pub reply: oneshot::Sender<Result<(), ErrorBody>>,
}

/// See [`bellwether_protocol::client::Release`].
pub struct ConsumerRelease {
    pub queue: QueueId,
    pub consumer: ConsumerKey,
    pub prefetch: u32,
    pub keep: Option<Vec<OffsetRange>>,
    pub reply: oneshot::Sender<Result<(), ErrorBody>>,
}

/// A request to take specific messages by offset.
pub struct ConsumerTake {
    pub queue: QueueId,
    pub consumer: ConsumerKey,
    pub ranges: Vec<OffsetRange>,
    /// The log in which the offsets were browsed.
    pub basis: Option<Basis>,
    pub reply: oneshot::Sender<Result<(Epoch, Vec<OffsetRange>), ErrorBody>>,
}

/// Which end of a peer connection this broker is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// This broker dialed: it follows, and forwards publishes.
    Dialed,
    /// The peer dialed: it follows queues led here.
    Accepted,
}

/// An event from a peer connection. Frames that cover several queues are split by shard first.
pub enum PeerEvent {
    /// A connection completed its handshake. An accepted connection carries the peer's lease
    /// grants.
    Up { peer: BrokerIncarnation, store: StoreId, side: Side, promises: Option<Arc<LeaseGrants>> },
    /// A connection closed.
    Down { peer: BrokerIncarnation, side: Side, connection: ConnectionId },
    /// Proof that the peer is dead: after a reset, a new connection to its address was refused or
    /// was answered by another incarnation of the same store.
    Dead { peer: BrokerIncarnation },
    /// The peer is registered, but dialing it keeps failing. Repeated while that lasts.
    Unreachable { peer: BrokerIncarnation },
    /// The followers whose lease grants keep arriving too late. It replaces the previous list.
    LateGrants { brokers: Vec<BrokerId> },
    /// Frames about queues of this shard, in order.
    Frames { peer: BrokerIncarnation, side: Side, connection: ConnectionId, frames: Vec<PeerFrame> },
    /// The outbox to this follower has capacity again, so streaming can resume.
    OutboxDrained { peer: BrokerIncarnation },
    /// A part of a snapshot that this shard requested.
    Snapshot { queue: QueueId, fetch: u64, part: super::ports::SnapshotPart },
    /// The dialed broker responds, but has not finished checking its leftover data.
    NotReady { broker: BrokerId },
}

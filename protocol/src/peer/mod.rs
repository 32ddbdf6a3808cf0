//! The peer protocol: frames between brokers. Each ordered pair of brokers uses one connection for
//! all queues. The *dialer* follows queues that the *acceptor* leads and forwards publishes to
//! them. Snapshots and relays use separate connections.

mod reads;
mod wire;
mod write_buffer;

use std::sync::Arc;

use bytes::Bytes;
pub use reads::{ReadGrant, ReaderCounts, ReaderReport, ReaderTraffic};
pub use write_buffer::WriteBuffer;

use crate::deduplication::Sender;
use crate::error::ErrorBody;
use crate::ids::{BrokerIncarnation, ClusterId, Epoch, Member, Offset, QueueId, Seq, StoreId};
use crate::message::MessageBlock;
use crate::names::{ExchangeName, ProducerName, RoutingKey};
use crate::publishing_ids::PublishingIds;
use crate::wire::wire_table;

/// The peer protocol versions that this build supports.
pub const VERSIONS: std::ops::RangeInclusive<u16> = 1..=1;

/// Maximum log bytes in one frame, so that lease grants are not delayed behind bulk data.
pub const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// What the connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Replication, lease grants, log positions and forwarded publishes.
    Stream,
    /// One snapshot of one queue.
    Snapshot,
    /// The client protocol, spoken by a broker on behalf of its AMQP clients.
    Relay,
}

/// The first frame in each direction, which identifies the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerHello {
    /// The lowest supported version.
    pub version_min: u16,
    /// The highest supported version.
    pub version_max: u16,
    /// The sender's cluster. A peer from another cluster is rejected.
    pub cluster: ClusterId,
    /// The sender and its incarnation.
    pub life: BrokerIncarnation,
    /// Its data directory.
    pub store: StoreId,
    /// What the connection is for.
    pub purpose: Purpose,
    /// Whether the sender has finished checking its leftover data and can handle frames beyond the
    /// hello.
    pub ready: bool,
    /// The lease duration T in milliseconds: how long after its last lease grant the sender waits
    /// before delivering as a new leader.
    pub promise_ms: u32,
}

wire_table! {
    /// A frame on a peer connection. `D→A` marks frames from the dialer, `A→D` frames from the
    /// acceptor.
    pub enum PeerFrame("peer frame") {
        /// The first frame, both ways.
        Hello(hello: PeerHello [inline]) = 64;
        /// The last frame: why the connection is refused or closed.
        Goodbye(error: ErrorBody) = 65;
        /// Both ways: keeps an idle connection alive.
        Heartbeat = 66;

        /// D→A: starts following these queues from the given positions.
        Subscribe(subscriptions: Vec<Subscription>) = 67;
        /// D→A: stops following these queues in these epochs, because the dialer is now a candidate
        /// or no longer a replica.
        Unsubscribe(queues: Vec<(QueueId, Epoch)>) = 68;
        /// A→D: the acceptor does not lead the queue in that epoch.
        NotLeading {
            /// The queue.
            queue: QueueId,
            /// The epoch that was asked for.
            epoch: Epoch,
            /// The highest epoch this broker has seen for the queue.
            seen: Epoch,
        } = 69;
        /// A→D: the leader's end offset for its largest epoch not above the subscriber's last
        /// epoch. Used for log truncation.
        EpochEnd {
            /// The queue.
            queue: QueueId,
            /// The leader's epoch.
            epoch: Epoch,
            /// The largest epoch in the leader's log not above the subscriber's last one, if any.
            last_epoch: Option<Epoch>,
            /// The end of that epoch in the leader's log.
            end: Offset,
            /// The [`Subscription::number`] being answered, since the follower's log may have
            /// changed meanwhile.
            number: u64,
        } = 70;
        /// A→D: the subscriber is so far behind that it needs a snapshot first.
        SnapshotNeeded {
            /// The queue.
            queue: QueueId,
            /// The leader's epoch.
            epoch: Epoch,
        } = 71;
        /// A→D: log data, as runs of complete batches.
        Append(runs: Vec<AppendRun>) = 72;
        /// A→D: a fragment of a batch that is larger than a frame.
        AppendPart {
            /// The queue.
            queue: QueueId,
            /// The leader's epoch.
            epoch: Epoch,
            /// The leader's high watermark.
            high_watermark: Offset,
            /// Whether this fragment completes the batch.
            last: bool,
            /// The fragment.
            bytes: Bytes,
        } = 73;
        /// A→D: high watermarks that moved without new records.
        Committed(marks: Vec<(QueueId, Epoch, Offset)>) = 74;
        /// D→A: the follower's durable end offsets, with their epochs.
        Durable(ends: Vec<(QueueId, Epoch, Offset)>) = 75;

        /// A→D: requests a lease renewal. One exchange covers all queues of the pair.
        PromiseAsk {
            /// Echoed in the lease grant.
            number: u64,
        } = 76;
        /// D→A: a lease grant for every queue subscribed on this connection. The dialer will not
        /// deliver as a new leader until T has passed.
        Promise {
            /// The number from the lease request.
            number: u64,
        } = 77;

        /// A→D: measures the dialer's delay and clock.
        Probe {
            /// Echoed in the reply.
            token: u64,
            /// What earlier probes have shown.
            comparison: Option<DelayComparison>,
        } = 89;
        /// D→A: the immediate reply to a probe.
        ProbeReply {
            /// The token of the probe.
            token: u64,
            /// The sender's wall clock, in milliseconds since the Unix epoch.
            wall_ms: u64,
            /// How long the sender's latest syncs took, in microseconds.
            sync_us: u32,
        } = 90;
        /// A→D: which publishes of its own producers the sender will never send again.
        RetryFloors {
            /// The random number in the names of this process's producers.
            process: u64,
            /// For each bucket of queues, the lowest sequence number that may still be sent.
            floors: Vec<Seq>,
        } = 94;
        /// A→D: follows each probe.
        Stalls {
            /// The stalls that the sender has seen.
            report: StallReport,
            /// Ignored. It makes some of these frames fill several packets, so that a network that
            /// drops full-size packets also stalls an idle connection.
            padding: Bytes,
        } = 91;

        /// D→A: the readers that the dialer serves.
        Readers(report: ReaderReport [inline]) = 92;
        /// A→D: the answer to `Readers`.
        ReadersAnswer {
            /// The stream.
            queue: QueueId,
            /// The number of the report.
            number: u64,
            /// `None` if the dialer may not serve readers.
            grant: Option<ReadGrant>,
        } = 93;

        /// Both ways: requests the log end positions of these queues.
        PositionAsk(queues: Vec<QueueId>) = 78;
        /// Both ways: log end positions, and the reasons for queues that have none (yet). Older
        /// versions omit the second list, so nothing can be inferred from a queue's absence.
        Positions(positions: Vec<Position>, without: Vec<NoPosition> [optional]) = 79;
        /// Both ways: these queues' coordinator state has changed and should be reread. Only a
        /// hint.
        StateChanged(queues: Vec<QueueId>) = 80;

        /// D→A: messages for a queue that the acceptor leads.
        Forward(forward: Forward [inline]) = 81;
        /// D→A: a fragment of an encoded `Forward` that is larger than a frame.
        ForwardPart {
            /// Whether this is the last fragment.
            last: bool,
            /// The fragment.
            bytes: Bytes,
        } = 82;
        /// A→D: the results of forwards, by token.
        Forwarded(results: Vec<(u64, ForwardResult)>) = 83;
        /// A→D, ahead of a forward's result, if its sender asked: the messages that were dropped
        /// because the queue has their keys.
        Duplicates {
            /// The forward's token.
            token: u64,
            /// The sequence numbers, ascending.
            ranges: Vec<crate::ids::SeqRange>,
        } = 95;

        /// D→A, on a snapshot connection: requests a snapshot of a queue that the acceptor leads in
        /// this epoch.
        SnapshotAsk {
            /// The queue.
            queue: QueueId,
            /// The epoch.
            epoch: Epoch,
        } = 84;
        /// D→A, in place of `SnapshotAsk`: requests the rest of an interrupted snapshot. Its
        /// batches follow, without a `SnapshotStart`. An older acceptor closes the connection.
        SnapshotResume {
            /// The queue.
            queue: QueueId,
            /// The epoch.
            epoch: Epoch,
            /// The snapshot's offset.
            at: Offset,
            /// The end of the last complete batch that arrived.
            from: Offset,
        } = 88;
        /// A→D: starts a snapshot. The state follows, then the live batches below its offset.
        SnapshotStart {
            /// The state covers the log up to this offset. The tail is streamed from here.
            at: Offset,
            /// Every offset below it was committed when the snapshot was taken.
            high_watermark: Offset,
            /// Length of the state in bytes; it follows in `SnapshotPart`s.
            state_bytes: u64,
            /// The epochs of the log up to `at`: each with its first offset.
            epochs: Vec<(Epoch, Offset)>,
        } = 85;
        /// A→D: a fragment of the state or, once the state is complete, whole live batches.
        SnapshotPart(bytes: Bytes) = 86;
        /// A→D: the snapshot is complete.
        SnapshotEnd = 87;
    }
}

/// What a broker adds to the latency of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerDelay {
    /// The round trip of a probe, in microseconds.
    pub round_trip_us: u32,
    /// The duration of a write and its sync, in microseconds.
    pub sync_us: u32,
}

/// How the receiver of a probe compares with the sender's other peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayComparison {
    /// The receiver's delay.
    pub yours: PeerDelay,
    /// The median delay of the other peers.
    pub others: PeerDelay,
}

/// How often the receiver of a probe and the sender's other peers made no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StallReport {
    /// The stalls of the sender's own disk since its process started.
    pub own_disk: u32,
    /// The receiver's stalls within 30 s, if they are a series that continues. Otherwise zero.
    pub yours: u32,
    /// The median number of stalls of the other peers within 30 s.
    pub others: u32,
}

/// A follower's subscription to a queue, with its log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The queue.
    pub queue: QueueId,
    /// The leader's epoch, as read from the coordinator.
    pub epoch: Epoch,
    /// The follower's replica.
    pub member: Member,
    /// The last epoch in its log, or `None` if the log is empty.
    pub last_epoch: Option<Epoch>,
    /// The end of its log.
    pub log_end: Offset,
    /// Increases with each subscription from the follower's process. Echoed in the response.
    pub number: u64,
    /// The last epoch and the end of its log without the final epochs that hold only an uncommitted
    /// start record. `None` if there are no such epochs.
    pub rank: Option<(Epoch, Offset)>,
    /// What the sender knows about its log's completeness. The field is optional on the wire.
    pub evidence: Option<LogEvidence>,
}

/// What a replica knows about its log, for judging whether another log has lost data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEvidence {
    /// The rank of the log without its final epoch starts, consumer records and clock records.
    pub content: (Epoch, Offset),
    /// The rank of the part below the replica's high watermark.
    pub committed: (Epoch, Offset),
    /// A lower bound of the messages that were ever enqueued in that part.
    pub committed_messages: u64,
    /// While the log is unverified, the latest high watermark that a leader has sent. Otherwise 0.
    pub heard_committed: Offset,
    /// The disk has a corrupt or abandoned log, which may hold more than is reported.
    pub is_corrupt: bool,
    /// The epoch of the leader that sent `heard_committed`, if one did.
    pub heard_in: Option<Epoch>,
}

/// A run of whole batches of one queue's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendRun {
    /// The queue.
    pub queue: QueueId,
    /// The leader's epoch (the batches may be of older ones).
    pub epoch: Epoch,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The concatenated encoded batches.
    pub batches: Bytes,
}

/// A replica's log end position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The queue.
    pub queue: QueueId,
    /// The replica.
    pub member: Member,
    /// The highest epoch the broker has seen in the coordinator's state or its log.
    pub seen: Epoch,
    /// The last epoch in its log.
    pub last_epoch: Epoch,
    /// The end of its log.
    pub log_end: Offset,
    /// As in [`Subscription::rank`].
    pub rank: Option<(Epoch, Offset)>,
    /// What the sender knows about its log's completeness. The field is optional on the wire.
    pub evidence: Option<LogEvidence>,
}

/// A replica, existing or not yet created, whose log end position is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoPosition {
    /// The queue.
    pub queue: QueueId,
    /// The local replica, or the identity that it would have if created.
    pub member: Member,
    /// True if the replica has stopped for the rest of the process's lifetime; false if it is
    /// starting.
    pub stopped: bool,
}

/// Messages forwarded from the broker that received them to their queue's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// Unique on this connection; the result carries it.
    pub token: u64,
    /// The target queue.
    pub queue: QueueId,
    /// The producer's name. `None` disables deduplication.
    pub producer: Option<ProducerName>,
    /// The number below which the producer has nothing unconfirmed, or the last number that it sent
    /// to this queue. A leader that has not reached it rejects the batch with
    /// [`crate::error::ErrorCode::OutOfSequence`].
    pub previous: Seq,
    /// Whether `previous` was sent over this route and may still be unconfirmed. If false,
    /// everything up to it is confirmed.
    pub chained: bool,
    /// The first message's sequence number.
    pub first: Seq,
    /// Whether any of them may have been sent before.
    pub resent: bool,
    /// The exchange that they were published to.
    pub exchange: ExchangeName,
    /// The routing key.
    pub routing_key: RoutingKey,
    /// The messages.
    pub messages: MessageBlock,
    /// The messages were sent before, possibly to other queues. A higher sequence number in this
    /// queue therefore does not prove that it has them.
    pub unsure: bool,
    /// How long the messages have waited in the client and brokers, in milliseconds; see
    /// [`crate::client::Publish::waited_ms`].
    pub waited_ms: u64,
    /// If `resent`, the maximum time since the first send, in milliseconds; `None` if unknown.
    pub age_ms: Option<u64>,
    /// The publisher, if the queue deduplicates by key.
    pub sender: Option<Arc<Sender>>,
    /// The ids that a named publisher of the stream protocol gave the messages.
    pub ids: Option<Arc<PublishingIds>>,
}

/// The result of a forward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardResult {
    /// Committed.
    Committed,
    /// Not stored, or the outcome is unknown.
    Failed(ErrorBody),
}

//! Inputs (`Event`) and outputs (`Effect`) of the replication state machine.

use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{Committed, QueueState};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Offset, StoreId};
use bellwether_protocol::peer::{NoPosition, Position, Subscription};

use crate::unclean_election::{ForceError, ForceRequest};

/// An input to the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// This broker's incarnation began (a session is open and stale registrations are gone), or
    /// ended (`None`).
    Incarnation(Option<BrokerIncarnation>),
    /// Whether the coordinator session is connected. A disconnect ends no role.
    Connected(bool),
    /// The queue state was read. `synced` means after a sync on the current session.
    State { state: QueueState, version: Version, synced: bool },
    /// Proof that the incarnation's session ended: on one session, after a sync, a state naming it
    /// was read and then its znode was found absent.
    SessionExpired { incarnation: BrokerIncarnation },
    /// Positive evidence that the incarnation's process is dead. Wrong evidence loses no messages.
    ProcessDead { incarnation: BrokerIncarnation },
    /// This broker's fate-sharing connection to the peer is up and both hellos are done.
    OutboundUp { peer: BrokerIncarnation },
    /// This broker's connection to the peer is down.
    OutboundDown { peer: BrokerIncarnation },
    /// The peer's connection to this broker is down, which ends its subscriptions.
    InboundDown { peer: BrokerIncarnation },
    /// The peer is registered, but this broker keeps failing to connect to it. Repeated every
    /// [`crate::UNREACHABLE_REPORT_INTERVAL`].
    PeerUnreachable { peer: BrokerIncarnation },

    /// A follower asks to replicate from this broker.
    Subscribe { from: BrokerIncarnation, subscription: Subscription },
    /// A follower stopped acknowledging this epoch.
    Unsubscribe { from: BrokerIncarnation, epoch: Epoch },
    /// A follower holds everything below `end` durably, in this epoch.
    Durable { from: BrokerIncarnation, epoch: Epoch, end: Offset },

    /// The leader's answer to subscription `number`: the end offset of its largest epoch not above
    /// this log's last epoch.
    EpochEnd {
        from: BrokerIncarnation,
        epoch: Epoch,
        last_epoch: Option<Epoch>,
        end: Offset,
        number: u64,
    },
    /// The sender does not lead in `epoch`.
    NotLeading { from: BrokerIncarnation, epoch: Epoch, seen: Epoch },
    /// This log ends below the leader's log start, so it needs a snapshot.
    SnapshotNeeded { from: BrokerIncarnation, epoch: Epoch },
    /// A snapshot replaced this log, which now ends at `at` and is fully durable.
    SnapshotInstalled { at: Offset, epochs: Vec<(Epoch, Offset)> },
    /// Fetching a snapshot failed. The replica subscribes again.
    SnapshotFailed { epoch: Epoch },
    /// The leader's high watermark.
    Committed { from: BrokerIncarnation, epoch: Epoch, high_watermark: Offset },

    /// Another replica wants a new leader, and asked where this log ends. Only for requests on a
    /// connection that the sender dialed, because it would need one to follow this broker.
    PositionRequested { from: BrokerIncarnation },
    /// Where another member's log ends.
    Position { from: BrokerIncarnation, position: Position },
    /// Another broker has no replica that can report a position, permanently or because it is
    /// starting.
    NoPosition { from: BrokerIncarnation, without: NoPosition },

    /// The leader's own appends reached `end`. Not used for replicated batches.
    Appended { end: Offset },
    /// The local log is durable up to `end`.
    LocalDurable { end: Offset },

    /// The outcome of an [`Effect::Cas`].
    Cas { version: Version, state: QueueState, outcome: CasOutcome },
    /// The broker is draining: hand over the leadership if that is safe.
    HandOver,
    /// Move the leadership to [`crate::Replica::leadership_move_target`], if there still is one.
    /// The move is aborted if it does not finish in time.
    MoveLeadership,
    /// Unclean leader election: an operator abandons the rest of the ISR and asks this replica to
    /// lead. See [`ForceRequest`].
    ForceLeader(ForceRequest),
    /// Record the committed offset in the queue state. See
    /// [`crate::Replica::should_record_committed`].
    RecordCommitted(Committed),
    /// The broker is about to stop: confirm nothing more, and record the final offset. Repeated
    /// while [`crate::Replica::owes_final_offset`].
    ShutDown(Committed),
    /// The local disk is stalled (`true`) or healthy again (`false`).
    DiskStalled(bool),
    /// Syncs complete again after a stall, but the disk is not yet healthy. Sent repeatedly.
    DiskRecovering,
    /// The disk has no space for another segment, so appends block or are about to (`true`), or it
    /// has space again (`false`).
    JournalFull(bool),
    /// The store failed: resign and stop the replica.
    StoreFailed { why: String },
    /// An invariant of this queue is violated: stop the replica and report it.
    InvariantViolated { why: String },
    /// Synced data in the local log is corrupt. The readable part stays in use until
    /// [`crate::Replica::is_last_replica`] shows that another replica is available.
    LogCorrupt,
    /// Everything below `at` was streamed to this follower, and the next batch cannot be read.
    StreamBlocked { to: BrokerIncarnation, at: Offset },
    /// The local log is corrupt or superseded: discard it and rebuild the replica from a snapshot,
    /// under the new id `store`. The shard keeps the old log until the snapshot is installed.
    LogLost { store: StoreId, why: String },
    /// The process was paused for a while.
    Paused,
    /// Time passed.
    Tick,
}

impl Event {
    /// The incarnation that sent this event, which proves that it is alive.
    pub(crate) fn sender(&self) -> Option<BrokerIncarnation> {
        match self {
            Event::OutboundUp { peer } => Some(*peer),
            Event::Subscribe { from, .. }
            | Event::Unsubscribe { from, .. }
            | Event::Durable { from, .. }
            | Event::EpochEnd { from, .. }
            | Event::NotLeading { from, .. }
            | Event::SnapshotNeeded { from, .. }
            | Event::Committed { from, .. } => Some(*from),
            Event::Incarnation(_)
            | Event::Connected(_)
            | Event::State { .. }
            | Event::SessionExpired { .. }
            | Event::ProcessDead { .. }
            | Event::OutboundDown { .. }
            | Event::InboundDown { .. }
            | Event::PeerUnreachable { .. }
            | Event::PositionRequested { .. }
            | Event::SnapshotInstalled { .. }
            | Event::SnapshotFailed { .. }
            | Event::Position { .. }
            | Event::NoPosition { .. }
            | Event::Appended { .. }
            | Event::LocalDurable { .. }
            | Event::Cas { .. }
            | Event::HandOver
            | Event::MoveLeadership
            | Event::ForceLeader(_)
            | Event::RecordCommitted(_)
            | Event::ShutDown(_)
            | Event::DiskStalled(_)
            | Event::DiskRecovering
            | Event::JournalFull(_)
            | Event::StoreFailed { .. }
            | Event::InvariantViolated { .. }
            | Event::LogCorrupt
            | Event::StreamBlocked { .. }
            | Event::LogLost { .. }
            | Event::Paused
            | Event::Tick => None,
        }
    }
}

/// The outcome of a compare-and-set (CAS).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CasOutcome {
    /// Applied; the state now has this version.
    Done { version: Version },
    /// This attempt was not applied because the version had changed, possibly by an earlier
    /// attempt.
    Refused,
    /// Unknown: it may have been applied, or may still be.
    Undecided,
    /// It was never sent.
    NotSent,
}

/// An action for the caller to perform. Effects must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Sync, read the queue state, then read the znode of the incarnation that it names.
    ReadState,
    /// Compare-and-set the queue state. The same CAS may be requested again while it is undecided.
    Cas { version: Version, state: QueueState },

    /// Ask this leader to stream to this log.
    Subscribe { leader: BrokerIncarnation, subscription: Subscription },
    /// Tell the leader that this broker no longer acknowledges `epoch`. Must be sent on the same
    /// connection as lease grants, before any later grant.
    Unsubscribe { leader: BrokerIncarnation, epoch: Epoch },
    /// Report the local durable offset to the leader.
    ReportDurable { leader: BrokerIncarnation, epoch: Epoch, end: Offset },
    /// Fetch a snapshot from the leader.
    FetchSnapshot { leader: BrokerIncarnation, epoch: Epoch },

    /// Answer a follower: see [`Event::EpochEnd`].
    SendEpochEnd {
        to: BrokerIncarnation,
        epoch: Epoch,
        last_epoch: Option<Epoch>,
        end: Offset,
        number: u64,
    },
    /// Tell a follower that this broker does not lead in `epoch`.
    SendNotLeading { to: BrokerIncarnation, epoch: Epoch, seen: Epoch },
    /// Tell a follower that its log ends below the retained log.
    SendSnapshotNeeded { to: BrokerIncarnation, epoch: Epoch },
    /// Stream the log to this follower, starting at `from`.
    Stream { to: BrokerIncarnation, from: Offset },
    /// Stop streaming to this follower.
    StopStream { to: BrokerIncarnation },
    /// Ask these brokers where their logs end.
    RequestPositions { brokers: Vec<BrokerId> },

    /// Truncate the log: remove everything at or after `to`.
    Truncate { to: Offset },
    /// Append the first record of this epoch.
    AppendEpochStart { epoch: Epoch },
    /// The high watermark advanced: everything below `end` is committed.
    HighWatermark { end: Offset },

    /// This broker became leader. It does not serve clients until its epoch start is committed.
    Lead { epoch: Epoch },
    /// All inherited records are committed: serve clients, but deliver nothing before
    /// `deliver_from`.
    Serve { epoch: Epoch, deliver_from: Instant },
    /// This broker no longer leads. The outcome of uncommitted appends is unknown.
    StopLeading { epoch: Epoch },
    /// The set of members whose lease grants a delivery needs has changed.
    LeaseChanged,
    /// The leader's ISR changed. For logging and metrics.
    IsrChanged { from: Vec<BrokerId>, to: Vec<BrokerId> },
    /// A disk has lost data, or may have. For logging and metrics.
    Warn(Warning),
    /// The replica stopped and needs an operator's attention (guarantee G12).
    Stopped { why: String },
    /// A leadership move was aborted. Handle or refuse the requests held back during it as if they
    /// had just arrived.
    MoveAborted,
    /// This replica is outside the replica set and nothing depends on it: delete it and its log.
    Removed,
    /// The result of [`Event::ForceLeader`]: the proposed state. The coordinator decides whether it
    /// is applied.
    ForceResult(Result<Box<QueueState>, ForceError>),
    /// The leader lacks records that are or may be committed here, after an unclean election or
    /// that of a sole survivor. The logs differ from `from` on, or earlier. Send [`Event::LogLost`],
    /// and set aside what the leader's snapshot lacks before it replaces the log.
    Superseded { from: Offset, why: String },
    /// A replica that stopped because of a corrupt log rejoins as a new member. Its log and state
    /// will come from a snapshot.
    RebuildStarted,
}

/// Evidence that a disk has lost synced data, or a risk that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Warning {
    #[error(
        "the disk of broker {broker} has lost synced data: its log ends at {end}, but it had \
         acknowledged {acknowledged}. It leaves the ISR until it has caught up"
    )]
    FollowerLostData { broker: BrokerId, end: Offset, acknowledged: Offset },
    #[error(
        "this replica campaigns as the sole survivor: no other in-sync replica can verify its log"
    )]
    SoleSurvivor,
    #[error(
        "this replica lacks committed records with at least {messages} messages, and no other \
         replica is available with more; marking the queue as tainted"
    )]
    LeaderLacksRecords { messages: u64 },
    #[error(
        "broker {broker} has returned with records that a restarted leader lacked; marking the queue as tainted"
    )]
    SurvivorLackedRecords { broker: BrokerId },
}

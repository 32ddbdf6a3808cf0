//! Ports: the narrow interfaces through which a shard reaches the rest of the broker, and which the
//! simulator replaces.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset, QueueId, StoreId};
use bellwether_protocol::names::CursorName;
use bellwether_protocol::peer::PeerFrame;
use bellwether_queue::OffsetSet;
use bellwether_replication::CasOutcome;
use bytes::Bytes;
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

/// A shard's sources of nondeterminism: clocks and random ids.
pub trait ClockAndIds: Send + Sync {
    /// The current time, which may be later than the start of the turn.
    fn now(&self) -> Instant;
    /// Milliseconds since the Unix epoch.
    fn time_ms(&self) -> u64;
    /// A new, unique store id.
    fn new_store(&self) -> StoreId;
}

/// The system's clocks and random number generator.
pub struct SystemClockAndIds;

impl ClockAndIds for SystemClockAndIds {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn time_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    fn new_store(&self) -> StoreId {
        StoreId(Uuid::new_v4())
    }
}

/// The result of sending a frame to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// The frame is queued in the outbox.
    Sent,
    /// The outbox is full: wait for [`crate::shard::input::PeerEvent::OutboxDrained`].
    Full,
    /// There is no connection.
    Down,
}

/// The connections between brokers.
pub trait PeerSender: Send + Sync {
    /// Sends on the connection that this broker dialed. Returns `false` if it is down.
    fn to_leader(&self, to: BrokerIncarnation, frame: PeerFrame) -> bool;
    /// Sends on the connection that the follower dialed.
    fn to_follower(&self, to: BrokerIncarnation, frame: PeerFrame) -> SendOutcome;
    /// Sends a follower's `Committed` frames now, if they are waiting for another frame.
    fn flush_committed(&self, _to: BrokerIncarnation) {}
    /// Sends on whichever connection to the broker is up.
    fn to_broker(&self, to: bellwether_protocol::ids::BrokerId, frame: PeerFrame) -> bool;
    /// When this broker last granted a lease to that one, if it is known.
    fn last_lease_grant(&self, _to: bellwether_protocol::ids::BrokerId) -> Option<Instant> {
        None
    }
    /// Fetches a snapshot over a dedicated connection. Its parts reach the queue's shard as
    /// [`crate::shard::input::PeerEvent::Snapshot`].
    fn fetch_snapshot(
        &self,
        from: BrokerIncarnation,
        queue: QueueId,
        epoch: Epoch,
        fetch: u64,
    ) -> FetchGuard;
}

/// Reaches the brokers that relay consumers.
pub trait RelayPort: Send + Sync {
    /// Asks `broker` to answer once its consumers of `queue` have attached to `leader` in `epoch`.
    /// The result arrives as [`crate::shard::input::ShardInput::ConsumersAwaited`].
    fn await_consumers(
        &self,
        broker: BrokerIncarnation,
        queue: QueueId,
        leader: BrokerIncarnation,
        epoch: Epoch,
    );
}

/// The definitions of this cluster's links.
pub trait LinkPort: Send + Sync {
    /// Whether `cursor` certainly belongs to a link that is no longer defined.
    fn is_of_deleted_link(&self, cursor: &CursorName) -> bool;
}

/// Cancels a snapshot fetch when dropped. Few fetches run at once, so an abandoned one would delay
/// the others. Parts already in flight may still arrive. The default value cancels nothing.
#[derive(Debug, Default)]
#[must_use = "dropping it cancels the fetch"]
pub struct FetchGuard {
    _cancel_on_drop: Option<DropGuard>,
    pub needed_from: NeededFrom,
}

impl From<CancellationToken> for FetchGuard {
    fn from(unwanted: CancellationToken) -> FetchGuard {
        FetchGuard { _cancel_on_drop: Some(unwanted.drop_guard()), ..FetchGuard::default() }
    }
}

/// The offset below which the fetching replica already has a snapshot's messages. The shard sets it
/// once it has seen the head. The transfer may skip ahead to it, but need not.
#[derive(Clone, Debug, Default)]
pub struct NeededFrom(Arc<AtomicU64>);

impl NeededFrom {
    pub fn set(&self, offset: Offset) {
        self.0.store(offset.0, Relaxed);
    }

    #[must_use]
    pub fn get(&self) -> Offset {
        Offset(self.0.load(Relaxed))
    }
}

/// Access to the queue states stored in the coordinator.
#[async_trait]
pub trait QueueStateStore: Send + Sync {
    /// Compare-and-set of a queue's state, only on the session of the given incarnation. A change
    /// requested by an expired incarnation must not be written by the next one.
    async fn cas(
        &self,
        incarnation: BrokerIncarnation,
        queue: QueueId,
        version: Version,
        state: QueueState,
    ) -> CasOutcome;
    /// Deletes an unused queue, if its local leader still considers it unused.
    fn delete_unused(&self, queue: QueueId);
    /// Syncs, reads these states and then the live brokers, and notifies the shards.
    fn reread(&self, queues: Vec<QueueId>);
}

/// The header of a snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotHead {
    /// The log offset up to which `state` has been applied.
    pub at: Offset,
    /// Every offset below it was committed.
    pub high_watermark: Offset,
    /// The serialized queue state.
    pub state: Bytes,
    /// The epochs of the log up to `at`.
    pub epochs: Vec<(Epoch, Offset)>,
    /// The messages that are still needed. Their batches follow.
    pub live: OffsetSet,
}

/// A part of a snapshot that is being fetched.
#[derive(Clone, Debug)]
pub enum SnapshotPart {
    /// The header, which comes first.
    Head { at: Offset, high_watermark: Offset, epochs: Vec<(Epoch, Offset)>, state: Bytes },
    /// Complete batches in ascending order.
    Live(Bytes),
    /// The snapshot is complete.
    End,
    /// The transfer failed.
    Failed(String),
}

/// The next live batches of a snapshot.
#[derive(Debug)]
pub enum SnapshotBatches {
    /// From memory.
    Ready(Vec<bellwether_log::Batch>),
    /// From disk. Run the request where blocking is allowed.
    OnDisk(bellwether_journal::ReadRequest),
}

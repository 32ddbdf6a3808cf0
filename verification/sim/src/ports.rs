//! The inputs and outputs of a simulated broker process.

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_log::Batch;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Offset, OffsetRange, StoreId};
use bellwether_protocol::peer::PeerFrame;
use bellwether_replication::{CasOutcome, ForceRequest};

use crate::client_protocol::{ClientId, MessageId, Reply, Request};
use crate::disk::Image;
use crate::guards::Guard;

/// Which end of a connection a process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Dialed,
    Accepted,
}

/// An input to a process.
#[derive(Clone, Debug)]
pub enum Input {
    Incarnation(Option<BrokerIncarnation>),
    Connected(bool),
    State {
        state: QueueState,
        version: Version,
        synced: bool,
    },
    Cas {
        version: Version,
        state: QueueState,
        outcome: CasOutcome,
    },
    Gone(BrokerIncarnation),
    Dead(BrokerIncarnation),
    Unreachable(BrokerIncarnation),
    Up {
        peer: BrokerIncarnation,
        side: Side,
        connection: u64,
    },
    Down {
        peer: BrokerIncarnation,
        side: Side,
        connection: u64,
    },
    Frame {
        peer: BrokerIncarnation,
        side: Side,
        connection: u64,
        frame: PeerFrame,
    },
    Synced,
    SnapshotAsked {
        from: BrokerIncarnation,
        epoch: Epoch,
        fetch: u64,
    },
    /// The result of a snapshot fetch.
    Snapshot {
        epoch: Epoch,
        fetch: u64,
        image: Option<Box<Image>>,
    },
    Client {
        client: ClientId,
        request: Request,
    },
    /// The client's connection is gone.
    ClientLost {
        client: ClientId,
    },
    HandOver,
    /// The drain is over, and a leader records its final offset.
    ShutDown,
    /// An operator orders an unclean election of this replica. Carries the state read for the
    /// order.
    Force {
        state: QueueState,
        version: Version,
        gone: Option<BrokerIncarnation>,
        order: ForceRequest,
    },
    /// A sync failed, so the store can no longer be trusted.
    StoreFailed,
    /// The synced log was found corrupt. The replica is rebuilt under this store id.
    LogLost(StoreId),
    /// Take a checkpoint and drop what lies below it.
    Clean,
    Tick,
    /// A full broker's shard handles its pending work.
    Turn,
    /// A read from a full broker's disk completes.
    Read {
        number: u64,
    },
}

/// An output of a process.
#[derive(Clone, Debug)]
pub enum Output {
    ReadState,
    Cas {
        version: Version,
        state: QueueState,
    },
    Send {
        peer: BrokerIncarnation,
        side: Side,
        frame: PeerFrame,
    },
    /// Sends over any open connection to the broker.
    SendToBroker {
        broker: BrokerId,
        frame: PeerFrame,
    },
    FetchSnapshot {
        leader: BrokerIncarnation,
        epoch: Epoch,
        fetch: u64,
    },
    GiveSnapshot {
        to: BrokerIncarnation,
        epoch: Epoch,
        fetch: u64,
        image: Option<Box<Image>>,
    },
    /// A sync began.
    Sync,
    /// The shard has pending work.
    Turn,
    /// A read from the disk began.
    Read {
        number: u64,
    },
    /// Schedules the retry of a failed read, which arrives as [`Input::Read`].
    ReadAgainLater {
        number: u64,
    },
    Reply {
        client: ClientId,
        reply: Reply,
    },
    Fact(Fact),
}

/// An observation for the invariant checker.
#[derive(Clone, Debug)]
pub enum Fact {
    Leads {
        epoch: Epoch,
    },
    Serves {
        epoch: Epoch,
        applied: Offset,
    },
    /// The process considers this batch committed and has applied it.
    Applied {
        batch: Batch,
    },
    /// The leader confirmed to a client that everything below `end` is committed.
    Confirms {
        epoch: Epoch,
        end: Offset,
    },
    /// A message is dispatched although the requeue of an earlier one is in the leader's log and
    /// not yet committed.
    Overtakes {
        delivered: Offset,
        requeued: Offset,
    },
    /// A consumer keeps these from an earlier epoch.
    Claimed {
        epoch: Epoch,
        held: Vec<OffsetRange>,
    },
    Delivers {
        epoch: Epoch,
        /// The scope in which first deliveries must be ordered: one consumer, or 0 for all.
        within: u64,
        run: OffsetRange,
        messages: Vec<(Offset, MessageId)>,
        redelivered: bool,
    },
    Consumers {
        epoch: Epoch,
        fact: crate::takeover_rule::ConsumerFact,
    },
    Stopped {
        why: String,
    },
    /// A full broker has given up durable records.
    Destroys(crate::set_aside_rule::Destruction),
    /// After a restart, the journal lacks data that it had reported durable.
    Lost {
        what: String,
    },
    /// The leader proposed a state without a leader. It must stop leading this epoch, even if the
    /// CAS fails.
    Resigns {
        epoch: Epoch,
    },
    /// A guard of the simulated broker fired.
    Guarded(Guard),
}

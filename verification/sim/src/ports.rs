//! What reaches a process, and what it wants done.

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_log::Batch;
use bellwether_protocol::ids::{BrokerId, BrokerLife, Epoch, Offset, OffsetRange, StoreId};
use bellwether_protocol::peer::PeerFrame;
use bellwether_replication::{CasOutcome, ForceRequest};

use crate::disk::Image;
use crate::guards::Guard;
use crate::words::{ClientId, MessageId, Reply, Request};

/// Which end of a connection a process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Dialed,
    Accepted,
}

/// What reaches a process.
#[derive(Clone, Debug)]
pub enum Input {
    Life(Option<BrokerLife>),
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
    Gone(BrokerLife),
    Dead(BrokerLife),
    Unreachable(BrokerLife),
    Up {
        peer: BrokerLife,
        side: Side,
        connection: u64,
    },
    Down {
        peer: BrokerLife,
        side: Side,
        connection: u64,
    },
    Frame {
        peer: BrokerLife,
        side: Side,
        connection: u64,
        frame: PeerFrame,
    },
    Synced,
    SnapshotAsked {
        from: BrokerLife,
        epoch: Epoch,
        fetch: u64,
    },
    /// What came of that fetch.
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
    /// An operator orders this copy to lead, with what was read for that.
    Force {
        state: QueueState,
        version: Version,
        gone: Option<BrokerLife>,
        order: ForceRequest,
    },
    /// A sync failed: nothing more of this store is to be believed.
    StoreFailed,
    /// What was synced of the log is damaged, and that was found: it is fetched anew as the copy of this store.
    LogLost(StoreId),
    /// Take a checkpoint and drop what lies below it.
    Clean,
    Tick,
    /// A whole broker's shard gets round to what waits for it.
    Turn,
    /// A read from a whole broker's disk returns.
    Read {
        number: u64,
    },
}

/// What a process wants done.
#[derive(Clone, Debug)]
pub enum Output {
    ReadState,
    Cas {
        version: Version,
        state: QueueState,
    },
    Send {
        peer: BrokerLife,
        side: Side,
        frame: PeerFrame,
    },
    /// Over whichever connection there is.
    SendToBroker {
        broker: BrokerId,
        frame: PeerFrame,
    },
    FetchSnapshot {
        leader: BrokerLife,
        epoch: Epoch,
        fetch: u64,
    },
    GiveSnapshot {
        to: BrokerLife,
        epoch: Epoch,
        fetch: u64,
        image: Option<Box<Image>>,
    },
    /// A sync began.
    Sync,
    /// Something waits for the shard.
    Turn,
    /// A read from the disk began.
    Read {
        number: u64,
    },
    /// What could not be read is to be tried again after a while: [`Input::Read`] says when.
    ReadAgainLater {
        number: u64,
    },
    Reply {
        client: ClientId,
        reply: Reply,
    },
    Fact(Fact),
}

/// What the witness has to know.
#[derive(Clone, Debug)]
pub enum Fact {
    Leads {
        epoch: Epoch,
    },
    Serves {
        epoch: Epoch,
        applied: Offset,
    },
    /// Committed as this process believes, and applied.
    Applied {
        batch: Batch,
    },
    /// Somebody is told that everything below is committed and done.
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
        /// Whose first deliveries come in order: a consumer, or 0 where that holds for all together.
        within: u64,
        run: OffsetRange,
        messages: Vec<(Offset, MessageId)>,
        redelivered: bool,
    },
    Stopped {
        why: String,
    },
    /// What the journal had called durable did not come back with it.
    Lost {
        what: String,
    },
    /// It asks for a state that names nobody as leader: it leads this epoch no more, whatever comes of that.
    Resigns {
        epoch: Epoch,
    },
    /// It did something about its disk.
    Guarded(Guard),
}

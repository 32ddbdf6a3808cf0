//! The shard's ports in the simulation. They replace clocks, sockets and tasks, and queue requests
//! that the world executes on its schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_journal::ReadRequest;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, QueueId, StoreId};
use bellwether_protocol::peer::PeerFrame;
use bellwether_shard::cluster_time::Timeline;
use bellwether_shard::shard::browse::{BrowseReply, BrowseResult};
use bellwether_shard::shard::dead_letter_port::{
    DeadLetterPort, DeadLetterRoute, DeadMessages, SourceQueue, TransferRequest,
};
use bellwether_shard::shard::ports::{
    ClockAndIds, FetchGuard, NeededFrom, PeerSender, RelayPort, SendOutcome,
};
use bellwether_shard::shard::set_aside::SetAside;
use bellwether_shard::shard::{BackgroundIo, ReadPurpose};
use parking_lot::{Mutex, MutexGuard};

use crate::ports::{Fact, Output, Side};

/// The capacity of a follower's outbox, in appends.
const OUTBOX_APPENDS_MAX: u32 = 8;

/// Simulated time and fresh store ids.
pub(super) struct SimClockAndIds {
    now: Mutex<Instant>,
    wall: Mutex<Timeline>,
    next_store: AtomicU64,
}

impl SimClockAndIds {
    pub fn new(now: Instant, stores: u128) -> SimClockAndIds {
        let next_store = AtomicU64::new(u64::try_from(stores).unwrap_or(u64::MAX));
        SimClockAndIds { now: Mutex::new(now), wall: Mutex::new(Timeline::new(now, 0)), next_store }
    }

    pub fn set_wall(&self, wall: Timeline) {
        *self.wall.lock() = wall;
    }

    pub fn set(&self, now: Instant) {
        *self.now.lock() = now;
    }
}

impl ClockAndIds for SimClockAndIds {
    fn now(&self) -> Instant {
        *self.now.lock()
    }

    fn time_ms(&self) -> u64 {
        self.wall.lock().time_ms(self.now())
    }

    fn new_store(&self) -> StoreId {
        StoreId(uuid::Uuid::from_u128(u128::from(self.next_store.fetch_add(1, Relaxed)) + 1))
    }
}

/// The shard's pending requests to the world, in order, and the state that its ports read directly.
#[derive(Default)]
pub(super) struct Requests {
    inner: Mutex<Inner>,
    /// The journal has events for the shard.
    pub woken: AtomicBool,
}

#[derive(Default)]
pub(super) struct Inner {
    pub out: Vec<Output>,
    /// The peer on each open connection.
    pub up: BTreeMap<(BrokerId, u8), BrokerIncarnation>,
    /// When each broker was last granted a lease.
    pub granted_at: BTreeMap<BrokerId, Instant>,
    /// Appends sent to each follower since its outbox was last empty. `full` lists the followers
    /// for which the shard waits.
    pub sent: BTreeMap<BrokerIncarnation, u32>,
    pub full: BTreeSet<BrokerIncarnation>,
    /// Pending disk reads. An entry without a request is the retry of a read that found corruption.
    pub reads: BTreeMap<u64, (QueueId, ReadPurpose, Option<ReadRequest>)>,
    /// Pending set-aside files with their tickets. They are numbered and delayed like reads.
    pub set_asides: BTreeMap<u64, (u64, SetAside)>,
    pub next_read: u64,
    /// The latest snapshot fetch.
    pub fetch: (u64, NeededFrom),
    /// Compare-and-sets from an incarnation that has ended.
    pub unsent: Vec<(Version, QueueState)>,
    /// The current incarnation.
    pub incarnation: Option<BrokerIncarnation>,
    /// A client received a confirmation.
    pub confirmed: bool,
    /// Consumers whose outbox was full.
    pub held_back: Vec<u64>,
    /// The brokers that a new leader has asked for their consumers.
    pub awaited: Vec<(BrokerIncarnation, Epoch)>,
    /// The submitted transfers, which a pipeline forwards.
    pub transfers: Vec<TransferRequest>,
}

impl Requests {
    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    pub fn emit(&self, output: Output) {
        self.lock().out.push(output);
    }
}

impl Inner {
    /// Whether a connection to `peer` is open, with this broker on `side`.
    fn has(&self, peer: BrokerIncarnation, side: Side) -> bool {
        self.up.get(&(peer.broker, side as u8)) == Some(&peer)
    }
}

/// The shard's peer connections.
pub(super) struct SimPeers(pub Arc<Requests>);

impl PeerSender for SimPeers {
    fn to_leader(&self, to: BrokerIncarnation, frame: PeerFrame) -> bool {
        let mut asked = self.0.lock();
        let up = asked.has(to, Side::Dialed);
        if up {
            asked.out.push(Output::Send { peer: to, side: Side::Dialed, frame });
        }
        up
    }

    fn to_follower(&self, to: BrokerIncarnation, frame: PeerFrame) -> SendOutcome {
        let mut asked = self.0.lock();
        if !asked.has(to, Side::Accepted) {
            return SendOutcome::Down;
        }
        if matches!(frame, PeerFrame::Append(_)) {
            let sent = asked.sent.entry(to).or_default();
            if *sent >= OUTBOX_APPENDS_MAX {
                asked.full.insert(to);
                return SendOutcome::Full;
            }
            *sent += 1;
        }
        asked.out.push(Output::Send { peer: to, side: Side::Accepted, frame });
        SendOutcome::Sent
    }

    fn to_broker(&self, to: BrokerId, frame: PeerFrame) -> bool {
        let mut asked = self.0.lock();
        let up = [Side::Dialed, Side::Accepted]
            .into_iter()
            .find_map(|side| Some((*asked.up.get(&(to, side as u8))?, side)));
        if let Some((peer, side)) = up {
            asked.out.push(Output::Send { peer, side, frame });
        }
        up.is_some()
    }

    fn last_lease_grant(&self, to: BrokerId) -> Option<Instant> {
        self.0.lock().granted_at.get(&to).copied()
    }

    fn fetch_snapshot(
        &self,
        from: BrokerIncarnation,
        _queue: QueueId,
        epoch: Epoch,
        fetch: u64,
    ) -> FetchGuard {
        self.0.emit(Output::FetchSnapshot { leader: from, epoch, fetch });
        // Dropping the guard does not cancel the fetch, as if the whole snapshot were already in
        // flight.
        let guard = FetchGuard::default();
        self.0.lock().fetch = (fetch, guard.needed_from.clone());
        guard
    }
}

/// Every simulated consumer is native, so a broker that is asked for relayed ones answers at once.
pub(super) struct SimRelays(pub Arc<Requests>);

impl RelayPort for SimRelays {
    fn await_consumers(
        &self,
        broker: BrokerIncarnation,
        _: QueueId,
        _: BrokerIncarnation,
        epoch: Epoch,
    ) {
        self.0.lock().awaited.push((broker, epoch));
    }
}

/// Sends the messages of steps to their logged targets. No history has dead letters.
pub(super) struct SimTransfers(pub Arc<Requests>);

impl DeadLetterPort for SimTransfers {
    fn routing_version(&self) -> u64 {
        0
    }

    fn routes(&self, _: &SourceQueue, dead: &DeadMessages) -> Vec<(u32, DeadLetterRoute)> {
        let targets = dead.step.as_ref().map(|address| address.targets.clone());
        vec![(
            dead.messages.count(),
            targets.map_or(DeadLetterRoute::Unroutable, DeadLetterRoute::To),
        )]
    }

    fn submit(&self, request: TransferRequest) -> bool {
        self.0.lock().transfers.push(request);
        true
    }
}

/// Background I/O that runs on the simulator's schedule.
pub(super) struct SimBackgroundIo(pub Arc<Requests>);

impl BackgroundIo for SimBackgroundIo {
    fn read(&self, queue: QueueId, purpose: ReadPurpose, request: ReadRequest) {
        let mut asked = self.0.lock();
        let number = asked.next_read;
        asked.next_read += 1;
        asked.reads.insert(number, (queue, purpose, Some(request)));
        asked.out.push(Output::Read { number });
    }

    fn schedule_read_retry(&self, queue: QueueId, purpose: ReadPurpose) {
        let mut asked = self.0.lock();
        let number = asked.next_read;
        asked.next_read += 1;
        asked.reads.insert(number, (queue, purpose, None));
        asked.out.push(Output::ReadAgainLater { number });
    }

    fn set_aside(&self, ticket: u64, job: SetAside) {
        let mut asked = self.0.lock();
        let number = asked.next_read;
        asked.next_read += 1;
        asked.set_asides.insert(number, (ticket, job));
        asked.out.push(Output::Read { number });
    }

    fn browse(
        &self,
        _: QueueId,
        _: ReadRequest,
        _: Box<BrowseResult>,
        _: bellwether_queue::Annotations,
        _: BrowseReply,
    ) {
        unreachable!("nobody browses in the simulation");
    }

    fn cas(
        &self,
        incarnation: Option<BrokerIncarnation>,
        _queue: QueueId,
        version: Version,
        state: QueueState,
    ) {
        let mut asked = self.0.lock();
        if incarnation.is_none() || incarnation != asked.incarnation {
            return asked.unsent.push((version, state));
        }
        if state.leader.is_none() {
            asked.out.push(Output::Fact(Fact::Resigns { epoch: state.epoch }));
        }
        asked.out.push(Output::Cas { version, state });
    }

    fn delete_unused(&self, _queue: QueueId) {
        unreachable!("the simulation deletes no queues");
    }

    fn refresh_metadata(&self, _queues: Vec<QueueId>) {
        self.0.emit(Output::ReadState);
    }
}

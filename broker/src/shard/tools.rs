//! What the queues of one shard share: the logs, the way to peers, clients and the coordinator, and
//! what a turn has gathered for them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_journal::{Logs, ReadRequest};
use bellwether_protocol::error::{BrokerAddress, ErrorBody};
use bellwether_protocol::ids::{BrokerId, BrokerLife, Epoch, Member, Offset, QueueId};
use bellwether_protocol::peer::{AppendRun, PeerFrame};
use bellwether_replication::Timing;
use indexmap::IndexMap;

use super::bursts::Bursts;
use super::composition::QueueSet;
use super::errands::{Errands, ReadPurpose};
use super::guard::Guards;
use super::input::{Leases, LiveBrokers, Promises, PublishOrigin};
use crate::letters::Mail;
use crate::metrics::Metrics;
use crate::seams::{Nature, PeerLinks, SendOutcome};
use crate::seldom::Seldom;
use crate::traces::Traces;

/// What every shard is given.
pub struct Environment {
    pub member: Member,
    pub timing: Timing,
    pub started: Instant,
    pub nature: Arc<dyn Nature>,
    pub peers: Arc<dyn PeerLinks>,
    /// The way of dead letters.
    pub mail: Arc<dyn Mail>,
    pub leases: Arc<Leases>,
    pub metrics: Arc<Metrics>,
    /// Spans of traced messages, if any are wanted.
    pub traces: Option<Traces>,
    pub health: Arc<crate::admin::Health>,
}

/// A publish outcome on its way.
pub(crate) type Outcome = (u64, Result<(), ErrorBody>);

/// What the queues of one shard share.
pub(crate) struct Tools {
    pub now: Instant,
    /// Milliseconds since 1970, as of this turn.
    pub time_ms: u64,
    pub logs: Logs,
    /// The environment's to begin with.
    pub timing: Timing,
    pub environment: Arc<Environment>,
    pub life: Option<BrokerLife>,
    pub connected: bool,
    /// Whether it is, or was a moment ago.
    pub in_touch: bool,
    /// This broker is about to stop.
    pub leaves: bool,
    pub brokers: Arc<LiveBrokers>,
    /// Lease clocks of the connections that peers dialed.
    pub promises: HashMap<BrokerLife, Arc<Promises>>,
    pub errands: Box<dyn Errands>,
    pub guards: Guards,
    pub(super) bursts: Bursts,
    /// Messages were removed that consumers gave back too often.
    pub undeliverable: Seldom,
    /// Dead letters that no queue takes.
    pub unposted: Seldom,
    /// A queue had no time for all that it has to do: the next turn begins at once.
    pub goes_on: bool,
    /// In the order in which they were touched, which is that in which they act.
    touched: QueueSet,
    /// Queues whose copy here is given up.
    parted: Vec<QueueId>,
    /// Number of the last read from the disk or fetch of a snapshot, of whichever queue: a copy that begins anew must not take what an earlier one asked for.
    tickets: u64,
    /// By address, in the order of their first.
    outcomes: IndexMap<usize, (Arc<dyn PublishOrigin>, Vec<Outcome>)>,
    durable: BTreeMap<BrokerLife, Vec<(QueueId, Epoch, Offset)>>,
    committed: BTreeMap<BrokerLife, Vec<(QueueId, Epoch, Offset)>>,
    rereads: Vec<QueueId>,
}

/// Longest run of a log in one stream frame, in bytes.
const STREAM_BYTES_MAX: usize = bellwether_protocol::peer::CHUNK_BYTES_MAX;

impl Tools {
    pub fn new(logs: Logs, environment: Arc<Environment>, errands: Box<dyn Errands>) -> Tools {
        Tools {
            now: environment.nature.now(),
            time_ms: 0,
            logs,
            timing: environment.timing,
            environment,
            life: None,
            connected: false,
            in_touch: true,
            leaves: false,
            brokers: Arc::new(LiveBrokers::default()),
            promises: HashMap::new(),
            errands,
            guards: Guards::default(),
            bursts: Bursts::default(),
            undeliverable: Seldom::default(),
            unposted: Seldom::default(),
            goes_on: false,
            touched: QueueSet::default(),
            parted: Vec::new(),
            tickets: 0,
            outcomes: IndexMap::new(),
            durable: BTreeMap::new(),
            committed: BTreeMap::new(),
            rereads: Vec::new(),
        }
    }

    pub fn begin(&mut self, now: Instant) {
        self.now = now;
        self.goes_on = false;
        self.time_ms = self.environment.nature.time_ms();
    }

    /// The queue acts at the end of this turn.
    pub fn touch(&mut self, queue: QueueId) {
        self.touched.insert(queue);
    }

    pub fn next_ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// The copy of this queue is given up: it goes at the end of the turn.
    pub fn part(&mut self, queue: QueueId) {
        self.parted.push(queue);
    }

    pub fn take_parted(&mut self) -> Vec<QueueId> {
        std::mem::take(&mut self.parted)
    }

    pub fn take_touched(&mut self) -> QueueSet {
        std::mem::take(&mut self.touched)
    }

    pub fn outcome(
        &mut self,
        origin: &Arc<dyn PublishOrigin>,
        token: u64,
        result: Result<(), ErrorBody>,
    ) {
        let key = Arc::as_ptr(origin).cast::<()>() as usize;
        self.outcomes
            .entry(key)
            .or_insert_with(|| (origin.clone(), Vec::new()))
            .1
            .push((token, result));
    }

    pub fn report_durable(
        &mut self,
        leader: BrokerLife,
        queue: QueueId,
        epoch: Epoch,
        end: Offset,
    ) {
        self.durable.entry(leader).or_default().push((queue, epoch, end));
    }

    pub fn tell_committed(
        &mut self,
        follower: BrokerLife,
        queue: QueueId,
        epoch: Epoch,
        end: Offset,
    ) {
        self.committed.entry(follower).or_default().push((queue, epoch, end));
    }

    pub fn reread(&mut self, queue: QueueId) {
        self.rereads.push(queue);
    }

    /// Behind the reports that were gathered for it: one that came after a subscription would be taken for the word of a copy that has
    /// agreed anew, and a leader would give its damaged log up for one that is damaged, too (promise G1).
    pub fn tell_leader(&mut self, to: BrokerLife, frame: PeerFrame) {
        if let Some(ends) = self.durable.remove(&to) {
            self.tell_leader(to, PeerFrame::Durable(ends));
        }
        // A connection that is down says so by itself: the machine hears of it and acts.
        if !self.environment.peers.to_leader(to, frame) {
            tracing::trace!(peer = %to, "no connection to the leader");
        }
    }

    pub fn to_follower(&self, to: BrokerLife, frame: PeerFrame) -> SendOutcome {
        self.environment.peers.to_follower(to, frame)
    }

    /// Streams one run; says whether the follower's outbox took it.
    pub fn stream(&self, to: BrokerLife, run: AppendRun) -> SendOutcome {
        self.environment.peers.to_follower(to, PeerFrame::Append(vec![run]))
    }

    pub fn stream_bytes_max(&self) -> usize {
        STREAM_BYTES_MAX
    }

    /// Where clients reach this broker, if it is live.
    pub fn address_of(&self, broker: BrokerId) -> Option<BrokerAddress> {
        self.brokers
            .brokers
            .iter()
            .find(|record| record.life.broker == broker)
            .map(|record| record.address())
    }

    /// Reads from the disk; the answer comes as [`super::Answer::Read`].
    pub fn read_on_disk(&self, queue: QueueId, purpose: ReadPurpose, request: ReadRequest) {
        self.errands.read(queue, purpose, request);
    }

    /// Says after a while that what is damaged may be read again, as [`super::Answer::ReadAgain`]: it may be settled or mended by then.
    pub fn read_again_later(&self, queue: QueueId, purpose: ReadPurpose) {
        self.errands.read_again_later(queue, purpose);
    }

    /// Compares and sets; the answer comes as [`super::Answer::Cas`].
    pub fn cas(&self, queue: QueueId, version: Version, state: QueueState) {
        self.errands.cas(self.life, queue, version, state);
    }

    pub fn promises_of(&self, life: BrokerLife) -> Option<Arc<Promises>> {
        self.promises.get(&life).cloned()
    }

    /// The end of a turn: everything that was gathered goes its way.
    pub fn hand_on(&mut self) {
        self.logs.flush();
        for (_, (origin, outcomes)) in self.outcomes.drain(..) {
            origin.outcomes(outcomes);
        }
        for (leader, ends) in std::mem::take(&mut self.durable) {
            self.tell_leader(leader, PeerFrame::Durable(ends));
        }
        for (follower, ends) in std::mem::take(&mut self.committed) {
            // Coalesced with what waits there already; nothing is lost when the connection is down.
            self.to_follower(follower, PeerFrame::Committed(ends));
        }
        if !self.rereads.is_empty() {
            let mut rereads = std::mem::take(&mut self.rereads);
            rereads.sort_unstable();
            rereads.dedup();
            self.errands.reread(rereads);
        }
    }
}

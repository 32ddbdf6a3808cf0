//! The context shared by a shard's queues: the logs, the ports to peers, clients and the
//! coordinator, and the output buffered during a turn.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_journal::{Logs, ReadRequest};
use bellwether_protocol::error::{BrokerAddress, ErrorBody};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Member, Offset, QueueId};
use bellwether_protocol::peer::{AppendRun, PeerFrame};
use bellwether_replication::Timing;
use indexmap::IndexMap;

use super::background_io::{BackgroundIo, ReadPurpose};
use super::clock::ShardClock;
use super::dead_letter_port::DeadLetterPort;
use super::guard::Guards;
use super::input::{LeaseGrants, Leases, LiveBrokers, PublishOrigin};
use super::log_bursts::LogBursts;
use super::ports::{ClockAndIds, LinkPort, PeerSender, RelayPort, SendOutcome};
use super::removal_log::RemovalLog;
use super::set_aside::SetAside;
use super::turn::QueueSet;
use super::waves::Waves;
use crate::cluster_time::ClusterTime;
use crate::retry_floors::RetryFloors;
use crate::routing_gate::RoutingGate;
use crate::shard::full_sessions::SessionPort;
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::traces::Traces;

/// The dependencies shared by all shards.
pub struct Environment {
    pub member: Member,
    pub timing: Timing,
    pub started: Instant,
    pub clock_and_ids: Arc<dyn ClockAndIds>,
    pub cluster_time: Arc<ClusterTime>,
    pub retry_floors: Arc<RetryFloors>,
    pub routing_gate: Arc<RoutingGate>,
    pub peers: Arc<dyn PeerSender>,
    /// Routes and sends dead letters.
    pub dead_letters: Arc<dyn DeadLetterPort>,
    pub relays: Arc<dyn RelayPort>,
    /// `None` in the simulator, which has no links.
    pub links: Option<Arc<dyn LinkPort>>,
    /// `None` in the simulator, which has no MQTT sessions.
    pub sessions: Option<Arc<dyn SessionPort>>,
    pub leases: Arc<Leases>,
    pub metrics: Arc<Metrics>,
    /// The span exporter, if tracing is enabled.
    pub traces: Option<Traces>,
    pub health: Arc<bellwether_telemetry::health::Health>,
}

/// A publish's token and result.
pub type Outcome = (u64, Result<(), ErrorBody>);

/// The state shared by the queues of one shard.
pub(crate) struct ShardContext {
    pub now: Instant,
    /// Unix time in milliseconds at the start of this turn: the cluster time, or this broker's own
    /// clock while there is none.
    pub time_ms: u64,
    pub clock: ShardClock,
    pub logs: Logs,
    /// Starts as the environment's timing and follows settings changes.
    pub timing: Timing,
    /// The setting `recall-header-keys`.
    pub recalls_header_keys: bool,
    pub environment: Arc<Environment>,
    pub incarnation: Option<BrokerIncarnation>,
    pub connected: bool,
    /// Whether the coordinator is connected, or was until very recently.
    pub coordinator_reachable: bool,
    /// Set by each turn that finds the routing gate closed.
    pub(super) removals_wait_until: Option<Instant>,
    /// This broker is about to stop.
    pub draining: bool,
    pub brokers: Arc<LiveBrokers>,
    /// The followers whose lease grants keep arriving too late.
    pub late_grantors: Vec<BrokerId>,
    /// The lease grants on the connections that peers dialed.
    pub lease_grants: HashMap<BrokerIncarnation, Arc<LeaseGrants>>,
    pub background_io: Box<dyn BackgroundIo>,
    pub guards: Guards,
    pub(super) log_bursts: LogBursts,
    pub(super) removals: RemovalLog,
    pub(super) waves: Waves,
    /// Rate-limits the warnings about unroutable or rejected dead letters.
    pub dead_letter_warning: LogRateLimiter,
    /// The retries for blocked transfer targets have used up their budget until this time.
    pub transfer_retries_until: Instant,
    /// Limits the warnings about readers that retention has overtaken.
    pub overtaken_warning: LogRateLimiter,
    /// Limits the warnings about annotations that were not stored.
    pub annotation_warning: LogRateLimiter,
    /// A queue has work left over, so the next turn runs immediately.
    pub has_more_work: bool,
    /// The queues touched in this turn. They act in this order.
    touched: QueueSet,
    /// The queues whose local replica is removed at the end of the turn.
    removed: Vec<QueueId>,
    /// The last ticket issued for a disk read or snapshot fetch. It is shard-wide, so that a
    /// recreated replica never accepts a result meant for its predecessor.
    tickets: u64,
    /// Publish outcomes keyed by the origin's pointer, in order of first use.
    outcomes: IndexMap<usize, (Arc<dyn PublishOrigin>, Vec<Outcome>)>,
    durable: BTreeMap<BrokerIncarnation, Vec<(QueueId, Epoch, Offset)>>,
    committed: BTreeMap<BrokerIncarnation, Vec<(QueueId, Epoch, Offset)>>,
    /// The followers whose readers wait for an entry of `committed`.
    urgent_followers: BTreeSet<BrokerIncarnation>,
    metadata_refreshes: Vec<QueueId>,
}

/// Maximum bytes of log data per stream frame.
const STREAM_BYTES_MAX: usize = bellwether_protocol::peer::CHUNK_BYTES_MAX;

impl ShardContext {
    pub fn new(
        logs: Logs,
        environment: Arc<Environment>,
        background_io: Box<dyn BackgroundIo>,
    ) -> ShardContext {
        ShardContext {
            now: environment.clock_and_ids.now(),
            transfer_retries_until: environment.clock_and_ids.now(),
            time_ms: 0,
            clock: ShardClock::new(environment.cluster_time.agreed()),
            logs,
            timing: environment.timing,
            recalls_header_keys: false,
            environment,
            incarnation: None,
            connected: false,
            coordinator_reachable: true,
            removals_wait_until: None,
            draining: false,
            brokers: Arc::new(LiveBrokers::default()),
            late_grantors: Vec::new(),
            lease_grants: HashMap::new(),
            background_io,
            guards: Guards::default(),
            log_bursts: LogBursts::default(),
            removals: RemovalLog::default(),
            waves: Waves::default(),
            dead_letter_warning: LogRateLimiter::default(),
            overtaken_warning: LogRateLimiter::default(),
            annotation_warning: LogRateLimiter::default(),
            has_more_work: false,
            touched: QueueSet::default(),
            removed: Vec::new(),
            tickets: 0,
            outcomes: IndexMap::new(),
            durable: BTreeMap::new(),
            committed: BTreeMap::new(),
            urgent_followers: BTreeSet::new(),
            metadata_refreshes: Vec::new(),
        }
    }

    pub fn begin(&mut self, now: Instant) {
        self.now = now;
        self.has_more_work = false;
        self.check_routing_gate();
        self.time_ms = match self.clock.agreed() {
            Some(agreed) => agreed.time_ms(now),
            None => self.environment.clock_and_ids.time_ms(),
        };
    }

    /// Schedules the queue to act at the end of this turn.
    pub fn touch(&mut self, queue: QueueId) {
        self.touched.insert(queue);
    }

    pub fn next_ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// Schedules the queue's local replica for removal at the end of this turn.
    pub fn remove_replica(&mut self, queue: QueueId) {
        self.removed.push(queue);
    }

    pub fn take_removed(&mut self) -> Vec<QueueId> {
        std::mem::take(&mut self.removed)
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
        leader: BrokerIncarnation,
        queue: QueueId,
        epoch: Epoch,
        end: Offset,
    ) {
        self.durable.entry(leader).or_default().push((queue, epoch, end));
    }

    pub fn report_committed(
        &mut self,
        follower: BrokerIncarnation,
        queue: QueueId,
        epoch: Epoch,
        end: Offset,
    ) {
        self.committed.entry(follower).or_default().push((queue, epoch, end));
    }

    /// Sends this turn's high watermarks to the follower without waiting for another frame.
    pub fn expedite_committed(&mut self, follower: BrokerIncarnation) {
        if self.committed.contains_key(&follower) {
            self.urgent_followers.insert(follower);
        }
    }

    pub fn refresh_metadata(&mut self, queue: QueueId) {
        self.metadata_refreshes.push(queue);
    }

    /// Sends a frame to a leader, after any buffered durable reports. A stale report that arrived
    /// after a new subscription would be credited to it, and the leader could abandon its corrupt
    /// log in favour of a replica that is also corrupt (guarantee G1).
    pub fn send_to_leader(&mut self, to: BrokerIncarnation, frame: PeerFrame) {
        if let Some(ends) = self.durable.remove(&to) {
            self.send_to_leader(to, PeerFrame::Durable(ends));
        }
        // A closed connection raises its own event, which the replication state machine handles.
        if !self.environment.peers.to_leader(to, frame) {
            tracing::trace!(peer = %to, "no connection to the leader");
        }
    }

    pub fn send_to_follower(&self, to: BrokerIncarnation, frame: PeerFrame) -> SendOutcome {
        self.environment.peers.to_follower(to, frame)
    }

    /// Streams one run and returns whether the follower's outbox accepted it.
    pub fn stream(&self, to: BrokerIncarnation, run: AppendRun) -> SendOutcome {
        self.environment.peers.to_follower(to, PeerFrame::Append(vec![run]))
    }

    pub fn stream_bytes_max(&self) -> usize {
        STREAM_BYTES_MAX
    }

    /// The client address of `broker`, if it is live.
    pub fn address_of(&self, broker: BrokerId) -> Option<BrokerAddress> {
        self.brokers
            .brokers
            .iter()
            .find(|record| record.incarnation.broker == broker)
            .map(|record| record.address())
    }

    /// Starts a disk read, which completes with [`super::IoCompletion::Read`].
    pub fn read_on_disk(&self, queue: QueueId, purpose: ReadPurpose, request: ReadRequest) {
        self.background_io.read(queue, purpose, request);
    }

    /// Starts a set-aside file, which completes with [`super::IoCompletion::SetAside`].
    pub fn set_aside(&self, ticket: u64, job: SetAside) {
        self.background_io.set_aside(ticket, job);
    }

    /// Schedules [`super::IoCompletion::RetryRead`] for a read that hit corruption. By then the
    /// data may be settled or repaired.
    pub fn schedule_read_retry(&self, queue: QueueId, purpose: ReadPurpose) {
        self.background_io.schedule_read_retry(queue, purpose);
    }

    /// Starts a compare-and-set, which completes with [`super::IoCompletion::Cas`].
    pub fn cas(&self, queue: QueueId, version: Version, state: QueueState) {
        self.background_io.cas(self.incarnation, queue, version, state);
    }

    /// The brokers that the queues should do without, sorted by id: those that are judged slow, and
    /// followers with late lease grants. A broker that is slow itself needs the latter as successors.
    pub fn slow_brokers(&self) -> Vec<BrokerId> {
        let mut slow = self.brokers.slow();
        if !slow.contains(&self.environment.member.broker) {
            slow.extend(&self.late_grantors);
            slow.sort_unstable();
            slow.dedup();
        }
        slow
    }

    pub fn lease_grants_of(&self, incarnation: BrokerIncarnation) -> Option<Arc<LeaseGrants>> {
        self.lease_grants.get(&incarnation).cloned()
    }

    /// Sends all output buffered during the turn.
    pub fn flush(&mut self) {
        self.logs.flush_if_needed();
        for (_, (origin, outcomes)) in self.outcomes.drain(..) {
            origin.outcomes(outcomes);
        }
        for (leader, ends) in std::mem::take(&mut self.durable) {
            self.send_to_leader(leader, PeerFrame::Durable(ends));
        }
        for (follower, ends) in std::mem::take(&mut self.committed) {
            // The outbox coalesces this with queued frames. Dropping it on a closed connection
            // loses nothing.
            self.send_to_follower(follower, PeerFrame::Committed(ends));
            if self.urgent_followers.remove(&follower) {
                self.environment.peers.flush_committed(follower);
            }
        }
        if !self.metadata_refreshes.is_empty() {
            let mut rereads = std::mem::take(&mut self.metadata_refreshes);
            rereads.sort_unstable();
            rereads.dedup();
            self.background_io.refresh_metadata(rereads);
        }
    }
}

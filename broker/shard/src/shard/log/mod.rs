//! The replicated log: what every kind of queue needs. That is replication, appending,
//! deduplication, confirms, snapshots, corruption handling, deletion and reading by offset.
//!
//! The log knows nothing of consumers. A [`Service`](super::service::Service) adds those while this
//! broker leads, and reaches the log only through its methods. A method that must change the
//! replica's role returns the [`Event`] or [`Fault`], and `LocalQueue` acts on it.

mod append;
mod apply;
mod availability;
mod backup;
pub mod browse;
mod checkpoint;
mod clock;
mod coalesce;
mod confirm;
mod corruption;
mod cut;
mod delete;
mod effects;
mod enqueue;
mod follower;
mod follower_reads;
mod followers;
mod held_publishes;
mod import;
mod index_memory;
mod isolation;
mod key_window;
mod link_epochs;
mod link_publish;
mod producers;
mod publish;
mod reindex;
mod screening;
mod session_caps;
mod set_aside;
mod snapshot;
mod snapshot_holdings;
mod space;
mod status;
mod takeover;
mod tenant_caps;
mod term;
#[cfg(test)]
mod test_hooks;
mod time;
mod topic_commands;
mod trace;

use std::sync::Arc;
use std::time::Instant;

pub(super) use availability::retryable_for_amqp;
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{QueueDefinition, QueueState};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Offset, QueueId};
use bellwether_protocol::names::QueueName;
use bellwether_queue::Queue;
use bellwether_replication::{Event, ForceError, Membership, Replica};
pub(super) use clock::CORRECTION_MS_MIN;
use clock::LogClock;
pub(super) use confirm::{SettleId, UnknownSettle, Waiter};
use corruption::Corruption;
pub(super) use delete::DeleteRequest;
pub(super) use effects::FollowUp;
pub(super) use enqueue::Arrival;
use index_memory::IndexMemory;
pub(super) use publish::PublishRules;
use snapshot::SnapshotFetch;
use space::SpaceShortage;
use status::ElectionTrigger;
pub use takeover::RELAY_WAIT_MAX;
pub(super) use takeover::{NATIVE_WAIT_MAX, Presence, TakeoverEnd};
use term::Term;
use tokio::sync::oneshot;

use super::background_io::ReadPurpose;
use super::context::ShardContext;
use bellwether_telemetry::metrics::queues::QueueCounters;

/// The reason why a replica must stop, because it would otherwise break a guarantee (G12).
#[derive(Debug)]
pub(crate) struct Fault(pub String);

impl From<Fault> for Event {
    fn from(Fault(why): Fault) -> Event {
        Event::InvariantViolated { why }
    }
}

/// One replica's log, with its replication and queue state machines.
pub(crate) struct ReplicatedLog {
    id: QueueId,
    definition: Arc<QueueDefinition>,
    /// The definition's version. It changes with every declare of a queue that expires.
    declared: Version,
    rules: &'static dyn PublishRules,
    replica: Replica,
    machine: Queue,
    /// Reset whenever `machine` is replaced.
    last_checkpoint: checkpoint::LastCheckpoint,
    /// The ticket of the disk read that applying is waiting for.
    applying_from_disk: Option<u64>,
    /// The ticket of the disk read that the rebuild of the index is waiting for.
    indexing_from_disk: Option<u64>,
    /// Set while this broker leads.
    term: Option<Box<Term>>,
    snapshot: SnapshotFetch,
    set_aside: Option<Box<set_aside::Attempt>>,
    space: SpaceShortage,
    corruption: Corruption,
    index_memory: IndexMemory,
    /// Traffic counted while this process led the queue.
    counters: QueueCounters,
    /// The message bytes that this replica has delivered itself. `counters` include its followers'.
    served_bytes: u64,
    /// Traffic of a follower's readers that the leader does not know of yet.
    unreported: QueueCounters,
    /// The cause of the pending election, for metrics.
    trigger: ElectionTrigger,
    /// When the commit position was last recorded in the coordinator.
    commit_recorded_at: Option<Instant>,
    clock: LogClock,
    /// The reply channel of a pending unclean leader election.
    force_reply: Option<oneshot::Sender<Result<Box<QueueState>, ForceError>>>,
}

impl ReplicatedLog {
    pub fn new(
        ctx: &ShardContext,
        definition: Arc<QueueDefinition>,
        rules: &'static dyn PublishRules,
        replica: Replica,
        machine: Queue,
    ) -> ReplicatedLog {
        let mut clock = LogClock::default();
        clock.observe(ctx.environment.clock_and_ids.now(), &machine, ctx.clock.agreed());
        ReplicatedLog {
            id: definition.queue,
            definition,
            declared: Version(-1),
            rules,
            replica,
            machine,
            last_checkpoint: Default::default(),
            applying_from_disk: None,
            indexing_from_disk: None,
            term: None,
            snapshot: SnapshotFetch::default(),
            set_aside: None,
            space: SpaceShortage::default(),
            corruption: Corruption::default(),
            index_memory: IndexMemory::new(&ctx.environment.metrics),
            counters: QueueCounters::default(),
            served_bytes: 0,
            unreported: QueueCounters::default(),
            trigger: ElectionTrigger::default(),
            commit_recorded_at: None,
            clock,
            force_reply: None,
        }
    }

    pub fn id(&self) -> QueueId {
        self.id
    }

    pub fn name(&self) -> &QueueName {
        &self.definition.name
    }

    pub fn definition(&self) -> &Arc<QueueDefinition> {
        &self.definition
    }

    /// The version of the definition.
    pub fn declared(&self) -> Version {
        self.declared
    }

    /// Applies a new definition, and returns the previous one with its version.
    pub fn set_definition(
        &mut self,
        definition: Arc<QueueDefinition>,
        declared: Version,
    ) -> (Arc<QueueDefinition>, Version) {
        let was = std::mem::replace(&mut self.definition, definition);
        (was, std::mem::replace(&mut self.declared, declared))
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The state that the applied records produce.
    pub fn machine(&self) -> &Queue {
        &self.machine
    }

    /// The state machine, for the leader's side of it: consumers, dispatch and new records.
    pub fn machine_mut(&mut self) -> &mut Queue {
        &mut self.machine
    }

    pub fn counters(&self) -> &QueueCounters {
        &self.counters
    }

    pub fn set_timing(&mut self, ctx: &ShardContext) {
        self.replica.set_timing(ctx.timing);
    }

    pub fn set_membership(&mut self, membership: &Membership) {
        self.replica.set_membership(membership);
    }

    /// Applies the definition's rack floor (G27).
    pub fn update_rack_floor(&mut self, ctx: &ShardContext) {
        let racks = self.definition.needs_two_racks().then_some(&ctx.brokers.racks);
        self.replica.set_rack_floor(racks);
        self.replica.set_rack_rollout(ctx.brokers.rack_rollout());
    }

    pub fn set_unready_brokers(&mut self, brokers: &[BrokerId]) {
        self.replica.set_unready_brokers(brokers);
    }

    /// See [`Replica::mark_live`].
    pub fn mark_live(&mut self, incarnation: BrokerIncarnation) {
        self.replica.mark_live(incarnation);
    }

    pub fn set_slow_brokers(&mut self, brokers: &[BrokerId]) {
        self.replica.set_slow_brokers(brokers);
    }

    pub fn set_election_stagger(&mut self, leader: BrokerIncarnation, queues: usize) {
        self.replica.set_election_stagger(leader, queues);
    }

    /// Takes the guard counts of the two state machines since the last call.
    #[cfg(any(test, feature = "test-support"))]
    pub fn take_guards(&mut self) -> (bellwether_replication::Guards, bellwether_queue::Guards) {
        (self.replica.take_guards(), self.machine.take_guards())
    }

    /// Whether the pool for indexes is full and this replica holds more than its share.
    pub fn overruns_index_memory(&self) -> bool {
        self.index_memory.overruns(&self.machine, self.replica.log().end)
    }

    /// Charges what compaction and snapshots have changed, and updates the metric. Returns whether
    /// the replica overruns its share.
    pub fn review_index_memory(&mut self, ctx: &ShardContext) -> bool {
        if let Some(term) = &mut self.term {
            term.waits.release_spare_capacity();
        }
        self.charge_indexes(ctx);
        let is_overrun = self.overruns_index_memory();
        self.index_memory.set_overrun(is_overrun);
        is_overrun
    }

    fn charge_indexes(&mut self, ctx: &ShardContext) {
        let journal_bytes = ctx.logs.index_bytes(self.id);
        self.index_memory.charge_indexes(&self.machine, journal_bytes, self.term.is_some());
    }

    /// Tells the replication state machine where the log starts, which compaction changes.
    pub fn update_start(&mut self, ctx: &ShardContext) {
        self.replica.set_log_start(ctx.logs.start(self.id));
    }

    /// Handles the journal's report that the log is durable up to `end`.
    pub fn on_durable(&mut self, ctx: &ShardContext, end: Offset) -> Event {
        self.update_start(ctx);
        if let Some(term) = &mut self.term {
            term.traced.durable(ctx, &self.definition, end);
        }
        Event::LocalDurable { end }
    }

    /// Clears the ticket of one of the log's own reads, and returns whether anything was still
    /// waiting for it.
    pub fn redeem_ticket(&mut self, purpose: &ReadPurpose) -> bool {
        let (kept, ticket) = match purpose {
            ReadPurpose::Apply { ticket } => (Some(&mut self.applying_from_disk), ticket),
            ReadPurpose::Index { ticket } => (Some(&mut self.indexing_from_disk), ticket),
            ReadPurpose::Stream { to, ticket, .. } => {
                (self.term.as_mut().and_then(|term| term.followers.read_ticket(to)), ticket)
            }
            ReadPurpose::Browse | ReadPurpose::Verify => return true,
            ReadPurpose::Deliver { .. }
            | ReadPurpose::Transfer { .. }
            | ReadPurpose::Measure { .. } => return false,
        };
        kept.is_some_and(|kept| kept.take_if(|kept| kept == ticket).is_some())
    }

    /// The error for a request that this broker cannot serve, with the leader's address if known.
    pub fn not_leader(&self, ctx: &ShardContext) -> ErrorBody {
        let name = &self.definition.name;
        let stopped = self.replica.stop_reason();
        if let Some(why) = stopped.filter(|_| !self.replica.is_stopped_locally()) {
            return ErrorBody::not_done(
                ErrorCode::QueueStopped,
                format!("queue {name} has stopped on this broker: {why}"),
            );
        }
        let leader = self
            .replica
            .state()
            .and_then(|(state, _)| state.leader)
            .filter(|leader| Some(*leader) != ctx.incarnation)
            .and_then(|leader| ctx.address_of(leader.broker));
        let waits = self.replica.verification_wait();
        let text = match &leader {
            Some(leader) => {
                format!("queue {name} is led by broker {} at {}", leader.broker, leader.address)
            }
            None => match self.corruption.description().or(stopped).or(waits.as_deref()) {
                Some(why) => format!(
                    "queue {name} has no leader at the moment, and its replica on this broker is out of use: {why}"
                ),
                None => format!("queue {name} has no leader at the moment; try again shortly"),
            },
        };
        ErrorBody { leader, ..ErrorBody::not_done(ErrorCode::NotLeader, text) }
    }
}

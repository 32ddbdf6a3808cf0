//! The replication state machine for one replica of a queue: leader election, log truncation, the
//! in-sync replicas (ISR) and the high watermark.
//!
//! Every queue is a replicated log with its own leader, as in Kafka. The leader confirms a message
//! once all ISR members have synced it to disk. If the leader fails, an ISR member takes over
//! through a compare-and-set (CAS) on the *queue state*, a document in the coordinator. That state
//! holds the leader epoch, the leader, the replica set, the ISR and its minimum size `min_isr`. It
//! names the leader by its *incarnation*: one coordinator session of one broker, never reused. A
//! *member* is a broker id plus the id of its data directory, so a broker with a new disk is a new
//! member.
//!
//! [`Replica::step`] takes an [`Event`] and the current time, and appends [`Effect`]s, which the
//! caller must perform in order. The state machine does no I/O and owns no log: it tracks the local
//! log's offsets ([`Replica::log`]) and tells the caller what to append and where to truncate.
//! In docs/internals, guarantees.md states the guarantees, such as G1. replication.md covers
//! snapshots, consumers, timeouts and limits.
//!
//! # Invariants
//!
//! - Every ISR member holds every committed record on its disk, unless that disk has lost synced
//!   data (G1). Only an ISR member may lead, unless an operator forces an election, or the log is
//!   complete after an orderly shutdown (G25).
//! - An epoch has at most one leader. A replica leads an epoch at most once, and takes no part in
//!   an epoch that it has fenced (G2).
//! - A follower appends and reports nothing until its log is a prefix of the leader's.
//! - A log is never truncated below its high watermark, which never decreases.
//! - A new leader delivers nothing while an earlier one may still hold a lease (G3).
//! - A replica that cannot keep one of these rules stops and reports why (G12).
//!
//! # Reading order
//!
//! 1. `event` defines the inputs and outputs. This file holds [`Replica`] and its roles.
//! 2. `metadata` applies a queue state, and moves the replica into the role that it assigns.
//! 3. `leader` starts an epoch, `subscriptions` answers the followers, and `progress` tracks them.
//!    `high_watermark` commits.
//! 4. `follower` is the other side: it subscribes, truncates and reports.
//! 5. `isr` decides who leaves and joins the ISR, and `rack_floor` keeps it in two racks. `joining`
//!    lets a distant follower in, and `rejoin` delays one that keeps leaving.
//! 6. `election` replaces a leader that is gone, and `partition` one that is unreachable.
//!    `handover` replaces one that cooperates.
//! 7. `verification` and `provisional` guard against a disk that lost data across a restart.
//!    `evidence` feeds the recovery rule, `loss` records what it finds, and `shutdown` leaves the
//!    final offset.
//! 8. `stop`, `rebuild`, `removal` and `unclean_election` handle replicas that fail, are corrupt,
//!    are moved or are lost.
//! 9. `stall_detector`, `disk_stall`, `slowness` and `slow_members` avoid degraded brokers.
//!
//! `guard` names each point at which a rule refuses or waits, so that the simulator can count them.
//!
//! # Commits and the high watermark
//!
//! The high watermark is the offset below which all records are committed. Publishes, settles,
//! requeues, purges and epoch starts all commit by one rule:
//!
//! 1. Every member of the *maximal ISR*, including the leader, has reported in this epoch that it
//!    synced the record. The maximal ISR is the union of the stored ISR and any proposed ISR whose
//!    CAS is undecided.
//! 2. Both sets have at least `min_isr` members, which are in two racks if `min-racks` is 2 (G27).
//!
//! A queue that is declared during an outage can have fewer replicas than `min_isr`. It commits its
//! first epoch start all the same, so that it serves like an older queue that has lost its followers.
//!
//! The union covers a lost CAS response. If the leader proposed to remove broker 3 and the CAS did
//! not apply, broker 3 can still win an election, so it must still hold every confirmed message.
//! See `advance_high_watermark`.
//!
//! # Log truncation by leader epoch
//!
//! A follower may hold uncommitted records from an earlier leader. Before it appends or reports
//! anything, it sends the leader the last epoch in its log. The leader answers with where that
//! epoch, or the nearest earlier one, ends in its own log. The follower truncates to that point,
//! and asks again until the logs agree.
//!
//! Truncating to the high watermark would be unsafe, because a follower's high watermark lags: the
//! follower could discard a committed record that survives nowhere else. If a faulty leader asks
//! for a truncation *below* the high watermark, the follower keeps its log and stops (G12). See
//! `reconcile` and `truncate_log`.
//!
//! A follower whose log ends below the leader's retained log fetches a snapshot instead.
//!
//! # ISR shrink and expand
//!
//! The leader changes the ISR, one CAS at a time (`maybe_change_isr`, by the rules of `next_isr`):
//!
//! - It removes a member that is provably dead, is on a slow broker, or has not caught up within
//!   `lag-limit` (1 s). Confirms wait for that member until the CAS commits.
//! - It removes a member that subscribes with less than it acknowledged, or less than the high
//!   watermark, and logs its broker id.
//! - It adds a replica that has synced the log up to the high watermark and past the epoch start.
//!   Commits wait briefly for one that keeps pace, so that it can reach the high watermark.
//! - If `min_isr` keeps a failed member in the ISR, it swaps that member for an eligible replica in
//!   one CAS. That replica may be the same broker with a new disk.
//!
//! A leader that has committed nothing in its epoch removes members only if `min_isr` of those that
//! remain have answered in that epoch. Otherwise a broker that boots alone and crashes would have
//! disqualified whole replicas. A draining leader also needs a working successor among them.
//!
//! A leader never shrinks the ISR below `min_isr` by itself, because one lost disk could then
//! destroy the queue. With too few working members, the leader refuses publishes *before* appending
//! them, and deliveries and settles wait. Time during which the leader's own process was paused
//! does not count as follower lag.
//!
//! # Leader election
//!
//! An ISR member with a verified log and a connected session campaigns in four cases
//! (`maybe_start_election`):
//!
//! - The leader's session ended: its znode is gone.
//! - The leader resigned: the state names no leader.
//! - The leader's process died: the connection was reset, and a new one is refused or answered by a
//!   restarted broker.
//! - The leader is unreachable: a majority of the replicas cannot connect to it.
//!
//! Suspecting a healthy leader loses no message, because that leader cannot confirm anything
//! without the candidate. The member with the most recent log campaigns first, and the others
//! follow 30 ms apart. When many queues lose the same leader, that gap grows by 0.6 ms per queue,
//! up to 3 s, so that competing candidates do not overload ZooKeeper.
//!
//! ## Fencing
//!
//! A candidate takes two steps, in this order (`become_candidate`):
//!
//! 1. It fences the old epoch: it stops reporting durable offsets and granting leases for the
//!    queue.
//! 2. It sends a CAS with the next epoch, itself as leader, and the ISR without the dead leader,
//!    unless that would leave fewer than `min_isr` members.
//!
//! In the opposite order, the old leader could use the candidate's reports to confirm records after
//! its deposition (G2). The fence stays until the CAS is known to have failed.
//!
//! ## Starting an epoch
//!
//! Only the incarnation that the state names may lead, and only once per epoch. A restarted broker
//! never resumes an epoch: after a power loss it could write different records at the same epoch
//! and offset, and truncation would not detect the divergence.
//!
//! The new leader appends an epoch start record, and serves clients once that record is committed.
//! A leader that learns of a higher epoch from any source steps down at once. Its uncommitted
//! appends then have an unknown outcome (G11). See `become_leader`.
//!
//! ## Handover
//!
//! A leader that hands over accepts nothing new, waits until its log is committed, and names a
//! fully caught-up member as leader in one CAS, with the ISR unchanged (`maybe_complete_handover`).
//! While it waits, it removes failed members as usual.
//!
//! # Delivery leases
//!
//! Confirms need no clock, but deliveries do: an isolated leader could otherwise deliver a message
//! that a consumer has already settled with its successor (G3). A leader therefore delivers only
//! committed messages, and only under a lease. The lease duration T is the setting `promise`.
//!
//! - A follower's *lease grant* says that it will not deliver as a successor until T has passed.
//! - The leader holds the lease while every other member of the maximal ISR has granted a request
//!   that was *sent* less than ⅔ T ago.
//! - If two brokers have different values of T, the shorter applies.
//!
//! The broker checks the lease immediately before each socket write. Deliveries without a lease
//! wait in order. If the lease expires partway through a delivery, the broker closes the
//! connection.
//!
//! A new leader delivers nothing until T has passed since its last grant to the old leader. It
//! skips that wait if the old leader resigned or handed over. A restarted broker has forgotten its
//! grants, so it waits T after its start.
//!
//! This crate decides whose grants a delivery needs ([`Replica::lease_members`]) and when
//! deliveries may begin ([`Effect::Serve`]). The grants themselves travel between brokers in
//! `peers::lease` of the cluster crate.
//!
//! # Unverified logs
//!
//! A disk can lose or revert synced data and leave every checksum valid, for example through a
//! volatile write cache or a restored snapshot. Every log is therefore *unverified* after a restart
//! (G1, G3). It is verified once it holds a leader's epoch start and high watermark, or once the
//! replica has committed an epoch start as leader. Members that kept running are not affected.
//!
//! Logs are compared by *rank*: the last epoch, and then the end. Final epochs that hold only an
//! uncommitted start record do not count, because a replica with a short log could have written
//! them.
//!
//! An unverified member asks every other replica for its position, including the former leader
//! (`seek_clearance`), and applies the recovery rule ([`bellwether_coordinator::recovery`]). It
//! campaigns only if another ISR member is not ahead of it, or if the ISR has no other member. With
//! one damaged disk, one of the two logs is intact, so the higher one holds every committed record.
//! A member that is known to lack committed records also waits until every replica has answered
//! without more (G21), and its election taints the queue (G22).
//!
//! That comparison can be stale, because a deposed leader may still commit with an acknowledgement
//! that the member sent before its restart. An unverified leader is therefore *provisional*
//! (`compare_with_subscribers`):
//!
//! 1. Its election keeps the whole ISR.
//! 2. It answers no follower, so nobody truncates, until an ISR member *vouches* for it by
//!    subscribing with a log that is not ahead. That member no longer follows the old leader.
//! 3. Until its epoch start is committed, it resigns for an ISR member that subscribes with more.
//! 4. It also resigns if nobody has vouched within ten times `lag-limit`.
//!
//! A follower cannot truncate an epoch start that it has applied. If the leader lacks only such
//! records, the follower is rebuilt.
//!
//! ## Sole survivors
//!
//! An unverified member that finds no other member leads as the *sole survivor* (G10): if the
//! others are gone for good, if it has waited for `replace-after` and knows of no damage, or if an
//! operator says so.
//!
//! The election records the survivor's rank in the queue state. An ISR member that returns with
//! more takes over if the survivor has not committed its epoch start. Later, the leader first marks
//! the queue as tainted. The returning replica then sets its log aside instead of truncating it,
//! and is rebuilt. Its extra records may never have been confirmed, but nothing shows that any
//! more.
//!
//! # Unclean leader election
//!
//! If the whole ISR is permanently lost, an operator can force another replica to lead, which
//! waives G1 (`lead_by_force`).
//!
//! The chosen broker fences the old epoch as in any election. Its CAS makes it the leader and only
//! ISR member, with `min_isr` 1 and the `tainted` mark. The CAS names the state version that the
//! operator previewed, so it fails if an ISR member returns and wins an election first. A member
//! that returns later sets its log aside and fetches a snapshot.

mod disk_stall;
mod election;
mod event;
mod evidence;
mod follower;
mod guard;
mod handover;
mod high_watermark;
mod invariants;
mod isr;
mod joining;
mod leader;
mod loss;
mod metadata;
mod partition;
mod progress;
mod provisional;
mod rack_floor;
mod rack_rollout;
mod rebuild;
mod rejoin;
mod removal;
mod shutdown;
mod slow_members;
mod slowness;
mod stall_detector;
mod stop;
mod subscriptions;
mod unclean_election;
mod verification;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{LogPoint, QueueState};
use bellwether_log::EpochHistory;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Member, Offset, QueueId};
use bellwether_protocol::peer::{NoPosition, Position, Subscription};

pub use event::{CasOutcome, Effect, Event, Warning};
pub use evidence::LogContents;
pub use follower::Admit;
pub use guard::{Guard, Guards};
pub use isr::MemberHealth;
pub use partition::UNREACHABLE_REPORT_INTERVAL;
pub use progress::Lag;
pub use slowness::{
    Circumstances, DiskWaits, Judge, Observer, RoundTrips, SlownessLimits, StallCause, StallWatch,
    WatchedPeer,
};
pub use stall_detector::{StallDetector, StallStatus};
pub use unclean_election::{ForceError, ForceRequest};
pub use verification::Membership;

use election::CandidateState;
use follower::FollowerState;
use leader::LeaderState;
use rack_floor::RackFloor;
pub use rack_rollout::RackRollout;
use rebuild::LogHealth;
use removal::RemovalState;
use unclean_election::PendingForce;

/// Timeouts and delays of the replication protocol.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// A member that has not caught up for this long is removed from the ISR.
    pub lag_limit: Duration,
    /// Duration of a lease grant (T), during which the grantor will not deliver as a successor.
    pub lease_grant: Duration,
    /// How long a candidate waits for the others' positions, and for each member ranked before it.
    pub election_step: Duration,
    /// How long a follower waits before subscribing again to a broker that does not lead yet.
    pub retry: Duration,
    /// How long the preferred leader must be in sync, and the current leader must have led, before
    /// leadership moves.
    pub rebalance_delay: Duration,
    /// How long an unverified member waits for another ISR member before it leads without one.
    pub replace_after: Option<Duration>,
    /// How long a leader with `min_isr` 1 keeps its last follower in the ISR when all its followers
    /// fall behind at once. Its peers need that time to judge it slow and to replace it.
    pub last_follower_grace: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            lag_limit: Duration::from_secs(1),
            lease_grant: Duration::from_millis(300),
            election_step: Duration::from_millis(30),
            retry: Duration::from_millis(30),
            rebalance_delay: Duration::from_secs(5),
            replace_after: Some(Duration::from_mins(10)),
            last_follower_grace: Duration::from_secs(8),
        }
    }
}

/// The replica's identity. It is fixed while the process runs, unless the replica is rebuilt.
#[derive(Clone, Debug)]
pub struct Identity {
    pub queue: QueueId,
    pub member: Member,
    /// When the process started. A restarted broker has forgotten its lease grants, so it waits T
    /// before delivering.
    pub started: Instant,
}

/// Offsets and epochs of the local log, kept current by the caller.
#[derive(Clone, Debug, Default)]
pub struct LogState {
    pub epochs: EpochHistory,
    /// Below this offset only live messages are retained. A follower that ends below it needs a
    /// snapshot.
    pub start: Offset,
    pub end: Offset,
    pub durable: Offset,
    /// Everything below is known to be committed. The log is never truncated below it.
    pub high_watermark: Offset,
}

/// The last state that was read, with its version.
#[derive(Clone, Debug)]
struct VersionedState {
    state: QueueState,
    version: Version,
}

/// The replica's role in the protocol.
#[derive(Debug)]
enum Role {
    /// No metadata yet, or nothing to do: no leader, not in the ISR, or no incarnation.
    Idle,
    /// Replicating from a leader, or trying to.
    Follower(FollowerState),
    /// Has fenced the old epoch and sent its election CAS.
    Candidate(CandidateState),
    /// Leads the current epoch.
    Leader(Box<LeaderState>),
    /// Outside the replica set, and has sent the CAS that allows it to delete its log.
    Removing(Box<RemovalState>),
    /// No longer participates.
    Stopped { why: String },
}

/// The state machine of one queue's replica on one broker.
///
/// *Invariants:* it leads an epoch at most once, and never an epoch that it has fenced;
/// `log.high_watermark` never decreases; the log is never truncated below it.
#[derive(Debug)]
pub struct Replica {
    identity: Identity,
    timing: Timing,
    incarnation: Option<BrokerIncarnation>,
    connected: bool,
    metadata: Option<VersionedState>,
    /// Whether the state was read after a sync in this incarnation. Until then the replica answers
    /// no peer and does not campaign: a stale read could make it take part in an epoch that its
    /// previous incarnation fenced.
    metadata_synced: bool,
    /// The highest fenced epoch. The replica neither follows nor leads this epoch or a lower one.
    fenced_epoch: Option<Epoch>,
    /// The epoch fenced for an election whose session ended, and the previous `fenced_epoch`.
    abandoned_election: Option<(Epoch, Option<Epoch>)>,
    /// Why it gave up leadership, for a cause local to this replica. It keeps resigning while the
    /// state names it as leader.
    resign_reason: Option<String>,
    /// Whether the local disk is stalled or full.
    disk: disk_stall::DiskHealth,
    log_health: LogHealth,
    /// Whether the log is known to hold everything that this member acknowledged.
    is_verified: bool,
    /// Set while the queue needs a leader and the log is unverified.
    comparison: Option<verification::Comparison>,
    membership: Membership,
    /// Whether the replica was rebuilt as a new member since the process started. The state may
    /// still list the old member.
    rebuilt: bool,
    /// When it last fenced an epoch, which determines when the old leader's lease expires.
    fenced_at: Option<Instant>,
    /// When the epoch that it left or campaigned for could have started delivering. Until then an
    /// older leader may deliver.
    deliver_from: Option<Instant>,
    /// The most recent incarnations whose sessions are proven to have ended.
    departed: Vec<BrokerIncarnation>,
    /// Incarnations whose process appears dead. This is not proof: any message from one clears it.
    suspected_dead: Vec<BrokerIncarnation>,
    log: LogState,
    contents: Option<LogContents>,
    /// The broker is about to stop, so the replica neither campaigns, commits nor delivers.
    is_shutting_down: bool,
    role: Role,
    /// Brokers that would decline to lead.
    unready: Vec<BrokerId>,
    /// Brokers that are judged slow or are on probation.
    slow: Vec<BrokerId>,
    rack_floor: RackFloor,
    rack_rollout: Option<Arc<RackRollout>>,
    /// Whether the next tick must reconsider the ISR, for other slow brokers or another rack floor.
    isr_rules_changed: bool,
    /// Brokers that this one fails to dial, each with the time of the latest report.
    unreachable: Vec<(BrokerId, Instant)>,
    /// Extra wait per election rank, because many queues lost this leader at once.
    election_stagger: Option<(BrokerIncarnation, Duration)>,
    /// A pending election: when it was triggered and which positions have arrived.
    candidacy: Option<election::Candidacy>,
    /// Subscriptions that cannot be answered yet. They are answered once this broker leads their
    /// epoch.
    deferred_subscriptions: Vec<(BrokerIncarnation, Subscription)>,
    /// The number of the last subscription. An answer to an older one may describe a log that has
    /// since changed.
    subscription_number: u64,
    /// When to repeat a metadata refresh that is still unanswered.
    reread_after: Option<Instant>,
    /// Unix time in milliseconds, as last set. It dates the election history, and is a lower bound
    /// for a standalone broker's epoch.
    wall_ms: u64,
    /// The highest high watermark received from a leader. The local log may end below it.
    known_committed: Offset,
    /// The latest high watermark that it learned of while unverified, with its leader's epoch.
    heard_committed: Option<LogPoint>,
    /// What a subscriber had committed beyond this log, when this replica resigned because of it.
    committed_elsewhere: LogPoint,
    /// An unclean election request that is waiting for replies.
    pending_force: Option<PendingForce>,
    guards: Guards,
}

/// Maximum number of dead incarnations remembered: more than any replica set has members.
const DEPARTED_MAX: usize = 16;
/// Maximum number of deferred subscriptions. At most one is kept per broker.
const DEFERRED_SUBSCRIPTIONS_MAX: usize = 8;

impl Replica {
    /// Changes the limits that affect only when an action is tried, never what may be confirmed.
    /// The lease duration is fixed: a successor that waited less than its predecessor assumes would
    /// deliver concurrently with it (guarantee G3).
    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = Timing { lease_grant: self.timing.lease_grant, ..timing };
    }

    /// Creates a replica for a log that has valid checksums and is durable up to `log.durable`.
    /// After a restart, also call [`Replica::unverified`].
    #[must_use]
    pub fn new(identity: Identity, timing: Timing, log: LogState) -> Replica {
        Replica {
            identity,
            timing,
            incarnation: None,
            connected: false,
            metadata: None,
            metadata_synced: false,
            fenced_epoch: None,
            abandoned_election: None,
            resign_reason: None,
            disk: disk_stall::DiskHealth::default(),
            log_health: LogHealth::Valid,
            is_verified: true,
            comparison: None,
            membership: Membership::default(),
            rebuilt: false,
            fenced_at: None,
            deliver_from: None,
            departed: Vec::new(),
            suspected_dead: Vec::new(),
            log,
            contents: None,
            is_shutting_down: false,
            role: Role::Idle,
            unready: Vec::new(),
            slow: Vec::new(),
            rack_floor: RackFloor::default(),
            rack_rollout: None,
            isr_rules_changed: false,
            unreachable: Vec::new(),
            election_stagger: None,
            candidacy: None,
            deferred_subscriptions: Vec::new(),
            subscription_number: 0,
            reread_after: None,
            wall_ms: 0,
            known_committed: Offset(0),
            heard_committed: None,
            committed_elsewhere: LogPoint::default(),
            pending_force: None,
            guards: Guards::default(),
        }
    }

    /// Returns how often each guard fired since the last call.
    pub fn take_guards(&mut self) -> Guards {
        self.guards.take()
    }

    /// Sets the wall-clock time, as Unix time in milliseconds.
    pub fn set_wall_clock(&mut self, unix_ms: u64) {
        self.wall_ms = unix_ms;
    }

    /// Records that the coordinator lists `incarnation` as live. A list that was read before it
    /// registered may have made it look departed, and this replica would depose it again and again.
    pub fn mark_live(&mut self, incarnation: BrokerIncarnation) {
        self.departed.retain(|departed| *departed != incarnation);
    }

    /// Handles one event and appends the resulting effects.
    pub fn step(&mut self, now: Instant, event: Event, effects: &mut Vec<Effect>) {
        let before = cfg!(debug_assertions).then(|| self.marks());
        self.handle_event(now, event, effects);
        if let Some(before) = before {
            self.assert_invariants();
            self.assert_progress(before);
        }
    }

    fn handle_event(&mut self, now: Instant, event: Event, effects: &mut Vec<Effect>) {
        if let Role::Stopped { .. } = self.role {
            return self.step_stopped(now, event, effects);
        }
        if let Some(sender) = event.sender() {
            // Otherwise two members that suspect each other would depose each other forever.
            self.suspected_dead.retain(|incarnation| *incarnation != sender);
            self.clear_pre_votes_against(sender);
        }
        match event {
            Event::Incarnation(incarnation) => self.set_incarnation(now, incarnation, effects),
            Event::Connected(connected) => self.set_connected(now, connected, effects),
            Event::State { state, version, synced } => {
                self.apply_metadata(now, state, version, synced, effects)
            }
            Event::SessionExpired { incarnation } => {
                remember(&mut self.departed, incarnation);
                self.handle_departure(now, incarnation, true, effects);
            }
            Event::ProcessDead { incarnation } => {
                remember(&mut self.suspected_dead, incarnation);
                self.handle_departure(now, incarnation, false, effects);
            }
            Event::OutboundUp { peer } => self.handle_outbound_up(now, peer, effects),
            Event::OutboundDown { peer } => self.handle_outbound_down(now, peer),
            Event::InboundDown { peer } => self.handle_inbound_down(now, peer, effects),
            Event::PeerUnreachable { peer } => self.handle_peer_unreachable(now, peer, effects),
            Event::PositionRequested { from } => {
                self.ask_in_return(from, effects);
                self.handle_pre_vote(now, from.broker, effects)
            }
            Event::Subscribe { from, subscription } => {
                self.handle_subscribe(now, from, subscription, effects)
            }
            Event::Unsubscribe { from, epoch } => {
                self.handle_unsubscribe(now, from, epoch, effects)
            }
            Event::Durable { from, epoch, end } => {
                self.handle_follower_durable(now, from, epoch, end, effects)
            }
            Event::EpochEnd { from, epoch, last_epoch, end, number } => {
                if number == self.subscription_number {
                    self.reconcile(now, from, epoch, last_epoch, end, effects);
                } else {
                    self.guards.held(Guard::OldEpochEndIgnored);
                }
            }
            Event::NotLeading { from, epoch, seen } => {
                self.handle_not_leading(now, from, epoch, seen, effects)
            }
            Event::SnapshotNeeded { from, epoch } => {
                self.handle_snapshot_needed(from, epoch, effects)
            }
            Event::SnapshotInstalled { at, epochs } => {
                self.handle_snapshot_installed(now, at, epochs, effects);
            }
            Event::SnapshotFailed { epoch } => self.handle_snapshot_failed(now, epoch),
            Event::Committed { from, epoch, high_watermark } => {
                self.handle_leader_high_watermark(from, epoch, high_watermark, effects);
            }
            Event::Position { from, position } => {
                self.handle_position(now, from, position, effects)
            }
            Event::NoPosition { from, without } => {
                self.handle_no_position(now, from, without, effects);
                if self.comparison.is_some() {
                    self.record_reply(now, without.member, None);
                    self.maybe_start_election(now, effects);
                }
            }
            Event::Appended { end } => self.handle_appended(now, end),
            Event::LocalDurable { end } => self.handle_local_durable(now, end, effects),
            Event::Cas { version, state, outcome } => {
                self.handle_cas_outcome(now, version, &state, outcome, effects)
            }
            Event::HandOver => self.hand_over(now, effects),
            Event::MoveLeadership => self.start_leadership_move(now, effects),
            Event::DiskStalled(stalls) => self.handle_disk_stalled(now, stalls, effects),
            Event::DiskRecovering => self.handle_disk_recovering(now, effects),
            Event::JournalFull(none) => self.handle_journal_full(now, none, effects),
            Event::StoreFailed { why } | Event::InvariantViolated { why } => {
                self.stop_and_resign(now, why, effects);
            }
            Event::LogCorrupt => self.handle_log_corrupt(now, effects),
            Event::StreamBlocked { to, at } => self.handle_stream_blocked(to, at),
            Event::LogLost { store, why } => self.discard_log(now, store, why, effects),
            Event::ForceLeader(order) => self.handle_force(now, order, effects),
            Event::RecordCommitted(committed) => self.record_committed(committed, effects),
            Event::ShutDown(committed) => self.shut_down(now, committed, effects),
            Event::Paused => self.handle_pause(now),
            Event::Tick => self.tick(now, effects),
        }
    }

    /// Whether a timer is pending, so that the replica needs [`Event::Tick`] every few
    /// milliseconds.
    #[must_use]
    pub fn wants_ticks(&self) -> bool {
        if let Role::Stopped { .. } = self.role {
            return self.is_resignation_pending();
        }
        if self.candidacy.is_some()
            || self.isr_rules_changed
            || self.reread_after.is_some()
            || self.pending_force.is_some()
            || self.disk.is_deferring_campaign()
            || self.blocked_by_full_journal_since().is_some()
            || self.leads_ahead_of_rollout()
            || self.is_resignation_pending()
        {
            return true;
        }
        match &self.role {
            Role::Idle | Role::Stopped { .. } => false,
            Role::Follower(following) => following.wants_ticks(),
            Role::Candidate(_) | Role::Removing(_) => true,
            Role::Leader(leading) => leading.wants_ticks(),
        }
    }

    /// Whether it leads and a follower is behind, as is normal during appends, is disconnected or
    /// waits to rejoin. It then needs [`Event::Tick`] several times per lag limit.
    #[must_use]
    pub fn has_lagging_follower(&self) -> bool {
        matches!(&self.role, Role::Leader(leading) if leading.has_lagging_follower(&self.log))
    }

    /// Whether the replica needs [`Event::Tick`] several times per lag limit: for a lagging
    /// follower, a subscriber that waits for its answer, or a comparison of logs.
    #[must_use]
    pub fn wants_slow_ticks(&self) -> bool {
        let has_subscriber = self.is_leading() && !self.deferred_subscriptions.is_empty();
        self.has_lagging_follower() || has_subscriber || self.comparison.is_some()
    }

    /// The state machine's view of the local log.
    #[must_use]
    pub fn log(&self) -> &LogState {
        &self.log
    }

    /// Records that the log is now retained only from `start` on.
    pub fn set_log_start(&mut self, start: Offset) {
        if !self.awaits_snapshot() {
            self.log.start = start;
        }
    }

    /// The last state that was read.
    #[must_use]
    pub fn state(&self) -> Option<(&QueueState, Version)> {
        self.metadata.as_ref().map(|seen| (&seen.state, seen.version))
    }

    /// Records, once an [`Effect::Unsubscribe`] is sent, that this broker's last lease grant to that
    /// leader was issued no later than `at`. A candidate's wait counts from then. It never counts
    /// from before the old leader's election, because an even older leader may hold a lease (G3).
    pub fn record_lease_grant(&mut self, at: Instant) {
        let followed_since = match &mut self.role {
            Role::Candidate(candidate) => candidate.followed_since.take(),
            _ => None,
        };
        self.fenced_at = followed_since.or(self.fenced_at).map(|earliest| earliest.max(at));
    }

    /// The epoch that this broker leads, unless it is handing over.
    #[must_use]
    pub fn leader_epoch(&self) -> Option<Epoch> {
        match &self.role {
            Role::Leader(leading) if !leading.is_handing_over() => Some(leading.epoch),
            _ => None,
        }
    }

    /// The epoch in which this broker leads and serves clients, if any.
    #[must_use]
    pub fn serving_epoch(&self) -> Option<Epoch> {
        match &self.role {
            Role::Leader(leading) if leading.serves() => Some(leading.epoch),
            _ => None,
        }
    }

    /// Whether it is the leader, including before it serves and during a handover.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether this leader has an undecided CAS, so that the state's next version is unknown.
    #[must_use]
    pub fn has_pending_cas(&self) -> bool {
        matches!(&self.role, Role::Leader(leading) if leading.pending.is_some())
    }

    /// Whether it has sent an election CAS.
    #[must_use]
    pub fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    /// Why the replica stopped, if it has.
    #[must_use]
    pub fn stop_reason(&self) -> Option<&str> {
        match &self.role {
            Role::Stopped { why } => Some(why),
            _ => None,
        }
    }

    /// Whether it stopped for a cause local to this replica, so that another replica may lead.
    #[must_use]
    pub fn is_stopped_locally(&self) -> bool {
        matches!(self.role, Role::Stopped { .. }) && self.resign_reason.is_some()
    }

    /// Where this log ends, for candidates and for an unclean election that would give up this
    /// replica.
    ///
    /// # Errors
    /// The replica has stopped, or has not made a synced read of the state yet.
    pub fn position(&self) -> Result<Position, NoPosition> {
        let stopped = matches!(self.role, Role::Stopped { .. });
        if stopped || !self.metadata_synced {
            let Identity { queue, member, .. } = self.identity;
            return Err(NoPosition { queue, member, stopped });
        }
        Ok(Position {
            queue: self.identity.queue,
            member: self.identity.member,
            seen: self.highest_epoch(),
            last_epoch: self.log.epochs.last().unwrap_or_default(),
            log_end: self.log.end,
            rank: self.reported_rank(),
            evidence: Some(self.describe_log().evidence()),
        })
    }

    fn highest_epoch(&self) -> Epoch {
        let read = self.metadata.as_ref().map_or(Epoch(0), |seen| seen.state.epoch);
        read.max(self.log.epochs.last().unwrap_or_default())
    }

    fn set_incarnation(
        &mut self,
        now: Instant,
        incarnation: Option<BrokerIncarnation>,
        effects: &mut Vec<Effect>,
    ) {
        if self.incarnation == incarnation {
            return;
        }
        // Leadership ends with the session that won it: only the incarnation named in the state
        // leads.
        if let Role::Leader(_) = self.role {
            self.guards.held(Guard::SessionEndStopsLeader);
        }
        self.leave_role(now, effects);
        self.incarnation = incarnation;
        self.metadata_synced = false;
        self.resign_reason = None;
        self.candidacy = None;
        self.deferred_subscriptions.clear();
        if incarnation.is_some() {
            self.refresh_metadata(now, effects);
        }
    }

    /// Leaves the current role and becomes idle. A leader or candidate fences its epoch.
    fn leave_role(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if !matches!(self.role, Role::Idle) {
            self.comparison = None;
        }
        match std::mem::replace(&mut self.role, Role::Idle) {
            Role::Idle => {}
            Role::Follower(following) => {
                effects
                    .push(Effect::Unsubscribe { leader: following.leader, epoch: following.epoch });
            }
            Role::Candidate(candidate) => {
                // The old epoch stays fenced until the state is read in a new session.
                self.abandoned_election = Some((candidate.old_epoch, candidate.fenced_before));
                self.fence_epoch(now, candidate.old_epoch);
                self.deliver_from = Some(now + self.timing.lease_grant);
            }
            Role::Leader(leading) => {
                self.fence_epoch(now, leading.epoch);
                self.deliver_from = Some(leading.deliver_from);
                effects.push(Effect::StopLeading { epoch: leading.epoch });
            }
            Role::Removing(_) => {}
            Role::Stopped { why } => self.role = Role::Stopped { why },
        }
    }

    fn fence_epoch(&mut self, now: Instant, epoch: Epoch) {
        self.fenced_epoch = self.fenced_epoch.max(Some(epoch));
        self.fenced_at = Some(now);
    }

    fn is_unfenced(&self, epoch: Epoch) -> bool {
        self.fenced_epoch.is_none_or(|stopped| epoch > stopped)
    }

    fn set_connected(&mut self, now: Instant, connected: bool, effects: &mut Vec<Effect>) {
        self.connected = connected;
        if connected {
            self.resend_cas(effects);
            self.maybe_start_election(now, effects);
        }
    }

    fn handle_departure(
        &mut self,
        now: Instant,
        incarnation: BrokerIncarnation,
        proven: bool,
        effects: &mut Vec<Effect>,
    ) {
        if let Role::Leader(leading) = &mut self.role {
            if leading.mark_dead(incarnation, proven) {
                self.guards.held(Guard::LiveConnectionIsNotDead);
            }
            return self.maybe_change_isr(now, effects);
        }
        self.maybe_start_election(now, effects);
    }

    fn has_departed(&self, incarnation: BrokerIncarnation) -> bool {
        self.departed.contains(&incarnation) || self.suspected_dead.contains(&incarnation)
    }

    fn refresh_metadata(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        // Keep one read in flight. `tick` repeats it if no state arrives.
        if self.reread_after.is_none() {
            effects.push(Effect::ReadState);
            self.reread_after = Some(now + self.timing.retry * 8);
        }
    }

    fn tick(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if std::mem::take(&mut self.isr_rules_changed) {
            self.advance_high_watermark(effects);
        }
        if self.reread_after.is_some_and(|at| now >= at) {
            self.reread_after = Some(now + self.timing.retry * 8);
            effects.push(Effect::ReadState);
        }
        match &self.role {
            Role::Follower(_) => self.follower_tick(now, effects),
            Role::Candidate(_) => self.candidate_tick(now, effects),
            Role::Leader(_) => self.leader_tick(now, effects),
            Role::Removing(_) => self.removal_tick(now, effects),
            Role::Idle | Role::Stopped { .. } => {}
        }
        self.force_when_due(now, effects);
        self.resign_if_journal_full(now, effects);
        self.resign_if_ahead_of_rollout(now, effects);
        self.resign(now, effects);
        self.maybe_start_election(now, effects);
    }

    fn handle_cas_outcome(
        &mut self,
        now: Instant,
        version: Version,
        state: &QueueState,
        outcome: CasOutcome,
        effects: &mut Vec<Effect>,
    ) {
        if self.resign_reason.is_some() && outcome != CasOutcome::NotSent {
            effects.push(Effect::ReadState);
        }
        // Ignore the outcome of a CAS from an earlier role or incarnation: the next read decides.
        match &self.role {
            Role::Candidate(candidate)
                if candidate.version == version && candidate.proposal == *state =>
            {
                self.handle_election_cas_outcome(now, outcome, effects);
            }
            Role::Leader(leading) if leading.awaits(version, state) => {
                self.handle_leader_cas_outcome(now, outcome, effects);
            }
            Role::Removing(removal) if removal.awaits(version, state) => {
                self.handle_removal_cas_outcome(now, outcome, effects);
            }
            Role::Idle
            | Role::Candidate(_)
            | Role::Leader(_)
            | Role::Follower(_)
            | Role::Removing(_)
            | Role::Stopped { .. } => self.guards.held(Guard::StaleCasOutcomeIgnored),
        }
    }

    /// Resends the pending CAS unchanged. At most one attempt can succeed.
    fn resend_cas(&mut self, effects: &mut Vec<Effect>) {
        let before = effects.len();
        match &self.role {
            Role::Candidate(candidate) => effects.push(candidate.cas()),
            Role::Leader(leading) => effects.extend(leading.pending_cas()),
            Role::Removing(removal) => effects.push(removal.cas()),
            Role::Idle | Role::Follower(_) | Role::Stopped { .. } => {}
        }
        if effects.len() > before {
            self.guards.held(Guard::ResendUndecidedCas);
        }
    }
}

fn remember(incarnations: &mut Vec<BrokerIncarnation>, incarnation: BrokerIncarnation) {
    if !incarnations.contains(&incarnation) {
        if incarnations.len() == DEPARTED_MAX {
            incarnations.remove(0);
        }
        incarnations.push(incarnation);
    }
}

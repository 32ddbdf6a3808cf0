//! Operator diagnostics: queue state, replica status, election history and health reports, plus the
//! request for an unclean leader election.

use super::{Drain, QueueSummary};
use crate::ids::{BrokerId, BrokerIncarnation, Epoch, Member, Offset};
use crate::names::{QueueName, VirtualHost};
use crate::wire::{wire_enum, wire_struct};

/// A queue's coordinator state, with the detail needed to diagnose it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueCondition {
    /// The queue's configuration and leader.
    pub queue: QueueSummary,
    /// The state's version, which a recovery request must quote.
    pub version: u32,
    /// True if read from the coordinator for this response; false if from the broker's cache.
    pub fresh: bool,
    /// The leader's broker and incarnation.
    pub leader: Option<BrokerIncarnation>,
    /// The in-sync replicas.
    pub isr: Vec<Member>,
    /// The declared replica count.
    pub replicas_wanted: u8,
    /// The declared minimum of in-sync replicas.
    pub min_isr_wanted: u8,
    /// All live brokers.
    pub live: Vec<LiveBroker>,
    /// The last leader's resignation, while the queue has no leader.
    pub resigned: Option<Resigned>,
    /// The commit position recorded while a replica was missing.
    pub committed: Option<CommittedNote>,
    /// Set if the queue had an unclean leader election.
    pub taint: Option<TaintNote>,
    /// Brokers being drained, with their drain modes.
    pub drained: Vec<(BrokerId, Drain)>,
}

/// A live broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveBroker {
    /// The broker and its incarnation.
    pub life: BrokerIncarnation,
    /// The broker's client address.
    pub address: String,
}

/// A leader's resignation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resigned {
    /// The leader that resigned.
    pub by: BrokerIncarnation,
    /// The reason it gave.
    pub why: String,
}

/// The commit position that a leader recorded while a replica was missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedNote {
    /// Every offset below was committed.
    pub end: Offset,
    /// The number of messages below `end`.
    pub enqueued: u64,
    /// How many of those were settled, purged or expired.
    pub settled: u64,
    /// When it was recorded, in Unix milliseconds.
    pub at_ms: u64,
    /// That leader's epoch and the offset of its first record. `None` if the note lacks them.
    pub term: Option<(Epoch, Offset)>,
}

/// The record of an unclean leader election, which may have lost confirmed messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaintNote {
    /// The first epoch of the forced leader.
    pub epoch: Epoch,
    /// The forced leader.
    pub by: BrokerIncarnation,
    /// The election time, in Unix milliseconds.
    pub at_ms: u64,
    /// The forced leader's log end offset.
    pub end: Offset,
    /// Confirmed messages known to be lost.
    pub lost: u64,
    /// Whether more messages may have been lost.
    pub more: bool,
    /// Set once an operator has acknowledged the loss.
    pub cleared: Option<TaintCleared>,
}

/// An operator's acknowledgement of data loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaintCleared {
    /// When it was acknowledged, in Unix milliseconds.
    pub at_ms: u64,
    /// The operator, as described by the broker that handled the request.
    pub by: String,
}

/// A broker's report on its own replica of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The broker.
    pub broker: BrokerId,
    /// The broker's replica, if it has one.
    pub copy: Option<ReplicaDetail>,
}

impl ReplicaDetail {
    /// How [`ReplicaDetail::why`] begins while a restarted replica may not campaign.
    pub const UNVERIFIED: &str = "its log is unverified";

    /// Whether the queue needs a leader, and this restarted replica waits to compare its log with
    /// that of another in-sync replica.
    #[must_use]
    pub fn is_unverified(&self) -> bool {
        self.why.as_deref().is_some_and(|why| why.starts_with(ReplicaDetail::UNVERIFIED))
    }
}

/// The details of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaDetail {
    /// The replica's identity.
    pub member: Member,
    /// The replica's current role.
    pub role: ReplicaRole,
    /// The replica's problem, if any.
    pub why: Option<String>,
    /// The replica leads but has too few in-sync replicas to confirm publishes.
    pub starved: bool,
    /// The last epoch in its log.
    pub last_epoch: Option<Epoch>,
    /// The log start offset. Earlier batches are dropped, except for live messages.
    pub log_start: Offset,
    /// The end of its log.
    pub log_end: Offset,
    /// The log is durable up to this offset.
    pub durable: Offset,
    /// Every offset below this is committed and present locally.
    pub high_watermark: Offset,
    /// The high watermark reported by a leader, which may be beyond the local log.
    pub heard_committed: Offset,
    /// Messages enqueued since the queue was created: up to the log end if `counted`, otherwise up
    /// to the applied offset.
    pub enqueued: u64,
    /// Whether all of the log was counted.
    pub counted: bool,
    /// The last message's arrival time in Unix milliseconds, if known.
    pub last_message_ms: Option<u64>,
    /// On a leader, the health of its followers.
    pub others: Vec<FollowerHealth>,
    /// The first offset of the log's last epoch.
    pub epoch_start: Option<Offset>,
    /// The part of `enqueued` below the requested offset. `None` if no offset was requested, a
    /// separate count was not possible, or the broker is older.
    pub enqueued_below: Option<u64>,
}

/// A replica's role in replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReplicaRole {
    /// Idle: there is no leader, or the replica does not know of one.
    Waits,
    /// Following a leader.
    Follows,
    /// A candidate for leadership.
    Stands,
    /// Elected leader, but not serving yet.
    Leads,
    /// Leading and serving clients.
    Serves,
    /// Being rebuilt from a snapshot.
    Fetches,
    /// No longer taking part in replication.
    Stopped,
}

/// A follower's health as seen by its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerHealth {
    /// The follower's identity.
    pub member: Member,
    /// In the in-sync set.
    pub in_sync: bool,
    /// Dead, or not caught up within the lag limit.
    pub gone: bool,
    /// The durable offset that the follower reported.
    pub durable: Option<Offset>,
}

/// One leader election of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionReport {
    /// The queue's virtual host.
    pub virtual_host: VirtualHost,
    /// The queue.
    pub queue: QueueName,
    /// The new epoch.
    pub epoch: Epoch,
    /// The election time, in Unix milliseconds.
    pub at_ms: u64,
    /// The previous leader.
    pub from: Option<BrokerIncarnation>,
    /// The new leader.
    pub to: BrokerIncarnation,
    /// The cause: `declared`, `process gone`, `session expired`, `unreachable`, `resigned`,
    /// `drained`, `moved`, `forced`, `taint cleared` (not an election), or a newer version's value.
    pub trigger: String,
    /// The reason given by the leader that resigned.
    pub why: Option<String>,
    /// Milliseconds from detecting the need for an election to sending the coordinator request.
    pub took_ms: u64,
}

/// A request for an unclean leader election, with the state that the operator was shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recover {
    /// The queue's name.
    pub queue: QueueName,
    /// The version of the queue's state.
    pub version: u32,
    /// The last epoch in the log of the replica to be elected.
    pub last_epoch: Option<Epoch>,
    /// The end of that log.
    pub log_end: Offset,
    /// The in-sync replicas being abandoned.
    pub given_up: Vec<Member>,
    /// Confirmed messages known to be lost by this election.
    pub lost: u64,
    /// Whether more messages may be lost.
    pub more: bool,
}

/// Health issues that need an operator, as known to the responding broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthReport {
    /// The broker.
    pub broker: BrokerId,
    /// The broker's disk has failed. Its replicas do not count until the disk is replaced.
    pub store_failed: bool,
    /// The disk is nearly full, so publishes are rejected; those to vital queues last.
    pub disk_full: bool,
    /// Replicas that have stopped on this broker, with reasons.
    pub stopped: Vec<StoppedReplica>,
    /// The total number of stopped replicas.
    pub stopped_count: u64,
    /// Queues without a live leader.
    pub without_leader: AffectedQueues,
    /// Queues that had an unclean leader election.
    pub tainted: AffectedQueues,
    /// Queues with fewer live in-sync replicas than a confirm needs.
    pub below_min_isr: AffectedQueues,
    /// Queues with fewer in-sync replicas than requested.
    pub under_replicated: AffectedQueues,
    /// Disk space is low: producers are throttled and publishes to bulk queues are rejected.
    pub disk_low: bool,
    /// The number of corrupt locations found since the broker started.
    pub damage: u64,
    /// The disk is or was recently unresponsive, so the broker resigns its leaderships and accepts
    /// no new ones.
    pub disk_stalled: bool,
    /// Publishes are rejected because no file descriptor is available for the next journal segment.
    pub journal_starved: bool,
    /// Memory use is above the limit, so producers are blocked.
    pub memory_above_limit: bool,
    /// New certificate files are invalid, and the old certificate is still in use.
    pub certificate_refused: bool,
    /// The earliest certificate expiry in Unix seconds, if it is close enough to need action.
    pub certificate_ends: Option<u64>,
}

impl HealthReport {
    /// A report with no issues.
    #[must_use]
    pub fn healthy(broker: BrokerId) -> HealthReport {
        HealthReport {
            broker,
            store_failed: false,
            disk_full: false,
            stopped: Vec::new(),
            stopped_count: 0,
            without_leader: AffectedQueues::default(),
            tainted: AffectedQueues::default(),
            below_min_isr: AffectedQueues::default(),
            under_replicated: AffectedQueues::default(),
            disk_low: false,
            damage: 0,
            disk_stalled: false,
            journal_starved: false,
            memory_above_limit: false,
            certificate_refused: false,
            certificate_ends: None,
        }
    }
}

/// A replica that no longer takes part in replication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoppedReplica {
    /// The queue's virtual host.
    pub virtual_host: VirtualHost,
    /// The queue.
    pub queue: QueueName,
    /// The reason it stopped.
    pub why: String,
}

/// The queues affected by one kind of issue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AffectedQueues {
    /// The total number of queues.
    pub count: u64,
    /// The first few queues.
    pub first: Vec<(VirtualHost, QueueName)>,
}

wire_struct!(QueueCondition {
    queue,
    version,
    fresh,
    leader,
    isr,
    replicas_wanted,
    min_isr_wanted,
    live,
    resigned,
    committed,
    taint,
    drained,
});
wire_struct!(LiveBroker { life, address });
wire_struct!(Resigned { by, why });
wire_struct!(CommittedNote { end, enqueued, settled, at_ms; term });
wire_struct!(TaintNote { epoch, by, at_ms, end, lost, more; cleared });
wire_struct!(TaintCleared { at_ms, by });
wire_struct!(ReplicaStatus { broker, copy });
wire_struct!(ReplicaDetail {
    member,
    role,
    why,
    starved,
    last_epoch,
    log_start,
    log_end,
    durable,
    high_watermark,
    heard_committed,
    enqueued,
    counted,
    last_message_ms,
    others;
    epoch_start,
    enqueued_below,
});
wire_struct!(FollowerHealth { member, in_sync, gone, durable });
wire_struct!(ElectionReport { virtual_host, queue, epoch, at_ms, from, to, trigger, why, took_ms });
wire_struct!(Recover { queue, version, last_epoch, log_end, given_up, lost, more });
wire_struct!(HealthReport {
    broker,
    store_failed,
    disk_full,
    stopped,
    stopped_count,
    without_leader,
    tainted,
    below_min_isr,
    under_replicated;
    disk_low,
    damage,
    disk_stalled,
    journal_starved,
    memory_above_limit,
    certificate_refused,
    certificate_ends,
});
wire_struct!(StoppedReplica { virtual_host, queue, why });
wire_struct!(AffectedQueues { count, first });

wire_enum!(ReplicaRole "replica role" { Waits = 1, Follows = 2, Stands = 3, Leads = 4, Serves = 5, Fetches = 6, Stopped = 7 });

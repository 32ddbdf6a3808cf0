//! The statistics of a queue.

use super::{HistoryPoint, Rates, Traffic};
use crate::client::{AmqpDeclaration, QueueOptions, QueueSummary};
use crate::ids::{BrokerId, Offset};
use crate::names::VirtualHost;
use crate::wire::wire_enum;

record! {
    /// One row of a queue listing.
    QueueStats {
        /// The queue's virtual host.
        virtual_host: VirtualHost,
        /// Its name, id, leader, replicas and policy, and the options in effect.
        summary: QueueSummary,
    }
    with_defaults {
        /// The options as declared, without the policy.
        declared: QueueOptions,
        /// Set if an AMQP client declared the queue.
        amqp: Option<AmqpDeclaration>,
        /// The queue belongs to one connection and is deleted with it.
        exclusive: bool,
        /// The name of that connection, if known and if the user may see it.
        owner: Option<String>,
        /// The queue's health.
        state: QueueState,
        /// The leader's figures; `None` if there is no leader or it did not answer.
        activity: Option<QueueActivity>,
    }
    added {
        /// The options in effect, as a JSON object with the keys of RabbitMQ's policies.
        effective: Option<String>,
        /// The arguments, policy keys and policies that have no effect on the queue.
        ignored: Vec<IgnoredOption>,
        /// The name of the operator policy that applies, and its definition as a JSON object.
        operator_policy: Option<(String, String)>,
        /// An operator has paused the queue's deliveries.
        paused: bool,
        /// `classic`, `quorum` or `stream`, which may be the virtual host's default.
        queue_type: Option<String>,
        /// A JSON object with `[original, previous]` for each option that an update has changed.
        earlier_values: Option<String>,
        /// A JSON object with `policy` or `operator policy` for each option in effect that is not
        /// the declared one.
        origins: Option<String>,
    }
}

record! {
    /// Something that was set for a queue and has no effect.
    IgnoredOption {
        /// The argument, the policy key, or `policy` followed by a policy's name.
        name: String,
        /// Why it has no effect.
        reason: String,
    }
    with_defaults {}
}

/// A queue's health, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum QueueState {
    /// The leader serves, and every replica is in sync.
    Running,
    /// The leader serves with fewer in-sync replicas than were declared.
    UnderReplicated,
    /// Too few replicas are in sync to confirm a publish.
    BelowMinIsr,
    /// The leader did not answer, or does not serve yet.
    #[default]
    Unknown,
    /// The queue has no leader.
    NoLeader,
}

impl QueueState {
    /// The state's name in tables and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            QueueState::Running => "running",
            QueueState::UnderReplicated => "under-replicated",
            QueueState::BelowMinIsr => "below-min-isr",
            QueueState::Unknown => "unknown",
            QueueState::NoLeader => "no-leader",
        }
    }
}

wire_enum!(QueueState "queue state" {
    Running = 1, UnderReplicated = 2, BelowMinIsr = 3, Unknown = 4, NoLeader = 5,
});

record! {
    /// The figures that only a queue's leader knows.
    #[derive(Copy, Default)]
    QueueActivity {
        /// Messages waiting for a consumer, including `delayed` ones.
        ready: u64,
        /// Messages held by consumers.
        unacked: u64,
        /// Messages that are scheduled or wait for a retry.
        delayed: u64,
        /// Dead letters that their target queues have not stored yet, without those in `kept`.
        /// They include the messages of steps whose targets were deleted.
        dead_letters_waiting: u64,
        /// Attached consumers.
        consumers: u32,
        /// The size of the bodies of the ready and unacked messages. It is an estimate for a long
        /// queue without a byte limit. For a stream, it is the disk space of a replica.
        bytes: u64,
        /// When the oldest ready or unacked message arrived, in Unix milliseconds. `None` if the
        /// queue is empty or the time is not known yet.
        oldest_at_ms: Option<u64>,
        /// Messages counted by the current leader.
        traffic: Traffic,
        /// The current rates.
        rates: Rates,
    }
    added {
        /// A quorum queue's ready messages with a priority below the default, while messages with
        /// the default priority are ahead of them.
        outranked: u64,
        /// Set if the queue deduplicates by key.
        deduplication: Option<DeduplicationStats>,
        /// The estimated memory of its indexes and keys on the leader. Older leaders send none.
        memory_bytes: Option<u64>,
        /// The lengths at the start of the time that `rates` cover. Older leaders send none.
        earlier: Option<EarlierLengths>,
        /// Set if the queue keeps messages that it would otherwise have dropped.
        kept: Option<KeptStats>,
        /// The dead letters and kept messages that the current leader has dropped.
        dead_letters_dropped: u64,
        /// The message that a consumer has held longest under this leader, and the milliseconds.
        longest_hold: Option<(Offset, u64)>,
        /// The messages that steps have published and that are on their way to their targets.
        step_messages: u64,
    }
}

record! {
    /// The messages that a queue keeps within bounds instead of dropping them, by cause.
    #[derive(Copy, Default)]
    KeptStats {
        /// Rejected messages that the dead-letter exchange routes to no queue.
        rejected: u64,
        /// Messages past their delivery limit that it routes to no queue.
        delivery_limit: u64,
        /// Mandatory messages that their delayed exchange routes to no queue.
        delayed: u64,
        /// Duplicates whose publisher held the original, so that they may be retries.
        retries: u64,
        /// The size of all of them.
        bytes: u64,
    }
}

impl KeptStats {
    /// The messages of all causes.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.rejected + self.delivery_limit + self.delayed + self.retries
    }
}

record! {
    /// A queue's lengths a few seconds ago.
    #[derive(Copy, Default)]
    EarlierLengths {
        /// How long ago, in milliseconds.
        age_ms: u64,
        /// See [`QueueActivity::due`].
        due: u64,
        /// Messages held by consumers.
        unacked: u64,
    }
}

record! {
    /// A queue's deduplication by key, since it was turned on. The figures survive failovers.
    #[derive(Copy, Default)]
    DeduplicationStats {
        /// The keys that the queue remembers.
        keys: u64,
        /// Their memory on the leader.
        bytes: u64,
        /// The messages that were dropped.
        duplicates: u64,
        /// The keys that a limit evicted while they still counted.
        forgotten_early: u64,
        /// While a limit shortens the window, the age at which it last evicted a key.
        shrunk_window_ms: Option<u64>,
    }
    added {
        /// The copies that the current leader has dropped while a consumer held the original. They
        /// may have been retries that lacked the original's headers.
        dropped_while_held: u64,
    }
}

impl QueueActivity {
    /// The ready messages that a consumer could take now.
    #[must_use]
    pub fn due(&self) -> u64 {
        self.ready.saturating_sub(self.delayed)
    }

    /// Ready plus unacked messages.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.ready.saturating_add(self.unacked)
    }
}

record! {
    /// One queue, read from its leader for this response.
    QueueDetail {
        /// The queue's row.
        stats: QueueStats,
    }
    with_defaults {
        /// Up to ten minutes under the current leader, oldest first.
        history: Vec<HistoryPoint>,
        /// The followers; empty if the leader did not answer.
        followers: Vec<ReplicaLag>,
    }
}

record! {
    /// How far a follower is behind its leader.
    #[derive(Copy)]
    ReplicaLag {
        /// The follower.
        broker: BrokerId,
    }
    with_defaults {
        /// Log records that it lacks; `None` if it has not reported to this leader.
        records: Option<u64>,
        /// For how long it has been behind, in milliseconds.
        behind_ms: u64,
    }
}

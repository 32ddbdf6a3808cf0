//! The guards of the plain broker, and the table of guards that other tests cover because no
//! simulated history reaches them. Guard names feed the digest.

bellwether_log::guards! {
    // Disks.
    Noticed: "a stalled disk is detected",
    Resigned: "a leader resigns because its disk stalls",
    Stayed: "a leader with a stalled disk stays if it has no eligible successor",
    ReturnedUndecided: "a sync that completes while a resignation is undecided confirms nothing",
    Declined: "a broker elected while its disk stalls never leads that epoch",
    LedAgain: "a broker leads again after it resigned because of a stall",
    PublishToFullDiskRefused: "a publish to a disk that is nearly full is refused before it is appended",
    // Clients.
    DeliveryRequiresLease: "a leader without lease grants delivers nothing",
    DeliveryBeforeOldLeaseEnds: "a leader delivers nothing before the previous leader's lease has ended",
    AttachWaitsForLease: "a consumer is attached, and its claim accepted, only when the leader may deliver",
    PublishBelowMinIsrRefused: "a publish is refused when fewer than min_isr members are available",
    HeldBackDuringMove: "client requests wait until a leadership move is decided",
    UncommittedReportedAsUnknown: "appends that are uncommitted when a leadership ends are answered as unknown",
    // Brokers.
    UnreadAnswersNobody: "a broker reports no log position until its incarnation has read the state",
    OldSnapshotRefused: "a snapshot from an abandoned fetch, or below the high watermark, is not installed",
    SnapshotInstallBlocksWrites: "nothing is appended while a snapshot is being installed",
    TornTailCut: "a torn write at the end of the journal is discarded",
}

impl Guards {
    /// Adds the counts of another history.
    pub fn add(&mut self, other: &Guards) {
        for (sum, more) in self.0.iter_mut().zip(other.0) {
            *sum = sum.wrapping_add(more);
        }
    }
}

/// The entry of a state machine guard that only full-broker histories reach.
pub const FULL_BROKERS_ONLY: &str = "only full brokers reach it: tested in verification/sim/tests";

/// Guards that no simulated history reaches, each with the reason and the tests that cover it. A
/// backup guard fires only if another rule has already failed.
const ELSEWHERE: &[(&str, &str)] = &[
    (
        "replication OlderStateIgnored",
        "the broker's metadata cache ignores it first: tested in broker/core/replication/tests",
    ),
    (
        "replication EpochRegressionStopsReplica",
        "needs a restored ensemble: tested in broker/core/replication/tests",
    ),
    (
        "replication CommitRequiresMinIsr",
        "one history in a thousand: tested in broker/core/replication/tests",
    ),
    (
        "replication FencedEpochNotFollowed",
        "backup guard: the state changes first, or the old epoch may be answered again",
    ),
    (
        "replication CommittedNeverTruncated",
        "backup guard: tested in broker/core/replication/tests",
    ),
    (
        "replication HigherEpochStopsLeader",
        "backup guard: followers subscribe only to the epoch's leader, which has read its state",
    ),
    (
        "replication UnsubscribedReportIgnored",
        "backup guard: a connection delivers the unsubscribe after the reports",
    ),
    ("replication ReportBeyondLogStops", "backup guard: tested in broker/core/replication/tests"),
    ("replication LeaderOutsideIsrStops", "backup guard: tested in broker/core/replication/tests"),
    (
        "replication CorruptLogNotReportedDurable",
        "a plain broker discards a corrupt log at once: tested in broker/core/replication/tests",
    ),
    ("replication LeaderWithDiscardedLogResigns", "rare: tested in broker/core/replication/tests"),
    ("replication ForceRequiresAllReplies", "rare: tested in broker/core/replication/tests"),
    ("replication SuccessorRequiresFullLog", "rare: tested in broker/core/replication/tests"),
    (
        "queue EvictedProducerRefused",
        "needs a week of record time, or 100,000 producers: tested in broker/core/queue/tests",
    ),
    (
        "queue OversizedClaimRefused",
        "needs a million deliveries: tested in broker/core/queue/tests",
    ),
    (
        "queue PullLimitsDelivery",
        "simulated consumers do not pull: tested in broker/core/queue/tests",
    ),
    (
        "queue RevokeAfterAckTimeout",
        "no ack timeouts are simulated: tested in broker/core/queue/tests",
    ),
    (
        "queue ExpiredDispatchRevoked",
        "dispatched messages are sent at once: tested in broker/core/queue/tests",
    ),
    (
        "queue FullQueueRefusesPublish",
        "reject-publish is not simulated: tested in broker/core/queue/tests",
    ),
    ("queue OldestDropped", FULL_BROKERS_ONLY),
    ("queue ScheduledWaits", FULL_BROKERS_ONLY),
    ("queue GroupWaitsForHead", FULL_BROKERS_ONLY),
    ("queue IndexRebuilt", FULL_BROKERS_ONLY),
    (
        "queue UnroutableDeadLetterKept",
        "no exchanges are simulated: tested in broker/core/queue/tests",
    ),
    ("shell DeliveryBeforeOldLeaseEnds", "backup guard: no consumer is attached that early"),
    (
        "shard InvalidBatchStopsReplica",
        "needs a faulty peer: tested in broker/shard/src/shard/tests",
    ),
    (
        "shard MidBatchCommitStopsReplica",
        "needs a faulty peer: tested in broker/shard/src/shard/tests",
    ),
    ("shard MidBatchReportIgnored", "needs a faulty peer: tested in broker/shard/src/shard/tests"),
    (
        "shard MidBatchSubscriptionRefused",
        "needs a faulty peer: tested in broker/shard/src/shard/tests",
    ),
    ("shard ReplacedLogCorruptionIgnored", "rare: tested in broker/shard/src/shard/tests"),
    ("shard SnapshotInstallBlocksWrites", "rare: tested in broker/shard/src/shard/tests"),
    ("shard SupersededLogQuarantined", "rare: tested in broker/shard/src/shard/tests"),
    (
        "shard CorruptCheckpointRewritten",
        "no scrub is simulated: tested in broker/shard/src/shard/tests",
    ),
    (
        "shard PublishWithoutMemoryRefused",
        "no memory limit: tested in broker/shard/src/shard/tests",
    ),
    ("shard ClaimBeforeUncleanElectionIgnored", "rare: tested in broker/shard/src/shard/tests"),
    ("shard UndeliveredRefused", "needs a faulty consumer: tested in broker/shard/src/shard/tests"),
    (
        "shard DeletionWaitsForMessageTransfer",
        "no message moves are simulated: tested in broker/shard/src/shard/tests",
    ),
];

/// Why the simulator does not reach this guard, and which tests do.
#[must_use]
pub fn elsewhere(name: &str) -> Option<&'static str> {
    ELSEWHERE.iter().find(|(guard, _)| *guard == name).map(|(_, tests)| *tests)
}

/// The names of all guards that the simulator does not reach.
pub fn covered_elsewhere() -> impl Iterator<Item = &'static str> {
    ELSEWHERE.iter().map(|(guard, _)| *guard)
}

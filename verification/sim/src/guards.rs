//! The guards of the simulator's own shell, and where those are shown to hold that no simulated history comes by.

bellwether_log::guards! {
    // Disks.
    Noticed: "a disk that stalls is noticed",
    Resigned: "a leader gives its leadership up for its disk",
    Stayed: "a leader whose disk stalls goes on, since nobody could follow",
    ReturnedUndecided: "a sync returns while the resignation for its disk is undecided: nothing is confirmed for it",
    Declined: "a broker named while its disk stalls never leads that epoch",
    LedAgain: "a broker leads again after a stall that had cost it a leadership",
    PublishWithoutRoomRefused: "a publish to a disk that is nearly full is refused before it is appended",
    // Clients.
    DeliveryWithoutLease: "a leader with messages and consumers, and without the promises, delivers nothing",
    DeliveryBeforeOldLeaseEnds: "a leader with messages and consumers delivers nothing before the older lease is over",
    ConsumerAttachedLater: "a consumer is attached, and its claim taken, only when the leader may deliver",
    PublishBelowFloorRefused: "a publish is refused when too few of the in-sync set are there",
    HeldBackDuringMove: "what clients ask during a move waits until it is decided",
    UnknownAfterLeadership: "what was appended and not committed when a leadership ended is said to be unknown",
    // Brokers.
    UnreadAnswersNobody: "a broker that has not read the state in this life says nothing of its log",
    OldSnapshotRefused: "a snapshot of a fetch that was given up, or below what is committed here, is not installed",
    NothingWhileInstalling: "nothing is appended while a snapshot takes the log's place",
    TornTailCut: "a torn write at the end of the journal is taken for none",
}

impl Guards {
    /// Those of another history as well.
    pub fn add(&mut self, other: &Guards) {
        for (sum, more) in self.0.iter_mut().zip(other.0) {
            *sum = sum.wrapping_add(more);
        }
    }
}

/// Guards that hold only where a rule was broken before, or that a history of the simulator has no way to come by; and what reaches them.
const ELSEWHERE: &[(&str, &str)] = &[
    (
        "replication OlderStateIgnored",
        "the shell's copy of the state ignores it first; ring 3, replication/tests/stories",
    ),
    ("replication OlderEpochStops", "a restored ensemble: ring 3, replication/tests/stories"),
    (
        "replication NothingCommitsBelowFloor",
        "one history in a thousand: ring 3, replication/tests/stories",
    ),
    (
        "replication StoppedEpochNotFollowed",
        "second line: the state moves on, or the old epoch may be answered again, first",
    ),
    (
        "replication CutBelowCommittedRefused",
        "only where another rule was broken: ring 3, replication/tests/stories",
    ),
    (
        "replication HigherEpochStopsLeader",
        "second line: followers subscribe to the leader of the epoch, which has read its state",
    ),
    (
        "replication UnsubscribedReportIgnored",
        "second line: a connection carries the unsubscribe behind the reports",
    ),
    (
        "replication ReportBeyondLogStops",
        "only where another rule was broken: ring 3, replication/tests/stories",
    ),
    (
        "replication NamedOutOfSyncStops",
        "only where another rule was broken: ring 3, replication/tests/stories",
    ),
    (
        "replication DamagedReportsNothing",
        "a plain broker gives a damaged log up at once: ring 3, replication/tests/stories",
    ),
    ("replication NamedForLostLogResigns", "seldom: ring 3, replication/tests/stories"),
    ("replication OrderAgainstSilence", "seldom: ring 3, replication/tests/stories"),
    ("replication SuccessorHoldsEverything", "seldom: ring 3, replication/tests/stories"),
    (
        "queue ForgottenProducerRefused",
        "a week of record time, or 100,000 producers: ring 3, queue/tests/stories.rs",
    ),
    ("queue UnsoundClaimRefused", "a million messages out: ring 3, queue/tests/stories.rs"),
    (
        "queue PulledAlone",
        "consumers are sent what they have room for there: ring 3, queue/tests/taking.rs",
    ),
    ("queue OverdueTakenBack", "consumers have no time-outs there: ring 3, queue/tests/taking.rs"),
    (
        "queue ExpiredRecalled",
        "what is dispatched is handed over at once: ring 3, queue/tests/expiry.rs",
    ),
    ("queue FullRefuses", "queues may have any number there: ring 3, queue/tests/lengths.rs"),
    ("queue OldestDropped", "queues may have any number there: ring 3, queue/tests/lengths.rs"),
    ("queue LetterWithoutWay", "there are no exchanges: ring 3, queue/tests/dead.rs"),
    ("shell DeliveryBeforeOldLeaseEnds", "second line: no consumer is attached before"),
    ("shard UnsoundBatchStops", "no simulated broker lies: ring 3, src/shard/tests"),
    ("shard PartCommittedStops", "no simulated broker lies: ring 3, src/shard/tests"),
    ("shard PartReportRefused", "no simulated broker lies: ring 3, src/shard/tests"),
    ("shard PartSubscriptionRefused", "no simulated broker lies: ring 3, src/shard/tests"),
    ("shard DamageOfReplacedIgnored", "seldom: ring 3, src/shard/tests"),
    ("shard NothingWhileInstalling", "rare: tested in src/shard/tests/replaced.rs"),
    ("shard SupersededGivenUp", "rare: tested in src/shard/tests/replaced.rs"),
    ("shard RegisterWrittenAgain", "there is no scrub: ring 3, src/shard/tests"),
    ("shard PublishWithoutMemoryRefused", "memory has no limit there: ring 3, src/shard/tests"),
    ("shard ClaimOfForcedAwayIgnored", "seldom: ring 3, src/shard/tests"),
    ("shard UndeliveredRefused", "consumers settle what they have got: ring 3, src/shard/tests"),
    ("shard MovedNotDeleted", "no messages are moved there: ring 3, src/shard/tests"),
];

/// What reaches a guard that the simulator does not.
#[must_use]
pub fn elsewhere(name: &str) -> Option<&'static str> {
    ELSEWHERE.iter().find(|(guard, _)| *guard == name).map(|(_, ring)| *ring)
}

/// The names of those guards.
pub fn elsewheres() -> impl Iterator<Item = &'static str> {
    ELSEWHERE.iter().map(|(guard, _)| *guard)
}

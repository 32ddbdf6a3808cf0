//! The shard's guards: safety checks, outside the queue and replication state machines, at which a
//! turn rejects, delays or drops something. The full-broker simulation counts how often each one
//! fires.

bellwether_log::guards! {
    // Misbehaving peers.
    InvalidBatchStopsReplica: "an invalid batch from the leader is discarded and stops the replica",
    MidBatchCommitStopsReplica: "a high watermark inside a batch stops the replica",
    MidBatchReportIgnored: "a follower that reports a durable offset inside a batch is ignored",
    MidBatchSubscriptionRefused: "a follower whose log ends inside one of the leader's batches is not streamed to",
    // Snapshots and log replacement.
    OldSnapshotDropped: "a part of an abandoned or outdated snapshot is dropped",
    SnapshotRefused: "a snapshot that is incomplete, inconsistent or below the local high watermark is not installed",
    SnapshotExtendsLog: "a snapshot keeps the messages of a log that is a prefix of the leader's",
    SnapshotContinued: "a snapshot keeps the messages of an interrupted one with the same history",
    SnapshotInstallBlocksWrites: "nothing is appended, truncated or fetched while a snapshot is being installed",
    CompactedRecordsNeedSnapshot: "a follower whose next records are gone is told to fetch a snapshot",
    // Corruption.
    CorruptLogAbandoned: "a corrupt log is abandoned if another in-sync replica is available",
    LastCopyKept: "a corrupt log is retained while no other in-sync replica is known to be available",
    RetainedCorruptLogAbandoned: "a retained corrupt log is abandoned once another in-sync replica is available",
    UnreadableRecordsRetried: "unreadable records of a retained corrupt log are held and retried",
    SupersededLogQuarantined: "a log superseded by an unclean leader election is quarantined and fetched again",
    ReplacedLogCorruptionIgnored: "corruption in a log that is being replaced is ignored",
    // The journal.
    LateReadDropped: "a read for a log, stream or consumer that no longer exists is dropped",
    CheckpointBeforeCompaction: "settled messages are compacted away only after a checkpoint covers their settlement",
    CompactionKeepsUnsettled: "compaction keeps every message that no checkpoint shows as settled",
    CorruptCheckpointRewritten: "a checkpoint that is corrupt on disk is rewritten",
    FailedJournalStopsReplicas: "a journal failure stops every replica",
    // Followers.
    ObsoleteLogDiscarded: "a follower with a full disk discards an out-of-sync log whose messages are gone",
    FullOutboxWaits: "nothing is streamed to a follower whose outbox is full",
    // Clients.
    PublishHeld: "a publish is held until the leadership is decided, or rejected if too many are",
    PublishBelowMinIsrRefused: "a publish is rejected when fewer than min_isr in-sync replicas are live",
    PublishToFullDiskRefused: "a publish to a nearly full disk is rejected before it is appended",
    PublishWithoutMemoryRefused: "a publish to a queue that exceeds its share of index memory is rejected",
    PublishToNonLeaderRefused: "a publish is rejected by a broker that is not the leader, or \
        whose queue is being deleted",
    ServesAfterReplay: "a leader serves only after applying all committed records",
    DeliveryRequiresLease: "a leader with messages and consumers but no valid lease delivers nothing",
    DeliveryWaitsForClaims: "a new leader delivers nothing until its predecessor's consumers have returned or are gone",
    AttachWaitsForLease: "a consumer is attached, and its claim accepted, only once the leader may deliver",
    ClaimBeforeUncleanElectionIgnored: "a claim from before an unclean leader election is ignored",
    SettleHeldDuringLeaderTransfer: "a settle is held while the leadership may be about to move",
    UndeliveredRefused: "a settle or extension of messages not yet sent to the consumer is rejected",
    DeletionWaitsForMessageTransfer: "a queue is not deleted while messages moved from it are in transit",
    UncommittedReportedAsUnknown: "records that are uncommitted when a leader term ends are reported as unknown",
}

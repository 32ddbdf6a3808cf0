//! The guards of the shell: each place where a turn refuses, waits, drops or gives up what the two machines know nothing of. The simulator
//! counts them with whole brokers.

bellwether_log::guards! {
    // Peers that are no sound brokers.
    UnsoundBatchStops: "a batch that no sound leader sends stops the copy, and nothing of it is taken",
    PartCommittedStops: "a leader that calls a part of a batch committed stops the copy",
    PartReportRefused: "a follower that reports a part of a batch durable counts for nothing",
    PartSubscriptionRefused: "a log that ends inside of a batch of the leader's is not streamed to",
    // Snapshots, and logs that are replaced.
    OldSnapshotDropped: "a part of a snapshot that was given up, or is not waited for any more, is dropped",
    SnapshotRefused: "a snapshot that broke off, ends below what is committed here, or contradicts itself, takes no log's place",
    NothingWhileInstalling: "nothing is appended, cut or fetched while a snapshot takes the log's place",
    GoneNeedsSnapshot: "a follower whose next records are gone is told to fetch a snapshot",
    // Damage.
    DamagedGivenUp: "a damaged log is given up where another in-sync copy is there",
    LastCopyKept: "a damaged log is not given up while no other in-sync copy is known to be there",
    KeptGivenUpLater: "it is given up as soon as another is",
    DamagedTriedAgain: "what cannot be read of it is held, and tried again",
    SupersededGivenUp: "a log that a forced leader lacks is kept aside and fetched anew",
    DamageOfReplacedIgnored: "damage in a log that is being replaced changes nothing",
    // The journal.
    LateReadDropped: "what was read for a log, a stream or a consumer that is no more is dropped",
    CheckpointBeforeCleaning: "what is settled is let go only behind a checkpoint that knows of it",
    UnknownKeptByCleaner: "what no checkpoint knows to be settled is kept",
    RegisterWrittenAgain: "a state that the disk has lost is written again",
    FailedStoreStops: "a journal that failed stops every copy",
    // Followers.
    FullOutboxWaits: "a follower whose outbox is full is streamed nothing",
    // Clients.
    PublishHeld: "a publish waits until it is clear who takes it",
    PublishBelowFloorRefused: "a publish is refused when too few of the in-sync set are there",
    PublishWithoutRoomRefused: "a publish to a disk that is nearly full is refused before it is appended",
    PublishWithoutMemoryRefused: "a publish to a queue that fills the memory for what waits is refused",
    PublishElsewhereRefused: "a publish to who does not lead is refused",
    ServesAfterReplay: "a leader serves only when all that is committed is applied",
    DeliveryWithoutLease: "a leader with messages and consumers, and without the promises, delivers nothing",
    DeliveryWaitsForClaims: "a new leader hands out nothing before consumers have had time to claim what they hold",
    ConsumerAttachedLater: "a consumer is attached, and its claim taken, only when the leader may deliver",
    ClaimOfForcedAwayIgnored: "a claim from before a leader was forced counts for nothing",
    SettleHeldDuringMove: "a settle waits while the leadership may be about to move",
    UndeliveredRefused: "who settles what is still on the way to it, or asks for more time for it, is refused",
    MovedNotDeleted: "a queue is not deleted while messages that were moved from it are on their way",
    UnknownAfterLeadership: "what was appended and not committed when a leadership ended is said to be unknown",
}

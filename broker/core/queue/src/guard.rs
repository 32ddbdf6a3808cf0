//! The guards of the queue state machine: each check that refuses a request or holds a message
//! back. The simulator counts how often each one fires.

bellwether_log::guards! {
    // Publishing and deduplication (guarantee G7).
    RetryDeduplicated: "a publish that is already in the log is not stored again",
    PartialRetryDeduplicated: "only the new messages of a partly duplicate publish are stored",
    UncommittedRetryDeduplicated: "a publish that is appended but uncommitted is not stored again",
    RestoredRetryDeduplicated: "a publish stored before the restored checkpoint or snapshot is not stored again",
    OutOfOrderPublishRefused: "a publish that would overtake an earlier one from its producer is refused",
    EvictedProducerRefused: "a retry from an evicted producer is refused",
    InvalidPublishRefused: "a publish without messages or with invalid sequence numbers is refused",
    // Consumers (guarantees G3, G5, G6).
    StaleEpochSettleRefused: "a settle of a delivery from another epoch is refused",
    DetachedSettleRefused: "a settle from a detached consumer is refused",
    NotHeldSettleRefused: "a settle of messages that the consumer does not hold is refused",
    ConflictingClaimRefused: "a claim of messages that another consumer holds or is settling is not granted",
    ClaimReportsSettled: "a claim of settled messages reports them as settled",
    OversizedClaimRefused: "a claim of more messages than can be in flight is refused",
    PrefetchLimitsDelivery: "a consumer at its prefetch limit gets no more messages",
    FullOutboxPausesDelivery: "a consumer whose outbox is full gets no messages",
    MarkedAsRedelivered: "messages that an older epoch may have delivered are marked as redelivered",
    SingleActive: "only the single active consumer gets messages",
    RequeueBeforeNextActiveConsumer: "a single active consumer's unsettled messages are requeued before its successor gets any",
    PullLimitsDelivery: "a pull consumer gets no more messages than it requested",
    RevokeAfterAckTimeout: "messages are revoked from a consumer after its ack timeout",
    PurgeSparesUnacked: "a purge spares messages that consumers hold",
    PurgingNotDelivered: "messages that a purge will remove are no longer delivered",
    DeliveryLimit: "a message that has reached the delivery limit is not redelivered",
    RedeliveryWaitsForRetryDelay: "a requeued message is not redelivered before its retry delay has passed",
    // Scheduled messages and groups (guarantees G14 and G15).
    ScheduledWaits: "a scheduled message is not released before it is due",
    GroupWaitsForHead: "a message is not delivered while its group has an older one",
    IndexRebuilt: "a restored queue reads its due times and groups from the log",

    // Length limits.
    FullQueueRefusesPublish: "a full queue refuses publishes, if configured to",
    OldestDropped: "a queue over its length limit drops its oldest messages, but none that consumers hold",
    UnroutableDeadLetterKept: "an unroutable dead letter is kept and skipped",
    // Message expiry (TTL).
    ExpiredNotDelivered: "expired messages are no longer delivered",
    ExpireOnRequeue: "a message that expires while a consumer holds it is removed when it is requeued",
    ExpiredDispatchRevoked: "a message that expires between dispatch and delivery is revoked",
}

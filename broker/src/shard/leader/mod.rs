//! Leader-only state of a queue: waiting requests, attached consumers and replication streams.

pub(super) mod attach;
mod barrier;
pub(crate) mod batch_slicer;
pub mod browse;
pub(super) mod clock;
pub(super) mod coalesce;
mod consumer_log;
pub(super) mod delete;
pub(super) mod deliver;
pub(super) mod isolation;
pub(super) mod lease;
mod publish;
pub(super) mod pull;
pub(super) mod relayed;
pub(super) mod requests;
mod settle;
pub(super) mod stream;
pub mod takeover;
pub(super) mod trace;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::client::{RequeueCause, Settlement};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerLife, Epoch, Offset, OffsetRange};
use bellwether_protocol::names::QueueName;
use tokio::sync::oneshot;

use super::features::auto_delete::UsageTracker;
use super::features::dead_letter::TransferState;
use super::features::expiry::ExpiryTimers;
use super::features::message_move::PendingMoves;
use super::input::{
    AttachConsumer, ConsumerKey, ConsumerSettle, Lease, PublishOrigin, QueuePublish,
};
use super::sample::QueueCounters;
use barrier::Barriers;
use delete::HeldDelete;
use deliver::Consumer;
use relayed::{ActiveConsumers, Relayed};
use stream::Stream;
use takeover::Takeover;
use trace::TracedMessages;

/// Maximum publishes held until a new leader serves, which takes one round trip to its followers.
/// Further ones get a retryable error.
const HELD_PUBLISHES_MAX: usize = 4096;
/// Maximum settles held during a leadership move. Beyond it the consumer is closed and claims its
/// messages at the next leader.
const HELD_SETTLES_MAX: usize = 4096;
/// Maximum attaches held until a new leader serves. Further consumers are told to look up the
/// leader again.
const HELD_ATTACHES_MAX: usize = 4096;
/// Maximum claim ranges, at 16 bytes each, across all held attaches.
const HELD_CLAIM_RANGES_MAX: usize = 1_000_000;

/// State that exists only while this broker leads the queue.
pub(crate) struct Leader {
    pub epoch: Epoch,
    /// When this leader term began.
    pub since: Instant,
    /// The queue's counters at that time.
    pub counters_before: QueueCounters,
    /// Set once everything in the log at the start of the term is committed and applied.
    pub serving: bool,
    /// Set once the epoch start is committed: the epoch, `deliver_from`, and the offset to apply
    /// before serving.
    pub serve_at: Option<(Epoch, Instant, Offset)>,
    /// When consumers may attach. By then every deposed leader's lease has expired.
    pub deliver_from: Instant,
    /// Set while the previous leader's consumers may still return.
    pub takeover: Option<Takeover>,
    pub lease: Lease,
    /// Requests whose records are appended but not committed, in log order.
    pub waiting: VecDeque<CommitWait>,
    pub held_publishes: Vec<QueuePublish>,
    pub held_attaches: Vec<(AttachConsumer, Option<Relayed>)>,
    pub held_settles: Vec<HeldSettle>,
    pub consumers: BTreeMap<ConsumerKey, Consumer>,
    /// How many of `consumers` are not relayed.
    pub native_consumers: usize,
    /// The subset of `consumers` that counts as using the queue.
    pub active: ActiveConsumers,
    pub barriers: Barriers,
    /// Consumers with newly committed settles in this turn. Avoids a scan of all consumers.
    pub settles_to_confirm: Vec<ConsumerKey>,
    /// The settles that are not appended yet, which become one record per kind.
    pub settling: SettleBatch,
    /// The end of the last record of settles.
    pub settles_end: Offset,
    pub streams: BTreeMap<BrokerLife, Stream>,
    /// For each follower that started from an empty log, the log end at that time. At most one
    /// entry per broker with a replica.
    pub rebuild_until: BTreeMap<BrokerId, Offset>,
    /// The offset of the latest snapshot that was served. Its receiver needs the log from there on.
    pub snapshot_at: Option<Offset>,
    /// Followers must be sent the new high watermark.
    pub high_watermark_moved: bool,
    /// The queue is being deleted: nothing is accepted, confirmed or delivered.
    pub deleting: bool,
    /// A delete that is waiting for a pending state change or move.
    pub held_delete: Option<HeldDelete>,
    /// The message counts of committed purges, for their waiters.
    pub purged: VecDeque<u64>,
    pub expiry: ExpiryTimers,
    pub transfer: TransferState,
    pub usage: UsageTracker,
    pub moves: PendingMoves,
    /// Consumers whose pull may be ready to complete.
    pub pulling: BTreeSet<ConsumerKey>,
    pub traced: TracedMessages,
}

/// The ranges settled in this turn, by kind of settlement.
#[derive(Default)]
pub(crate) struct SettleBatch {
    pub acks: Vec<OffsetRange>,
    pub rejects: Vec<OffsetRange>,
    pub requeues: BTreeMap<RequeueCause, Vec<OffsetRange>>,
    /// The consumers and settle numbers to confirm on commit.
    pub to_confirm: Vec<(ConsumerKey, u64)>,
}

impl SettleBatch {
    pub fn add(&mut self, settle: &ConsumerSettle, ranges: Vec<OffsetRange>) {
        match settle.settlement {
            Settlement::Ack => self.acks.extend(ranges),
            Settlement::Reject => self.rejects.extend(ranges),
            Settlement::Return => self.requeues.entry(settle.cause).or_default().extend(ranges),
            // Moves are appended as transfer records instead.
            Settlement::Move => {}
        }
    }
}

/// A consumer request held during a leadership move or delete.
pub(crate) enum HeldSettle {
    Settle(ConsumerSettle),
    Detach(ConsumerKey),
}

/// The error for a settle that was not applied because the leadership moved. The consumer can claim
/// and settle the messages at the new leader.
pub(crate) fn handover_error(queue: &QueueName) -> ErrorBody {
    let text = format!("queue {queue} is being handed over or deleted");
    ErrorBody::not_done(ErrorCode::NotLeader, text)
}

/// A request that waits for the log to be committed up to `end`.
pub(crate) struct CommitWait {
    pub end: Offset,
    pub waiter: Waiter,
}

pub(crate) enum Waiter {
    Publish { origin: Arc<dyn PublishOrigin>, token: u64 },
    Settle { consumer: ConsumerKey, number: u64 },
    Purge { reply: oneshot::Sender<Result<u64, ErrorBody>> },
}

impl Leader {
    pub fn new(epoch: Epoch, now: Instant) -> Leader {
        Leader {
            epoch,
            since: now,
            counters_before: QueueCounters::default(),
            serving: false,
            serve_at: None,
            deliver_from: now,
            takeover: None,
            lease: Lease::default(),
            waiting: VecDeque::new(),
            held_publishes: Vec::new(),
            held_attaches: Vec::new(),
            held_settles: Vec::new(),
            consumers: BTreeMap::new(),
            native_consumers: 0,
            active: ActiveConsumers::default(),
            barriers: Barriers::default(),
            settles_to_confirm: Vec::new(),
            settling: SettleBatch::default(),
            settles_end: Offset(0),
            streams: BTreeMap::new(),
            rebuild_until: BTreeMap::new(),
            snapshot_at: None,
            high_watermark_moved: false,
            deleting: false,
            held_delete: None,
            purged: VecDeque::new(),
            expiry: ExpiryTimers::default(),
            transfer: TransferState::default(),
            usage: UsageTracker::new(now),
            moves: PendingMoves::default(),
            pulling: BTreeSet::new(),
            traced: TracedMessages::default(),
        }
    }

    pub fn hold_publish(&mut self, publish: QueuePublish) -> Option<QueuePublish> {
        if self.held_publishes.len() < HELD_PUBLISHES_MAX {
            self.held_publishes.push(publish);
            return None;
        }
        Some(publish)
    }

    pub fn hold_attach(
        &mut self,
        attach: AttachConsumer,
        relayed: Option<Relayed>,
    ) -> Option<AttachConsumer> {
        let ranges =
            |attach: &AttachConsumer| attach.claim.as_ref().map_or(0, |claim| claim.ranges.len());
        let held: usize = self.held_attaches.iter().map(|(held, _)| ranges(held)).sum();
        if self.held_attaches.len() < HELD_ATTACHES_MAX
            && held + ranges(&attach) <= HELD_CLAIM_RANGES_MAX
        {
            self.held_attaches.push((attach, relayed));
            return None;
        }
        Some(attach)
    }

    /// Holds a settle until the leadership is decided. If too many are held, the consumer is
    /// closed. Rejecting only this settle would not work, because settle confirms are cumulative.
    pub fn hold_settle(&mut self, now: Instant, settle: ConsumerSettle, queue: &QueueName) {
        let Some(consumer) = self.consumers.get(&settle.consumer) else { return };
        if consumer.detaching {
            return;
        }
        if self.held_settles.len() < HELD_SETTLES_MAX {
            return self.held_settles.push(HeldSettle::Settle(settle));
        }
        consumer.sink.closed(handover_error(queue));
        self.usage.consumers_redirected(now);
        self.hold_detach(settle.consumer);
    }

    /// Holds a detach behind the consumer's held settles, at most once per consumer.
    pub fn hold_detach(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.consumers.get_mut(&key).filter(|consumer| !consumer.detaching)
        {
            consumer.detaching = true;
            self.held_settles.push(HeldSettle::Detach(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use bellwether_protocol::client::{Claim, ConsumerAttached, DeliveredRun};
    use bellwether_protocol::ids::QueueId;

    use super::super::input::ConsumerSink;
    use super::*;

    /// Counts how often it was closed.
    #[derive(Default)]
    struct Sink {
        closed: AtomicU32,
    }

    impl ConsumerSink for Sink {
        fn attached(&self, _attached: ConsumerAttached) {}
        fn deliver(&self, _epoch: Epoch, _lease: Lease, _runs: Vec<DeliveredRun>) -> bool {
            true
        }
        fn settled(&self, up_to: u64) {
            panic!("held settles up to {up_to} should not be confirmed");
        }
        fn settle_failed(&self, number: u64, _error: ErrorBody) {
            panic!("settle {number} failed alone; the consumer should be closed instead");
        }
        fn closed(&self, error: ErrorBody) {
            assert_eq!(error.code, ErrorCode::NotLeader);
            self.closed.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn settle(key: u64, number: u64) -> ConsumerSettle {
        ConsumerSettle {
            queue: QueueId(uuid::Uuid::from_u128(1)),
            consumer: ConsumerKey(key),
            number,
            epoch: Epoch(1),
            settlement: Settlement::Ack,
            ranges: vec![OffsetRange::new(Offset(number), Offset(number + 1))],
            to: None,
            revocations_seen: None,
            cause: Default::default(),
        }
    }

    /// More settles arrive during a pending handover than the leader can hold. Confirmations are
    /// cumulative, so if the handover were abandoned, confirming a later settle would also confirm
    /// one that was merely rejected (guarantee G3).
    #[test]
    fn consumer_is_closed_when_its_settles_exceed_the_hold_limit() {
        let queue = QueueName::new("orders").unwrap();
        let now = Instant::now();
        let mut leader = Leader::new(Epoch(1), now);
        let sinks: [Arc<Sink>; 2] = Default::default();
        for (key, sink) in (0..).zip(&sinks) {
            let sink = Arc::clone(sink) as Arc<dyn ConsumerSink>;
            leader.consumers.insert(ConsumerKey(key), Consumer::new(sink, 0));
        }
        for number in 0..HELD_SETTLES_MAX as u64 {
            leader.hold_settle(now, settle(0, number), &queue);
        }
        leader.hold_detach(ConsumerKey(0));
        for number in 0..3 {
            leader.hold_settle(now, settle(1, number), &queue);
        }
        leader.hold_detach(ConsumerKey(1));
        let closed = sinks.each_ref().map(|sink| sink.closed.load(Ordering::Relaxed));
        assert_eq!(closed, [0, 1]);
        let detached = |held: &HeldSettle| match held {
            HeldSettle::Detach(key) => Some(key.0),
            HeldSettle::Settle(settle) => {
                assert_eq!(settle.consumer.0, 0);
                None
            }
        };
        let detached: Vec<u64> = leader.held_settles.iter().filter_map(detached).collect();
        assert_eq!((leader.held_settles.len(), detached), (HELD_SETTLES_MAX + 2, vec![0, 1]));
    }

    fn attach(ranges: usize) -> AttachConsumer {
        let queue = QueueId(uuid::Uuid::from_u128(1));
        let ranges = vec![OffsetRange::new(Offset(0), Offset(1)); ranges];
        let (reply, _) = oneshot::channel();
        AttachConsumer {
            history: None,
            queue,
            consumer: ConsumerKey(1),
            prefetch: 1,
            prefetch_bytes: 0,
            claim: Some(Box::new(Claim { queue, epoch: Epoch(1), ranges })),
            priority: 0,
            terms: bellwether_protocol::client::ConsumerTerms::default(),
            sink: Arc::new(Sink::default()),
            reply,
        }
    }

    #[test]
    fn held_attaches_and_their_claimed_ranges_are_bounded() {
        let mut leader = Leader::new(Epoch(1), Instant::now());
        let few =
            (0..2 * HELD_ATTACHES_MAX).filter(|_| leader.hold_attach(attach(1), None).is_none());
        assert_eq!(few.count(), HELD_ATTACHES_MAX);

        let mut leader = Leader::new(Epoch(1), Instant::now());
        let large = (0..200).filter(|_| leader.hold_attach(attach(10_000), None).is_none());
        assert_eq!(large.count(), HELD_CLAIM_RANGES_MAX / 10_000);
    }
}

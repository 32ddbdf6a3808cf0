//! What a queue's leader keeps beside its copy: who waits for it, who is attached, and whom it streams to.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::client::Settlement;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerLife, Epoch, Offset, OffsetRange};
use bellwether_protocol::names::QueueName;
use tokio::sync::oneshot;

use super::delete::HeldDelete;
use super::deliver::Consumer;
use super::input::{
    AttachConsumer, ConsumerKey, ConsumerSettle, Lease, PublishOrigin, QueuePublish,
};
use super::letters::Posting;
use super::moving::Moves;
use super::stream::Stream;
use super::trace::Traced;
use super::unused::Unused;

/// Publishes that wait for a new leader to serve. Each waits for one round of its followers; beyond it they are refused, to be tried again.
const HELD_PUBLISHES_MAX: usize = 4096;
/// Settles that wait while the leadership is about to move; beyond it their consumers are closed, and claim at the next leader.
const HELD_SETTLES_MAX: usize = 4096;
/// Consumers that wait for a new leader to serve. Each waits as a publish does; beyond it they are sent to look for the leader again.
const HELD_ATTACHES_MAX: usize = 4096;
/// Ranges in the claims of all of them, 16 bytes each.
const HELD_CLAIM_RANGES_MAX: usize = 1_000_000;

/// What exists only while this broker leads the queue.
pub(crate) struct Leader {
    pub epoch: Epoch,
    /// When it began to lead.
    pub since: Instant,
    /// Set when everything the log held at the start is committed.
    pub serves: bool,
    /// The high watermark has passed the epoch start: serve once everything up to this offset is applied.
    pub serve_at: Option<(Epoch, Instant, Offset)>,
    /// From when on consumers are attached: no deposed leader delivers any more.
    pub deliver_from: Instant,
    /// From when on it hands out: consumers that were with its predecessor have had time to come and claim what they hold.
    pub dispatch_from: Instant,
    pub lease: Lease,
    /// Appended, not committed: in order of the log.
    pub waiting: VecDeque<Waiting>,
    pub held_publishes: Vec<QueuePublish>,
    pub held_attaches: Vec<AttachConsumer>,
    pub held_settles: Vec<HeldSettle>,
    pub consumers: BTreeMap<ConsumerKey, Consumer>,
    /// Consumers that hear in this turn what of theirs is settled: thousands may have nothing to hear.
    pub tell_settled: Vec<ConsumerKey>,
    /// Settles of this turn, merged into one record each.
    pub settling: Settling,
    pub streams: BTreeMap<BrokerLife, Stream>,
    /// Where the log ended when these followers began with nothing: an entry for each broker with a copy at most.
    pub anew: BTreeMap<BrokerId, Offset>,
    /// The high watermark moved: followers have to hear of it.
    pub tell_committed: bool,
    /// The queue is being deleted: nothing is taken, confirmed or delivered.
    pub deleting: bool,
    /// It is to be, as soon as a change of its state is decided that is under way.
    pub held_delete: Option<HeldDelete>,
    /// What committed purges took, for those who wait for them.
    pub purged: VecDeque<u64>,
    /// When it was last written down what has expired.
    pub removed_at: Option<Instant>,
    /// When the next message expires, as far as was known when it was looked for the last time.
    pub expires_at: Option<Instant>,
    pub posting: Posting,
    pub unused: Unused,
    pub moves: Moves,
    /// Consumers with a pull that may have to be answered.
    pub pulling: BTreeSet<ConsumerKey>,
    pub traced: Traced,
}

/// Ranges settled in this turn, by what becomes of them.
#[derive(Default)]
pub(crate) struct Settling {
    pub acks: Vec<OffsetRange>,
    pub rejects: Vec<OffsetRange>,
    pub returns: Vec<OffsetRange>,
    /// Who is to be told when they are committed.
    pub told: Vec<(ConsumerKey, u64)>,
}

impl Settling {
    pub fn add(&mut self, settlement: Settlement, ranges: Vec<OffsetRange>) {
        match settlement {
            Settlement::Ack => self.acks.extend(ranges),
            Settlement::Reject => self.rejects.extend(ranges),
            Settlement::Return => self.returns.extend(ranges),
            // By records of their own: see `moving.rs`.
            Settlement::Move => {}
        }
    }
}

/// What consumers asked for while the leadership was about to move, in their order.
pub(crate) enum HeldSettle {
    Settle(ConsumerSettle),
    Detach(ConsumerKey),
}

/// Why a settle was not done whose queue somebody else leads now: who claims what it held there can settle it there.
pub(crate) fn handed_over(queue: &QueueName) -> ErrorBody {
    let words = format!("queue {queue} is being handed over or deleted");
    ErrorBody::not_done(ErrorCode::NotLeader, words)
}

/// Somebody who waits until the log is committed up to `end`.
pub(crate) struct Waiting {
    pub end: Offset,
    pub who: Waiter,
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
            serves: false,
            serve_at: None,
            deliver_from: now,
            dispatch_from: now,
            lease: Lease::default(),
            waiting: VecDeque::new(),
            held_publishes: Vec::new(),
            held_attaches: Vec::new(),
            held_settles: Vec::new(),
            consumers: BTreeMap::new(),
            tell_settled: Vec::new(),
            settling: Settling::default(),
            streams: BTreeMap::new(),
            anew: BTreeMap::new(),
            tell_committed: false,
            deleting: false,
            held_delete: None,
            purged: VecDeque::new(),
            removed_at: None,
            expires_at: None,
            posting: Posting::default(),
            unused: Unused::begins(now, false),
            moves: Moves::default(),
            pulling: BTreeSet::new(),
            traced: Traced::default(),
        }
    }

    pub fn hold_publish(&mut self, publish: QueuePublish) -> Option<QueuePublish> {
        if self.held_publishes.len() < HELD_PUBLISHES_MAX {
            self.held_publishes.push(publish);
            return None;
        }
        Some(publish)
    }

    pub fn hold_attach(&mut self, attach: AttachConsumer) -> Option<AttachConsumer> {
        let ranges =
            |attach: &AttachConsumer| attach.claim.as_ref().map_or(0, |claim| claim.ranges.len());
        let held: usize = self.held_attaches.iter().map(ranges).sum();
        if self.held_attaches.len() < HELD_ATTACHES_MAX
            && held + ranges(&attach) <= HELD_CLAIM_RANGES_MAX
        {
            self.held_attaches.push(attach);
            return None;
        }
        Some(attach)
    }

    /// Keeps a settle until it is known who leads. A consumer for whose settles there is no room is closed, and not refused: the
    /// answers to its later ones would seem to be about this one too.
    pub fn hold_settle(&mut self, now: Instant, settle: ConsumerSettle, queue: &QueueName) {
        let Some(consumer) = self.consumers.get(&settle.consumer) else { return };
        if consumer.leaving {
            return;
        }
        if self.held_settles.len() < HELD_SETTLES_MAX {
            return self.held_settles.push(HeldSettle::Settle(settle));
        }
        consumer.sink.closed(handed_over(queue));
        self.unused.sent_away(now);
        self.hold_detach(settle.consumer);
    }

    /// The same for one that leaves: behind what it has settled. One for each consumer at most.
    pub fn hold_detach(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.consumers.get_mut(&key).filter(|consumer| !consumer.leaving) {
            consumer.leaving = true;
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
            panic!("settles up to {up_to} are held, not done");
        }
        fn settle_failed(&self, number: u64, _error: ErrorBody) {
            panic!("settle {number} must not be told apart from its neighbours");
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
            take_backs: None,
        }
    }

    /// While a move is undecided more settles come than are held. If it is given up, a later settle of the same consumer is
    /// confirmed with "everything up to this": one in between that was only refused would seem settled as well (promise G3).
    #[test]
    fn a_consumer_whose_settles_find_no_room_is_closed_and_none_of_its_later_ones_is_taken() {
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
    fn consumers_that_wait_for_a_leader_are_few_and_so_are_the_ranges_that_they_claim() {
        let mut leader = Leader::new(Epoch(1), Instant::now());
        let few = (0..2 * HELD_ATTACHES_MAX).filter(|_| leader.hold_attach(attach(1)).is_none());
        assert_eq!(few.count(), HELD_ATTACHES_MAX);

        let mut leader = Leader::new(Epoch(1), Instant::now());
        let large = (0..200).filter(|_| leader.hold_attach(attach(10_000)).is_none());
        assert_eq!(large.count(), HELD_CLAIM_RANGES_MAX / 10_000);
    }
}

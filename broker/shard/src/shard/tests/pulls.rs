//! Pulls, ack timeouts and message moves on a queue's leader.

use bellwether_protocol::client::{Claim, ConsumerTerms, Extend, Settlement};
use bellwether_protocol::ids::{ConsumerHandle, Offset, OffsetRange};
use bellwether_protocol::message::MessageBlock;
use bytes::Bytes;

use super::super::input::{
    ConsumerExtend, ConsumerRelease, ConsumerSettle, ConsumerTake, DeletePermit,
};
use super::isolation::OutcomeRecorder;
use super::*;
use crate::shard::work_queue::message_move::MOVE_BYTES_MAX;
use bellwether_telemetry::memory::{Pool, PoolLimits};

/// An event that a consumer received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ConsumerEvent {
    ClaimSettled(u64, u64),
    Given(u64, u64),
    Pulled(u64),
    Revoked(u64, u64),
    Settled(u64),
    Failed(u64, ErrorCode),
}

#[derive(Default)]
pub(super) struct EventRecorder(
    Mutex<Vec<ConsumerEvent>>,
    /// Whether the consumer's outbox is full after every delivery.
    AtomicBool,
);

impl EventRecorder {
    fn record(&self, event: ConsumerEvent) {
        self.0.lock().push(event);
    }

    pub(super) fn sent(&self) -> Vec<ConsumerEvent> {
        std::mem::take(&mut *self.0.lock())
    }

    /// The first and end offsets of each delivery.
    pub(super) fn offsets_given(&self) -> Vec<(u64, u64)> {
        let given = |event: &ConsumerEvent| match event {
            ConsumerEvent::Given(first, end) => Some((*first, *end)),
            _ => None,
        };
        self.0.lock().iter().filter_map(given).collect()
    }

    pub(super) fn has_received(&self, event: &ConsumerEvent) -> bool {
        self.0.lock().contains(event)
    }
}

impl ConsumerSink for EventRecorder {
    fn attached(&self, attached: ConsumerAttached) {
        for range in attached.settled {
            self.record(ConsumerEvent::ClaimSettled(range.first.0, range.end.0));
        }
    }
    fn deliver(&self, _epoch: Epoch, _lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        for run in runs {
            let end = run.first.0 + u64::from(run.messages.count());
            self.record(ConsumerEvent::Given(run.first.0, end));
        }
        !self.1.load(Relaxed)
    }
    fn settled(&self, up_to: u64) {
        self.record(ConsumerEvent::Settled(up_to));
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        self.record(ConsumerEvent::Failed(number, error.code));
    }
    fn pulled(&self, total: u64, _ready: Option<u64>) {
        self.record(ConsumerEvent::Pulled(total));
    }
    fn revoked(&self, ranges: Vec<OffsetRange>) {
        for range in ranges {
            self.record(ConsumerEvent::Revoked(range.first.0, range.end.0));
        }
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

pub(super) const MOVE_TARGET: QueueId = QueueId(Uuid::from_u128(0xdead));

impl World {
    /// A leader whose queue holds `messages` messages, one per batch.
    pub(super) async fn with_messages(messages: u64) -> World {
        // Some tests publish large messages.
        let mut world = World::with(|config| config.segment_bytes = 16 * 1024 * 1024);
        world.reads(state(Some(1), &[1]), 0);
        world.serves().await;
        let producer = Arc::new(OutcomeRecorder::default());
        for number in 0..messages {
            world.publishes_for(&producer, number);
            world.until(|_| producer.has_heard()).await;
            producer.sent();
        }
        world
    }

    pub(super) fn attaches_with(&mut self, terms: ConsumerTerms) -> Arc<EventRecorder> {
        self.attaches_as(EventRecorder::default(), terms)
    }

    fn attaches_as(&mut self, recorder: EventRecorder, terms: ConsumerTerms) -> Arc<EventRecorder> {
        let sink = Arc::new(recorder);
        let answer = self.request_claim(ConsumerKey(1), sink.clone(), terms, None);
        self.await_attach(answer).unwrap();
        sink
    }

    pub(super) fn request_claim(
        &mut self,
        consumer: ConsumerKey,
        sink: Arc<EventRecorder>,
        terms: ConsumerTerms,
        claim: Option<Claim>,
    ) -> AttachAnswer {
        let (reply, answer) = oneshot::channel();
        self.at(1_000);
        self.shard.handle_input(ShardInput::Attach(AttachConsumer {
            history: None,
            queue: QUEUE,
            consumer,
            prefetch: 100,
            prefetch_bytes: 0,
            claim: claim.map(Box::new),
            priority: 0,
            terms,
            sink,
            reply,
        }));
        self.shard.end_turn();
        answer
    }

    /// Sets the shard's clock to `ms` milliseconds from now.
    pub(super) fn at(&mut self, ms: u64) {
        self.shard.context.begin(Instant::now() + Duration::from_millis(ms));
    }

    fn pulls(&mut self, messages: u32, waits: bool) {
        let consumer = ConsumerKey(1);
        self.shard.handle_input(ShardInput::Pull { queue: QUEUE, consumer, messages, waits });
        self.shard.end_turn();
    }

    fn extends(&mut self, (first, end): (u64, u64)) -> Result<(), ErrorCode> {
        let ranges = vec![OffsetRange::new(Offset(first), Offset(end))];
        let extend = Extend { consumer: ConsumerHandle(1), epoch: Epoch(1), for_ms: 5_000, ranges };
        let (reply, mut answered) = oneshot::channel();
        let consumer = ConsumerKey(1);
        self.shard.handle_input(ShardInput::Extend(ConsumerExtend {
            queue: QUEUE,
            consumer,
            extend,
            reply,
        }));
        answered.try_recv().unwrap().map_err(|error| error.code)
    }

    fn releases(&mut self, prefetch: u32, keep: Option<(u64, u64)>) {
        let keep = keep.map(|(first, end)| vec![OffsetRange::new(Offset(first), Offset(end))]);
        let (reply, mut answered) = oneshot::channel();
        let consumer = ConsumerKey(1);
        let release = ConsumerRelease { queue: QUEUE, consumer, prefetch, keep, reply };
        self.shard.handle_input(ShardInput::Release(release));
        self.shard.end_turn();
        answered.try_recv().unwrap().unwrap();
    }

    pub(super) fn settles(&mut self, number: u64, settlement: Settlement, messages: (u64, u64)) {
        self.shard.handle_input(ShardInput::Settle(vec![settle(number, settlement, messages)]));
        self.shard.end_turn();
    }
}

pub(super) fn settle(
    number: u64,
    settlement: Settlement,
    (first, end): (u64, u64),
) -> ConsumerSettle {
    ConsumerSettle {
        queue: QUEUE,
        consumer: ConsumerKey(1),
        number,
        epoch: Epoch(1),
        settlement,
        ranges: vec![OffsetRange::new(Offset(first), Offset(end))],
        to: (settlement == Settlement::Move).then_some(MOVE_TARGET),
        revocations_seen: None,
        step: None,
        annotations: None,
        retry_after_ms: None,
        cause: Default::default(),
    }
}

#[tokio::test]
async fn pull_returns_the_ready_messages_and_waits_only_if_asked_to() {
    let mut world = World::with_messages(3).await;
    let pulls = ConsumerTerms { pulls: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(pulls);
    assert_eq!(consumer.sent(), [], "nothing should be delivered without a pull");
    world.pulls(2, true);
    assert_eq!(
        consumer.sent(),
        [ConsumerEvent::Given(1, 2), ConsumerEvent::Given(2, 3), ConsumerEvent::Pulled(2)]
    );
    world.pulls(10, false);
    assert_eq!(consumer.sent(), [ConsumerEvent::Given(3, 4), ConsumerEvent::Pulled(3)]);
    world.pulls(10, false);
    assert_eq!(
        consumer.sent(),
        [ConsumerEvent::Pulled(3)],
        "a pull on an empty queue should complete with no messages"
    );
    world.pulls(10, true);
    assert_eq!(consumer.sent(), []);
    let producer = Arc::new(OutcomeRecorder::default());
    world.publishes_for(&producer, 9);
    world.in_time(|_| consumer.has_received(&ConsumerEvent::Pulled(4))).await;
    assert_eq!(consumer.sent(), [ConsumerEvent::Given(5, 6), ConsumerEvent::Pulled(4)]);
    producer.sent();
    world.pulls(10, true);
    world.pulls(0, false);
    assert_eq!(
        consumer.sent(),
        [ConsumerEvent::Pulled(4), ConsumerEvent::Pulled(4)],
        "the second pull should cancel the waiting one"
    );
    world.publishes_for(&producer, 10);
    world.in_time(|_| producer.has_heard()).await;
    assert_eq!(consumer.sent(), []);
}

/// With ten thousand waiting clients, checking every pull on each pull or publish is too slow.
#[tokio::test]
async fn waiting_pull_is_checked_only_when_it_is_assigned_messages() {
    let mut world = World::with_messages(0).await;
    let consumer = world.attaches_with(ConsumerTerms { pulls: true, ..ConsumerTerms::default() });
    let looked_at =
        |world: &World| world.shard.queues[&QUEUE].service_as::<WorkQueue>().pulling_count();
    world.pulls(10, true);
    assert_eq!((consumer.sent(), looked_at(&world)), (vec![], 0));
    world.publishes_for(&Arc::new(OutcomeRecorder::default()), 1);
    world.in_time(|_| consumer.has_received(&ConsumerEvent::Pulled(1))).await;
    assert_eq!(
        (consumer.sent(), looked_at(&world)),
        (vec![ConsumerEvent::Given(2, 3), ConsumerEvent::Pulled(1)], 0)
    );
}

/// The kept message stays with its consumer (G6), and the others return in order (G5).
#[tokio::test]
async fn release_returns_unseen_messages_without_a_record_or_an_ack_timer() {
    use ConsumerEvent::{Given, Revoked, Settled};

    let mut world = World::with_messages(3).await;
    let consumer =
        world.attaches_with(ConsumerTerms { ack_timeout_ms: 5_000, ..ConsumerTerms::default() });
    assert_eq!(consumer.sent(), [Given(1, 2), Given(2, 3), Given(3, 4)]);
    let log_end = world.shard.context.logs.end(QUEUE);
    world.releases(0, Some((1, 2)));
    assert_eq!(consumer.sent(), [Revoked(2, 4)]);
    assert_eq!(world.shard.context.logs.end(QUEUE), log_end);

    // This ack crossed the release.
    let ack = ConsumerSettle { revocations_seen: Some(0), ..settle(1, Settlement::Ack, (1, 2)) };
    world.shard.handle_input(ShardInput::Settle(vec![ack]));
    world.shard.end_turn();
    world.until(|_| consumer.has_received(&Settled(1))).await;
    assert_eq!(consumer.sent(), [Settled(1)]);
    assert_eq!(world.shard.queues[&QUEUE].log().machine().next_ack_deadline(), None);
    world.at(1_000);
    world.releases(1, None);
    assert_eq!(consumer.sent(), [Given(2, 3)]);
}

/// The queue is otherwise idle, so a timer alone must trigger the revocation.
#[tokio::test]
async fn ack_timeout_requeues_the_message_and_notifies_the_consumer() {
    let mut world = World::with_messages(2).await;
    let consumer =
        world.attaches_with(ConsumerTerms { ack_timeout_ms: 5_000, ..ConsumerTerms::default() });
    assert_eq!(consumer.sent(), [ConsumerEvent::Given(1, 2), ConsumerEvent::Given(2, 3)]);
    world.settles(1, Settlement::Ack, (1, 2));
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(1))).await;
    consumer.sent();
    let later = |world: &mut World, ms| {
        let now = Instant::now() + Duration::from_millis(ms);
        world.shard.turn(now, WakeReason::Tick, [], []);
    };
    later(&mut world, 4_000);
    assert_eq!(consumer.sent(), []);
    later(&mut world, 7_000);
    assert_eq!(consumer.sent(), [ConsumerEvent::Revoked(2, 3)]);
    world.settles(2, Settlement::Ack, (2, 3));
    assert!(
        consumer.has_received(&ConsumerEvent::Failed(2, ErrorCode::Stale)),
        "{:?}",
        consumer.sent()
    );
    let returned = |world: &World| world.shard.queues[&QUEUE].log().machine().counts().delivered;
    world.until(|world| returned(world) == 1).await;
}

/// Otherwise the stale settle would requeue the redelivery, and another consumer could receive the
/// message while this one is processing it (guarantee G6).
#[tokio::test]
async fn settle_that_races_a_revocation_does_not_settle_the_redelivery() {
    let mut world = World::with_messages(1).await;
    let consumer =
        world.attaches_with(ConsumerTerms { ack_timeout_ms: 600_000, ..ConsumerTerms::default() });
    consumer.sent();
    world.shard.turn(Instant::now() + Duration::from_secs(1_000), WakeReason::Tick, [], []);
    world.in_time(|_| consumer.has_received(&ConsumerEvent::Given(1, 2))).await;
    assert_eq!(consumer.sent(), [ConsumerEvent::Revoked(1, 2), ConsumerEvent::Given(1, 2)]);
    let of_first =
        ConsumerSettle { revocations_seen: Some(0), ..settle(1, Settlement::Return, (1, 2)) };
    let of_second =
        ConsumerSettle { revocations_seen: Some(1), ..settle(2, Settlement::Ack, (1, 2)) };
    world.shard.handle_input(ShardInput::Settle(vec![of_first, of_second]));
    world.shard.end_turn();
    assert_eq!(consumer.sent(), [ConsumerEvent::Failed(1, ErrorCode::Stale)]);
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(2))).await;
}

/// The client is not reading, so its remaining messages wait for outbox space. If they were settled
/// or reassigned first, they could be gone from the log when their read starts, which would stop
/// this replica and each later leader.
#[tokio::test]
async fn settle_or_extend_of_messages_not_yet_sent_is_rejected() {
    let mut world = World::with_messages(3).await;
    // Memory pressure keeps each delivery small.
    let metrics = world.shard.context.environment.metrics.clone();
    metrics.memory.set_limits(PoolLimits::split(64 * 1024, 1, 1));
    metrics.memory.held(Pool::Outboxes).set(1024 * 1024);
    let terms = ConsumerTerms { ack_timeout_ms: 5_000, moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_as(EventRecorder(Mutex::default(), AtomicBool::new(true)), terms);
    assert_eq!(consumer.sent(), [ConsumerEvent::Given(1, 2)]);
    assert_eq!(world.extends((1, 3)), Err(ErrorCode::Stale));
    assert_eq!(world.extends((1, 2)), Ok(()));
    let refused = [Settlement::Ack, Settlement::Return, Settlement::Move];
    for (number, settlement) in (1..).zip(refused) {
        world.settles(number, settlement, (2, 4));
        assert_eq!(
            consumer.sent(),
            [ConsumerEvent::Failed(number, ErrorCode::Stale)],
            "{settlement:?}"
        );
    }
    for offset in 2..4 {
        world.shard.handle_input(ShardInput::Drained { queue: QUEUE, consumer: ConsumerKey(1) });
        assert_eq!(consumer.sent(), [ConsumerEvent::Given(offset, offset + 1)]);
    }
    world.settles(9, Settlement::Ack, (1, 4));
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(9))).await;
}

#[tokio::test]
async fn move_waits_while_its_target_lacks_earlier_moved_messages() {
    let mut world = World::with_messages(2).await;
    let consumer = world.attaches_with(ConsumerTerms { moves: true, ..ConsumerTerms::default() });
    world.settles(1, Settlement::Move, (1, 2));
    world.defers_next_transfer().await;
    let retry = world.next_request().await;
    let end = world.end();
    world.settles(2, Settlement::Move, (2, 3));
    world.shard.turn(Instant::now(), WakeReason::Tick, [], []);
    assert_eq!((retry.backlog, world.end()), (Some(MOVE_TARGET), end));
    world.finish_transfer(&retry);
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(2))).await;
}

/// Settle confirmations are cumulative. Confirming an ack ahead of an earlier move would confirm
/// the move too.
#[tokio::test]
async fn settles_behind_a_pending_move_wait_for_it() {
    let mut world = World::with_messages(4).await;
    let moves = ConsumerTerms { moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(moves);
    consumer.sent();
    world.settles(1, Settlement::Move, (1, 2));
    world.in_time(|world| world.transfers_sent() == 1).await;
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(1))).await;
    world.settles(2, Settlement::Move, (2, 4));
    world.settles(3, Settlement::Ack, (4, 5));
    assert_eq!(
        consumer.sent(),
        [ConsumerEvent::Settled(1)],
        "only one transfer should be in flight"
    );
    let letters = world.take_transfer();
    assert_eq!((letters.parts[0].count(), &letters.parts[0].routes), (1, &vec![vec![MOVE_TARGET]]));
    world.finish_transfer(&letters);
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(3))).await;
    world.in_time(|world| world.transfers_sent() == 1).await;
    let letters = world.take_transfer();
    assert_eq!(letters.parts[0].count(), 2);
    let counts = |world: &World| world.shard.queues[&QUEUE].log().machine().counts();
    assert_eq!((counts(&world).settled, counts(&world).dead_letters_waiting), (2, 2));
    world.finish_transfer(&letters);
    world.in_time(|world| counts(world).settled == 4).await;
    let metrics = &world.shard.context.environment.metrics;
    assert_eq!((metrics.settled_messages.get(), metrics.dead_lettered_messages.get()), (4, 0));
}

/// A consumer's ack is lost, and another client moves the message. If the target queue is then
/// deleted, the message returns, so the consumer must not be told that its ack succeeded
/// (guarantee G3).
#[tokio::test]
async fn message_being_moved_is_reported_as_settled_only_to_moving_consumers() {
    let mut world = World::with_messages(2).await;
    let mover = world.attaches_with(ConsumerTerms { moves: true, ..ConsumerTerms::default() });
    world.settles(1, Settlement::Ack, (1, 2));
    world.settles(2, Settlement::Move, (2, 3));
    world.in_time(|_| mover.has_received(&ConsumerEvent::Settled(2))).await;
    for (key, moves, settled_below) in [(2, false, 2), (3, true, 3)] {
        let ranges = vec![OffsetRange::new(Offset(1), Offset(3))];
        let claim = Claim { queue: QUEUE, epoch: Epoch(1), ranges };
        let terms = ConsumerTerms { moves, ..ConsumerTerms::default() };
        let consumer = Arc::new(EventRecorder::default());
        let answer = world.request_claim(ConsumerKey(key), consumer.clone(), terms, Some(claim));
        world.await_attach(answer).unwrap();
        assert_eq!(
            consumer.sent(),
            [ConsumerEvent::ClaimSettled(1, settled_below)],
            "moves: {moves}"
        );
    }
}

/// A move to a full queue delays later settles. If their ack timeout still ran, work that was
/// finished in time would be redelivered.
#[tokio::test]
async fn timely_settle_is_not_revoked_while_it_waits_behind_a_move() {
    let mut world = World::with_messages(5).await;
    let terms = ConsumerTerms { ack_timeout_ms: 600_000, moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(terms);
    world.settles(1, Settlement::Move, (1, 2));
    world.in_time(|world| world.transfers_sent() == 1).await;
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(1))).await;
    consumer.sent();
    world.settles(2, Settlement::Move, (2, 3));
    world.settles(3, Settlement::Ack, (3, 4));
    let to_nowhere = ConsumerSettle { to: None, ..settle(4, Settlement::Move, (4, 5)) };
    world.shard.handle_input(ShardInput::Settle(vec![to_nowhere]));
    let began = Instant::now();
    let after = |seconds| began + Duration::from_secs(seconds);
    world.shard.turn(after(1_000), WakeReason::Tick, [], []);
    assert_eq!(consumer.sent(), [ConsumerEvent::Revoked(5, 6)]);
    let letters = world.take_transfer();
    world.finish_transfer(&letters);
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(3))).await;
    assert!(consumer.has_received(&ConsumerEvent::Failed(4, ErrorCode::InvalidOption)));
    assert!(!consumer.has_received(&ConsumerEvent::Revoked(4, 5)));
    world.shard.turn(after(2_000), WakeReason::Tick, [], []);
    assert!(
        consumer.has_received(&ConsumerEvent::Revoked(4, 5)),
        "a message whose settle was rejected should still time out"
    );
}

/// After `queue move a b` with b full, `queue delete a` would leave the messages in neither queue.
#[tokio::test]
async fn queue_is_not_deleted_while_a_move_from_it_is_pending() {
    let mut world = World::with_messages(2).await;
    // A slow disk lets enough ticks pass to record the commit in the coordinator. That change would
    // stay pending here, and block the delete for another reason.
    let never = Instant::now() + Duration::from_hours(24);
    world.log_mut().set_commit_recorded_at(never);
    world.shard.ticks = 9;
    let moves = ConsumerTerms { moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(moves);
    world.settles(1, Settlement::Move, (1, 3));
    world.in_time(|world| world.transfers_sent() == 1).await;
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(1))).await;
    let mut first = world.deletes();
    world.shard.context.begin(Instant::now() + Duration::from_secs(20));
    world.shard.tick(false);
    world.shard.end_turn();
    assert_eq!(first.try_recv().unwrap().unwrap_err().code, ErrorCode::InUse);
    let mut second = world.deletes();
    assert!(second.try_recv().is_err(), "the delete should wait for the move");
    let letters = world.take_transfer();
    world.finish_transfer(&letters);
    world.until(|world| !world.shard.queues[&QUEUE].log().machine().is_moving()).await;
    assert!(second.try_recv().unwrap().is_ok());
}

/// Each move may scan every batch of the log. Handling thousands in one turn would stall the
/// shard's other queues.
#[tokio::test]
async fn invalid_moves_are_rejected_a_few_per_turn() {
    let mut world = World::with_messages(1).await;
    let moves = ConsumerTerms { moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(moves);
    consumer.sent();
    let settles = (0..20).map(|number| settle(number, Settlement::Move, (0, 1 << 60)));
    world.shard.handle_input(ShardInput::Settle(settles.collect()));
    let mut refused = Vec::new();
    for expected_count in [8, 8, 4] {
        world.shard.end_turn();
        let sent = consumer.sent();
        assert_eq!(sent.len(), expected_count);
        refused.extend(sent);
    }
    let expected = (0..20).map(|number| ConsumerEvent::Failed(number, ErrorCode::InvalidOption));
    assert_eq!(refused, expected.collect::<Vec<_>>());
}

#[tokio::test]
async fn taken_messages_are_not_delivered_and_can_be_settled() {
    let mut world = World::with_messages(5).await;
    let pulls = ConsumerTerms { pulls: true, moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(pulls);
    assert_eq!(world.takes_chosen((2, 4)), [OffsetRange::new(Offset(2), Offset(4))]);
    world.settles(1, Settlement::Move, (2, 4));
    world.until(|_| consumer.has_received(&ConsumerEvent::Settled(1))).await;
    assert_eq!(consumer.sent(), [ConsumerEvent::Settled(1)]);
}

/// Messages being moved must not count toward the size limit of a take. Otherwise the second take
/// would return nothing, and the client would report success halfway through the move.
#[tokio::test]
async fn repeated_take_skips_messages_that_are_being_moved() {
    let mut world = World::with_messages(0).await;
    let producer = Arc::new(OutcomeRecorder::default());
    let body = Bytes::from(vec![7; MOVE_BYTES_MAX / 2 + 1]);
    for number in 0..3 {
        let message = MessageBlock::from_messages([(None, body.clone())]);
        world.publishes_all_for(&producer, number, message);
        world.until(|_| producer.has_heard()).await;
        producer.sent();
    }
    let pulls = ConsumerTerms { pulls: true, moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(pulls);
    for next in 1..4 {
        assert_eq!(world.takes_chosen((1, 4)), [OffsetRange::new(Offset(next), Offset(next + 1))]);
        if next == 1 {
            // The others are taken while this message's transfer is pending.
            world.settles(1, Settlement::Move, (1, 2));
            world.until(|_| consumer.has_received(&ConsumerEvent::Settled(1))).await;
        }
    }
    assert_eq!(world.takes_chosen((1, 4)), []);

    // Offsets from another log are refused, instead of yielding nothing.
    let (reply, mut answered) = oneshot::channel();
    let basis = Some(bellwether_protocol::client::Basis { queue: QUEUE, epoch: Epoch(0) });
    let ranges = vec![OffsetRange::new(Offset(1), Offset(4))];
    let take = ConsumerTake { queue: QUEUE, consumer: ConsumerKey(1), ranges, basis, reply };
    world.shard.handle_input(ShardInput::Take(take));
    assert_eq!(answered.try_recv().unwrap().unwrap_err().code, ErrorCode::Changed);
}

impl World {
    fn takes_chosen(&mut self, (first, end): (u64, u64)) -> Vec<OffsetRange> {
        let (reply, mut answered) = oneshot::channel();
        let ranges = vec![OffsetRange::new(Offset(first), Offset(end))];
        let take =
            ConsumerTake { queue: QUEUE, consumer: ConsumerKey(1), ranges, basis: None, reply };
        // Skip the time in which the previous leader's consumers may claim their messages.
        self.at(1_000);
        self.shard.handle_input(ShardInput::Take(take));
        let (epoch, held) = answered.try_recv().unwrap().unwrap();
        assert_eq!(epoch, Epoch(1));
        held
    }

    fn deletes(&mut self) -> oneshot::Receiver<Result<DeletePermit, ErrorBody>> {
        let (reply, prepared) = oneshot::channel();
        let (if_unused, if_empty) = (false, false);
        self.shard.handle_input(ShardInput::PrepareDelete {
            queue: QUEUE,
            if_unused,
            if_empty,
            reply,
        });
        self.shard.end_turn();
        prepared
    }

    pub(super) fn take_transfer(&self) -> crate::shard::dead_letter_port::TransferRequest {
        self.mail.taken().expect("a transfer should have been submitted")
    }

    pub(super) fn finish_transfer(
        &mut self,
        letters: &crate::shard::dead_letter_port::TransferRequest,
    ) {
        let carried = letters.result(Vec::new());
        self.shard.handle_input(ShardInput::TransferFinished { queue: QUEUE, carried });
        self.shard.end_turn();
    }
}

/// An ack and a reject in one turn are two records, and the follower has synced only the first. If
/// the leader died now, its successor would redeliver the rejected message (guarantee G3).
#[tokio::test]
async fn a_reject_is_not_confirmed_when_only_the_ack_of_its_turn_is_committed() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let connection = world.is_followed().await;
    let is_synced =
        |world: &World| world.shard.queues[&QUEUE].log().replica().log().durable == world.end();
    world.publishes(2, 4);
    world.until(is_synced).await;
    world.has_everything(connection);
    // Broker 2 grants no lease, so nothing is delivered. The consumer claims the messages instead.
    let ranges = vec![OffsetRange::new(Offset(1), Offset(3))];
    let claim = Some(Claim { queue: QUEUE, epoch: Epoch(1), ranges });
    let consumer = Arc::new(EventRecorder::default());
    let answer =
        world.request_claim(ConsumerKey(1), consumer.clone(), ConsumerTerms::default(), claim);
    world.await_followed_attach(answer, connection);

    let settles = vec![settle(1, Settlement::Ack, (1, 2)), settle(2, Settlement::Reject, (2, 3))];
    world.shard.handle_input(ShardInput::Settle(settles));
    world.shard.end_turn();
    world.until(is_synced).await;
    world.hears_on(PeerFrame::Durable(vec![(QUEUE, Epoch(1), Offset(5))]), connection);
    assert_eq!((world.applied(), world.end()), (Offset(5), Offset(6)));
    assert!(!consumer.has_received(&ConsumerEvent::Settled(2)));
    world.has_everything(connection);
    assert!(consumer.has_received(&ConsumerEvent::Settled(2)));
}

#[tokio::test]
async fn delivery_limit_waits_for_the_routing_gate() {
    let mut world = World::with_messages(1).await;
    world.limits.delivery_limit = Some(1);
    world.reads(state(Some(1), &[1]), 0);
    let consumer = world.attaches_with(ConsumerTerms::default());
    let removed = |world: &World| world.shard.queues[&QUEUE].log().machine().counts().undeliverable;
    outdated_limits::close_gate(&mut world);
    for number in 1..=3 {
        consumer.sent();
        world.settles(number, Settlement::Return, (1, 2));
        world.in_time(|_| consumer.has_received(&ConsumerEvent::Given(1, 2))).await;
    }
    assert_eq!(removed(&world), 0);
    outdated_limits::open_gate(&mut world);
    world.settles(4, Settlement::Return, (1, 2));
    world.in_time(|world| removed(world) == 1).await;
}

#[tokio::test]
async fn reject_waits_for_the_routing_gate_with_the_settles_behind_it() {
    let mut world = World::with_messages(2).await;
    let consumer = world.attaches_with(ConsumerTerms::default());
    let end = world.end();
    outdated_limits::close_gate(&mut world);
    world.settles(1, Settlement::Reject, (1, 2));
    world.settles(2, Settlement::Ack, (2, 3));
    assert_eq!(world.end(), end);
    outdated_limits::open_gate(&mut world);
    world.in_time(|_| consumer.has_received(&ConsumerEvent::Settled(2))).await;
    assert_eq!(world.shard.queues[&QUEUE].log().machine().counts().settled, 2);
}

#[tokio::test]
async fn detach_keeps_the_ack_behind_a_waiting_reject_and_confirms_neither() {
    let mut world = World::with_messages(2).await;
    let consumer = world.attaches_with(ConsumerTerms::default());
    outdated_limits::close_gate(&mut world);
    world.settles(1, Settlement::Reject, (1, 2));
    world.settles(2, Settlement::Ack, (2, 3));
    world.shard.handle_input(ShardInput::Detach { queue: QUEUE, consumer: ConsumerKey(1) });
    world.shard.end_turn();
    let counts = |world: &World| world.shard.queues[&QUEUE].log().machine().counts();
    world.in_time(|world| (counts(world).settled, counts(world).ready) == (1, 1)).await;
    assert!(!consumer.has_received(&ConsumerEvent::Settled(2)));
}

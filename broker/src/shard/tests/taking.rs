//! Consumers that pull, have so much time, or move messages, from a queue that is led here.

use bellwether_protocol::client::{Claim, ConsumerTerms, Extend, Settlement};
use bellwether_protocol::ids::{ConsumerHandle, Offset, OffsetRange};
use bellwether_protocol::message::MessageBlock;
use bytes::Bytes;

use super::super::input::{ConsumerExtend, ConsumerSettle, ConsumerTake, DeletePermit};
use super::cut_off::Listening;
use super::*;
use crate::shard::dead_letter_port::{TransferOutcome, TransferResult};
use crate::shard::features::message_move::MOVE_BYTES_MAX;
use crate::telemetry::memory::{Pool, PoolLimits};

/// What a consumer was told, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Heard {
    ClaimSettled(u64, u64),
    Given(u64, u64),
    Pulled(u64),
    TakenBack(u64, u64),
    Settled(u64),
    Failed(u64, ErrorCode),
}

#[derive(Default)]
struct Ear(
    Mutex<Vec<Heard>>,
    /// Whether it has room for no more than one run.
    AtomicBool,
);

impl Ear {
    fn hears(&self, heard: Heard) {
        self.0.lock().unwrap().push(heard);
    }

    fn told(&self) -> Vec<Heard> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }

    fn knows(&self, heard: &Heard) -> bool {
        self.0.lock().unwrap().contains(heard)
    }
}

impl ConsumerSink for Ear {
    fn attached(&self, attached: ConsumerAttached) {
        for range in attached.settled {
            self.hears(Heard::ClaimSettled(range.first.0, range.end.0));
        }
    }
    fn deliver(&self, _epoch: Epoch, _lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        for run in runs {
            let end = run.first.0 + u64::from(run.messages.count());
            self.hears(Heard::Given(run.first.0, end));
        }
        !self.1.load(Relaxed)
    }
    fn settled(&self, up_to: u64) {
        self.hears(Heard::Settled(up_to));
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        self.hears(Heard::Failed(number, error.code));
    }
    fn pulled(&self, total: u64) {
        self.hears(Heard::Pulled(total));
    }
    fn revoked(&self, ranges: Vec<OffsetRange>) {
        for range in ranges {
            self.hears(Heard::TakenBack(range.first.0, range.end.0));
        }
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

const GRAVEYARD: QueueId = QueueId(Uuid::from_u128(0xdead));

impl World {
    /// A queue that is led here, with so many messages, each of a batch of its own.
    async fn with_messages(messages: u64) -> World {
        // Some are large.
        let mut world = World::with(|config| config.segment_bytes = 16 * 1024 * 1024);
        world.reads(state(Some(1), &[1]), 0);
        world.serves().await;
        let producer = Arc::new(Listening::default());
        for number in 0..messages {
            world.publishes_for(&producer, number);
            world.until(|_| producer.has_heard()).await;
            producer.told();
        }
        world
    }

    fn attaches_with(&mut self, terms: ConsumerTerms) -> Arc<Ear> {
        self.attaches_as(Ear::default(), terms)
    }

    fn attaches_as(&mut self, ear: Ear, terms: ConsumerTerms) -> Arc<Ear> {
        let sink = Arc::new(ear);
        self.attaches_claiming(ConsumerKey(1), sink.clone(), terms, None);
        sink
    }

    fn attaches_claiming(
        &mut self,
        consumer: ConsumerKey,
        sink: Arc<Ear>,
        terms: ConsumerTerms,
        claim: Option<Claim>,
    ) {
        let (reply, mut answered) = oneshot::channel();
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
        answered.try_recv().unwrap().unwrap();
    }

    /// It is so many milliseconds later than when the test began, more or less.
    fn at(&mut self, ms: u64) {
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

    pub(super) fn settles(&mut self, number: u64, settlement: Settlement, messages: (u64, u64)) {
        self.shard.handle_input(ShardInput::Settle(vec![settle(number, settlement, messages)]));
        self.shard.end_turn();
    }
}

fn settle(number: u64, settlement: Settlement, (first, end): (u64, u64)) -> ConsumerSettle {
    ConsumerSettle {
        queue: QUEUE,
        consumer: ConsumerKey(1),
        number,
        epoch: Epoch(1),
        settlement,
        ranges: vec![OffsetRange::new(Offset(first), Offset(end))],
        to: (settlement == Settlement::Move).then_some(GRAVEYARD),
        revocations_seen: None,
        cause: Default::default(),
    }
}

#[tokio::test]
async fn a_pull_is_answered_when_it_has_what_there_is_and_one_that_waits_when_something_comes() {
    let mut world = World::with_messages(3).await;
    let pulls = ConsumerTerms { pulls: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(pulls);
    assert_eq!(consumer.told(), [], "nothing comes unasked");
    world.pulls(2, true);
    assert_eq!(consumer.told(), [Heard::Given(1, 2), Heard::Given(2, 3), Heard::Pulled(2)]);
    world.pulls(10, false);
    assert_eq!(consumer.told(), [Heard::Given(3, 4), Heard::Pulled(3)]);
    world.pulls(10, false);
    assert_eq!(consumer.told(), [Heard::Pulled(3)], "there is nothing");
    world.pulls(10, true);
    assert_eq!(consumer.told(), []);
    let producer = Arc::new(Listening::default());
    world.publishes_for(&producer, 9);
    world.in_time(|_| consumer.knows(&Heard::Pulled(4))).await;
    assert_eq!(consumer.told(), [Heard::Given(4, 5), Heard::Pulled(4)]);
    producer.told();
    world.pulls(10, true);
    world.pulls(0, false);
    assert_eq!(consumer.told(), [Heard::Pulled(4), Heard::Pulled(4)], "it was withdrawn");
    world.publishes_for(&producer, 10);
    world.in_time(|_| producer.has_heard()).await;
    assert_eq!(consumer.told(), []);
}

/// Ten thousand clients waited for one message each, and all of them were looked at whenever one pulled or something came.
#[tokio::test]
async fn a_pull_that_waits_is_looked_at_only_when_something_is_handed_out_to_it() {
    let mut world = World::with_messages(0).await;
    let consumer = world.attaches_with(ConsumerTerms { pulls: true, ..ConsumerTerms::default() });
    let looked_at =
        |world: &World| world.shard.queues[&QUEUE].leader.as_ref().unwrap().pulling.len();
    world.pulls(10, true);
    assert_eq!((consumer.told(), looked_at(&world)), (vec![], 0));
    world.publishes_for(&Arc::new(Listening::default()), 1);
    world.in_time(|_| consumer.knows(&Heard::Pulled(1))).await;
    assert_eq!(
        (consumer.told(), looked_at(&world)),
        (vec![Heard::Given(1, 2), Heard::Pulled(1)], 0)
    );
}

/// Nothing happens to the queue meanwhile: the clock alone has to see to it.
#[tokio::test]
async fn what_a_consumer_does_not_settle_in_time_goes_back_and_it_is_told() {
    let mut world = World::with_messages(2).await;
    let consumer =
        world.attaches_with(ConsumerTerms { ack_timeout_ms: 5_000, ..ConsumerTerms::default() });
    assert_eq!(consumer.told(), [Heard::Given(1, 2), Heard::Given(2, 3)]);
    world.settles(1, Settlement::Ack, (1, 2));
    world.until(|_| consumer.knows(&Heard::Settled(1))).await;
    consumer.told();
    let later = |world: &mut World, ms| {
        let now = Instant::now() + Duration::from_millis(ms);
        world.shard.turn(now, WakeReason::Tick, [], []);
    };
    later(&mut world, 4_000);
    assert_eq!(consumer.told(), []);
    later(&mut world, 7_000);
    assert_eq!(consumer.told(), [Heard::TakenBack(2, 3)]);
    world.settles(2, Settlement::Ack, (2, 3));
    assert!(consumer.knows(&Heard::Failed(2, ErrorCode::Stale)), "{:?}", consumer.told());
    let returned = |world: &World| world.shard.queues[&QUEUE].machine.counts().delivered;
    world.until(|world| returned(world) == 1).await;
}

/// It gave the second delivery back, which went to another consumer while this one worked on it (promise G6).
#[tokio::test]
async fn a_settle_that_crosses_a_take_back_does_not_settle_the_next_delivery() {
    let mut world = World::with_messages(1).await;
    let consumer =
        world.attaches_with(ConsumerTerms { ack_timeout_ms: 600_000, ..ConsumerTerms::default() });
    consumer.told();
    world.shard.turn(Instant::now() + Duration::from_secs(1_000), WakeReason::Tick, [], []);
    world.in_time(|_| consumer.knows(&Heard::Given(1, 2))).await;
    assert_eq!(consumer.told(), [Heard::TakenBack(1, 2), Heard::Given(1, 2)]);
    let of_first =
        ConsumerSettle { revocations_seen: Some(0), ..settle(1, Settlement::Return, (1, 2)) };
    let of_second =
        ConsumerSettle { revocations_seen: Some(1), ..settle(2, Settlement::Ack, (1, 2)) };
    world.shard.handle_input(ShardInput::Settle(vec![of_first, of_second]));
    world.shard.end_turn();
    assert_eq!(consumer.told(), [Heard::Failed(1, ErrorCode::Stale)]);
    world.until(|_| consumer.knows(&Heard::Settled(2))).await;
}

/// Its client does not read: the rest waits for room in its outbox. Settled, or given to another consumer, before that is there, the messages were gone from the log when it was
/// their turn to be read; the replica stopped for that, and the next leader's after it.
#[tokio::test]
async fn who_speaks_of_messages_that_are_still_on_the_way_to_it_is_refused() {
    let mut world = World::with_messages(3).await;
    // Little is given at once.
    let metrics = world.shard.context.environment.metrics.clone();
    metrics.memory.set_limits(PoolLimits::split(64 * 1024, 1, 1));
    metrics.memory.held(Pool::Outboxes).set(1024 * 1024);
    let terms = ConsumerTerms { ack_timeout_ms: 5_000, moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_as(Ear(Mutex::default(), AtomicBool::new(true)), terms);
    assert_eq!(consumer.told(), [Heard::Given(1, 2)]);
    assert_eq!(world.extends((1, 3)), Err(ErrorCode::Stale));
    assert_eq!(world.extends((1, 2)), Ok(()));
    let refused = [Settlement::Ack, Settlement::Return, Settlement::Move];
    for (number, settlement) in (1..).zip(refused) {
        world.settles(number, settlement, (2, 4));
        assert_eq!(consumer.told(), [Heard::Failed(number, ErrorCode::Stale)], "{settlement:?}");
    }
    for offset in 2..4 {
        world.shard.handle_input(ShardInput::Drained { queue: QUEUE, consumer: ConsumerKey(1) });
        assert_eq!(consumer.told(), [Heard::Given(offset, offset + 1)]);
    }
    world.settles(9, Settlement::Ack, (1, 4));
    world.until(|_| consumer.knows(&Heard::Settled(9))).await;
}

/// Answers are cumulative: were the ack behind a move told before the move is done, the move would seem to be done as well.
#[tokio::test]
async fn moved_messages_are_posted_and_what_was_settled_behind_them_waits_for_its_turn() {
    let mut world = World::with_messages(4).await;
    let moves = ConsumerTerms { moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(moves);
    consumer.told();
    world.settles(1, Settlement::Move, (1, 2));
    world.in_time(|world| world.posted() == 1).await;
    world.until(|_| consumer.knows(&Heard::Settled(1))).await;
    world.settles(2, Settlement::Move, (2, 4));
    world.settles(3, Settlement::Ack, (4, 5));
    assert_eq!(consumer.told(), [Heard::Settled(1)], "one post at a time");
    let letters = world.takes_letters();
    assert_eq!((letters.transfer.count(), &letters.transfer.routes), (1, &vec![vec![GRAVEYARD]]));
    world.carries(&letters, TransferOutcome::Delivered { back: vec![] });
    world.until(|_| consumer.knows(&Heard::Settled(3))).await;
    world.in_time(|world| world.posted() == 1).await;
    let letters = world.takes_letters();
    assert_eq!(letters.transfer.count(), 2);
    let counts = |world: &World| world.shard.queues[&QUEUE].machine.counts();
    assert_eq!((counts(&world).settled, counts(&world).dead_letters_waiting), (2, 2));
    world.carries(&letters, TransferOutcome::Delivered { back: vec![] });
    world.in_time(|world| counts(world).settled == 4).await;
    let metrics = &world.shard.context.environment.metrics;
    assert_eq!((metrics.settled_messages.get(), metrics.dead_lettered_messages.get()), (4, 0));
}

/// Its ack was lost, and somebody else moved the message. It heard that the ack was done; then the other queue was deleted, and the message came again (promise G3).
#[tokio::test]
async fn what_is_on_its_way_to_another_queue_is_settled_only_to_who_moves() {
    let mut world = World::with_messages(2).await;
    let mover = world.attaches_with(ConsumerTerms { moves: true, ..ConsumerTerms::default() });
    world.settles(1, Settlement::Ack, (1, 2));
    world.settles(2, Settlement::Move, (2, 3));
    world.in_time(|_| mover.knows(&Heard::Settled(2))).await;
    for (key, moves, settled_below) in [(2, false, 2), (3, true, 3)] {
        let ranges = vec![OffsetRange::new(Offset(1), Offset(3))];
        let claim = Claim { queue: QUEUE, epoch: Epoch(1), ranges };
        let terms = ConsumerTerms { moves, ..ConsumerTerms::default() };
        let consumer = Arc::new(Ear::default());
        world.attaches_claiming(ConsumerKey(key), consumer.clone(), terms, Some(claim));
        assert_eq!(consumer.told(), [Heard::ClaimSettled(1, settled_below)], "moves: {moves}");
    }
}

/// One message goes to a queue that is full; what was settled behind it waits, and its time ran out meanwhile: work that was done in time came again.
#[tokio::test]
async fn what_was_settled_in_time_is_not_taken_back_while_it_waits_behind_a_move() {
    let mut world = World::with_messages(5).await;
    let terms = ConsumerTerms { ack_timeout_ms: 600_000, moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(terms);
    world.settles(1, Settlement::Move, (1, 2));
    world.in_time(|world| world.posted() == 1).await;
    world.until(|_| consumer.knows(&Heard::Settled(1))).await;
    consumer.told();
    world.settles(2, Settlement::Move, (2, 3));
    world.settles(3, Settlement::Ack, (3, 4));
    let to_nowhere = ConsumerSettle { to: None, ..settle(4, Settlement::Move, (4, 5)) };
    world.shard.handle_input(ShardInput::Settle(vec![to_nowhere]));
    let began = Instant::now();
    let after = |seconds| began + Duration::from_secs(seconds);
    world.shard.turn(after(1_000), WakeReason::Tick, [], []);
    assert_eq!(consumer.told(), [Heard::TakenBack(5, 6)]);
    let letters = world.takes_letters();
    world.carries(&letters, TransferOutcome::Delivered { back: vec![] });
    world.until(|_| consumer.knows(&Heard::Settled(3))).await;
    assert!(consumer.knows(&Heard::Failed(4, ErrorCode::InvalidOption)));
    assert!(!consumer.knows(&Heard::TakenBack(4, 5)));
    world.shard.turn(after(2_000), WakeReason::Tick, [], []);
    assert!(consumer.knows(&Heard::TakenBack(4, 5)), "what was refused is not settled");
}

/// `queue move a b`, then `queue delete a`: b was full, and what had been moved was in neither.
#[tokio::test]
async fn a_queue_is_not_deleted_while_messages_that_were_moved_from_it_are_on_their_way() {
    let mut world = World::with_messages(2).await;
    // A slow disk lets enough ticks pass to record the commit in the coordinator. That change would
    // stay pending here, and block the delete for another reason.
    let never = Instant::now() + Duration::from_secs(86_400);
    world.shard.queues.get_mut(&QUEUE).unwrap().commit_recorded_at = Some(never);
    world.shard.ticks = 9;
    let moves = ConsumerTerms { moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(moves);
    world.settles(1, Settlement::Move, (1, 3));
    world.in_time(|world| world.posted() == 1).await;
    world.until(|_| consumer.knows(&Heard::Settled(1))).await;
    let mut first = world.deletes();
    world.shard.context.begin(Instant::now() + Duration::from_secs(20));
    world.shard.tick(false);
    world.shard.end_turn();
    assert_eq!(first.try_recv().unwrap().unwrap_err().code, ErrorCode::InUse);
    let mut second = world.deletes();
    assert!(second.try_recv().is_err(), "it may be over in a moment");
    let letters = world.takes_letters();
    world.carries(&letters, TransferOutcome::Delivered { back: vec![] });
    world.until(|world| !world.shard.queues[&QUEUE].machine.is_moving()).await;
    assert!(second.try_recv().unwrap().is_ok());
}

/// For each of thousands of small frames the leader looked up every batch of the log, in one turn, while all other queues of its shard waited.
#[tokio::test]
async fn settles_that_cannot_be_moved_are_refused_a_few_at_a_time() {
    let mut world = World::with_messages(1).await;
    let moves = ConsumerTerms { moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(moves);
    consumer.told();
    let settles = (0..20).map(|number| settle(number, Settlement::Move, (0, 1 << 60)));
    world.shard.handle_input(ShardInput::Settle(settles.collect()));
    let mut refused = Vec::new();
    for most in [8, 8, 4] {
        world.shard.end_turn();
        let told = consumer.told();
        assert_eq!(told.len(), most);
        refused.extend(told);
    }
    let expected = (0..20).map(|number| Heard::Failed(number, ErrorCode::InvalidOption));
    assert_eq!(refused, expected.collect::<Vec<_>>());
}

#[tokio::test]
async fn what_a_consumer_takes_is_not_delivered_to_it_and_can_be_settled() {
    let mut world = World::with_messages(5).await;
    let pulls = ConsumerTerms { pulls: true, moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(pulls);
    assert_eq!(world.takes_chosen((2, 4)), [OffsetRange::new(Offset(2), Offset(4))]);
    world.settles(1, Settlement::Move, (2, 4));
    world.until(|_| consumer.knows(&Heard::Settled(1))).await;
    assert_eq!(consumer.told(), [Heard::Settled(1)]);
}

/// What was on its way already counted for what a take gives at most. So the second take of the same messages gave nothing, and whoever moved them stopped half-way,
/// and said that it was done.
#[tokio::test]
async fn who_takes_the_same_messages_again_gets_those_behind_what_it_has_moved() {
    let mut world = World::with_messages(0).await;
    let producer = Arc::new(Listening::default());
    let body = Bytes::from(vec![7; MOVE_BYTES_MAX / 2 + 1]);
    for number in 0..3 {
        let message = MessageBlock::from_messages([(None, body.clone())]);
        world.publishes_all_for(&producer, number, message);
        world.until(|_| producer.has_heard()).await;
        producer.told();
    }
    let pulls = ConsumerTerms { pulls: true, moves: true, ..ConsumerTerms::default() };
    let consumer = world.attaches_with(pulls);
    for next in 1..4 {
        assert_eq!(world.takes_chosen((1, 4)), [OffsetRange::new(Offset(next), Offset(next + 1))]);
        if next == 1 {
            // The others are taken while this one waits to be brought to the other queue.
            world.settles(1, Settlement::Move, (1, 2));
            world.until(|_| consumer.knows(&Heard::Settled(1))).await;
        }
    }
    assert_eq!(world.takes_chosen((1, 4)), []);
}

impl World {
    fn takes_chosen(&mut self, (first, end): (u64, u64)) -> Vec<OffsetRange> {
        let (reply, mut answered) = oneshot::channel();
        let ranges = vec![OffsetRange::new(Offset(first), Offset(end))];
        let take = ConsumerTake { queue: QUEUE, consumer: ConsumerKey(1), ranges, reply };
        // Behind the time that is left to consumers of the leader before this one.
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

    fn takes_letters(&self) -> crate::shard::dead_letter_port::TransferRequest {
        self.mail.taken().expect("they were posted")
    }

    fn carries(
        &mut self,
        letters: &crate::shard::dead_letter_port::TransferRequest,
        outcome: TransferOutcome,
    ) {
        let carried =
            TransferResult { epoch: letters.epoch, first: letters.transfer.first, outcome };
        self.shard.handle_input(ShardInput::TransferFinished { queue: QUEUE, carried });
        self.shard.end_turn();
    }
}

/// An ack and a reject of one turn are two records, and the follower has synced only the first. Were the leader to die now, its successor
/// would deliver the rejected message again (promise G3).
#[tokio::test]
async fn a_reject_is_not_confirmed_when_only_the_ack_of_its_turn_is_committed() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let connection = world.is_followed().await;
    let is_synced = |world: &World| world.shard.queues[&QUEUE].replica.log().durable == world.end();
    world.publishes(2, 4);
    world.until(is_synced).await;
    world.has_everything(connection);
    // Broker 2 promises nothing, so that nothing is delivered: the consumer claims them.
    let ranges = vec![OffsetRange::new(Offset(1), Offset(3))];
    let claim = Some(Claim { queue: QUEUE, epoch: Epoch(1), ranges });
    let consumer = Arc::new(Ear::default());
    world.attaches_claiming(ConsumerKey(1), consumer.clone(), ConsumerTerms::default(), claim);

    let settles = vec![settle(1, Settlement::Ack, (1, 2)), settle(2, Settlement::Reject, (2, 3))];
    world.shard.handle_input(ShardInput::Settle(settles));
    world.shard.end_turn();
    world.until(is_synced).await;
    world.hears_on(PeerFrame::Durable(vec![(QUEUE, Epoch(1), Offset(4))]), connection);
    assert_eq!((world.applied(), world.end()), (Offset(4), Offset(5)));
    assert!(!consumer.knows(&Heard::Settled(2)));
    world.has_everything(connection);
    assert!(consumer.knows(&Heard::Settled(2)));
}

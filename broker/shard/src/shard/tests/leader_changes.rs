//! Leader changes: what a new leader waits for before serving, and what an outgoing leader rejects.

use bellwether_coordinator::records::{LeaderHistory, UncleanElection};
use bellwether_log::RemovalReason;
use bellwether_protocol::client::{Claim, Settlement};
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::super::input::ConsumerSettle;
use super::invalid_peer::{EPOCH, batch, epoch_start, messages};
use super::isolation::OutcomeRecorder;
use super::*;

/// A consumer that records the ranges that it holds.
#[derive(Default)]
pub(super) struct Holding(Mutex<Vec<OffsetRange>>);

impl ConsumerSink for Holding {
    fn attached(&self, attached: ConsumerAttached) {
        self.0.lock().extend(attached.held);
    }
    fn deliver(&self, _epoch: Epoch, _lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        let range = |run: DeliveredRun| {
            OffsetRange::new(run.first, run.first.plus(u64::from(run.messages.count())))
        };
        self.0.lock().extend(runs.into_iter().map(range));
        true
    }
    fn settled(&self, up_to: u64) {
        panic!("unexpected settle confirmation up to {up_to}");
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        panic!("settle {number}: {error:?}");
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

impl World {
    /// Attaches a consumer one second from now, when a new leader has finished waiting.
    pub(super) fn attaches_holding(&mut self, prefetch: u32, claim: Option<Claim>) -> Arc<Holding> {
        self.attaches_at(Instant::now() + Duration::from_secs(1), prefetch, claim)
    }

    fn attaches_at(&mut self, now: Instant, prefetch: u32, claim: Option<Claim>) -> Arc<Holding> {
        let sink = Arc::new(Holding::default());
        self.attaches_sink(now, sink.clone(), prefetch, claim);
        sink
    }

    pub(super) fn attaches_sink(
        &mut self,
        now: Instant,
        sink: Arc<dyn ConsumerSink>,
        prefetch: u32,
        claim: Option<Claim>,
    ) {
        let answer = self.request_attach(now, sink, prefetch, claim);
        self.await_attach(answer).unwrap();
    }

    pub(super) fn request_attach(
        &mut self,
        now: Instant,
        sink: Arc<dyn ConsumerSink>,
        prefetch: u32,
        claim: Option<Claim>,
    ) -> AttachAnswer {
        let (reply, answer) = oneshot::channel();
        self.shard.context.begin(now);
        self.shard.handle_input(ShardInput::Attach(AttachConsumer {
            history: None,
            queue: QUEUE,
            consumer: ConsumerKey(1),
            prefetch,
            prefetch_bytes: 0,
            claim: claim.map(Box::new),
            priority: 0,
            terms: bellwether_protocol::client::ConsumerTerms::default(),
            sink,
            reply,
        }));
        self.shard.end_turn();
        answer
    }

    fn leader_serves(&self) -> bool {
        self.shard.queues[&QUEUE].log().is_serving()
    }

    fn hands_over(&mut self) {
        let (reply, _waiting) = oneshot::channel();
        self.shard.handle_input(ShardInput::HandOver { begin: true, reply });
        self.shard.end_turn();
    }
}

/// Until then its state is that of the last checkpoint. It would redeliver messages settled since,
/// and store retries as new messages (guarantees G3, G7).
#[tokio::test]
async fn leader_serves_only_after_replaying_its_log_from_disk() {
    let mut world = World::follows_with(|config| config.cache_bytes = 0);
    let mut log = vec![batch(EPOCH, 0, &epoch_start())];
    log.extend((0..10).map(|number| batch(EPOCH, 1 + 4 * number, &messages(4))));
    world.streamed(&log, 1);
    let durable = |world: &World| world.shard.context.logs.durable(QUEUE);
    world.until(|world| durable(world) == Offset(41)).await;
    world.reads(QueueState { epoch: Epoch(EPOCH.0 + 1), ..state(Some(1), &[1]) }, 1);
    let committed = |world: &World| world.shard.queues[&QUEUE].log().replica().log().high_watermark;
    world.until(|world| committed(world) == Offset(42)).await;
    assert!(
        !world.leader_serves(),
        "the leader serves with its log applied only up to {}",
        world.applied()
    );
    while !world.leader_serves() {
        let answer = tokio::time::timeout(TIMEOUT, world.answers.recv()).await;
        world.shard.handle_completion(answer.expect("timed out waiting for a disk read").unwrap());
        world.shard.end_turn();
    }
    assert_eq!(world.applied(), Offset(42));
}

/// Messages 3 and 4 were delivered in epoch 6 and lost with their disks. The leader elected
/// uncleanly in epoch 7 has other messages at those offsets, so the claim would settle messages
/// that no consumer has seen (guarantee G1).
#[tokio::test]
async fn deliveries_from_before_an_unclean_election_cannot_be_claimed() {
    let held = |delivered_in: u64| {
        let mut world = World::follows();
        world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))], 5);
        let epoch = Epoch(EPOCH.0 + 2);
        let (by, end) = (incarnation(1), Offset(5));
        let election = UncleanElection {
            epoch,
            by,
            at_ms: 1,
            end,
            lost: 2,
            maybe_more_lost: false,
            cleared: None,
        };
        let history = Box::new(LeaderHistory {
            unclean_election: Some(election),
            ..LeaderHistory::default()
        });
        world.reads(QueueState { epoch, history, ..state(Some(1), &[1]) }, 1);
        async move {
            world.serves().await;
            let ranges = vec![OffsetRange::new(Offset(3), Offset(5))];
            let claim = Claim { queue: QUEUE, epoch: Epoch(delivered_in), ranges };
            let consumer = world.attaches_holding(0, Some(claim));
            std::mem::take(&mut *consumer.0.lock())
        }
    };
    assert_eq!(held(6).await, []);
    assert_eq!(
        held(7).await,
        [OffsetRange::new(Offset(3), Offset(5))],
        "deliveries of the current epoch should be claimable"
    );
}

/// Otherwise every leader change would redirect producers away from the leader that they have just
/// found (guarantee G10).
#[tokio::test]
async fn publish_waits_until_a_new_leader_serves() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    assert!(!world.leader_serves());
    let producer = Arc::new(OutcomeRecorder::default());
    world.publishes_for(&producer, 1);
    assert_eq!(producer.sent(), []);
    world.until(|_| producer.has_heard()).await;
    assert_eq!(producer.sent(), [(1, None)]);
}

/// Consumers claim their unacked messages when they reattach. Delivering at once would give one
/// message to two consumers (guarantee G6).
#[tokio::test]
async fn new_leader_delivers_nothing_until_consumers_could_claim_their_messages() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))], 5);
    let epoch = Epoch(EPOCH.0 + 1);
    world.reads(QueueState { epoch, ..state(Some(1), &[1]) }, 1);
    world.serves().await;
    // By this time every earlier leader's lease has expired.
    let serves = Instant::now() + Duration::from_secs(1);
    world.shard.context.begin(serves);
    world.with_work_queue(|queue, log, ctx| {
        log.serve_when_applied(serves);
        assert!(log.begin_serving(ctx));
        log.begin_takeover(ctx, crate::shard::work_queue::WORK_QUEUE.unlogged_wait);
        queue.start_serving(log, ctx);
    });
    let consumer = world.attaches_at(serves, 10, None);
    let held = || consumer.0.lock().clone();
    assert_eq!(held(), []);
    world.shard.context.begin(serves + Duration::from_millis(100));
    world.shard.with_queue(QUEUE, |_, ctx| ctx.touch(QUEUE));
    world.shard.end_turn();
    assert_eq!(held(), [OffsetRange::new(Offset(1), Offset(5))]);
}

/// Records beyond the successor's log would have an unknown outcome although nothing failed
/// (guarantee G11).
#[tokio::test]
async fn leader_accepts_no_publishes_or_settles_during_a_handover() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let producer = Arc::new(OutcomeRecorder::default());
    world.publishes_for(&producer, 1);
    let end = world.end();
    world.until(|world| world.applied() == end).await;
    assert_eq!(producer.sent(), [(1, None)]);
    let consumer = world.attaches_holding(1, None);
    let ranges = consumer.0.lock().clone();
    assert_eq!(ranges.len(), 1, "the message should have been delivered");

    let sealed_end = world.end().plus(1);
    world.hands_over();
    assert_eq!(world.end(), sealed_end, "a handover should begin with the seal");
    world.publishes_for(&producer, 2);
    assert_eq!(producer.sent(), [(2, Some((ErrorCode::NotLeader, Outcome::NotDone)))]);
    let (queue, consumer, epoch) = (QUEUE, ConsumerKey(1), Epoch(1));
    let (number, settlement) = (1, Settlement::Ack);
    let settle = ConsumerSettle {
        queue,
        consumer,
        number,
        epoch,
        settlement,
        ranges,
        to: None,
        revocations_seen: None,
        step: None,
        annotations: None,
        retry_after_ms: None,
        cause: Default::default(),
    };
    world.shard.handle_input(ShardInput::Settle(vec![settle]));
    world.shard.end_turn();
    assert_eq!(world.end(), sealed_end, "nothing should be appended behind the seal");
}

/// A delivery may still be in a slow consumer's outbox. By the time it is written, the message
/// could have been settled on the new leader (guarantee G3).
#[tokio::test]
async fn lease_ends_when_the_leader_is_deposed() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let lease = world.shard.queues[&QUEUE].log().term().lease().clone();
    assert!(lease.is_valid(Instant::now()));
    world.reads(QueueState { epoch: Epoch(2), ..state(Some(2), &[1, 2]) }, 1);
    assert!(!lease.is_valid(Instant::now()));
    assert!(lease.has_ended(), "the lease should end, so that queued deliveries are dropped");
}

/// A consumer that records its failed settles and their errors.
#[derive(Default)]
struct FailedSettles(Mutex<Vec<(u64, ErrorCode, Outcome)>>);

impl ConsumerSink for FailedSettles {
    fn attached(&self, _attached: ConsumerAttached) {}
    fn deliver(&self, _epoch: Epoch, _lease: Lease, _runs: Vec<DeliveredRun>) -> bool {
        true
    }
    fn settled(&self, up_to: u64) {
        panic!("unexpected settle confirmation up to {up_to}");
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        self.0.lock().push((number, error.code, error.outcome));
    }
    fn closed(&self, _error: ErrorBody) {}
}

/// The ack is in the log, and a successor may commit it. After `NotDone`, the consumer would expect
/// a redelivery that never comes (guarantee G11).
#[tokio::test]
async fn deposed_leader_reports_an_appended_settle_as_unknown() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.publishes(1, 4);
    world.until(|world| world.applied() == world.end()).await;
    let consumer = Arc::new(FailedSettles::default());
    world.attaches_sink(Instant::now() + Duration::from_secs(1), consumer.clone(), 1, None);
    world.settles(1, Settlement::Ack, (1, 2));
    assert_eq!(
        (world.applied(), world.end()),
        (Offset(3), Offset(4)),
        "the ack should be appended but not committed"
    );
    world.reads(QueueState { epoch: Epoch(2), ..state(Some(2), &[1, 2]) }, 1);
    assert_eq!(*consumer.0.lock(), [(1, ErrorCode::Unsettled, Outcome::Unknown)]);
}

/// The move was never committed, so its target may have had later sequence numbers. It would
/// confirm the messages as duplicates, and the source would then remove them (guarantee G7).
#[tokio::test]
async fn move_at_the_end_of_a_forced_log_returns_to_its_queue() {
    let mut world = forced_with_transfer(RemovalReason::Moved).await;
    world.in_time(|world| world.shard.queues[&QUEUE].log().machine().counts().ready == 4).await;
    assert_eq!(world.transfers_sent(), 0);
}

/// The same holds for dead letters, which must be sent again under new sequence numbers.
#[tokio::test]
async fn dead_letters_at_the_end_of_a_forced_log_are_not_resent_under_their_numbers() {
    let mut world = forced_with_transfer(RemovalReason::Rejected).await;
    world
        .in_time(|world| world.shard.queues[&QUEUE].log().machine().current_transfer().is_none())
        .await;
    assert_eq!(world.transfers_sent(), 0);
}

/// A forced leader whose log ends with an uncommitted transfer of two of its four messages.
async fn forced_with_transfer(why: RemovalReason) -> World {
    use bellwether_log::{Record, Transfer, TransferRun};

    let run = OffsetRange::new(Offset(1), Offset(3));
    let transfer = Record::Transfer(Transfer {
        first: bellwether_protocol::ids::Seq(1),
        time_ms: 1,
        routes: vec![vec![QueueId(Uuid::from_u128(7))]],
        runs: vec![TransferRun { run, why, route: 0 }],
    });
    let mut world = World::follows();
    let mut log = vec![batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))];
    let mut committed = 5;
    if why != RemovalReason::Moved {
        log.push(batch(EPOCH, committed, &Record::DeadLetter { why, ranges: vec![run] }));
        committed += 1;
    }
    log.push(batch(EPOCH, committed, &transfer));
    world.streamed(&log, committed);
    let epoch = Epoch(EPOCH.0 + 2);
    let mut forced = QueueState { epoch, ..state(Some(1), &[1]) };
    forced.history.unclean_election = Some(UncleanElection {
        epoch,
        by: incarnation(1),
        at_ms: 1,
        end: Offset(committed + 1),
        lost: 2,
        maybe_more_lost: false,
        cleared: None,
    });
    world.reads(forced, 1);
    world.serves().await;
    world
}

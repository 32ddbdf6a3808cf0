//! One line of waiting settles per consumer. Confirms are cumulative, so none may cover a settle
//! that is not committed (guarantees G3 and G31).

use bellwether_journal::ReadResult;
use bellwether_log::{Batch, RecordKind, StepAddress};
use bellwether_protocol::client::{BackupStep, ConsumerTerms, QueueCounts, Settlement};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::message::MessageBlock;
use bytes::Bytes;

use super::outdated_limits::{close_gate, open_gate};
use super::pulls::{ConsumerEvent, EventRecorder, MOVE_TARGET, settle};
use super::*;
use crate::shard::input::{BackupInput, ConsumerSettle};
use crate::shard::step::{StepInput, StepMessages};
use crate::shard::work_queue::waiting::SETTLE_BYTES_MAX;

const MOVER: ConsumerTerms = ConsumerTerms { pulls: false, ack_timeout_ms: 0, moves: true };
const BACKUP: u64 = 5;

impl World {
    fn sends_backup_step(&mut self, step: BackupStep) {
        let (reply, _answer) = oneshot::channel();
        let input = Box::new(BackupInput { step, targets: Default::default(), reply });
        self.shard.handle_input(ShardInput::Backup { queue: QUEUE, input });
        self.shard.end_turn();
    }

    fn sends_settles(&mut self, settles: Vec<ConsumerSettle>) {
        self.shard.handle_input(ShardInput::Settle(settles));
        self.shard.end_turn();
    }

    /// A step for the message at `offset`, with one result of `body_bytes`.
    fn step_of(&self, number: u64, offset: u64, body_bytes: usize) -> ConsumerSettle {
        let mut block = MessageBlock::builder();
        block.push(None, &vec![b'x'; body_bytes]);
        let address = StepAddress {
            exchange: Default::default(),
            routing_key: "results".parse().unwrap(),
            targets: vec![MOVE_TARGET],
            is_mandatory: false,
        };
        let metrics = Arc::clone(&self.shard.context.environment.metrics);
        let messages = StepMessages::new(vec![(address, block.finish())], Arc::default(), metrics);
        let step = StepInput { messages: Ok(messages), timeout: Duration::from_secs(5) };
        let ack = settle(number, Settlement::Ack, (offset, offset + 1));
        ConsumerSettle { step: Some(Box::new(step)), ..ack }
    }

    fn record_kinds_from(&self, first: Offset) -> Vec<RecordKind> {
        let ReadResult::Ready(batches) = self.shard.context.logs.read(QUEUE, first, usize::MAX)
        else {
            panic!("the records should be cached");
        };
        batches.iter().map(Batch::kind).collect()
    }

    fn totals(&self) -> QueueCounts {
        self.shard.queues[&QUEUE].log().machine().counts()
    }
}

#[tokio::test]
async fn reject_that_waited_for_the_gate_does_not_wait_for_a_backup() {
    let mut world = World::with_messages(2).await;
    let consumer = world.attaches_with(ConsumerTerms::default());
    world.sends_backup_step(BackupStep::Pause(BACKUP));
    close_gate(&mut world);
    world.settles(1, Settlement::Reject, (1, 2));
    world.settles(2, Settlement::Ack, (2, 3));
    open_gate(&mut world);
    world.in_time(|_| consumer.has_received(&ConsumerEvent::Settled(2))).await;
    assert!(world.log_mut().is_paused());
    assert_eq!(world.totals().settled, 2);
}

#[tokio::test]
async fn waiting_move_holds_up_no_other_consumer() {
    let mut world = World::with_messages(1).await;
    let mover = world.attaches_with(MOVER);
    world.sends_backup_step(BackupStep::Pause(BACKUP));
    world.settles(1, Settlement::Move, (1, 2));

    let (key, other) = (ConsumerKey(2), Arc::new(EventRecorder::default()));
    let terms = ConsumerTerms::default();
    let answer = world.request_claim(key, Arc::clone(&other), terms, None);
    world.await_attach(answer).unwrap();
    world.publishes(2, 4);
    let messages = || other.offsets_given();
    world.in_time(|_| !messages().is_empty()).await;
    let ack = settle(1, Settlement::Ack, messages()[0]);
    world.sends_settles(vec![ConsumerSettle { consumer: key, ..ack }]);
    world.in_time(|_| other.has_received(&ConsumerEvent::Settled(1))).await;
    assert!(!mover.has_received(&ConsumerEvent::Settled(1)));

    world.sends_backup_step(BackupStep::Resume(BACKUP));
    world.in_time(|_| mover.has_received(&ConsumerEvent::Settled(1))).await;
}

#[tokio::test]
async fn step_behind_a_waiting_move_fails_at_its_deadline_and_later_acks_keep_waiting() {
    let mut world = World::with_messages(3).await;
    let consumer = world.attaches_with(MOVER);
    consumer.sent();
    world.sends_backup_step(BackupStep::Pause(BACKUP));
    let step = world.step_of(2, 2, 1);
    world.sends_settles(vec![
        settle(1, Settlement::Move, (1, 2)),
        step,
        settle(3, Settlement::Ack, (3, 4)),
    ]);
    world.in_time(|_| consumer.has_received(&ConsumerEvent::Given(2, 3))).await;
    let failed = ConsumerEvent::Failed(2, ErrorCode::QueueFull);
    assert_eq!(consumer.sent(), [failed, ConsumerEvent::Given(2, 3)]);

    world.sends_backup_step(BackupStep::Resume(BACKUP));
    world.in_time(|_| consumer.has_received(&ConsumerEvent::Settled(3))).await;
    assert_eq!((world.totals().delivered, world.totals().step_messages), (1, 0));
}

/// The second step does not fit into the first one's record, so it appends that record. If the move
/// had no record by then, the first step's confirm would cover a move that a failover can undo.
#[tokio::test]
async fn move_gets_its_record_before_the_steps_behind_it() {
    const LARGE: usize = 400 * 1024;
    let mut world = World::with_messages(3).await;
    let consumer = world.attaches_with(MOVER);
    let first = world.end();
    let steps = [world.step_of(2, 2, LARGE), world.step_of(3, 3, LARGE)];
    world.sends_settles([settle(1, Settlement::Move, (1, 2))].into_iter().chain(steps).collect());
    let kinds = world.record_kinds_from(first);
    let place = |kind| kinds.iter().position(|found| *found == kind).unwrap();
    assert!(place(RecordKind::Move) < place(RecordKind::Steps), "{kinds:?}");
    world.in_time(|_| consumer.has_received(&ConsumerEvent::Settled(3))).await;
}

/// Counts how often its consumer was closed.
#[derive(Default)]
struct ClosedOnly(std::sync::atomic::AtomicU32);

impl ConsumerSink for ClosedOnly {
    fn attached(&self, _attached: ConsumerAttached) {}
    fn deliver(&self, _epoch: Epoch, _lease: Lease, _runs: Vec<DeliveredRun>) -> bool {
        true
    }
    fn settled(&self, up_to: u64) {
        panic!("settles up to {up_to} were confirmed, although the first never took effect");
    }
    fn settle_failed(&self, number: u64, _error: ErrorBody) {
        panic!("settle {number} failed alone; the consumer should be closed instead");
    }
    fn closed(&self, error: ErrorBody) {
        assert_eq!(error.code, ErrorCode::NotLeader);
        self.0.fetch_add(1, Relaxed);
    }
}

#[tokio::test]
async fn consumer_is_closed_when_its_line_exceeds_the_limit() {
    let mut world = World::with_messages(1).await;
    let (sink, (reply, answer)) = (Arc::new(ClosedOnly::default()), oneshot::channel());
    world.at(1_000);
    world.shard.handle_input(ShardInput::Attach(AttachConsumer {
        history: None,
        queue: QUEUE,
        consumer: ConsumerKey(1),
        prefetch: 1,
        prefetch_bytes: 0,
        claim: None,
        priority: 0,
        terms: ConsumerTerms::default(),
        sink: Arc::clone(&sink) as Arc<dyn ConsumerSink>,
        reply,
    }));
    world.shard.end_turn();
    world.await_attach(answer).unwrap();
    close_gate(&mut world);
    let annotations = Box::new(Bytes::from(vec![0; SETTLE_BYTES_MAX / 4]));
    for number in 1..=6 {
        let reject = settle(number, Settlement::Reject, (1, 2));
        world.sends_settles(vec![ConsumerSettle {
            annotations: Some(annotations.clone()),
            ..reject
        }]);
        assert_eq!(sink.0.load(Relaxed), u32::from(number > 4), "after settle {number}");
    }
    open_gate(&mut world);
    world.in_time(|world| world.totals().ready == 1).await;
    assert_eq!(world.totals().settled, 0);
}

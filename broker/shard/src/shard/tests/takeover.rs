//! The takeover (guarantee G13), and the marks that a new leader puts on messages (guarantee G5).

use bellwether_protocol::client::{Claim, ConsumerHistory, Overflow};
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::isolation::OutcomeRecorder;
use super::relayed::{Inbox, PUSH, Served, prefetch};
use super::*;
use crate::shard::log::NATIVE_WAIT_MAX;
use crate::test_support::record;

/// A consumer's attach request. The default is a new native consumer with a prefetch of 2.
#[derive(Clone, Default)]
struct Attach {
    relayed: bool,
    exclusive: bool,
    history: ConsumerHistory,
    claim: Vec<u64>,
}

const RELAYED: Attach = Attach {
    relayed: true,
    exclusive: false,
    history: ConsumerHistory { age_ms: None, was_served: false },
    claim: Vec::new(),
};

type Answer = oneshot::Receiver<Result<(), ErrorBody>>;

impl Attach {
    fn returning(self, claim: &[u64]) -> Attach {
        let history = ConsumerHistory { age_ms: Some(60_000), was_served: !claim.is_empty() };
        Attach { history, claim: claim.to_vec(), ..self }
    }
}

impl Served {
    /// A queue in a cluster of brokers 1 and 2 that logs its consumers.
    async fn logging(define: impl FnOnce(&mut World)) -> Served {
        Served::new(|world| {
            world.shard.handle_input(live(&[1, 2]));
            define(world);
        })
        .await
    }

    fn epoch(&self) -> Epoch {
        self.log().term().epoch()
    }

    /// Starts the next epoch on the same log, which discards the leader's state.
    pub async fn fail_over(&mut self) {
        let epoch = Epoch(self.epoch().0 + 1);
        self.world.reads_of(
            self.queue,
            QueueState { epoch, ..state(Some(1), &[1]) },
            epoch.0 as i32,
        );
        self.commit().await;
        assert_eq!(self.world.shard.serves(self.queue), Some(epoch));
    }

    fn request(&mut self, key: u64, wanted: Attach) -> (Arc<Inbox>, Answer) {
        let (inbox, (reply, answer)) = (Arc::new(Inbox::default()), oneshot::channel());
        let ranges = wanted.claim.iter().map(|at| OffsetRange::new(Offset(*at), Offset(at + 1)));
        let claim = Claim { queue: QUEUE, epoch: Epoch(1), ranges: ranges.collect() };
        let attach = AttachConsumer {
            queue: QUEUE,
            consumer: ConsumerKey(key),
            prefetch: 2,
            prefetch_bytes: 0,
            claim: (!wanted.claim.is_empty()).then(|| Box::new(claim)),
            history: Some(wanted.history),
            priority: 0,
            terms: PUSH,
            sink: inbox.clone(),
            reply,
        };
        let (exclusive, flow) = (wanted.exclusive, prefetch(2));
        self.input(match wanted.relayed {
            true => {
                ShardInput::AttachRelayed { attach: Box::new(attach), link: None, exclusive, flow }
            }
            false => ShardInput::Attach(attach),
        });
        (inbox, answer)
    }

    async fn join(&mut self, key: u64, wanted: Attach) -> Arc<Inbox> {
        let (inbox, mut answer) = self.request(key, wanted);
        self.commit().await;
        answer.try_recv().unwrap().unwrap();
        inbox
    }

    pub async fn fill(&mut self, count: u32) {
        self.publish(count);
        self.commit().await;
    }

    pub fn relay_answers(&mut self, broker: u32) {
        let (epoch, broker) = (self.epoch(), incarnation(broker));
        self.input(ShardInput::ConsumersAwaited {
            queue: self.queue,
            epoch,
            broker,
            answered: true,
        });
    }

    pub fn delete_if_unused(&mut self) -> Option<ErrorCode> {
        let (reply, mut answer) = oneshot::channel();
        let (if_unused, if_empty) = (true, false);
        self.input(ShardInput::PrepareDelete { queue: self.queue, if_unused, if_empty, reply });
        answer.try_recv().unwrap().err().map(|error| error.code)
    }

    async fn purge(&mut self) -> Result<u64, ErrorCode> {
        let (reply, mut answer) = oneshot::channel();
        self.input(ShardInput::Purge { queue: QUEUE, reply });
        self.commit().await;
        answer.try_recv().unwrap().map_err(|error| error.code)
    }

    /// The redelivered flags of the first `count` messages that a new consumer gets.
    async fn flags(&mut self, count: u32) -> Vec<bool> {
        let inbox = self.join(99, RELAYED).await;
        self.regulate(99, prefetch(count));
        self.commit().await;
        inbox.take_with_flags().into_iter().map(|(_, flag)| flag).collect()
    }
}

pub(super) fn live(brokers: &[u32]) -> ShardInput {
    let brokers = brokers.iter().map(|broker| record(incarnation(*broker))).collect();
    let live = LiveBrokers { brokers, is_loaded: true, ..LiveBrokers::default() };
    ShardInput::Brokers(Arc::new(live))
}

#[tokio::test]
async fn queue_without_consumers_waits_for_nobody_and_marks_nothing() {
    let mut queue = Served::logging(|_| {}).await;
    queue.fill(4).await;
    assert_eq!(queue.world.end(), Offset(5), "a new queue needs no record");
    queue.fail_over().await;
    assert_eq!((queue.counts(), queue.world.relays.0.lock().len()), ((4, 0), 0));
    assert_eq!(queue.flags(4).await, [false; 4]);
}

#[tokio::test]
async fn only_requeued_messages_are_marked_after_the_last_consumer_has_left() {
    let mut queue = Served::logging(|_| {}).await;
    queue.fill(4).await;
    assert_eq!(queue.join(1, Attach::default()).await.take(), [1, 2]);
    queue.detach(1);
    queue.commit().await;
    queue.fail_over().await;
    assert_eq!(queue.flags(4).await, [true, true, false, false]);
}

#[tokio::test]
async fn first_consumer_attaches_once_the_log_names_its_kind() {
    let mut queue = Served::logging(|_| {}).await;
    queue.fill(4).await;
    let (inbox, mut answer) = queue.request(1, RELAYED);
    assert!(answer.try_recv().is_err(), "a successor would not wait for this consumer yet");
    queue.commit().await;
    assert_eq!((answer.try_recv().unwrap(), inbox.take()), (Ok(()), vec![1, 2]));
    assert_eq!(queue.request(2, RELAYED).1.try_recv().unwrap(), Ok(()));
}

#[tokio::test]
async fn handover_marks_only_what_was_delivered() {
    for (is_planned, expected) in [(true, [true, true, false, false]), (false, [true; 4])] {
        let mut queue = Served::logging(|_| {}).await;
        queue.fill(4).await;
        let inbox = queue.join(1, Attach::default()).await;
        if is_planned {
            queue.input(ShardInput::HandOver { begin: true, reply: oneshot::channel().0 });
            queue.commit().await;
        }
        assert_eq!(inbox.take(), [1, 2]);
        queue.fail_over().await;
        queue.advance(NATIVE_WAIT_MAX.as_millis() as u64);
        assert_eq!(queue.flags(4).await, expected);
    }
}

#[tokio::test]
async fn sealed_leader_delivers_nothing_more() {
    let mut queue = Served::logging(|_| {}).await;
    queue.fill(4).await;
    let inbox = queue.join(1, RELAYED).await;
    queue.input(ShardInput::HandOver { begin: true, reply: oneshot::channel().0 });
    queue.regulate(1, prefetch(4));
    queue.commit().await;
    assert_eq!(inbox.take(), [1, 2], "the successor would deliver the others unmarked");
}

#[tokio::test]
async fn purge_delete_and_counts_wait_for_native_consumers() {
    let mut queue = Served::logging(|_| {}).await;
    queue.fill(5).await;
    queue.join(1, Attach::default()).await;
    queue.join(2, Attach::default()).await;
    queue.fail_over().await;
    let mut counts = queue.request_counts(false, false);
    let newcomer = queue.join(3, Attach::default()).await;
    queue.join(4, Attach::default().returning(&[1, 2])).await;
    queue.advance(NATIVE_WAIT_MAX.as_millis() as u64 - 1);
    assert_eq!(queue.purge().await, Err(ErrorCode::NotLeader));
    assert_eq!(queue.delete_if_unused(), Some(ErrorCode::NotLeader));
    assert!(counts.try_recv().is_err() && newcomer.take().is_empty());

    queue.join(5, Attach::default().returning(&[3, 4])).await;
    assert_eq!(newcomer.take(), [5]);
    let counts = counts.try_recv().unwrap().unwrap();
    assert_eq!((counts.ready, counts.consumers), (0, 3));
    assert_eq!((queue.purge().await, queue.delete_if_unused()), (Ok(0), Some(ErrorCode::InUse)));
}

#[tokio::test]
async fn second_failover_still_waits_for_the_first_leaders_consumers() {
    let mut queue = Served::logging(|_| {}).await;
    queue.join(1, Attach::default()).await;
    queue.fail_over().await;
    queue.fail_over().await;
    assert_eq!(queue.delete_if_unused(), Some(ErrorCode::NotLeader));
    queue.advance(NATIVE_WAIT_MAX.as_millis() as u64);
    assert_eq!(queue.delete_if_unused(), None);
}

#[tokio::test]
async fn takeover_waits_for_each_broker_until_it_answers_or_expires() {
    let mut queue = Served::logging(|_| {}).await;
    queue.join(1, RELAYED).await;
    queue.fail_over().await;
    assert_eq!(*queue.world.relays.0.lock(), [incarnation(1), incarnation(2)]);
    queue.relay_answers(1);
    let (epoch, broker) = (Epoch(1), incarnation(2));
    queue.input(ShardInput::ConsumersAwaited { queue: QUEUE, epoch, broker, answered: true });
    queue.advance(5_000);
    assert_eq!(queue.delete_if_unused(), Some(ErrorCode::NotLeader), "that answer is outdated");
    queue.input(live(&[1]));
    queue.advance(10);
    assert_eq!(queue.delete_if_unused(), None);
}

#[tokio::test]
async fn exclusive_consumer_keeps_its_queue() {
    let exclusive = Attach { exclusive: true, ..RELAYED };
    let mut queue = Served::logging(|_| {}).await;
    queue.join(1, exclusive.clone()).await;
    queue.fail_over().await;
    let rivals = [(2, exclusive.clone()), (3, RELAYED), (4, Attach::default())];
    let answers = rivals.map(|(key, rival)| queue.request(key, rival).1);
    queue.join(5, exclusive.returning(&[])).await;
    queue.relay_answers(1);
    queue.relay_answers(2);
    queue.commit().await;
    for mut answer in answers {
        assert_eq!(answer.try_recv().unwrap().unwrap_err().code, ErrorCode::InUse);
    }
}

#[tokio::test]
async fn single_active_consumer_stays_active_although_a_standby_returns_first() {
    let history = |age_ms, was_served| ConsumerHistory { age_ms: Some(age_ms), was_served };
    let pairs = [
        (history(9_000, false), history(8_000, false)),
        (history(8_000, true), history(9_000, false)),
    ];
    for (active, standby) in pairs {
        let mut queue = Served::logging(|world| world.single_active_consumer = true).await;
        queue.join(1, Attach::default()).await;
        queue.join(2, Attach::default()).await;
        queue.fail_over().await;
        queue.join(3, Attach::default()).await;
        queue.join(4, Attach { history: standby, ..Attach::default() }).await;
        let inbox = queue.join(5, Attach { history: active, ..Attach::default() }).await;
        queue.fill(1).await;
        assert_eq!(inbox.take().len(), 1, "{active:?} against {standby:?}");
    }
}

#[tokio::test]
async fn held_messages_do_not_fill_the_queue() {
    let mut queue = Served::logging(|world| {
        (world.limits.max_length, world.limits.overflow) = (Some(2), Overflow::RejectPublish);
    })
    .await;
    queue.fill(2).await;
    queue.join(1, Attach::default()).await;
    queue.fail_over().await;
    let producer = Arc::new(OutcomeRecorder::default());
    queue.world.publishes_for(&producer, 1);
    queue.commit().await;
    assert_eq!(producer.sent(), []);
    queue.join(2, Attach::default().returning(&[1, 2])).await;
    assert_eq!(producer.sent(), [(1, None)]);
}

#[tokio::test]
async fn publish_without_a_length_limit_does_not_wait() {
    let mut queue = Served::logging(|_| {}).await;
    queue.join(1, Attach::default()).await;
    queue.fail_over().await;
    let producer = Arc::new(OutcomeRecorder::default());
    queue.world.publishes_for(&producer, 1);
    queue.commit().await;
    assert!(queue.world.shard.queues[&QUEUE].log().is_taking_over());
    assert_eq!(producer.sent(), [(1, None)]);
}

#[tokio::test]
async fn auto_delete_follows_the_last_consumer_at_once_if_all_have_returned() {
    for (attached, is_deleted) in [(1, true), (2, false)] {
        let mut queue = Served::logging(|world| world.lifetime.auto_delete = true).await;
        for key in 0..attached {
            queue.join(key, Attach::default()).await;
        }
        queue.fail_over().await;
        queue.join(9, Attach::default().returning(&[])).await;
        queue.advance(NATIVE_WAIT_MAX.as_millis() as u64);
        queue.detach(9);
        assert_eq!(queue.is_auto_deleted(), is_deleted, "{attached} consumers");
    }
}

#[tokio::test]
async fn consumer_that_returns_twice_counts_once() {
    let mut queue = Served::logging(|_| {}).await;
    queue.join(1, Attach::default()).await;
    queue.join(2, Attach::default()).await;
    queue.fail_over().await;
    queue.join(3, Attach::default().returning(&[])).await;
    queue.detach(3);
    queue.join(4, Attach::default().returning(&[])).await;
    assert!(queue.world.shard.queues[&QUEUE].log().is_taking_over());
}

#[tokio::test]
async fn auto_delete_waits_across_two_failovers_for_a_broker_that_was_given_up() {
    let mut queue = Served::logging(|world| {
        (world.lifetime.auto_delete, world.used) = (true, true);
    })
    .await;
    queue.join(1, RELAYED).await;
    for key in [2, 3] {
        queue.fail_over().await;
        queue.join(key, RELAYED.returning(&[])).await;
        queue.relay_answers(1);
        queue.input(live(&[1]));
        queue.advance(NATIVE_WAIT_MAX.as_millis() as u64);
        queue.commit().await;
    }
    queue.detach(3);
    assert_eq!(queue.delete_if_unused(), Some(ErrorCode::InUse));
}

//! Deduplication of resends, including those routed by changed bindings (guarantee G1).

use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_queue::OwnProducer;
use bytes::Bytes;

use super::super::input::{PublishOrigin, QueuePublish};
use super::*;
use crate::names::QueueKind;
use crate::shard::dead_letter_port::SourceStatus;
use bellwether_telemetry::memory::{MemoryCharge, Pool, PoolLimits};

/// A producer that records publish outcomes by token.
#[derive(Default)]
pub(super) struct Outcomes(pub Mutex<Vec<(u64, Result<(), ErrorBody>)>>);

impl PublishOrigin for Outcomes {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.0.lock().extend(outcomes);
    }
}

impl World {
    /// Publishes `count` messages from sequence number `first` and waits for the outcome.
    async fn publish_and_wait(
        &mut self,
        first: u64,
        count: usize,
        may_be_rerouted: bool,
    ) -> Result<(), ErrorBody> {
        self.outcome_of(first, count, may_be_rerouted, |_| {}).await
    }

    async fn outcome_of(
        &mut self,
        first: u64,
        count: usize,
        may_be_rerouted: bool,
        adjust: impl FnOnce(&mut QueuePublish),
    ) -> Result<(), ErrorBody> {
        let heard = Arc::new(Outcomes::default());
        let mut publish = QueuePublish {
            queue: QUEUE,
            token: first,
            origin: heard.clone(),
            producer: Some(ProducerName::new("shop").unwrap()),
            previous: Seq(first - 1),
            chained: false,
            first: Seq(first),
            resent: may_be_rerouted,
            may_be_rerouted,
            created_at: Instant::now(),
            age_ms: None,
            exchange: ExchangeName::new("events").unwrap(),
            routing_key: RoutingKey::new("order.new").unwrap(),
            messages: MessageBlock::from_messages(
                (0..count).map(|_| (None, Bytes::from_static(b"body"))),
            ),
            sender: None,
            ids: None,
        };
        adjust(&mut publish);
        self.shard.handle_input(ShardInput::Publish(vec![publish]));
        self.shard.end_turn();
        self.until(|_| !heard.0.lock().is_empty()).await;
        let mut heard = heard.0.lock();
        assert_eq!(heard.len(), 1, "expected exactly one outcome");
        heard.pop().unwrap().1
    }

    /// A leader that has stored one message from each of 20 producers.
    async fn with_producers(name: impl Fn(u64, u64) -> ProducerName) -> World {
        let mut world = World::new();
        world.reads(state(Some(1), &[1]), 0);
        world.serves().await;
        world.finish_takeover();
        let process = world.shard.context.environment.retry_floors.process();
        for slot in 0..20 {
            world
                .outcome_of(1, 1, false, |it| it.producer = Some(name(process, slot)))
                .await
                .unwrap();
        }
        world
    }

    /// Lets the leader review its producers, and returns how many it keeps.
    async fn reviews_producers(&mut self, peers: Option<&[BrokerId]>) -> usize {
        for _ in 0..2 {
            self.shard.context.environment.retry_floors.advance(Instant::now(), peers);
        }
        self.shard.indexes_counted = None;
        self.shard.tick(false);
        self.shard.end_turn();
        let end = self.shard.context.logs.end(QUEUE);
        self.until(|world| world.shard.queues[&QUEUE].log().machine().applied() >= end).await;
        self.log_mut().machine().producers()
    }

    /// Like `reviews_producers`, `after_ms` after the last message and with every source in `status`.
    async fn reviews_sources(&mut self, status: SourceStatus, after_ms: u64) -> usize {
        *self.mail.sources.lock() = Some(status);
        self.log_mut().skip_time(after_ms);
        self.reviews_producers(Some(&[])).await
    }

    fn stored(&self) -> u64 {
        self.shard.queues[&QUEUE].log().machine().counts().enqueued
    }
}

/// Message 5 was routed to another queue and lost there, and message 6 was stored here. After a
/// binding change, the resend of 5 arrives here too. Treated as a duplicate, it would be confirmed
/// but stored nowhere.
#[tokio::test]
async fn rerouted_resend_is_not_confirmed_as_a_duplicate() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.publish_and_wait(6, 1, false).await.unwrap();
    let refused = world.publish_and_wait(5, 1, true).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::Rerouted, Outcome::Unknown));
    for part in ["message 5", "\"events\"", "later messages"] {
        assert!(refused.message.contains(part), "{}", refused.message);
    }
    let refused = world.publish_and_wait(6, 2, true).await.unwrap_err();
    assert_eq!(
        refused.code,
        ErrorCode::Rerouted,
        "a batch that is only partly new should be rejected too"
    );
    assert_eq!(world.stored(), 1);
    // A message that is certainly new is stored. A resend by the same bindings is a duplicate.
    world.publish_and_wait(7, 1, true).await.unwrap();
    world.publish_and_wait(6, 2, false).await.unwrap();
    assert_eq!(world.stored(), 2);
}

/// A temporary subscriber leaves while message 6 is in flight, so the producer resends it. That the
/// queue has 6 says nothing about 5, which must stay unconfirmed (guarantee G1).
#[tokio::test]
async fn rerouted_resend_of_the_last_stored_message_is_confirmed() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.publish_and_wait(6, 1, false).await.unwrap();
    world.publish_and_wait(6, 1, true).await.unwrap();
    let refused = world.publish_and_wait(5, 2, true).await.unwrap_err();
    assert_eq!((refused.code, world.stored()), (ErrorCode::Rerouted, 1));
}

/// Message 2 is stored, and is resent with 3 and 4. If those two were numbered from 2, the
/// producer's last sequence number would be 3, and a retry of 4 would be stored twice
/// (guarantee G7).
#[tokio::test]
async fn new_part_of_a_retry_keeps_its_sequence_numbers() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.publish_and_wait(1, 2, false).await.unwrap();
    world.publish_and_wait(2, 3, false).await.unwrap();
    world.publish_and_wait(4, 1, false).await.unwrap();
    assert_eq!(world.stored(), 4);
}

#[tokio::test]
async fn a_recent_resend_of_a_new_producer_is_stored_by_a_queue_that_has_forgotten_another() {
    const WEEK_MS: u64 = bellwether_queue::PRODUCER_RETENTION_MS;
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.publish_and_wait(1, 1, false).await.unwrap();
    let queue = world.shard.queues.get_mut(&QUEUE).unwrap();
    queue.log_mut().skip_time(2 * WEEK_MS);
    let of = |name: &'static str, resent, age_ms| {
        move |publish: &mut QueuePublish| {
            publish.producer = Some(ProducerName::new(name).unwrap());
            (publish.resent, publish.age_ms) = (resent, age_ms);
        }
    };
    world.outcome_of(1, 1, false, of("evicts the first", false, None)).await.unwrap();
    // A resend from before the jump could belong to the evicted producer (G7).
    let refused = world.outcome_of(1, 1, false, of("shop", true, Some(2_000))).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::ProducerForgotten);
    let queue = world.shard.queues.get_mut(&QUEUE).unwrap();
    queue.log_mut().skip_time(60_000);
    world.outcome_of(1, 1, false, of("a minute later", false, None)).await.unwrap();
    for age_ms in [None, Some(2 * WEEK_MS)] {
        let refused = world.outcome_of(1, 1, false, of("shop", true, age_ms)).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::ProducerForgotten);
    }
    for _ in 0..2 {
        world.outcome_of(1, 1, false, of("new", true, Some(2_000))).await.unwrap();
    }
    assert_eq!(world.stored(), 4);
}

#[tokio::test]
async fn finished_producers_free_their_memory_once_every_broker_can_read_the_record() {
    let own = |process, slot| OwnProducer { process, slot, sends_dead_letters: false }.name();
    let mut world = World::with_producers(own).await;
    let metrics = world.shard.context.environment.metrics.clone();
    assert_eq!(world.reviews_producers(None).await, 20);
    assert!(metrics.memory.held(Pool::Producers).get() > 4_000);
    assert_eq!(world.reviews_producers(Some(&[])).await, 0);
    assert_eq!(metrics.memory.held(Pool::Producers).get(), 0);
}

#[tokio::test]
async fn clients_are_evicted_only_from_a_full_pool_and_their_resends_are_not_stored() {
    const HALF_HOUR_MS: u64 = 1_800_000;
    let name = |slot| ProducerName::new(format!("client-{slot:032x}")).unwrap();
    let mut world = World::with_producers(|_, slot| name(slot)).await;
    let metrics = world.shard.context.environment.metrics.clone();
    metrics.memory.set_limits(PoolLimits::split(100 << 20, 1 << 20, 1 << 20));
    world.log_mut().skip_time(HALF_HOUR_MS);
    let others = MemoryCharge::new(&metrics, Pool::Producers, 20 << 20);
    assert_eq!(world.reviews_producers(Some(&[])).await, 20, "it is within its share");
    drop(others);
    metrics.memory.replicas.add(10_000);
    assert_eq!(world.reviews_producers(Some(&[])).await, 20, "the pool has space");
    let _others = MemoryCharge::new(&metrics, Pool::Producers, 20 << 20);
    assert_eq!(world.reviews_producers(Some(&[])).await, 16);
    let resend = |publish: &mut QueuePublish| {
        (publish.producer, publish.resent, publish.age_ms) =
            (Some(name(0)), true, Some(HALF_HOUR_MS));
    };
    let refused = world.outcome_of(1, 1, false, resend).await.unwrap_err();
    assert_eq!((refused.code, world.stored()), (ErrorCode::ProducerForgotten, 20));
}

fn source(number: u64) -> ProducerName {
    ProducerName::of_dead_letters(QueueKind::Durable.id(number.into()))
}

/// A frozen leader of the source queue resends a transfer long after the deletion (guarantee G7).
#[tokio::test]
async fn deleted_sources_are_forgotten_and_their_late_resends_are_not_stored() {
    let mut world = World::with_producers(|_, slot| source(slot)).await;
    assert_eq!(world.reviews_sources(SourceStatus::Deleted, 120_000).await, 0);
    for status in [SourceStatus::Deleted, SourceStatus::Missing, SourceStatus::Unknown] {
        *world.mail.sources.lock() = Some(status);
        let late = world.outcome_of(1, 1, false, |it| it.producer = Some(source(0))).await;
        assert_eq!(late.unwrap_err().code, ErrorCode::ProducerForgotten);
    }
    *world.mail.sources.lock() = None;
    world.outcome_of(1, 1, false, |it| it.producer = Some(source(20))).await.unwrap();
    assert_eq!(world.stored(), 21);
}

#[tokio::test]
async fn a_source_is_remembered_while_it_may_exist() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = World::with_producers(|_, slot| source(slot)).await;
    assert_eq!(world.reviews_sources(SourceStatus::Missing, 60_000).await, 20, "it may be new");
    assert_eq!(world.reviews_sources(SourceStatus::Exists, HOUR_MS).await, 20);
    assert_eq!(world.reviews_sources(SourceStatus::Unknown, 2 * HOUR_MS).await, 20);
    assert_eq!(world.reviews_sources(SourceStatus::Missing, 3 * HOUR_MS).await, 0);
}

//! What a queue says of messages that are sent again by other bindings than before (promise G1).

use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bytes::Bytes;

use super::super::input::{PublishOrigin, QueuePublish};
use super::*;

/// What leaders said, by token.
#[derive(Default)]
pub(super) struct Heard(pub Mutex<Vec<(u64, Result<(), ErrorBody>)>>);

impl PublishOrigin for Heard {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.0.lock().unwrap().extend(outcomes);
    }
}

impl World {
    /// Publishes messages and waits for what becomes of them.
    async fn hears_of(&mut self, first: u64, count: usize, unsure: bool) -> Result<(), ErrorBody> {
        self.outcome_of(first, count, unsure, |_| {}).await
    }

    async fn outcome_of(
        &mut self,
        first: u64,
        count: usize,
        unsure: bool,
        adjust: impl FnOnce(&mut QueuePublish),
    ) -> Result<(), ErrorBody> {
        let heard = Arc::new(Heard::default());
        let mut publish = QueuePublish {
            queue: QUEUE,
            token: first,
            origin: heard.clone(),
            producer: Some(ProducerName::new("shop").unwrap()),
            previous: Seq(first - 1),
            chained: false,
            first: Seq(first),
            resent: unsure,
            unsure,
            created_at: Instant::now(),
            age_ms: None,
            exchange: ExchangeName::new("events").unwrap(),
            routing_key: RoutingKey::new("order.new").unwrap(),
            messages: MessageBlock::from_messages(
                (0..count).map(|_| (None, Bytes::from_static(b"body"))),
            ),
        };
        adjust(&mut publish);
        self.shard.handle_input(ShardInput::Publish(vec![publish]));
        self.shard.end_turn();
        self.until(|_| !heard.0.lock().unwrap().is_empty()).await;
        let mut heard = heard.0.lock().unwrap();
        assert_eq!(heard.len(), 1, "one answer");
        heard.pop().unwrap().1
    }

    fn stored(&self) -> u64 {
        self.shard.queues[&QUEUE].machine.counts().enqueued
    }
}

/// Number 5 was routed to another queue and got lost there; number 6 came here. Then the bindings were changed, and number 5 comes here, too:
/// taken for a copy of what is here it would be confirmed, and be nowhere.
#[tokio::test]
async fn what_may_be_new_here_is_not_confirmed_for_the_sake_of_later_messages() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.hears_of(6, 1, false).await.unwrap();
    let refused = world.hears_of(5, 1, true).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::Rerouted, Outcome::Unknown));
    for part in ["message 5", "\"events\"", "later messages"] {
        assert!(refused.message.contains(part), "{}", refused.message);
    }
    let refused = world.hears_of(6, 2, true).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::Rerouted, "of a part of them nobody knows");
    assert_eq!(world.stored(), 1);
    // What is certainly new is taken, and what went by the same bindings is known for a copy.
    world.hears_of(7, 1, true).await.unwrap();
    world.hears_of(6, 2, false).await.unwrap();
    assert_eq!(world.stored(), 2);
}

/// Number 2 is here, and comes again together with 3 and 4. Were those written down from 2 on, the queue would know its producer only up to 3,
/// and store a retry of 4 again (promise G7).
#[tokio::test]
async fn what_is_new_of_a_retry_keeps_its_own_numbers() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.hears_of(1, 2, false).await.unwrap();
    world.hears_of(2, 3, false).await.unwrap();
    world.hears_of(4, 1, false).await.unwrap();
    assert_eq!(world.stored(), 4);
}

#[tokio::test]
async fn a_recent_resend_of_a_new_producer_is_stored_by_a_queue_that_has_forgotten_another() {
    const WEEK_MS: u64 = bellwether_queue::PRODUCER_RETENTION_MS;
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.hears_of(1, 1, false).await.unwrap();
    let queue = world.shard.queues.get_mut(&QUEUE).unwrap();
    queue.clock.advance_to(Instant::now(), queue.machine.time_ms() + 2 * WEEK_MS);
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
    queue.clock.advance_to(Instant::now(), queue.machine.time_ms() + 60_000);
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

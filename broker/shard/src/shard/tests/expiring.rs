//! Message expiry (TTL) on a queue's leader.

use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::{MessageBlock, Properties};
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::super::input::{PublishOrigin, QueuePublish};
use super::*;

/// A producer that records publish outcomes.
#[derive(Default)]
pub(super) struct Outcomes(Mutex<Vec<Result<(), ErrorBody>>>);

impl Outcomes {
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// The last outcome.
    pub fn last(&self) -> Result<(), ErrorBody> {
        self.0.lock().pop().unwrap()
    }
}

impl PublishOrigin for Outcomes {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.0.lock().extend(outcomes.into_iter().map(|(_, outcome)| outcome));
    }
}

impl World {
    /// Publishes a message for each of these times to live, in milliseconds.
    pub(super) async fn takes(&mut self, ttls: &[Option<u64>]) -> Result<(), ErrorBody> {
        let mut messages = MessageBlock::builder();
        for ttl_ms in ttls {
            messages.push_with_properties(
                None,
                b"body",
                Properties { ttl_ms: *ttl_ms, ..Properties::default() },
            );
        }
        let heard = Arc::new(Outcomes::default());
        let publish = QueuePublish {
            queue: QUEUE,
            token: 1,
            origin: heard.clone(),
            producer: None,
            previous: Seq(0),
            chained: false,
            first: Seq(0),
            resent: false,
            may_be_rerouted: false,
            created_at: Instant::now(),
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("").unwrap(),
            messages: messages.finish(),
            sender: None,
            ids: None,
        };
        self.shard.handle_input(ShardInput::Publish(vec![publish]));
        self.shard.end_turn();
        self.until(|_| !heard.is_empty()).await;
        heard.last()
    }

    fn counts(&self) -> (u64, u64) {
        let counts = self.shard.queues[&QUEUE].log().machine().counts();
        (counts.ready, counts.expired)
    }
}

/// The shard does not visit an idle queue, so the expiry timer must wake it.
#[tokio::test]
async fn expired_message_is_removed_from_an_idle_queue() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.takes(&[Some(60_000), None, Some(3_600_000)]).await.unwrap();
    let began = Instant::now();
    let after = |seconds| began + Duration::from_secs(seconds);
    world.shard.turn(after(50), WakeReason::Tick, [], []);
    assert!(
        !world.shard.queues[&QUEUE].log().machine().has_expired(),
        "no message should expire before its TTL"
    );
    world.shard.turn(after(61), WakeReason::Tick, [], []);
    world.until(|world| world.counts() == (2, 1)).await;
    assert_eq!(world.shard.context.environment.metrics.expired_messages.get(), 1);
    let next = world.shard.queues[&QUEUE]
        .service()
        .unwrap()
        .next_deadline(world.shard.queues[&QUEUE].log())
        .expect("the one-hour message should have a deadline");
    assert!(
        next > after(3_000) && next <= after(3_604),
        "the next check should be due in about an hour"
    );
}

/// Correcting a slow wall clock must not expire messages that were just confirmed.
#[tokio::test]
async fn forward_wall_clock_step_expires_nothing() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.takes(&[Some(60_000)]).await.unwrap();
    world.agrees(3_600_000);
    world.takes(&[Some(60_000)]).await.unwrap();
    world.shard.turn(Instant::now(), WakeReason::Tick, [], []);
    assert!(!world.shard.queues[&QUEUE].log().machine().has_expired());
    assert_eq!(world.counts(), (2, 0));
    world.shard.turn(Instant::now() + Duration::from_secs(61), WakeReason::Tick, [], []);
    world.until(|world| world.counts() == (0, 2)).await;
}

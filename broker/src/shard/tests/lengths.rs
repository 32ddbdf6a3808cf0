//! Queues that may have only so much and are led here.

use bellwether_protocol::client::Overflow;
use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::{ASKING_MESSAGES_MAX, MessageBlock};
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};

use super::super::input::QueuePublish;
use super::expiring::Heard;
use super::*;

impl World {
    async fn limited_to(limits: QueueLimits) -> World {
        let mut world = World::new();
        world.limits = limits;
        world.reads(state(Some(1), &[1]), 0);
        world.serves().await;
        world
    }

    /// One producer publishes messages from this number on.
    async fn sends(&mut self, first: u64, count: usize) -> Result<(), ErrorBody> {
        let heard = Arc::new(Heard::default());
        let publish = QueuePublish {
            queue: QUEUE,
            token: 1,
            origin: heard.clone(),
            producer: Some(ProducerName::new("p").unwrap()),
            previous: Seq(0),
            chained: false,
            first: Seq(first),
            resent: false,
            unsure: false,
            created_at: Instant::now(),
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("").unwrap(),
            messages: MessageBlock::from_messages(vec![(None, b"body"[..].into()); count]),
        };
        self.shard.handle_input(ShardInput::Publish(vec![publish]));
        self.shard.end_turn();
        self.until(|_| !heard.is_empty()).await;
        heard.last()
    }
}

/// A producer that has not heard its confirm sends again. Refused now, the message would be "not done" and there (promise G11).
#[tokio::test]
async fn a_full_queue_refuses_what_is_new_and_confirms_what_it_has() {
    let overflow = Overflow::RejectPublish;
    let limits = QueueLimits { max_length: Some(2), overflow, ..QueueLimits::default() };
    let mut world = World::limited_to(limits).await;
    world.sends(1, 2).await.unwrap();
    world.sends(1, 2).await.unwrap();
    let refused = world.sends(3, 1).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::QueueFull, Outcome::NotDone));
    let text = "queue orders is full: 2 messages are waiting in it, and max_length is 2";
    assert!(refused.message.starts_with(text), "{}", refused.message);
    world.sends(2, 2).await.expect("it has one of them already");
    let counts = world.shard.queues[&QUEUE].machine.counts();
    assert_eq!((counts.ready, counts.enqueued), (3, 3));
}

#[tokio::test]
async fn the_oldest_messages_go_where_there_are_too_many_bytes() {
    let limits = QueueLimits { max_bytes: Some(10), ..QueueLimits::default() };
    let mut world = World::limited_to(limits).await;
    world.sends(1, 5).await.unwrap();
    let counts = |world: &World| world.shard.queues[&QUEUE].machine.counts();
    world.in_time(|world| counts(world).dropped == 3).await;
    assert_eq!((counts(&world).ready, counts(&world).bytes), (2, 8));
    assert_eq!(world.shard.context.environment.metrics.dropped_messages.get(), 3);
}

/// With credit for a million messages, one frame of them and their sizes were more than a record holds: that stopped one leader after the other.
#[tokio::test]
async fn a_frame_with_more_sizes_than_can_be_written_down_is_refused() {
    let limits = QueueLimits { max_bytes: Some(10), ..QueueLimits::default() };
    let mut world = World::limited_to(limits).await;
    let refused = world.sends(1, ASKING_MESSAGES_MAX as usize + 1).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::InvalidOption, Outcome::NotDone));
}

/// A policy was set. Before, a limit held from the next leader on.
#[tokio::test]
async fn a_queue_that_gets_a_limit_while_it_is_served_keeps_to_it() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.takes(&[None; 5]).await.unwrap();
    world.limits = QueueLimits { max_length: Some(2), ..QueueLimits::default() };
    world.reads(state(Some(1), &[1]), 0);
    let left = |world: &World| world.shard.queues[&QUEUE].machine.counts().ready;
    world.in_time(|world| left(world) == 2).await;
}

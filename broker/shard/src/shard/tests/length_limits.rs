//! Length and byte limits on a queue's leader.

use bellwether_protocol::client::Overflow;
use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::{ASKING_MESSAGES_MAX, MessageBlock};
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};

use super::super::input::QueuePublish;
use super::expiring::Outcomes;
use super::*;

impl World {
    pub(super) async fn limited_to(limits: QueueLimits) -> World {
        let mut world = World::new();
        world.limits = limits;
        world.reads(state(Some(1), &[1]), 0);
        world.serves().await;
        world
    }

    /// Publishes `count` messages from sequence number `first` and waits for the outcome.
    async fn sends(&mut self, first: u64, count: usize) -> Result<(), ErrorBody> {
        let heard = Arc::new(Outcomes::default());
        let publish = QueuePublish {
            queue: QUEUE,
            token: 1,
            origin: heard.clone(),
            producer: Some(ProducerName::new("p").unwrap()),
            previous: Seq(0),
            chained: false,
            first: Seq(first),
            resent: false,
            may_be_rerouted: false,
            created_at: Instant::now(),
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("").unwrap(),
            messages: MessageBlock::from_messages(vec![(None, b"body"[..].into()); count]),
            sender: None,
            ids: None,
        };
        self.shard.handle_input(ShardInput::Publish(vec![publish]));
        self.shard.end_turn();
        self.until(|_| !heard.is_empty()).await;
        heard.last()
    }
}

/// A producer that missed its confirm resends. Rejecting the resend would report `NotDone` for a
/// stored message (guarantee G11).
#[tokio::test]
async fn full_queue_rejects_new_messages_and_confirms_duplicates() {
    let overflow = Overflow::RejectPublish;
    let limits = QueueLimits { max_length: Some(2), overflow, ..QueueLimits::default() };
    let mut world = World::limited_to(limits).await;
    world.sends(1, 2).await.unwrap();
    world.sends(1, 2).await.unwrap();
    let refused = world.sends(3, 1).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::QueueFull, Outcome::NotDone));
    let text = "queue orders is full: 2 messages are waiting in it, and max_length is 2";
    assert!(refused.message.starts_with(text), "{}", refused.message);
    world.sends(2, 2).await.expect("a partly stored resend should be accepted");
    let counts = world.shard.queues[&QUEUE].log().machine().counts();
    assert_eq!((counts.ready, counts.enqueued), (3, 3));
}

#[tokio::test]
async fn byte_limit_drops_the_oldest_messages() {
    let limits = QueueLimits { max_bytes: Some(10), ..QueueLimits::default() };
    let mut world = World::limited_to(limits).await;
    world.sends(1, 5).await.unwrap();
    let counts = |world: &World| world.shard.queues[&QUEUE].log().machine().counts();
    world.in_time(|world| counts(world).dropped == 3).await;
    assert_eq!((counts(&world).ready, counts(&world).bytes), (2, 8));
    assert_eq!(world.shard.context.environment.metrics.dropped_messages.get(), 3);
}

/// With enough credit, one frame's messages and their sizes can exceed the record size limit. Such
/// a record would stop each leader in turn.
#[tokio::test]
async fn publish_with_more_message_sizes_than_a_record_holds_is_rejected() {
    let limits = QueueLimits { max_bytes: Some(10), ..QueueLimits::default() };
    let mut world = World::limited_to(limits).await;
    let refused = world.sends(1, ASKING_MESSAGES_MAX as usize + 1).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::InvalidOption, Outcome::NotDone));
}

/// A limit set by a policy must not wait for the next leader change.
#[tokio::test]
async fn limit_set_while_serving_applies_at_once() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.takes(&[None; 5]).await.unwrap();
    world.limits = QueueLimits { max_length: Some(2), ..QueueLimits::default() };
    world.reads(state(Some(1), &[1]), 0);
    let left = |world: &World| world.shard.queues[&QUEUE].log().machine().counts().ready;
    world.in_time(|world| left(world) == 2).await;
}

/// A leader drops nothing until earlier leases have expired. No request may be needed after that.
#[tokio::test]
async fn idle_queue_over_its_limit_is_trimmed_once_the_leader_may_dispatch() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.takes(&[None; 5]).await.unwrap();
    world.finish_takeover();
    let may = world.shard.queues[&QUEUE].log().term().deliver_from();
    world.shard.context.begin(may.checked_sub(Duration::from_millis(1)).unwrap());
    world.limits = QueueLimits { max_length: Some(2), ..QueueLimits::default() };
    world.reads(state(Some(1), &[1]), 0);
    let waiting = |world: &World| world.shard.queues[&QUEUE].log().machine().waiting();
    assert_eq!(waiting(&world), 5);
    assert_eq!(world.shard.timers.due(may).collect::<Vec<_>>(), [QUEUE]);

    world.shard.turn(may, WakeReason::Tick, [], []);
    assert_eq!(waiting(&world), 2);
}

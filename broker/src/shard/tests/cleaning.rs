//! What the cleaner lets go of a queue, beside what a restart would begin with.

use bellwether_protocol::ids::{Offset, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bytes::Bytes;

use super::super::input::{PublishOrigin, QueuePublish};
use super::*;

/// A producer that does not listen.
struct Deaf;

impl PublishOrigin for Deaf {
    fn outcomes(&self, _outcomes: Vec<(u64, Result<(), ErrorBody>)>) {}
}

impl World {
    pub fn publishes(&mut self, messages: usize, bytes: usize) {
        let publish = QueuePublish {
            queue: QUEUE,
            token: 1,
            origin: Arc::new(Deaf),
            producer: None,
            previous: Seq(0),
            chained: false,
            first: Seq(0),
            resent: false,
            unsure: false,
            created_at: Instant::now(),
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("").unwrap(),
            messages: MessageBlock::from_messages(
                (0..messages).map(|_| (None, Bytes::from(vec![7; bytes]))),
            ),
        };
        self.shard.handle_input(ShardInput::Publish(vec![publish]));
        self.shard.end_turn();
    }

    pub fn applied(&self) -> Offset {
        self.shard.queues[&QUEUE].machine.applied()
    }

    /// Everything in the log is committed, and applied.
    async fn settles_down(&mut self) {
        self.until(|world| world.applied() == world.shard.context.logs.end(QUEUE)).await;
    }

    /// Takes messages for several segments.
    pub(super) async fn fills_segments(&mut self) {
        for _ in 0..8 {
            self.publishes(16, 1024);
            self.settles_down().await;
        }
    }

    /// None of them is needed any more, and the cleaner lets go of some.
    pub(super) async fn is_purged_and_cleaned(&mut self) {
        let (reply, _purged) = oneshot::channel();
        self.shard.handle_input(ShardInput::Purge { queue: QUEUE, reply });
        self.shard.end_turn();
        self.settles_down().await;
        self.until(|world| world.shard.context.logs.start(QUEUE) > Offset(0)).await;
    }
}

/// Messages were settled after the last checkpoint, and the cleaner took them. A leader that restarted with that checkpoint counted on them
/// and could give nobody a snapshot before their settles were committed again; where that needed the very copy that asked for the
/// snapshot, the queue stood still for good (promise G10).
#[tokio::test]
async fn what_was_settled_after_the_last_checkpoint_is_let_go_only_with_a_checkpoint_behind_it() {
    let mut world = World::with(|config| config.dead_bytes_max = 0);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.fills_segments().await;
    // It covers all of them, and none is settled.
    world.shard.checkpoint(QUEUE);
    let (covered, _) = world.shard.context.logs.checkpointed(QUEUE).expect("one was taken");
    assert_eq!(covered, world.applied());
    assert_eq!(world.shard.context.logs.start(QUEUE), Offset(0), "nothing is gone yet");

    world.is_purged_and_cleaned().await;
    let checkpointed = world.shard.context.logs.checkpointed(QUEUE).map(|(at, _)| at);
    assert!(
        checkpointed > Some(covered),
        "a restart would count on what is gone: {checkpointed:?}"
    );
}

/// Nothing else of the log was lost. Given up for it, the copy would be fetched anew, and the queue have one fewer meanwhile (promise G1).
#[tokio::test]
async fn a_state_that_the_disk_has_lost_is_written_again() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let checkpointed =
        |world: &World| world.shard.context.logs.checkpointed(QUEUE).map(|(at, _)| at);
    assert_eq!(checkpointed(&world), None);
    world.shard.rewrite_checkpoint(QUEUE, "a bit has turned");
    assert_eq!(checkpointed(&world), Some(world.applied()));
    assert_eq!(world.shard.queues[&QUEUE].corruption, None);
}

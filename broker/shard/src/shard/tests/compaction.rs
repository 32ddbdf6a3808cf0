//! Compaction, and the checkpoint that a restart depends on.

use bellwether_protocol::ids::{Offset, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bytes::Bytes;

use super::super::input::{PublishOrigin, QueuePublish};
use super::*;

/// A producer that ignores its confirms.
struct IgnoringProducer;

impl PublishOrigin for IgnoringProducer {
    fn outcomes(&self, _outcomes: Vec<(u64, Result<(), ErrorBody>)>) {}
}

impl World {
    pub fn publishes(&mut self, messages: usize, bytes: usize) {
        let publish = QueuePublish {
            queue: QUEUE,
            token: 1,
            origin: Arc::new(IgnoringProducer),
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
            messages: MessageBlock::from_messages(
                (0..messages).map(|_| (None, Bytes::from(vec![7; bytes]))),
            ),
            sender: None,
            ids: None,
        };
        self.shard.handle_input(ShardInput::Publish(vec![publish]));
        self.shard.end_turn();
    }

    pub fn applied(&self) -> Offset {
        self.shard.queues[&QUEUE].log().machine().applied()
    }

    /// Waits until the whole log is committed and applied.
    pub(super) async fn wait_until_applied(&mut self) {
        self.until(|world| world.applied() == world.shard.context.logs.end(QUEUE)).await;
    }

    /// Publishes enough messages to fill several segments.
    pub(super) async fn fills_segments(&mut self) {
        for _ in 0..8 {
            self.publishes(16, 1024);
            self.wait_until_applied().await;
        }
    }

    /// Purges the queue and waits until compaction has advanced the start of the log.
    pub(super) async fn is_purged_and_cleaned(&mut self) {
        let (reply, _purged) = oneshot::channel();
        self.shard.handle_input(ShardInput::Purge { queue: QUEUE, reply });
        self.shard.end_turn();
        self.wait_until_applied().await;
        self.until(|world| world.shard.context.logs.start(QUEUE) > Offset(0)).await;
    }
}

/// A leader that restarted from the old checkpoint would need the compacted messages, and could
/// serve no snapshot until their settles were committed again. If that commit needed the replica
/// that is waiting for the snapshot, the queue would deadlock (guarantee G10).
#[tokio::test]
async fn messages_settled_after_a_checkpoint_are_compacted_only_after_a_newer_one() {
    let mut world = World::with(|config| config.dead_bytes_max = 0);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.fills_segments().await;
    // This checkpoint covers every message, and none is settled yet.
    world.shard.checkpoint(QUEUE);
    let (covered, _) =
        world.shard.context.logs.checkpointed(QUEUE).expect("a checkpoint should exist");
    assert_eq!(covered, world.applied());
    assert_eq!(world.shard.context.logs.start(QUEUE), Offset(0), "nothing should be compacted yet");

    world.is_purged_and_cleaned().await;
    let checkpointed = world.shard.context.logs.checkpointed(QUEUE).map(|(at, _)| at);
    assert!(
        checkpointed > Some(covered),
        "the checkpoint still refers to compacted messages: {checkpointed:?}"
    );
}

/// The rest of the log is intact. Rebuilding the replica instead would leave the queue one replica
/// short in the meantime (guarantee G1).
#[tokio::test]
async fn corrupt_checkpoint_is_rewritten() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let checkpointed =
        |world: &World| world.shard.context.logs.checkpointed(QUEUE).map(|(at, _)| at);
    assert_eq!(checkpointed(&world), None);
    world.shard.rewrite_checkpoint(QUEUE, "a bit has flipped");
    assert_eq!(checkpointed(&world), Some(world.applied()));
    assert_eq!(world.shard.queues[&QUEUE].log().corruption(), None);
}

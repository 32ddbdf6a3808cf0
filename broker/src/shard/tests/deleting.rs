//! When a queue counts as empty for a delete, and what is no delete at all.

use bellwether_protocol::client::Settlement;

use super::hostile::{EPOCH, batch, epoch_start, messages};
use super::*;

impl World {
    /// Why it is not deleted on condition that it is empty.
    fn refuses_delete_if_empty(&mut self) -> ErrorCode {
        let (reply, mut prepared) = oneshot::channel();
        let (if_unused, if_empty) = (false, true);
        self.shard.handle_input(ShardInput::PrepareDelete {
            queue: QUEUE,
            if_unused,
            if_empty,
            reply,
        });
        prepared.try_recv().expect("it is answered").expect_err("it has a message").code
    }
}

/// Nothing is ready: the one confirmed message is with a consumer, and then waits as a dead letter. It would go with the queue (promise G1).
#[tokio::test]
async fn a_queue_is_not_empty_while_a_message_is_held_or_waits_as_a_dead_letter() {
    let mut world = World::new().with_dead_letters().await;
    let counts = |world: &World| {
        let counts = world.shard.queues[&QUEUE].machine.counts();
        (counts.ready, counts.delivered, counts.dead_letters_waiting)
    };
    world.publishes(1, 4);
    world.until(|world| world.applied() == world.end()).await;
    let _consumer = world.attaches_holding(1, None);
    assert_eq!(counts(&world), (0, 1, 0));
    assert_eq!(world.refuses_delete_if_empty(), ErrorCode::InUse);
    world.settles(1, Settlement::Reject, (1, 2));
    world.detaches();
    world.until(|world| counts(world) == (0, 0, 1)).await;
    assert_eq!(world.refuses_delete_if_empty(), ErrorCode::InUse);
}

/// Broker 2 confirmed a message, and died before it said so here. Its successor has not applied the message yet: it would find the queue
/// empty, and delete it (promise G1).
#[tokio::test]
async fn a_leader_that_does_not_serve_yet_does_not_say_that_its_queue_is_empty() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(1))], 1);
    world.reads(QueueState { epoch: Epoch(EPOCH.0 + 1), ..state(Some(1), &[1]) }, 1);
    assert!(world.shard.queues[&QUEUE].leader.as_ref().is_some_and(|leader| !leader.serving));
    assert_eq!(world.refuses_delete_if_empty(), ErrorCode::NotLeader);
    world.serves().await;
    world.finish_takeover();
    assert_eq!(world.refuses_delete_if_empty(), ErrorCode::InUse);
}

/// The ensemble was restored empty. Were that taken for a delete, every copy of every confirmed message would go (promises G1, G12).
#[tokio::test]
async fn a_queue_that_has_vanished_without_a_tombstone_stops_and_keeps_its_log() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))], 5);
    world.shard.handle_input(ShardInput::Queues(vec![QueueUpdate::Vanished(QUEUE)]));
    world.shard.end_turn();
    assert!(world.shard.context.logs.contains(QUEUE));
    assert_eq!(world.end().0, 5);
    let why = world.shard.queues[&QUEUE].replica.stop_reason().expect("it has stopped");
    assert!(why.contains("neither its state nor a tombstone"), "{why}");
}

/// Both find the queue empty. The first comes to nothing, so the leader goes on and confirms a message: the second would delete that
/// (promise G1).
#[tokio::test]
async fn a_leader_that_has_stopped_for_one_delete_refuses_a_second() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let mut prepares = || {
        let (reply, mut prepared) = oneshot::channel();
        let (if_unused, if_empty) = (false, true);
        world.shard.handle_input(ShardInput::PrepareDelete {
            queue: QUEUE,
            if_unused,
            if_empty,
            reply,
        });
        prepared.try_recv().expect("it is answered").err().map(|error| error.code)
    };
    assert_eq!(prepares(), None);
    assert_eq!(prepares(), Some(ErrorCode::InUse));
}

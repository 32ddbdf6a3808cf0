//! Queue deletion: when a queue counts as empty, and what must not be treated as a delete.

use bellwether_protocol::client::Settlement;

use super::invalid_peer::{EPOCH, batch, epoch_start, messages};
use super::*;

impl World {
    /// Requests a delete with `if_empty` and returns the error code.
    fn refuses_delete_if_empty(&mut self) -> ErrorCode {
        let (reply, mut prepared) = oneshot::channel();
        let (if_unused, if_empty) = (false, true);
        self.shard.handle_input(ShardInput::PrepareDelete {
            queue: QUEUE,
            if_unused,
            if_empty,
            reply,
        });
        prepared
            .try_recv()
            .expect("the delete should be answered at once")
            .expect_err("the delete should fail, because the queue has a message")
            .code
    }
}

/// No message is ready: the only confirmed one is unacked, and later waits as a dead letter.
/// Deleting the queue would lose it (guarantee G1).
#[tokio::test]
async fn a_queue_is_not_empty_while_a_message_is_held_or_waits_as_a_dead_letter() {
    let mut world = World::new().with_dead_letters().await;
    let counts = |world: &World| {
        let counts = world.shard.queues[&QUEUE].log().machine().counts();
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

/// Broker 2 may have confirmed a message and died before announcing the commit. Its successor has
/// not applied the message yet, so it would find the queue empty and delete it (guarantee G1).
#[tokio::test]
async fn leader_rejects_delete_if_empty_until_it_serves() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(1))], 1);
    world.reads(QueueState { epoch: Epoch(EPOCH.0 + 1), ..state(Some(1), &[1]) }, 1);
    assert!(world.shard.leads(QUEUE).is_some() && world.shard.serves(QUEUE).is_none());
    assert_eq!(world.refuses_delete_if_empty(), ErrorCode::NotLeader);
    world.serves().await;
    world.finish_takeover();
    assert_eq!(world.refuses_delete_if_empty(), ErrorCode::InUse);
}

/// The ensemble was restored empty. Treating that as a delete would remove every replica of every
/// confirmed message (guarantees G1, G12).
#[tokio::test]
async fn a_queue_that_has_vanished_without_a_tombstone_stops_and_keeps_its_log() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))], 5);
    world.shard.handle_input(ShardInput::Queues(vec![QueueUpdate::Vanished(QUEUE)]));
    world.shard.end_turn();
    assert!(world.shard.context.logs.contains(QUEUE));
    assert_eq!(world.end().0, 5);
    let why = world.shard.queues[&QUEUE]
        .log()
        .replica()
        .stop_reason()
        .expect("the replica should have stopped");
    assert!(why.contains("neither its state nor a tombstone"), "{why}");
}

#[tokio::test]
async fn operator_can_drop_a_log_only_while_it_is_orphaned() {
    let mut world = World::follows();
    assert!(world.shard.drop_orphan(QUEUE).is_err());
    world.shard.apply_queue_update(QueueUpdate::Vanished(QUEUE));
    world.reads(QueueState { epoch: EPOCH, ..state(Some(2), &[1, 2]) }, 1);
    assert!(world.shard.drop_orphan(QUEUE).is_err());
    world.shard.apply_queue_update(QueueUpdate::Vanished(QUEUE));
    world.shard.drop_orphan(QUEUE).unwrap();
    assert!(!world.shard.context.logs.contains(QUEUE));
    assert_eq!(world.shard.context.environment.metrics.queues_stopped.get(), 0);
}

/// Both would find the queue empty. If the first then failed, the leader would resume and confirm a
/// message, which the second would delete (guarantee G1).
#[tokio::test]
async fn second_delete_is_rejected_while_one_is_pending() {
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
        prepared
            .try_recv()
            .expect("the delete should be answered at once")
            .err()
            .map(|error| error.code)
    };
    assert_eq!(prepares(), None);
    assert_eq!(prepares(), Some(ErrorCode::InUse));
}

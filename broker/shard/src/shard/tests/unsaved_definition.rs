//! A new replica waits until its queue's definition is in the metadata copy.

use super::*;

/// Without the definition, a rebuild of the coordinator could not restore the queue (G1).
#[tokio::test]
async fn nothing_commits_before_the_definition_is_saved() {
    let mut world = World::new();
    world.shard.handle_input(ShardInput::Queues(vec![QueueUpdate::DefinitionUnsaved(QUEUE)]));
    world.reads(state(Some(1), &[1]), 0);
    world.until(|world| world.shard.context.logs.durable(QUEUE).0 > 0).await;
    let committed = |world: &World| world.shard.queues[&QUEUE].log().replica().log().high_watermark;
    assert_eq!(committed(&world).0, 0);
    world.shard.handle_input(ShardInput::Queues(vec![QueueUpdate::DefinitionSaved(QUEUE)]));
    assert_eq!(committed(&world), world.shard.context.logs.durable(QUEUE));
}

#[tokio::test]
async fn replica_stops_if_its_definition_cannot_be_saved() {
    let mut world = World::new();
    world.shard.handle_input(ShardInput::Queues(vec![QueueUpdate::DefinitionUnsaved(QUEUE)]));
    world.reads(state(Some(1), &[1]), 0);
    world.until(|world| world.shard.context.logs.durable(QUEUE).0 > 0).await;
    let failed = QueueUpdate::DefinitionFailed(QUEUE, "I/O error".to_owned());
    world.shard.handle_input(ShardInput::Queues(vec![failed]));
    let replica = world.shard.queues[&QUEUE].log().replica();
    assert_eq!((replica.log().high_watermark.0, replica.stop_reason()), (0, Some("I/O error")));
}

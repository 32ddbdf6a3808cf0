//! Deferred creates and deletes of server-named ephemeral queues.

use bellwether_coordinator::coordinator::Document;
use bellwether_coordinator::records::BindingsRecord;
use bellwether_shard::names::ephemeral::{id, name};
use tokio::time::Instant;

use super::ephemeral::{exclusive, fanout, shard_deletes, stored_queues, try_exclusive};
use super::*;

/// A broker whose coordinator has the buckets, so that a first write succeeds.
async fn broker() -> TestBroker {
    let world = TestBroker::new().await;
    fanout(&world, "events", false).await;
    let first = exclusive(&world, "first").await;
    world.declarations.delete_ephemeral(first).await.unwrap();
    world
}

async fn declare(world: &TestBroker, number: u128) -> QueueId {
    exclusive(world, &name(id(world.me.broker, number))).await
}

async fn bind(world: &TestBroker, queue: QueueId, source: &str) -> bool {
    let binding = bound(source, &name(queue), "");
    world.declarations.finish_create(queue, Some(&binding), deadline()).await;
    world.catalog.has_binding(&host(), &binding)
}

async fn stored_bindings(world: &TestBroker, queue: QueueId) -> Option<Document> {
    world.session.read(&paths::bindings(queue)).await.unwrap()
}

fn deadline() -> Instant {
    Instant::now() + TEST_TIMEOUT
}

#[tokio::test]
async fn first_binding_is_stored_by_the_write_that_creates_the_queue() {
    let world = broker().await;
    let queue = declare(&world, 1).await;
    assert!(world.declarations.is_create_deferred(queue));
    assert_eq!(world.catalog.leader(queue), Leadership::Deleted, "it cannot store messages yet");
    assert!(bind(&world, queue, "events").await);
    assert_eq!(stored_bindings(&world, queue).await.unwrap().version, Version(0));
    let other = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    assert_eq!(queues_of(&other, &exchange("events"), ""), [queue]);
}

#[tokio::test]
async fn unused_queue_is_written_after_a_delay() {
    let world = broker().await;
    let queue = declare(&world, 1).await;
    world.until("the queue is cached", |catalog| catalog.effective_queue(queue).is_some()).await;
    assert_eq!(stored_queues(&world).await, 1);
}

#[tokio::test]
async fn refused_first_binding_still_creates_the_queue() {
    let world = broker().await;
    let other = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    world.faults().drop_changes();
    other
        .declarations
        .delete_exchange(&host(), &exchange("events"), Unless::Nothing)
        .await
        .unwrap();
    let queue = declare(&world, 1).await;
    assert!(!bind(&world, queue, "events").await);
    assert!(world.catalog.effective_queue(queue).is_some());
}

#[tokio::test]
async fn lost_request_or_reply_creates_the_queue_once() {
    let world = broker().await;
    world.faults().lose_requests(1);
    let first = declare(&world, 1).await;
    assert!(!bind(&world, first, "events").await, "the caller binds again");
    world.faults().lose_replies(1);
    let second = declare(&world, 2).await;
    assert!(bind(&world, second, "events").await);
    assert!([first, second].iter().all(|queue| world.catalog.effective_queue(*queue).is_some()));
    assert_eq!(stored_queues(&world).await, 2);
}

#[tokio::test]
async fn connection_that_closes_during_an_outage_leaves_no_queue() {
    let world = broker().await;
    let queue = declare(&world, 1).await;
    world.set_connected(false);
    assert!(!world.declarations.flush_deferred(deadline()).await);
    assert_eq!(
        world.declarations.delete_ephemeral(queue).await.unwrap_err().outcome,
        Outcome::Unknown
    );
    world.set_connected(true);
    shard_deletes(&world, queue).await;
    assert_eq!(stored_queues(&world).await, 0);
}

#[tokio::test]
async fn create_that_cannot_be_written_is_reported_as_unfinished() {
    let world = broker().await;
    let queue = declare(&world, 1).await;
    world.set_connected(false);
    assert!(!world.declarations.finish_create(queue, None, Instant::now()).await);
    world.set_connected(true);
    assert!(world.declarations.finish_create(queue, None, deadline()).await);
}

/// G8: a retry of the create would bring the queue back.
#[tokio::test]
async fn delete_is_not_deferred_while_the_create_is_retried() {
    let world = broker().await;
    let queue = id(world.me.broker, 1);
    let definition = try_exclusive(&world, &name(queue)).await.unwrap();
    // The state after a lost reply: the documents exist, and the create waits to try again.
    world.set_connected(false);
    let (writes, _) = world.declarations.prepare_create(&definition, &BindingsRecord::default());
    world.session.write(writes).await.unwrap();
    world.until("the watch caches it", |catalog| catalog.effective_queue(queue).is_some()).await;
    assert!(!world.declarations.try_defer_delete(queue).await);
    world.set_connected(true);
    assert!(world.declarations.finish_create(queue, None, deadline()).await);
    world.declarations.delete_ephemeral(queue).await.unwrap();
    assert_eq!(stored_queues(&world).await, 0);
}

/// G8: the coordinator still has the documents, and reading them must not bring the queue back.
#[tokio::test]
async fn read_before_a_deferred_delete_is_written_does_not_restore_the_queue() {
    let world = broker().await;
    let queue = declare(&world, 1).await;
    assert!(bind(&world, queue, "events").await);
    world.faults().lose_requests(u32::MAX);
    assert!(world.declarations.try_defer_delete(queue).await);
    shard_deletes(&world, queue).await;
    let named = super::queue(&name(queue));
    let documents = vec![paths::queue(queue), paths::bindings(queue), paths::name(&host(), &named)];
    assert!(world.catalog.try_refresh_paths(documents, deadline()).await);
    assert!(stored_bindings(&world, queue).await.is_some());
    assert_eq!(world.catalog.leader(queue), Leadership::Deleted);
    assert_eq!(world.catalog.queue_named(&host(), &named), None);

    world.faults().lose_requests(0);
    assert!(world.declarations.flush_deferred(deadline()).await);
    assert_eq!(stored_queues(&world).await, 0);
}

#[tokio::test]
async fn cycles_leave_nothing_behind() {
    let world = broker().await;
    for number in 0..200 {
        let queue = declare(&world, number).await;
        assert!(bind(&world, queue, "events").await);
        assert!(world.declarations.try_defer_delete(queue).await);
        shard_deletes(&world, queue).await;
    }
    assert!(world.declarations.flush_deferred(deadline()).await);
    assert_eq!(stored_queues(&world).await, 0);
    world.catalog.try_catch_up(TEST_TIMEOUT).await;
    let tree = world.catalog.tree();
    assert!(tree.queues.is_empty() && tree.names.is_empty());
    assert_eq!((tree.bindings_count(), tree.ephemeral_path_bytes(world.me.broker, 60)), (0, 0));
}

#[tokio::test]
async fn named_queues_and_auto_delete_sources_wait_for_the_write() {
    let world = broker().await;
    let named = exclusive(&world, "mine").await;
    assert!(!world.declarations.is_create_deferred(named));
    assert!(!world.declarations.try_defer_delete(named).await);

    fanout(&world, "brief", true).await;
    let queue = declare(&world, 1).await;
    assert!(!bind(&world, queue, "brief").await);
    world.declarations.bind(&host(), &bound("brief", &name(queue), "")).await.unwrap();
    assert!(!world.declarations.try_defer_delete(queue).await);
}

//! Queue deletion, including lost replies and lagging ensemble servers.

use super::*;
use crate::declare::writes::Writer;

#[tokio::test]
async fn deleted_queue_leaves_a_tombstone_and_frees_its_name() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let (host, name) = (host(), queue("orders"));
    let (deleted, ()) = tokio::join!(
        world.declarations.delete_queue(&host, &name, false, false),
        allow_delete(&world, id)
    );
    deleted.unwrap();
    assert!(world.deleted(id).await);
    let told = world.shard.next(|input| match input {
        ShardInput::DeleteDecided { queue, deleted, .. } => Some((queue, deleted)),
        _ => None,
    });
    assert_eq!(told.await, (id, true));
    let gone = world.shard.next(|input| match input {
        ShardInput::Queues(news) => news.iter().find_map(|news| match news {
            QueueUpdate::Deleted(id) => Some(*id),
            _ => None,
        }),
        _ => None,
    });
    assert_eq!(gone.await, id);
    assert_eq!(world.catalog.leader(id), Leadership::Deleted);
    assert_ne!(world.declare("orders").await, id);
}

/// Broker 2 is connected to a lagging ensemble server. Reporting that the queue exists would make
/// the client publish to a deleted queue (guarantee G8).
#[tokio::test]
async fn declare_on_a_lagging_broker_does_not_return_a_deleted_queue() {
    let one = TestBroker::new().await;
    // The first broker leads the queue because it is the only broker so far.
    let id = one.declare("orders").await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.faults().serve_stale();
    let (host, name) = (host(), queue("orders"));
    let (deleted, ()) = tokio::join!(
        one.declarations.delete_queue(&host, &name, false, false),
        allow_delete(&one, id)
    );
    deleted.unwrap();
    assert_ne!(two.declare("orders").await, id);
}

/// If the retry recreated the same documents, the queue would confirm messages until the next read
/// of its tombstone removed them (guarantees G1, G8).
#[tokio::test(start_paused = true)]
async fn declare_with_a_lost_reply_does_not_recreate_a_deleted_queue() {
    let world = TestBroker::new().await;
    let name = paths::name(&host(), &queue("orders"));
    let queues =
        (0..=u8::MAX).map(|byte| paths::queue(QueueId(uuid::Uuid::from_bytes([byte; 16]))));
    Writer::new(world.catalog.clone())
        .create_parents(&queues.chain([name.clone()]).collect::<Vec<_>>())
        .await
        .unwrap();
    let late = DelayedCoordinator::new(world.session.clone(), Duration::from_secs(2));
    world
        .incarnations
        .send_modify(|incarnation| incarnation.as_mut().unwrap().coordinator = Arc::new(late));
    // The broker must know that the buckets exist, so that its first write is applied.
    world.catalog.try_catch_up(TEST_TIMEOUT).await;
    world.faults().lose_replies(1);
    let mut declaring = std::pin::pin!(world.declare("orders"));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut declaring).await.is_err());

    let deleted = world
        .catalog
        .queue_named(&host(), &queue("orders"))
        .expect("the declare created the queue");
    let documents = [name, paths::queue_state(deleted), paths::queue(deleted)];
    let deletes = documents.map(|path| Write::Delete { path, version: None });
    world.session.write(deletes.into()).await.unwrap();
    assert_ne!(declaring.await, deleted);
}

#[tokio::test]
async fn delete_with_a_lost_reply_is_reported_as_done() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let (host, name) = (host(), queue("orders"));
    let delete = async {
        allow_delete(&world, id).await;
        world.faults().lose_replies(1);
    };
    let (deleted, ()) =
        tokio::join!(world.declarations.delete_queue(&host, &name, false, false), delete);
    deleted.unwrap();
    assert!(world.deleted(id).await);
}

/// The delete is applied, its reply is lost, and the next attempt cannot even read. A leader that
/// treated this as a refusal would resume and confirm messages that the tombstone then removes
/// (guarantees G1, G8).
#[tokio::test(start_paused = true)]
async fn undecided_delete_is_not_treated_as_refused_during_a_coordinator_outage() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let (host, name) = (host(), queue("orders"));
    Writer::new(world.catalog.clone()).create_parents(&[paths::deleted(id)]).await.unwrap();
    let late = DelayedCoordinator::new(world.session.clone(), Duration::from_mins(1));
    world
        .incarnations
        .send_modify(|incarnation| incarnation.as_mut().unwrap().coordinator = Arc::new(late));
    // The broker must know that the buckets exist, so that its first write is applied.
    world.catalog.try_catch_up(TEST_TIMEOUT).await;
    let delete = world.declarations.delete_queue(&host, &name, false, false);
    let mut deleting = std::pin::pin!(futures::future::join(delete, allow_delete(&world, id)));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut deleting).await.is_err());
    world.isolate();
    // The next attempt fails at its read before this is received.
    let (deleted, ()) = deleting.await;
    assert_eq!(deleted.unwrap_err().outcome, Outcome::Unknown);

    world.incarnations.send_modify(|incarnation| {
        incarnation.as_mut().unwrap().coordinator = world.session.clone()
    });
    world.set_connected(true);
    let told = world.shard.next(|input| match input {
        ShardInput::DeleteDecided { deleted, .. } => Some(deleted),
        _ => None,
    });
    assert!(told.await, "the leader must not resume");
}

/// The leader that stopped for the delete has been replaced, and its successor may have confirmed
/// messages since.
#[tokio::test]
async fn delete_is_refused_when_the_queue_state_has_changed() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let (host, name) = (host(), queue("orders"));
    let version = world.shared_version(id);
    let refuse = async {
        let reply = world.shard.next(|input| match input {
            ShardInput::PrepareDelete { reply, .. } => Some(reply),
            _ => None,
        });
        let reply = reply.await;
        let state = QueueState {
            epoch: Epoch(2),
            leader: None,
            isr: vec![],
            min_isr: 1,
            replicas: Vec::new(),
            given_up: Vec::new(),
            history: Default::default(),
            unknown: Default::default(),
        };
        let write = Write::Set { path: paths::queue_state(id), bytes: state.to_bytes(), version };
        world.session.write(vec![write]).await.unwrap();
        reply.send(Ok(DeletePermit { version, epoch: Epoch(1), declared: None })).unwrap();
    };
    let (deleted, ()) =
        tokio::join!(world.declarations.delete_queue(&host, &name, false, false), refuse);
    assert_eq!(deleted.unwrap_err().outcome, Outcome::NotDone);
    assert!(!world.deleted(id).await);
    let told = world.shard.next(|input| match input {
        ShardInput::DeleteDecided { deleted, .. } => Some(deleted),
        _ => None,
    });
    assert!(!told.await);
}

/// The delete's reply is lost, and its tombstone, which waits for no broker, is removed before
/// anyone reads it (guarantee G11). A leader that resumed would lead a queue that does not exist
/// (guarantee G1).
#[tokio::test]
async fn delete_is_not_reported_as_refused_when_queue_and_tombstone_are_both_gone() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let (host, name) = (host(), queue("orders"));
    let version = world.shared_version(id);
    let vanish = async {
        let reply = world.shard.next(|input| match input {
            ShardInput::PrepareDelete { reply, .. } => Some(reply),
            _ => None,
        });
        let reply = reply.await;
        let gone = [paths::queue_state(id), paths::queue(id), paths::name(&host, &name)];
        let delete = |path| Write::Delete { path, version: None };
        world.session.write(gone.map(delete).into()).await.unwrap();
        reply.send(Ok(DeletePermit { version, epoch: Epoch(1), declared: None })).unwrap();
    };
    let (deleted, ()) =
        tokio::join!(world.declarations.delete_queue(&host, &name, false, false), vanish);
    assert_eq!(deleted.unwrap_err().outcome, Outcome::Unknown);
    let told = world.shard.next(|input| match input {
        ShardInput::DeleteDecided { deleted, .. } => Some(deleted),
        _ => None,
    });
    assert!(told.await, "the leader must not resume");
}

#[tokio::test]
async fn only_the_leader_deletes_and_other_brokers_redirect_to_it() {
    let one = TestBroker::new().await;
    one.declare("orders").await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    two.until("the queue is known", |catalog| {
        catalog.queue_named(&host(), &queue("orders")).is_some()
    })
    .await;
    let error =
        two.declarations.delete_queue(&host(), &queue("orders"), false, false).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::NotLeader);
    assert_eq!(error.leader.unwrap().address, "127.0.0.1:5001");
    let error =
        two.declarations.delete_queue(&host(), &queue("nothing"), false, false).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::NoSuchQueue);
}

#[tokio::test]
async fn local_log_unknown_to_the_coordinator_is_reported_as_vanished_not_deleted() {
    let lost = QueueId(Uuid::from_u128(77));
    let embedded = bellwether_coordinator::embedded::Embedded::start(Default::default()).unwrap();
    let world = TestBroker::join(embedded, 1, vec![lost]).await;
    let news = world.shard.next(|input| match input {
        ShardInput::Queues(news) => Some(news),
        _ => None,
    });
    assert!(matches!(news.await[..], [QueueUpdate::Vanished(id)] if id == lost));
}

#[tokio::test]
async fn a_local_log_of_a_queue_deleted_meanwhile_is_deleted() {
    let one = TestBroker::new().await;
    let id = one.declare("orders").await;
    let (host, name) = (host(), queue("orders"));
    let (deleted, ()) = tokio::join!(
        one.declarations.delete_queue(&host, &name, false, false),
        allow_delete(&one, id)
    );
    deleted.unwrap();
    let two = TestBroker::join(one.embedded.clone(), 2, vec![id]).await;
    let news = two.shard.next(|input| match input {
        ShardInput::Queues(news) => Some(news),
        _ => None,
    });
    assert!(matches!(news.await[..], [QueueUpdate::Deleted(gone)] if gone == id));
}

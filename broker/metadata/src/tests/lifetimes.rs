//! The coordinator's part in queue expiry and auto-delete.

use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::Lifetime;

use super::*;

fn expiring() -> QueueOptions {
    QueueOptions {
        lifetime: Lifetime { expires_ms: Some(3_600_000), auto_delete: false },
        ..options(1)
    }
}

impl TestBroker {
    async fn declares(&self, options: QueueOptions) -> QueueId {
        match self.declarations.declare_queue(&host(), &queue("q"), options).await.unwrap() {
            Response::Declared { queue, .. } => queue.id,
            other => panic!("{other:?}"),
        }
    }

    /// The version of the definition that the shard received last.
    async fn told_declared(&self, than: Version) -> Version {
        self.shard
            .next(|input| match input {
                ShardInput::Queues(news) => news.iter().find_map(|news| match news {
                    QueueUpdate::State { declared, .. } if *declared > than => Some(*declared),
                    _ => None,
                }),
                _ => None,
            })
            .await
    }
}

/// The leader finds the queue unused for an hour and stops. At that moment a client redeclares it
/// on another broker and is told that it exists, so it must survive.
#[tokio::test]
async fn redeclared_queue_is_not_deleted_as_unused() {
    let world = TestBroker::new().await;
    let id = world.declares(expiring()).await;
    let found_unused = async {
        let reply = world.shard.next(|input| match input {
            ShardInput::PrepareAutoDelete { reply, .. } => Some(reply),
            _ => None,
        });
        let reply = reply.await;
        assert_eq!(world.declares(expiring()).await, id);
        let deletable = DeletePermit {
            version: world.shared_version(id),
            epoch: Epoch(1),
            declared: Some(Version(0)),
        };
        reply.send(Ok(deletable)).unwrap();
    };
    tokio::join!(world.declarations.clone().auto_delete_queue(id), found_unused);
    assert!(!world.deleted(id).await);
    let told = world.shard.next(|input| match input {
        ShardInput::DeleteDecided { deleted, .. } => Some(deleted),
        _ => None,
    });
    assert!(!told.await, "the leader must resume");
}

#[tokio::test]
async fn leader_is_notified_of_redeclares_only_for_expiring_queues() {
    let world = TestBroker::new().await;
    let id = world.declares(expiring()).await;
    let other = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    assert_eq!(other.declares(expiring()).await, id);
    assert_eq!(world.told_declared(Version(0)).await, Version(1));
    let plain = world.declare("plain").await;
    world.declare("plain").await;
    let document = world.session.read(&paths::queue(plain)).await.unwrap().unwrap();
    assert_eq!(document.version, Version(0), "the redeclare must write nothing");
}

/// Otherwise the next leader would assume that the queue never had a consumer, and keep it forever.
#[tokio::test]
async fn first_consumer_of_an_auto_delete_queue_is_recorded_once() {
    let world = TestBroker::new().await;
    let lifetime = Lifetime { expires_ms: None, auto_delete: true };
    let id = world.declares(QueueOptions { lifetime, ..options(1) }).await;
    for _ in 0..2 {
        world.declarations.record_consumer(id).await;
        let document = world.session.read(&paths::queue(id)).await.unwrap().unwrap();
        assert!(QueueDefinition::parse(&document.bytes).unwrap().used);
        assert_eq!(document.version, Version(1));
    }
    world.declares(QueueOptions { lifetime, ..options(1) }).await;
}

/// Two workers declare the queue. The first one's attach is recorded just before the second one's
/// declare. If the leader missed that declare, it would delete the queue when the first worker
/// left, although the second was told that it exists.
#[tokio::test]
async fn redeclare_counts_as_use_when_it_races_the_record_of_the_first_consumer() {
    let world = TestBroker::new().await;
    let lifetime = Lifetime { expires_ms: None, auto_delete: true };
    let id = world.declares(QueueOptions { lifetime, ..options(1) }).await;
    let read = || async { world.session.read(&paths::queue(id)).await.unwrap().unwrap() };
    let before = read().await;
    let definition = QueueDefinition::parse(&before.bytes).unwrap();
    world.declarations.record_consumer(id).await;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    let is_used = || world.declarations.record_redeclare(&definition, before.version, deadline);
    assert!(is_used().await.unwrap());
    assert_eq!(read().await.version, Version(2));
    assert!(QueueDefinition::parse(&read().await.bytes).unwrap().used);
    // A concurrent declare by another client also counts as use.
    assert!(is_used().await.unwrap());
    assert_eq!(read().await.version, Version(2));
}

#[tokio::test]
async fn invalid_queue_expiry_is_refused_with_the_allowed_range() {
    let world = TestBroker::new().await;
    let lifetime = Lifetime { expires_ms: Some(5), auto_delete: false };
    let options = QueueOptions { lifetime, ..options(1) };
    let error = world.declarations.declare_queue(&host(), &queue("q"), options).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::InvalidOption);
    assert!(error.message.starts_with("expires_ms is 5; 1000 to "), "{}", error.message);
    world.declares(expiring()).await;
    let plain = QueueOptions { lifetime: Lifetime::default(), ..expiring() };
    let error = world.declarations.declare_queue(&host(), &queue("q"), plain).await.unwrap_err();
    assert!(error.message.contains("expires is 3600000, not none"), "{}", error.message);
}

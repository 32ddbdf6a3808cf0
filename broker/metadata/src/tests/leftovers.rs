//! What deletions leave in the coordinator must not pile up.

use bellwether_coordinator::records::TombstoneRecord;

use super::*;

async fn delete(world: &TestBroker, host: &VirtualHost, name: &str) -> QueueId {
    let name = queue(name);
    let id = world.catalog.queue_named(host, &name).unwrap();
    let deleting = world.declarations.delete_queue(host, &name, false, false);
    tokio::join!(deleting, allow_delete(world, id)).0.unwrap();
    id
}

/// Deletes a queue, and returns whether its tombstone waits for broker 2.
async fn awaits_broker_two(world: &TestBroker, name: &str) -> bool {
    let id = delete(world, &host(), name).await;
    world.until("the tombstone is cached", |it| it.tree().tombstones.contains_key(&id)).await;
    let document = world.session.read(&paths::deleted(id)).await.unwrap().unwrap();
    let stores = TombstoneRecord::parse(&document.bytes).unwrap().stores.unwrap();
    stores.iter().any(|store| store.broker == BrokerId(2))
}

/// Registers broker 2 and ends its session.
async fn visit_of_broker_two(world: &TestBroker) {
    let session = world.embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
    register(&*session, incarnation_of(2)).await;
    world.until("broker 2 is live", |catalog| catalog.addresses().len() == 2).await;
    session.close().await.unwrap();
    world.until("broker 2 is offline", |catalog| catalog.addresses().len() == 1).await;
}

/// A broker that was back for a moment may have got a replica, which must not return (guarantee
/// G8).
#[tokio::test]
async fn tombstone_skips_only_a_broker_that_was_offline_for_the_whole_life_of_the_queue() {
    let world = TestBroker::new().await;
    world.declare("first").await;
    world.declare("second").await;
    visit_of_broker_two(&world).await;
    assert!(awaits_broker_two(&world, "first").await);

    world.declare("short-lived").await;
    world.declare("visited").await;
    assert!(!awaits_broker_two(&world, "short-lived").await);
    assert!(awaits_broker_two(&world, "second").await);

    visit_of_broker_two(&world).await;
    assert!(awaits_broker_two(&world, "visited").await);
}

#[tokio::test]
async fn sweep_removes_the_directories_of_an_emptied_virtual_host_and_it_can_be_used_again() {
    let world = TestBroker::new().await;
    let (tenant, name) = (VirtualHost::new("tenant").unwrap(), queue("orders"));
    let has_directory =
        async || world.session.read(&paths::names_in(&tenant)).await.unwrap().is_some();
    for _ in 0..2 {
        world.declarations.declare_queue(&tenant, &name, options(1)).await.unwrap();
        world.declarations.sweep_empty_hosts().await.unwrap();
        assert!(has_directory().await);
        delete(&world, &tenant, "orders").await;
        world.until("the host is gone", |catalog| !catalog.virtual_host_exists(&tenant)).await;
        world.declarations.sweep_empty_hosts().await.unwrap();
        assert!(!has_directory().await);
    }
}

#[tokio::test]
async fn sweep_keeps_parameters_that_the_cache_does_not_show() {
    let world = TestBroker::without_watcher().await;
    let path = paths::parameters(&VirtualHost::new("tenant").unwrap());
    let shovel = br#"{"parameters": [{"component": "shovel", "name": "s", "value": {}}]}"#;
    let create =
        Write::Create { path: path.clone(), bytes: shovel.to_vec().into(), ephemeral: false };
    world.session.write(vec![create]).await.unwrap();
    world.declarations.sweep_empty_hosts().await.unwrap();
    assert!(world.session.read(&path).await.unwrap().is_some());
}

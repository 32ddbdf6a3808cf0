//! Exchanges whose incoming bindings are stored in pages.

use std::ops::Range;

use bellwether_coordinator::records::ExchangeRecord;

use super::binding_pages::{MANY, broker, declare_events, pages, store_legacy_binding, stored};
use super::*;
use crate::DeletionStep;

fn long(number: usize) -> Binding {
    bound_exchange("events", "gateway", &format!("{number:0>250}"))
}

async fn declare_gateway(world: &TestBroker) {
    let name = exchange("gateway");
    world.declarations.declare_exchange(&host(), &name, ExchangeKind::Fanout).await.unwrap();
}

async fn delete(world: &TestBroker, name: &str) {
    world.declarations.delete_exchange(&host(), &exchange(name), Unless::Nothing).await.unwrap();
}

async fn bind_all(world: &TestBroker, numbers: Range<usize>) {
    for number in numbers {
        world.declarations.bind(&host(), &long(number)).await.unwrap();
        assert!(world.catalog.has_binding(&host(), &long(number)), "{number}");
    }
}

async fn gateway(world: &TestBroker) -> (ExchangeRecord, Version) {
    let path = paths::exchange(&host(), &exchange("gateway"));
    let document = world.session.read(&path).await.unwrap().unwrap();
    (ExchangeRecord::parse(&document.bytes).unwrap(), document.version)
}

/// Declares the gateway with `count` bindings, and returns the id of its pages.
async fn fill(world: &TestBroker, count: usize) -> QueueId {
    declare_gateway(world).await;
    bind_all(world, 0..count).await;
    gateway(world).await.0.pages.unwrap()
}

#[tokio::test]
async fn bind_rewrites_one_small_page_and_new_brokers_route_by_all() {
    let world = broker().await;
    let id = fill(&world, MANY).await;
    let before = pages(&world, id).await;
    bind_all(&world, MANY..MANY + 1).await;
    let mut changed = pages(&world, id).await;
    changed.retain(|page| !before.contains(page));
    assert_eq!(changed.len(), 1);
    assert!(changed[0].1.bytes.len() < 5_000);
    assert_eq!(gateway(&world).await.1, Version(1));

    let queue = world.declare("q").await;
    world.declarations.bind(&host(), &bound("gateway", "q", "")).await.unwrap();
    world.declarations.unbind(&host(), &long(60)).await.unwrap();
    let other = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    let routed = |n| queues_of(&other, &exchange("events"), long(n).routing_key.as_str());
    assert_eq!([0, 60, MANY].map(routed), [vec![queue], vec![], vec![queue]]);
}

#[tokio::test]
async fn bindings_in_the_exchange_document_stay_beside_new_pages() {
    let world = TestBroker::new().await;
    declare_events(&world).await;
    declare_gateway(&world).await;
    for number in 0..2 {
        store_legacy_binding(&world, &long(number)).await;
    }
    world.set_quotas(|quotas| quotas.bindings_per_queue_max = 4);
    let id = fill(&world, 4).await;
    assert_eq!(stored(&world, id).await, [2, 3]);
    let refused = world.declarations.bind(&host(), &long(4)).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::LimitReached);
    world.declarations.unbind(&host(), &long(0)).await.unwrap();
    assert_eq!(world.catalog.bindings(&host(), None), [1, 2, 3].map(long));

    delete(&world, "events").await;
    assert_eq!(stored(&world, id).await, [0; 0]);
    assert_eq!(gateway(&world).await.0.bindings, []);
}

#[tokio::test]
async fn first_binds_through_two_brokers_share_their_pages() {
    let one = broker().await;
    declare_gateway(&one).await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    tokio::join!(bind_all(&one, 0..10), bind_all(&two, 5..15));
    let id = gateway(&one).await.0.pages.unwrap();
    assert_eq!(stored(&one, id).await, Vec::from_iter(0..15));
}

/// Whichever write is first, no binding may apply to the next exchange of that name.
#[tokio::test]
async fn deleted_exchange_leaves_no_page_even_with_a_racing_bind() {
    let world = broker().await;
    let id = fill(&world, MANY).await;
    delete(&world, "gateway").await;
    assert_eq!(pages(&world, id).await, []);
    for round in 0..60 {
        declare_gateway(&world).await;
        bind_all(&world, 0..round % 2).await;
        let deleting = async {
            for _ in 0..round / 2 {
                tokio::task::yield_now().await;
            }
            delete(&world, "gateway").await;
        };
        let binding = async { world.declarations.bind(&host(), &long(1)).await };
        let ((), bound) = tokio::join!(deleting, binding);
        assert!(bound.err().is_none_or(|error| error.code == ErrorCode::NoSuchExchange));
        world.catalog.catch_up(tokio::time::Instant::now() + TEST_TIMEOUT).await.unwrap();
        assert_eq!(world.catalog.tree().bindings_count(), 0, "round {round}");
        assert_eq!(world.catalog.bindings(&host(), None), [], "round {round}");
    }
}

#[tokio::test]
async fn auto_delete_source_goes_with_the_pages_that_held_its_last_binding() {
    let world = broker().await;
    delete(&world, "events").await;
    let options = ExchangeOptions { auto_delete: true, ..ExchangeKind::Direct.into() };
    world.declarations.declare_exchange(&host(), &exchange("events"), options).await.unwrap();
    fill(&world, 2).await;
    delete(&world, "gateway").await;
    assert!(world.catalog.find_exchange(&host(), &exchange("events")).is_none());
}

#[tokio::test]
async fn deleted_virtual_host_leaves_no_page() {
    let world = broker().await;
    let declarations = &world.declarations;
    let tenant = "tenant".parse().unwrap();
    for name in ["events", "gateway"].map(exchange) {
        declarations.declare_exchange(&tenant, &name, ExchangeKind::Direct).await.unwrap();
    }
    declarations.bind(&tenant, &long(0)).await.unwrap();
    assert_eq!(world.catalog.tree().bindings_count(), 1);
    assert!(declarations.begin_virtual_host_deletion(&tenant).await.unwrap());
    let step = declarations.continue_virtual_host_deletion(&tenant).await.unwrap();
    assert!(matches!(step, DeletionStep::Finished));
    assert_eq!(world.catalog.tree().bindings_count(), 0);
}

//! Many queues that get their first binding from one exchange at once.

use futures::future::{join_all, try_join_all};

use super::binding_pages::{broker, declare_events};
use super::*;

const QUEUES: usize = 40;

/// Declares the queues, and returns a binding for each.
async fn unbound_queues(world: &TestBroker) -> Vec<Binding> {
    let mut bindings = Vec::new();
    for number in 0..QUEUES {
        let name = format!("q{number:02}");
        world.declare(&name).await;
        bindings.push(bound("events", &name, "key"));
    }
    bindings
}

async fn bind_all(world: &TestBroker, bindings: &[Binding]) -> Vec<Result<(), ErrorBody>> {
    let host = host();
    join_all(bindings.iter().map(|binding| world.declarations.bind(&host, binding))).await
}

/// The bindings that a new broker loads.
async fn stored(world: &TestBroker) -> Vec<Binding> {
    TestBroker::join(world.embedded.clone(), 9, Vec::new()).await.catalog.bindings(&host(), None)
}

#[tokio::test]
async fn concurrent_first_binds_share_the_rewrites_of_their_exchange() {
    let world = broker().await;
    let bindings = unbound_queues(&world).await;
    assert_eq!(bind_all(&world, &bindings).await, vec![Ok(()); QUEUES]);
    assert_eq!(queues_of(&world, &exchange("events"), "key").len(), QUEUES);
    let source = world.session.read(&paths::exchange(&host(), &exchange("events"))).await;
    // Queues that share a lock by chance are in different batches.
    let rewrites = source.unwrap().unwrap().version.0;
    assert!((1..=5).contains(&rewrites), "{rewrites}");
}

/// Guarantee G11.
#[tokio::test]
async fn bind_of_a_deleted_queue_fails_alone() {
    let one = broker().await;
    let mut bindings = unbound_queues(&one).await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let (host, name) = (host(), queue("q07"));
    let id = one.catalog.queue_named(&host, &name).unwrap();
    one.faults().drop_changes();
    let deleting = one.declarations.delete_queue(&host, &name, false, false);
    tokio::join!(deleting, allow_delete(&one, id)).0.unwrap();
    let mut results = bind_all(&two, &bindings).await;
    assert_eq!(results.remove(7).unwrap_err().code, ErrorCode::NoSuchQueue);
    assert_eq!(results, vec![Ok(()); QUEUES - 1]);
    bindings.remove(7);
    one.faults().resume_changes();
    assert_eq!(stored(&one).await, bindings);
}

#[tokio::test]
async fn lost_request_or_reply_stores_each_binding_once() {
    for loses_reply in [false, true] {
        let world = broker().await;
        let bindings = unbound_queues(&world).await;
        match loses_reply {
            true => world.faults().lose_replies(1),
            false => world.faults().lose_requests(1),
        }
        assert_eq!(bind_all(&world, &bindings).await, vec![Ok(()); QUEUES]);
        assert_eq!(stored(&world).await, bindings);
    }
}

#[tokio::test]
async fn two_brokers_that_make_the_same_binds_store_each_once() {
    let one = broker().await;
    let bindings = unbound_queues(&one).await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let (first, second) = tokio::join!(bind_all(&one, &bindings), bind_all(&two, &bindings));
    assert_eq!([first, second].concat(), vec![Ok(()); 2 * QUEUES]);
    assert_eq!(stored(&one).await, bindings);
}

/// Whichever write is first, no binding may apply to the next exchange of that name.
#[tokio::test]
async fn batch_that_races_a_delete_of_its_exchange_leaves_no_binding() {
    let (world, host, events) = (broker().await, host(), exchange("events"));
    let bindings = unbound_queues(&world).await;
    for head_start in 0..40 {
        let binding = async {
            for _ in 0..head_start {
                tokio::task::yield_now().await;
            }
            bind_all(&world, &bindings).await
        };
        let deleting = world.declarations.delete_exchange(&host, &events, Unless::Nothing);
        let (deleted, results) = tokio::join!(deleting, binding);
        deleted.unwrap();
        for error in results.into_iter().filter_map(Result::err) {
            assert_eq!(error.code, ErrorCode::NoSuchExchange);
        }
        declare_events(&world).await;
        assert_eq!(world.catalog.bindings(&host, None), [], "head start {head_start}");
    }
}

/// Both exchanges have version 0, so a rewrite of the cached one would not be refused.
#[tokio::test]
async fn stale_cache_does_not_bring_back_an_earlier_exchange() {
    let (one, host, events) = (broker().await, host(), exchange("events"));
    one.declare("q").await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.faults().drop_changes();
    one.declarations.delete_exchange(&host, &events, Unless::Nothing).await.unwrap();
    one.declarations.declare_exchange(&host, &events, ExchangeKind::Fanout).await.unwrap();
    two.declarations.bind(&host, &bound("events", "q", "key")).await.unwrap();
    assert_eq!(two.catalog.exchange_kind(&host, &events), Some(ExchangeKind::Fanout));
}

#[tokio::test]
async fn queues_that_are_declared_at_once_get_different_leaders() {
    let (world, host) = (three_brokers().await, host());
    world.declare("first").await;
    let names = Vec::from_iter((0..29).map(|number| queue(&format!("q{number}"))));
    let declare = |name| world.declarations.create_queue(&host, name, options(1), None, false);
    try_join_all(names.iter().map(declare)).await.unwrap();
    let tree = world.catalog.tree();
    assert_eq!([1, 2, 3].map(|broker| tree.replica_count(BrokerId(broker))), [10; 3]);
}

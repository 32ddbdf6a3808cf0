//! Declarations at their quotas.

use bellwether_coordinator::coordinator::Write;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{HoldingStore, TombstoneRecord, UnknownFields};
use bellwether_protocol::client::{Binding, ExchangeKind};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::*;
use crate::test_support::*;

fn exchange(name: &str) -> ExchangeName {
    ExchangeName::new(name).unwrap()
}

async fn declares(world: &TestBroker, name: &str) -> Result<(), ErrorBody> {
    world.declarations.declare_queue(&host(), &queue(name), options(1)).await.map(drop)
}

async fn declares_exchange(world: &TestBroker, name: &str) -> Result<(), ErrorBody> {
    world.declarations.declare_exchange(&host(), &exchange(name), ExchangeKind::Direct).await
}

fn bound(name: &str, key: &str) -> Binding {
    Binding::of_queue(exchange("e"), queue(name), RoutingKey::new(key).unwrap())
}

async fn binds(world: &TestBroker, name: &str, key: &str) -> Result<(), ErrorBody> {
    world.declarations.bind(&host(), &bound(name, key)).await
}

#[track_caller]
fn expect_full(answer: Result<(), ErrorBody>, parts: &[&str]) {
    let error = answer.unwrap_err();
    assert_eq!(error.code, ErrorCode::LimitReached, "{}", error.message);
    for part in parts {
        assert!(error.message.contains(part), "{part}: {}", error.message);
    }
}

#[tokio::test]
async fn queue_quota_refuses_new_queues_until_there_is_capacity_but_allows_redeclares() {
    let world = TestBroker::new().await;
    world.set_quotas(|numbers| numbers.queues_max = 2);
    for name in ["a", "b"] {
        declares(&world, name).await.unwrap();
    }
    let parts = ["there are 2 queues", "queues-max allows 2", "config set queues-max"];
    expect_full(declares(&world, "c").await, &parts);
    declares(&world, "a").await.expect("a redeclare must succeed at the quota");
    assert_eq!(world.declarations.refused_by_quota(), 1);
    world.set_quotas(|numbers| numbers.queues_max = 3);
    declares(&world, "c").await.unwrap();
    let queues = world.catalog.quota_usage().into_iter().find(|one| one.of == QuotaKind::Queues);
    assert_eq!(queues, Some(QuotaUsage { of: QuotaKind::Queues, used: 3, most: 3 }));
}

/// A broker must not mistake a stale cache for free capacity.
#[tokio::test]
async fn queues_declared_on_another_broker_count_immediately() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    for world in [&one, &two] {
        world.set_quotas(|numbers| numbers.queues_max = 4);
    }
    for round in 0..2 {
        for (broker, world) in [&one, &two].into_iter().enumerate() {
            declares(world, &format!("q{broker}{round}")).await.unwrap();
        }
    }
    expect_full(declares(&one, "one more").await, &["there are 4 queues"]);
    expect_full(declares(&two, "one more").await, &["there are 4 queues"]);
    declares(&one, "q10").await.expect("a redeclare of another broker's queue must succeed");
}

/// Brokers do not coordinate, so each may admit one queue that the others cannot see yet.
#[tokio::test]
async fn racing_brokers_exceed_the_quota_by_at_most_one_per_additional_broker() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    for world in [&one, &two] {
        world.set_quotas(|numbers| numbers.queues_max = 10);
    }
    let names: Vec<String> = (0..40).map(|number| format!("q{number}")).collect();
    let all = names.iter().enumerate().map(|(at, name)| {
        let world = if at % 2 == 0 { &one } else { &two };
        declares(world, name)
    });
    let answers = futures::future::join_all(all).await;
    let made = answers.iter().filter(|answer| answer.is_ok()).count();
    assert!((10..=11).contains(&made), "{made} queues were created");
    for answer in answers.into_iter().filter(Result::is_err) {
        expect_full(answer, &["queues-max allows 10"]);
    }
}

#[tokio::test]
async fn declarations_far_below_the_quota_do_not_wait_for_each_other() {
    let world = TestBroker::new().await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    let rooms = futures::future::join_all(
        (0..100).map(|_| world.declarations.reserve_quota(ObjectKind::Queue, deadline)),
    );
    let rooms: Vec<QuotaReservation> = rooms.await.into_iter().map(Result::unwrap).collect();
    assert_eq!(
        world
            .declarations
            .state
            .declarations_in_flight
            .of(ObjectKind::Queue)
            .count
            .load(Ordering::Acquire),
        100
    );
    drop(rooms);
    assert_eq!(
        world
            .declarations
            .state
            .declarations_in_flight
            .of(ObjectKind::Queue)
            .count
            .load(Ordering::Acquire),
        0
    );
    let number = |used| QuotaUsage { of: QuotaKind::Queues, used, most: 10_000 };
    assert!(is_far_from_limit(&number(8_900), 99) && !is_far_from_limit(&number(8_900), 100));
    assert!(
        !is_far_from_limit(&QuotaUsage { most: 1_000, ..number(0) }, 0),
        "a small limit is always counted"
    );
}

#[tokio::test]
async fn exchanges_and_bindings_have_their_own_quotas() {
    let world = TestBroker::new().await;
    world.set_quotas(|numbers| {
        numbers.exchanges_max = 1;
        numbers.bindings_max = 3;
        numbers.bindings_per_queue_max = 2;
    });
    for name in ["q", "r"] {
        declares(&world, name).await.unwrap();
    }
    declares_exchange(&world, "e").await.unwrap();
    expect_full(declares_exchange(&world, "f").await, &["1 exchanges", "exchanges-max allows 1"]);
    declares_exchange(&world, "e").await.expect("a redeclare must succeed at the quota");
    binds(&world, "q", "1").await.unwrap();
    binds(&world, "q", "2").await.unwrap();
    expect_full(binds(&world, "q", "3").await, &["the queue has 2", "bindings-per-queue-max"]);
    binds(&world, "q", "2").await.expect("a repeated bind must succeed at the quota");
    binds(&world, "r", "1").await.unwrap();
    expect_full(binds(&world, "r", "2").await, &["3 bindings in the cluster", "bindings-max"]);
    world.declarations.unbind(&host(), &bound("q", "1")).await.unwrap();
    binds(&world, "r", "2").await.expect("the unbind must free capacity");
}

/// Every broker keeps all tombstones in memory. While one broker is offline, queue churn would
/// otherwise exhaust the memory of the others.
#[tokio::test]
async fn tombstones_are_bounded_and_the_refusal_names_the_offline_broker() {
    let world = TestBroker::new().await;
    world.set_quotas(|numbers| numbers.deleted_queues_max = 1);
    let id = QueueId(uuid::Uuid::from_u128(77));
    let away = HoldingStore { broker: BrokerId(9), store: None, unknown: UnknownFields::new() };
    let tombstone = TombstoneRecord {
        queue: id,
        virtual_host: host(),
        name: queue("gone"),
        stores: Some(vec![away]),
        unknown: UnknownFields::new(),
    };
    let path = paths::deleted(id);
    world.session.make_parents(&path.parent().unwrap()).await.unwrap();
    let write = Write::Create { path, bytes: tombstone.to_bytes(), ephemeral: false };
    world.session.write(vec![write]).await.unwrap();
    let refused = declares(&world, "one more").await;
    let parts = ["1 deleted queues", "offline broker 9", "cluster retire 9`", "allows 1"];
    expect_full(refused, &parts);
    let delete = Write::Delete { path: paths::deleted(id), version: None };
    world.session.write(vec![delete]).await.unwrap();
    declares(&world, "one more").await.unwrap();
}

#[tokio::test]
async fn declaration_is_refused_when_the_quota_cannot_be_checked_without_the_coordinator() {
    let world = TestBroker::new().await;
    world.set_quotas(|numbers| numbers.exchanges_max = 1);
    world.set_connected(false);
    let deadline = Instant::now() + TEST_TIMEOUT;
    let error = world.declarations.reserve_quota(ObjectKind::Exchange, deadline).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::CoordinatorUnavailable);
}

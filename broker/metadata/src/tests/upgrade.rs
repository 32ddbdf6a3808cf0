//! Finalizing an upgrade, and when keyed records are allowed.

use bellwether_coordinator::records::{
    BrokerRecord, ClusterRecord, FEATURE_LEVEL_MOVES, FORMAT, FORMAT_FIRST, format_of,
};

use super::*;

async fn format(world: &TestBroker) -> u32 {
    let document = world.session.read(&paths::cluster()).await.unwrap().unwrap();
    ClusterRecord::parse(&document.bytes).unwrap().format
}

async fn register_older_broker(world: &TestBroker) {
    let older = BrokerRecord { feature_level: FEATURE_LEVEL_MOVES, ..record(incarnation_of(2)) };
    register_with(&*world.session, older).await;
}

/// Waits until the shard is told `allowed`, and checks that the catalog agrees.
async fn expect_keyed_records(world: &TestBroker, allowed: bool) {
    let told = |input| match input {
        ShardInput::Brokers(live) => (live.keyed_records == allowed).then_some(()),
        _ => None,
    };
    world.shard.next(told).await;
    assert_eq!(world.catalog.allows_keyed_records(), allowed);
}

#[tokio::test]
async fn finalizing_allows_keyed_records_on_running_and_later_brokers() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    assert!(!one.catalog.allows_keyed_records() && !two.catalog.allows_keyed_records());

    let finalized = |previous| Ok(Response::UpgradeFinalized { previous, format: FORMAT });
    assert_eq!(one.declarations.features().finalize_upgrade().await, finalized(FORMAT_FIRST));
    assert_eq!(format(&one).await, FORMAT);
    expect_keyed_records(&one, true).await;
    expect_keyed_records(&two, true).await;
    assert_eq!(two.declarations.features().finalize_upgrade().await, finalized(FORMAT));

    let three = TestBroker::join(one.embedded.clone(), 3, Vec::new()).await;
    assert!(three.catalog.allows_keyed_records());
}

#[tokio::test]
async fn finalizing_is_refused_while_an_older_broker_is_live() {
    let world = TestBroker::new().await;
    register_older_broker(&world).await;
    let refused = world.declarations.features().finalize_upgrade().await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::NotAllowed, Outcome::NotDone));
    assert!(refused.message.starts_with("broker 2 runs version"), "{}", refused.message);
    assert_eq!(format(&world).await, FORMAT_FIRST);
}

#[tokio::test]
async fn older_broker_in_a_raised_format_blocks_keyed_records_until_it_leaves() {
    let world = TestBroker::new().await;
    register_older_broker(&world).await;
    world.set_format(FORMAT).await;
    world.catalog.catch_up(tokio::time::Instant::now() + TEST_TIMEOUT).await.unwrap();
    assert!(!world.catalog.allows_keyed_records());

    let leave = Write::Delete { path: paths::live_broker(incarnation_of(2)), version: None };
    world.session.write(vec![leave]).await.unwrap();
    expect_keyed_records(&world, true).await;
}

#[tokio::test]
async fn restoring_a_lower_format_disallows_keyed_records() {
    let world = TestBroker::new().await;
    world.set_format(FORMAT).await;
    expect_keyed_records(&world, true).await;
    world.set_format(format_of(FEATURE_LEVEL_MOVES)).await;
    expect_keyed_records(&world, false).await;
}

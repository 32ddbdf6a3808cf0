//! Finalizing an upgrade, and when the new features are allowed.

use bellwether_coordinator::records::{
    BrokerRecord, ClusterRecord, FEATURE_LEVEL_PREVIOUS, FORMAT, FORMAT_PREVIOUS,
};

use super::*;

async fn format(world: &TestBroker) -> u32 {
    let document = world.session.read(&paths::cluster()).await.unwrap().unwrap();
    ClusterRecord::parse(&document.bytes).unwrap().format
}

async fn register_older_broker(world: &TestBroker, feature_level: u32) {
    let version = "older".to_owned();
    let older = BrokerRecord { version, feature_level, ..record(incarnation_of(2)) };
    register_with(&*world.session, older).await;
}

/// Waits until the shard is told `allowed`, and checks that the catalog agrees.
async fn expect_finalized(world: &TestBroker, allowed: bool) {
    let told = |input| match input {
        ShardInput::Brokers(live) => (live.is_finalized == allowed).then_some(()),
        _ => None,
    };
    world.shard.next(told).await;
    assert_eq!(world.catalog.is_finalized(), allowed);
    let refusal = world.catalog.require_finalized("a feature").err();
    assert_eq!(refusal.is_some_and(|error| error.message.contains("finalize-upgrade")), !allowed);
}

#[tokio::test]
async fn finalizing_allows_new_features_on_running_and_later_brokers() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    assert!(!one.catalog.is_finalized() && !two.catalog.is_finalized());

    let finalized = |previous| Ok(Response::UpgradeFinalized { previous, format: FORMAT });
    assert_eq!(one.declarations.finalize_upgrade().await, finalized(FORMAT_PREVIOUS));
    assert_eq!(format(&one).await, FORMAT);
    expect_finalized(&one, true).await;
    expect_finalized(&two, true).await;
    assert_eq!(two.declarations.finalize_upgrade().await, finalized(FORMAT));

    let three = TestBroker::join(one.embedded.clone(), 3, Vec::new()).await;
    assert!(three.catalog.is_finalized());
}

#[tokio::test]
async fn finalizing_is_refused_while_an_older_broker_is_live() {
    let world = TestBroker::new().await;
    register_older_broker(&world, FEATURE_LEVEL_PREVIOUS).await;
    let refused = world.declarations.finalize_upgrade().await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::NotAllowed, Outcome::NotDone));
    assert!(refused.message.starts_with("broker 2 runs version"), "{}", refused.message);
    assert_eq!(format(&world).await, FORMAT_PREVIOUS);
}

#[tokio::test]
async fn older_broker_in_a_raised_format_blocks_new_features_until_it_leaves() {
    let world = TestBroker::new().await;
    register_older_broker(&world, FEATURE_LEVEL_PREVIOUS).await;
    world.set_format(FORMAT).await;
    world.catalog.catch_up(tokio::time::Instant::now() + TEST_TIMEOUT).await.unwrap();
    assert!(!world.catalog.is_finalized());

    let leave = Write::Delete { path: paths::live_broker(incarnation_of(2)), version: None };
    world.session.write(vec![leave]).await.unwrap();
    expect_finalized(&world, true).await;
}

#[tokio::test]
async fn restoring_a_lower_format_turns_new_features_off() {
    let world = TestBroker::new().await;
    world.set_format(FORMAT).await;
    expect_finalized(&world, true).await;
    world.set_format(FORMAT_PREVIOUS).await;
    expect_finalized(&world, false).await;
}

#[tokio::test]
async fn conditions_name_a_broker_that_is_too_old_and_an_upgrade_to_finalize() {
    let reported = |world: &TestBroker| {
        let conditions = world.catalog.broker_conditions(&host(), None, 1).unwrap();
        (conditions.too_old, conditions.awaits_finalizing)
    };
    for (feature_level, too_old) in [
        (FEATURE_LEVEL_PREVIOUS - 1, vec![(BrokerId(2), "older".to_owned())]),
        (FEATURE_LEVEL_PREVIOUS, vec![]),
    ] {
        let world = TestBroker::new().await;
        register_older_broker(&world, feature_level).await;
        world.until("both are known", |catalog| catalog.live_broker_count() == 2).await;
        assert_eq!(reported(&world), (too_old, false));
    }
    let world = TestBroker::new().await;
    assert_eq!(reported(&world), (vec![], true));
    world.declarations.finalize_upgrade().await.unwrap();
    assert_eq!(reported(&world), (vec![], false));
}

//! ZooKeeper ensembles that are restored empty, or to a state older than the brokers' logs.

use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::{binary, http};

use super::scenario::{Scenario, TIMEOUT};

#[tokio::test(flavor = "multi_thread")]
async fn an_ensemble_restored_empty_stops_the_queues_and_deletes_nothing() {
    let mut scenario = Scenario::on_own_ensemble(3).await;
    scenario.queue("orders").await;
    scenario.publish("orders", 100).await;
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.ensemble().kill_all().unwrap();
    for server in 0..3 {
        scenario.cluster.ensemble().wipe(server).unwrap();
    }
    scenario.cluster.ensemble().start_all().await.unwrap();
    for broker in scenario.cluster.brokers() {
        broker.start().unwrap();
    }
    for broker in scenario.cluster.brokers() {
        let reported = eventually("the broker to log the mismatch", TIMEOUT, async || {
            anyhow::ensure!(broker.logged()?.contains("restored empty"), "{}", broker.tail());
            Ok(())
        });
        reported.await.unwrap();
    }
    // Nothing was deleted: every broker recovers its log again.
    scenario.cluster.kill_all().unwrap();
    for broker in scenario.cluster.brokers() {
        broker.start().unwrap();
        let found = eventually("the broker to recover its log again", TIMEOUT, async || {
            let found = broker.logged()?.matches("journal recovered logs=1").count();
            anyhow::ensure!(found == 2, "{}", broker.tail());
            Ok(())
        });
        found.await.unwrap();
    }
    let found = scenario.driver.describe("orders").await;
    assert!(found.is_err(), "the queue was recreated: {found:?}");
}

/// Wipes the ensemble under the running brokers, and waits until each reports that it is not ready.
async fn empty_the_ensemble(scenario: &mut Scenario) {
    let ensemble = scenario.cluster.ensemble();
    ensemble.kill_all().unwrap();
    ensemble.save("before").unwrap();
    ensemble.wipe(0).unwrap();
    ensemble.start_all().await.unwrap();
    for broker in scenario.cluster.brokers() {
        let (_, port) = broker.ports().into_iter().find(|(name, _)| *name == "ADMIN_PORT").unwrap();
        let waits = eventually("the broker to wait for the operator", TIMEOUT, async || {
            let (status, why) = http::get(&format!("127.0.0.1:{port}"), "/readyz").await?;
            anyhow::ensure!(status == 503 && why.contains("accept-empty"), "{status} {why}");
            Ok(())
        });
        waits.await.unwrap();
    }
}

async fn all_ready(scenario: &mut Scenario) {
    for broker in scenario.cluster.brokers() {
        broker.ready().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_brokers_wait_at_an_emptied_ensemble_until_it_is_restored_or_accepted() {
    let mut scenario = Scenario::on_own_ensemble(1).await;
    scenario.queue("orders").await;
    let confirmed = scenario.publish("orders", 100).await;
    empty_the_ensemble(&mut scenario).await;
    scenario.cluster.ensemble().kill_all().unwrap();
    scenario.cluster.ensemble().restore("before").unwrap();
    scenario.cluster.ensemble().start_all().await.unwrap();
    all_ready(&mut scenario).await;
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(scenario.drain("orders").await, confirmed);

    empty_the_ensemble(&mut scenario).await;
    let zookeeper = scenario.cluster.zookeeper();
    let accept = |flags: &[&str]| {
        let mut command = std::process::Command::new(binary::bellwether().unwrap());
        command.args(["cluster", "accept-empty", "--zookeeper", &zookeeper]).args(flags);
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let (accepted, preview) = accept(&[]);
    assert!(!accepted && preview.contains("brokers 1, 2 and 3"), "{preview}");
    assert_eq!(accept(&["--yes"]), (true, String::new()));
    all_ready(&mut scenario).await;
    let declared = eventually("three live brokers", TIMEOUT, async || {
        scenario.driver.declare_queue("fresh", 3, Some(3)).await
    });
    declared.await.unwrap();
    let confirmed = scenario.publish("fresh", 10).await;
    assert_eq!(scenario.drain("fresh").await, confirmed);
}

#[tokio::test(flavor = "multi_thread")]
async fn ensemble_restored_to_an_older_state_stops_the_queues_until_it_is_repaired() {
    let mut scenario = Scenario::on_own_ensemble(3).await;
    scenario.queue("orders").await;
    let confirmed = scenario.publish("orders", 100).await;
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.ensemble().kill_all().unwrap();
    scenario.cluster.ensemble().save("older").unwrap();
    scenario.cluster.ensemble().start_all().await.unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    // A new queue's first confirm shows that every broker has saved its metadata copy.
    scenario.queue("later").await;
    scenario.publish("later", 1).await;
    // The logs are now one epoch ahead of the saved state.
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.ensemble().kill_all().unwrap();
    scenario.cluster.ensemble().save("newer").unwrap();
    scenario.cluster.ensemble().restore("older").unwrap();
    scenario.cluster.ensemble().start_all().await.unwrap();
    let mut before = std::collections::HashMap::new();
    for broker in scenario.cluster.brokers() {
        before.insert(broker.id(), broker.logged().unwrap().matches("broker registered").count());
        broker.start().unwrap();
    }
    for broker in scenario.cluster.brokers() {
        let reported = eventually("the broker to log the mismatch", TIMEOUT, async || {
            let logged = broker.logged()?;
            anyhow::ensure!(logged.contains("restored to an older state"), "{}", broker.tail());
            Ok(())
        });
        reported.await.unwrap();
    }
    scenario.cluster.start_waiting().await.unwrap();
    for broker in scenario.cluster.brokers() {
        let registrations = broker.logged().unwrap().matches("broker registered").count();
        assert_eq!(registrations, before[&broker.id()], "it registered in the older state");
    }
    // Restoring the newer state repairs the cluster, because nothing was deleted.
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.ensemble().kill_all().unwrap();
    scenario.cluster.ensemble().restore("newer").unwrap();
    scenario.cluster.ensemble().start_all().await.unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(scenario.drain("orders").await, confirmed);
}

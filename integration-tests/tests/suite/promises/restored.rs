//! Ensembles that come back with less than the logs know.

use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::{binary, http};

use super::story::{PATIENCE, Story};

#[tokio::test(flavor = "multi_thread")]
async fn an_ensemble_restored_empty_stops_the_queues_and_deletes_nothing() {
    let mut story = Story::on_ensemble().await;
    story.queue("orders").await;
    story.publish("orders", 100).await;
    story.cluster.kill_all().unwrap();
    story.cluster.ensemble().kill_all().unwrap();
    for server in 0..3 {
        story.cluster.ensemble().wipe(server).unwrap();
    }
    story.cluster.ensemble().start_all().await.unwrap();
    for broker in story.cluster.brokers() {
        broker.start().unwrap();
    }
    for broker in story.cluster.brokers() {
        let said = eventually("it to say so", PATIENCE, async || {
            anyhow::ensure!(broker.logged()?.contains("restored empty"), "{}", broker.tail());
            Ok(())
        });
        said.await.unwrap();
    }
    // Nothing was deleted: every broker finds its log once more.
    story.cluster.kill_all().unwrap();
    for broker in story.cluster.brokers() {
        broker.start().unwrap();
        let found = eventually("it to find its log again", PATIENCE, async || {
            let found = broker.logged()?.matches("journal recovered logs=1").count();
            anyhow::ensure!(found == 2, "{}", broker.tail());
            Ok(())
        });
        found.await.unwrap();
    }
    let found = story.driver.describe("orders").await;
    assert!(found.is_err(), "nothing is recreated: {found:?}");
}

/// Empties the ensemble under the running brokers, and waits until each refuses clients for it.
async fn empty_the_ensemble(story: &mut Story) {
    let ensemble = story.cluster.ensemble();
    ensemble.kill_all().unwrap();
    ensemble.save("before").unwrap();
    ensemble.wipe(0).unwrap();
    ensemble.start_all().await.unwrap();
    for broker in story.cluster.brokers() {
        let (_, port) = broker.ports().into_iter().find(|(name, _)| *name == "ADMIN_PORT").unwrap();
        let waits = eventually("it to wait for a decision", PATIENCE, async || {
            let (status, why) = http::get(&format!("127.0.0.1:{port}"), "/readyz").await?;
            anyhow::ensure!(status == 503 && why.contains("accept-empty"), "{status} {why}");
            Ok(())
        });
        waits.await.unwrap();
    }
}

async fn all_ready(story: &mut Story) {
    for broker in story.cluster.brokers() {
        broker.ready().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_brokers_wait_at_an_emptied_ensemble_until_it_is_restored_or_accepted() {
    let mut story = Story::begins().await;
    story.queue("orders").await;
    let confirmed = story.publish("orders", 100).await;
    empty_the_ensemble(&mut story).await;
    story.cluster.ensemble().kill_all().unwrap();
    story.cluster.ensemble().restore("before").unwrap();
    story.cluster.ensemble().start_all().await.unwrap();
    all_ready(&mut story).await;
    story.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(story.drain("orders").await, confirmed);

    empty_the_ensemble(&mut story).await;
    let zookeeper = story.cluster.zookeeper();
    let accept = |flags: &[&str]| {
        let mut command = std::process::Command::new(binary::bellwether().unwrap());
        command.args(["cluster", "accept-empty", "--zookeeper", &zookeeper]).args(flags);
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let (accepted, preview) = accept(&[]);
    assert!(!accepted && preview.contains("brokers 1, 2 and 3"), "{preview}");
    assert_eq!(accept(&["--yes"]), (true, String::new()));
    all_ready(&mut story).await;
    let declared = eventually("three live brokers", PATIENCE, async || {
        story.driver.declare_queue("fresh", 3, Some(3)).await
    });
    declared.await.unwrap();
    let confirmed = story.publish("fresh", 10).await;
    assert_eq!(story.drain("fresh").await, confirmed);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ensemble_restored_to_an_older_state_stops_the_queues_until_it_is_mended() {
    let mut story = Story::on_ensemble().await;
    story.queue("orders").await;
    let confirmed = story.publish("orders", 100).await;
    story.cluster.kill_all().unwrap();
    story.cluster.ensemble().kill_all().unwrap();
    story.cluster.ensemble().save("older").unwrap();
    story.cluster.ensemble().start_all().await.unwrap();
    story.cluster.start_brokers().await.unwrap();
    story.cluster.whole(&["orders"]).await.unwrap();
    // The logs are ahead of what was saved by an epoch now.
    story.cluster.kill_all().unwrap();
    story.cluster.ensemble().kill_all().unwrap();
    story.cluster.ensemble().save("newer").unwrap();
    story.cluster.ensemble().restore("older").unwrap();
    story.cluster.ensemble().start_all().await.unwrap();
    for broker in story.cluster.brokers() {
        broker.start().unwrap();
    }
    for broker in story.cluster.brokers() {
        let said = eventually("it to say so", PATIENCE, async || {
            let logged = broker.logged()?;
            anyhow::ensure!(logged.contains("restored to an older state"), "{}", broker.tail());
            Ok(())
        });
        said.await.unwrap();
    }
    assert!(story.driver.describe("orders").await.is_err(), "nobody serves it");
    // Mended: nothing was deleted.
    story.cluster.kill_all().unwrap();
    story.cluster.ensemble().kill_all().unwrap();
    story.cluster.ensemble().restore("newer").unwrap();
    story.cluster.ensemble().start_all().await.unwrap();
    story.cluster.start_brokers().await.unwrap();
    story.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(story.drain("orders").await, confirmed);
}

//! Policies that are set and deleted through the CLI while queues are in use.

use anyhow::ensure;
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::eventually::eventually;

use super::scenario::{Scenario, TIMEOUT};

#[tokio::test(flavor = "multi_thread")]
async fn policy_limits_existing_queues_and_survives_a_failover() {
    let mut scenario = Scenario::start().await;
    scenario.queue("readings-eu").await;
    scenario.queue("orders").await;
    scenario.publish("readings-eu", 100).await;
    scenario.publish("orders", 100).await;
    let set = ["policy", "set", "short", "readings-.*", "--max-length", "10", "--yes"];
    scenario.run_cli(&set).await.expect_success();
    let is_short = |seen: &QueueView| seen.counts.ready == 10;
    scenario.cluster.until("readings-eu", "at its length limit", is_short).await.unwrap();
    assert_eq!(scenario.queue_depth("orders").await, 100);
    let described = scenario.run_cli_json(&["queue", "describe", "readings-eu"]).await.json();
    assert_eq!((&described["policy"], &described["max_length"]), (&"short".into(), &10.into()));

    let leader = scenario.cluster.kill_leader_of("readings-eu").await.unwrap();
    scenario.wait_for_new_leader("readings-eu", leader).await;
    scenario.publish_more("readings-eu", 30).await;
    scenario.cluster.until("readings-eu", "at its length limit", is_short).await.unwrap();

    scenario.run_cli(&["policy", "delete", "short"]).await.expect_success();
    scenario.publish_more("readings-eu", 30).await;
    let is_free = |seen: &QueueView| seen.counts.ready == 40;
    scenario.cluster.until("readings-eu", "past the deleted limit", is_free).await.unwrap();
    let missing = scenario.run_cli(&["policy", "delete", "short"]).await.expect_failure(1);
    assert!(missing.contains("there is no policy short"), "{missing}");
    let wrong = scenario
        .run_cli(&["policy", "set", "short", "(", "--max-length", "10"])
        .await
        .expect_failure(2);
    assert!(wrong.contains("is not a valid pattern") && wrong.contains("orders-.*"), "{wrong}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_policy_for_streams_changes_their_retention() {
    let scenario = Scenario::start().await;
    let run = async |line: &str| scenario.run_cli(&line.split(' ').collect::<Vec<_>>()).await;
    let limit_becomes = async |bytes: u64| {
        let has_limit = async || {
            let described = scenario.driver.client().queues().await?;
            ensure!(described[0].limits.max_bytes == Some(bytes), "{described:?}");
            Ok(())
        };
        eventually("the stream has its limit", TIMEOUT, has_limit).await.unwrap();
    };
    run("stream declare events --max-bytes 2KiB").await.expect_success();
    run("policy set cap .* --max-bytes 1 --priority 9").await.expect_success();
    run("policy set keep ev.* --streams --max-bytes 1MiB").await.expect_success();
    limit_becomes(1 << 20).await;
    run("policy set keep events --max-bytes 1KiB").await.expect_success();
    limit_becomes(1 << 10).await;
    run("policy delete keep").await.expect_success();
    limit_becomes(2 << 10).await;
    let refused = run("policy set keep events --max-age 1d --max-length 5").await.expect_failure(2);
    assert!(refused.contains("no other limit"), "{refused}");
}

impl Scenario {
    /// Publishes with a new anonymous producer, so that nothing is deduplicated.
    async fn publish_more(&self, queue: &str, count: usize) {
        let producer = self.driver.client().producer().to_queue(queue).start().await.unwrap();
        for _ in 0..count {
            producer.send_and_confirm("more").await.unwrap();
        }
    }
}

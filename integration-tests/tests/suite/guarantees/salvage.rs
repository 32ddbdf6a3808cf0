//! Salvage in a cluster in which no replica is whole.

use anyhow::ensure;
use bellwether_integration_tests::broker::{BrokerOptions, Failing};
use bellwether_integration_tests::damage::files::copy_directory;
use bellwether_integration_tests::eventually::eventually;
use bytes::Bytes;
use serde_json::Value;

use super::scenario::{Scenario, TIMEOUT};

/// Messages whose bytes occur nowhere else in a journal. Each is a batch of its own.
const MARKED: [u64; 4] =
    [9_111_111_111_111_111, 9_222_222_222_222_222, 9_333_333_333_333_333, 9_444_444_444_444_444];

/// Stores 100 messages and the marked ones on three brokers, and kills the brokers.
async fn fill_and_kill(scenario: &mut Scenario) -> Vec<u64> {
    scenario.queue("orders").await;
    let mut confirmed = scenario.publish("orders", 100).await;
    let sender = scenario.driver.producer("marks", "", "orders", 1).await.unwrap();
    for number in MARKED {
        sender.confirm(Bytes::from(number.to_string())).await.unwrap();
        confirmed.push(number);
    }
    sender.close().await;
    scenario.cluster.whole(&["orders"]).await.unwrap();
    scenario.cluster.kill_all().unwrap();
    confirmed
}

fn flip(scenario: &mut Scenario, broker: u32, number: u64) {
    scenario.cluster.broker(broker).turn_a_bit_of(number.to_string().as_bytes()).unwrap();
}

/// Waits until `queue explain` points to a salvage, and returns its preview.
async fn preview(scenario: &Scenario) -> Value {
    let advised = eventually("the advice to salvage", TIMEOUT, async || {
        let advice = scenario.run_cli(&["queue", "explain", "orders"]).await.stdout;
        ensure!(advice.contains("With --force it salvages"), "{advice}");
        Ok(())
    });
    advised.await.unwrap();
    let output = scenario.run_cli_json(&["recover", "orders"]).await.expect_success();
    serde_json::from_str::<Value>(&output).unwrap()["salvage"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_damaged_in_different_places_lose_nothing() {
    let mut scenario = Scenario::start().await;
    let confirmed = fill_and_kill(&mut scenario).await;
    for (broker, number) in (1..=3).zip(MARKED) {
        flip(&mut scenario, broker, number);
    }
    scenario.cluster.start_brokers().await.unwrap();
    let preview = preview(&scenario).await;
    assert!(preview["messages"] == 104 && preview["lost"] == 0, "{preview}");

    let done = scenario.run_cli(&["recover", "orders", "--force", "--yes"]).await.expect_success();
    assert_eq!(done.matches("keeps a damaged file").count(), 3, "{done}");
    scenario.cluster.whole(&["orders"]).await.unwrap();
    let leader = scenario.cluster.leader_of("orders").await.unwrap();
    assert!(scenario.cluster.broker(leader).data().join("damaged-segment-00000000").exists());
    scenario.kill_each_in_turn("orders", [leader].into_iter()).await;
    assert_eq!(scenario.drain("orders").await, confirmed);
}

#[tokio::test(flavor = "multi_thread")]
async fn salvage_without_space_changes_nothing_and_can_be_repeated() {
    let mut scenario =
        Scenario::with(BrokerOptions { bad_disk: true, ..BrokerOptions::default() }).await;
    fill_and_kill(&mut scenario).await;
    flip(&mut scenario, 1, MARKED[1]);
    scenario.cluster.broker(1).start().unwrap();
    scenario.cluster.broker(1).ready().await.unwrap();
    preview(&scenario).await;
    scenario.cluster.broker(1).disk_fails(Failing::Full).unwrap();
    let refused = eventually("the preview to find the disk full", TIMEOUT, async || {
        let error = scenario.run_cli(&["recover", "orders"]).await.stderr;
        ensure!(error.contains("free some space"), "{error}");
        Ok(())
    });
    refused.await.unwrap();
    let salvage = ["recover", "orders", "--force", "--yes"];
    assert_eq!(scenario.run_cli(&salvage).await.code, Some(1));
    assert!(scenario.driver.client().queue_condition("orders").await.unwrap().taint.is_none());

    scenario.cluster.broker(1).disk_is_mended().unwrap();
    scenario.run_cli(&salvage).await.expect_success();
    assert_eq!(scenario.queue_depth("orders").await, 103);
}

/// As after a crash before the last step, the ISR names a member that no disk has.
#[tokio::test(flavor = "multi_thread")]
async fn salvage_that_only_the_coordinator_remembers_can_be_repeated() {
    let mut scenario = Scenario::start().await;
    let mut confirmed = fill_and_kill(&mut scenario).await;
    flip(&mut scenario, 1, MARKED[1]);
    let damaged = scenario.cluster.folder().join("damaged");
    copy_directory(scenario.cluster.broker(1).data(), &damaged).unwrap();
    for is_interrupted in [true, false] {
        scenario.cluster.broker(1).start().unwrap();
        scenario.cluster.broker(1).ready().await.unwrap();
        assert_eq!(preview(&scenario).await["lost"], 1);
        scenario.run_cli(&["recover", "orders", "--force", "--yes"]).await.expect_success();
        if is_interrupted {
            scenario.cluster.broker(1).kill().unwrap();
            copy_directory(&damaged, scenario.cluster.broker(1).data()).unwrap();
        }
    }
    confirmed.retain(|number| *number != MARKED[1]);
    assert_eq!(scenario.drain("orders").await, confirmed);
}

/// The returning replica is whole, but keeping its state would make the replicas differ.
#[tokio::test(flavor = "multi_thread")]
async fn replica_that_returns_after_a_salvage_takes_the_salvaged_log() {
    let mut scenario = Scenario::start().await;
    let mut confirmed = fill_and_kill(&mut scenario).await;
    for broker in [1, 2] {
        flip(&mut scenario, broker, MARKED[1]);
        scenario.cluster.broker(broker).start().unwrap();
        scenario.cluster.broker(broker).ready().await.unwrap();
    }
    assert_eq!(preview(&scenario).await["lost"], 1);
    let output = scenario.run_cli(&["recover", "orders", "--force", "--yes"]).await;
    assert!(
        output.stderr.contains("abandons the in-sync replicas on broker 3"),
        "{}",
        output.stderr
    );
    output.expect_success();
    let taint = scenario.driver.client().queue_condition("orders").await.unwrap().taint;
    assert_eq!(taint.map(|taint| taint.lost), Some(1));

    scenario.cluster.broker(3).start().unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    scenario.kill_each_in_turn("orders", [1, 2].into_iter()).await;
    confirmed.retain(|number| *number != MARKED[1]);
    assert_eq!(scenario.drain("orders").await, confirmed);
    scenario.run_cli(&["set-aside", "republish", "orders"]).await.expect_success();
    assert_eq!(scenario.drain("orders").await, [MARKED[1]]);
}

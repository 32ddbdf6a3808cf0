//! The cluster names its degraded brokers (G18) and the racks that queues depend on.

use std::time::Duration;

use anyhow::ensure;
use bellwether_integration_tests::binary;
use bellwether_integration_tests::broker::{BrokerOptions, Failing};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::process::Process;
use serde_json::json;

use super::scenario::{Scenario, TIMEOUT};

const QUEUE: &str = "orders";
const STATUS: &[&str] = &["cluster", "status"];
const EXPLAIN: &[&str] = &["queue", "explain", QUEUE];

async fn wait_for_output(scenario: &Scenario, command: &[&str], texts: &[&str]) {
    let shown = eventually("the expected output", TIMEOUT, async || {
        let output = scenario.run_cli(command).await;
        for text in texts {
            ensure!(
                output.stdout.contains(text),
                "no {text:?}: {}{}",
                output.stdout,
                output.stderr
            );
        }
        Ok(())
    });
    shown.await.unwrap();
}

async fn healthy_cluster(options: BrokerOptions) -> Scenario {
    let scenario = Scenario::with(options).await;
    scenario.queue(QUEUE).await;
    wait_for_output(&scenario, STATUS, &["The cluster is healthy"]).await;
    scenario
}

/// Waits until both commands print `texts`, and checks that their JSON gives broker 3 that `kind`.
async fn assert_third_is_named(scenario: &Scenario, kind: &str, texts: &[&str]) {
    for (command, list) in [(STATUS, "brokers"), (EXPLAIN, "copies")] {
        wait_for_output(scenario, command, texts).await;
        let listed = eventually("the degradation in JSON", TIMEOUT, async || {
            let shown = scenario.run_cli_json(command).await.json();
            let mut degraded = shown[list][2]["degraded"].as_array().into_iter().flatten();
            ensure!(degraded.any(|one| one["kind"] == kind), "{shown}");
            Ok(())
        });
        listed.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_broker_is_named_and_its_absence_from_the_isr_is_explained() {
    let mut scenario =
        healthy_cluster(BrokerOptions { slow_disk: true, ..Default::default() }).await;
    let load = scenario.start_load(QUEUE, 50).await;
    scenario.cluster.broker(3).disk_takes(Duration::from_millis(200)).unwrap();
    assert_third_is_named(&scenario, "slow", &["Broker 3 is slow: ", "On purpose"]).await;
    wait_for_output(&scenario, EXPLAIN, &["out of the ISR because the broker is slow"]).await;
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_clock_is_named_until_it_is_corrected() {
    let mut scenario =
        healthy_cluster(BrokerOptions { wrong_clock: true, ..Default::default() }).await;
    scenario.cluster.broker(3).set_clock_offset(-600_000).unwrap();
    let finding = "Broker 3 has a clock that is 10 minutes behind";
    assert_third_is_named(&scenario, "clock skewed", &[finding]).await;
    scenario.cluster.broker(3).reset_clock().unwrap();
    wait_for_output(&scenario, STATUS, &["The cluster is healthy"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_named_with_its_free_space() {
    let mut scenario =
        healthy_cluster(BrokerOptions { bad_disk: true, ..Default::default() }).await;
    scenario.cluster.broker(3).disk_fails(Failing::Full).unwrap();
    let texts = ["Broker 3 has a disk that is nearly full (", "B free)"];
    assert_third_is_named(&scenario, "disk full", &texts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn racks_are_shown_and_one_that_holds_two_of_three_replicas_is_an_issue() {
    let arguments = vec!["--rack=zone-{id}".to_owned()];
    let mut scenario = healthy_cluster(BrokerOptions { arguments, ..Default::default() }).await;
    for command in [STATUS, EXPLAIN] {
        wait_for_output(&scenario, command, &["zone-1", "zone-2", "zone-3"]).await;
    }

    let moved = scenario.cluster.broker(2);
    moved.kill().unwrap();
    moved.options().arguments = vec!["--rack=zone-1".to_owned()];
    scenario.cluster.start_brokers().await.unwrap();
    let issue = "would stop if rack zone-1 (brokers 1 and 2) were lost: 1 (orders)";
    wait_for_output(&scenario, STATUS, &[issue]).await;
    wait_for_output(&scenario, EXPLAIN, &["Losing rack zone-1 (brokers 1 and 2) would stop"]).await;
    let counted = eventually("every broker to count the queue", TIMEOUT, async || {
        for broker in scenario.cluster.brokers() {
            ensure!(broker.metric("bellwether_queues_rack_dependent").await? == 1.0);
        }
        Ok(())
    });
    counted.await.unwrap();
    let status = scenario.run_cli_json(STATUS).await.json();
    assert_eq!(status["brokers"][1]["rack"], "zone-1");
    assert_eq!(status["critical_racks"], json!([{ "rack": "zone-1", "queues": 1 }]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_without_a_login_is_named_in_the_log_and_the_status_of_a_healthy_cluster() {
    let (scenario, dir) =
        (Scenario::with(BrokerOptions::default()).await, tempfile::tempdir().unwrap());
    let mut serve = std::process::Command::new(binary::bellwether().unwrap());
    serve.args([
        "serve",
        "--id=4",
        "--prepare-bytes=0",
        "--zookeeper",
        &scenario.cluster.zookeeper(),
    ]);
    serve.args(["--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--admin-listen=0.0.0.0:0"]);
    serve.args(["--admin-insecure", "--data"]).arg(dir.path().join("data"));
    let broker = Process::start("broker 4", &serve, &dir.path().join("log")).unwrap();
    let texts = ["The cluster is healthy", "No login on admin-listen of broker 4 (0.0.0.0:0)"];
    wait_for_output(&scenario, STATUS, &texts).await;
    let expected = json!([{ "broker": 4, "setting": "admin-listen", "address": "0.0.0.0:0" }]);
    assert_eq!(scenario.run_cli_json(STATUS).await.json()["open_ports"], expected);
    let log = broker.tail();
    assert!(log.contains("can use admin-listen 0.0.0.0:0 without a login"), "{log}");
}

//! Rebalancing: replicas and leaderships move automatically as brokers join and leave. The tests
//! drain and retire brokers through the CLI.

use bellwether_client::Client;
use bellwether_client::admin::ClusterStatus;
use bellwether_integration_tests::eventually::eventually;

use super::cli::Operator;
use super::scenario::{Scenario, TIMEOUT, assert_no_client_errors, print_gaps};

/// Shortens the delay before leaderships move.
const FAST_REBALANCE: [&str; 2] = ["--leader-settle", "300ms"];
const QUEUES: u32 = 12;

impl Scenario {
    async fn declare_other_queues(&self) {
        for n in 1..QUEUES {
            self.driver.declare_queue(&format!("q{n}"), 3, None).await.unwrap();
        }
    }

    async fn wait_for_status(&self, fact: &str, holds: impl Fn(&ClusterStatus) -> bool) {
        let seen = eventually(fact, TIMEOUT, async || {
            let status = self.driver.client().cluster_status().await?;
            anyhow::ensure!(holds(&status), "{status:?}");
            Ok(())
        });
        seen.await.unwrap();
    }

    /// An operator connected to one broker, because other brokers may see a command's effect later.
    pub(super) fn operator_at(&mut self, broker: u32) -> Operator {
        Operator { addresses: vec![self.cluster.broker(broker).address()], login: None }
    }
}

impl Operator {
    async fn status(&self) -> ClusterStatus {
        let client = Client::connect(&self.addresses).await.unwrap();
        client.cluster_status().await.unwrap()
    }
}

fn leads(status: &ClusterStatus, broker: u32) -> u64 {
    let mut brokers = status.brokers.iter();
    brokers.find(|one| one.address.broker.0 == broker).expect("the broker is live").leads
}

/// Whether all replicas and leaderships exist, and the brokers' counts differ by at most one.
/// Drained brokers are ignored.
fn is_even(status: &ClusterStatus, replicas: u64) -> bool {
    let serving = || status.brokers.iter().filter(|broker| broker.drain.is_none());
    let even = |counts: Vec<u64>, total: u64| {
        let (max, min) = (counts.iter().max(), counts.iter().min());
        counts.iter().sum::<u64>() == total && max.zip(min).is_some_and(|(m, l)| m - l <= 1)
    };
    even(serving().map(|broker| broker.leads).collect(), status.queues)
        && even(serving().map(|broker| broker.copies).collect(), replicas)
        && status.queues_under_replicated == 0
        && status.queues_without_leader == 0
}

#[tokio::test(flavor = "multi_thread")]
async fn new_broker_gets_its_share_and_retired_broker_is_emptied_under_load() {
    let mut scenario = Scenario::with_flags(&FAST_REBALANCE).await;
    let load = scenario.start_load("orders", 500).await;
    scenario.declare_other_queues().await;
    let replicas = u64::from(QUEUES) * 3;
    let operator = scenario.operator_at(2);
    let retire = ["cluster", "retire", "1", "--dry-run"];
    let output = operator.run_cli(&retire).await.expect_success();
    for part in ["and 12 replicas away from broker 1", "has nowhere to go", "start another broker"]
    {
        assert!(output.contains(part), "{part}: {output}");
    }

    let four = scenario.cluster.add_broker().await.unwrap();
    let output = operator.run_cli(&["cluster", "rebalance"]).await.expect_success();
    assert!(output.contains("spread evenly"), "{output}");
    let status = operator.status().await;
    assert!(is_even(&status, replicas), "unbalanced after the rebalance: {status:?}");

    let output = operator.run_cli(&retire).await.expect_success();
    assert!(
        output.contains("would move 3 leaderships and 9 replicas away from broker 1"),
        "{output}"
    );
    assert!(!output.contains("nowhere to go"), "{output}");
    assert_eq!(operator.status().await, status, "the dry run changed the cluster");
    let output = operator.run_cli(&retire[..3]).await.expect_success();
    assert!(output.contains("3 leaderships and 9 replicas moved away from broker 1"), "{output}");
    assert!(output.contains("it can be stopped permanently"), "{output}");
    let stopped = scenario.cluster.broker(1);
    stopped.kill().unwrap();
    operator.run_cli(&["cluster", "rebalance"]).await.expect_success();
    let gone = eventually("a healthy cluster without broker 1", TIMEOUT, async || {
        let output = operator.run_cli(&["cluster", "status", "--check"]).await;
        anyhow::ensure!(output.code == Some(0), "{}{}", output.stdout, output.stderr);
        Ok(output.stdout)
    });
    let output = gone.await.unwrap();
    assert!(output.contains("The cluster is healthy") && !output.contains("NOT LIVE"), "{output}");
    assert!(is_even(&operator.status().await, replicas));
    let output = operator.run_cli(&retire[..3]).await.expect_success();
    assert!(output.contains("is retired: nothing is left"), "{output}");

    for broker in [2, 3, four] {
        // The moved replicas must keep the queue available.
        scenario.cluster.broker(broker).kill().unwrap();
        load.wait_for_confirms(200).await;
        scenario.cluster.broker(broker).start().unwrap();
        scenario.cluster.broker(broker).ready().await.unwrap();
        scenario.cluster.whole(&["orders"]).await.unwrap();
    }
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn absent_broker_is_replaced_and_gets_its_share_again_when_it_returns() {
    let mut scenario =
        Scenario::with_flags(&[&FAST_REBALANCE[..], &["--replace-after", "3s"]].concat()).await;
    let load = scenario.start_load("orders", 200).await;
    scenario.declare_other_queues().await;
    scenario.cluster.add_broker().await.unwrap();
    let replicas = u64::from(QUEUES) * 3;
    scenario.wait_for_status("four balanced brokers", |status| is_even(status, replicas)).await;
    scenario.cluster.broker(2).kill().unwrap();
    scenario
        .wait_for_status("the other brokers to hold all replicas", |status| {
            status.absent.is_empty() && is_even(status, replicas)
        })
        .await;
    scenario.cluster.broker(2).start().unwrap();
    scenario.cluster.broker(2).ready().await.unwrap();
    scenario
        .wait_for_status("broker 2 to have its share again", |status| is_even(status, replicas))
        .await;
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_that_lost_its_disk_gets_its_share_again_under_load() {
    let mut scenario = Scenario::with_brokers(5, &FAST_REBALANCE).await;
    let load = scenario.start_load("orders", 500).await;
    scenario.declare_other_queues().await;
    let replicas = u64::from(QUEUES) * 3;
    scenario.wait_for_status("five balanced brokers", |status| is_even(status, replicas)).await;
    scenario.cluster.broker(3).kill().unwrap();
    scenario.cluster.broker(3).wipe().unwrap();
    load.wait_for_confirms(500).await;
    scenario.cluster.broker(3).start().unwrap();
    scenario.cluster.broker(3).ready().await.unwrap();
    scenario.wait_for_status("five balanced brokers", |status| is_even(status, replicas)).await;
    // The rebuilt replicas must keep the queues available. Brokers are killed one at a time,
    // because two hold a majority of some queues' replicas.
    for broker in [1, 2, 4, 5] {
        scenario.cluster.broker(broker).kill().unwrap();
        load.wait_for_confirms(200).await;
        restart(&mut scenario, broker).await;
    }
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_and_undo_move_leaderships_without_client_errors() {
    let mut scenario = Scenario::with_flags(&FAST_REBALANCE).await;
    let load = scenario.start_load("orders", 500).await;
    scenario.declare_other_queues().await;
    let replicas = u64::from(QUEUES) * 3;
    scenario.wait_for_status("three balanced brokers", |status| is_even(status, replicas)).await;
    let operator = scenario.operator_at(2);
    // The metadata cache of the operator's broker may lag behind the one that was just asked.
    let balanced = eventually("broker 2 to see even leaders", TIMEOUT, async || {
        let status = operator.status().await;
        anyhow::ensure!(is_even(&status, replicas), "{status:?}");
        Ok(())
    });
    balanced.await.unwrap();
    for broker in 1..=3 {
        let number = broker.to_string();
        let drain = ["cluster", "drain", &number];
        let output =
            operator.run_cli(&[&drain[..], &["--dry-run"]].concat()).await.expect_success();
        assert!(output.contains("would move 4 leaderships away from"), "{output}");
        let output = operator.run_cli(&drain).await.expect_success();
        assert!(output.contains("4 leaderships moved away from"), "{output}");
        assert!(output.contains(&format!("`bellwether cluster drain {broker} --undo")), "{output}");
        assert_eq!(leads(&operator.status().await, broker), 0, "the drain returned early");
        let output = operator.run_cli(&[&drain[..], &["--undo"]].concat()).await.expect_success();
        assert!(output.contains("takes leaderships and replicas again"), "{output}");
        operator.run_cli(&["cluster", "rebalance"]).await.expect_success();
        assert_eq!(leads(&operator.status().await, broker), 4, "the rebalance returned early");
    }
    let refused = operator.run_cli(&["cluster", "drain", "9"]).await.expect_failure(1);
    for part in ["there is no broker 9", "live: brokers 1, 2 and 3"] {
        assert!(refused.contains(part), "{refused}");
    }
    operator.run_cli(&["cluster", "drain", "nine"]).await.expect_failure(2);
    scenario.wait_for_status("three balanced brokers", |status| is_even(status, replicas)).await;
    assert_no_client_errors(&load.finish_clean().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_under_load_causes_no_client_errors() {
    let mut scenario = Scenario::with_flags(&FAST_REBALANCE).await;
    let load = scenario.start_load("orders", 500).await;
    scenario.declare_other_queues().await;
    load.watch();
    for broker in 1..=3 {
        let stopping = scenario.cluster.broker(broker);
        stopping.terminate().unwrap();
        stopping.end(TIMEOUT).await.unwrap();
        load.wait_for_confirms(200).await;
        restart(&mut scenario, broker).await;
        load.wait_for_confirms(200).await;
    }
    load.wait_for_traffic().await;
    print_gaps("a rolling restart", load.gaps());
    assert_no_client_errors(&load.finish_clean().await);
}

async fn restart(scenario: &mut Scenario, broker: u32) {
    scenario.cluster.broker(broker).start().unwrap();
    scenario.cluster.broker(broker).ready().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
}

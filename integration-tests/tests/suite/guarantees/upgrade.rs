//! Rolling upgrade and rollback under load. `BELLWETHER_OLD_BIN` names the previous version's
//! binary; integration-tests/upgrade.sh builds one from a revision and sets it. Without it, both
//! versions are the binary under test, so the restarts are tested but mixed versions are not.

use std::path::PathBuf;

use bellwether_client::Client;
use bellwether_coordinator::records::FORMAT;
use bellwether_integration_tests::binary;
use bellwether_integration_tests::broker::{Broker, READY_WITHIN};
use bellwether_integration_tests::certificates::Certificates;
use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::outage_probe::{self, OutageProbe};
use serde_json::json;

use super::login::{AuthCluster, permissions, take, wait_until_replicated};
use super::scenario::{Scenario, assert_no_client_errors, body};
use super::transfers::DELAY_QUEUE;
use super::{login, tls};

const QUEUE: &str = "orders";

/// Shuts the broker down gracefully and restarts it from `binary`.
async fn restart_with(broker: &mut Broker, binary: Option<&PathBuf>) {
    broker.terminate().unwrap();
    let status = broker.end(READY_WITHIN).await.unwrap();
    assert!(status.success(), "broker {} ended with {status}", broker.id());
    start_from(broker, binary).await;
}

async fn start_from(broker: &mut Broker, binary: Option<&PathBuf>) {
    broker.options().binary = binary.cloned();
    broker.start().unwrap();
    broker.ready().await.unwrap();
}

impl Scenario {
    /// Restarts each broker from `binary`, and waits for full replication before the next.
    async fn roll_to_binary(&mut self, binary: Option<&PathBuf>) {
        for id in 1..=3 {
            restart_with(self.cluster.broker(id), binary).await;
            self.cluster.whole(&[QUEUE]).await.unwrap();
        }
    }
}

impl AuthCluster {
    /// Restarts each broker from `binary`, and checks replication through the logged-in `client`.
    async fn roll_to_binary(&mut self, binary: Option<&PathBuf>, client: &Client) {
        for id in 1..=3 {
            restart_with(self.cluster.broker(id), binary).await;
            wait_until_replicated(client, QUEUE).await;
        }
    }

    /// Logs in as `user` on a new connection, and consumes one message.
    async fn consume_as(&self, user: &str) -> u64 {
        let client = login::connect(&self.cluster, user, user).await.unwrap();
        let mut consumer = client.consumer(QUEUE).prefetch(1).start().await.unwrap();
        let taken = take(&mut consumer).await;
        consumer.close().await;
        taken
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_and_rollback_under_load_lose_nothing() {
    let old = binary::older().unwrap();
    let mut scenario = Scenario::with_binary(old.clone()).await;
    let load = scenario.start_load(QUEUE, 500).await;
    // Each version must read the other's queues and their ready messages.
    scenario.queue("waiting").await;
    let waiting = scenario.publish("waiting", 500).await;

    scenario.roll_to_binary(None).await;
    load.wait_for_confirms(500).await;
    scenario.queue("declared after the upgrade").await;
    let later = scenario.publish("declared after the upgrade", 100).await;

    scenario.roll_to_binary(old.as_ref()).await;
    load.wait_for_confirms(500).await;
    assert_eq!(scenario.drain("waiting").await, waiting);
    assert_eq!(scenario.drain("declared after the upgrade").await, later);
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn amqp_clients_lose_nothing_in_a_rollback_an_upgrade_and_the_failover_after_it() {
    let old = binary::older().unwrap();
    let mut setup = Setup::shared(1).with_amqp();
    setup.options.binary = old.clone();
    let mut scenario = Scenario::set_up(setup).await;
    let load = scenario.start_load(QUEUE, 100).await.and_amqp(&scenario.cluster, "relayed").await;
    let endpoints = scenario.cluster.amqp_endpoints().borrow().clone();
    let probe = OutageProbe::start(&endpoints).await.unwrap();
    // Without an earlier version, one round covers the restarts.
    let rounds = if old.is_some() { vec![None, old.as_ref(), None] } else { vec![None] };
    for binary in rounds {
        for id in 1..=3 {
            restart_with(scenario.cluster.broker(id), binary).await;
            scenario.cluster.whole(&[QUEUE, "relayed", outage_probe::QUEUE]).await.unwrap();
            load.watch();
            load.wait_for_traffic().await;
            probe.await_progress().await.unwrap();
        }
    }
    scenario.operator_at(1).run_cli(&["cluster", "finalize-upgrade"]).await.expect_success();
    scenario.cluster.kill_leader_of("relayed").await.unwrap();
    load.wait_for_confirms(500).await;
    load.finish_clean().await;
}

/// The older version leaves a transfer of which one target has all and the other a part, with more
/// messages behind it.
#[tokio::test(flavor = "multi_thread")]
async fn pending_transfers_arrive_once_after_a_rollback_and_an_upgrade() -> anyhow::Result<()> {
    let old = binary::older()?;
    let mut scenario = Scenario::with_binary(old.clone()).await;
    scenario.declare_transfer_targets().await?;
    scenario.publish_delayed(0..1_500).await?;
    scenario.wait_for_enqueued("full", 50).await?;
    let rounds = if old.is_some() { vec![None, old.as_ref(), None] } else { vec![None] };
    for binary in rounds {
        for id in 1..=3 {
            restart_with(scenario.cluster.broker(id), binary).await;
            scenario.cluster.whole(&[DELAY_QUEUE, "full", "open"]).await?;
        }
    }
    scenario.operator_at(1).run_cli(&["cluster", "finalize-upgrade"]).await.expect_success();
    scenario.expect_numbers("open", 0..1_500).await?;
    scenario.expect_numbers("full", 0..1_500).await?;
    scenario.wait_for_no_transfers().await?;
    scenario.wait_for_enqueued("open", 1_500).await?;
    scenario.wait_for_enqueued("full", 1_500).await
}

/// Brokers of both versions verify each other's certificates, and both read the TLS state in the
/// coordinator.
#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_and_rollback_with_tls_cause_no_client_errors() {
    let old = binary::older().unwrap();
    let certificates = Certificates::for_brokers(3).unwrap();
    let mut setup: Setup = tls::setup(&certificates, &[]);
    setup.options.binary = old.clone();
    let mut scenario = Scenario::set_up(setup).await;
    let load = scenario.start_load(QUEUE, 300).await;
    scenario.roll_to_binary(None).await;
    load.wait_for_confirms(300).await;
    scenario.roll_to_binary(old.as_ref()).await;
    load.wait_for_confirms(300).await;
    assert_no_client_errors(&load.finish_clean().await);
}

/// Users, their keys and their permissions are stored in the coordinator, and both versions must
/// read them.
#[tokio::test(flavor = "multi_thread")]
async fn users_created_by_either_version_can_log_in_to_the_other() {
    let old = binary::older().unwrap();
    let mut fixture = AuthCluster::with_binary(old.clone()).await;
    let first = fixture.add_user("first", permissions(".*", ".*", ".*")).await;
    first.declare(QUEUE).await.unwrap();
    wait_until_replicated(&first, QUEUE).await;
    let producer = first.producer().to_queue(QUEUE).start().await.unwrap();
    for number in 0..4 {
        producer.send_and_confirm(body(number)).await.unwrap();
    }

    fixture.roll_to_binary(None, &first).await;
    assert_eq!(fixture.consume_as("first").await, 0);
    fixture.add_user("second", permissions("", "", QUEUE)).await;
    assert_eq!(fixture.consume_as("second").await, 1);

    fixture.roll_to_binary(old.as_ref(), &first).await;
    assert_eq!(fixture.consume_as("first").await, 2);
    assert_eq!(fixture.consume_as("second").await, 3);
}

/// After the upgrade is finalized, the metadata may hold something that the previous release would
/// misread. That release must refuse to start and log why.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous release's binary; ./test.sh --full runs it"]
async fn previous_release_refuses_to_start_once_the_upgrade_is_finalized() {
    let old = binary::older().unwrap().expect("BELLWETHER_OLD_BIN names the previous release");
    let mut scenario = Scenario::with_binary(Some(old.clone())).await;
    scenario.queue(QUEUE).await;
    let waiting = scenario.publish(QUEUE, 10).await;
    scenario.roll_to_binary(None).await;
    scenario.operator_at(1).run_cli(&["cluster", "finalize-upgrade"]).await.expect_success();

    let broker = scenario.cluster.broker(3);
    broker.terminate().unwrap();
    assert!(broker.end(READY_WITHIN).await.unwrap().success());
    broker.options().binary = Some(old);
    broker.start().unwrap();
    assert!(!broker.end(READY_WITHIN).await.unwrap().success());
    let output = broker.logged().unwrap();
    assert!(output.contains(&format!("format {FORMAT}")), "{output}");
    assert!(output.contains("upgrade this broker"), "{output}");

    start_from(broker, None).await;
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    assert_eq!(scenario.drain(QUEUE).await, waiting);
}

/// Without `BELLWETHER_OLD_BIN` the cluster is new, so there is nothing to finalize.
#[tokio::test(flavor = "multi_thread")]
async fn upgrade_is_finalized_under_load_once_no_older_broker_is_live() {
    const FINALIZE: [&str; 3] = ["cluster", "finalize-upgrade", "--json"];
    let old = binary::older().unwrap();
    let mut scenario = Scenario::with_binary(old.clone()).await;
    let load = scenario.start_load(QUEUE, 300).await;
    for id in 1..=3 {
        if old.is_some() && id == 3 {
            let output = scenario.operator_at(1).run_cli(&FINALIZE).await.expect_failure(1);
            assert!(output.contains("broker 3"), "{output}");
            // The older broker would finalize to its own format, which the cluster already has.
            let output = scenario.operator_at(3).run_cli(&FINALIZE).await.expect_failure(1);
            assert!(output.contains("runs an older version"), "{output}");
        }
        restart_with(scenario.cluster.broker(id), None).await;
        scenario.cluster.whole(&[QUEUE]).await.unwrap();
    }

    let operator = scenario.operator_at(1);
    let result = operator.run_cli(&FINALIZE).await.json();
    assert_eq!((&result["format"], &result["changed"]), (&json!(FORMAT), &json!(old.is_some())));
    let output = operator.run_cli(&FINALIZE[..2]).await.expect_success();
    assert!(
        output.contains("nothing changed") && output.contains("no longer possible"),
        "{output}"
    );
    let logged = scenario.cluster.broker(1).logged().unwrap();
    assert!(logged.contains("finalize the upgrade"), "no audit line: {logged}");
    load.wait_for_confirms(300).await;
    assert_no_client_errors(&load.finish_clean().await);
}

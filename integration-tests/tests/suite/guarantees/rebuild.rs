//! `cluster rebuild`: a lost, outdated or moved ZooKeeper loses no confirmed message.

mod stray;

use std::os::unix::fs::PermissionsExt;

use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::preload::Syncs;
use bellwether_integration_tests::runbook::Runbook;
use bellwether_integration_tests::{rebuild, users};
use serde_json::json;

use super::scenario::{Scenario, TIMEOUT};

const QUEUE: &str = "orders";
const LOGIN: (&str, &str) = ("BELLWETHER_ZOOKEEPER_AUTH", "brokers:a-long-password");
const ADMIN: (&str, &str) = ("admin", "the password of admin");

impl Scenario {
    async fn on_own_server(options: BrokerOptions) -> Scenario {
        Scenario::set_up(Setup { servers: 1, options, ..Setup::default() }).await
    }

    /// Runs a command as `ADMIN`, and returns its output.
    async fn administer(&self, line: &str) -> String {
        let words = Vec::from_iter(line.split(' '));
        let (done, said) = users::run_as(ADMIN, &self.cluster.addresses(), &words).await.unwrap();
        assert!(done, "{line}: {said}");
        said
    }

    async fn listings(&self) -> Vec<String> {
        let exchanges = self.administer("exchange list --json").await;
        let mut exchanges: Vec<serde_json::Map<String, serde_json::Value>> =
            serde_json::from_str(&exchanges).unwrap();
        // The traffic counters start again with the brokers.
        let counters = ["published", "routed", "dropped", "returned"];
        for exchange in &mut exchanges {
            exchange.retain(|key, _| !counters.contains(&key.trim_end_matches("_rate")));
        }
        let mut listings = vec![format!("{exchanges:?}")];
        for what in ["binding", "policy", "user", "cluster config"] {
            listings.push(self.administer(&format!("{what} list --json")).await);
        }
        listings
    }

    async fn stop_all_and_use(&mut self, zookeeper: &str) {
        for broker in self.cluster.brokers() {
            broker.terminate().unwrap();
            broker.end(TIMEOUT).await.unwrap();
            broker.use_zookeeper(zookeeper);
        }
    }

    /// Backs up ZooKeeper with the leader in the ISR, and confirms messages without that broker.
    async fn leave_the_leader_behind(&mut self) -> (u32, Vec<u64>) {
        self.queue(QUEUE).await;
        let stale = self.cluster.leader_of(QUEUE).await.unwrap();
        self.cluster.ensemble().kill_all().unwrap();
        self.cluster.broker(stale).kill().unwrap();
        self.cluster.back_up_zookeeper("older").await.unwrap();
        self.wait_for_new_leader(QUEUE, stale).await;
        (stale, self.publish(QUEUE, 100).await)
    }
}

async fn assert_refused(zookeeper: &str, flags: &[&str], why: &str) {
    let flags = [flags, &["--timeout", "2s"]].concat();
    let said = rebuild::run(zookeeper, &flags).await.unwrap_err().to_string();
    assert!(said.contains(why), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn runbook_for_a_lost_zookeeper_works_as_written() {
    let options = BrokerOptions { environment: vec![LOGIN], ..BrokerOptions::default() };
    let mut scenario = Scenario::on_own_server(options).await;
    let (zookeeper, brokers) =
        (scenario.cluster.zookeeper(), scenario.cluster.addresses().join(","));
    for name in [ADMIN.0, "leaver"] {
        let add = ["add", name, "--tag", "administrator", "--connect", &brokers];
        users::user(&add, Some(ADMIN.1)).await.unwrap();
    }
    scenario.queue(QUEUE).await;
    scenario.queue("deleted").await;
    scenario.publish("deleted", 5).await;
    let confirmed = scenario.publish(QUEUE, 100).await;
    assert_refused(&zookeeper, &["--yes", "--zookeeper-auth", LOGIN.1], "is current").await;
    for line in [
        "user permit admin --configure .* --write .* --read .*",
        "exchange declare events --kind topic",
        "queue bind orders events --key order.*",
        "policy set limit orders --max-length 1000",
        "cluster config set lag-limit 2s",
        "queue delete deleted",
        "user delete leaver",
    ] {
        scenario.administer(line).await;
    }
    let before = scenario.listings().await;
    scenario.cluster.wipe_zookeeper().await.unwrap();
    scenario.cluster.start_waiting().await.unwrap();
    assert_refused(&zookeeper, &["--yes"], "--zookeeper-auth").await;

    let runbook = Runbook::section("ZooKeeper is empty or outdated", &scenario.cluster).unwrap();
    let mut runbook = runbook.with_variable(LOGIN.0, LOGIN.1);
    let printed = runbook.run_block().await.unwrap();
    assert!(printed[0].contains("queues 1, exchanges 1, users 1"), "{}", printed[0]);
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    runbook.run_block().await.unwrap();
    assert!(runbook.is_finished());
    assert_eq!(scenario.listings().await, before);
    assert_eq!(scenario.drain(QUEUE).await, confirmed);
    for name in ["metadata-0", "metadata-1"] {
        let file = scenario.cluster.broker(1).data().join(name);
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);
        assert!(!String::from_utf8_lossy(&std::fs::read(file).unwrap()).contains("stored_key"));
    }
}

/// G1: the replicas saved the definition before they confirmed.
#[tokio::test(flavor = "multi_thread")]
async fn new_queue_survives_when_everything_fails_right_after_its_first_confirm() {
    let options = BrokerOptions { power_loss: Some(Syncs::Kept), ..BrokerOptions::default() };
    let mut scenario = Scenario::on_own_server(options).await;
    for (generation, queue) in [(2, "first"), (3, "second")] {
        let driver = scenario.cluster.driver().await.unwrap();
        driver.declare_queue(queue, 3, None).await.unwrap();
        scenario.publish(queue, 1).await;
        scenario.cluster.kill_all().unwrap();
        scenario.cluster.wipe_zookeeper().await.unwrap();
        assert_eq!(scenario.cluster.rebuild().await.unwrap()["generation"], generation);
    }
    assert_eq!((scenario.drain("first").await, scenario.drain("second").await), (vec![0], vec![0]));
}

/// The backup holds the running brokers' sessions, so they reconnect without an expiry.
#[tokio::test(flavor = "multi_thread")]
async fn outdated_tree_stops_the_running_brokers_and_admits_no_stale_one() {
    let mut scenario = Scenario::on_own_ensemble(1).await;
    let (stale, confirmed) = scenario.leave_the_leader_behind().await;
    scenario.cluster.restore_zookeeper("older").await.unwrap();
    scenario.cluster.broker(stale % 3 + 1).awaits_rebuild().await.unwrap();
    scenario.cluster.start_waiting().await.unwrap();
    let logged = scenario.cluster.broker(stale).logged().unwrap();
    assert_eq!(logged.matches("broker registered").count(), 1, "{logged}");
    scenario.cluster.rebuild().await.unwrap();
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    assert_eq!(scenario.drain(QUEUE).await, confirmed);
}

/// G1: the stale broker's log ends in the highest epoch, but lacks the confirmed messages.
#[tokio::test(flavor = "multi_thread")]
async fn epochs_that_a_stale_broker_won_in_an_outdated_tree_do_not_count() {
    let mut scenario = Scenario::on_own_ensemble(1).await;
    let (stale, confirmed) = scenario.leave_the_leader_behind().await;
    // A new queue's first confirm shows that both brokers have saved their copies.
    scenario.driver.declare_queue("later", 2, None).await.unwrap();
    scenario.publish("later", 1).await;
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.restore_zookeeper("older").await.unwrap();
    for epoch in [2, 3] {
        scenario.cluster.kill_all().unwrap();
        scenario.cluster.broker(stale).start().unwrap();
        scenario.make_lone_broker_lead(epoch).await;
    }
    assert_eq!(scenario.cluster.rebuild().await.unwrap()["used_outdated_tree"], json!([stale]));
    // It is the preferred leader, so the messages are read from its new log.
    let leads = |seen: &QueueView| seen.leader == Some(stale);
    scenario.cluster.until(QUEUE, "led by the stale broker", leads).await.unwrap();
    assert_eq!(scenario.drain(QUEUE).await, confirmed);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_disk_is_enough_with_force_and_returning_brokers_set_their_logs_aside() {
    let mut scenario = Scenario::on_own_ensemble(1).await;
    scenario.queue(QUEUE).await;
    let confirmed = scenario.publish(QUEUE, 100).await;
    scenario.cluster.ensemble().kill_all().unwrap();
    for missing in [2, 3] {
        scenario.cluster.broker(missing).kill().unwrap();
    }
    scenario.cluster.wipe_zookeeper().await.unwrap();
    scenario.cluster.broker(1).awaits_rebuild().await.unwrap();
    assert_refused(&scenario.cluster.zookeeper(), &["--yes"], "--force").await;
    let mut runbook =
        Runbook::section("Rebuilding without some brokers", &scenario.cluster).unwrap();
    let printed = runbook.run_block().await.unwrap();
    assert!(printed[0].contains("Missing:     brokers 2 and 3"), "{}", printed[0]);

    scenario.cluster.broker(2).wipe().unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    assert_eq!(scenario.drain(QUEUE).await, confirmed);
    let mut files = std::fs::read_dir(scenario.cluster.broker(3).data()).unwrap();
    assert!(files.any(|file| file.unwrap().path().join("store.json").exists()));
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_cluster_moves_and_cannot_return_to_its_old_chroot() {
    let mut scenario = Scenario::start().await;
    scenario.queue(QUEUE).await;
    let confirmed = scenario.publish(QUEUE, 100).await;
    let old = scenario.cluster.zookeeper();
    let new = format!("{old}-new");
    scenario.stop_all_and_use(&new).await;
    scenario.cluster.start_waiting().await.unwrap();
    let mut runbook = Runbook::section("Moving to another ZooKeeper", &scenario.cluster).unwrap();
    runbook.run_block().await.unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    let refused = users::user(&["list", "--zookeeper", &old], None).await.unwrap_err();
    assert!(refused.to_string().contains("marked as outdated"), "{refused}");

    scenario.stop_all_and_use(&old).await;
    scenario.cluster.start_waiting().await.unwrap();
    scenario.stop_all_and_use(&new).await;
    scenario.cluster.start_brokers().await.unwrap();
    assert_eq!(scenario.drain(QUEUE).await, confirmed);
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuild_waits_for_every_fence_and_can_be_repeated() {
    let options = BrokerOptions { slow_disk: true, ..BrokerOptions::default() };
    let mut scenario = Scenario::on_own_server(options).await;
    scenario.queue(QUEUE).await;
    let confirmed = scenario.publish(QUEUE, 100).await;
    scenario.cluster.wipe_zookeeper().await.unwrap();
    scenario.cluster.start_waiting().await.unwrap();
    let zookeeper = scenario.cluster.zookeeper();
    assert_eq!(rebuild::run(&zookeeper, &[]).await.unwrap()["rebuilt"], false);
    scenario.cluster.broker(3).disk_stalls().unwrap();
    assert_refused(&zookeeper, &["--yes"], "interrupted").await;
    scenario.cluster.broker(3).disk_is_well().unwrap();
    scenario.cluster.kill_all().unwrap();
    assert_eq!(scenario.cluster.rebuild().await.unwrap()["generation"], 3);
    assert_eq!(scenario.drain(QUEUE).await, confirmed);
}

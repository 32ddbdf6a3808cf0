//! G1, G3 and G10 when one broker's data directory silently reverts to an earlier state.

use std::path::PathBuf;

use anyhow::ensure;
use bellwether_integration_tests::damage::files::copy_directory;
use bellwether_integration_tests::eventually::eventually;

use super::scenario::{Scenario, TIMEOUT};

const EARLY: u64 = 100;
const ALL: u64 = 200;

impl Scenario {
    /// A restarted follower stays in this ISR, and no leader records a committed offset that would
    /// reveal the loss.
    async fn queue_whose_isr_never_shrinks(&self) {
        self.driver.declare_queue("orders", 3, Some(3)).await.unwrap();
        self.cluster.whole(&["orders"]).await.unwrap();
    }

    /// Publishes the early messages, copies the directory of `broker`, and publishes the rest.
    async fn publish_around_a_backup(&mut self, broker: u32) -> PathBuf {
        self.publish("orders", EARLY).await;
        let backup = self.cluster.folder().join("backup");
        self.cluster.broker(broker).kill().unwrap();
        copy_directory(self.cluster.broker(broker).data(), &backup).unwrap();
        self.start_broker_alone(broker).await;
        self.wait_until_all_hold(EARLY).await;
        self.publish("orders", ALL).await;
        self.wait_until_all_hold(ALL).await;
        backup
    }

    async fn wait_until_all_hold(&self, messages: u64) {
        let held = eventually("three in-sync replicas with all messages", TIMEOUT, async || {
            let explained = self.run_cli_json(&["queue", "explain", "orders"]).await.json();
            ensure!(explained["verdict"] == "healthy", "{explained:#}");
            ensure!(self.queue_depth("orders").await == messages);
            Ok(())
        });
        held.await.unwrap();
    }

    async fn start_broker_alone(&mut self, broker: u32) {
        self.cluster.broker(broker).start().unwrap();
        self.cluster.broker(broker).ready().await.unwrap();
    }

    /// Kills all brokers, reverts the directory of broker 3 and starts only that broker.
    async fn start_reverted_broker_first(&mut self) {
        self.queue_whose_isr_never_shrinks().await;
        let backup = self.publish_around_a_backup(3).await;
        self.cluster.kill_all().unwrap();
        copy_directory(&backup, self.cluster.broker(3).data()).unwrap();
        self.start_broker_alone(3).await;
        let explained = eventually("the wait to be explained", TIMEOUT, async || {
            let explained = self.run_cli_json(&["queue", "explain", "orders"]).await.json();
            ensure!(explained["verdict"] == "no leader", "{explained:#}");
            ensure!(explained["missing"].to_string().contains("unverified"), "{explained:#}");
            Ok(())
        });
        explained.await.unwrap();
    }

    async fn force_the_survivor_to_lead(&self) {
        let forced = eventually("the forced election to be accepted", TIMEOUT, async || {
            let output = self.run_cli(&["recover", "orders", "--force", "--yes"]).await;
            ensure!(output.code == Some(0), "{}", output.stderr);
            Ok(())
        });
        forced.await.unwrap();
    }

    async fn is_tainted(&self) -> bool {
        self.driver.client().queue_condition("orders").await.unwrap().taint.is_some()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reverted_broker_that_starts_first_waits_and_erases_nothing() {
    let mut scenario = Scenario::start().await;
    scenario.start_reverted_broker_first().await;
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(scenario.drain("orders").await, (0..ALL).collect::<Vec<_>>());
    assert!(!scenario.is_tainted().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_survivor_that_lacked_messages_taints_the_queue_when_the_others_return() {
    let mut scenario = Scenario::start().await;
    scenario.start_reverted_broker_first().await;
    scenario.force_the_survivor_to_lead().await;
    assert_eq!(scenario.queue_depth("orders").await, EARLY);
    assert!(!scenario.is_tainted().await, "nothing shows a loss yet");

    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert!(scenario.is_tainted().await);
    assert_eq!(scenario.drain("orders").await, (0..EARLY).collect::<Vec<_>>());

    // Both replicas have saved the same messages, which return once.
    let listed = scenario.run_cli_json(&["set-aside", "list"]).await.json();
    let counts = listed["files"].as_array().unwrap().iter().map(|file| file["messages"].as_u64());
    assert_eq!(counts.collect::<Vec<_>>(), [Some(ALL - EARLY); 2], "{listed:#}");
    let shown = scenario.run_cli_json(&["set-aside", "show", "orders", "--limit", "999"]).await;
    assert_eq!(shown.expect_success().lines().count() as u64, ALL - EARLY);
    let path = scenario.cluster.broker(1).data().join(listed["files"][0]["file"].as_str().unwrap());
    let file = std::fs::read(&path).unwrap();
    for expected in [ALL - EARLY, 0] {
        // The second round is like a command that was killed before it deleted the file.
        std::fs::write(&path, &file).unwrap();
        let done = scenario.run_cli_json(&["set-aside", "republish", "orders"]).await.json();
        assert_eq!(done["messages"], expected);
        assert!(!path.exists());
    }
    assert_eq!(scenario.drain("orders").await, (EARLY..ALL).collect::<Vec<_>>());

    // A forced recovery leaves one disk with the log, so the file stays.
    std::fs::write(&path, &file).unwrap();
    scenario.cluster.kill_all().unwrap();
    scenario.start_broker_alone(1).await;
    scenario.force_the_survivor_to_lead().await;
    let kept = eventually("the only live broker to keep its file", TIMEOUT, async || {
        let output = scenario.run_cli(&["set-aside", "republish", "orders"]).await;
        ensure!(output.stderr.contains("their files are kept"), "{}", output.stderr);
        Ok(())
    });
    kept.await.unwrap();
    assert!(path.exists());
    let files = scenario.cluster.broker(1).metric("bellwether_set_aside_files").await.unwrap();
    assert_eq!(files, 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn log_of_a_deleted_queue_that_returns_is_kept_until_the_operator_drops_it() {
    let mut scenario = Scenario::start().await;
    scenario.queue_whose_isr_never_shrinks().await;
    let backup = scenario.publish_around_a_backup(3).await;
    scenario.run_cli(&["queue", "delete", "orders"]).await.expect_success();
    let forgotten = eventually("the tombstone to be removed", TIMEOUT, async || {
        let status = scenario.driver.client().cluster_status().await?;
        ensure!(status.queues == 0 && status.tombstones.is_empty());
        Ok(())
    });
    forgotten.await.unwrap();
    scenario.cluster.broker(3).kill().unwrap();
    copy_directory(&backup, scenario.cluster.broker(3).data()).unwrap();
    scenario.start_broker_alone(3).await;
    let named = eventually("the status to name the command", TIMEOUT, async || {
        let status = scenario.run_cli(&["cluster", "status"]).await.stdout;
        ensure!(status.contains("`bellwether cluster drop-orphaned-logs --connect"), "{status}");
        Ok(())
    });
    named.await.unwrap();

    scenario.run_cli(&["cluster", "drop-orphaned-logs"]).await.expect_success();
    let dropped = scenario.run_cli_json(&["cluster", "drop-orphaned-logs", "--yes"]).await.json();
    assert_eq!(dropped["logs"][0]["broker"], 3, "{dropped:#}");
    let status = scenario.run_cli(&["cluster", "status"]).await.expect_success();
    assert!(!status.contains("stopped"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_survivor_leads_when_the_other_members_have_new_disks() {
    let mut scenario = Scenario::start().await;
    scenario.queue("orders").await;
    let all = scenario.publish("orders", ALL).await;
    scenario.wait_until_all_hold(ALL).await;
    scenario.cluster.kill_all().unwrap();
    for broker in [1, 2] {
        scenario.cluster.broker(broker).wipe().unwrap();
    }
    scenario.cluster.start_brokers().await.unwrap();
    scenario.wait_until_all_hold(ALL).await;
    assert_eq!(scenario.drain("orders").await, all);
    assert!(!scenario.is_tainted().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_survivor_leads_after_replace_after() {
    let mut scenario = Scenario::with_flags(&["--replace-after", "3s"]).await;
    scenario.queue("orders").await;
    let all = scenario.publish("orders", ALL).await;
    scenario.wait_until_all_hold(ALL).await;
    scenario.cluster.kill_all().unwrap();
    // Broker 1 never returns, and broker 2 makes a majority but cannot verify anything.
    scenario.cluster.broker(2).wipe().unwrap();
    scenario.start_broker_alone(2).await;
    scenario.start_broker_alone(3).await;
    scenario.wait_for_new_leader("orders", 1).await;
    assert_eq!(scenario.drain("orders").await, all);
    let logged = scenario.cluster.broker(3).logged().unwrap();
    assert!(logged.contains("campaigns as the sole survivor"), "{logged}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_names_a_follower_that_returns_with_less_than_it_acknowledged() {
    let mut scenario = Scenario::start().await;
    scenario.queue_whose_isr_never_shrinks().await;
    let follower = scenario.cluster.leader_of("orders").await.unwrap() % 3 + 1;
    let backup = scenario.publish_around_a_backup(follower).await;
    let leader = scenario.cluster.leader_of("orders").await.unwrap();
    scenario.cluster.broker(follower).kill().unwrap();
    copy_directory(&backup, scenario.cluster.broker(follower).data()).unwrap();
    scenario.start_broker_alone(follower).await;
    let named = format!("the disk of broker {follower} has lost synced data");
    let leader = scenario.cluster.broker(leader);
    let logged = eventually("the leader to name the follower", TIMEOUT, async || {
        ensure!(leader.logged()?.contains(&named));
        ensure!(leader.metric("bellwether_followers_lost_data_total").await? == 1.0);
        Ok(())
    });
    logged.await.unwrap();
    scenario.wait_until_all_hold(ALL).await;
}

/// G25: the last broker to stop never returns, and the disk of another has reverted.
#[tokio::test(flavor = "multi_thread")]
async fn complete_replica_leads_after_an_orderly_shutdown_and_a_short_one_does_not() {
    let mut scenario = Scenario::start().await;
    scenario.queue("orders").await;
    let backup = scenario.publish_around_a_backup(2).await;
    for broker in [2, 3, 1] {
        scenario.cluster.broker(broker).terminate().unwrap();
        scenario.cluster.broker(broker).end(TIMEOUT).await.unwrap();
    }
    copy_directory(&backup, scenario.cluster.broker(2).data()).unwrap();
    scenario.start_broker_alone(2).await;
    let previewed = eventually("the loss to be previewed", TIMEOUT, async || {
        let preview = scenario.run_cli_json(&["recover", "orders"]).await.json();
        ensure!(preview["obstacle"].is_null(), "{preview:#}");
        ensure!(preview["prospects"][0]["lost"] == ALL - EARLY, "{preview:#}");
        Ok(())
    });
    previewed.await.unwrap();
    scenario.start_broker_alone(3).await;
    scenario.wait_for_new_leader("orders", 1).await;
    assert_eq!(scenario.drain("orders").await, (0..ALL).collect::<Vec<_>>());
    assert!(!scenario.is_tainted().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_recovers_every_queue_of_a_sole_survivor() {
    let mut scenario = Scenario::start().await;
    for queue in ["orders", "invoices"] {
        scenario.driver.declare_queue(queue, 3, Some(3)).await.unwrap();
        scenario.publish(queue, EARLY).await;
    }
    scenario.cluster.kill_all().unwrap();
    scenario.start_broker_alone(3).await;
    let previewed = eventually("both queues to be previewed", TIMEOUT, async || {
        let preview = scenario.run_cli_json(&["recover", "--all"]).await.json();
        ensure!((0..2).all(|at| preview["queues"][at]["outcome"] == "previewed"), "{preview:#}");
        Ok(())
    });
    previewed.await.unwrap();
    scenario.run_cli(&["recover", "--all", "--force", "--yes"]).await.expect_success();
    for queue in ["orders", "invoices"] {
        assert_eq!(scenario.drain(queue).await, (0..EARLY).collect::<Vec<_>>());
    }
}

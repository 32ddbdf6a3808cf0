//! Diagnosis and recovery through the CLI: `queue explain`, `elections`, and unclean leader
//! election when the whole ISR is lost.

use anyhow::{Context as _, ensure};
use bellwether_client::BrokerId;
use bellwether_client::admin::{BrokerAddress, Recover, RecoverError};
use bellwether_integration_tests::eventually::eventually;
use serde_json::Value;

use super::scenario::{Scenario, TIMEOUT};

impl Scenario {
    async fn wait_for_verdict(&self, verdict: &str) -> Value {
        let fact = format!("the verdict {verdict:?}");
        let seen = eventually(&fact, TIMEOUT, async || {
            let answer = self.run_cli_json(&["queue", "explain", "orders"]).await;
            let json = answer.json();
            ensure!(json["verdict"] == verdict, "{json:#} {}", answer.stderr);
            Ok(json)
        });
        seen.await.unwrap()
    }

    /// Stores 300 messages on all three brokers and 400 more on two of them. Returns the lagging
    /// broker and the two in-sync brokers.
    async fn make_one_replica_lag(&mut self) -> (u32, [u32; 2]) {
        self.queue("orders").await;
        self.publish("orders", 300).await;
        let seen = self.driver.describe("orders").await.unwrap();
        let lagging = seen.replicas.iter().copied().find(|id| Some(*id) != seen.leader).unwrap();
        self.cluster.broker(lagging).kill().unwrap();
        let without =
            self.cluster.until("orders", "without the killed follower in its ISR", |now| {
                !now.in_sync.contains(&lagging)
            });
        without.await.unwrap();
        self.publish("orders", 700).await;
        let noted = eventually("the leader to record its commit position", TIMEOUT, async || {
            let seen = self.driver.client().queue_condition("orders").await?.committed;
            let noted = seen.context("no commit position is recorded")?.enqueued;
            ensure!(noted == 700, "{noted}");
            Ok(())
        });
        noted.await.unwrap();
        let others: Vec<u32> = seen.replicas.into_iter().filter(|id| *id != lagging).collect();
        (lagging, others.try_into().unwrap())
    }

    /// Kills the two in-sync brokers and restarts only the lagging one.
    async fn kill_isr(&mut self, lagging: u32, others: [u32; 2]) {
        // Kill both at once, or the survivor would remove the other from the ISR.
        self.cluster.kill_all().unwrap();
        for broker in others {
            assert!(!self.cluster.broker(broker).is_running());
        }
        self.cluster.broker(lagging).start().unwrap();
        self.cluster.broker(lagging).ready().await.unwrap();
        self.wait_for_verdict("no leader").await;
    }

    async fn wait_for_lowered_min_isr(&self, is_lowered: bool) {
        let shown = eventually("the status to show the state of min-isr", TIMEOUT, async || {
            let status = self.run_cli_json(&["cluster", "status"]).await.json();
            let warns = status["attention"].to_string().contains("lowered min-isr");
            ensure!(status["queues_with_lowered_min_isr"] == u64::from(is_lowered), "{status:#}");
            ensure!(warns == is_lowered, "{status:#}");
            Ok(())
        });
        shown.await.unwrap();
    }

    async fn assert_recovered_with_first_300(&mut self) {
        self.cluster.start_brokers().await.unwrap();
        self.cluster.whole(&["orders"]).await.unwrap();
        assert_eq!(self.drain("orders").await, (0..300).collect::<Vec<_>>());
        let raised = eventually("min-isr to be raised again", TIMEOUT, async || {
            let seen = self.driver.client().queue_condition("orders").await?;
            ensure!(seen.queue.min_isr == 2, "{seen:?}");
            Ok(seen)
        });
        let taint = raised.await.unwrap().taint.expect("the unclean election is recorded");
        assert_eq!((taint.lost, taint.more), (400, true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_and_elections_report_a_failover_and_the_history_survives_a_restart() {
    let mut scenario = Scenario::start().await;
    scenario.queue("orders").await;
    assert!(scenario.wait_for_verdict("healthy").await["missing"].as_array().unwrap().is_empty());
    let killed = scenario.cluster.kill_leader_of("orders").await.unwrap();
    scenario.wait_for_new_leader("orders", killed).await;
    let now = scenario.cluster.leader_of("orders").await.unwrap();
    let gone = format!("Broker {killed} (not in sync) is not live");
    // Until its session expires, the killed broker is reported as not answering.
    let missed = eventually("explain to name the killed broker", TIMEOUT, async || {
        let output = scenario.wait_for_verdict("copy missing").await;
        ensure!(output["missing"].to_string().contains(&gone), "{output:#}");
        Ok(())
    });
    missed.await.unwrap();

    let elected = async |scenario: &Scenario| {
        let answer = scenario.run_cli_json(&["elections", "orders"]).await;
        let elections = answer.json().as_array().cloned().unwrap_or_default();
        elections
            .into_iter()
            .find(|election| election["epoch"] == 2)
            .expect("epoch 2 is in the history")
    };
    let election = elected(&scenario).await;
    assert_eq!(election["trigger"], "process gone", "{election:#}");
    assert_eq!(election["from"]["broker"], killed);
    assert_eq!(election["to"]["broker"], now);
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(elected(&scenario).await, election, "the history changed across a restart");
    let all = scenario.run_cli_json(&["elections", "--limit", "1"]).await.json();
    assert_eq!(all.as_array().map(Vec::len), Some(1));
    let absent = scenario.run_cli_json(&["queue", "explain", "nowhere"]).await;
    assert_eq!(absent.code, Some(1));
    assert!(absent.stderr.contains("there is no queue nowhere"), "{}", absent.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_previews_the_exact_loss_and_requires_confirmation() {
    let mut scenario = Scenario::start().await;
    let (lagging, others) = scenario.make_one_replica_lag().await;
    scenario.kill_isr(lagging, others).await;
    for broker in others {
        scenario.cluster.broker(broker).wipe().unwrap();
    }
    let preview = scenario.run_cli_json(&["recover", "orders"]).await.json();
    let best = &preview["prospects"][0];
    assert_eq!(preview["obstacle"], Value::Null, "{preview:#}");
    assert_eq!((&best["broker"], &best["lost"]), (&lagging.into(), &400.into()), "{preview:#}");
    assert_eq!(best["messages"], 300);

    let unconfirmed = scenario.run_cli_json(&["recover", "orders", "--force"]).await;
    assert_eq!(unconfirmed.code, Some(2), "{}", unconfirmed.stderr);
    assert!(unconfirmed.stderr.contains("--yes"), "{}", unconfirmed.stderr);
    scenario.wait_for_verdict("no leader").await;
    let forced = scenario.run_cli_json(&["recover", "orders", "--force", "--yes"]).await;
    assert_eq!(forced.code, Some(0), "{}", forced.stderr);
    assert_eq!(forced.json()["leader"], lagging);
    let again = scenario.run_cli_json(&["recover", "orders", "--force", "--yes"]).await;
    assert_eq!(again.code, Some(1));
    assert!(again.stderr.contains("nothing to recover"), "{}", again.stderr);
    scenario.wait_for_lowered_min_isr(true).await;
    scenario.cluster.broker(others[0]).start().unwrap();
    scenario.cluster.broker(others[0]).ready().await.unwrap();
    scenario.wait_for_lowered_min_isr(false).await;
    scenario.assert_recovered_with_first_300().await;
}

/// G1 in the common case: the third disk has every message, so recovery loses nothing.
#[tokio::test(flavor = "multi_thread")]
async fn recover_loses_nothing_when_an_in_sync_disk_survives() {
    let mut scenario = Scenario::start().await;
    scenario.queue("orders").await;
    let all = scenario.publish("orders", 300).await;
    // The leader is one of the two lost brokers.
    let leader = scenario.cluster.leader_of("orders").await.unwrap();
    let survivor = leader % 3 + 1;
    let lost = [leader, survivor % 3 + 1];
    for broker in lost {
        scenario.cluster.broker(broker).pause().unwrap();
    }
    for broker in lost {
        scenario.cluster.broker(broker).kill().unwrap();
        scenario.cluster.broker(broker).wipe().unwrap();
    }
    let seen = eventually("recovery to become possible", TIMEOUT, async || {
        let preview = scenario.run_cli(&["recover", "orders"]).await.expect_success();
        ensure!(!preview.contains("Cannot recover now"), "{preview}");
        Ok(preview)
    });
    let preview = seen.await.unwrap();
    let nothing = format!("with broker {survivor} exactly 0 confirmed messages are lost");
    assert!(preview.contains(&nothing), "{preview}");
    // A broker whose session has not expired may be alive, so recovery is refused until then.
    let taken = eventually("the forced recovery to be accepted", TIMEOUT, async || {
        let output = scenario.run_cli(&["recover", "orders", "--force", "--yes"]).await;
        ensure!(output.code == Some(0), "{}", output.stderr);
        Ok(output.stdout)
    });
    let output = taken.await.unwrap();
    assert!(output.contains("nothing was lost"), "{output}");
    // The queue serves again once there are enough brokers for `min_isr` replicas.
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(scenario.drain("orders").await, all);
    let taint = scenario.driver.client().queue_condition("orders").await.unwrap().taint;
    assert_eq!(taint, None, "a lossless recovery tainted the queue");
}

/// G2 and G8: messages that an unclean election discarded must not return with the old ISR members.
#[tokio::test(flavor = "multi_thread")]
async fn old_isr_members_rejoin_as_followers_and_discarded_messages_stay_lost() {
    let mut scenario = Scenario::start().await;
    let (lagging, others) = scenario.make_one_replica_lag().await;
    scenario.kill_isr(lagging, others).await;
    let forced = scenario.run_cli_json(&["recover", "orders", "--force", "--yes"]).await;
    assert_eq!(forced.code, Some(0), "{}", forced.stderr);
    scenario.assert_recovered_with_first_300().await;
    for broker in others {
        let stopped = scenario.cluster.broker(broker).metric("bellwether_queues_stopped").await;
        assert_eq!(stopped.unwrap(), 0.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_is_refused_when_an_in_sync_replica_returns_after_the_preview() {
    let mut scenario = Scenario::start().await;
    let (lagging, others) = scenario.make_one_replica_lag().await;
    scenario.kill_isr(lagging, others).await;
    let client = scenario.driver.client();
    let shown = client.queue_condition("orders").await.unwrap();
    let live = shown.live.iter().find(|live| live.life.broker.0 == lagging).unwrap();
    let address = BrokerAddress { broker: BrokerId(lagging), address: live.address.clone() };
    let status = client.replica_status(&address, "orders", true, None, TIMEOUT).await.unwrap();
    let replica = status.copy.expect("the broker has a replica");
    let request = Recover {
        queue: shown.queue.name.clone(),
        version: shown.version,
        last_epoch: replica.last_epoch,
        log_end: replica.log_end,
        given_up: shown.isr.clone(),
        lost: 400,
        more: true,
    };
    scenario.cluster.start_brokers().await.unwrap();
    let led = scenario.cluster.leader_of("orders").await.unwrap();
    assert!(others.contains(&led), "broker {led} lacks messages");
    let refused = scenario.driver.client().recover(&address, request).await;
    assert!(matches!(refused, Err(RecoverError::Changed { .. })), "{refused:?}");
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(scenario.drain("orders").await, (0..700).collect::<Vec<_>>());
}

//! G23 after a power cut: what operators learn of set-aside files, and what the remedies do.

use anyhow::ensure;
use bellwether_integration_tests::eventually::eventually;
use serde_json::Value;

use super::cli::Operator;
use super::scenario::{Scenario, TIMEOUT, body};

/// Its producer resends it with the same sequence number.
const RESENT: u64 = 9_000_000_001;
/// Another producer resends it with the same deduplication key.
const RESENT_BY_KEY: u64 = 9_000_000_002;
const NOT_RESENT: u64 = 9_000_000_003;

impl Scenario {
    /// Cuts the power while only the leader has stored three messages. That broker boots last,
    /// after two of them were resent, and its id is returned.
    ///
    /// The leader may drop a paused follower from the ISR, and restarted followers need two members
    /// for an election. Of four replicas, it must keep three.
    async fn set_aside_an_unconfirmed_tail(&mut self) -> u32 {
        let declare = ["queue", "declare", "orders", "--replicas=4", "--deduplicate-by=header"];
        self.run_cli(&[&declare[..], &["--cache-ttl", "1h"]].concat()).await.expect_success();
        self.cluster.whole(&["orders"]).await.unwrap();
        let leader = self.cluster.leader_of("orders").await.unwrap();
        let sender = self.driver.producer("resender", "", "orders", 10).await.unwrap();
        sender.confirm(body(0)).await.unwrap();
        let mut others = self.driver.describe("orders").await.unwrap().replicas;
        others.retain(|broker| *broker != leader);
        for broker in &others {
            self.cluster.broker(*broker).pause().unwrap();
        }

        let pending = sender.send(body(RESENT)).await.unwrap();
        let addresses = vec![self.cluster.broker(leader).address()];
        let operator = Operator { addresses, login: None };
        let publishes = async {
            tokio::join!(
                publish_keyed(&operator, RESENT_BY_KEY),
                publish_keyed(&operator, NOT_RESENT)
            )
        };
        let old_leader = self.cluster.broker(leader);
        let stored = eventually("the leader to store the messages", TIMEOUT, async || {
            for number in [RESENT, RESENT_BY_KEY, NOT_RESENT] {
                ensure!(
                    old_leader.find_in_journal(&body(number))?.is_some(),
                    "{number} is missing"
                );
            }
            Ok(())
        });
        tokio::select! {
            stored = stored => stored.unwrap(),
            _ = publishes => panic!("the leader confirmed without its followers"),
        }
        self.cluster.kill_all().unwrap();

        for broker in self.cluster.brokers().iter_mut().filter(|broker| broker.id() != leader) {
            broker.start().unwrap();
        }
        pending.outcome().await.unwrap();
        let operator = Operator { addresses: self.cluster.addresses(), login: None };
        publish_keyed(&operator, RESENT_BY_KEY).await;
        self.cluster.start_brokers().await.unwrap();
        self.cluster.whole(&["orders"]).await.unwrap();
        leader
    }

    async fn set_aside_list(&self) -> Value {
        self.run_cli_json(&["set-aside", "list"]).await.json()
    }
}

async fn publish_keyed(operator: &Operator, number: u64) {
    let text = number.to_string();
    let publish = ["publish", "--queue", "orders", "--deduplication-key", &text, &text];
    operator.run_cli(&publish).await.expect_success();
}

#[tokio::test(flavor = "multi_thread")]
async fn republish_skips_only_what_the_queue_has_stored_again() {
    let mut scenario = Scenario::with_brokers(4, &["--lag-limit", "30s"]).await;
    scenario.set_aside_an_unconfirmed_tail().await;
    let listed = scenario.set_aside_list().await;
    assert_eq!(listed["files"][0]["messages"], 3, "{listed:#}");
    assert_eq!(listed["files"][0]["probably_unconfirmed"], true, "{listed:#}");

    let done = scenario.run_cli_json(&["set-aside", "republish", "orders"]).await.json();
    assert_eq!((&done["messages"], &done["skipped"]), (&1.into(), &2.into()), "{done:#}");
    assert_eq!(scenario.drain("orders").await, [0, RESENT, RESENT_BY_KEY, NOT_RESENT]);
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_with_set_aside_files_is_retired_only_if_they_are_given_up() {
    let mut scenario = Scenario::with_brokers(5, &["--lag-limit", "30s"]).await;
    let holder = scenario.set_aside_an_unconfirmed_tail().await;
    let id = holder.to_string();
    let retire = ["cluster", "retire", &id];
    let refused = scenario.run_cli(&retire).await;
    assert_eq!(refused.code, Some(1), "{}", refused.stdout);
    assert!(refused.stderr.contains("set-aside messages of queue orders"), "{}", refused.stderr);

    scenario.cluster.broker(holder).terminate().unwrap();
    scenario.cluster.broker(holder).end(TIMEOUT).await.unwrap();
    let remembered = eventually("the other brokers to list the files", TIMEOUT, async || {
        let listed = scenario.set_aside_list().await;
        ensure!(listed["offline"][0]["broker"] == holder, "{listed:#}");
        ensure!(listed["offline"][0]["messages"] == 3, "{listed:#}");
        Ok(())
    });
    remembered.await.unwrap();
    let refused = scenario.run_cli(&retire).await;
    assert!(refused.stderr.contains("Start the broker"), "{}", refused.stderr);

    scenario.run_cli(&[&retire[..], &["--discard-set-aside"]].concat()).await.expect_success();
    assert_eq!(scenario.set_aside_list().await["offline"], Value::Array(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn client_of_a_queue_without_a_leader_hears_which_broker_it_waits_for() {
    let mut scenario = Scenario::start().await;
    scenario.driver.declare_queue("orders", 1, None).await.unwrap();
    let leader = scenario.cluster.leader_of("orders").await.unwrap();
    scenario.cluster.broker(leader).terminate().unwrap();
    scenario.cluster.broker(leader).end(TIMEOUT).await.unwrap();
    let refused = scenario.run_cli(&["publish", "--queue", "orders", "1", "--timeout", "3s"]).await;
    assert!(refused.stderr.contains(&format!("waits for broker {leader}")), "{}", refused.stderr);
}

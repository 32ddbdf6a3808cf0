//! A broker that ran on an old copy of ZooKeeper stops nobody else, and outvotes nobody.

use std::fs;
use std::time::Duration;

use bellwether_client::{Client, ExchangeKind};
use bellwether_integration_tests::binary;

use super::*;

/// The exchanges of the real history.
const MARKERS: usize = 4;

impl Scenario {
    /// Stops everything after the others have moved on, and puts the old copy back. Returns the
    /// broker that missed this, and the confirmed messages.
    async fn restore_the_old_copy(&mut self) -> (u32, Vec<u64>) {
        let left_behind = self.leave_the_leader_behind().await;
        self.driver.declare_queue("later", 2, None).await.unwrap();
        self.publish("later", 1).await;
        self.await_saved_histories([left_behind.0 % 3 + 1, (left_behind.0 + 1) % 3 + 1]).await;
        self.cluster.kill_all().unwrap();
        self.cluster.back_up_zookeeper("newer").await.unwrap();
        self.cluster.restore_zookeeper("older").await.unwrap();
        left_behind
    }

    /// A broker saves the tree's history, which shows a fork, at the end of a round of reading. So
    /// the first of two rounds that have found the other broker's writes has saved it.
    async fn await_saved_histories(&mut self, [one, other]: [u32; 2]) {
        let turns = [(one, other), (other, one)].repeat(2);
        assert_eq!(turns.len(), MARKERS);
        for (number, (writer, reader)) in turns.into_iter().enumerate() {
            let marker = format!("marker-{number}");
            let client = Client::connect([self.cluster.broker(writer).address()]).await.unwrap();
            client.declare_exchange(&marker, ExchangeKind::Fanout).await.unwrap();
            let data = self.cluster.broker(reader).data().to_owned();
            let saved = eventually("the marker in the other broker's copy", TIMEOUT, async || {
                let files = ["metadata-0", "metadata-1"].map(|name| fs::read(data.join(name)));
                let bytes = files.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
                anyhow::ensure!(memchr::memmem::find(&bytes, marker.as_bytes()).is_some());
                Ok(())
            });
            saved.await.unwrap();
        }
    }

    /// Makes the lone broker lead `QUEUE` in a new epoch, as its operator might.
    pub(super) async fn make_lone_broker_lead(&self, epoch: u64) {
        let elected = eventually("the lone broker's election", TIMEOUT, async || {
            let elections = self.driver.client().elections(Some(QUEUE), 1).await?;
            if elections[0].epoch.0 >= epoch {
                return Ok(());
            }
            anyhow::bail!("{elections:?} {:?}", self.force_recovery().await?)
        });
        elected.await.unwrap();
    }

    async fn force_recovery(&self) -> anyhow::Result<std::process::Output> {
        let mut recover = tokio::process::Command::new(binary::bellwether()?);
        recover.args(["recover", QUEUE, "--force", "--yes", "--connect"]);
        recover.arg(self.cluster.addresses().join(",")).env_remove("BELLWETHER_BIN");
        Ok(recover.kill_on_drop(true).output().await?)
    }

    async fn drain_through(&self, leader: u32) -> Vec<u64> {
        let leads = |seen: &QueueView| seen.leader == Some(leader);
        self.cluster.until(QUEUE, "led by the stray broker", leads).await.unwrap();
        self.drain(QUEUE).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stray_broker_waits_alone_until_the_runbook_lets_it_rejoin() {
    let mut scenario = Scenario::on_own_ensemble(1).await;
    let (stray, confirmed) = scenario.restore_the_old_copy().await;
    scenario.cluster.run_unannounced(stray, Duration::ZERO).await.unwrap();
    scenario.cluster.restore_zookeeper("newer").await.unwrap();
    scenario.cluster.broker(stray).start().unwrap();
    scenario.cluster.broker(stray).awaits_rejoin().await.unwrap();
    for broker in scenario.cluster.brokers().iter_mut().filter(|broker| broker.id() != stray) {
        broker.start().unwrap();
    }
    assert_eq!(scenario.drain("later").await, [0]);
    let zookeeper = scenario.cluster.zookeeper();
    assert_refused(&zookeeper, &["--yes", "--force"], "cluster rejoin").await;
    let healthy = rebuild::rejoin(&zookeeper, stray % 3 + 1, &["--yes", "--timeout", "1s"]).await;
    assert!(healthy.unwrap_err().to_string().contains("is not waiting"));

    let runbook = Runbook::section("A broker is stray", &scenario.cluster).unwrap();
    runbook.with_variable("ID", &stray.to_string()).run_block().await.unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    assert_eq!(scenario.drain_through(stray).await, confirmed);
}

/// G2: both histories have an epoch 2, which begins at the same offset.
#[tokio::test(flavor = "multi_thread")]
async fn rejoining_broker_replaces_a_forked_log_and_needs_force_to_give_up_messages() {
    let mut scenario = Scenario::on_own_ensemble(1).await;
    let (stray, confirmed) = scenario.restore_the_old_copy().await;
    scenario.cluster.broker(stray).start().unwrap();
    scenario.make_lone_broker_lead(2).await;
    scenario.driver.declare_queue("ghost", 1, None).await.unwrap();
    scenario.publish("ghost", 1).await;
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.restore_zookeeper("newer").await.unwrap();
    scenario.cluster.broker(stray).start().unwrap();
    scenario.cluster.broker(stray).awaits_rejoin().await.unwrap();

    let zookeeper = scenario.cluster.zookeeper();
    let refused = rebuild::rejoin(&zookeeper, stray, &["--yes"]).await.unwrap_err();
    assert!(refused.to_string().contains("--force"), "{refused}");
    let outcome = rebuild::rejoin(&zookeeper, stray, &["--yes", "--force"]).await.unwrap();
    let queues = outcome["queues"].as_array().unwrap();
    let log_of = |name: &str| &queues.iter().find(|it| it["name"] == name).unwrap()["log"];
    assert_eq!([log_of(QUEUE), log_of("ghost")], ["replaced", "unserved"]);
    let refused = eventually("the salvage to be refused", TIMEOUT, async || {
        let output = scenario.force_recovery().await?;
        assert!(!output.status.success(), "{output:?}");
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        anyhow::ensure!(said.contains("cannot be salvaged"), "{said}");
        Ok(())
    });
    refused.await.unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    assert_eq!(scenario.drain_through(stray).await, confirmed);
}

/// No mark tells which side is real, and the stray copy has the highest revision.
#[tokio::test(flavor = "multi_thread")]
async fn rebuild_of_an_empty_zookeeper_does_not_follow_the_stray_broker() {
    let mut scenario = Scenario::on_own_ensemble(1).await;
    let (stray, confirmed) = scenario.restore_the_old_copy().await;
    scenario.cluster.broker(stray).start().unwrap();
    scenario.make_lone_broker_lead(2).await;
    for number in 0..30 {
        scenario.driver.declare_fanout(&format!("ghost-{number}")).await.unwrap();
    }
    scenario.cluster.broker(stray).terminate().unwrap();
    scenario.cluster.broker(stray).end(TIMEOUT).await.unwrap();
    scenario.cluster.wipe_zookeeper().await.unwrap();
    let outcome = scenario.cluster.rebuild().await.unwrap();
    assert_eq!(
        (&outcome["used_outdated_tree"], &outcome["exchanges"]),
        (&json!([stray]), &json!(MARKERS))
    );
    assert_eq!(scenario.drain_through(stray).await, confirmed);
}

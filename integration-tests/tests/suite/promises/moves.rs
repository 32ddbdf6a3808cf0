//! Brokers that come and go: copies and leaderships find their places by themselves. Who drains and retires them types the commands.

use bellwether_client::{Client, ClusterStatus};
use bellwether_integration_tests::eventually::eventually;

use super::story::{PATIENCE, Story, felt, no_client_saw_an_error};
use super::typed::Operator;

/// Leaderships move soon, so that a test need not wait for it.
const SOON: [&str; 2] = ["--leader-settle", "300ms"];
const QUEUES: u32 = 12;

impl Story {
    async fn twelve_queues(&self) {
        for n in 1..QUEUES {
            self.driver.declare_queue(&format!("q{n}"), 3, None).await.unwrap();
        }
    }

    async fn status_until(&self, fact: &str, holds: impl Fn(&ClusterStatus) -> bool) {
        let seen = eventually(fact, PATIENCE, async || {
            let status = self.driver.client().cluster_status().await?;
            anyhow::ensure!(holds(&status), "{status:?}");
            Ok(())
        });
        seen.await.unwrap();
    }

    /// At one broker: others may hear a moment later what its commands say is done.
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
    brokers.find(|one| one.address.broker.0 == broker).expect("it is live").leads
}

/// Every copy and leadership is there, and no broker has two more than another. Brokers that are drained do not count.
fn is_even(status: &ClusterStatus, copies: u64) -> bool {
    let serving = || status.brokers.iter().filter(|broker| broker.drain.is_none());
    let even = |counts: Vec<u64>, total: u64| {
        let (most, least) = (counts.iter().max(), counts.iter().min());
        counts.iter().sum::<u64>() == total && most.zip(least).is_some_and(|(m, l)| m - l <= 1)
    };
    even(serving().map(|broker| broker.leads).collect(), status.queues)
        && even(serving().map(|broker| broker.copies).collect(), copies)
        && status.queues_under_replicated == 0
        && status.queues_without_leader == 0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_comes_takes_its_share_and_one_that_is_retired_gives_it_all_away_under_load()
{
    let mut story = Story::with_flags(&SOON).await;
    let load = story.under_load("orders", 500).await;
    story.twelve_queues().await;
    let copies = u64::from(QUEUES) * 3;
    let operator = story.operator_at(2);
    let retire = ["cluster", "retire", "1", "--dry-run"];
    let said = operator.types(&retire).await.done();
    for part in ["and 12 replicas away from broker 1", "has nowhere to go", "start another broker"]
    {
        assert!(said.contains(part), "{part}: {said}");
    }

    let four = story.cluster.add_broker().await.unwrap();
    let said = operator.types(&["cluster", "rebalance"]).await.done();
    assert!(said.contains("spread evenly"), "{said}");
    let status = operator.status().await;
    assert!(is_even(&status, copies), "it was said to be: {status:?}");

    let said = operator.types(&retire).await.done();
    assert!(said.contains("would move 3 leaderships and 9 replicas away from broker 1"), "{said}");
    assert!(!said.contains("nowhere to go"), "{said}");
    assert_eq!(operator.status().await, status, "nothing was done yet");
    let said = operator.types(&retire[..3]).await.done();
    assert!(said.contains("3 leaderships and 9 replicas moved away from broker 1"), "{said}");
    assert!(said.contains("it can be stopped permanently"), "{said}");
    let stopped = story.cluster.broker(1);
    stopped.kill().unwrap();
    operator.types(&["cluster", "rebalance"]).await.done();
    let gone = eventually("nobody to miss broker 1", PATIENCE, async || {
        let said = operator.types(&["cluster", "status", "--check"]).await;
        anyhow::ensure!(said.code == Some(0), "{}{}", said.words, said.errors);
        Ok(said.words)
    });
    let said = gone.await.unwrap();
    assert!(said.contains("The cluster is healthy") && !said.contains("NOT LIVE"), "{said}");
    assert!(is_even(&operator.status().await, copies));
    let said = operator.types(&retire[..3]).await.done();
    assert!(said.contains("is already retired"), "{said}");

    for broker in [2, 3, four] {
        // What it was given carries the queue.
        story.cluster.broker(broker).kill().unwrap();
        load.goes_on(200).await;
        story.cluster.broker(broker).start().unwrap();
        story.cluster.broker(broker).ready().await.unwrap();
        story.cluster.whole(&["orders"]).await.unwrap();
    }
    load.ends_well().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_stays_away_is_replaced_and_finds_that_it_holds_nothing_when_it_comes_back() {
    let mut story = Story::with_flags(&[&SOON[..], &["--replace-after", "3s"]].concat()).await;
    let load = story.under_load("orders", 200).await;
    story.twelve_queues().await;
    story.cluster.add_broker().await.unwrap();
    let copies = u64::from(QUEUES) * 3;
    story.status_until("four brokers hold and lead evenly", |status| is_even(status, copies)).await;
    story.cluster.broker(2).kill().unwrap();
    story
        .status_until("the others hold everything", |status| {
            status.absent.is_empty() && is_even(status, copies)
        })
        .await;
    story.cluster.broker(2).start().unwrap();
    story.cluster.broker(2).ready().await.unwrap();
    story.status_until("it has its share again", |status| is_even(status, copies)).await;
    load.ends_well().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_third_of_five_brokers_loses_its_disk_and_has_its_share_again_under_load() {
    let mut story = Story::of_brokers(5, &SOON).await;
    let load = story.under_load("orders", 500).await;
    story.twelve_queues().await;
    let copies = u64::from(QUEUES) * 3;
    story.status_until("five brokers hold and lead evenly", |status| is_even(status, copies)).await;
    story.cluster.broker(3).kill().unwrap();
    story.cluster.broker(3).wipe().unwrap();
    load.goes_on(500).await;
    story.cluster.broker(3).start().unwrap();
    story.cluster.broker(3).ready().await.unwrap();
    story.status_until("five brokers hold and lead evenly", |status| is_even(status, copies)).await;
    // What it was given anew carries the queues that the others lose: two others at once would be a majority of some.
    for broker in [1, 2, 4, 5] {
        story.cluster.broker(broker).kill().unwrap();
        load.goes_on(200).await;
        comes_back(&mut story, broker).await;
    }
    load.ends_well().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaderships_leave_a_drained_broker_and_come_back_and_no_client_sees_an_error() {
    let mut story = Story::with_flags(&SOON).await;
    let load = story.under_load("orders", 500).await;
    story.twelve_queues().await;
    let copies = u64::from(QUEUES) * 3;
    story.status_until("three brokers lead evenly", |status| is_even(status, copies)).await;
    let operator = story.operator_at(2);
    // The metadata cache of the operator's broker may lag behind the one that was just asked.
    let balanced = eventually("broker 2 to see even leaders", PATIENCE, async || {
        let status = operator.status().await;
        anyhow::ensure!(is_even(&status, copies), "{status:?}");
        Ok(())
    });
    balanced.await.unwrap();
    for broker in 1..=3 {
        let number = broker.to_string();
        let drain = ["cluster", "drain", &number];
        let said = operator.types(&[&drain[..], &["--dry-run"]].concat()).await.done();
        assert!(said.contains("would move 4 leaderships away from"), "{said}");
        let said = operator.types(&drain).await.done();
        assert!(said.contains("4 leaderships moved away from"), "{said}");
        assert!(said.contains(&format!("`bellwether cluster drain {broker} --undo")), "{said}");
        assert_eq!(leads(&operator.status().await, broker), 0, "it was said to be done");
        let said = operator.types(&[&drain[..], &["--undo"]].concat()).await.done();
        assert!(said.contains("takes leaderships and replicas again"), "{said}");
        operator.types(&["cluster", "rebalance"]).await.done();
        assert_eq!(leads(&operator.status().await, broker), 4, "it was said to be done");
    }
    let refused = operator.types(&["cluster", "drain", "9"]).await.refused(1);
    for part in ["there is no broker 9", "live: brokers 1, 2 and 3"] {
        assert!(refused.contains(part), "{refused}");
    }
    operator.types(&["cluster", "drain", "nine"]).await.refused(2);
    story.status_until("three brokers lead evenly", |status| is_even(status, copies)).await;
    no_client_saw_an_error(&load.ends_well().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_is_restarted_in_turn_under_load_and_no_client_sees_an_error() {
    let mut story = Story::with_flags(&SOON).await;
    let load = story.under_load("orders", 500).await;
    story.twelve_queues().await;
    load.watch();
    for broker in 1..=3 {
        let stopping = story.cluster.broker(broker);
        stopping.terminate().unwrap();
        stopping.end(PATIENCE).await.unwrap();
        load.goes_on(200).await;
        comes_back(&mut story, broker).await;
        load.goes_on(200).await;
    }
    load.flows().await;
    felt("a rolling restart", load.gaps());
    no_client_saw_an_error(&load.ends_well().await);
}

async fn comes_back(story: &mut Story, broker: u32) {
    story.cluster.broker(broker).start().unwrap();
    story.cluster.broker(broker).ready().await.unwrap();
    story.cluster.whole(&["orders"]).await.unwrap();
}

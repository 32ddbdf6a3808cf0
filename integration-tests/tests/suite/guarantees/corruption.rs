//! Disk corruption: data that was synced reads back differently.

use bellwether_integration_tests::broker::{BrokerOptions, Failing};
use bellwether_integration_tests::eventually::eventually;
use bytes::Bytes;

use super::scenario::{Scenario, TIMEOUT};

/// The message that gets a bit flip. Its bytes occur nowhere else in a journal.
const MARKED: u64 = 1_234_567_890_987_654_321;

/// Counts the corrupt locations that the scrub found.
const FOUND: &str = "bellwether_damage_found_total";

/// Fills a fully replicated queue with messages 0 to 999, the marked message, and one more. The
/// last one makes every journal record that the marked message was synced, however its broker
/// stops.
async fn publish_with_marker(scenario: &mut Scenario) -> Vec<u64> {
    scenario.queue("orders").await;
    let mut confirmed = scenario.publish("orders", 1_000).await;
    let sender = scenario.driver.producer("marks", "", "orders", 1).await.unwrap();
    for number in [MARKED, MARKED + 1] {
        let receipt = sender.send(Bytes::from(number.to_string())).await.unwrap();
        receipt.outcome().await.unwrap();
        confirmed.push(number);
    }
    sender.close().await;
    scenario.cluster.whole(&["orders"]).await.unwrap();
    confirmed
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_replica_is_rebuilt_and_serves_the_queue_when_the_others_fail() {
    let mut scenario = Scenario::start().await;
    let confirmed = publish_with_marker(&mut scenario).await;
    let seen = scenario.driver.describe("orders").await.unwrap();
    let corrupt = seen.replicas.iter().copied().find(|id| Some(*id) != seen.leader).unwrap();
    scenario.cluster.broker(corrupt).kill().unwrap();
    scenario.cluster.broker(corrupt).turn_a_bit_of(MARKED.to_string().as_bytes()).unwrap();
    scenario.cluster.broker(corrupt).start().unwrap();
    wait_for_rebuild(&mut scenario, corrupt).await;

    let others = seen.replicas.iter().copied().filter(|id| *id != corrupt);
    scenario.kill_each_in_turn("orders", others).await;
    let taken = scenario.drain("orders").await;
    assert!(taken == confirmed, "{} of {}, up to {:?}", taken.len(), confirmed.len(), taken.last());
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_reads_corruption_resigns_and_no_message_is_lost() {
    // Pin the leadership, because the leader must be the broker that reads the corruption.
    let mut scenario = Scenario::with_flags(&["--leader-settle", "10m"]).await;
    let confirmed = publish_with_marker(&mut scenario).await;
    // Restart, so that no broker has the messages in memory.
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    let leader = scenario.driver.describe("orders").await.unwrap().leader.unwrap();
    scenario.cluster.broker(leader).turn_a_bit_of(MARKED.to_string().as_bytes()).unwrap();
    // Settles in flight during the handover may be lost, and those messages are redelivered.
    let mut taken = scenario.try_drain("orders").await;
    taken.sort_unstable();
    taken.dedup();
    assert!(taken == confirmed, "{} of {}, up to {:?}", taken.len(), confirmed.len(), taken.last());
    wait_for_rebuild(&mut scenario, leader).await;
    scenario.cluster.whole(&["orders"]).await.unwrap();
}

/// Starts brokers with a fast scrub. Messages stay in memory, so only the scrub reads the disk.
async fn with_fast_scrub() -> Scenario {
    Scenario::with_flags(&[
        "--leader-settle",
        "10m",
        "--scrub-bytes-per-second",
        "256MiB",
        "--scrub-period",
        "3s",
    ])
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn scrub_finds_a_bit_flip_on_a_follower_and_the_replica_is_rebuilt() {
    let mut scenario = with_fast_scrub().await;
    let load = scenario.start_load("busy", 200).await;
    let confirmed = publish_with_marker(&mut scenario).await;
    let seen = scenario.driver.describe("orders").await.unwrap();
    let corrupt = seen.replicas.iter().copied().find(|id| Some(*id) != seen.leader).unwrap();
    scenario.cluster.broker(corrupt).turn_a_bit_of(MARKED.to_string().as_bytes()).unwrap();
    wait_for_rebuild(&mut scenario, corrupt).await;
    let broker = scenario.cluster.broker(corrupt);
    // The journal's counters reach the metrics once a second.
    let counted = eventually("the corruption to be counted", TIMEOUT, async || {
        let found = broker.metric(FOUND).await?;
        anyhow::ensure!(found >= 1.0, "{found}");
        Ok(())
    });
    counted.await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    let leader = scenario.driver.describe("orders").await.unwrap().leader;
    assert_eq!(leader, seen.leader, "the leader changed");

    let others = seen.replicas.iter().copied().filter(|id| *id != corrupt);
    scenario.kill_each_in_turn("orders", others).await;
    let taken = scenario.drain("orders").await;
    assert!(taken == confirmed, "{} of {}, up to {:?}", taken.len(), confirmed.len(), taken.last());
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scrub_finds_a_bit_flip_on_the_leader_which_resigns_before_any_read() {
    let mut scenario = with_fast_scrub().await;
    let load = scenario.start_load("busy", 200).await;
    let confirmed = publish_with_marker(&mut scenario).await;
    let leader = scenario.driver.describe("orders").await.unwrap().leader.unwrap();
    scenario.cluster.broker(leader).turn_a_bit_of(MARKED.to_string().as_bytes()).unwrap();
    scenario.wait_for_new_leader("orders", leader).await;
    wait_for_rebuild(&mut scenario, leader).await;
    scenario.cluster.whole(&["orders", "busy"]).await.unwrap();
    let taken = scenario.drain("orders").await;
    assert!(taken == confirmed, "{} of {}, up to {:?}", taken.len(), confirmed.len(), taken.last());
    load.finish_clean().await;
}

/// A settled message is no longer needed, so the replica stays in sync.
#[tokio::test(flavor = "multi_thread")]
async fn bit_flip_in_a_settled_message_is_found_and_needs_no_rebuild() {
    let mut scenario = with_fast_scrub().await;
    let confirmed = publish_with_marker(&mut scenario).await;
    assert_eq!(scenario.drain("orders").await, confirmed);
    let seen = scenario.driver.describe("orders").await.unwrap();
    let corrupt = seen.replicas.iter().copied().find(|id| Some(*id) != seen.leader).unwrap();
    let broker = scenario.cluster.broker(corrupt);
    broker.turn_a_bit_of(MARKED.to_string().as_bytes()).unwrap();
    let repaired = eventually("the segment to be emptied", TIMEOUT, async || {
        let found = broker.metric(FOUND).await?;
        let left = broker.metric("bellwether_journal_segments_damaged").await?;
        anyhow::ensure!(found >= 1.0 && left == 0.0, "{found} found, {left} left");
        Ok(())
    });
    repaired.await.unwrap();
    assert!(broker.logged().unwrap().contains("is damaged"), "{}", broker.tail());
    assert_eq!(broker.metric("bellwether_snapshots_received_total").await.unwrap(), 0.0);
    assert_eq!(broker.metric("bellwether_damaged_copies_total").await.unwrap(), 0.0);
    scenario.cluster.whole(&["orders"]).await.unwrap();
}

/// With no replica to hand over to, the broker keeps accepting and delivering intact messages and
/// holds back the corrupt one.
#[tokio::test(flavor = "multi_thread")]
async fn last_replica_serves_the_messages_that_it_can_read() {
    let mut scenario =
        Scenario::with_brokers(1, &["--scrub-bytes-per-second", "256MiB", "--scrub-period", "3s"])
            .await;
    scenario.driver.declare_queue("orders", 1, None).await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    scenario.publish("orders", 100).await;
    let sender = scenario.driver.producer("marks", "", "orders", 1).await.unwrap();
    let receipt = sender.send(Bytes::from(MARKED.to_string())).await.unwrap();
    receipt.outcome().await.unwrap();
    let broker = scenario.cluster.broker(1);
    broker.turn_a_bit_of(MARKED.to_string().as_bytes()).unwrap();
    let reported = eventually("the broker to report the corrupt replica", TIMEOUT, async || {
        let kept = broker.metric("bellwether_damaged_copies_kept").await?;
        anyhow::ensure!(kept == 1.0, "{}", broker.tail());
        Ok(())
    });
    reported.await.unwrap();
    assert!(broker.logged().unwrap().contains("no other in-sync replica is available; serving"));
    let receipt = sender.send(Bytes::from("1000")).await.unwrap();
    receipt.outcome().await.unwrap();
    sender.close().await;
    // Restart, so that no message is in memory.
    broker.kill().unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(scenario.take("orders", 100).await, (0..100).collect::<Vec<_>>());
    assert_eq!(scenario.queue_depth("orders").await, 2, "the corrupt message was skipped");
}

/// G12: every checksum is valid, and the queue's checkpoint is in a later segment.
#[tokio::test(flavor = "multi_thread")]
async fn replica_that_lacks_a_segment_is_rebuilt() {
    let mut scenario = Scenario::start().await;
    let confirmed = publish_with_marker(&mut scenario).await;
    let seen = scenario.driver.describe("orders").await.unwrap();
    let damaged = seen.leader.unwrap();
    scenario.cluster.broker(damaged).kill().unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    let broker = scenario.cluster.broker(damaged);
    broker.terminate().unwrap();
    broker.end(TIMEOUT).await.unwrap();
    std::fs::remove_file(broker.data().join("segment-00000000")).unwrap();
    broker.start().unwrap();
    wait_for_rebuild(&mut scenario, damaged).await;

    let others = seen.replicas.iter().copied().filter(|id| *id != damaged);
    scenario.kill_each_in_turn("orders", others).await;
    assert_eq!(scenario.drain("orders").await, confirmed);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_replica_continues_past_a_bit_flip_in_a_settled_message_after_a_crash() {
    let mut scenario = Scenario::with_brokers(1, &[]).await;
    scenario.driver.declare_queue("orders", 1, None).await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    let sender = scenario.driver.producer("marks", "", "orders", 1).await.unwrap();
    sender.send(Bytes::from(MARKED.to_string())).await.unwrap().outcome().await.unwrap();
    sender.close().await;
    assert_eq!(scenario.drain("orders").await, [MARKED]);
    let confirmed = scenario.publish("orders", 100).await;
    let broker = scenario.cluster.broker(1);
    broker.kill().unwrap();
    broker.turn_a_bit_of(MARKED.to_string().as_bytes()).unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(scenario.drain("orders").await, confirmed);
}

/// G10: shared storage has a hiccup, so a sync fails on every broker.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_returns_with_a_restart_after_a_sync_failed_on_every_broker() {
    let mut scenario = Scenario::with(BrokerOptions { bad_disk: true, ..Default::default() }).await;
    let confirmed = publish_with_marker(&mut scenario).await;
    let sender = scenario.driver.producer("late", "", "orders", 1).await.unwrap();
    for id in 1..=3 {
        scenario.cluster.broker(id).disk_fails(Failing::Syncs).unwrap();
    }
    let _unconfirmed = sender.send(Bytes::from("0")).await.unwrap();
    for id in 1..=3 {
        let broker = scenario.cluster.broker(id);
        let failed = eventually("the journal to fail", TIMEOUT, async || {
            anyhow::ensure!(broker.metric("bellwether_journal_failed").await? == 1.0);
            Ok(())
        });
        failed.await.unwrap();
        broker.disk_is_mended().unwrap();
    }
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(scenario.take("orders", confirmed.len() as u64).await, confirmed);
}

async fn wait_for_rebuild(scenario: &mut Scenario, id: u32) {
    let broker = scenario.cluster.broker(id);
    let fetched = eventually("the replica to be rebuilt", TIMEOUT, async || {
        let snapshots = broker.metric("bellwether_snapshots_received_total").await?;
        anyhow::ensure!(snapshots >= 1.0, "{}", broker.tail());
        Ok(())
    });
    fetched.await.unwrap();
    assert!(broker.logged().unwrap().contains("is damaged"), "{}", broker.tail());
    assert_eq!(broker.metric("bellwether_queues_stopped").await.unwrap(), 0.0);
}

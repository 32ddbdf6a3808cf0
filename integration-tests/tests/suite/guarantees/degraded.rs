//! One degraded broker of three: a slow disk, a frozen process and a wrong clock (G18).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use bellwether_client::admin::Drain;
use bellwether_client::{BrokerId, Message, StreamOptions, StreamPosition};
use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::eventually::eventually;

use super::scenario::{Scenario, TIMEOUT, body};

const QUEUE: &str = "orders";
const STREAM: &str = "events";
const SLOW_SYNC: Duration = Duration::from_millis(300);
const DAY: Duration = Duration::from_hours(24);

/// Starts brokers whose lag limit and stall limit are far above [`SLOW_SYNC`].
async fn start(threshold: &'static str, probation: &'static str) -> Scenario {
    Scenario::with(BrokerOptions {
        slow_disk: true,
        wrong_clock: true,
        session_timeout: Duration::from_secs(6),
        environment: vec![
            ("BELLWETHER_SLOW_BROKER_THRESHOLD", threshold),
            ("BELLWETHER_SLOW_BROKER_PROBATION", probation),
            ("BELLWETHER_LAG_LIMIT", "5s"),
            ("BELLWETHER_LEADER_SETTLE", "200ms"),
        ],
        ..BrokerOptions::default()
    })
    .await
}

/// Waits until `cluster status` contains `text`, or no longer does.
pub(super) async fn wait_for_status(scenario: &Scenario, text: &str, is_shown: bool) {
    let status = eventually(text, TIMEOUT, async || {
        let stdout = scenario.run_cli(&["cluster", "status"]).await.stdout;
        let unwrapped = stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(!stdout.is_empty() && unwrapped.contains(text) == is_shown, "{stdout}");
        Ok(())
    });
    status.await.unwrap();
}

/// Slows the disk of the queue's leader, waits until that broker has left the ISR, and returns it.
async fn exclude_the_leader(scenario: &mut Scenario) -> u32 {
    let slow = scenario.driver.describe(QUEUE).await.unwrap().replicas[0];
    wait_until_led_by(scenario, QUEUE, slow).await;
    scenario.cluster.broker(slow).disk_takes(SLOW_SYNC).unwrap();
    wait_for_status(scenario, &format!("Broker {slow} is slow: its syncs take"), true).await;
    scenario.wait_for_new_leader(QUEUE, slow).await;
    let has_left = |seen: &QueueView| seen.in_sync.len() == 2 && !seen.in_sync.contains(&slow);
    scenario.cluster.until(QUEUE, "rid of the slow replica", has_left).await.unwrap();
    slow
}

pub(super) async fn wait_until_led_by(scenario: &Scenario, queue: &str, broker: u32) {
    let leads = |seen: &QueueView| seen.leader == Some(broker) && seen.is_whole();
    scenario.cluster.until(queue, &format!("led by broker {broker}"), leads).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_with_a_slow_disk_is_excluded_and_named_and_returns_when_it_is_fast() {
    let mut scenario = start("100ms", "500ms").await;
    let load = scenario.start_load(QUEUE, 200).await;
    let slow = exclude_the_leader(&mut scenario).await;
    load.wait_for_confirms(100).await;

    scenario.cluster.broker(slow).disk_is_well().unwrap();
    wait_until_led_by(&scenario, QUEUE, slow).await;
    wait_for_status(&scenario, &format!("Broker {slow} is slow"), false).await;
    let verdict = load.finish_clean().await;
    assert_eq!((verdict.refused, verdict.unknown), (0, 0), "{verdict:#?}");
}

/// The slow replica must have caught up when it rejoins, because it may be the next leader (G1).
#[tokio::test(flavor = "multi_thread")]
async fn probation_is_waived_when_another_member_dies_and_nothing_is_lost() {
    let mut scenario = start("100ms", "10m").await;
    scenario.queue(QUEUE).await;
    let load = scenario.start_load("traffic", 100).await;
    let slow = exclude_the_leader(&mut scenario).await;
    let confirmed = scenario.publish(QUEUE, 200).await;

    let killed = scenario.cluster.kill_leader_of(QUEUE).await.unwrap();
    let is_back =
        |seen: &QueueView| seen.in_sync.contains(&slow) && !seen.in_sync.contains(&killed);
    scenario.cluster.until(QUEUE, "in sync on the slow broker", is_back).await.unwrap();
    load.wait_for_confirms(50).await;
    assert_eq!(scenario.cluster.broker(slow).metric("bellwether_slow").await.unwrap(), 1.0);
    load.finish_clean().await;

    // Leave the slow broker as the only ISR member that can lead.
    let third = (1..=3).find(|id| ![slow, killed].contains(id)).unwrap();
    scenario.cluster.broker(slow).disk_is_well().unwrap();
    scenario.cluster.broker(third).kill().unwrap();
    scenario.cluster.broker(killed).start().unwrap();
    let serves = |seen: &QueueView| seen.leader.is_some() && seen.in_sync.contains(&killed);
    scenario.cluster.until(QUEUE, "served again", serves).await.unwrap();
    assert_eq!(scenario.drain(QUEUE).await, confirmed);
}

#[tokio::test(flavor = "multi_thread")]
async fn threshold_of_zero_excludes_nobody() {
    let mut scenario = start("0s", "10m").await;
    let load = scenario.start_load(QUEUE, 200).await;
    let slow = scenario.driver.describe(QUEUE).await.unwrap().replicas[2];
    scenario.cluster.broker(slow).disk_takes(SLOW_SYNC).unwrap();
    // These take at least 5 s, which is twice the time for a verdict.
    load.wait_for_confirms(1_000).await;

    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    let verdicts = scenario.cluster.broker(slow).metric("bellwether_slow_verdicts_total").await;
    assert_eq!(verdicts.unwrap(), 0.0);
    scenario.cluster.broker(slow).disk_is_well().unwrap();
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_leader_is_replaced_while_its_session_is_alive() {
    let options = BrokerOptions { session_timeout: TIMEOUT, ..BrokerOptions::default() };
    let mut scenario = Scenario::with(options).await;
    let load = scenario.start_load(QUEUE, 200).await;
    let frozen = scenario.cluster.leader_of(QUEUE).await.unwrap();

    scenario.cluster.broker(frozen).pause().unwrap();
    scenario.wait_for_new_leader(QUEUE, frozen).await;
    load.wait_for_confirms(200).await;

    scenario.cluster.broker(frozen).resume().unwrap();
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    let sessions = scenario.cluster.broker(frozen).metric("bellwether_coordinator_sessions_total");
    assert_eq!(sessions.await.unwrap(), 1.0, "the session expired");
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_with_a_wrong_clock_removes_and_releases_nothing_and_is_named() {
    const SKEWED: u32 = 1;
    let mut scenario = start("0s", "500ms").await;
    let client = scenario.driver.client().clone();
    scenario.queue(QUEUE).await;
    client.declare_stream(STREAM, StreamOptions::default().max_age(7 * DAY)).await.unwrap();
    confirm(&scenario, STREAM, Message::new(body(0))).await;
    confirm(&scenario, QUEUE, Message::new(body(1)).with_ttl(DAY).unwrap()).await;
    confirm(&scenario, QUEUE, Message::new(body(2)).with_delay(DAY).unwrap()).await;
    // The broker with the wrong clock leads whenever it can.
    for other in [2, 3] {
        client.drain(BrokerId(other), Some(Drain::Leaderships)).await.unwrap();
    }

    for (days, direction) in [(30, "days ahead"), (-30, "days behind")] {
        scenario.cluster.whole(&[QUEUE, STREAM]).await.unwrap();
        scenario.cluster.broker(SKEWED).kill().unwrap();
        scenario.cluster.broker(SKEWED).set_clock_offset(days * DAY.as_millis() as i64).unwrap();
        scenario.cluster.start_brokers().await.unwrap();
        wait_until_led_by(&scenario, QUEUE, SKEWED).await;
        wait_until_led_by(&scenario, STREAM, SKEWED).await;
        wait_for_status(&scenario, &format!("Broker {SKEWED} has a clock that is"), true).await;
        wait_for_status(&scenario, direction, true).await;
        confirm(&scenario, STREAM, Message::new(body(0))).await;
    }

    let mut reader = client.reader(STREAM).from(StreamPosition::First).start().await.unwrap();
    assert_eq!(reader.start_offset(), 0, "retention removed a message");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    for _ in 0..3 {
        let stored = Duration::from_millis(reader.next().await.unwrap().time_ms());
        assert!(stored.abs_diff(now) < DAY, "stored at {stored:?}, read at {now:?}");
    }
    // A released message would come before this one, and an expired one would be missing.
    confirm(&scenario, QUEUE, Message::new(body(3))).await;
    assert_eq!(scenario.take(QUEUE, 2).await, [1, 3]);
}

async fn confirm(scenario: &Scenario, queue: &str, message: Message) {
    let producer = scenario.driver.client().producer().to_queue(queue).start().await.unwrap();
    producer.send(message).await.unwrap().await.unwrap();
}

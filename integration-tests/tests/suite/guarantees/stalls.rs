//! One broker of three stalls again and again (G18), and the probe for load balancers.

use std::time::Duration;

use bellwether_client::BrokerId;
use bellwether_client::admin::Drain;
use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::network::{Direction, Station};
use bellwether_integration_tests::throttle::CpuThrottle;
use bytes::Bytes;
use futures::future::try_join_all;

use super::degraded::{wait_for_status, wait_until_led_by};
use super::scenario::Scenario;

const QUEUE: &str = "orders";

/// Starts a cluster with a small cache, and returns it with the leader of [`QUEUE`].
async fn start(min_isr: u8) -> (Scenario, u32) {
    let options = BrokerOptions {
        slow_disk: true,
        session_timeout: Duration::from_secs(6),
        environment: vec![
            // Only stalls may cause a verdict, whatever else runs on the machine.
            ("BELLWETHER_SLOW_BROKER_THRESHOLD", "500ms"),
            ("BELLWETHER_SLOW_BROKER_PROBATION", "500ms"),
            ("BELLWETHER_LEADER_SETTLE", "200ms"),
            ("BELLWETHER_CACHE_BYTES", "1MiB"),
        ],
        ..BrokerOptions::default()
    };
    let scenario = Scenario::set_up(Setup { options, network: true, ..Setup::shared(1) }).await;
    scenario.driver.declare_queue(QUEUE, 3, Some(min_isr)).await.unwrap();
    let leader = scenario.driver.describe(QUEUE).await.unwrap().replicas[0];
    wait_until_led_by(&scenario, QUEUE, leader).await;
    (scenario, leader)
}

/// Waits until the status gives `cause`, and the queue does without `slow`.
async fn wait_until_excluded(scenario: &mut Scenario, slow: u32, cause: &str) {
    wait_for_status(scenario, &format!("Broker {slow} is slow: {cause}"), true).await;
    let has_left = |seen: &QueueView| seen.leader.is_some() && !seen.in_sync.contains(&slow);
    scenario.cluster.until(QUEUE, "rid of the slow replica", has_left).await.unwrap();
    scenario.cluster.broker(slow).turns_clients_away(cause).await.unwrap();
}

async fn publish_large(scenario: &Scenario, count: usize) {
    let sender = scenario.driver.producer("large", "", QUEUE, 100).await.unwrap();
    let mut pending = Vec::new();
    for _ in 0..count {
        pending.push(sender.send(Bytes::from(vec![0; 4_096])).await.unwrap());
    }
    try_join_all(pending.into_iter().map(|receipt| receipt.outcome())).await.unwrap();
    sender.close().await;
}

/// The leader cannot commit, so it cannot hand over. Its followers must replace it.
#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_network_drops_large_packets_is_replaced_and_returns_afterwards() {
    black_hole_at_the_leader(2).await;
}

/// The leader could confirm alone, but no message would reach another broker.
#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_network_drops_large_packets_is_replaced_with_min_isr_one() {
    black_hole_at_the_leader(1).await;
}

async fn black_hole_at_the_leader(min_isr: u8) {
    const MESSAGES: usize = 10;
    let (mut scenario, leader) = start(min_isr).await;
    let is_broker = |station| matches!(station, Station::Broker(_));
    for direction in [Direction::Out, Direction::In] {
        let network = scenario.cluster.network().unwrap();
        network.change(leader, is_broker, direction, |lane| lane.drops_large_packets = true);
    }

    publish_large(&scenario, MESSAGES).await;
    wait_until_excluded(&mut scenario, leader, "its network stopped carrying data").await;

    scenario.cluster.network().unwrap().change_all(|lane| lane.drops_large_packets = false);
    wait_until_led_by(&scenario, QUEUE, leader).await;
    scenario.cluster.broker(leader).welcomes_clients().await.unwrap();
    assert_eq!(scenario.queue_depth(QUEUE).await, MESSAGES as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_reads_hang_hands_over_its_backlog() {
    const MESSAGES: usize = 1_000;
    let (mut scenario, leader) = start(2).await;
    publish_large(&scenario, MESSAGES).await;
    scenario.cluster.broker(leader).reads_hang().unwrap();

    let mut inbox = scenario.driver.consumer(QUEUE, MESSAGES as u32).await.unwrap();
    wait_until_excluded(&mut scenario, leader, "its disk's reads stalled").await;
    let mut offsets = std::collections::BTreeSet::new();
    while offsets.len() < MESSAGES {
        let next = tokio::time::timeout(super::scenario::TIMEOUT, inbox.next()).await;
        offsets.insert(next.unwrap().unwrap().offset());
    }

    scenario.cluster.broker(leader).reads_return().unwrap();
    wait_until_led_by(&scenario, QUEUE, leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_that_freezes_repeatedly_leaves_the_isr() {
    let (mut scenario, leader) = start(2).await;
    let load = scenario.start_load("traffic", 100).await;
    let follower = leader % 3 + 1;
    let stutter = CpuThrottle::stutter(scenario.cluster.broker(follower)).unwrap();
    wait_until_excluded(&mut scenario, follower, "its process froze").await;
    stutter.lift().unwrap();
    load.finish_clean().await;
}

/// The round trip is within the lag limit, and longer than a lease grant is valid.
#[tokio::test(flavor = "multi_thread")]
async fn deliveries_continue_while_one_link_is_too_slow_for_lease_grants() {
    const ONE_WAY: Duration = Duration::from_millis(200);
    let (scenario, leader) = start(2).await;
    let follower = leader % 3 + 1;
    let is_follower = |station| station == Station::Broker(follower);
    for direction in [Direction::Out, Direction::In] {
        let network = scenario.cluster.network().unwrap();
        network.change(leader, is_follower, direction, |lane| lane.delay = ONE_WAY);
    }

    let confirmed = scenario.publish(QUEUE, 10).await;
    let has_left = |seen: &QueueView| !seen.in_sync.contains(&follower);
    scenario.cluster.until(QUEUE, "rid of the distant replica", has_left).await.unwrap();
    assert_eq!(scenario.drain(QUEUE).await, confirmed);

    scenario.cluster.network().unwrap().change_all(|lane| lane.delay = Duration::ZERO);
    wait_until_led_by(&scenario, QUEUE, leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_broker_turns_clients_away_unless_most_brokers_are_drained() {
    let mut scenario = Scenario::start().await;
    let client = scenario.driver.client().clone();
    client.drain(BrokerId(1), Some(Drain::Leaderships)).await.unwrap();
    scenario.cluster.broker(1).turns_clients_away("drained").await.unwrap();
    scenario.cluster.broker(1).ready().await.unwrap();
    scenario.cluster.broker(2).welcomes_clients().await.unwrap();

    client.drain(BrokerId(2), Some(Drain::Leaderships)).await.unwrap();
    scenario.cluster.broker(1).welcomes_clients().await.unwrap();
}

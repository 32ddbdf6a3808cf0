//! Disks that stall under running brokers: syncs hang without an error.

use std::time::Duration;

use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::wire::{Wire, delivered};
use bellwether_protocol::client::{BrokerFrame, ClientFrame, Publish, Request, Settle, Settlement};
use bellwether_protocol::error::Outcome;
use bellwether_protocol::ids::{ConsumerHandle, ProducerHandle, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, QueueName, RoutingKey};

use super::scenario::{Scenario, TIMEOUT, number};

const QUEUE: &str = "orders";
/// The session timeout. A leader resigns after a stall of at least a third of it.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// The reason that operators see.
const STALL_REASON: &str = "its disk stalls: no write or sync returns";
const CONSUMER: ConsumerHandle = ConsumerHandle(1);
const PRODUCER: ProducerHandle = ProducerHandle(1);
/// Longer than a loaded broker needs to act on a completed sync.
const QUIET: Duration = Duration::from_secs(3);

impl Scenario {
    /// Starts brokers whose disks can be made to stall.
    async fn with_disks_that_stall() -> Scenario {
        let arguments = ["--leader-settle", "1s"].map(str::to_owned).to_vec();
        let options = BrokerOptions {
            slow_disk: true,
            session_timeout: SESSION_TIMEOUT,
            arguments,
            ..BrokerOptions::default()
        };
        Scenario::with(options).await
    }

    /// Waits until the broker's metric `name` equals `value`.
    async fn wait_for_metric(&mut self, broker: u32, name: &str, value: f64) {
        let broker = self.cluster.broker(broker);
        eventually(name, TIMEOUT, async || {
            let seen = broker.metric(name).await?;
            anyhow::ensure!(seen == value, "the metric is {seen}");
            Ok(())
        })
        .await
        .unwrap();
    }

    async fn wait_for_preferred_leader(&self, broker: u32) {
        let is_leader = |seen: &QueueView| seen.leader == Some(broker) && seen.is_whole();
        self.cluster.until(QUEUE, "led by its preferred broker", is_leader).await.unwrap();
    }
}

/// G1: only a queue that a restart deletes may confirm before its sync.
#[tokio::test(flavor = "multi_thread")]
async fn ephemeral_queue_needs_no_sync_until_its_backlog_for_the_disk_is_large() {
    let session_timeout = Duration::from_secs(30);
    let options = BrokerOptions { slow_disk: true, session_timeout, ..BrokerOptions::default() };
    let mut scenario = Scenario::with(options).await;
    let address = scenario.cluster.broker(1).address();
    let client = bellwether_client::Client::connect([address]).await.unwrap();
    let queue = client.ephemeral_queue().await.unwrap();
    let mut consumer = queue.consumer().start().await.unwrap();
    let producer = client.producer().to_queue(queue.name()).start().await.unwrap();
    scenario.cluster.broker(1).disk_stalls().unwrap();
    producer.send("small").await.unwrap().await.unwrap();
    consumer.next().await.unwrap().unwrap().ack().await.unwrap();

    let large = producer.send(vec![0_u8; 3 << 20]).await.unwrap();
    let mut large = std::pin::pin!(large);
    assert!(tokio::time::timeout(Duration::from_millis(500), &mut large).await.is_err());
    scenario.cluster.broker(1).disk_is_well().unwrap();
    large.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_stalled_disk_resigns_keeps_its_session_and_leads_again_later() {
    let mut scenario = Scenario::with_disks_that_stall().await;
    let load = scenario.start_load(QUEUE, 300).await;
    let leader = scenario.driver.describe(QUEUE).await.unwrap().replicas[0];
    scenario.wait_for_preferred_leader(leader).await;

    scenario.cluster.broker(leader).disk_stalls().unwrap();
    scenario.wait_for_new_leader(QUEUE, leader).await;
    let elections = scenario.driver.client().elections(Some(QUEUE), 1).await.unwrap();
    assert_eq!(elections[0].trigger, "resigned", "{elections:?}");
    assert_eq!(
        elections[0].from.map(|incarnation| incarnation.broker.0),
        Some(leader),
        "{elections:?}"
    );
    // The election history names the disk as the cause.
    let history = scenario.run_cli_json(&["elections", QUEUE, "--limit", "1"]).await;
    assert_eq!(history.json()[0]["why"], STALL_REASON, "{:#} {}", history.json(), history.stderr);
    // The disk is still stalled.
    load.wait_for_confirms(300).await;
    scenario.wait_for_metric(leader, "bellwether_disk_stalled", 1.0).await;
    scenario.wait_for_metric(leader, "bellwether_coordinator_sessions_total", 1.0).await;
    let left = |seen: &QueueView| !seen.in_sync.contains(&leader);
    scenario.cluster.until(QUEUE, "rid of the stalled replica", left).await.unwrap();
    let explained = scenario.run_cli_json(&["queue", "explain", QUEUE]).await;
    let missing = explained.json()["missing"].to_string();
    let prefix = format!("The replica on broker {leader} is not in sync");
    assert!(missing.contains(&prefix) && missing.contains(STALL_REASON), "{:#}", explained.json());

    scenario.cluster.broker(leader).disk_is_well().unwrap();
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    scenario.wait_for_metric(leader, "bellwether_disk_stalled", 0.0).await;
    scenario.wait_for_preferred_leader(leader).await;
    load.wait_for_confirms(300).await;
    scenario.wait_for_metric(leader, "bellwether_coordinator_sessions_total", 1.0).await;
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_with_a_stalled_disk_leaves_the_isr_without_refusals_and_rejoins() {
    let mut scenario = Scenario::with_disks_that_stall().await;
    let load = scenario.start_load(QUEUE, 300).await;
    let seen = scenario.driver.describe(QUEUE).await.unwrap();
    let follower = seen.replicas.iter().copied().rfind(|id| Some(*id) != seen.leader).unwrap();

    scenario.cluster.broker(follower).disk_stalls().unwrap();
    let left = |seen: &QueueView| !seen.in_sync.contains(&follower);
    scenario.cluster.until(QUEUE, "rid of the stalled replica", left).await.unwrap();
    load.wait_for_confirms(1_000).await;
    let now = scenario.driver.describe(QUEUE).await.unwrap();
    assert_eq!((now.leader, now.epoch), (seen.leader, seen.epoch), "the leader changed");

    scenario.cluster.broker(follower).disk_is_well().unwrap();
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    let verdict = load.finish_clean().await;
    assert_eq!(verdict.refused, 0, "{verdict:#?}");
}

/// The old leader's pending writes exist only on itself and its followers. If it acted on them when
/// the sync returns, it could confirm a message that its successor lacks (G2), or settle and
/// deliver alongside the successor (G3, G4).
#[tokio::test(flavor = "multi_thread")]
async fn resigned_leader_settles_and_delivers_nothing_when_its_stalled_sync_returns() {
    let mut scenario = Scenario::with_disks_that_stall().await;
    scenario.queue(QUEUE).await;
    let confirmed = scenario.publish(QUEUE, 50).await;
    let leader = scenario.cluster.leader_of(QUEUE).await.unwrap();
    let mut wire = Wire::connect(&scenario.cluster.broker(leader).address()).await.unwrap();
    let settle = receive_ten(&mut wire).await;

    scenario.cluster.broker(leader).disk_stalls().unwrap();
    wire.send(ClientFrame::Publish(publish_of_message_50())).await.unwrap();
    wire.send(ClientFrame::Settle(settle)).await.unwrap();
    scenario.wait_for_new_leader(QUEUE, leader).await;
    let settle_failed = |frame: &BrokerFrame| match frame {
        BrokerFrame::SettleFailed { error, .. } => Some(error.outcome),
        _ => None,
    };
    // The old leader forwards the publish with the same producer name and sequence number, and the
    // new leader confirms it.
    let confirms = |frame: &BrokerFrame| matches!(frame, BrokerFrame::Confirmed { .. });
    let both = |frames: &[BrokerFrame]| {
        frames.iter().any(confirms) && frames.iter().any(|frame| settle_failed(frame).is_some())
    };
    let frames = wire.until(TIMEOUT, both).await.unwrap();
    let outcomes: Vec<Outcome> = frames.iter().filter_map(settle_failed).collect();
    assert_eq!(outcomes, [Outcome::Unknown], "{frames:?}");
    let settles = |frame: &BrokerFrame| matches!(frame, BrokerFrame::Settled { .. });
    assert!(!frames.iter().any(settles), "{frames:?}");

    scenario.cluster.broker(leader).disk_is_well().unwrap();
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    scenario.wait_for_metric(leader, "bellwether_disk_stalled", 0.0).await;
    let frames = wire.until_quiet(QUIET).await;
    assert_eq!(delivered(&frames), [], "the old leader delivered: {frames:?}");
    assert!(!frames.iter().any(|frame| settles(frame) || confirms(frame)), "{frames:?}");
    assert_eq!(frames.iter().find_map(settle_failed), None, "the settle was answered twice");

    // The settle's outcome is unknown, so the first ten messages may or may not be settled.
    let mut rest = scenario.drain(QUEUE).await;
    rest.retain(|number| *number >= 10);
    assert_eq!(rest[..40], confirmed[10..]);
    assert_eq!(rest[40..], [50], "message 50 must be stored exactly once");
}

/// Attaches a consumer and a producer, receives ten messages, and returns their unsent settle.
async fn receive_ten(wire: &mut Wire) -> Settle {
    let queue = QueueName::new(QUEUE).unwrap();
    let (prefetch, prefetch_bytes, claim) = (10, 0, None);
    let attach = Request::AttachConsumer {
        consumer: CONSUMER,
        queue,
        prefetch,
        prefetch_bytes,
        claim,
        priority: 0,
    };
    let mut frames = wire.ask(attach).await.unwrap();
    let held = |frames: &[BrokerFrame]| -> u64 {
        delivered(frames).iter().map(|range| range.count()).sum()
    };
    let left = 10 - held(&frames);
    frames.extend(wire.until(TIMEOUT, |more| held(more) >= left).await.unwrap());
    let deliver = |frame: &BrokerFrame| match frame {
        BrokerFrame::Deliver(deliver) => Some(deliver.epoch),
        _ => None,
    };
    let epoch = frames.iter().find_map(deliver).expect("a delivery arrived");
    let ranges = delivered(&frames);
    assert_eq!(held(&frames), 10, "{frames:?}");
    let name = Some(ProducerName::new("wire").unwrap());
    let attach = Request::AttachProducer { producer: PRODUCER, name, next: Seq(1), routes: false };
    wire.ask(attach).await.unwrap();
    let settlement = Settlement::Ack;
    Settle {
        consumer: CONSUMER,
        number: 1,
        epoch,
        settlement,
        ranges,
        to: None,
        take_backs: None,
        failure: None,
    }
}

fn publish_of_message_50() -> Publish {
    let mut block = MessageBlock::builder();
    block.push(None, b"50");
    assert_eq!(number(b"50"), 50);
    Publish {
        producer: PRODUCER,
        first: Seq(1),
        resent: false,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new(QUEUE).unwrap(),
        messages: block.finish(),
        mandatory: false,
        route: None,
        waited_ms: 0,
        expected_route: None,
        age_ms: None,
        is_retry: None,
    }
}

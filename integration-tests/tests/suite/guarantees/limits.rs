//! Message TTL, delivery limits and length limits across failovers. Each message leaves the queue
//! once and is counted under its outcome.

use std::time::{Duration, Instant};

use bellwether_client::{ErrorCode, Message, Overflow, PublishError, QueueLimits, QueueOptions};
use bellwether_integration_tests::driver::QueueView;

use super::scenario::{Scenario, body, number};

async fn declare_queue(scenario: &Scenario, queue: &str, limits: QueueLimits) {
    let options = QueueOptions { limits, ..QueueOptions::default() };
    scenario.driver.client().declare_with(queue, options).await.unwrap();
    scenario.cluster.whole(&[queue]).await.unwrap();
}

const TTL: Duration = Duration::from_secs(3);

/// Every other message has a TTL of three seconds. The leader dies before they expire.
#[tokio::test(flavor = "multi_thread")]
async fn messages_expire_on_time_across_a_failover() {
    let mut scenario = Scenario::start().await;
    declare_queue(&scenario, "quotes", QueueLimits::default()).await;
    let producer = scenario.driver.client().producer().to_queue("quotes").start().await.unwrap();
    let (began, mut receipts) = (Instant::now(), Vec::new());
    for n in 0..200 {
        let message = Message::new(body(n));
        let message = match n % 2 {
            0 => message.with_ttl(TTL).unwrap(),
            _ => message,
        };
        receipts.push(producer.send(message).await.unwrap());
    }
    for receipt in receipts {
        receipt.await.unwrap();
    }
    let leader = scenario.cluster.kill_leader_of("quotes").await.unwrap();
    scenario.wait_for_new_leader("quotes", leader).await;
    let expired = |seen: &QueueView| {
        assert!(seen.counts.expired == 0 || began.elapsed() >= TTL, "{:?}", seen.counts);
        seen.counts.expired == 100
    };
    let seen = scenario.cluster.until("quotes", "rid of its expired messages", expired).await;
    seen.unwrap();
    let taken = scenario.drain("quotes").await;
    assert_eq!(taken, (0..200).filter(|n| n % 2 == 1).collect::<Vec<_>>());
    let counts = scenario.driver.describe("quotes").await.unwrap().counts;
    assert_eq!((counts.enqueued, counts.settled, counts.expired), (200, 100, 100));
}

/// Every consumer that receives the first message closes without settling it, and the leader dies
/// halfway.
#[tokio::test(flavor = "multi_thread")]
async fn poison_message_is_dropped_exactly_at_the_delivery_limit_across_a_failover() {
    let mut scenario = Scenario::start().await;
    let limits = QueueLimits { delivery_limit: Some(3), ..QueueLimits::default() };
    declare_queue(&scenario, "jobs", limits).await;
    scenario.publish("jobs", 2).await;
    let client = scenario.driver.client().clone();
    for attempt in 0..4 {
        let mut consumer = client.consumer("jobs").prefetch(1).start().await.unwrap();
        let delivery = consumer.next().await.expect("the consumer stays attached").unwrap();
        assert_eq!(number(delivery.body()), 0, "attempt {attempt}");
        assert_eq!(delivery.requeue_count(), attempt);
        // Closing the consumer requeues its unsettled message.
        consumer.close().await;
        drop(delivery);
        let is_back = |seen: &QueueView| seen.counts.delivered == 0;
        scenario.cluster.until("jobs", "without unacked messages", is_back).await.unwrap();
        if attempt == 1 {
            let leader = scenario.cluster.kill_leader_of("jobs").await.unwrap();
            scenario.wait_for_new_leader("jobs", leader).await;
        }
    }
    let left = scenario.drain("jobs").await;
    let counts = scenario.driver.describe("jobs").await.unwrap().counts;
    assert_eq!(left, [1], "{counts:?}");
    assert_eq!((counts.enqueued, counts.settled, counts.undeliverable), (2, 1, 1));
}

/// The leader dies while the producer publishes. Dropped messages must not come back, and no more
/// are dropped than the limit requires.
#[tokio::test(flavor = "multi_thread")]
async fn length_limit_keeps_the_newest_messages_across_a_failover() {
    let mut scenario = Scenario::start().await;
    let limits = QueueLimits { max_length: Some(100), ..QueueLimits::default() };
    declare_queue(&scenario, "readings", limits).await;
    let producer = scenario.driver.client().producer().to_queue("readings").start().await.unwrap();
    let mut receipts = Vec::new();
    for n in 0..1_000 {
        receipts.push(producer.send(body(n)).await.unwrap());
        if n == 500 {
            let leader = scenario.cluster.kill_leader_of("readings").await.unwrap();
            scenario.wait_for_new_leader("readings", leader).await;
        }
    }
    for receipt in receipts {
        receipt.await.unwrap();
    }
    let is_short = |seen: &QueueView| seen.counts.ready == 100;
    scenario.cluster.until("readings", "at its length limit", is_short).await.unwrap();
    assert_eq!(scenario.drain("readings").await, (900..1_000).collect::<Vec<_>>());
    let counts = scenario.driver.describe("readings").await.unwrap().counts;
    assert_eq!((counts.enqueued, counts.dropped, counts.settled), (1_000, 900, 100));
}

/// Under either leader, refused messages are not stored and confirmed ones are.
#[tokio::test(flavor = "multi_thread")]
async fn full_queue_refuses_publishes_until_it_has_space_across_a_failover() {
    let mut scenario = Scenario::start().await;
    let overflow = Overflow::RejectPublish;
    let limits = QueueLimits { max_length: Some(10), overflow, ..QueueLimits::default() };
    declare_queue(&scenario, "jobs", limits).await;
    let client = scenario.driver.client().clone();
    let producer = client.producer().to_queue("jobs").fail_fast().start().await.unwrap();
    let mut confirmed = Vec::new();
    for from in [0, 20, 40] {
        let mut receipts = Vec::new();
        for n in from..from + 20 {
            receipts.push((n, producer.send(body(n)).await.unwrap()));
        }
        for (n, receipt) in receipts {
            match receipt.await {
                Ok(_) => confirmed.push(n),
                Err(PublishError::Refused { code: ErrorCode::QueueFull, .. }) => {}
                Err(error) => panic!("{n}: {error}, {:?}", error.outcome()),
            }
        }
        match from {
            0 => {
                assert_eq!(confirmed, (0..10).collect::<Vec<_>>());
                let leader = scenario.cluster.kill_leader_of("jobs").await.unwrap();
                scenario.wait_for_new_leader("jobs", leader).await;
            }
            20 => {
                assert_eq!(confirmed.len(), 10, "the new leader exceeded the limit");
                assert_eq!(scenario.take("jobs", 5).await, [0, 1, 2, 3, 4]);
                // The consumer also held the other five, which count again once they are requeued.
                let is_requeued =
                    |seen: &QueueView| seen.counts.ready == 5 && seen.counts.delivered == 0;
                scenario
                    .cluster
                    .until("jobs", "holding five ready messages", is_requeued)
                    .await
                    .unwrap();
            }
            _ => assert_eq!(confirmed[10..], [40, 41, 42, 43, 44]),
        }
    }
    assert_eq!(scenario.drain("jobs").await, confirmed[5..]);
    let counts = scenario.driver.describe("jobs").await.unwrap().counts;
    assert_eq!((counts.enqueued, counts.settled, counts.dropped), (15, 15, 0));
}

//! Message priorities and retry delays across failovers.

use std::time::{Duration, Instant};

use bellwether_client::{Message, QueueLimits, QueueOptions, RetryDelays};

use super::scenario::{Scenario, body, number};

async fn declare_queue(scenario: &Scenario, queue: &str, limits: QueueLimits) {
    let options = QueueOptions { limits, ..QueueOptions::default() };
    scenario.driver.client().declare_with(queue, options).await.unwrap();
    scenario.cluster.whole(&[queue]).await.unwrap();
}

/// Half of the messages are published before the leader dies, half after it.
#[tokio::test(flavor = "multi_thread")]
async fn higher_priorities_are_delivered_first_across_a_failover() {
    let mut scenario = Scenario::start().await;
    let limits = QueueLimits { max_priority: Some(9), ..QueueLimits::default() };
    declare_queue(&scenario, "alarms", limits).await;
    let producer = scenario.driver.client().producer().to_queue("alarms").start().await.unwrap();
    let mut receipts = Vec::new();
    for n in 0..1_000 {
        let message = Message::new(body(n)).with_priority((n % 10) as u8).unwrap();
        receipts.push(producer.send(message).await.unwrap());
        if n == 500 {
            let leader = scenario.cluster.kill_leader_of("alarms").await.unwrap();
            scenario.wait_for_new_leader("alarms", leader).await;
        }
    }
    for receipt in receipts {
        receipt.await.unwrap();
    }
    let mut expected: Vec<u64> = (0..1_000).collect();
    expected.sort_by_key(|n| std::cmp::Reverse(n % 10));
    let mut consumer =
        scenario.driver.client().consumer("alarms").prefetch(1).start().await.unwrap();
    for n in expected {
        let delivery = consumer.next().await.expect("the consumer stays attached").unwrap();
        assert_eq!(number(delivery.body()), n);
        delivery.ack().await.unwrap();
    }
    consumer.close().await;
    let counts = scenario.driver.describe("alarms").await.unwrap().counts;
    assert_eq!((counts.enqueued, counts.settled, counts.ready), (1_000, 1_000, 0));
}

/// The first message is requeued twice. It is never redelivered before its delay, even though the
/// leader that requeued it has died.
#[tokio::test(flavor = "multi_thread")]
async fn requeued_message_waits_for_its_retry_delay_across_a_failover() {
    let mut scenario = Scenario::start().await;
    let delay = Duration::from_secs(2);
    let retries = RetryDelays {
        first_ms: delay.as_millis() as u64,
        factor_percent: 200,
        jitter_percent: 0,
        most_ms: 60_000,
    };
    declare_queue(
        &scenario,
        "mails",
        QueueLimits { retries: Some(retries), ..QueueLimits::default() },
    )
    .await;
    scenario.publish("mails", 3).await;
    let mut consumer =
        scenario.driver.client().consumer("mails").prefetch(1).start().await.unwrap();
    let mut taken = Vec::new();
    let mut not_before = Instant::now();
    while taken.len() < 5 {
        let delivery = consumer.next().await.expect("the consumer stays attached").unwrap();
        let (n, requeues) = (number(delivery.body()), delivery.requeue_count());
        taken.push((n, requeues));
        assert!(n > 0 || Instant::now() >= not_before, "redelivered before the retry delay");
        if n > 0 || requeues == 2 {
            delivery.ack().await.unwrap();
        } else {
            not_before = Instant::now() + delay * (1 + requeues);
            delivery.requeue().await.unwrap();
        }
        // Only the delayed message is left, so the order does not depend on the failover's speed.
        if n == 2 {
            let leader = scenario.cluster.kill_leader_of("mails").await.unwrap();
            scenario.wait_for_new_leader("mails", leader).await;
        }
    }
    assert_eq!(taken, [(0, 0), (1, 0), (2, 0), (0, 1), (0, 2)]);
    consumer.close().await;
    let counts = scenario.driver.describe("mails").await.unwrap().counts;
    assert_eq!((counts.enqueued, counts.settled, counts.ready), (3, 3, 0));
}

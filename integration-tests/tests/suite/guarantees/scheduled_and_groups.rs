//! Scheduled messages (G15), the delayed exchange and message groups (G14) across failovers and
//! restarts.

use std::time::{Duration, Instant};

use bellwether_client::{Consumer, Delivery, GroupBy, Message, QueueOptions, Selection};

use super::scenario::{Scenario, TIMEOUT, body, number};

const DELAY: Duration = Duration::from_millis(1_500);
const GROUPS: u64 = 4;
/// A queue is checkpointed after 16 MiB, which 20 such messages exceed.
const LARGE_BYTES: usize = 1_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_messages_are_neither_early_nor_lost_across_a_failover() {
    let mut scenario = Scenario::start().await;
    scenario.queue("reminders").await;
    let sent = Instant::now();
    publish(&scenario, ("", "reminders"), (0..20).map(|n| delayed(n, DELAY))).await;
    scenario.cluster.kill_leader_of("reminders").await.unwrap();
    let mut consumer = consumer(&scenario, "reminders").await;
    let mut numbers = Vec::new();
    for _ in 0..20 {
        let delivery = next(&mut consumer).await;
        assert!(sent.elapsed() >= DELAY, "delivered after only {:?}", sent.elapsed());
        numbers.push(number(delivery.body()));
        delivery.ack().await.unwrap();
    }
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..20));
    assert_eq!(scenario.queue_depth("reminders").await, 0);
}

/// Checkpoints hold no due times, so the brokers must read them from the log again.
#[tokio::test(flavor = "multi_thread")]
async fn due_times_survive_a_restart_from_a_checkpoint() {
    let mut scenario = Scenario::start().await;
    scenario.queue("reminders").await;
    let hours = |n: u64| Duration::from_secs(3_600 * (20 - n));
    let messages = (0..20).map(|n| large(n).with_delay(hours(n)).unwrap());
    let messages = messages.chain([delayed(20, DELAY)]);
    let sent = Instant::now();
    publish(&scenario, ("", "reminders"), messages).await;
    let client = scenario.driver.client().clone();
    let mut before = client.scheduled("reminders", None, 100).await.unwrap().messages;

    restart_from_checkpoints(&mut scenario, "reminders").await;
    let mut consumer = consumer(&scenario, "reminders").await;
    let delivery = next(&mut consumer).await;
    assert!(sent.elapsed() >= DELAY, "delivered after only {:?}", sent.elapsed());
    assert_eq!(number(delivery.body()), 20);
    delivery.ack().await.unwrap();
    consumer.close().await;

    let after = client.scheduled("reminders", None, 100).await.unwrap().messages;
    assert_eq!(after, before.split_off(before.len() - 20));
    assert_eq!(client.release_scheduled("reminders", &Selection::All).await.unwrap(), 20);
    assert_eq!(scenario.drain("reminders").await, Vec::from_iter(0..20));
}

/// The delay queue's leader is killed while its messages become due.
#[tokio::test(flavor = "multi_thread")]
async fn delayed_exchange_stores_each_message_once_across_a_failover() {
    const MESSAGES: u64 = 300;
    const DELAY_QUEUE: &str = "amq.bellwether.delayed.later";
    let mut scenario = Scenario::start().await;
    scenario.driver.declare_delayed_fanout("later").await.unwrap();
    for queue in ["mails", "audit"] {
        scenario.queue(queue).await;
        scenario.driver.bind("later", queue, "").await.unwrap();
    }
    scenario.cluster.whole(&[DELAY_QUEUE]).await.unwrap();
    let message = |n| Message::new(body(n)).with_header("x-delay", (200 + 5 * n).to_string());
    publish(&scenario, ("later", ""), (0..MESSAGES).map(|n| message(n).unwrap())).await;
    scenario.cluster.until("mails", "fed", |seen| seen.counts.enqueued > 0).await.unwrap();
    scenario.cluster.kill_leader_of(DELAY_QUEUE).await.unwrap();
    let cluster = &scenario.cluster;
    let left = cluster.until(DELAY_QUEUE, "empty", |seen| {
        seen.counts.ready + seen.counts.delivered + seen.counts.dead_letters_waiting == 0
    });
    left.await.unwrap();
    for queue in ["mails", "audit"] {
        let mut numbers = scenario.drain(queue).await;
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..MESSAGES), "{queue}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn group_order_survives_a_failover_and_a_restart_from_a_checkpoint() {
    let mut scenario = Scenario::start().await;
    let group_by = GroupBy::Header("customer".to_owned());
    let client = scenario.driver.client();
    client.declare_grouped("orders", &group_by, QueueOptions::default()).await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    let message = |n| large(n).with_header("customer", (n % GROUPS).to_string());
    publish(&scenario, ("", "orders"), (0..5 * GROUPS).map(|n| message(n).unwrap())).await;
    ack_heads(&scenario, 0).await;

    let leader = scenario.cluster.kill_leader_of("orders").await.unwrap();
    scenario.wait_for_new_leader("orders", leader).await;
    ack_heads(&scenario, 1).await;

    scenario.cluster.start_brokers().await.unwrap();
    restart_from_checkpoints(&mut scenario, "orders").await;
    for position in 2..5 {
        ack_heads(&scenario, position).await;
    }
    assert_eq!(scenario.queue_depth("orders").await, 0);
}

/// Asserts that exactly the message at `position` of each group is deliverable, and acks those.
async fn ack_heads(scenario: &Scenario, position: u64) {
    let mut consumer = consumer(scenario, "orders").await;
    let mut heads = Vec::new();
    for _ in 0..GROUPS {
        heads.push(next(&mut consumer).await);
    }
    let mut numbers: Vec<u64> = heads.iter().map(|head| number(head.body())).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(position * GROUPS..(position + 1) * GROUPS));
    assert_eq!(scenario.driver.describe("orders").await.unwrap().counts.delivered, GROUPS);
    consumer.ack_all(heads).await.unwrap();
    consumer.close().await;
}

/// Stops all brokers and starts them again. The queue must have received 20 large messages.
async fn restart_from_checkpoints(scenario: &mut Scenario, queue: &str) {
    scenario.cluster.whole(&[queue]).await.unwrap();
    for broker in scenario.cluster.brokers() {
        broker.terminate().unwrap();
    }
    for broker in scenario.cluster.brokers() {
        assert!(broker.end(TIMEOUT).await.unwrap().success());
    }
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&[queue]).await.unwrap();
}

/// A message whose number is padded with zeros.
fn large(number: u64) -> Message {
    Message::new("0".repeat(LARGE_BYTES) + &number.to_string())
}

fn delayed(number: u64, delay: Duration) -> Message {
    Message::new(body(number)).with_delay(delay).unwrap()
}

async fn publish(
    scenario: &Scenario,
    (exchange, key): (&str, &str),
    messages: impl Iterator<Item = Message>,
) {
    let producer = scenario.driver.client().producer().exchange(exchange).routing_key(key);
    let producer = producer.start().await.unwrap();
    for message in messages {
        // `close` reports failed publishes.
        drop(producer.send(message).await.unwrap());
    }
    producer.close().await.unwrap();
}

async fn consumer(scenario: &Scenario, queue: &str) -> Consumer {
    scenario.driver.client().consumer(queue).prefetch(100).start().await.unwrap()
}

async fn next(consumer: &mut Consumer) -> Delivery {
    let next = tokio::time::timeout(TIMEOUT, consumer.next()).await.expect("no delivery");
    next.expect("the consumer stays attached").unwrap()
}

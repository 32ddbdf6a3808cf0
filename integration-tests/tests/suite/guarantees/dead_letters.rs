//! Dead-lettering across failovers: each dead letter reaches its target queue exactly once.

use std::time::Duration;

use bellwether_client::{
    DeadLetters, Delivery, ExchangeName, HeaderValue, Message, Overflow, QueueLimits, QueueOptions,
    RoutingKey,
};
use bellwether_integration_tests::driver::QueueView;

use super::scenario::{Scenario, body, number};

/// Declares a queue with a dead-letter exchange and routing key.
async fn declare_queue(
    scenario: &Scenario,
    queue: &str,
    exchange: &str,
    key: &str,
    limits: QueueLimits,
) {
    let dead_letters = DeadLetters {
        exchange: Some(ExchangeName::new(exchange).unwrap()),
        routing_key: Some(RoutingKey::new(key).unwrap()),
    };
    let options = QueueOptions { limits, dead_letters, ..QueueOptions::default() };
    scenario.driver.client().declare_with(queue, options).await.unwrap();
    scenario.cluster.whole(&[queue]).await.unwrap();
}

/// Waits until `letters` dead letters of `queue` have been transferred to their targets.
async fn wait_for_dead_lettered(scenario: &Scenario, queue: &str, letters: u64) {
    let transferred = |seen: &QueueView| seen.counts.dead_lettered == letters;
    scenario.cluster.until(queue, "done with its dead letters", transferred).await.unwrap();
}

/// The queue, reason and count of the newest `x-death` entry.
fn last_death(delivery: &Delivery) -> (String, String, u64) {
    let headers = delivery.headers().unwrap();
    let Some(HeaderValue::List(deaths)) = headers.0.get("x-death") else { panic!("{headers:?}") };
    let HeaderValue::Map(death) = &deaths[0] else { panic!("{deaths:?}") };
    match (&death["queue"], &death["reason"], &death["count"]) {
        (HeaderValue::Text(queue), HeaderValue::Text(reason), HeaderValue::UInt(count)) => {
            (queue.clone(), reason.clone(), *count)
        }
        _ => panic!("{death:?}"),
    }
}

/// The source leader, then the target leader, dies during a transfer. The transfer is retried.
#[tokio::test(flavor = "multi_thread")]
async fn every_dead_letter_arrives_once_when_both_leaders_die() {
    let mut scenario = Scenario::start().await;
    scenario.queue("graveyard").await;
    scenario.driver.declare_fanout("lost").await.unwrap();
    scenario.driver.bind("lost", "graveyard", "").await.unwrap();
    declare_queue(&scenario, "jobs", "lost", "", QueueLimits::default()).await;
    scenario.publish("jobs", 600).await;
    let client = scenario.driver.client().clone();
    for (rejected, leader_to_kill) in [(200, "jobs"), (400, "graveyard"), (600, "")] {
        let mut consumer = client.consumer("jobs").prefetch(50).start().await.unwrap();
        for n in rejected - 200..rejected {
            let delivery = consumer.next().await.expect("the consumer stays attached").unwrap();
            assert_eq!(number(delivery.body()), n);
            delivery.reject().await.unwrap();
        }
        consumer.close().await;
        if !leader_to_kill.is_empty() {
            let leader = scenario.cluster.kill_leader_of(leader_to_kill).await.unwrap();
            scenario.wait_for_new_leader(leader_to_kill, leader).await;
            scenario.cluster.start_brokers().await.unwrap();
            scenario.cluster.whole(&["jobs", "graveyard"]).await.unwrap();
        }
    }
    wait_for_dead_lettered(&scenario, "jobs", 600).await;
    let mut taken = scenario.drain("graveyard").await;
    taken.sort_unstable();
    assert_eq!(taken, (0..600).collect::<Vec<_>>());
    let (jobs, graveyard) = (
        scenario.driver.describe("jobs").await.unwrap().counts,
        scenario.driver.describe("graveyard").await.unwrap().counts,
    );
    assert_eq!((jobs.enqueued, jobs.settled, jobs.dead_lettered), (600, 0, 600));
    assert_eq!(
        (graveyard.enqueued, graveyard.settled),
        (600, 600),
        "a message was duplicated or lost"
    );
}

/// The queue has the default delivery limit. Every consumer that receives the first message closes
/// without settling it, and the leader dies halfway.
#[tokio::test(flavor = "multi_thread")]
async fn poison_message_is_dead_lettered_after_twenty_requeues_across_a_failover() {
    let mut scenario = Scenario::start().await;
    scenario.queue("graveyard").await;
    declare_queue(&scenario, "jobs", "", "graveyard", QueueLimits::default()).await;
    scenario.publish("jobs", 2).await;
    let client = scenario.driver.client().clone();
    for attempt in 0..=20 {
        let mut consumer = client.consumer("jobs").prefetch(1).start().await.unwrap();
        let delivery = consumer.next().await.expect("the consumer stays attached").unwrap();
        assert_eq!((number(delivery.body()), delivery.requeue_count()), (0, attempt));
        consumer.close().await;
        drop(delivery);
        let is_back = |seen: &QueueView| seen.counts.delivered == 0;
        scenario.cluster.until("jobs", "without unacked messages", is_back).await.unwrap();
        if attempt == 10 {
            let leader = scenario.cluster.kill_leader_of("jobs").await.unwrap();
            scenario.wait_for_new_leader("jobs", leader).await;
        }
    }
    wait_for_dead_lettered(&scenario, "jobs", 1).await;
    let mut consumer = client.consumer("graveyard").start().await.unwrap();
    let delivery = consumer.next().await.expect("the dead letter is delivered").unwrap();
    assert_eq!(number(delivery.body()), 0);
    assert_eq!(last_death(&delivery), ("jobs".into(), "delivery_limit".into(), 1));
    delivery.ack().await.unwrap();
    assert_eq!(scenario.drain("jobs").await, [1]);
}

/// The usual retry pattern: a rejected message waits in a queue with a TTL and then returns. A
/// cycle without a rejection would never end, so its message is dropped.
#[tokio::test(flavor = "multi_thread")]
async fn retry_cycle_through_a_ttl_queue_works_and_a_cycle_without_rejection_is_dropped() {
    let scenario = Scenario::start().await;
    let short_ttl = QueueLimits { message_ttl_ms: Some(50), ..QueueLimits::default() };
    declare_queue(&scenario, "later", "", "jobs", short_ttl).await;
    declare_queue(&scenario, "jobs", "", "later", QueueLimits::default()).await;
    scenario.publish("jobs", 1).await;
    let mut consumer = scenario.driver.client().consumer("jobs").start().await.unwrap();
    for round in 0..3 {
        let delivery = consumer.next().await.expect("the message is redelivered").unwrap();
        if round > 0 {
            assert_eq!(last_death(&delivery), ("later".into(), "expired".into(), round));
        }
        delivery.reject().await.unwrap();
    }
    consumer.next().await.expect("the message is redelivered").unwrap().ack().await.unwrap();
    consumer.close().await;

    declare_queue(&scenario, "round", "", "round", short_ttl).await;
    let producer = scenario.driver.client().producer().to_queue("round").start().await.unwrap();
    producer.send(Message::new(body(7))).await.unwrap().await.unwrap();
    let is_over = |seen: &QueueView| seen.counts.dropped == 1;
    scenario.cluster.until("round", "rid of the cycling message", is_over).await.unwrap();
    assert_eq!(scenario.driver.describe("round").await.unwrap().counts.enqueued, 1);
}

/// The dead-letter exchange and its queue are declared only after a failover. No message is lost.
#[tokio::test(flavor = "multi_thread")]
async fn unroutable_dead_letters_wait_for_a_target_across_a_failover() {
    let mut scenario = Scenario::start().await;
    let short_ttl = QueueLimits { message_ttl_ms: Some(1), ..QueueLimits::default() };
    declare_queue(&scenario, "quotes", "lost", "", short_ttl).await;
    scenario.publish("quotes", 100).await;
    let is_dead = |seen: &QueueView| seen.counts.dead_letters_waiting == 100;
    scenario.cluster.until("quotes", "with dead letters", is_dead).await.unwrap();
    let leader = scenario.cluster.kill_leader_of("quotes").await.unwrap();
    scenario.wait_for_new_leader("quotes", leader).await;
    scenario.cluster.until("quotes", "with dead letters", is_dead).await.unwrap();
    scenario.driver.declare_fanout("lost").await.unwrap();
    scenario.driver.declare_queue("graveyard", 3, None).await.unwrap();
    scenario.driver.bind("lost", "graveyard", "").await.unwrap();
    wait_for_dead_lettered(&scenario, "quotes", 100).await;
    let taken = tokio::time::timeout(Duration::from_mins(1), scenario.drain("graveyard")).await;
    assert_eq!(taken.unwrap(), (0..100).collect::<Vec<_>>());
}

/// The target queue is at its length limit. Refused dead letters stay in the source queue until the
/// target has space, and some of them may already have been stored there.
#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_for_a_full_queue_wait_and_arrive_once_across_a_failover() {
    let mut scenario = Scenario::start().await;
    let limits = QueueLimits {
        max_length: Some(10),
        overflow: Overflow::RejectPublish,
        ..QueueLimits::default()
    };
    let options = QueueOptions { limits, ..QueueOptions::default() };
    scenario.driver.client().declare_with("graveyard", options).await.unwrap();
    scenario.cluster.whole(&["graveyard"]).await.unwrap();
    let short_ttl = QueueLimits { message_ttl_ms: Some(1), ..QueueLimits::default() };
    declare_queue(&scenario, "quotes", "", "graveyard", short_ttl).await;
    scenario.publish("quotes", 20).await;
    let is_full = |seen: &QueueView| seen.counts.ready == 10;
    scenario.cluster.until("graveyard", "full", is_full).await.unwrap();
    let leader = scenario.cluster.kill_leader_of("quotes").await.unwrap();
    scenario.wait_for_new_leader("quotes", leader).await;
    let mut consumer = scenario.driver.client().consumer("graveyard").start().await.unwrap();
    for n in 0..20 {
        let delivery = consumer.next().await.expect("the consumer stays attached").unwrap();
        assert_eq!(number(delivery.body()), n);
        delivery.ack().await.unwrap();
    }
    wait_for_dead_lettered(&scenario, "quotes", 20).await;
    let counts = scenario.driver.describe("graveyard").await.unwrap().counts;
    assert_eq!(counts.enqueued, 20, "a message was duplicated or lost");
}

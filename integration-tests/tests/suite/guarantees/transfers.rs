//! Transfers proceed per target: a blocked target holds up no other, and each gets its messages in
//! order and exactly once.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_amqp::{BasicProperties, Field, Table};
use bellwether_client::{Message, Overflow, QueueLimits, QueueOptions};
use bellwether_integration_tests::amqp::{Connection, Route};
use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::eventually::eventually;

use super::scenario::{Scenario, body, number};

const TIMEOUT: Duration = Duration::from_mins(1);
pub(super) const DELAY_QUEUE: &str = "amq.bellwether.delayed.later";
/// The length limit of the queue "full".
const ROOM: u64 = 50;

impl Scenario {
    /// Binds the queues "full" and "open" to the delayed fanout exchange "later".
    pub(super) async fn declare_transfer_targets(&self) -> Result<()> {
        let limits = QueueLimits {
            max_length: Some(ROOM),
            overflow: Overflow::RejectPublish,
            ..QueueLimits::default()
        };
        self.driver
            .client()
            .declare_with("full", QueueOptions { limits, ..Default::default() })
            .await?;
        self.driver.declare_delayed_fanout("later").await?;
        self.queue("open").await;
        self.driver.bind("later", "full", "").await?;
        self.driver.bind("later", "open", "").await?;
        self.cluster.whole(&[DELAY_QUEUE, "full"]).await
    }

    pub(super) async fn publish_delayed(&self, numbers: Range<u64>) -> Result<()> {
        let producer = self.driver.client().producer().exchange("later").start().await?;
        let mut confirms = Vec::new();
        for n in numbers {
            confirms
                .push(producer.send(Message::new(body(n)).with_header("x-delay", "100")?).await?);
        }
        for confirm in confirms {
            confirm.await?;
        }
        Ok(())
    }

    /// Waits until the queue has stored exactly `count` messages since it was declared.
    pub(super) async fn wait_for_enqueued(&self, queue: &str, count: u64) -> Result<()> {
        let what = format!("at {count} enqueued messages");
        self.cluster.until(queue, &what, |seen| seen.counts.enqueued == count).await.map(drop)
    }

    /// Consumes `numbers` in order.
    pub(super) async fn expect_numbers(&self, queue: &str, numbers: Range<u64>) -> Result<()> {
        let mut consumer = self.driver.client().consumer(queue).prefetch(100).start().await?;
        for n in numbers {
            let delivery = tokio::time::timeout(TIMEOUT, consumer.next()).await?.unwrap()?;
            assert_eq!(number(delivery.body()), n, "in {queue}");
            drop(delivery.ack());
        }
        consumer.close().await;
        Ok(())
    }

    pub(super) async fn wait_for_no_transfers(&self) -> Result<()> {
        self.cluster
            .until(DELAY_QUEUE, "empty", |seen| seen.counts.dead_letters_waiting == 0)
            .await
            .map(drop)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_target_holds_up_no_other_and_catches_up_in_order_across_failovers() -> Result<()> {
    let mut scenario = Scenario::start().await;
    scenario.declare_transfer_targets().await?;
    for (round, queue) in (0..).zip([DELAY_QUEUE, "full"]) {
        scenario.publish_delayed(1_500 * round..1_500 * (round + 1)).await?;
        scenario.cluster.kill_leader_of(queue).await?;
        scenario.wait_for_enqueued("open", 1_500 * (round + 1)).await?;
        scenario.cluster.start_brokers().await?;
        scenario.cluster.whole(&[DELAY_QUEUE, "full", "open"]).await?;
    }
    // What is routed keeps its targets, and only a purge of the target itself removes any of it.
    scenario.driver.client().unbind("later", "full", "").await?;
    scenario.driver.client().purge(DELAY_QUEUE).await?;
    scenario.wait_for_enqueued("full", ROOM).await?;
    scenario.driver.client().purge("full").await?;
    scenario.cluster.kill_all()?;
    scenario.cluster.start_brokers().await?;
    scenario.cluster.whole(&[DELAY_QUEUE, "full", "open"]).await?;
    scenario.publish_delayed(3_000..3_100).await?;
    scenario.expect_numbers("open", 0..3_100).await?;
    scenario.expect_numbers("full", ROOM..3_000).await?;
    scenario.wait_for_no_transfers().await?;
    scenario.wait_for_enqueued("full", 3_000).await?;
    scenario.wait_for_enqueued("open", 3_100).await
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_status_names_a_blocked_target_until_its_deletion_releases_the_messages()
-> Result<()> {
    let mut scenario = Scenario::start().await;
    scenario.declare_transfer_targets().await?;
    scenario.publish_delayed(0..ROOM + 7).await?;
    let operator = scenario.operator_at(1);
    eventually("the blocked target", TIMEOUT, async || {
        let text = operator.run_cli(&["cluster", "status"]).await.stdout;
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(
            text.contains("Queue full has taken nothing from delayed exchange later"),
            "{text}"
        );
        ensure!(text.contains("7 messages wait for it: queue full is full"), "{text}");
        Ok(())
    })
    .await?;
    let status = async || operator.run_cli(&["cluster", "status", "--json"]).await.json();
    assert_eq!(status().await["blocked_transfers"][0]["target"], "full");
    scenario.driver.client().delete("full").await?;
    scenario.wait_for_no_transfers().await?;
    assert_eq!(status().await["blocked_transfers"], serde_json::json!([]));
    scenario.wait_for_enqueued("open", ROOM + 7).await
}

async fn start_with_amqp() -> Result<(Scenario, Connection)> {
    let mut scenario = Scenario::set_up(Setup::shared(1).with_amqp()).await;
    let mut app = Connection::open(&scenario.cluster.broker(1).amqp_endpoint()).await?;
    app.select_confirms().await?;
    Ok((scenario, app))
}

fn dead_lettering<const N: usize>(to: &str, more: [(&str, Field); N]) -> Table {
    let address = [
        ("x-dead-letter-exchange", Field::text("")),
        ("x-dead-letter-routing-key", Field::text(to)),
    ];
    address.into_iter().chain(more).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn reject_publish_dlx_passes_on_the_dead_letters_that_it_refuses() -> Result<()> {
    let (scenario, mut app) = start_with_amqp().await?;
    let limit =
        [("x-max-length", Field::I64(2)), ("x-overflow", Field::text("reject-publish-dlx"))];
    app.declare_queue("spill", Table::default()).await?;
    app.declare_queue("jobs", dead_lettering("spill", limit)).await?;
    app.declare_queue("wait", dead_lettering("jobs", [("x-message-ttl", Field::I64(1))])).await?;
    scenario.publish("wait", 100).await;
    app.consume_without_acks("spill").await?;
    for n in 2..100 {
        let letter = app.expect_message().await?;
        let headers = letter.properties()?.headers.unwrap();
        let reasons =
            ["x-first-death-reason", "x-last-death-reason"].map(|it| headers.get(it)?.as_str());
        assert_eq!((number(&letter.body), reasons), (n, [Some("expired"), Some("maxlen")]));
    }
    assert_eq!(scenario.drain("jobs").await, [0, 1]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_through_a_delayed_exchange_is_no_dead_letter_cycle() -> Result<()> {
    let (scenario, mut app) = start_with_amqp().await?;
    scenario.driver.declare_delayed_fanout("later").await?;
    app.declare_queue("unanswered", Table::default()).await?;
    for (queue, to) in [("second", "unanswered"), ("first", "second")] {
        app.declare_queue(queue, dead_lettering(to, [("x-message-ttl", Field::I64(1))])).await?;
    }
    app.bind("later", "first", "").await?;
    let mut headers = Table::default();
    for attempt in 1..=3 {
        headers.remove("x-delay");
        headers.0.push(("x-delay".into(), Field::I64(50)));
        let properties = BasicProperties { headers: Some(headers), ..Default::default() };
        app.publish_confirmed(&Route::new("later", ""), &properties, b"help").await?;
        scenario.wait_for_enqueued("unanswered", attempt).await?;
        headers = app.get("unanswered").await?.unwrap().properties()?.headers.unwrap();
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn bound_stream_stores_a_scheduled_publish_at_once_and_the_queue_holds_it() -> Result<()> {
    let (scenario, mut app) = start_with_amqp().await?;
    app.declare_exchange("events", "fanout").await?;
    for (queue, kind) in [("reminders", "classic"), ("audit", "stream")] {
        app.declare_queue(queue, Table::from_iter([("x-queue-type", Field::text(kind))])).await?;
        app.bind("events", queue, "").await?;
    }
    let client = scenario.driver.client();
    let message = || Message::new(body(7)).with_delay(Duration::from_hours(1)).unwrap();
    let producer = client.producer().exchange("events").start().await?;
    producer.send(message()).await?.await?;
    assert_eq!(client.describe("reminders").await?.counts.delayed, 1);
    app.consume_with("audit", 1, Table::from_iter([("x-stream-offset", Field::text("first"))]))
        .await?;
    assert_eq!(number(&app.expect_message().await?.body), 7);
    let direct = client.producer().to_queue("audit").start().await?;
    let refusal = direct.send(message()).await?.await.unwrap_err();
    assert!(refusal.to_string().contains("cannot hold scheduled messages"), "{refusal}");
    Ok(())
}

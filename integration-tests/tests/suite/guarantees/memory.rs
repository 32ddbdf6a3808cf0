//! The memory limit: stalled consumers and a queue with huge indexes harm only themselves.

use anyhow::{Result, ensure};
use bellwether_amqp::{BasicProperties, Table};
use bellwether_client::{GroupBy, Message, QueueOptions};
use bellwether_integration_tests::amqp::{Connection, Route};
use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::wire::Wire;
use bellwether_protocol::client::Request;
use bellwether_protocol::ids::ConsumerHandle;

use super::scenario::{Scenario, TIMEOUT};

const MIB: usize = 1024 * 1024;
const MESSAGES: u8 = 14;
const MESSAGE_BYTES: usize = 4 * MIB;
/// The ceiling of 24 MiB, and two messages: one crosses it, and one may be between two buffers.
const OUTBOX_BYTES_MAX: usize = 33 * MIB;

async fn start(brokers: u32) -> Scenario {
    let mut setup = Setup { brokers, ..Setup::shared(1).with_amqp() };
    let flags = ["--memory-limit", "96MiB", "--leader-settle", "10m"];
    setup.options.arguments.extend(flags.map(str::to_owned));
    Scenario::set_up(setup).await
}

/// The native consumers fill the leader's memory, and the AMQP consumers that of another broker.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_consumers_are_closed_within_the_memory_limit_and_lose_no_message() -> Result<()> {
    let mut scenario = start(3).await;
    let mut app = Connection::open(&scenario.cluster.broker(1).amqp_endpoint()).await?;
    app.select_confirms().await?;
    app.declare_queue("large", Table::default()).await?;
    scenario.cluster.whole(&["large"]).await?;
    let leader = scenario.cluster.leader_of("large").await?;
    let other = leader % 3 + 1;
    let mut amqp = Vec::new();
    for _ in 0..MESSAGES {
        let mut one = Connection::open(&scenario.cluster.broker(other).amqp_endpoint()).await?;
        one.consume("large", 1).await?;
        amqp.push(one);
    }
    let publish = async {
        let (route, properties) = (Route::to_queue("large"), BasicProperties::default());
        for number in 0..MESSAGES {
            app.publish_confirmed(&route, &properties, &vec![number; MESSAGE_BYTES]).await?;
        }
        Ok(())
    };
    tokio::try_join!(publish, expect_eviction(&mut scenario, other))?;
    drop(amqp);

    let mut native = Vec::new();
    for _ in 0..MESSAGES {
        let mut one = Wire::connect(&scenario.cluster.broker(leader).address()).await?;
        one.begin(Request::AttachConsumer {
            consumer: ConsumerHandle(1),
            queue: "large".parse()?,
            prefetch: 1,
            prefetch_bytes: 0,
            claim: None,
            priority: 0,
        })
        .await?;
        native.push(one);
    }
    expect_eviction(&mut scenario, leader).await?;
    drop(native);

    app.consume("large", MESSAGES.into()).await?;
    let mut numbers = Vec::new();
    for _ in 0..MESSAGES {
        numbers.push(app.expect_message().await?.body[0]);
    }
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..MESSAGES));
    Ok(())
}

async fn expect_eviction(scenario: &mut Scenario, broker: u32) -> Result<()> {
    let broker = &*scenario.cluster.broker(broker);
    eventually("an eviction", TIMEOUT, async || {
        let held = broker.metric("bellwether_memory_pool_bytes{pool=\"client_outboxes\"}").await?;
        assert!(held <= OUTBOX_BYTES_MAX as f64, "unread deliveries take {held} bytes");
        ensure!(broker.metric("bellwether_client_connections_evicted_total").await? > 0.0);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_that_fills_the_index_memory_stops_only_itself_and_is_named() -> Result<()> {
    let mut scenario = start(1).await;
    let (client, operator) = (scenario.driver.client().clone(), scenario.operator_at(1));
    let group_by = GroupBy::Header("customer".to_owned());
    client.declare_grouped("orders", &group_by, QueueOptions::default()).await?;
    client.declare("other").await?;
    let publish = async |queue: &str, round: u32| {
        let producer = client.producer().to_queue(queue).start().await?;
        let mut receipts = Vec::new();
        for number in 0..5_000 {
            let message = Message::new("").with_header("customer", format!("{round}.{number}"))?;
            receipts.push(producer.send(message).await?);
        }
        for receipt in receipts {
            receipt.await?;
        }
        anyhow::Ok(producer.close().await?)
    };
    let status = async || {
        let status = operator.run_cli(&["cluster", "status", "--json"]).await.json();
        status["attention"].to_string()
    };
    // About 250,000 groups fill the pool. A refusal by estimate may leave room for a few more.
    for round in 0.. {
        assert!(round < 100, "the queue never stopped");
        let Err(error) = publish("orders", round).await else { continue };
        assert!(error.to_string().contains("the indexes of queue orders"), "{error}");
        if status().await.contains("memory-limit): 1 (orders on broker 1)") {
            break;
        }
    }
    publish("other", 0).await?;
    let broker = &*scenario.cluster.broker(1);
    let overruns = async |expected: f64| {
        ensure!(broker.metric("bellwether_index_overruns").await? == expected);
        Ok(())
    };
    eventually("the overrun", TIMEOUT, async || overruns(1.0).await).await?;
    client.purge("orders").await?;
    eventually("the end of the overrun", TIMEOUT, async || overruns(0.0).await).await?;
    assert!(!status().await.contains("index memory"));
    publish("orders", 0).await
}

//! QoS 1 from many publishers into a quorum queue, which one AMQP consumer drains.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bellwether_bench::amqp::{QUORUM, declare};
use bellwether_bench::load::task_group::TaskGroup;
use bellwether_integration_tests::amqp::{self, Event};
use bellwether_integration_tests::mqtt::{Ack, Connection, Packet};
use futures::{StreamExt, TryStreamExt, stream};
use tokio_util::sync::CancellationToken;

use super::client::{self, CONNECTING_MAX};
use super::rate::{Rate, drain};
use super::servers::Servers;

const QUEUE: &str = "fan-in";
const PREFETCH: u16 = 2_000;
const ACK_INTERVAL: u64 = 100;
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_mins(1);

pub async fn run(servers: &Servers, count: usize, window: u16, sample: Duration) -> Result<Rate> {
    let endpoint = servers.amqp.as_ref().context("this system has no queues")?;
    declare(endpoint, QUEUE, QUORUM).await?;
    let mut connection = amqp::Connection::open(endpoint).await?;
    connection.bind("amq.topic", QUEUE, "fan-in.*").await?;
    connection.consume(QUEUE, PREFETCH).await?;
    let (delivered, stop) = (Arc::new(AtomicU64::new(0)), CancellationToken::new());
    let (mut consumer, mut publishers) = (TaskGroup::of("consumer"), TaskGroup::of("publisher"));
    consumer.start(consume(connection, Arc::clone(&delivered)));
    let connect = |number| client::connect(servers.endpoint(number), "sensor", number, false);
    let connections: Vec<Connection> =
        stream::iter(0..count).map(connect).buffered(CONNECTING_MAX).try_collect().await?;
    for (number, connection) in connections.into_iter().enumerate() {
        publishers.start(publish(connection, format!("fan-in/{number}"), window, stop.clone()));
    }
    let measure = async {
        let load = format!("{count} publishers with window {window} into a queue");
        let rate = Rate::measure(load, servers, &delivered, sample).await;
        stop.cancel();
        let sent = tokio::time::timeout(ACKNOWLEDGED_WITHIN, publishers.all()).await;
        drain(&delivered, sent.context("a PUBACK is missing")??.iter().sum()).await?;
        rate
    };
    tokio::select! {
        rate = measure => rate,
        error = consumer.ends_early() => Err(error),
    }
}

/// Returns the number of messages, once all are acknowledged.
async fn publish(
    mut connection: Connection,
    topic: String,
    window: u16,
    stop: CancellationToken,
) -> Result<u64> {
    let (mut sent, mut acknowledged) = (0, 0);
    loop {
        while sent - acknowledged < u64::from(window) && !stop.is_cancelled() {
            client::send(&mut connection, &topic, sent);
            sent += 1;
        }
        if sent == acknowledged {
            return Ok(sent);
        }
        match connection.packet().await? {
            Packet::Ack { step: Ack::Puback, reason: 0, .. } => acknowledged += 1,
            other => bail!("received {other:?}"),
        }
    }
}

async fn consume(mut connection: amqp::Connection, delivered: Arc<AtomicU64>) -> Result<()> {
    loop {
        if let Event::Message(message) = connection.event().await? {
            delivered.fetch_add(1, Ordering::Relaxed);
            if message.tag().is_multiple_of(ACK_INTERVAL) {
                connection.ack_up_to(message.tag());
            }
        }
    }
}

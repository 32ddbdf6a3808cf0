//! Shovels: the rate at which one cluster pulls a quorum queue's backlog from another.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bellwether_bench::amqp;
use bellwether_bench::rabbitmq::RabbitMq;
use bellwether_bench::system::{Cluster, Launch, System};
use bellwether_integration_tests::amqp::{Connection, Endpoint, Publisher, Route};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::network::Link;
use bytes::Bytes;
use serde_json::{Value, json};

use crate::bellwether_amqp::BellwetherAmqp;

static BODY: [u8; 1024] = [7; 1024];
const MOVED_WITHIN: Duration = Duration::from_mins(30);

/// Each run's name, round trip in milliseconds, and the divisor of its number of messages.
const RUNS: [(&str, u64, u64); 3] = [("warm_up", 0, 4), ("direct", 0, 1), ("delayed_50_ms", 50, 1)];

/// The report for `system`, if it has shovels.
pub async fn run(system: System, messages: u64, programs: &Path) -> Result<Option<Value>> {
    let launch = || Launch::new(system, programs);
    let rates = match system {
        System::BellwetherAmqp => {
            let start = || BellwetherAmqp::start(launch());
            let (from, to) = tokio::try_join!(start(), start())?;
            measure((&from, &to), messages, async |name, how| to.add_shovel(name, how).await)
                .await?
        }
        System::RabbitMq => {
            let start = || RabbitMq::start_with(launch(), "rabbitmq_shovel");
            let (from, to) = tokio::try_join!(start(), start())?;
            measure((&from, &to), messages, async |name, how| to.add_shovel(name, how).await)
                .await?
        }
        System::Bellwether
        | System::RabbitMqClassic
        | System::NatsSyncing
        | System::Nats
        | System::Files => return Ok(None),
    };
    Ok(Some(json!({ "trial": "shovel", "system": system.name(), "per_second": rates })))
}

async fn measure<C: Cluster>(
    (from, to): (&C, &C),
    messages: u64,
    add_shovel: impl AsyncFn(&str, String) -> Result<()>,
) -> Result<Value> {
    let (source, target, mut rates) =
        (&from.amqp_endpoints()[0], &to.amqp_endpoints()[0], json!({}));
    let direct = source.address.parse::<SocketAddr>()?.port();
    let proxy = Link::to(direct)?;
    for (queue, round_trip_ms, divisor) in RUNS {
        let (messages, delay) =
            (messages.div_ceil(divisor), Duration::from_millis(round_trip_ms / 2));
        proxy.change(|lanes| (lanes.there.delay, lanes.back.delay) = (delay, delay));
        amqp::declare(target, queue, amqp::QUORUM).await?;
        fill(source, queue, messages).await?;
        let port = if delay.is_zero() { direct } else { proxy.port() };
        let shovel = json!({
            "src-uri": format!("amqp://{}:{}@127.0.0.1:{port}", source.user, source.password),
            "src-queue": queue,
            "dest-uri": "amqp://",
            "dest-queue": queue,
        });
        let added = add_shovel(queue, shovel.to_string());
        rates[queue] = tokio::try_join!(arrival_rate(target, queue, messages), added)?.0.into();
    }
    Ok(rates)
}

async fn fill(source: &Endpoint, queue: &str, messages: u64) -> Result<()> {
    amqp::declare(source, queue, amqp::QUORUM).await?;
    let (publisher, route) = (Publisher::open(source, 4_000).await?, Route::to_queue(queue));
    for _ in 0..messages {
        // The count below shows a message that was not stored.
        drop(publisher.send(&route, Bytes::from_static(&BODY)).await?);
    }
    publisher.close().await?;
    let stored = Connection::open(source).await?.queue_status(queue).await?.messages;
    ensure!(u64::from(stored) == messages, "the source has {stored} of {messages} messages");
    Ok(())
}

/// Messages per second, from the first count above zero to the last message.
async fn arrival_rate(target: &Endpoint, queue: &str, messages: u64) -> Result<f64> {
    let mut connection = Connection::open(target).await?;
    let mut reach = async |wanted: u64| {
        eventually("the shovel's messages", MOVED_WITHIN, async || {
            let count = u64::from(connection.queue_status(queue).await?.messages);
            ensure!(count >= wanted, "{count} have arrived");
            Ok((count, Instant::now()))
        })
        .await
    };
    let ((first, began), (last, ended)) = (reach(1).await?, reach(messages).await?);
    ensure!(last == messages, "{last} messages arrived instead of {messages}");
    ensure!(first < messages / 2, "{messages} messages are too few to measure");
    Ok(((last - first) as f64 / (ended - began).as_secs_f64()).round())
}

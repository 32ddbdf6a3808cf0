//! AMQP workloads in which a client waits for each answer. Their clients connect to different
//! servers, wherever the queue is.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bellwether_amqp::{BasicProperties, Method};
use bellwether_integration_tests::amqp::{Connection, Event, Message, Route};
use tokio::time::timeout;

use super::hand_offs::HandOffMeter;
use super::queues::Queues;
use super::{count, histogram, micros};
use crate::result::{Figures, Latency};
use crate::system::Cluster;
use crate::workload::Workload;

const REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// The backlog that a worker polls, for at most the time of a run.
const POLL_MESSAGES: u64 = 20_000;

/// A server that has lost a request must fail the run instead of blocking it.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(20);

pub async fn rpc<C: Cluster>(cluster: &C, workload: Workload, time: Duration) -> Result<Figures> {
    let queues = Queues::declare(cluster, workload).await?;
    let (mut server, mut caller) = (connect(cluster, 1).await?, connect(cluster, 2).await?);
    server.consume(&queues.first().name, 10).await?;
    caller.consume_without_acks(REPLY_TO).await?;
    let request = BasicProperties { reply_to: Some(REPLY_TO.into()), ..Default::default() };
    let (route, body) = (Route::to_queue(&queues.first().name), vec![b'x'; workload.payload]);
    let calling = repeat(cluster, time, u64::MAX, async || {
        caller.publish(&route, &request, &body);
        ensure!(message(caller.event().await?)?.body == body, "a reply has the wrong body");
        Ok(())
    });
    let serving = async {
        loop {
            let request = message(server.event().await?)?;
            let Some(reply_to) = request.properties()?.reply_to else { bail!("no reply-to") };
            let route = Route::to_queue(std::str::from_utf8(&reply_to)?);
            server.publish(&route, &BasicProperties::default(), &request.body);
            server.send(&Method::BasicAck { delivery_tag: request.tag(), multiple: false });
        }
    };
    let figures = tokio::select! {
        figures = calling => figures,
        failed = serving => failed,
    }?;
    tokio::try_join!(caller.close(), server.close())?;
    queues.delete().await?;
    Ok(figures)
}

pub async fn poll<C: Cluster>(cluster: &C, workload: Workload, time: Duration) -> Result<Figures> {
    let queues = Queues::declare(cluster, workload).await?;
    let messages = queues.fill(count(POLL_MESSAGES)).await?;
    let mut worker = connect(cluster, 1).await?;
    let get = Method::BasicGet { queue: queues.first().name.clone(), no_ack: false };
    let figures = repeat(cluster, time, messages, async || {
        let delivery_tag = message(worker.call(&get).await?)?.tag();
        worker.send(&Method::BasicAck { delivery_tag, multiple: false });
        Ok(())
    })
    .await?;
    worker.close().await?;
    queues.delete().await?;
    Ok(figures)
}

async fn connect<C: Cluster>(cluster: &C, server: usize) -> Result<Connection> {
    let Some(endpoint) = cluster.amqp_endpoints().get(server) else { bail!("no AMQP port") };
    Connection::open(endpoint).await
}

fn message(event: Event) -> Result<Message> {
    match event {
        Event::Message(message) => Ok(message),
        Event::Method(other) => bail!("expected a message, got {other:?}"),
    }
}

/// Times `round_trip` until `time` has passed or it has run `times`.
async fn repeat(
    cluster: &impl Cluster,
    time: Duration,
    times: u64,
    mut round_trip: impl AsyncFnMut() -> Result<()>,
) -> Result<Figures> {
    let meter = HandOffMeter::start(cluster.brokers()).await?;
    let (begun, mut latency) = (Instant::now(), histogram());
    while latency.len() < times && begun.elapsed() < time {
        let sent = Instant::now();
        timeout(ROUND_TRIP_MAX, round_trip()).await.context("a request got no answer")??;
        latency.record(micros(sent.elapsed()))?;
    }
    let (messages, seconds) = (latency.len(), begun.elapsed().as_secs_f64());
    Ok(Figures {
        messages,
        seconds,
        messages_per_second: messages as f64 / seconds,
        arrival_ms: Latency::of(&latency),
        hand_offs: meter.finish(messages).await?,
        ..Figures::default()
    })
}

//! Streams: the publish and read rates, their effect on a queue, and what a larger stream costs.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_client::{Message, Reader, StreamOptions, StreamPosition};
use bellwether_integration_tests::cluster::Cluster;
use bytes::Bytes;
use clap::{Args, value_parser};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::phases::{self, Limit};

const QUEUE: &str = "queue";
const STREAM: &str = "stream";
const BODY_BYTES: usize = 1_024;

/// The size of the streams and queues whose publish rates are compared.
const RATE_MESSAGES: u64 = 300_000;

#[derive(Debug, Args)]
pub struct Options {
    /// MiB in the small stream; the large one has ten times as much
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u64).range(1..))]
    mib: u64,
    /// Measurements of each rate; the median counts
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds for which a queue's rate is measured
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
}

pub async fn run(mut cluster: Cluster, options: &Options) -> Result<bool> {
    let mut rates = [const { Vec::new() }; 4];
    for _ in 0..options.rounds {
        for (readers, rates) in [None, Some(0), Some(1), Some(10)].into_iter().zip(&mut rates) {
            let rate = publish_rate(&mut cluster, readers).await?;
            let into =
                readers.map_or("a queue".to_owned(), |n| format!("a stream with {n} readers"));
            println!("publishing to {into}: {rate}");
            rates.push(rate);
        }
    }
    let [queue, stream, one, ten] =
        rates.map(|rates| phases::median(rates).map(|rate| rate.per_second));
    let (queue, stream, one, ten) = (queue?, stream?, one?, ten?);

    let driver = cluster.driver().await?;
    driver.declare_queue(QUEUE, 3, None).await?;
    driver.client().declare_stream(STREAM, StreamOptions::default()).await?;
    let messages = (options.mib << 20) / BODY_BYTES as u64;
    let small = grow(&mut cluster, messages).await?;
    let large = grow(&mut cluster, 9 * messages).await?;

    let time = Duration::from_secs(options.seconds);
    let alone = phases::delivery_rate(&mut cluster, QUEUE, time, message).await?;
    let replay = tokio::spawn(read(reader(&cluster, STREAM).await?, 10 * messages));
    let beside = phases::delivery_rate(&mut cluster, QUEUE, time, message).await?;
    ensure!(!replay.is_finished(), "the replay ended too early; raise --mib");
    replay.await??;
    println!("a queue alone: {alone}\nbeside a replay: {beside}");
    let began = Instant::now();
    read(reader(&cluster, STREAM).await?, 10 * messages).await?;

    let report = json!({
        "trial": "streams",
        "publish_per_second": stream,
        "publish_share": stream / queue,
        "ten_readers_share": ten / one,
        "replay_per_second": ((10 * messages) as f64 / began.elapsed().as_secs_f64()).round(),
        "beside_replay_share": beside.per_second / alone.per_second,
        "small": small,
        "large": large,
        "ok": true,
    });
    println!("{report}");
    Ok(true)
}

/// The rate into a new stream until its `readers` have every message, or into a new queue.
async fn publish_rate(cluster: &mut Cluster, readers: Option<usize>) -> Result<phases::Rate> {
    let (driver, name) = (cluster.driver().await?, "rate");
    match readers {
        Some(_) => driver.client().declare_stream(name, StreamOptions::default()).await?,
        None => driver.declare_queue(name, 3, None).await?,
    }
    cluster.whole(&[name]).await?;
    let mut reading = JoinSet::new();
    for _ in 0..readers.unwrap_or(0) {
        reading.spawn(read(reader(cluster, name).await?, RATE_MESSAGES));
    }
    let meter = phases::Meter::start(cluster)?;
    phases::publish_rate(cluster, name, Limit::Messages(RATE_MESSAGES), message).await?;
    reading.join_all().await.into_iter().collect::<Result<()>>()?;
    let rate = meter.finish(RATE_MESSAGES)?;
    driver.client().delete(name).await?;
    Ok(rate)
}

/// Adds messages to the stream, and measures a seek, a follower's restart and the memory.
async fn grow(cluster: &mut Cluster, messages: u64) -> Result<Value> {
    cluster.whole(&[STREAM]).await?;
    let began = Instant::now();
    phases::publish_rate(cluster, STREAM, Limit::Messages(messages), message).await?;
    let middle = StreamPosition::Ago(began.elapsed().as_millis() as u64 / 2);
    let resident_mib = phases::resident_mib(cluster)?;

    let driver = cluster.driver().await?;
    let began = Instant::now();
    driver.client().reader(STREAM).from(middle).prefetch(1).start().await?.next().await?;
    let seek_ms = began.elapsed().as_secs_f64() * 1e3;

    let leader = cluster.leader_of(STREAM).await?;
    let follower =
        cluster.brokers().iter_mut().find(|broker| broker.id() != leader).context("no follower")?;
    follower.kill()?;
    let began = Instant::now();
    follower.start()?;
    follower.ready().await?;
    let restart_ms = began.elapsed().as_millis() as u64;
    cluster.whole(&[STREAM, QUEUE]).await?;
    Ok(json!({ "resident_mib": resident_mib, "seek_ms": seek_ms, "restart_ms": restart_ms }))
}

fn message(_: u64) -> Result<Message> {
    Ok(Message::new(Bytes::from_static(&[b'x'; BODY_BYTES])))
}

/// A reader from the start, and its own connection.
async fn reader(cluster: &Cluster, stream: &str) -> Result<Reader> {
    let driver = cluster.driver().await?;
    Ok(driver.client().reader(stream).from(StreamPosition::First).start().await?)
}

async fn read(mut reader: Reader, messages: u64) -> Result<()> {
    for expected in 0..messages {
        let offset = reader.next().await?.offset();
        ensure!(offset == expected, "a reader expected offset {expected} and got {offset}");
    }
    Ok(())
}

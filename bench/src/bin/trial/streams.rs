//! Streams: the publish and read rates, their effect on a queue, and what a larger stream costs.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_client::{Message, Reader, StreamOptions, StreamPosition};
use bellwether_integration_tests::cluster::Cluster;
use bytes::Bytes;
use clap::{Args, value_parser};
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::phases::{self, Limit};

const QUEUE: &str = "queue";
const STREAM: &str = "stream";
const BODY_BYTES: usize = 1_024;

/// The size of the streams and queues whose publish rates are compared.
const RATE_MESSAGES: u64 = 300_000;

/// The messages that a follower misses while it is down.
const MISSED_MESSAGES: u64 = 20_000;

/// Seeks and restarts per size; the median counts.
const SEEKS: u32 = 21;
const RESTARTS: usize = 3;

/// What a stream of one size costs.
#[derive(Serialize)]
struct Costs {
    resident_mib: u64,
    seek_ms: f64,
    /// The read calls per seek, and the bytes that the page cache did not have.
    seek_reads: f64,
    seek_disk_bytes: f64,
    restart_ms: f64,
    /// The bytes that a returning follower fetched, relative to the bodies that it missed.
    fetched_share: f64,
}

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
    let write_amplification = write_amplification(&mut cluster).await?;
    driver.client().declare_stream(STREAM, StreamOptions::default()).await?;
    let messages = (options.mib << 20) / BODY_BYTES as u64;
    let small = grow(&mut cluster, messages).await?;
    let large = grow(&mut cluster, 9 * messages).await?;

    let time = Duration::from_secs(options.seconds);
    let (mut alone, mut beside, mut reads, mut replayed) = (Vec::new(), Vec::new(), 0.0, 0.0);
    for _ in 0..options.rounds {
        let start = io_counter(&mut cluster, "rchar")?;
        alone.push(phases::delivery_rate(&mut cluster, QUEUE, time, message).await?);
        let (middle, stop) = (io_counter(&mut cluster, "rchar")?, CancellationToken::new());
        let replay = tokio::spawn(read_until(reader(&cluster, STREAM).await?, stop.clone()));
        beside.push(phases::delivery_rate(&mut cluster, QUEUE, time, message).await?);
        stop.cancel();
        let count = replay.await??;
        ensure!(count < 10 * messages, "the replay ended too early");
        replayed += (count * BODY_BYTES as u64) as f64;
        // The scrub and compaction read as much without the replay.
        reads += io_counter(&mut cluster, "rchar")? - middle - (middle - start);
    }
    let (alone, beside) = (phases::median(alone)?, phases::median(beside)?);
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
        "read_per_replayed_byte": reads / replayed,
        "write_amplification": write_amplification,
        "memory_growth": large.resident_mib as f64 / small.resident_mib as f64,
        "restart_growth": large.restart_ms / small.restart_ms,
        "seek_growth": large.seek_ms / small.seek_ms,
        "fetched_share": large.fetched_share.max(small.fetched_share),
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

/// The bytes that the worst broker writes per byte of a stream that grows slowly beside a busy queue.
/// Compaction's copies of the queue's messages count against the stream.
async fn write_amplification(cluster: &mut Cluster) -> Result<f64> {
    const ROUNDS: u64 = 60;
    const MESSAGES: u64 = 2_000;
    const COPIED: &str = "bellwether_journal_relocated_bytes_total";
    let (driver, name) = (cluster.driver().await?, "kept");
    driver.client().declare_stream(name, StreamOptions::default()).await?;
    cluster.whole(&[name, QUEUE]).await?;
    let mut before = Vec::new();
    for broker in cluster.brokers() {
        before.push(broker.metric(COPIED).await?);
    }
    for round in 0..ROUNDS {
        // The last third only keeps the messages.
        if round < ROUNDS * 2 / 3 {
            phases::publish_rate(cluster, name, Limit::Messages(MESSAGES), message).await?;
        }
        phases::delivery_rate(cluster, QUEUE, Duration::from_millis(400), message).await?;
    }
    let mut copied = 0.0;
    for (broker, before) in cluster.brokers().iter().zip(before) {
        copied = f64::max(copied, broker.metric(COPIED).await? - before);
    }
    let retained = driver.client().describe_stream(name).await?.bytes as f64;
    driver.client().delete(name).await?;
    Ok(1.0 + copied / retained)
}

/// Adds `messages` to the stream, and measures what it then costs.
async fn grow(cluster: &mut Cluster, messages: u64) -> Result<Costs> {
    cluster.whole(&[STREAM]).await?;
    let began = Instant::now();
    let first = Limit::Messages(messages.saturating_sub(MISSED_MESSAGES));
    phases::publish_rate(cluster, STREAM, first, message).await?;
    let resident_mib = phases::resident_mib(cluster)?.into_iter().max().context("no broker")?;

    let (driver, mut seeks) = (cluster.driver().await?, Vec::new());
    let before = (io_counter(cluster, "syscr")?, io_counter(cluster, "read_bytes")?);
    for part in 1..=SEEKS {
        let ago = StreamPosition::Ago((began.elapsed() * part / SEEKS).as_millis() as u64);
        let began = Instant::now();
        driver.client().reader(STREAM).from(ago).prefetch(1).start().await?.next().await?;
        seeks.push(began.elapsed());
    }
    let seek_reads = (io_counter(cluster, "syscr")? - before.0) / f64::from(SEEKS);
    let seek_disk_bytes = (io_counter(cluster, "read_bytes")? - before.1) / f64::from(SEEKS);

    let follower = cluster.leader_of(STREAM).await? % 3 + 1;
    let (mut restarts, mut fetched) = (Vec::new(), 0.0);
    for restart in 0..RESTARTS {
        // After a kill, the wait for the old session to expire would hide the recovery time.
        cluster.broker(follower).terminate()?;
        cluster.broker(follower).end(phases::CATCH_UP_TIMEOUT).await?;
        if restart == 0 {
            phases::publish_rate(cluster, STREAM, Limit::Messages(MISSED_MESSAGES), message)
                .await?;
        }
        let began = Instant::now();
        cluster.broker(follower).start()?;
        cluster.broker(follower).ready().await?;
        restarts.push(began.elapsed());
        cluster.whole(&[STREAM, QUEUE]).await?;
        let follower = cluster.broker(follower);
        let snapshots = follower.metric("bellwether_snapshots_received_total").await? as u64;
        ensure!(snapshots == 0, "the returning follower needed a snapshot");
        fetched += follower.metric("bellwether_replication_bytes_received_total").await?;
    }
    let fetched_share = fetched / (MISSED_MESSAGES * BODY_BYTES as u64) as f64;
    let (seek_ms, restart_ms) = (median_ms(seeks), median_ms(restarts));
    Ok(Costs { resident_mib, seek_ms, seek_reads, seek_disk_bytes, restart_ms, fetched_share })
}

/// The sum over the brokers of a counter in `/proc/PID/io`. Sockets do not count there.
fn io_counter(cluster: &mut Cluster, name: &str) -> Result<f64> {
    let mut sum = 0.0;
    for broker in cluster.brokers() {
        let text = std::fs::read_to_string(format!("/proc/{}/io", broker.process_id()?))?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        sum += value.with_context(|| format!("no counter {name}"))?.parse::<f64>()?;
    }
    Ok(sum)
}

fn median_ms(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e3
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

/// Returns how many messages were read.
async fn read_until(mut reader: Reader, stop: CancellationToken) -> Result<u64> {
    let mut count = 0;
    while let Some(next) = stop.run_until_cancelled(reader.next()).await {
        count = next?.offset() + 1;
    }
    Ok(count)
}

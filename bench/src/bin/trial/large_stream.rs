//! What ten times as many single-message batches in a stream cost, beside a busy queue and after
//! compaction: a broker's memory, its longest turn and the failover pause.

use std::time::Instant;

use anyhow::{Result, ensure};
use bellwether_client::{ExchangeKind, Message, StreamOptions, StreamPosition};
use bellwether_integration_tests::amqp::{Confirm, Publisher, Route};
use bellwether_integration_tests::cluster::Cluster;
use bytes::Bytes;
use clap::{Args, value_parser};
use serde::Serialize;
use serde_json::json;

use super::phases::{self, CATCH_UP_TIMEOUT, Limit, WINDOW};

/// Compaction starts early, so that it also copies the small stream.
pub const BROKER_FLAGS: [&str; 2] = ["--dead-bytes-max", "64MiB"];

const STREAM: &str = "stream";
const QUEUE: &str = "queue";
/// A batch has one exchange, so messages that alternate between two get a batch each.
const EXCHANGES: [&str; 2] = ["even", "odd"];
/// The headers of a batch and its record. With fewer bytes per message, some share a batch.
const BATCH_HEADER_BYTES: u64 = 90;

/// The stream grows in steps of about 10 MB. The queue writes 16 MiB after each.
const STEP_MESSAGES: u64 = 50_000;
const STEP_QUEUE_MESSAGES: u64 = 256;
static QUEUE_BODY: [u8; 64 * 1024] = [b'x'; 64 * 1024];

const GROWTH_MAX: f64 = 1.5;

const LONGEST_TURN: &str = "bellwether_shard_turn_max_seconds";
const INDEX_BYTES: &str = "bellwether_memory_pool_bytes{pool=\"queue_indexes\"}";
const COPIED_BYTES: &str = "bellwether_journal_relocated_bytes_total";

#[derive(Debug, Args)]
pub struct Options {
    /// Batches in the small stream; the large one has ten times as many
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..))]
    batches: u64,
    /// Restarts and failovers at each size; the median counts
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
}

/// What a stream of one size costs. Each figure is that of the worst broker.
#[derive(Debug, Serialize)]
struct Costs {
    batches: u64,
    /// At the end of the fill.
    resident_mib: f64,
    index_kib: f64,
    copied_mib: f64,
    /// The larger fill takes nine times as long, and so meets more of the machine's pauses.
    longest_fill_turn_ms: f64,
    /// The medians of the rounds, which do the same work at both sizes.
    restarted_resident_mib: f64,
    longest_turn_ms: f64,
    failover_ms: f64,
}

pub async fn run(mut cluster: Cluster, options: &Options) -> Result<bool> {
    let driver = cluster.driver().await?;
    driver.declare_queue(QUEUE, 3, None).await?;
    // The limit is never reached, but each new leader has to check it.
    driver.client().declare_stream(STREAM, StreamOptions::default().max_bytes(1 << 40)).await?;
    for exchange in EXCHANGES {
        driver.client().declare_exchange(exchange, ExchangeKind::Fanout).await?;
        driver.client().bind(exchange, STREAM, "").await?;
    }
    let small = measure(&mut cluster, options.batches, options).await?;
    let large = measure(&mut cluster, 10 * options.batches, options).await?;
    let replay_per_second = replay(&cluster, large.batches).await?;

    let growth = |figure: fn(&Costs) -> f64| figure(&large) / figure(&small);
    let memory = growth(|it| it.resident_mib).max(growth(|it| it.restarted_resident_mib));
    let (turn, failover) = (growth(|it| it.longest_turn_ms), growth(|it| it.failover_ms));
    let was_compacted = small.copied_mib > 0.0 && large.copied_mib > 0.0;
    let ok = was_compacted && memory.max(turn).max(failover) <= GROWTH_MAX;
    let report = json!({
        "trial": "large-stream",
        "memory_growth": memory,
        "turn_growth": turn,
        "failover_growth": failover,
        "was_compacted": was_compacted,
        "replay_per_second": replay_per_second,
        "small": small,
        "large": large,
        "ok": ok,
    });
    println!("{report}");
    Ok(ok)
}

/// Fills the stream up to `batches`, and measures what it then costs.
async fn measure(cluster: &mut Cluster, batches: u64, options: &Options) -> Result<Costs> {
    cluster.whole(&[STREAM, QUEUE]).await?;
    let (driver, began) = (cluster.driver().await?, Instant::now());
    let mut missing = batches.saturating_sub(driver.client().describe_stream(STREAM).await?.end);
    while missing > 0 {
        step(cluster, missing.min(STEP_MESSAGES)).await?;
        missing = missing.saturating_sub(STEP_MESSAGES);
    }
    let bytes = driver.client().describe_stream(STREAM).await?.bytes;
    ensure!(bytes > batches * BATCH_HEADER_BYTES, "some messages share a batch");
    println!("filled to {batches} batches and {bytes} bytes in {:.0?}", began.elapsed());

    let resident_mib = resident_mib(cluster)?;
    let index_kib = worst(cluster, INDEX_BYTES).await? / 1024.0;
    let copied_mib = worst(cluster, COPIED_BYTES).await? / f64::from(1 << 20);
    let longest_fill_turn_ms = worst(cluster, LONGEST_TURN).await? * 1e3;
    let mut rounds = Vec::new();
    for _ in 0..options.rounds {
        rounds.push(round(cluster, STEP_MESSAGES.min(options.batches / 50)).await?);
    }
    println!("resident MiB, longest turn and failover in ms: {rounds:.1?}");
    let [restarted_resident_mib, longest_turn_ms, failover_ms] = std::array::from_fn(|figure| {
        rounds.sort_by(|one, other| one[figure].total_cmp(&other[figure]));
        rounds[rounds.len() / 2][figure]
    });
    Ok(Costs {
        batches,
        resident_mib,
        index_kib,
        copied_mib,
        longest_fill_turn_ms,
        restarted_resident_mib,
        longest_turn_ms,
        failover_ms,
    })
}

/// Adds messages to the stream, and follows them with dead data of the queue.
async fn step(cluster: &mut Cluster, messages: u64) -> Result<()> {
    let leader = cluster.leader_of(STREAM).await?;
    let publisher = Publisher::open(&cluster.broker(leader).amqp_endpoint(), WINDOW).await?;
    let routes = EXCHANGES.map(|exchange| Route::new(exchange, ""));
    let mut confirms = Vec::new();
    for route in routes.iter().cycle().take(messages as usize) {
        confirms.push(publisher.send(route, Bytes::from_static(b"x")).await?);
    }
    publisher.close().await?;
    for confirm in confirms {
        ensure!(matches!(confirm.await, Confirm::Ack), "a message was not confirmed");
    }
    let large = |_| Ok(Message::new(Bytes::from_static(&QUEUE_BODY)));
    phases::publish_rate(cluster, QUEUE, Limit::Messages(STEP_QUEUE_MESSAGES), large).await?;
    cluster.driver().await?.client().purge(QUEUE).await?;
    Ok(())
}

/// Restarts the brokers, loads them until they compact, and kills the stream's leader. Returns the
/// resident MiB, and the longest turn and the failover pause in milliseconds.
async fn round(cluster: &mut Cluster, messages: u64) -> Result<[f64; 3]> {
    const STEPS: u64 = 8;
    for id in 1..=3 {
        cluster.broker(id).terminate()?;
        cluster.broker(id).end(CATCH_UP_TIMEOUT).await?;
        start(cluster, id).await?;
    }
    for _ in 0..STEPS {
        step(cluster, messages / STEPS).await?;
    }
    let (resident, turn) = (resident_mib(cluster)?, worst(cluster, LONGEST_TURN).await?);

    cluster.whole(&[STREAM, QUEUE]).await?;
    let driver = cluster.driver().await?;
    let producer = driver.client().producer().to_queue(STREAM).start().await?;
    producer.send_and_confirm(Message::new("x")).await?;
    let (leader, killed) = (cluster.leader_of(STREAM).await?, Instant::now());
    cluster.broker(leader).kill()?;
    producer.send_and_confirm(Message::new("x")).await?;
    let pause = killed.elapsed();
    // The new leader checks the size limit once it has committed a message.
    producer.send_and_confirm(Message::new("x")).await?;
    let turn = turn.max(worst(cluster, LONGEST_TURN).await?);
    start(cluster, leader).await?;
    Ok([resident, turn * 1e3, pause.as_secs_f64() * 1e3])
}

async fn start(cluster: &mut Cluster, id: u32) -> Result<()> {
    cluster.broker(id).start()?;
    cluster.broker(id).ready().await?;
    cluster.whole(&[STREAM, QUEUE]).await?;
    Ok(())
}

/// Reads the first `messages` back, and returns the rate.
async fn replay(cluster: &Cluster, messages: u64) -> Result<f64> {
    let (driver, began) = (cluster.driver().await?, Instant::now());
    let mut reader = driver.client().reader(STREAM).from(StreamPosition::First).start().await?;
    for expected in 0..messages {
        let offset = reader.next().await?.offset();
        ensure!(offset == expected, "the reader expected offset {expected} and got {offset}");
    }
    Ok((messages as f64 / began.elapsed().as_secs_f64()).round())
}

fn resident_mib(cluster: &mut Cluster) -> Result<f64> {
    Ok(phases::resident_mib(cluster)?.into_iter().fold(0, u64::max) as f64)
}

/// The highest value of a metric among the running brokers.
async fn worst(cluster: &mut Cluster, metric: &str) -> Result<f64> {
    let mut worst = 0.0;
    for broker in cluster.brokers().iter().filter(|broker| broker.is_running()) {
        worst = f64::max(worst, broker.metric(metric).await?);
    }
    Ok(worst)
}

//! The cost of a backlog: memory, restart time, another queue's throughput, and disk use while
//! another queue is busy.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::driver::{Driver, Pending};
use bytes::Bytes;
use clap::Args;
use serde_json::json;
use tokio::sync::mpsc;

use super::throughput;

const WINDOW: usize = 2_000;

#[derive(Debug, Args)]
pub struct Options {
    /// Messages in the backlog
    #[arg(long, default_value_t = 1_000_000)]
    messages: u64,
    /// Message size in bytes
    #[arg(long, default_value_t = 1_024)]
    size: usize,
    /// Seconds for which another queue's throughput is measured, with and without the backlog (1
    /// KiB, one producer, one consumer, window 1000)
    #[arg(long, default_value_t = 0)]
    beside_seconds: u64,
}

#[derive(Debug, Args)]
pub struct ChurnOptions {
    /// Messages that stay in the idle queue
    #[arg(long, default_value_t = 100_000)]
    idle: u64,
    /// Messages that pass through the busy queue
    #[arg(long, default_value_t = 10_000_000)]
    messages: u64,
    /// Message size in bytes
    #[arg(long, default_value_t = 1_024)]
    size: usize,
}

pub async fn run(mut cluster: Cluster, options: &Options) -> Result<bool> {
    let driver = cluster.driver().await?;
    driver.declare_queue("trial", 3, None).await?;
    let without = other_queue_rate(&cluster, "without", options.beside_seconds).await?;
    let begun = Instant::now();
    publish(&driver, "trial", options.messages, options.size).await?;
    let published_per_second = options.messages as f64 / begun.elapsed().as_secs_f64();
    println!("{} messages published, {published_per_second:.0} a second", options.messages);
    let resident = resident(&mut cluster)?;
    let with = other_queue_rate(&cluster, "with", options.beside_seconds).await?;
    let restarts_ms = restart_each(&mut cluster).await?;
    let waiting = cluster.driver().await?.describe("trial").await?.counts.ready;
    let resident_after = self::resident(&mut cluster)?;
    let report = json!({
        "trial": "backlog",
        "messages": options.messages,
        "size": options.size,
        "published_per_second": published_per_second.round(),
        "resident_mib": resident,
        "resident_mib_after_restart": resident_after,
        "restart_ms": restarts_ms,
        "beside_per_second_without": without.map(f64::round),
        "beside_per_second_with": with.map(f64::round),
        "beside_share": with.zip(without).map(|(with, without)| with / without),
        "waiting_after_restarts": waiting,
        "ok": waiting == options.messages,
    });
    println!("{report}");
    Ok(waiting == options.messages)
}

/// The throughput of a separate queue, in messages per second.
async fn other_queue_rate(cluster: &Cluster, name: &str, seconds: u64) -> Result<Option<f64>> {
    if seconds == 0 {
        return Ok(None);
    }
    let rate = throughput::measure(cluster, throughput::PROBE, seconds).await?.messages_per_second;
    println!("{name} the backlog, another queue handles {rate:.0} messages/s");
    Ok(Some(rate))
}

/// Kills and restarts each broker in turn. Returns the milliseconds until each was ready again.
async fn restart_each(cluster: &mut Cluster) -> Result<Vec<u64>> {
    let mut restarts_ms = Vec::new();
    for id in [1, 2, 3] {
        cluster.whole(&["trial"]).await?;
        cluster.broker(id).kill()?;
        let begun = Instant::now();
        cluster.broker(id).start()?;
        cluster.broker(id).ready().await?;
        let took = begun.elapsed().as_millis() as u64;
        println!("broker {id} was ready again after {took} ms");
        restarts_ms.push(took);
    }
    cluster.whole(&["trial"]).await?;
    Ok(restarts_ms)
}

pub async fn churn(mut cluster: Cluster, options: &ChurnOptions) -> Result<bool> {
    let driver = cluster.driver().await?;
    driver.declare_queue("idle", 3, None).await?;
    driver.declare_queue("busy", 3, None).await?;
    publish(&driver, "idle", options.idle, options.size).await?;
    let consumer = tokio::spawn(drain(cluster.driver().await?, options.messages));
    let producer = cluster.driver().await?;
    let (messages, size) = (options.messages, options.size);
    let publishing = tokio::spawn(async move { publish(&producer, "busy", messages, size).await });
    let mut disk_peak = vec![0; cluster.brokers().len()];
    while !consumer.is_finished() {
        for (peak, broker) in disk_peak.iter_mut().zip(cluster.brokers()) {
            *peak = broker.disk_bytes()?.max(*peak);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    publishing.await??;
    consumer.await??;
    let live = options.idle * options.size as u64;
    let limit = 2 * live + (1 << 30);
    let idle = driver.describe("idle").await?.counts.ready;
    let ok = idle == options.idle && disk_peak.iter().all(|&peak| peak <= limit);
    let mib = |bytes: u64| bytes >> 20;
    let report = json!({
        "trial": "churn",
        "idle": options.idle,
        "messages": options.messages,
        "size": options.size,
        "disk_most_mib": disk_peak.iter().map(|&peak| mib(peak)).collect::<Vec<_>>(),
        "disk_limit_mib": mib(limit),
        "idle_after": idle,
        "ok": ok,
    });
    println!("{report}");
    Ok(ok)
}

/// Publishes `messages` messages and waits for their confirms.
pub async fn publish(driver: &Driver, queue: &str, messages: u64, size: usize) -> Result<()> {
    let sender = driver.producer(&format!("trial-{queue}"), "", queue, WINDOW).await?;
    let (pending, mut receipts) = mpsc::channel::<Pending>(WINDOW);
    let waiting = tokio::spawn(async move {
        while let Some(receipt) = receipts.recv().await {
            receipt.outcome().await.map_err(|failure| anyhow::anyhow!(failure.why))?;
        }
        anyhow::Ok(())
    });
    let body = Bytes::from(vec![b'x'; size]);
    for _ in 0..messages {
        let receipt =
            sender.send(body.clone()).await.map_err(|failure| anyhow::anyhow!(failure.why))?;
        if pending.send(receipt).await.is_err() {
            break;
        }
    }
    drop(pending);
    waiting.await??;
    sender.close().await;
    Ok(())
}

/// Consumes and acks `messages` messages of the queue `busy`.
pub async fn drain(driver: Driver, messages: u64) -> Result<()> {
    let mut inbox =
        driver.consumer("busy", 2_000).await.map_err(|failure| anyhow::anyhow!(failure.why))?;
    let mut last = None;
    for _ in 0..messages {
        last = Some(inbox.next().await.context("the consumer was detached")?.ack());
    }
    if let Some(last) = last {
        last.await.map_err(|failure| anyhow::anyhow!(failure.why))?;
    }
    inbox.close().await;
    Ok(())
}

/// Resident memory of each broker in MiB.
fn resident(cluster: &mut Cluster) -> Result<Vec<u64>> {
    cluster.brokers().iter().map(|broker| Ok(broker.resident_bytes()? >> 20)).collect()
}

//! The cost of a backlog: memory, restart time and another queue's throughput.

use std::time::Instant;

use anyhow::Result;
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

/// Publishes `messages` messages and waits for their confirms.
async fn publish(driver: &Driver, queue: &str, messages: u64, size: usize) -> Result<()> {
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

/// Resident memory of each broker in MiB.
fn resident(cluster: &mut Cluster) -> Result<Vec<u64>> {
    cluster.brokers().iter().map(|broker| Ok(broker.resident_bytes()? >> 20)).collect()
}

//! How fast redundancy returns: a follower's catch-up beside an idle backlog, and the replacement of
//! a broker that holds many small replicas.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bellwether_bench::workload::Workload;
use bellwether_client::BrokerId;
use bellwether_client::admin::Drain;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::eventually::eventually;
use bytes::Bytes;
use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;

use super::backlog::{drain, publish};
use super::throughput;

const MESSAGE_BYTES: usize = 1_024;
/// The interval at which the busy queue's producer sends what is due.
const PACE: Duration = Duration::from_millis(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
/// Concurrent declarations.
const CONCURRENCY: usize = 64;

#[derive(Debug, Args)]
pub struct CatchUpOptions {
    /// Size of the idle backlog, in MiB
    #[arg(long, default_value_t = 200)]
    backlog_mib: u64,
    /// Seconds for which the follower is down
    #[arg(long, default_value_t = 30)]
    away_seconds: u64,
    /// Messages per second on the busy queue [default: half of the measured top rate]
    #[arg(long)]
    rate: Option<u32>,
}

#[derive(Debug, Args)]
pub struct ReplaceOptions {
    /// Number of queues, with three replicas and one message each
    #[arg(long, default_value_t = 1_000)]
    queues: u64,
    /// Stop after this many seconds, and report the replicas moved until then
    #[arg(long, default_value_t = 1_800)]
    seconds_max: u64,
}

pub async fn catch_up(mut cluster: Cluster, options: &CatchUpOptions) -> Result<bool> {
    let driver = cluster.driver().await?;
    let rate = match options.rate {
        Some(rate) => f64::from(rate),
        None => top_rate(&cluster).await? / 2.0,
    };
    driver.declare_queue("idle", 3, None).await?;
    driver.declare_queue("busy", 3, None).await?;
    let backlog = (options.backlog_mib << 20) / MESSAGE_BYTES as u64;
    publish(&driver, "idle", backlog, MESSAGE_BYTES).await?;
    let leaders = [cluster.leader_of("idle").await?, cluster.leader_of("busy").await?];
    let follower = (1..=2).find(|id| !leaders.contains(id)).unwrap_or(3);
    let consumer = tokio::spawn(drain(cluster.driver().await?, u64::MAX));
    let producer = tokio::spawn(publish_at(cluster.driver().await?, rate));
    cluster.broker(follower).kill()?;
    // The follower misses something of the idle queue too, which must not cost it the backlog.
    let late = driver.producer("trial-late", "", "idle", 1).await?;
    late.confirm(Bytes::from_static(b"late")).await?;
    tokio::time::sleep(Duration::from_secs(options.away_seconds)).await;
    let missed = driver.describe("busy").await?.counts.enqueued;
    let begun = Instant::now();
    cluster.broker(follower).start()?;
    cluster.broker(follower).ready().await?;
    let ready = begun.elapsed();
    eventually("both replicas to be in sync", CATCH_UP_TIMEOUT, async || {
        for queue in ["idle", "busy"] {
            ensure!(driver.describe(queue).await?.is_whole(), "{queue} lacks a replica");
        }
        Ok(())
    })
    .await?;
    let in_sync = begun.elapsed();
    for load in [producer, consumer] {
        load.abort();
        load.await
            .or_else(|error| if error.is_cancelled() { Ok(Ok(())) } else { Err(error) })??;
    }
    let follower = cluster.broker(follower);
    let ok = driver.describe("idle").await?.counts.ready == backlog + 1;
    let report = json!({
        "trial": "catch-up",
        "backlog_mib": options.backlog_mib,
        "rate": rate.round(),
        "missed_messages": missed,
        "ready_ms": ready.as_millis() as u64,
        "in_sync_ms": in_sync.as_millis() as u64,
        "snapshots": follower.metric("bellwether_snapshots_received_total").await?,
        "ok": ok,
    });
    println!("{report}");
    Ok(ok)
}

async fn top_rate(cluster: &Cluster) -> Result<f64> {
    let workload = Workload { payload: MESSAGE_BYTES, ..throughput::PROBE };
    Ok(throughput::measure(cluster, workload, 5).await?.messages_per_second)
}

/// Publishes `rate` messages per second to the busy queue until the task is aborted.
async fn publish_at(driver: Driver, rate: f64) -> Result<()> {
    let sender = driver.producer("trial-busy", "", "busy", 2_000).await?;
    let (body, begun, mut sent) = (Bytes::from(vec![b'x'; MESSAGE_BYTES]), Instant::now(), 0.0);
    loop {
        let (due, mut last) = (begun.elapsed().as_secs_f64() * rate, None);
        while sent < due {
            last = Some(sender.send(body.clone()).await?);
            sent += 1.0;
        }
        if let Some(last) = last {
            last.outcome().await?;
        }
        tokio::time::sleep(PACE).await;
    }
}

pub async fn replace_broker(mut cluster: Cluster, options: &ReplaceOptions) -> Result<bool> {
    let driver = &cluster.driver().await?;
    let declared = stream::iter(0..options.queues).map(async |number| {
        let name = format!("small-{number}");
        driver.declare_queue(&name, 3, None).await?;
        publish(driver, &name, 1, MESSAGE_BYTES).await
    });
    declared.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    let leaving = BrokerId(3);
    driver.client().drain(leaving, Some(Drain::Copies)).await?;
    cluster.add_broker().await?;
    let begun = Instant::now();
    let left = loop {
        let status = driver.client().cluster_status().await?;
        let holder = status.brokers.iter().find(|one| one.address.broker == leaving);
        let left = holder.map_or(options.queues, |one| one.copies);
        if left == 0 || begun.elapsed().as_secs() >= options.seconds_max {
            break left;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let (moved, seconds) = (options.queues - left, begun.elapsed().as_secs_f64());
    let ok = driver.describe("small-0").await?.counts.ready == 1;
    let report = json!({
        "trial": "replace-broker",
        "queues": options.queues,
        "moved": moved,
        "seconds": seconds,
        "moved_per_second": moved as f64 / seconds,
        "ok": ok,
    });
    println!("{report}");
    Ok(ok)
}

//! Kills a broker that leads thousands of queues, and measures the time until every queue has a
//! leader and accepts messages again.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_client::BrokerId;
use bellwether_client::admin::{ClusterStatus, Drain};
use bellwether_integration_tests::broker::Broker;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::eventually::eventually;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Concurrent declarations.
const CONCURRENCY: usize = 64;
/// The interval between status requests during the failover. Each request visits every queue.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Leaderships wait 5 s before they move, and the cluster's queues are counted at the same
/// interval.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// The timeout of every wait.
const TIMEOUT: Duration = Duration::from_mins(5);
/// The broker that leads all or half of the queues, and is killed.
const KILLED: BrokerId = BrokerId(1);
/// The broker that leads no queue before the kill.
const IDLE: BrokerId = BrokerId(2);

/// The share of the queues that the killed broker leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Share {
    All,
    Half,
}

impl Share {
    /// Whether the leaderships are in place. An even spread may be off by up to two.
    fn is_led(self, status: &ClusterStatus, all: u64) -> bool {
        let (killed, idle) = (led_by(status, KILLED), led_by(status, IDLE));
        idle == 0
            && match self {
                Share::All => killed == all,
                Share::Half => killed.abs_diff(all / 2) <= 2,
            }
    }
}

#[derive(Debug, Args)]
pub struct Options {
    /// Number of queues, with three replicas each
    #[arg(long, default_value_t = 5_000)]
    queues: u32,
    /// Seconds for which the brokers' idle CPU use is measured before the kill
    #[arg(long, default_value_t = 0)]
    idle_seconds: u64,
    /// The share of the queues that the killed broker leads
    #[arg(long, value_enum, default_value_t = Share::All)]
    led: Share,
    /// Number of queues that receive a test message after the failover
    #[arg(long, default_value_t = 100)]
    samples: u32,
}

pub async fn run(mut cluster: Cluster, options: &Options, dir: Option<&Path>) -> Result<bool> {
    let driver = cluster.driver().await?;
    let begun = Instant::now();
    declare(&driver, options.queues).await?;
    let declared = begun.elapsed();
    println!("{} queues were declared in {declared:?}", options.queues);

    let all = u64::from(options.queues);
    let idle = Duration::from_secs(options.idle_seconds);
    let mut idle_cpu_percent = Vec::new();
    if !idle.is_zero() {
        until(&driver, "every queue to be fully replicated", |status| {
            status.queues_under_replicated == 0
        })
        .await?;
        idle_cpu_percent = cpu_percent_of(&mut cluster, idle).await?;
        println!("idle CPU over {idle:?}, in percent of a core: {idle_cpu_percent:.2?}");
    }
    let led_by_killed = gather_leaderships(&mut cluster, &driver, options.led, all).await?;
    println!("broker {KILLED} leads {led_by_killed} of them");

    cluster.broker(KILLED.0).kill()?;
    let begun = Instant::now();
    let led_again = led_again(&driver, all).await?;
    println!("every queue was led again after {led_again:?}");
    if let Some(dir) = dir {
        cluster.ensemble().keep_logs(dir)?;
    }
    let step = (options.queues / options.samples.max(1)).max(1);
    for queue in (0..options.queues).step_by(step as usize) {
        let name = name(queue);
        let sender = driver.producer(&format!("trial-{name}"), "", &name, 1).await?;
        let confirmed = sender.confirm(Bytes::from_static(b"still there")).await;
        confirmed.map_err(|failure| anyhow::anyhow!("{name}: {}", failure.why))?;
        sender.close().await;
    }
    let report = json!({
        "trial": "many-queues",
        "queues": options.queues,
        "declared_ms": declared.as_millis() as u64,
        "idle_cpu_percent": idle_cpu_percent,
        "led_by_killed": led_by_killed,
        "led_again_ms": led_again.as_millis() as u64,
        "samples_confirmed_after_ms": begun.elapsed().as_millis() as u64,
        "ok": true,
    });
    println!("{report}");
    Ok(true)
}

/// Drains other brokers until [`KILLED`] leads its share. Returns the number of queues that it
/// leads.
async fn gather_leaderships(
    cluster: &mut Cluster,
    driver: &Driver,
    share: Share,
    all: u64,
) -> Result<u64> {
    let brokers = cluster.brokers().iter().map(|one| BrokerId(one.id()));
    let mut drained: Vec<BrokerId> = brokers.filter(|broker| *broker != KILLED).collect();
    if share == Share::Half {
        drained = vec![IDLE];
    }
    for broker in drained {
        driver.client().drain(broker, Some(Drain::Leaderships)).await?;
    }
    until(driver, "the broker that is to be killed to lead its share", |status| {
        share.is_led(status, all) && status.queues_under_replicated == 0
    })
    .await?;
    Ok(led_by(&driver.client().cluster_status().await?, KILLED))
}

/// Measures the time until the surviving brokers lead every queue.
async fn led_again(driver: &Driver, all: u64) -> Result<Duration> {
    let begun = Instant::now();
    let mut led = 0;
    while led < all {
        ensure!(begun.elapsed() < TIMEOUT, "only {led} of {all} queues are led again");
        tokio::time::sleep(POLL_INTERVAL).await;
        // The broker that is asked may be the one that died.
        if let Ok(status) = driver.client().cluster_status().await {
            led = leads(&status, |broker| broker != KILLED);
        }
    }
    Ok(begun.elapsed())
}

/// Each broker's CPU use during `time`, in percent of one core.
async fn cpu_percent_of(cluster: &mut Cluster, time: Duration) -> Result<Vec<f64>> {
    let used = |cluster: &mut Cluster| {
        cluster.brokers().iter().map(Broker::cpu_time).collect::<Result<Vec<Duration>>>()
    };
    // Let the work caused by the last declarations finish first.
    tokio::time::sleep(SETTLE_TIME).await;
    let before = used(cluster)?;
    tokio::time::sleep(time).await;
    let after = used(cluster)?;
    let spent = after.iter().zip(&before).map(|(after, before)| *after - *before);
    Ok(spent.map(|spent| 100.0 * spent.as_secs_f64() / time.as_secs_f64()).collect())
}

/// Declares the queues concurrently.
pub async fn declare(driver: &Driver, queues: u32) -> Result<()> {
    let permits = Arc::new(Semaphore::new(CONCURRENCY));
    let mut declaring = JoinSet::new();
    for queue in 0..queues {
        let permit = Arc::clone(&permits).acquire_owned().await?;
        let driver = driver.clone();
        declaring.spawn(async move {
            let declared = driver.declare_queue(&name(queue), 3, None).await;
            drop(permit);
            declared
        });
    }
    while let Some(declared) = declaring.join_next().await {
        declared.context("a declaration task failed")??;
    }
    Ok(())
}

async fn until(driver: &Driver, fact: &str, holds: impl Fn(&ClusterStatus) -> bool) -> Result<()> {
    eventually(fact, TIMEOUT, async || {
        let status = driver.client().cluster_status().await?;
        ensure!(holds(&status), "{status:?}");
        Ok(())
    })
    .await
}

fn led_by(status: &ClusterStatus, broker: BrokerId) -> u64 {
    leads(status, |one| one == broker)
}

fn leads(status: &ClusterStatus, is_counted: impl Fn(BrokerId) -> bool) -> u64 {
    let brokers = status.brokers.iter().filter(|broker| is_counted(broker.address.broker));
    brokers.map(|broker| broker.leads).sum()
}

fn name(queue: u32) -> String {
    format!("q{queue:05}")
}

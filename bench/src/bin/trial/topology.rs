//! Thousands of queues, exchanges and bindings: the time to declare them, and to recover them after
//! a restart of all brokers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_client::ExchangeKind;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::eventually::eventually;
use clap::Args;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Concurrent declarations.
const CONCURRENCY: usize = 64;
/// The timeout for the recovery.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, Args)]
pub struct Options {
    /// Number of queues, with three replicas each
    #[arg(long, default_value_t = 2_000)]
    queues: u32,
    /// Topic exchanges
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    exchanges: u32,
    /// Bindings per queue, each to a different exchange
    #[arg(long, default_value_t = 10)]
    bindings: u32,
    /// Messages published at the end to verify the bindings
    #[arg(long, default_value_t = 100)]
    samples: u32,
}

impl Options {
    /// The exchange of a queue's binding, and its pattern.
    fn binding(self, queue: u32, binding: u32) -> (String, String) {
        let exchange = (queue + binding * 7) % self.exchanges;
        (format!("x{exchange:04}"), format!("order.{queue}.{binding}.#"))
    }
}

pub async fn run(mut cluster: Cluster, options: Options) -> Result<bool> {
    let driver = cluster.driver().await?;
    let begun = Instant::now();
    for_each_concurrently(&driver, options.exchanges, move |driver, number| async move {
        let name = format!("x{number:04}");
        Ok(driver.client().declare_exchange(&name, ExchangeKind::Topic).await?)
    })
    .await?;
    for_each_concurrently(&driver, options.queues, move |driver, queue| async move {
        driver.declare_queue(&name(queue), 3, None).await?;
        for binding in 0..options.bindings {
            let (exchange, key) = options.binding(queue, binding);
            driver.bind(&exchange, &name(queue), &key).await?;
        }
        Ok(())
    })
    .await?;
    let declared = begun.elapsed();
    let bindings = options.queues * options.bindings;
    println!(
        "{} queues, {} exchanges and {bindings} bindings were declared in {declared:?}",
        options.queues, options.exchanges,
    );

    for id in cluster.brokers().iter().map(|broker| broker.id()).collect::<Vec<_>>() {
        cluster.broker(id).kill()?;
    }
    let begun = Instant::now();
    cluster.start_brokers().await?;
    let driver = cluster.driver().await?;
    eventually("every queue to be fully replicated", TIMEOUT, async || {
        let status = driver.client().cluster_status().await?;
        let replicated = status.queues == u64::from(options.queues)
            && status.queues_without_leader + status.queues_under_replicated == 0;
        ensure!(replicated, "{status:?}");
        Ok(())
    })
    .await?;
    let back = begun.elapsed();
    println!("all brokers were killed and started: all queues recovered after {back:?}");
    let step = (options.queues / options.samples.max(1)).max(1);
    for queue in (0..options.queues).step_by(step as usize) {
        let (exchange, key) = options.binding(queue, queue % options.bindings);
        let key = key.replace('#', "new");
        let producer = driver.client().producer().exchange(&exchange).routing_key(&key).mandatory();
        let producer = producer.start().await?;
        producer.send("still bound").await?.await.with_context(|| name(queue))?;
        producer.close().await?;
        let ready = driver.describe(&name(queue)).await?.counts.ready;
        ensure!(ready == 1, "queue {} has {ready} messages, not the one sent to it", name(queue));
    }
    let report = json!({
        "trial": "topology",
        "queues": options.queues,
        "exchanges": options.exchanges,
        "bindings": bindings,
        "declared_ms": declared.as_millis() as u64,
        "back_ms": back.as_millis() as u64,
        "ok": true,
    });
    println!("{report}");
    Ok(true)
}

/// Runs `make` for each number in `0..count`, [`CONCURRENCY`] at a time.
async fn for_each_concurrently<F: Future<Output = Result<()>> + Send + 'static>(
    driver: &Driver,
    count: u32,
    make: impl Fn(Driver, u32) -> F,
) -> Result<()> {
    let permits = Arc::new(Semaphore::new(CONCURRENCY));
    let mut running = JoinSet::new();
    for number in 0..count {
        let permit = Arc::clone(&permits).acquire_owned().await?;
        let one = make(driver.clone(), number);
        running.spawn(async move {
            let done = one.await;
            drop(permit);
            done
        });
    }
    while let Some(done) = running.join_next().await {
        done.context("a declaration task failed")??;
    }
    Ok(())
}

fn name(queue: u32) -> String {
    format!("q{queue:05}")
}

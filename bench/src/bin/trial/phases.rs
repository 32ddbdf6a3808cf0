//! The phases that several trials share: rates with their CPU use, and memory.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_bench::load::cpu::CpuTime;
use bellwether_client::{Client, Message};
use bellwether_integration_tests::cluster::Cluster;
use serde::Serialize;

pub const BODY_BYTES: usize = 100;
pub const WINDOW: usize = 2_000;
pub const PREFETCH: u32 = 4_000;
/// How many messages a producer may be ahead of its consumer, so that no backlog builds up.
const LAG_MAX: u64 = 50_000;
/// The time that a consumer has to catch up with its producer.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);

/// When a producer stops.
#[derive(Clone, Copy)]
pub enum Limit {
    Messages(u64),
    Time(Duration),
}

/// A message rate, and the CPU use during it in percent of one core.
#[derive(Clone, Debug, Serialize)]
pub struct Rate {
    pub per_second: f64,
    broker_cpu_percent: Vec<u64>,
    client_cpu_percent: u64,
}

/// Measures a [`Rate`].
pub struct Meter {
    began: Instant,
    brokers: Vec<(u32, Duration)>,
    client: Duration,
}

impl Meter {
    pub fn start(cluster: &mut Cluster) -> Result<Meter> {
        let mut brokers = Vec::new();
        for broker in cluster.brokers().iter().filter(|broker| broker.is_running()) {
            let process = broker.process_id()?;
            brokers.push((process, CpuTime::read(&[process])?.servers));
        }
        Ok(Meter { began: Instant::now(), brokers, client: CpuTime::read(&[])?.load })
    }

    pub fn finish(self, messages: u64) -> Result<Rate> {
        let seconds = self.began.elapsed().as_secs_f64();
        let percent = |time: Duration| (100.0 * time.as_secs_f64() / seconds).round() as u64;
        let mut broker_cpu_percent = Vec::new();
        for (process, before) in self.brokers {
            broker_cpu_percent.push(percent(CpuTime::read(&[process])?.servers - before));
        }
        Ok(Rate {
            per_second: (messages as f64 / seconds).round(),
            broker_cpu_percent,
            client_cpu_percent: percent(CpuTime::read(&[])?.load - self.client),
        })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rate { per_second, broker_cpu_percent: brokers, client_cpu_percent: client } = self;
        let total = brokers.iter().sum::<u64>() + client;
        let available = 100 * std::thread::available_parallelism().map_or(1, usize::from);
        write!(
            f,
            "{per_second:.0} messages/s; CPU %: brokers {brokers:?}, client {client}, \
             together {total} of {available}"
        )
    }
}

impl Limit {
    fn is_reached(self, began: Instant, sent: u64) -> bool {
        match self {
            Limit::Messages(messages) => sent >= messages,
            Limit::Time(time) => began.elapsed() >= time,
        }
    }
}

/// The rate of confirms into a queue without consumers. `message` builds the nth message.
pub async fn publish_rate(
    cluster: &mut Cluster,
    queue: &str,
    limit: Limit,
    message: impl FnMut(u64) -> Result<Message>,
) -> Result<Rate> {
    let driver = cluster.driver().await?;
    let meter = Meter::start(cluster)?;
    meter.finish(publish(driver.client(), queue, limit, None, message).await?)
}

/// The rate from a producer to a consumer that acks each message. The queue must be empty.
pub async fn delivery_rate(
    cluster: &mut Cluster,
    queue: &str,
    time: Duration,
    message: impl FnMut(u64) -> Result<Message>,
) -> Result<Rate> {
    let (producing, consuming) = (cluster.driver().await?, cluster.driver().await?);
    let mut consumer = consuming.client().consumer(queue).prefetch(PREFETCH).start().await?;
    let consumed = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&consumed);
    let consumer = tokio::spawn(async move {
        while let Some(Ok(delivery)) = consumer.next().await {
            // A failed ack or consumer leaves messages in the queue, which is checked below.
            drop(delivery.ack());
            counter.fetch_add(1, Ordering::Relaxed);
        }
    });
    let meter = Meter::start(cluster)?;
    let limit = Limit::Time(time);
    let sent = publish(producing.client(), queue, limit, Some(&consumed), message).await?;
    wait_for_count(&consumed, sent).await?;
    let rate = meter.finish(sent)?;
    cluster.until(queue, "empty", |seen| seen.counts.ready + seen.counts.delivered == 0).await?;
    consumer.abort();
    Ok(rate)
}

pub fn median(mut rates: Vec<Rate>) -> Result<Rate> {
    rates.sort_by(|a, b| a.per_second.total_cmp(&b.per_second));
    rates.get(rates.len() / 2).cloned().context("no rate was measured")
}

/// The resident memory of each broker in MiB, or 0 if it is not running.
pub fn resident_mib(cluster: &mut Cluster) -> Result<Vec<u64>> {
    let brokers = cluster.brokers().iter();
    brokers.map(|it| Ok(if it.is_running() { it.resident_bytes()? >> 20 } else { 0 })).collect()
}

/// How many MiB each broker's resident memory exceeds `empty` by.
pub fn growth_mib(cluster: &mut Cluster, empty: &[u64]) -> Result<Vec<u64>> {
    let now = resident_mib(cluster)?;
    Ok(now.iter().zip(empty).map(|(now, empty)| now.saturating_sub(*empty)).collect())
}

/// Publishes up to `limit`, waits for the confirms, and returns their number.
async fn publish(
    client: &Client,
    queue: &str,
    limit: Limit,
    consumed: Option<&AtomicU64>,
    mut message: impl FnMut(u64) -> Result<Message>,
) -> Result<u64> {
    let producer = client.producer().to_queue(queue).window(WINDOW).start().await?;
    let (began, mut sent) = (Instant::now(), 0);
    while !limit.is_reached(began, sent) {
        if let Some(consumed) = consumed {
            wait_for_count(consumed, sent.saturating_sub(LAG_MAX)).await?;
        }
        // `close` reports failed publishes.
        drop(producer.send(message(sent)?).await?);
        sent += 1;
    }
    producer.close().await?;
    Ok(sent)
}

async fn wait_for_count(consumed: &AtomicU64, count: u64) -> Result<()> {
    let mut since = None;
    while consumed.load(Ordering::Relaxed) < count {
        let waited = since.get_or_insert_with(Instant::now).elapsed();
        ensure!(waited < CATCH_UP_TIMEOUT, "the consumer got {consumed:?} of {count} messages");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

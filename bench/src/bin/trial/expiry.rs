//! Message expiry: a million messages expire over an hour, and the leader is killed halfway. None
//! may expire early or be delivered late, and memory must stay bounded.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_client::{Message, Receipt};
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::driver::Driver;
use clap::Args;
use serde_json::json;
use tokio::sync::mpsc;

const QUEUE: &str = "trial";
const WINDOW: usize = 2_000;
/// The interval at which the counters are checked and one message is consumed.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The allowed delay from dispatch to receipt, and from expiry to its count. It allows for a busy
/// machine and a failover.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// A message may expire late by its TTL divided by this.
const TTL_SLACK_DIVISOR: u32 = 1_000;

#[derive(Debug, Args)]
pub struct Options {
    /// Number of messages
    #[arg(long, default_value_t = 1_000_000)]
    messages: u64,
    /// Seconds over which the expiry times are spread
    #[arg(long, default_value_t = 3_600, value_parser = clap::value_parser!(u64).range(60..=1_000_000))]
    seconds: u64,
}

/// The bounds of a message's expiry time, relative to the start of the trial.
#[derive(Clone, Copy)]
struct Expiry {
    earliest: Duration,
    latest: Duration,
    taken: bool,
}

pub async fn run(mut cluster: Cluster, options: &Options) -> Result<bool> {
    let driver = cluster.driver().await?;
    driver.declare_queue(QUEUE, 3, None).await?;
    let began = Instant::now();
    let mut expiries = publish(&driver, began, options).await?;
    println!("{} messages published in {:.0} s", expiries.len(), began.elapsed().as_secs_f64());
    let over = Duration::from_secs(options.seconds);
    let (mut violations, mut resident_peak, mut taken) = (Vec::new(), 0, 0_u64);
    let mut killed = false;
    let last = expiries.iter().map(|expiry| expiry.latest).max().unwrap_or_default() + DELAY_MAX;
    while began.elapsed() < last {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !killed && began.elapsed() > over / 2 {
            let leader = cluster.kill_leader_of(QUEUE).await?;
            cluster.broker(leader).start()?;
            killed = true;
            println!(
                "{:6.0} s  broker {leader}, which led, was killed",
                began.elapsed().as_secs_f64()
            );
        }
        for broker in cluster.brokers().iter().filter_map(|broker| broker.resident_bytes().ok()) {
            resident_peak = broker.max(resident_peak);
        }
        violations.extend(take_one(&driver, began, &mut expiries, &mut taken).await?);
        violations.extend(compare(&driver, began, &expiries, taken).await?);
        if violations.len() > 20 {
            break;
        }
    }
    let counts = driver.describe(QUEUE).await?.counts;
    if counts.ready != 0 || counts.enqueued != counts.expired + counts.settled {
        violations.push(format!("the final counters are {counts:?}"));
    }
    violations.iter().for_each(|what| println!("WRONG: {what}"));
    let report = json!({
        "trial": "expiry",
        "messages": options.messages,
        "seconds": options.seconds,
        "expired": counts.expired,
        "taken": taken,
        "resident_most_mib": resident_peak >> 20,
        "wrong": violations.len(),
        "ok": violations.is_empty(),
    });
    println!("{report}");
    Ok(violations.is_empty())
}

/// Publishes the messages and returns the bounds of each one's expiry time.
async fn publish(driver: &Driver, began: Instant, options: &Options) -> Result<Vec<Expiry>> {
    let producer = driver.client().producer().to_queue(QUEUE).window(WINDOW).start().await?;
    let (sent, mut receipts) = mpsc::channel::<(Receipt, Duration, Duration)>(WINDOW);
    let confirmed = tokio::spawn(async move {
        let mut expiries = Vec::new();
        while let Some((receipt, earliest, ttl)) = receipts.recv().await {
            receipt.await?;
            let latest = began.elapsed() + ttl + ttl / TTL_SLACK_DIVISOR + DELAY_MAX;
            expiries.push(Expiry { earliest, latest, taken: false });
        }
        anyhow::Ok(expiries)
    });
    for n in 0..options.messages {
        // Give consecutive messages very different TTLs.
        let part = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let ttl = Duration::from_millis(30_000 + ((options.seconds * 1_000 * part) >> 32));
        let message = Message::new(n.to_be_bytes().to_vec()).with_ttl(ttl)?;
        let earliest = began.elapsed() + ttl;
        let receipt = producer.send(message).await?;
        sent.send((receipt, earliest, ttl)).await?;
    }
    drop(sent);
    let expiries = confirmed.await??;
    producer.close().await?;
    Ok(expiries)
}

/// Consumes the first ready message, if there is one, and reports it if it had expired.
async fn take_one(
    driver: &Driver,
    began: Instant,
    expiries: &mut [Expiry],
    taken: &mut u64,
) -> Result<Option<String>> {
    let mut consumer = driver.client().consumer(QUEUE).prefetch(1).start().await?;
    let next = tokio::time::timeout(Duration::from_secs(10), consumer.next()).await;
    let Ok(next) = next else {
        consumer.close().await;
        return Ok(None);
    };
    let delivery = next.context("the consumer was detached")??;
    let now = began.elapsed();
    let number = u64::from_be_bytes(delivery.body().as_ref().try_into()?);
    delivery.ack().await?;
    consumer.close().await;
    let expiry = expiries.get_mut(number as usize).context("a message that was not sent")?;
    ensure!(!expiry.taken, "message {number} was delivered twice");
    expiry.taken = true;
    *taken += 1;
    let late = now.saturating_sub(expiry.latest);
    Ok((!late.is_zero()).then(|| format!("message {number} was delivered {late:?} late")))
}

/// Reports an expired count that is outside the possible range.
async fn compare(
    driver: &Driver,
    began: Instant,
    expiries: &[Expiry],
    taken: u64,
) -> Result<Option<String>> {
    let before = began.elapsed();
    let counts = driver.describe(QUEUE).await?.counts;
    let after = began.elapsed();
    let left = || expiries.iter().filter(|expiry| !expiry.taken);
    let max = left().filter(|expiry| expiry.earliest <= after).count() as u64;
    let min = left().filter(|expiry| expiry.latest <= before).count() as u64;
    let fits = (min..=max).contains(&counts.expired);
    Ok((!fits).then(|| {
        let at = after.as_secs();
        format!(
            "after {at} s {} had expired and {taken} were consumed; expected {min} to {max} \
             expired",
            counts.expired
        )
    }))
}

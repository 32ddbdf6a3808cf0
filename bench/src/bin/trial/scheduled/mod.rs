//! Scheduled messages: the memory of a scheduled backlog and its effect on another queue, the
//! publish rate relative to plain messages, and how late messages arrive.

mod lateness;

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use bellwether_client::Message;
use bellwether_integration_tests::cluster::Cluster;
use bytes::Bytes;
use clap::{Args, value_parser};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::phases::{self, BODY_BYTES, Limit, Rate};

const BACKLOG: &str = "scheduled";
const OTHER: &str = "other";
/// From an hour to 30 days, so that no message becomes due during the trial.
const DELAYS_MS: Range<u64> = 3_600_000..30 * 86_400_000;

#[derive(Debug, Args)]
pub struct Options {
    /// Scheduled messages in the backlog
    #[arg(long, default_value_t = 10_000_000)]
    messages: u64,
    /// Measurements of each rate; the median counts
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per measurement
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
}

pub async fn run(mut cluster: Cluster, options: &Options) -> Result<bool> {
    let driver = cluster.driver().await?;
    let time = Duration::from_secs(options.seconds);
    let empty = phases::resident_mib(&mut cluster)?;
    declare(&cluster, OTHER).await?;
    declare(&cluster, BACKLOG).await?;
    // A warm-up, or a slow start would flatter the ratio.
    phases::delivery_rate(&mut cluster, OTHER, time / 2, plain).await?;
    let without = other_queue_rate(&mut cluster, "without", options).await?;

    let limit = Limit::Messages(options.messages);
    let fill = phases::publish_rate(&mut cluster, BACKLOG, limit, randomly_delayed()).await?;
    let growth = phases::growth_mib(&mut cluster, &empty)?;
    println!("filling the backlog: {fill}\nMiB over the empty brokers: {growth:?}");
    let with = other_queue_rate(&mut cluster, "with", options).await?;
    let growth_after = phases::growth_mib(&mut cluster, &empty)?;
    let beside_share = with.per_second / without.per_second;
    println!("the other queue keeps {beside_share:.2} of its rate");

    // The top rate is that of a plain queue with a consumer.
    let lateness = lateness::measure(&mut cluster, OTHER, without.per_second / 10.0, time).await?;
    let waiting = driver.client().scheduled(BACKLOG, None, 0).await?.total;
    driver.client().delete(BACKLOG).await?;

    let (plain, delayed) = compare_publish_rates(&mut cluster, options).await?;
    let publish_share = delayed.per_second / plain.per_second;
    println!("publishing with random delays keeps {publish_share:.2} of the plain rate");

    let ok = waiting == options.messages && lateness.early == 0;
    let report = json!({
        "trial": "scheduled",
        "messages": waiting,
        "fill": fill,
        "empty_mib": empty,
        "growth_mib": growth,
        "growth_mib_after_load": growth_after,
        "beside_without": without,
        "beside_with": with,
        "beside_share": beside_share,
        "publish_plain": plain,
        "publish_delayed": delayed,
        "publish_share": publish_share,
        "lateness_over_confirm_p99_ms": lateness.late_p99_ms - lateness.confirm_p99_ms,
        "lateness": lateness,
        "ok": ok,
    });
    println!("{report}");
    Ok(ok)
}

async fn declare(cluster: &Cluster, queue: &str) -> Result<()> {
    cluster.driver().await?.declare_queue(queue, 3, None).await?;
    cluster.whole(&[queue]).await
}

async fn other_queue_rate(cluster: &mut Cluster, name: &str, options: &Options) -> Result<Rate> {
    let time = Duration::from_secs(options.seconds);
    let mut rates = Vec::new();
    for _ in 0..options.rounds {
        let rate = phases::delivery_rate(cluster, OTHER, time, plain).await?;
        println!("another queue, {name} the backlog: {rate}");
        rates.push(rate);
    }
    phases::median(rates)
}

/// The median publish rates of plain and of delayed messages, in turns, each into a new queue.
async fn compare_publish_rates(cluster: &mut Cluster, options: &Options) -> Result<(Rate, Rate)> {
    let driver = cluster.driver().await?;
    let limit = Limit::Time(Duration::from_secs(options.seconds));
    let (mut plain_rates, mut delayed_rates) = (Vec::new(), Vec::new());
    for round in 1..=options.rounds {
        for (kind, rates) in [("plain", &mut plain_rates), ("delayed", &mut delayed_rates)] {
            let queue = format!("{kind}-{round}");
            declare(cluster, &queue).await?;
            let rate = match kind {
                "plain" => phases::publish_rate(cluster, &queue, limit, plain).await?,
                _ => phases::publish_rate(cluster, &queue, limit, randomly_delayed()).await?,
            };
            driver.client().delete(&queue).await?;
            println!("publishing, {kind:7} {rate}");
            rates.push(rate);
        }
    }
    Ok((phases::median(plain_rates)?, phases::median(delayed_rates)?))
}

fn plain(_number: u64) -> Result<Message> {
    Ok(Message::new(Bytes::from_static(&[b'x'; BODY_BYTES])))
}

fn randomly_delayed() -> impl FnMut(u64) -> Result<Message> {
    let mut random = StdRng::seed_from_u64(1);
    move |n| Ok(plain(n)?.with_delay(Duration::from_millis(random.random_range(DELAYS_MS)))?)
}

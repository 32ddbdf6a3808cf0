//! Message groups: the rate of a grouped queue relative to a plain one, and the memory and failover
//! time with a backlog in many groups.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bellwether_client::{GroupBy, Message, QueueOptions};
use bellwether_integration_tests::cluster::{Cluster, HEALED_WITHIN};
use bytes::Bytes;
use clap::{Args, value_parser};
use serde_json::json;

use super::phases::{self, BODY_BYTES, Limit, Rate};

const PLAIN: &str = "plain";
const GROUPED: &str = "grouped";
const HEADER: &str = "group";

#[derive(Debug, Args)]
pub struct Options {
    /// Messages in the backlog
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1..))]
    messages: u64,
    /// Groups in the backlog
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..))]
    groups: u64,
    /// Groups while the rate is measured
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u64).range(1..))]
    active_groups: u64,
    /// Measurements of each rate; the median counts
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per measurement
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
}

pub async fn run(mut cluster: Cluster, options: &Options) -> Result<bool> {
    let driver = cluster.driver().await?;
    let empty = phases::resident_mib(&mut cluster)?;
    driver.declare_queue(PLAIN, 3, None).await?;
    let group_by = GroupBy::Header(HEADER.to_owned());
    driver.client().declare_grouped(GROUPED, &group_by, QueueOptions::default()).await?;
    cluster.whole(&[PLAIN, GROUPED]).await?;

    let (plain, grouped) = compare_rates(&mut cluster, options).await?;
    let share = grouped.per_second / plain.per_second;
    println!("{} active groups keep {share:.2} of the plain rate", options.active_groups);

    phases::publish_rate(&mut cluster, PLAIN, Limit::Messages(1), message).await?;
    let plain_failover = failover_time(&mut cluster, PLAIN).await?;
    println!("a plain queue with one message delivers {plain_failover:.0?} after the kill");
    cluster.start_brokers().await?;
    cluster.whole(&[PLAIN, GROUPED]).await?;

    let limit = Limit::Messages(options.messages);
    let fill =
        phases::publish_rate(&mut cluster, GROUPED, limit, |n| message(n % options.groups)).await?;
    let growth = phases::growth_mib(&mut cluster, &empty)?;
    println!("filling the backlog: {fill}\nMiB over the empty brokers: {growth:?}");
    let failover = failover_time(&mut cluster, GROUPED).await?;
    let growth_after = phases::growth_mib(&mut cluster, &empty)?;
    println!("the grouped queue delivers {failover:.0?} after the kill");

    let counts = driver.describe(GROUPED).await?.counts;
    let groups = driver.client().groups(GROUPED, 0).await?.count;
    let waiting = counts.ready + counts.delivered;
    let ok = waiting == options.messages && groups == options.groups.min(options.messages);
    let report = json!({
        "trial": "groups",
        "active_groups": options.active_groups,
        "plain": plain,
        "grouped": grouped,
        "rate_share": share,
        "messages": waiting,
        "groups": groups,
        "fill": fill,
        "empty_mib": empty,
        "growth_mib": growth,
        "growth_mib_after_failover": growth_after,
        "failover_ms": failover.as_millis() as u64,
        "plain_failover_ms": plain_failover.as_millis() as u64,
        "ok": ok,
    });
    println!("{report}");
    Ok(ok)
}

/// The median rates of the plain and the grouped queue, which get the same messages in turns.
async fn compare_rates(cluster: &mut Cluster, options: &Options) -> Result<(Rate, Rate)> {
    let messages = (0..options.active_groups).map(message).collect::<Result<Vec<_>>>()?;
    let nth = |n: u64| Ok(messages[n as usize % messages.len()].clone());
    let time = Duration::from_secs(options.seconds);
    let (mut plain, mut grouped) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        for (queue, rates) in [(PLAIN, &mut plain), (GROUPED, &mut grouped)] {
            let rate = phases::delivery_rate(cluster, queue, time, nth).await?;
            println!("{queue:7} {rate}");
            rates.push(rate);
        }
    }
    Ok((phases::median(plain)?, phases::median(grouped)?))
}

fn message(group: u64) -> Result<Message> {
    let body = Bytes::from_static(&[b'x'; BODY_BYTES]);
    Ok(Message::new(body).with_header(HEADER, format!("customer-{group}"))?)
}

/// Kills the queue's leader, and returns the time until an attached consumer gets a delivery from
/// the next one.
async fn failover_time(cluster: &mut Cluster, queue: &str) -> Result<Duration> {
    cluster.whole(&[queue]).await?;
    let driver = cluster.driver().await?;
    let mut consumer = driver.client().consumer(queue).prefetch(1).start().await?;
    let mut next = async || {
        let next = tokio::time::timeout(HEALED_WITHIN, consumer.next()).await;
        anyhow::Ok(next.context("no delivery")?.context("the consumer was detached")??)
    };
    // This delivery fills the prefetch, so the old leader sends no other.
    let held = next().await?;
    let leader = cluster.leader_of(queue).await?;
    let killed = Instant::now();
    cluster.broker(leader).kill()?;
    // The consumer would keep the message across the failover, and have no room for another.
    let (epoch, _requeued) = (held.epoch(), held.requeue());
    while next().await?.epoch() == epoch {}
    Ok(killed.elapsed())
}

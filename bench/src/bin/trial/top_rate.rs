//! Runs at the top rate without faults, and counts false suspicions: a busy cluster must judge no
//! broker slow and depose no leader (G18).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_bench::bellwether::Bellwether;
use bellwether_bench::load::{self, Amount};
use bellwether_bench::workload::Workload;
use bellwether_integration_tests::cluster::Cluster;
use clap::Args;
use serde_json::json;

use crate::amqp::report_crashes;
use crate::throughput::PROBE;

const ELECTIONS_PREFIX: &str = "bellwether_elections_won_total{trigger=\"";

#[derive(Debug, Args)]
pub struct Options {
    /// How long the load runs
    #[arg(long, default_value_t = 5.0)]
    minutes: f64,
    /// Queues, each with a producer and a consumer. With 1, its leader is busier than its peers
    #[arg(long, default_value_t = 3)]
    queues: usize,
    /// Message size in bytes
    #[arg(long, default_value_t = 1_024)]
    size: usize,
}

pub async fn run(mut cluster: Cluster, options: &Options) -> Result<bool> {
    let &Options { minutes, queues, size } = options;
    let workload = Workload { payload: size, queues, producers: queues, ..PROBE };
    let time = Duration::try_from_secs_f64(minutes * 60.0)?;
    let amount = Amount { warm_up: Duration::ZERO, time, backlog: 0 };
    let figures = load::run(&Bellwether::connect(&cluster).await?, workload, amount).await?;
    let mut slow_verdicts = 0;
    for broker in cluster.brokers() {
        slow_verdicts += broker.metric("bellwether_slow_verdicts_total").await? as u64;
    }
    let by_trigger = leader_changes(&mut cluster).await?;
    let leader_changes: u64 = by_trigger.values().sum();
    let ok = report_crashes(&mut cluster)? && slow_verdicts == 0 && leader_changes == 0;
    let report = json!({
        "trial": "top-rate",
        "minutes": minutes,
        "queues": queues,
        "size": size,
        "confirmed_per_second": figures.confirmed_per_second.round(),
        "confirm_p99_ms": figures.confirm_ms.p99,
        "slow_verdicts": slow_verdicts,
        "leader_changes": leader_changes,
        "leader_changes_by_trigger": by_trigger,
        "ok": ok,
    });
    println!("{report}");
    Ok(ok)
}

/// The number of elections by trigger, without the first one of each queue.
async fn leader_changes(cluster: &mut Cluster) -> Result<BTreeMap<String, u64>> {
    let mut elections = BTreeMap::new();
    for broker in cluster.brokers() {
        let page = broker.page().await?;
        for series in page.lines().filter_map(|line| line.strip_prefix(ELECTIONS_PREFIX)) {
            let (trigger, count) = series.split_once("\"} ").context("a malformed metric")?;
            *elections.entry(trigger.to_owned()).or_insert(0) += count.parse::<u64>()?;
        }
    }
    elections.retain(|_, count| *count > 0);
    ensure!(elections.remove("declared").is_some(), "the metrics count no first election");
    Ok(elections)
}

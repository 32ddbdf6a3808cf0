//! Failovers under a third-party AMQP client.

use std::time::Duration;

use anyhow::Result;
use bellwether_bench::summary::median;
use bellwether_integration_tests::amqp::third_party::{Clients, LeaderFault, Library, Report};
use bellwether_integration_tests::cluster::Cluster;
use clap::Args;
use serde_json::json;

const QUEUE: &str = "trial";
/// The broker that the clients connect to. It is never the one that fails.
const CLIENT_BROKER: u32 = 1;
/// The pause before each failover, in which the restarted broker reconnects to its peers.
const QUIET: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct FailoverOptions {
    /// Number of failovers
    #[arg(long, default_value_t = 20)]
    times: u32,
    /// What happens to the leader
    #[arg(long, value_enum, default_value = "kill")]
    fault: LeaderFault,
    /// The client library
    #[arg(long, value_enum, default_value = "pika")]
    library: Library,
}

/// Fails on an exception in a client, and on a lost, duplicated or reordered message.
pub async fn failover(mut cluster: Cluster, options: &FailoverOptions) -> Result<bool> {
    let mut clients = Clients::start(&mut cluster, options.library, CLIENT_BROKER, QUEUE).await?;
    let mut reports = Vec::new();
    for time in 1..=options.times {
        tokio::time::sleep(QUIET).await;
        let report = clients.fail_over(&mut cluster, options.fault).await?;
        let Report { confirm_gap_ms, delivery_gap_ms, .. } = report;
        println!("{time:>3}  confirms {confirm_gap_ms:.0} ms, deliveries {delivery_gap_ms:.0} ms");
        reports.push(report);
    }
    let last = clients.finish().await?;
    let confirms = || reports.iter().map(|report| report.confirm_gap_ms.round());
    let deliveries = || reports.iter().map(|report| report.delivery_gap_ms.round());
    let ok = report_crashes(&mut cluster)?;
    let report = json!({
        "trial": "amqp-failover",
        "library": options.library.name(),
        "fault": format!("{:?}", options.fault).to_lowercase(),
        "times": options.times,
        "confirmed": last.confirmed,
        "received": last.received,
        "confirm_gap_median_ms": median(confirms()),
        "confirm_gap_worst_ms": confirms().fold(0.0, f64::max),
        "delivery_gap_median_ms": median(deliveries()),
        "delivery_gap_worst_ms": deliveries().fold(0.0, f64::max),
        "ok": ok,
    });
    println!("{report}");
    Ok(ok)
}

/// Returns whether no broker crashed.
pub fn report_crashes(cluster: &mut Cluster) -> Result<bool> {
    let crashes = cluster.crashes()?;
    for crash in &crashes {
        println!("VIOLATED {crash}");
    }
    Ok(crashes.is_empty())
}

//! Throughput and confirm latency from producers through replicated queues to consumers.

use std::time::Duration;

use anyhow::Result;
use bellwether_bench::bellwether::Bellwether;
use bellwether_bench::load::{self, Amount};
use bellwether_bench::result::Figures;
use bellwether_bench::workload::{Acks, ONE_KIB, Routing, Workload};
use bellwether_integration_tests::cluster::Cluster;
use clap::Args;
use serde_json::json;

/// The load with which other trials probe a cluster: 1 KiB messages, acked one by one.
pub const PROBE: Workload = Workload { routing: Routing::OwnQueue, acks: Acks::Each, ..ONE_KIB };

#[derive(Debug, Args)]
pub struct Options {
    /// Seconds of measurement, after a warm-up of a fifth of that time
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Message size in bytes
    #[arg(long, default_value_t = 1_024)]
    size: usize,
    /// Maximum unconfirmed messages per producer; 1 sends one message at a time
    #[arg(long, default_value_t = 1_000)]
    window: usize,
    /// Queues, each with a consumer
    #[arg(long, default_value_t = 1)]
    queues: usize,
    /// Producers, spread over the queues
    #[arg(long, default_value_t = 1)]
    producers: usize,
    /// Maximum unsettled messages per consumer
    #[arg(long, default_value_t = 2_000)]
    prefetch: u32,
}

pub async fn run(cluster: Cluster, options: &Options) -> Result<bool> {
    let &Options { seconds, size, window, queues, producers, prefetch } = options;
    let workload =
        Workload { payload: size, window, queues, producers, prefetch: Some(prefetch), ..PROBE };
    // The first failure ends the load.
    let measured = measure(&cluster, workload, seconds).await;
    let ok = measured.is_ok();
    let figures = measured.inspect_err(|error| eprintln!("{error:#}")).unwrap_or_default();
    let report = json!({
        "trial": "throughput",
        "size": size,
        "window": window,
        "queues": queues,
        "producers": producers,
        "confirmed_per_second": figures.confirmed_per_second.round(),
        "settled_per_second": figures.messages_per_second.round(),
        "confirm_p50_ms": figures.confirm_ms.p50,
        "confirm_p99_ms": figures.confirm_ms.p99,
        "failed": u8::from(!ok),
        "ok": ok,
    });
    println!("{report}");
    Ok(ok)
}

/// Runs `workload` on temporary queues for `seconds`, after a warm-up of a fifth of that time.
pub async fn measure(cluster: &Cluster, workload: Workload, seconds: u64) -> Result<Figures> {
    let system = Bellwether::connect(cluster).await?;
    let amount = |time| Amount { warm_up: Duration::ZERO, time, backlog: 0 };
    let time = Duration::from_secs(seconds);
    load::run(&system, workload, amount(time / 5)).await?;
    load::run(&system, workload, amount(time)).await
}

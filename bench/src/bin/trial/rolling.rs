//! A rolling restart (SIGTERM) under load, as in an upgrade. Measures the gaps in confirms and
//! deliveries, and counts client errors.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::gaps::median_and_worst;
use bellwether_integration_tests::load::{ConsumerSpec, Load, ProducerSpec, QueueSpec};
use bellwether_integration_tests::recorder::{Gaps, Recorder};
use clap::Args;
use serde_json::json;

/// The timeout for a graceful shutdown.
const ENDS_WITHIN: Duration = Duration::from_mins(1);
/// The timeout for messages to flow again.
const FLOWING_WITHIN: Duration = Duration::from_mins(1);

#[derive(Debug, Args)]
pub struct Options {
    /// Rounds, each of which restarts every broker
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Queues, each with a producer and a consumer
    #[arg(long, default_value_t = 6)]
    queues: usize,
    /// Messages per second per producer
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Milliseconds of observation after each restart, while leaderships move back
    #[arg(long, default_value_t = 8_000)]
    watch_ms: u64,
    /// Message size in bytes
    #[arg(long, default_value_t = 1_024)]
    size: usize,
}

pub async fn run(mut cluster: Cluster, recorder: Arc<Recorder>, options: &Options) -> Result<bool> {
    let names: Vec<String> = (0..options.queues).map(|queue| format!("trial-{queue}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let (mut queues, mut producers) = (Vec::new(), Vec::new());
    let driver = cluster.driver().await?;
    for (index, name) in names.iter().enumerate() {
        driver.declare_queue(name, 3, None).await?;
        queues.push(QueueSpec::new(name, vec![ConsumerSpec::default()]));
        let producer = ProducerSpec {
            per_second: options.rate,
            bytes: options.size,
            window: 1_000,
            ..ProducerSpec::to_queue(name, name)
        };
        producers.push((producer, vec![index]));
    }
    let load = Load::start(&cluster.reach(), Arc::clone(&recorder), &queues, producers).await?;
    let mut all = Vec::new();
    for round in 1..=options.rounds {
        for broker in 1..=cluster.brokers().len() {
            let broker = u32::try_from(broker).context("too many brokers")?;
            cluster.whole(&names).await?;
            let watch = Duration::from_millis(options.watch_ms);
            let gaps = restart(&mut cluster, &recorder, broker, watch).await?;
            println!(
                "{round:>3}  broker {broker}: confirms {:?}, deliveries {:?}",
                gaps.confirms, gaps.deliveries
            );
            all.push(gaps);
        }
    }
    let verdict = load.finish().await?;
    let of_all = |gap: fn(&Gaps) -> Duration| {
        median_and_worst(all.iter().map(gap).collect()).unwrap_or_default()
    };
    let (confirms, deliveries) = (of_all(|gaps| gaps.confirms), of_all(|gaps| gaps.deliveries));
    for (between, worst) in [("confirms", confirms.1), ("deliveries", deliveries.1)] {
        println!("longest gap between {between}: {worst:?}");
    }
    let millis = |time: Duration| time.as_millis() as u64;
    let errors = verdict.refused + verdict.unknown + verdict.settles_failed;
    let ok = verdict.is_clean() && errors == 0;
    let report = json!({
        "trial": "rolling-restart",
        "rounds": options.rounds,
        "queues": options.queues,
        "rate_of_each": options.rate,
        "watch_ms": options.watch_ms,
        "size": options.size,
        "confirm_gap_median_ms": millis(confirms.0),
        "confirm_gap_worst_ms": millis(confirms.1),
        "delivery_gap_median_ms": millis(deliveries.0),
        "delivery_gap_worst_ms": millis(deliveries.1),
        "errors_at_clients": errors,
        "ok": ok,
        "verdict": verdict,
    });
    println!("{report}");
    Ok(ok)
}

/// Restarts one broker and lets its leaderships move back. Returns the longest gaps of any queue.
async fn restart(
    cluster: &mut Cluster,
    recorder: &Recorder,
    broker: u32,
    watch: Duration,
) -> Result<Gaps> {
    recorder.note(&format!("rolling-restart: broker {broker}"));
    recorder.watch();
    cluster.broker(broker).terminate()?;
    cluster.broker(broker).end(ENDS_WITHIN).await?;
    cluster.broker(broker).start()?;
    cluster.broker(broker).ready().await?;
    recorder.healed();
    tokio::time::sleep(watch).await;
    eventually("messages to flow", FLOWING_WITHIN, async || {
        anyhow::ensure!(recorder.all_flow(), "nothing flows");
        Ok(())
    })
    .await?;
    Ok(recorder.gaps())
}

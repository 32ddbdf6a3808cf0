//! Degrades one broker of three, and measures what clients of the other two see (G18).
//!
//! Each fault gets a new cluster, so that no probation carries over, and only the measurement of
//! slow links pays for proxies.

mod clients;
mod impact;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::throttle::CpuThrottle;
use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::{Value, json};

use self::clients::{Clients, Protocol};
use self::impact::{Impact, Periods, RECOVERED_WITHIN};
use crate::amqp::report_crashes;

/// The default of `session-timeout-ms`. Other trials shorten it.
pub const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(6);

const WARM_UP: Duration = Duration::from_secs(2);
const SYNC_DELAY: Duration = Duration::from_millis(200);
const LINK_DELAY: Duration = Duration::from_millis(100);
/// The goal for the confirm pause that a frozen leader causes.
const FROZEN_PAUSE_MS_MAX: u128 = 2_000;

#[derive(Debug, Args)]
pub struct Options {
    /// The faults, in order. The brokers take turns as the victim
    #[arg(long, value_delimiter = ',', default_value = "disk,cpu,links,freeze,freeze,freeze")]
    faults: Vec<Fault>,
    /// Seconds of measurement before each fault, and again from 5 s after its start
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    seconds: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum Fault {
    /// Each sync takes 200 ms longer
    Disk,
    /// The broker runs for 10 ms in every 100 ms
    Cpu,
    /// Its links to the other brokers and to ZooKeeper take 100 ms each way
    Links,
    /// SIGSTOP
    Freeze,
}

/// Fails if a publish fails, or a message is lost or stored twice. A missed goal is only reported.
pub async fn run(options: &Options, dir: Option<&Path>) -> Result<bool> {
    let (mut results, mut ok) = (Vec::new(), true);
    for (&fault, round) in options.faults.iter().zip(0..) {
        let mut setup = Setup::default().with_amqp();
        setup.folder = dir.map(|dir| dir.join(format!("fault-{}", round + 1)));
        setup.network = fault == Fault::Links;
        setup.options.slow_disk = fault == Fault::Disk;
        setup.options.session_timeout = DEFAULT_SESSION_TIMEOUT;
        let victim = round % setup.brokers + 1;
        let mut cluster = Cluster::start_with(setup).await?;
        let period = Duration::from_secs(options.seconds);
        results.extend(measure(&mut cluster, fault, victim, period).await?);
        ok &= report_crashes(&mut cluster)?;
    }
    let met = results.iter().all(|result| result["met"] == true);
    println!("{}", json!({ "trial": "degraded", "results": results, "met": met, "ok": ok }));
    Ok(ok)
}

/// Returns a result for each protocol.
async fn measure(
    cluster: &mut Cluster,
    fault: Fault,
    victim: u32,
    period: Duration,
) -> Result<Vec<Value>> {
    let clients = Clients::start(cluster, victim).await?;
    tokio::time::sleep(WARM_UP + period).await;
    let periods = Periods { fault_at: clients.elapsed(), length: period };
    inject(cluster, fault, victim, RECOVERED_WITHIN + period).await?;
    let producers = clients.finish().await?;
    println!("{fault:?}, broker {victim}");
    let mut results = Vec::new();
    for protocol in [Protocol::Native, Protocol::Amqp] {
        let own = producers.iter().filter(|producer| producer.protocol == protocol);
        let impact = Impact::worst(own.map(|producer| &producer.confirms[..]), periods)?;
        let is_pause_short = fault != Fault::Freeze || impact.pause_ms <= FROZEN_PAUSE_MS_MAX;
        let met = impact.ratios.are_healthy() && is_pause_short;
        println!("  {:<6}  {impact}: {}", protocol.name(), if met { "met" } else { "MISSED" });
        results.push(
            json!({ "fault": fault, "clients": protocol.name(), "impact": impact, "met": met }),
        );
    }
    Ok(results)
}

async fn inject(cluster: &mut Cluster, fault: Fault, victim: u32, lasts: Duration) -> Result<()> {
    let over = tokio::time::sleep(lasts);
    match fault {
        Fault::Disk => {
            cluster.broker(victim).disk_takes(SYNC_DELAY)?;
            over.await;
            cluster.broker(victim).disk_is_well()
        }
        Fault::Cpu => {
            let throttle = CpuThrottle::start(cluster.broker(victim))?;
            over.await;
            throttle.lift()
        }
        Fault::Links => {
            cluster.network()?.delay(victim, LINK_DELAY);
            over.await;
            cluster.network()?.delay(victim, Duration::ZERO);
            Ok(())
        }
        Fault::Freeze => {
            cluster.broker(victim).pause()?;
            over.await;
            cluster.broker(victim).resume()
        }
    }
}

//! The rate of a running load: the median of three samples after a warm-up.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bellwether_bench::load::cpu::CpuTime;
use serde::Serialize;

use super::servers::Servers;

const WARM_UP: Duration = Duration::from_secs(2);
const DRAINED_WITHIN: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Serialize)]
pub struct Rate {
    load: String,
    per_second: u64,
    samples: [u64; 3],
    /// CPU microseconds per delivery.
    servers_us: f64,
    load_us: f64,
}

impl Rate {
    pub async fn measure(
        load: String,
        servers: &Servers,
        delivered: &AtomicU64,
        sample: Duration,
    ) -> Result<Rate> {
        tokio::time::sleep(WARM_UP).await;
        let count = || delivered.load(Ordering::Relaxed);
        let (cpu, first, mut samples) = (CpuTime::read(&servers.brokers)?, count(), [0; 3]);
        for rate in &mut samples {
            let (before, begun) = (count(), Instant::now());
            tokio::time::sleep(sample).await;
            *rate = ((count() - before) as f64 / begun.elapsed().as_secs_f64()) as u64;
        }
        let (cpu, total) = (CpuTime::read(&servers.brokers)?.since(cpu), count() - first);
        ensure!(total > 0, "nothing was delivered");
        let [servers_us, load_us] =
            [cpu.servers, cpu.load].map(|time| time.as_micros() as f64 / total as f64);
        samples.sort_unstable();
        Ok(Rate { load, per_second: samples[1], samples, servers_us, load_us })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rate { load, per_second, samples: [low, _, high], servers_us, load_us } = self;
        write!(
            f,
            "{load}: {per_second} deliveries/s ({low} to {high}); CPU for each {servers_us:.1} µs, \
             and {load_us:.1} µs in the clients"
        )
    }
}

/// A rate counts only if exactly the `expected` deliveries arrive.
pub async fn drain(delivered: &AtomicU64, expected: u64) -> Result<()> {
    let begun = Instant::now();
    while delivered.load(Ordering::Relaxed) < expected && begun.elapsed() < DRAINED_WITHIN {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let delivered = delivered.load(Ordering::Relaxed);
    ensure!(delivered == expected, "{delivered} of {expected} deliveries arrived");
    Ok(())
}

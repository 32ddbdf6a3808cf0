//! Opens thousands of idle connections at once, and measures their memory cost and a well-behaved
//! client's latency.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bellwether_integration_tests::wire::Wire;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::latency::Probe;
use super::target::{Connector, Target};

/// The most concurrent connection attempts.
const AT_ONCE: usize = 100;

/// The memory limit per idle connection, without TLS.
const BYTES_EACH_MAX: u64 = 20 * 1024;

/// The extra memory allowed for TLS, which is what the broker budgets for it.
const TLS_BYTES_MAX: u64 = 16 * 1024;

/// Returns `false` if a limit was exceeded.
pub async fn run(target: &Target, connections: usize, time: Duration) -> Result<bool> {
    let probe = Probe::connect(target.address()).await?;
    let before = probe.measure_for(time).await?;
    let memory_before = target.memory()?;
    let began = Instant::now();
    let (coming, crowd) =
        probe.measure_during(connect_all(&target.connector()?, connections)).await?;
    let took = began.elapsed();
    let each = target.memory()?.saturating_sub(memory_before) / connections.max(1) as u64;
    let there = probe.measure_for(time).await?;
    drop(crowd);
    let before = before.and(&probe.measure_for(time).await?)?;
    println!(
        "{connections} connections in {:.1} s: {each} bytes each. Well-behaved client's p99: {:.2} \
         ms without them, {:.2} ms while they connected ({:.2}x), {:.2} ms while they were idle \
         ({:.2}x).",
        took.as_secs_f64(),
        before.p99_ms(),
        coming.p99_ms(),
        coming.ratio(&before),
        there.p99_ms(),
        there.ratio(&before),
    );
    probe.purge().await?;
    probe.leave().await?;
    let most = BYTES_EACH_MAX + if target.speaks_tls() { TLS_BYTES_MAX } else { 0 };
    Ok(each <= most && coming.is_close_to(&before) && there.is_close_to(&before))
}

async fn connect_all(connector: &Connector, connections: usize) -> Result<Vec<Wire>> {
    let turns = Arc::new(Semaphore::new(AT_ONCE));
    let mut coming = JoinSet::new();
    for number in 0..connections {
        let (turns, connector) = (Arc::clone(&turns), connector.clone());
        coming.spawn(async move {
            let _turn = turns.acquire().await?;
            connector.connect().await.with_context(|| format!("connection {number}"))
        });
    }
    let mut there = Vec::with_capacity(connections);
    while let Some(connected) = coming.join_next().await {
        there.push(connected??);
    }
    Ok(there)
}

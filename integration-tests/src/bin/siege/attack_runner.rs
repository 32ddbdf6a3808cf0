//! Runs each attack in turn, and measures the broker's memory and a well-behaved client's latency
//! before, during and after it.

use std::time::Duration;

use anyhow::Result;

use super::attacks::{ALL, Attack};
use super::latency::{Latencies, Probe};
use super::target::Target;

const MIB: f64 = 1024.0 * 1024.0;

/// The measurements for one attack.
struct Measurement {
    attack: Attack,
    /// The latency before and after the attack.
    without: Latencies,
    meanwhile: Latencies,
    /// The memory in bytes: before, peak and after.
    memory: [u64; 3],
    opened: u64,
    closed: u64,
}

/// Returns `false` if a limit was exceeded.
pub async fn run(
    target: &mut Target,
    attackers: usize,
    time: Duration,
    only: &str,
) -> Result<bool> {
    // Only the client port of a running broker is known.
    let applies = |attack: &Attack| {
        target.gateways().is_some()
            || !matches!(
                attack,
                Attack::Gateway(_) | Attack::Amqp10(_) | Attack::Device(_) | Attack::Stream(_)
            )
    };
    let is_selected = |attack: &Attack| only.split('|').any(|words| attack.name().contains(words));
    let attacks = Vec::from_iter(ALL.into_iter().filter(is_selected).filter(applies));
    anyhow::ensure!(!attacks.is_empty(), "--only {only:?} matches no attack on this broker");
    let probe = Probe::connect(target.address()).await?;
    // Warm up the caches, which fill once under any load.
    probe.measure_for(time / 2).await?;
    let limit = target.memory_limit().await?;
    let mut kept = true;
    print_head(attackers, time, limit);
    for attack in attacks {
        let before = probe.measure_for(time).await?;
        let memory_before = target.memory()?;
        let watch = target.watch();
        let at_work = attack.begin(target, attackers).await?;
        let meanwhile = probe.measure_for(time).await?;
        let (opened, closed) = at_work.end().await?;
        let memory = [memory_before, watch.peak(), target.memory()?];
        probe.purge().await?;
        let without = before.and(&probe.measure_for(time).await?)?;
        let seen = Measurement { attack, without, meanwhile, memory, opened, closed };
        kept &= seen.print(limit);
    }
    if let Some(refused) = target.metric("bellwether_client_connections_refused_total").await? {
        println!("The broker refused {refused} connections.");
    }
    if let Some((most, killed)) = target.group()? {
        println!(
            "The cgroup peaked at {:.0} MiB including the page cache; OOM kills: {killed}.",
            most as f64 / MIB
        );
        kept &= killed == 0;
    }
    probe.leave().await?;
    Ok(kept)
}

fn print_head(attackers: usize, time: Duration, limit: Option<u64>) {
    println!(
        "{attackers} attackers of each kind, {} s each; memory is the broker's anonymous RSS.",
        time.as_secs()
    );
    if let Some(limit) = limit {
        println!("The broker's memory limit: {:.0} MiB.", limit as f64 / MIB);
    }
    println!(
        "{:<28} {:>10} {:>7} {:>7} {:>15} {:>10} {:>15} {:>10} {:>7} {:>7} {:>7}",
        "attack",
        "MiB before",
        "peak",
        "after",
        "p50 ms without",
        "during",
        "p99 ms without",
        "during",
        "ratio",
        "opened",
        "closed"
    );
}

impl Measurement {
    fn print(&self, limit: Option<u64>) -> bool {
        let [before, most, after] = self.memory.map(|bytes| bytes as f64 / MIB);
        let close = self.meanwhile.is_close_to(&self.without);
        let small = limit.is_none_or(|limit| self.memory[1] <= limit);
        println!(
            "{:<28} {before:>10.1} {most:>7.1} {after:>7.1} {:>15.2} {:>10.2} {:>15.2} {:>10.2} \
             {:>7.2} {:>7} {:>7}{}{}",
            self.attack.name(),
            self.without.p50_ms(),
            self.meanwhile.p50_ms(),
            self.without.p99_ms(),
            self.meanwhile.p99_ms(),
            self.meanwhile.ratio(&self.without),
            self.opened,
            self.closed,
            if close { "" } else { "  p99 BEYOND 2x" },
            if small { "" } else { "  memory BEYOND the limit" },
        );
        close && small
    }
}

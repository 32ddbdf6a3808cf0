//! A fault's impact: each producer is compared with itself before the fault, and the worst counts.
//! A median over all producers would hide a slow one, which contributes few confirms.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::gaps::median_and_worst;
use serde::Serialize;

/// From this time after the fault, the goal is [`Ratios::are_healthy`].
pub const RECOVERED_WITHIN: Duration = Duration::from_secs(5);

const P50_RATIO_MAX: f64 = 2.0;
const THROUGHPUT_RATIO_MIN: f64 = 0.8;
/// A producer has recovered at the first step that is healthy, and begins a healthy second.
const STEP: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

/// A confirmed batch.
#[derive(Clone, Copy, Debug)]
pub struct Confirm {
    pub at: Duration,
    pub took: Duration,
}

/// The compared periods: one ends at the fault, and one begins [`RECOVERED_WITHIN`] after it.
#[derive(Clone, Copy, Debug)]
pub struct Periods {
    pub fault_at: Duration,
    pub length: Duration,
}

/// Figures under the fault, divided by the healthy ones.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Ratios {
    confirm_p50: f64,
    throughput: f64,
}

impl Ratios {
    pub fn are_healthy(self) -> bool {
        self.confirm_p50 <= P50_RATIO_MAX && self.throughput >= THROUGHPUT_RATIO_MIN
    }
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Impact {
    pub ratios: Ratios,
    /// The longest wait for a confirm.
    pub pause_ms: u128,
    /// `None` if the producer did not recover while the fault lasted.
    recovery_ms: Option<u128>,
    healthy_p50_ms: f64,
}

impl Impact {
    /// The worst value of each figure among the producers.
    pub fn worst<'a>(
        producers: impl Iterator<Item = &'a [Confirm]>,
        periods: Periods,
    ) -> Result<Impact> {
        let each = producers.map(|confirms| Impact::of(confirms, periods));
        let worse = |one: Impact, other: Impact| Impact {
            ratios: Ratios {
                confirm_p50: one.ratios.confirm_p50.max(other.ratios.confirm_p50),
                throughput: one.ratios.throughput.min(other.ratios.throughput),
            },
            pause_ms: one.pause_ms.max(other.pause_ms),
            recovery_ms: one.recovery_ms.zip(other.recovery_ms).map(|(one, other)| one.max(other)),
            healthy_p50_ms: one.healthy_p50_ms.max(other.healthy_p50_ms),
        };
        each.collect::<Result<Vec<_>>>()?.into_iter().reduce(worse).context("no producer ran")
    }

    fn of(confirms: &[Confirm], Periods { fault_at, length }: Periods) -> Result<Impact> {
        let (healthy_p50_ms, healthy_rate) = p50_ms_and_rate(confirms, fault_at - length, length);
        ensure!(healthy_rate > 0.0, "a producer had no confirm before the fault");
        let ratios = |after, length| {
            let (p50_ms, rate) = p50_ms_and_rate(confirms, fault_at + after, length);
            Ratios { confirm_p50: p50_ms / healthy_p50_ms, throughput: rate / healthy_rate }
        };
        let recovery = (0..)
            .map(|step| STEP * step)
            .take_while(|&after| after + SECOND <= RECOVERED_WITHIN + length)
            .find(|&after| {
                ratios(after, STEP).are_healthy() && ratios(after, SECOND).are_healthy()
            });
        let waits = confirms.iter().filter(|it| it.at > fault_at).map(|it| it.took);
        Ok(Impact {
            ratios: ratios(RECOVERED_WITHIN, length),
            pause_ms: waits.max().context("a producer ended before the fault")?.as_millis(),
            recovery_ms: recovery.map(|after| after.as_millis()),
            healthy_p50_ms,
        })
    }
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Impact { ratios, pause_ms, recovery_ms, healthy_p50_ms } = self;
        match recovery_ms {
            Some(ms) => write!(f, "recovery {ms} ms")?,
            None => f.write_str("no recovery")?,
        }
        write!(
            f,
            ", pause {pause_ms} ms, p50 {:.2} of {healthy_p50_ms:.1} ms",
            ratios.confirm_p50
        )?;
        write!(f, ", throughput {:.2}", ratios.throughput)
    }
}

/// The median latency, which is infinite without a confirm, and the batches per second.
fn p50_ms_and_rate(confirms: &[Confirm], from: Duration, length: Duration) -> (f64, f64) {
    let index = |time| confirms.partition_point(|confirm| confirm.at < time);
    let within = &confirms[index(from)..index(from + length)];
    let latencies = median_and_worst(within.iter().map(|confirm| confirm.took).collect());
    let p50_ms = latencies.map_or(f64::INFINITY, |(median, _)| median.as_secs_f64() * 1_000.0);
    (p50_ms, within.len() as f64 / length.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The impact on one producer per entry. Its confirms take 200 ms instead of 2 ms for that time.
    fn impact(slow_for_ms: [u64; 2]) -> Impact {
        let ms = Duration::from_millis;
        let producers = slow_for_ms.map(|slow_for| {
            let (mut now, mut confirms) = (0, Vec::new());
            while now < 10_000 {
                let took = if (2_000..2_000 + slow_for).contains(&now) { 200 } else { 2 };
                now += took;
                confirms.push(Confirm { at: ms(now), took: ms(took) });
            }
            confirms
        });
        let periods = Periods { fault_at: ms(2_000), length: ms(2_000) };
        Impact::worst(producers.iter().map(Vec::as_slice), periods).unwrap()
    }

    #[test]
    fn recovery_time_is_that_of_the_last_producer() {
        let impact = impact([1_000, 3_000]);
        assert_eq!((impact.recovery_ms, impact.pause_ms), (Some(3_000), 200));
        assert!(impact.ratios.are_healthy());
    }

    #[test]
    fn one_producer_that_stays_slow_misses_the_goal() {
        let impact = impact([0, 60_000]);
        assert_eq!((impact.recovery_ms, impact.ratios.confirm_p50), (None, 100.0));
        assert!(!impact.ratios.are_healthy());
    }
}

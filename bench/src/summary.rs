//! The summary of several runs: medians, and ratios between Bellwether and each peer.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::result::{Figures, Outcome, Run};
use crate::system::System;
use crate::workload::{Course, Workload};

/// One workload on all systems. One line of JSON.
#[derive(Debug, Serialize)]
pub struct Compared {
    pub workload: &'static str,
    pub what: &'static str,
    pub systems: BTreeMap<System, Medians>,
}

/// The median of each figure over the successful runs.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Medians {
    pub runs: usize,
    /// The error of the last failed run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
    pub messages_per_second: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_per_second: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub out_per_second: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warm_per_second: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind_total_seconds: Option<f64>,
    /// The time of the last block of bindings, relative to the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind_slowdown: Option<f64>,
    pub confirm_p50_ms: f64,
    pub confirm_p99_ms: f64,
    pub arrival_p50_ms: f64,
    pub arrival_p99_ms: f64,
    /// CPU time of the servers and the load generator together.
    pub cpu_us_per_message: f64,
    pub servers_cpu_us_per_message: f64,
    pub cores_busy: f64,
    /// Bellwether's advantage over this system, in the workload's main metric.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bellwether_is: Vec<Times>,
}

/// The factor by which Bellwether is better in the metric `at`.
#[derive(Clone, Debug, Serialize)]
pub struct Times {
    pub at: &'static str,
    pub times: f64,
}

/// Summarizes every workload that has a run, in catalog order.
pub fn compare(runs: &[Run]) -> Vec<Compared> {
    let compared = crate::workload::WORKLOADS.iter().filter_map(|workload| {
        let mut systems = BTreeMap::new();
        for run in runs.iter().filter(|run| run.workload == workload.name) {
            systems.entry(run.system).or_insert_with(Vec::new).push(run);
        }
        let mut systems: BTreeMap<System, Medians> =
            systems.into_iter().map(|(system, runs)| (system, medians(&runs))).collect();
        let ours = systems.get(&System::Bellwether).filter(|ours| ours.runs > 0).cloned();
        for (system, theirs) in &mut systems {
            if let Some(ours) = &ours
                && *system != System::Bellwether
                && theirs.runs > 0
            {
                theirs.bellwether_is = times(workload, ours, theirs);
            }
        }
        let (workload, what) = (workload.name, workload.what);
        (!systems.is_empty()).then_some(Compared { workload, what, systems })
    });
    compared.collect()
}

fn medians(runs: &[&Run]) -> Medians {
    let figures: Vec<&Figures> = runs.iter().filter_map(|run| run.figures()).collect();
    let failed = runs.iter().rev().find_map(|run| match &run.outcome {
        Outcome::Failed(why) => Some(why.clone()),
        Outcome::Figures(_) => None,
    });
    let of = |figure: fn(&Figures) -> f64| median(figures.iter().map(|one| figure(one)));
    let of_some = |figure: fn(&Figures) -> Option<f64>| {
        let there: Vec<f64> = figures.iter().filter_map(|one| figure(one)).collect();
        (!there.is_empty()).then(|| median(there))
    };
    Medians {
        runs: figures.len(),
        failed,
        messages_per_second: of(|one| one.messages_per_second),
        in_per_second: of_some(|one| one.in_per_second),
        out_per_second: of_some(|one| one.out_per_second),
        warm_per_second: of_some(|one| one.warm_per_second),
        bind_total_seconds: of_some(Figures::bind_total_seconds),
        bind_slowdown: of_some(Figures::bind_slowdown),
        confirm_p50_ms: of(|one| one.confirm_ms.p50),
        confirm_p99_ms: of(|one| one.confirm_ms.p99),
        arrival_p50_ms: of(|one| one.arrival_ms.p50),
        arrival_p99_ms: of(|one| one.arrival_ms.p99),
        cpu_us_per_message: of(|one| one.servers_cpu_us + one.load_cpu_us),
        servers_cpu_us_per_message: of(|one| one.servers_cpu_us),
        cores_busy: of(|one| one.cores_busy),
        bellwether_is: Vec::new(),
    }
}

fn times(workload: &Workload, ours: &Medians, theirs: &Medians) -> Vec<Times> {
    let ratio = |at, a: Option<f64>, b: Option<f64>| Some(Times { at, times: a? / b? });
    match workload.course {
        // With one message at a time, throughput is the inverse of latency.
        Course::TopSpeed if workload.window == 1 && workload.producers == 1 => {
            vec![Times { at: "p50", times: theirs.confirm_p50_ms / ours.confirm_p50_ms }]
        }
        Course::Probe { .. } | Course::Rpc => {
            vec![Times { at: "p50", times: theirs.arrival_p50_ms / ours.arrival_p50_ms }]
        }
        Course::TopSpeed | Course::Drain | Course::Poll | Course::ColdStart { .. } => {
            vec![Times {
                at: "speed",
                times: ours.messages_per_second / theirs.messages_per_second,
            }]
        }
        // Each system runs at its own rate, so no ratio is meaningful.
        Course::HalfSpeed => Vec::new(),
        Course::Bind => {
            Vec::from_iter(ratio("speed", theirs.bind_total_seconds, ours.bind_total_seconds))
        }
        Course::FillThenDrain => {
            let ratios = [
                ratio("in", ours.in_per_second, theirs.in_per_second),
                ratio("out", ours.out_per_second, theirs.out_per_second),
            ];
            ratios.into_iter().flatten().collect()
        }
    }
}

/// The median, or zero if there are no values.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => 0.0,
        length if length % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::result::Latency;

    fn run(workload: &str, system: System, speed: f64) -> Run {
        let latency = Latency { p50: 1e3 / speed, p90: 0.0, p99: 0.0, p999: 0.0, max: 0.0 };
        let figures =
            Figures { messages_per_second: speed, confirm_ms: latency, ..Figures::default() };
        let workload = Workload::named(workload).unwrap();
        Run::new(workload, Duration::ZERO, system, "1".to_owned(), Outcome::Figures(figures))
    }

    #[test]
    fn medians_are_compared_and_a_failed_run_does_not_count() {
        let mut runs: Vec<Run> =
            [10.0, 1000.0, 200.0].map(|speed| run("1k", System::Bellwether, speed)).into();
        runs.extend([20.0, 30.0].map(|speed| run("1k", System::Nats, speed)));
        let mut failed = run("1k", System::Nats, 1.0);
        failed.outcome = Outcome::Failed("no responders".to_owned());
        runs.push(failed);
        let compared = compare(&runs);
        let nats = &compared[0].systems[&System::Nats];
        assert_eq!((nats.runs, nats.messages_per_second), (2, 25.0));
        assert_eq!(nats.failed.as_deref(), Some("no responders"));
        assert!((nats.bellwether_is[0].times - 8.0).abs() < 1e-9);
    }

    #[test]
    fn one_message_at_a_time_is_compared_by_latency() {
        let runs = [run("single", System::Bellwether, 500.0), run("single", System::Nats, 1000.0)];
        let times = &compare(&runs)[0].systems[&System::Nats].bellwether_is[0];
        assert_eq!((times.at, times.times), ("p50", 0.5));
    }
}

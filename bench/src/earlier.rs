//! Compares this build with an earlier one. Each workload runs on both, back to back, so that the
//! machine's drift cancels out. One such pair can still be off by a quarter, even between two
//! clusters of the same build, so a comparison may take many.

use serde_json::{Value, json};

use crate::result::{Outcome, Run};
use crate::system::System;
use crate::table::{markdown, short};
use crate::workload::{WORKLOADS, Workload};

/// The systems that an earlier build can stand in for.
pub const SYSTEMS: [System; 2] = [System::Bellwether, System::BellwetherAmqp];

const REPORT_NAME: &str = "earlier";

/// The fewest pairs from which a standard error is estimated.
const PAIRS_MIN: usize = 4;

/// A comparison decides whether the speedup is above or below this.
const SPEEDUP_FLOOR: f64 = 0.9;

/// The distance from the floor, in standard errors, that decides a comparison after all rounds.
const DECISIVE_ERRORS: f64 = 2.0;

/// The pairs of one workload in one round.
#[derive(Debug, Default)]
pub struct Pairs {
    speedups: Vec<f64>,
    /// The speedups that the run has already reported for this workload.
    prior: Vec<f64>,
    failures: Vec<String>,
}

impl Pairs {
    /// Continues the comparison that `reports` have begun, if any.
    #[must_use]
    pub fn after(reports: &[Value], system: System, workload: &str) -> Pairs {
        Pairs { prior: speedups(reports, system, workload), ..Pairs::default() }
    }

    pub fn add(&mut self, workload: Workload, current: &Run, earlier: &Run) {
        let mut speed = |build, run: &Run| match &run.outcome {
            Outcome::Figures(figures) => Some(match figures.bind_total_seconds() {
                Some(seconds) => 1.0 / seconds,
                None if workload.course.times_arrivals() => 1.0 / figures.arrival_ms.p50,
                None => figures.messages_per_second,
            }),
            Outcome::Failed(reason) => {
                self.failures.push(format!("{build} build: {reason}"));
                None
            }
        };
        let speeds = speed("current", current).zip(speed("earlier", earlier));
        self.speedups.extend(speeds.map(|(current, earlier)| current / earlier));
    }

    /// Whether a round needs no more pairs: it has one in each order, and all pairs so far are
    /// clearly on one side of the floor, whichever that is. `progress` is the share of the rounds
    /// that have begun. Early rounds need less distance, so that each takes a part of the pairs.
    #[must_use]
    pub fn is_decided(&self, progress: f64) -> bool {
        let all = [&self.prior[..], &self.speedups].concat();
        self.speedups.len() >= 2
            && all.len() >= PAIRS_MIN
            && (trimmed_mean(&all) / SPEEDUP_FLOOR).ln().abs()
                >= progress * DECISIVE_ERRORS * standard_error(&all)
    }

    #[must_use]
    pub fn failures(&self) -> &[String] {
        &self.failures
    }

    #[must_use]
    pub fn report(&self, system: System, workload: &str) -> Value {
        json!({
            "trial": REPORT_NAME,
            "system": system,
            "workload": workload,
            "speedup": (!self.speedups.is_empty()).then(|| trimmed_mean(&self.speedups)),
            "speedups": self.speedups,
            "failures": self.failures,
        })
    }
}

/// The speedups of all reported pairs of a workload.
fn speedups(reports: &[Value], system: System, workload: &str) -> Vec<f64> {
    let rounds = reports.iter().filter(|report| {
        report["trial"] == REPORT_NAME
            && report["workload"] == workload
            && report["system"] == json!(system)
    });
    let pairs = rounds.filter_map(|report| report["speedups"].as_array()).flatten();
    pairs.filter_map(Value::as_f64).collect()
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn logarithms(ratios: &[f64]) -> Vec<f64> {
    ratios.iter().map(|ratio| ratio.ln()).collect()
}

/// The geometric mean without the lowest and the highest fifth, which hold the machine's stalls.
fn trimmed_mean(ratios: &[f64]) -> f64 {
    let mut logs = logarithms(ratios);
    logs.sort_by(f64::total_cmp);
    let trimmed = logs.len() / 5;
    mean(&logs[trimmed..logs.len() - trimmed]).exp()
}

/// The relative standard error of the geometric mean of two or more ratios.
fn standard_error(ratios: &[f64]) -> f64 {
    let logs = logarithms(ratios);
    let centre = mean(&logs);
    let squares: Vec<f64> = logs.iter().map(|log| (log - centre).powi(2)).collect();
    (mean(&squares) / (logs.len() - 1) as f64).sqrt()
}

/// The speedup of each workload over all rounds, in Markdown. Empty if nothing was compared.
#[must_use]
pub fn table(reports: &[Value]) -> String {
    let cell = |workload: &Workload, system: System| {
        let all = speedups(reports, system, workload.name);
        match all.len() {
            0 => String::new(),
            1 => short(all[0]),
            _ => format!("{} ± {:.0}%", short(trimmed_mean(&all)), 100.0 * standard_error(&all)),
        }
    };
    let row = |workload: &Workload| {
        let cells = SYSTEMS.map(|system| cell(workload, system));
        let label = workload.what.to_owned();
        cells
            .iter()
            .any(|cell| !cell.is_empty())
            .then(|| [label].into_iter().chain(cells).collect())
    };
    let rows: Vec<Vec<String>> = WORKLOADS.iter().filter_map(row).collect();
    let title = "Speed ÷ the earlier build, ± the standard error";
    let header = [title].into_iter().chain(SYSTEMS.map(System::name));
    if rows.is_empty() { String::new() } else { markdown(header, rows) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::result::Figures;

    const SYSTEM: System = System::BellwetherAmqp;

    fn run(workload: Workload, outcome: Outcome) -> Run {
        Run::new(workload, Duration::ZERO, SYSTEM, String::new(), outcome)
    }

    /// A sample with `figure` as its rate and its latency.
    fn sample(workload: Workload, figure: f64) -> Run {
        let mut figures = Figures { messages_per_second: figure, ..Figures::default() };
        figures.arrival_ms.p50 = figure;
        run(workload, Outcome::Figures(figures))
    }

    /// Pairs in which the current build has each of `figures`, and the earlier one 1.
    fn pairs(workload: &str, figures: &[f64]) -> Pairs {
        let (workload, mut pairs) = (Workload::named(workload).unwrap(), Pairs::default());
        for &figure in figures {
            pairs.add(workload, &sample(workload, figure), &sample(workload, 1.0));
        }
        pairs
    }

    #[test]
    fn the_speedup_pools_the_rounds_without_outliers_and_a_higher_latency_is_slower() {
        let report = |name, figures| pairs(name, figures).report(SYSTEM, name);
        let table = table(&[
            report("1k", &[1.0, 2.0, 0.25]),
            report("1k", &[4.0, 64.0]),
            report("rpc", &[2.0]),
        ]);
        let last_cell = |row: &str| row.rsplit('|').nth(1).map(|cell| cell.trim().to_owned());
        let speedups: Vec<String> = table.lines().skip(2).filter_map(last_cell).collect();
        assert_eq!(speedups, ["2.00 ± 92%", "0.50"]);
    }

    #[test]
    fn a_comparison_is_decided_at_the_same_distance_on_either_side_of_the_floor() {
        let around = |centre: f64| pairs("1k", &[0.9, 1.1, 0.9, 1.1].map(|noise| noise * centre));
        let decided = |progress| [0.75, 0.85, 0.96, 1.09].map(|at| around(at).is_decided(progress));
        assert_eq!(decided(1.0), [true, false, false, true]);
        assert_eq!(decided(1.0 / 3.0), [true; 4]);
        assert!(!pairs("1k", &[2.0, 2.0, 2.0]).is_decided(1.0));
    }

    #[test]
    fn a_round_counts_prior_pairs_and_adds_at_least_two() {
        let reports = [pairs("1k", &[2.0; 4]).report(SYSTEM, "1k")];
        let is_decided = |name, figures| {
            let prior = Pairs::after(&reports, SYSTEM, name).prior;
            Pairs { prior, ..pairs(name, figures) }.is_decided(1.0)
        };
        assert!(is_decided("1k", &[2.0, 2.0]));
        assert!(!is_decided("1k", &[2.0]));
        assert!(!is_decided("64k", &[2.0, 2.0]));
    }

    #[test]
    fn a_failed_sample_is_reported_and_gives_no_speedup() {
        let (workload, mut pairs) = (Workload::named("1k").unwrap(), Pairs::default());
        pairs.add(workload, &sample(workload, 1.0), &run(workload, Outcome::Failed("lost".into())));
        assert_eq!(pairs.failures(), ["earlier build: lost"]);
        assert!(pairs.report(SYSTEM, "1k")["speedup"].is_null());
    }
}

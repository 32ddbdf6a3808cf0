//! Compares this build with an earlier one. Each workload runs on both, back to back, so that the
//! machine's drift cancels out.

use serde_json::{Value, json};

use crate::result::Run;
use crate::summary::median;
use crate::system::System;
use crate::table::{markdown, short};
use crate::workload::{WORKLOADS, Workload};

/// The systems that an earlier build can stand in for.
pub const SYSTEMS: [System; 2] = [System::Bellwether, System::BellwetherAmqp];

const REPORT_NAME: &str = "earlier";

/// The report on a pair of runs. Its `speedup` is null if either failed.
#[must_use]
pub fn report(workload: Workload, current: &Run, earlier: &Run) -> Value {
    let speed = |run: &Run| {
        let figures = run.figures()?;
        Some(match figures.bind_total_seconds() {
            Some(seconds) => 1.0 / seconds,
            None if workload.course.times_arrivals() => 1.0 / figures.arrival_ms.p50,
            None => figures.messages_per_second,
        })
    };
    json!({
        "trial": REPORT_NAME,
        "system": current.system,
        "workload": workload.name,
        "speedup": speed(current).zip(speed(earlier)).map(|(current, earlier)| current / earlier),
        "earlier": earlier.outcome,
    })
}

/// The median speedup of each workload, in Markdown. Empty if nothing was compared.
#[must_use]
pub fn table(reports: &[Value]) -> String {
    let cell = |workload: &Workload, system: System| {
        let pairs = reports.iter().filter(|report| {
            report["trial"] == REPORT_NAME
                && report["workload"] == workload.name
                && report["system"] == json!(system)
        });
        let all: Vec<f64> = pairs.filter_map(|report| report["speedup"].as_f64()).collect();
        if all.is_empty() { String::new() } else { short(median(all)) }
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
    let header = ["Speed ÷ the earlier build"].into_iter().chain(SYSTEMS.map(System::name));
    if rows.is_empty() { String::new() } else { markdown(header, rows) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::result::{Figures, Outcome};

    /// A pair in which the current build has `figure`, and the earlier one 1, as rate and latency.
    fn pair(workload: &str, figure: f64) -> Value {
        let workload = Workload::named(workload).unwrap();
        let run = |figure| {
            let mut figures = Figures { messages_per_second: figure, ..Figures::default() };
            figures.arrival_ms.p50 = figure;
            let (system, outcome) = (System::BellwetherAmqp, Outcome::Figures(figures));
            Run::new(workload, Duration::ZERO, system, String::new(), outcome)
        };
        report(workload, &run(figure), &run(1.0))
    }

    #[test]
    fn the_speedup_is_the_median_of_the_pairs_and_a_higher_latency_is_slower() {
        let table = table(&[pair("1k", 9.0), pair("1k", 2.0), pair("1k", 1.0), pair("rpc", 2.0)]);
        let last_cell = |row: &str| row.rsplit('|').nth(1).map(|cell| cell.trim().to_owned());
        let speedups: Vec<String> = table.lines().skip(2).filter_map(last_cell).collect();
        assert_eq!(speedups, ["2.00", "0.50"]);
    }
}

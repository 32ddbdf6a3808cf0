//! The output: a progress line per run, and at the end the tables, the summary and the charts.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::Result;
use bellwether_bench::measured::Measured;
use bellwether_bench::result::{Figures, Outcome, Run};
use bellwether_bench::system::System;
use bellwether_bench::{earlier, ratios, table};
use clap::ValueEnum;
use serde_json::Value;

use super::charts;

/// One line about a run that has just ended.
pub fn progress(run: &Run) -> String {
    let outcome = match &run.outcome {
        Outcome::Failed(why) => format!("FAILED: {why}"),
        Outcome::Figures(figures) => describe(figures),
    };
    let files = if run.system == System::Files { " (files)" } else { "" };
    format!("{:17} {outcome}", format!("{}{files}", run.workload))
}

/// Prints the report, and writes it to `dir` with the summary and the charts.
pub fn show(runs: &[Run], reports: &[Value], dir: &Path) -> Result<()> {
    let measured = Measured::new(runs, reports);
    let (figures, ratios) =
        (table::tables(&measured), ratios::tables(&measured) + &earlier::table(reports));
    let report =
        format!("## Figures\n\n{figures}## Ratios\n\n{ratios}## Systems\n\n{}", notes(runs));
    println!("\n{report}");
    let path = dir.join("report.md");
    std::fs::write(&path, report)?;
    let mut summary = File::create(dir.join("summary.jsonl"))?;
    for workload in &measured.compared {
        let line = serde_json::to_string(workload)?;
        println!("{line}");
        writeln!(summary, "{line}")?;
    }
    for file in [path].into_iter().chain(charts::draw(runs, dir)?) {
        eprintln!("Wrote {}", file.display());
    }
    Ok(())
}

fn describe(figures: &Figures) -> String {
    if let Some(total) = figures.bind_total_seconds() {
        return format!("{total:>9.2} s, in blocks of {:.2?}", figures.bind_seconds);
    }
    let arrival = &figures.arrival_ms;
    let warm = figures.warm_per_second.map(|rate| format!(" (warm: {rate:.0})"));
    let hand_offs = figures.hand_offs.map(|hand_offs| format!(", {hand_offs}"));
    format!(
        "{:>9.0} messages/s{}, confirm p50 {:.2} ms, p99 {:.2} ms, delivery p50 {:.2} ms, p99 {:.2} ms, \
         CPU {:.1} µs in servers + {:.1} µs in clients, {:.1} cores busy{}",
        figures.messages_per_second,
        warm.unwrap_or_default(),
        figures.confirm_ms.p50,
        figures.confirm_ms.p99,
        arrival.p50,
        arrival.p99,
        figures.servers_cpu_us,
        figures.load_cpu_us,
        figures.cores_busy,
        hand_offs.unwrap_or_default(),
    )
}

/// A list of each system's version, the meaning of its confirms, and its failed runs.
fn notes(runs: &[Run]) -> String {
    let mut notes = String::new();
    for &system in System::value_variants() {
        let own = || runs.iter().filter(|run| run.system == system);
        // A cluster that did not start has no version.
        let Some(run) = own().max_by_key(|run| !run.version.is_empty()) else { continue };
        let note =
            format!("- {}: a confirm means {}. {}", system.name(), system.confirms(), run.version);
        notes += &format!("{}\n", note.trim_end());
        for failed in own().filter(|run| run.figures().is_none()) {
            notes += &format!("  - Not counted: {}\n", progress(failed));
        }
    }
    notes
}

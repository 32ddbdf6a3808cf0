//! What is printed and written in the end: medians, goals, what a confirm means, a line of JSON for each workload, and pictures.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::Result;
use bellwether_bench::result::{Outcome, Run};
use bellwether_bench::system::System;
use bellwether_bench::{goals, summary, table};
use serde_json::Value;

use super::pictures;

const SYSTEMS: [System; 6] = [
    System::Bellwether,
    System::BellwetherAmqp,
    System::RabbitMq,
    System::NatsSyncing,
    System::Nats,
    System::Files,
];

/// One run, as soon as it is over.
pub fn told(run: &Run) -> String {
    match &run.outcome {
        Outcome::Failed(why) => format!("FAILED: {why}"),
        Outcome::Figures(figures) => format!(
            "{:>9.0} messages a second, confirm p50 {:.2} ms, p99 {:.2} ms, {:.1} cores busy",
            figures.messages_per_second,
            figures.confirm_ms.p50,
            figures.confirm_ms.p99,
            figures.cores_busy,
        ),
    }
}

/// Everything, into the folder and on the screen.
pub fn show(runs: &[Run], trials: &[Value], dir: &Path) -> Result<()> {
    let compared = summary::compare(runs);
    println!("\n{}\n\n{}\n", table::table(&compared), goals::table(&compared, trials));
    for system in SYSTEMS {
        let of_it = || runs.iter().filter(|run| run.system == system);
        // A cluster that did not start has not said what it is.
        if let Some(run) = of_it().max_by_key(|run| !run.version.is_empty()) {
            println!("{}: a confirm means {}. {}", system.name(), system.confirms(), run.version);
        }
        let failed = of_it().filter(|run| run.figures().is_none()).count();
        if failed > 0 {
            println!(
                "{}: {failed} of {} runs failed, and do not count",
                system.name(),
                of_it().count()
            );
        }
    }
    println!();
    let mut summary = File::create(dir.join("summary.jsonl"))?;
    for workload in &compared {
        let line = serde_json::to_string(workload)?;
        println!("{line}");
        writeln!(summary, "{line}")?;
    }
    for picture in pictures::draw(runs, dir)? {
        eprintln!("Drawn: {}", picture.display());
    }
    Ok(())
}

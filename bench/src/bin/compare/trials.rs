//! Runs the `trial` program from this program's directory, and reads its report.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_bench::trials::Trial;
use bellwether_integration_tests::process::Process;
use serde_json::Value;

/// A trial takes at most four minutes on an idle machine.
const ENDS_WITHIN: Duration = Duration::from_mins(30);

/// Runs a trial to completion, and stores its output in `dir`.
pub async fn run(trial: Trial, dir: &Path) -> Result<Value> {
    let name = trial.name();
    let program = std::env::current_exe()?.with_file_name("trial");
    ensure!(program.exists(), "there is no {}: bench/compare.sh builds it", program.display());
    let mut command = Command::new(program);
    command.args(trial.arguments());
    let printed = dir.join(format!("{name}.txt"));
    if printed.exists() {
        std::fs::remove_file(&printed)?;
    }
    let mut process = Process::start(name, &command, &printed)?;
    let ended = process.end(ENDS_WITHIN).await?;
    ensure!(ended.success(), "the trial exited with {ended}: {}", process.tail());
    let printed = std::fs::read_to_string(&printed)?;
    let report = printed.lines().rev().find(|line| line.starts_with('{'));
    Ok(serde_json::from_str(report.context("the trial printed no report")?)?)
}

//! The output at the end of a run: a table, the violations, a JSON line and the HTML report.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_integration_tests::checker::Verdict;
use bellwether_integration_tests::crashes;
use bellwether_integration_tests::recorder::Recorder;
use bellwether_integration_tests::timeline::Timeline;

use crate::leaders::Leadership;
use crate::page::Page;
use crate::progress::Faults;
use crate::report::Report;

/// The most violations printed. The JSON line has more, and their total.
const PRINTED_MAX: usize = 20;

/// The results of a run.
pub struct Summary {
    pub facts: String,
    pub seed: u64,
    pub took: Duration,
    pub queues: Vec<String>,
    pub leaderships: Vec<Leadership>,
    pub timeline: Timeline,
    pub faults: Faults,
    pub verdict: Verdict,
    /// Faults were asked for, and none had an effect.
    pub is_untested: bool,
    /// The run's directory, if it is kept.
    pub kept: Option<PathBuf>,
}

impl Summary {
    /// Prints the results, and writes the HTML report to `page` if one is given.
    pub fn print_results(&self, page: Option<&Path>) -> Result<()> {
        print!("{}", self.faults.table);
        if !self.faults.never_ran.is_empty() {
            let names = Vec::from_iter(self.faults.never_ran.iter().map(ToString::to_string));
            println!("never ran: {}", names.join(","));
        }
        for (queue, messages) in &self.verdict.checked {
            println!("{queue}: {messages} messages checked");
        }
        print_violations(&self.verdict);
        if let Some(dir) = &self.kept {
            println!("kept: {}", dir.display());
        }
        if let Some(file) = page {
            std::fs::write(file, self.page().html())
                .with_context(|| format!("writing {}", file.display()))?;
            println!("page: {}", file.display());
        }
        let mut report =
            Report::new(self.seed, self.took, &self.faults, &self.verdict, self.kept.as_deref());
        report.ok &= !self.is_untested;
        println!("{}", serde_json::to_string(&report)?);
        Ok(())
    }

    fn page(&self) -> Page<'_> {
        Page {
            facts: format!("{}; {} seconds", self.facts, self.took.as_secs()),
            timeline: &self.timeline,
            bands: &self.faults.bands,
            queues: &self.queues,
            leaderships: &self.leaderships,
            table: &self.faults.table,
            verdict: &self.verdict,
        }
    }
}

/// Handles an aborted run. Prints any violations found so far and returns `false`, or returns
/// `error` if there are none.
pub fn report_aborted(error: anyhow::Error, recorder: &Recorder, dir: &Path) -> Result<bool> {
    recorder.note(&format!("the run was aborted: {error:#}"));
    match crashes::logged(dir) {
        Ok(crashes) => crashes.into_iter().for_each(|crash| recorder.broken(crash)),
        Err(error) => eprintln!("the logs of the brokers could not be read: {error:#}"),
    }
    let verdict = recorder.abort();
    if verdict.is_clean() {
        return Err(error);
    }
    eprintln!("the run was aborted: {error:#}");
    print_violations(&verdict);
    println!("kept: {}", dir.display());
    Ok(false)
}

fn print_violations(verdict: &Verdict) {
    for evidence in verdict.evidence.iter().take(PRINTED_MAX) {
        println!("VIOLATED {evidence}");
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use bellwether_integration_tests::checker::Consumers;

    use super::*;

    /// One message waits in its queue, another arrives corrupted, and then a broker fails to start.
    #[test]
    fn aborted_run_reports_violations_but_no_losses() {
        let dir = tempfile::tempdir().unwrap();
        let history = dir.path().join("history.txt");
        let recorder = Recorder::new(Some(&history)).unwrap();
        let breaks_off = || report_aborted(anyhow!("no start"), &recorder, dir.path());
        let queue = recorder.queue("orders", Consumers::One);
        recorder.confirmed(recorder.publish(recorder.producer(&[queue])), Duration::ZERO);
        assert!(breaks_off().is_err(), "nothing is violated so far");
        let to = recorder.consumer(queue, 1, false);
        recorder.delivered(queue, to, Err("noise".to_owned()), 4, 1, (false, 0));
        assert!(!breaks_off().unwrap());
        let written = std::fs::read_to_string(history).unwrap();
        assert!(written.contains("violation: orders: offset 4 holds noise"), "{written}");
    }
}

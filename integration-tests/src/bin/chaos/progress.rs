//! Tracks a run's faults: prints a line as each starts, and collects them for the final report.

use std::time::{Duration, Instant};

use bellwether_integration_tests::faults::FaultKind;
use bellwether_integration_tests::recorder::{Gaps, Recorder};

use crate::page::Band;
use crate::report::{Failover, Table};

/// The run stops injecting faults after this many violations, because more would add nothing.
const VIOLATIONS_ENOUGH: u64 = 1_000;

/// The faults so far.
#[derive(Debug)]
pub struct Faults {
    begun: Instant,
    until: Duration,
    /// The number of violations that have been printed.
    printed: usize,
    pub table: Table,
    pub bands: Vec<Band>,
    pub failovers: Vec<Failover>,
    /// The requested kinds of fault whose turn has not come.
    pub never_ran: Vec<FaultKind>,
}

impl Faults {
    /// An empty record. No fault starts after `until`.
    pub fn until(until: Duration) -> Faults {
        Faults {
            begun: Instant::now(),
            until,
            never_ran: Vec::new(),
            printed: 0,
            table: Table::default(),
            bands: Vec::new(),
            failovers: Vec::new(),
        }
    }

    /// Whether the run should stop injecting faults.
    pub fn are_over(&self, recorder: &Recorder) -> bool {
        self.begun.elapsed() >= self.until || recorder.progress().violations >= VIOLATIONS_ENOUGH
    }

    /// Prints the start of a fault, and returns its open interval.
    pub fn begin(&mut self, recorder: &Recorder, text: &str) -> Band {
        // Print violations as they are found, because an interrupted run prints no verdict.
        for evidence in recorder.evidence().iter().skip(self.printed) {
            println!("{:10}violation: {evidence}", "");
            self.printed += 1;
        }
        let progress = recorder.progress();
        println!(
            "{:6.1} s  {text:<42} {:>8} confirmed {:>8} delivered {:>3} violations",
            self.begun.elapsed().as_secs_f64(),
            progress.confirmed,
            progress.delivered,
            progress.violations
        );
        let from = recorder.elapsed();
        Band { from, to: from, description: text.to_owned() }
    }

    /// Records that a fault is healed and all flows have resumed.
    pub fn end(&mut self, recorder: &Recorder, begun: Band, name: String, gaps: Gaps) {
        self.bands.push(Band { to: recorder.elapsed(), ..begun });
        self.table.add(name, gaps);
    }
}

/// Prints why a fault had no effect, if so, and returns the name under which it is counted.
pub fn report_misses(name: String, misses: &[String]) -> String {
    for why in misses {
        println!("{:10}missed: {why}", "");
    }
    if misses.is_empty() { name } else { format!("{name} (missed)") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If a broker had nothing to corrupt, the table must not claim that it survived corruption.
    #[test]
    fn fault_without_effect_is_counted_separately() {
        let name = |misses: &[String]| report_misses("corrupt".to_owned(), misses);
        assert_eq!(name(&[]), "corrupt");
        assert_eq!(name(&["nothing to damage".to_owned()]), "corrupt (missed)");
    }
}

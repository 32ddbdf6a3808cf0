//! The summary of a run: a table of the faults, and one line of JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use bellwether_integration_tests::checker::Verdict;
use bellwether_integration_tests::gaps::median_and_worst;
use bellwether_integration_tests::recorder::Gaps;
use serde::Serialize;

use crate::progress::Faults;

/// The gaps for each fault kind or pair of overlapping kinds.
#[derive(Debug, Default)]
pub struct Table {
    faults: BTreeMap<String, Vec<Gaps>>,
}

impl Table {
    pub fn add(&mut self, fault: String, gaps: Gaps) {
        self.faults.entry(fault).or_default().push(gaps);
    }

    /// A row for each kind.
    pub fn rows(&self) -> Vec<Row> {
        self.faults.iter().map(|(fault, gaps)| Row::new(fault, gaps)).collect()
    }
}

/// One fault kind: its count, and the longest gaps in milliseconds.
#[derive(Debug, Serialize)]
pub struct Row {
    pub fault: String,
    pub times: usize,
    pub confirm_gap_median_ms: u64,
    pub confirm_gap_worst_ms: u64,
    pub delivery_gap_median_ms: u64,
    pub delivery_gap_worst_ms: u64,
}

impl Row {
    fn new(fault: &str, gaps: &[Gaps]) -> Row {
        let of = |gap: fn(&Gaps) -> Duration| {
            let (median, worst) =
                median_and_worst(gaps.iter().map(gap).collect()).unwrap_or_default();
            (median.as_millis() as u64, worst.as_millis() as u64)
        };
        let (confirm_gap_median_ms, confirm_gap_worst_ms) = of(|gaps| gaps.confirms);
        let (delivery_gap_median_ms, delivery_gap_worst_ms) = of(|gaps| gaps.deliveries);
        Row {
            fault: fault.to_owned(),
            times: gaps.len(),
            confirm_gap_median_ms,
            confirm_gap_worst_ms,
            delivery_gap_median_ms,
            delivery_gap_worst_ms,
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "\n{:<25} {:>5}   {:^21}   {:^21}",
            "", "", "longest gap between", "longest gap between"
        )?;
        writeln!(
            f,
            "{:<25} {:>5}   {:^21}   {:^21}",
            "", "", "two confirms (ms)", "two deliveries (ms)"
        )?;
        writeln!(
            f,
            "{:<25} {:>5}   {:>10} {:>10}   {:>10} {:>10}",
            "fault", "times", "median", "worst", "median", "worst"
        )?;
        for row in self.rows() {
            writeln!(
                f,
                "{:<25} {:>5}   {:>10} {:>10}   {:>10} {:>10}",
                row.fault,
                row.times,
                row.confirm_gap_median_ms,
                row.confirm_gap_worst_ms,
                row.delivery_gap_median_ms,
                row.delivery_gap_worst_ms
            )?;
        }
        writeln!(f)
    }
}

/// The effect of one fault on an attached cluster.
#[derive(Debug, Serialize)]
pub struct Failover {
    pub fault: String,
    pub broker: u32,
    /// Of the run's queues that the broker led.
    pub leader_changes: usize,
    pub confirm_pause_ms: u64,
    pub delivery_pause_ms: u64,
}

impl fmt::Display for Failover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.leader_changes {
            0 => write!(f, "no leader changed")?,
            queues => write!(f, "the leader changed for {queues} of the test's queues")?,
        }
        let (confirms, deliveries) = (self.confirm_pause_ms, self.delivery_pause_ms);
        write!(f, "; confirms paused for {confirms} ms, deliveries for {deliveries} ms")
    }
}

/// The final JSON line.
#[derive(Debug, Serialize)]
pub struct Report<'a> {
    pub ok: bool,
    seed: u64,
    seconds: u64,
    faults: Vec<Row>,
    /// Only with `--attach`.
    failovers: &'a [Failover],
    #[serde(flatten)]
    verdict: &'a Verdict,
    /// The directory with the history, logs and data, if it was kept.
    kept: Option<&'a Path>,
}

impl<'a> Report<'a> {
    pub fn new(
        seed: u64,
        took: Duration,
        faults: &'a Faults,
        verdict: &'a Verdict,
        kept: Option<&'a Path>,
    ) -> Report<'a> {
        Report {
            ok: verdict.is_clean(),
            seed,
            seconds: took.as_secs(),
            faults: faults.table.rows(),
            failovers: &faults.failovers,
            verdict,
            kept,
        }
    }
}

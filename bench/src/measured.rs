//! Lookups in everything that a comparison measured, for the ratio and figure tables.

use serde_json::Value;

use crate::result::Run;
use crate::summary::{Compared, Medians, compare, median};
use crate::system::System;
use crate::workload::Workload;

/// The runs and reports of a comparison. A lookup returns `None` for what was not measured.
#[derive(Debug)]
pub struct Measured<'a> {
    /// In the order in which they ran.
    runs: &'a [Run],
    pub compared: Vec<Compared>,
    /// The reports of trials and of churn.
    pub reports: &'a [Value],
}

impl<'a> Measured<'a> {
    #[must_use]
    pub fn new(runs: &'a [Run], reports: &'a [Value]) -> Measured<'a> {
        Measured { runs, compared: compare(runs), reports }
    }

    /// The medians of the runs that succeeded.
    pub fn medians(&self, system: System, workload: &str) -> Option<&Medians> {
        let compared = self.compared.iter().find(|one| one.workload == workload)?;
        compared.systems.get(&system).filter(|medians| medians.runs > 0)
    }

    /// A figure of `system`, divided by the same figure of `peer`.
    pub fn versus(
        &self,
        system: System,
        peer: System,
        workload: &str,
        figure: fn(&Medians) -> Option<f64>,
    ) -> Option<f64> {
        Some(figure(self.medians(system, workload)?)? / figure(self.medians(peer, workload)?)?)
    }

    /// A workload's rate, relative to its baseline on the same system.
    pub fn of_baseline(&self, system: System, workload: &str) -> Option<f64> {
        let baseline = Workload::named(workload).ok()?.baseline?;
        self.rate_ratio((system, workload), (system, baseline))
    }

    /// The rate of `part` divided by that of `whole`. This is the median over the pairs that ran
    /// back to back. Without such a pair, it is the ratio of the medians.
    pub fn rate_ratio(&self, part: (System, &str), whole: (System, &str)) -> Option<f64> {
        let rate_in = |pair: &[Run], wanted: (System, &str)| {
            let run = pair.iter().find(|run| (run.system, run.workload.as_str()) == wanted)?;
            Some(run.figures()?.messages_per_second)
        };
        let ratio_in = |pair: &[Run]| Some(rate_in(pair, part)? / rate_in(pair, whole)?);
        let ratios: Vec<f64> = self.runs.windows(2).filter_map(ratio_in).collect();
        if !ratios.is_empty() {
            return Some(median(ratios));
        }
        let (part, whole) = (self.medians(part.0, part.1)?, self.medians(whole.0, whole.1)?);
        Some(part.messages_per_second / whole.messages_per_second)
    }
}

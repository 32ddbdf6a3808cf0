//! Ratios: tables that relate a figure to another workload or broker, with the trials' results.

mod list;

use std::iter::once;

use self::list::SECTIONS;
use crate::measured::Measured;
use crate::system::System;
use crate::table::{markdown, short};

/// One table.
struct Section {
    title: &'static str,
    /// The systems whose values are shown.
    systems: &'static [System],
    rows: &'static [Row],
}

struct Row {
    label: &'static str,
    value: Lookup,
}

type Lookup = fn(&Measured<'_>, System) -> Option<f64>;

/// The tables in Markdown. Rows and tables without a measured value are left out.
#[must_use]
pub fn tables(measured: &Measured<'_>) -> String {
    SECTIONS.iter().filter_map(|section| section.table(measured)).collect()
}

impl Section {
    fn table(&self, measured: &Measured<'_>) -> Option<String> {
        let rows: Vec<_> = self.rows.iter().filter_map(|row| self.cells(row, measured)).collect();
        let systems = self.systems.iter().map(|system| system.name());
        (!rows.is_empty()).then(|| markdown(once(self.title).chain(systems), rows))
    }

    fn cells(&self, row: &Row, measured: &Measured<'_>) -> Option<Vec<String>> {
        let values: Vec<_> = self.systems.iter().map(|&it| (row.value)(measured, it)).collect();
        let cells = values.iter().map(|value| value.map(short).unwrap_or_default());
        values
            .iter()
            .any(Option::is_some)
            .then(|| once(row.label.to_owned()).chain(cells).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;
    use crate::churn;
    use crate::result::{Figures, Outcome, Run};
    use crate::system::System::{Bellwether, BellwetherAmqp, RabbitMq};
    use crate::workload::Workload;

    fn run_with(system: System, workload: &str, figures: Figures) -> Run {
        let workload = Workload::named(workload).unwrap();
        Run::new(workload, Duration::ZERO, system, String::new(), Outcome::Figures(figures))
    }

    fn run(system: System, workload: &str, messages_per_second: f64) -> Run {
        run_with(system, workload, Figures { messages_per_second, ..Figures::default() })
    }

    /// The cells after the label, in the first row whose label starts with `label`.
    fn cells(runs: &[Run], reports: &[Value], label: &str) -> Vec<String> {
        let tables = tables(&Measured::new(runs, reports));
        let row = tables.lines().find(|row| row.starts_with(&format!("| {label}"))).unwrap();
        row.trim_matches('|').split('|').skip(1).map(|cell| cell.trim().to_owned()).collect()
    }

    #[test]
    fn a_ratio_is_shown_for_each_system_and_unmeasured_rows_are_left_out() {
        let runs = [
            run(Bellwether, "1k", 1000.0),
            run(Bellwether, "50-queues", 700.0),
            run(RabbitMq, "1k", 100.0),
            run(RabbitMq, "50-queues", 90.0),
        ];
        assert_eq!(cells(&runs, &[], "Rate on 50 queues"), ["0.70", "", "0.90"]);
        assert!(!tables(&Measured::new(&runs, &[])).contains("fanout"));
        assert_eq!(tables(&Measured::new(&[], &[])), "");
    }

    #[test]
    fn a_ratio_uses_the_adjacent_baseline_or_else_the_median() {
        let runs = [
            run(Bellwether, "fanout-10", 150.0),
            run(Bellwether, "single", 1.0),
            run(Bellwether, "1k", 500.0),
            run(Bellwether, "1k", 1000.0),
            run(Bellwether, "50-queues", 800.0),
        ];
        assert_eq!(cells(&runs, &[], "Rate on 50 queues")[0], "0.80");
        assert_eq!(cells(&runs, &[], "Rate of a fanout")[0], "0.20");
    }

    #[test]
    fn bindings_are_compared_by_slowdown_and_by_total_time() {
        let bound = |system, bind_seconds| {
            run_with(system, "bindings", Figures { bind_seconds, ..Figures::default() })
        };
        let runs = [bound(Bellwether, vec![1.0, 2.0, 3.0]), bound(RabbitMq, vec![4.0; 3])];
        assert_eq!(cells(&runs, &[], "Time to add the last"), ["3.00", "", "1.00"]);
        assert_eq!(cells(&runs, &[], "Time to add 5,000"), ["0.50", "", "1.00"]);
    }

    #[test]
    fn amqp_rows_compare_the_amqp_port_with_rabbitmq() {
        let runs = [(Bellwether, 1000.0), (BellwetherAmqp, 300.0), (RabbitMq, 100.0)];
        let runs = runs.map(|(system, rate)| run(system, "1k", rate));
        let (name, field) = (churn::REPORT_NAME, "declare_bind_delete_per_second");
        let report = |of: System, rate: u32| json!({ "trial": name, "system": of, field: rate });
        let reports = [report(BellwetherAmqp, 500), report(RabbitMq, 200)];
        assert_eq!(cells(&runs, &reports, "Rate on one queue"), ["3.00", "1.00"]);
        assert_eq!(cells(&runs, &reports, "Rate of declare-bind-delete"), ["2.50", "1.00"]);
    }

    #[test]
    fn a_trial_row_reads_the_report() {
        let reports = [json!({ "trial": "many-queues", "declared_ms": 12_340 })];
        assert_eq!(cells(&[], &reports, "10,000 queues: seconds to"), ["12.3"]);
    }
}

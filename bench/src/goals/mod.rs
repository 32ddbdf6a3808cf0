//! Goals: what Bellwether should reach on two cores, and the tables that judge them.

mod list;

use self::list::SECTIONS;
use crate::measured::Measured;
use crate::system::System;
use crate::table::{markdown, short};

/// The goals of one table.
struct Section {
    title: &'static str,
    /// The systems whose values are shown. The goals apply to the first.
    systems: &'static [System],
    goals: &'static [Goal],
}

struct Goal {
    what: &'static str,
    bound: Bound,
    value: Lookup,
}

type Lookup = fn(&Measured<'_>, System) -> Option<f64>;

#[derive(Clone, Copy)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// The goal tables in Markdown. A table without any measured value is left out.
#[must_use]
pub fn tables(measured: &Measured<'_>) -> String {
    SECTIONS.iter().filter_map(|section| section.table(measured)).collect()
}

impl Section {
    fn table(&self, measured: &Measured<'_>) -> Option<String> {
        let (mut rows, mut has_values) = (Vec::new(), false);
        for goal in self.goals {
            let values: Vec<_> =
                self.systems.iter().map(|&it| (goal.value)(measured, it)).collect();
            has_values |= values.iter().any(Option::is_some);
            let mut row = vec![goal.what.to_owned(), goal.bound.text()];
            row.extend(
                values.iter().map(|value| value.map(|it| goal.bound.show(it)).unwrap_or_default()),
            );
            row.push(goal.bound.verdict(values[0]).to_owned());
            rows.push(row);
        }
        let systems = self.systems.iter().map(|system| system.name());
        let header = [self.title, "Goal"].into_iter().chain(systems).chain(["Met"]);
        has_values.then(|| markdown(header, rows))
    }
}

impl Bound {
    fn text(self) -> String {
        match self {
            Bound::AtLeast(limit) => format!("≥ {limit}"),
            Bound::AtMost(limit) => format!("≤ {limit}"),
        }
    }

    fn is_met(self, value: f64) -> bool {
        match self {
            Bound::AtLeast(limit) => value >= limit,
            Bound::AtMost(limit) => value <= limit,
        }
    }

    fn verdict(self, value: Option<f64>) -> &'static str {
        value.map_or("not measured", |value| if self.is_met(value) { "yes" } else { "NO" })
    }

    /// Rounds `value`, with more digits if rounding would make a miss look like a hit.
    fn show(self, value: f64) -> String {
        let rounded = short(value);
        let misleads = rounded.parse().is_ok_and(|it| self.is_met(it) != self.is_met(value));
        if misleads { format!("{value:.4}") } else { rounded }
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
    fn a_ratio_is_shown_for_each_system_and_judged_for_the_native_port() {
        let runs = [
            run(Bellwether, "1k", 1000.0),
            run(Bellwether, "50-queues", 899.0),
            run(RabbitMq, "1k", 100.0),
            run(RabbitMq, "50-queues", 90.0),
        ];
        assert_eq!(cells(&runs, &[], "50 queues"), ["≥ 0.9", "0.8990", "", "0.90", "NO"]);
        assert_eq!(cells(&runs, &[], "Fanout"), ["≥ 0.2", "", "", "", "not measured"]);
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
        assert_eq!(cells(&runs, &[], "50 queues")[1], "0.80");
        assert_eq!(cells(&runs, &[], "Fanout")[1], "0.20");
    }

    #[test]
    fn bindings_are_judged_by_slowdown_and_by_total_time() {
        let bound = |system, bind_seconds| {
            run_with(system, "bindings", Figures { bind_seconds, ..Figures::default() })
        };
        let runs = [bound(Bellwether, vec![1.0, 2.0, 3.0]), bound(RabbitMq, vec![4.0; 3])];
        assert_eq!(cells(&runs, &[], "5,000 bindings: last"), ["≤ 1.5", "3.00", "", "1.00", "NO"]);
        assert_eq!(cells(&runs, &[], "5,000 bindings: total"), ["≤ 1", "0.50", "", "1.00", "yes"]);
    }

    #[test]
    fn amqp_goals_compare_the_amqp_port_with_rabbitmq() {
        let runs = [(Bellwether, 1000.0), (BellwetherAmqp, 300.0), (RabbitMq, 100.0)];
        let runs = runs.map(|(system, rate)| run(system, "1k", rate));
        let (name, field) = (churn::REPORT_NAME, "declare_bind_delete_per_second");
        let report = |of: System, rate: u32| json!({ "trial": name, "system": of, field: rate });
        let reports = [report(BellwetherAmqp, 500), report(RabbitMq, 200)];
        assert_eq!(cells(&runs, &reports, "Rate on one queue"), ["≥ 4", "3.00", "1.00", "NO"]);
        assert_eq!(cells(&runs, &reports, "Declare-bind-delete"), ["≥ 2", "2.50", "1.00", "yes"]);
    }

    #[test]
    fn a_trial_goal_reads_the_report() {
        let reports = [json!({ "trial": "many-queues", "declared_ms": 12_340 })];
        assert_eq!(cells(&[], &reports, "10,000 queues: seconds to"), ["≤ 30", "12.3", "yes"]);
    }
}

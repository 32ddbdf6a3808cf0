//! The figure tables in Markdown: a row per workload and a column per system.

use clap::ValueEnum;

use crate::churn::{self, CONCURRENT_CLIENTS, Cycle};
use crate::measured::Measured;
use crate::summary::Medians;
use crate::system::System;
use crate::workload::{Course, WORKLOADS, Workload};

/// A label, and a cell for each of [`System::value_variants`].
type Row = (String, Vec<Option<String>>);

/// All figure tables. Rows, columns and tables without a value are left out.
#[must_use]
pub fn tables(measured: &Measured<'_>) -> String {
    let tables = [rates, latencies, arrivals, bindings, cpu, churn_rates];
    tables.iter().map(|table| table(measured)).collect()
}

/// A table whose first column is text and whose other columns are right-aligned.
pub fn markdown<'a>(header: impl Iterator<Item = &'a str>, rows: Vec<Vec<String>>) -> String {
    let header: Vec<&str> = header.collect();
    let mut table =
        format!("| {} |\n|---|{}\n", header.join(" | "), "--:|".repeat(header.len() - 1));
    for row in rows {
        table += &format!("| {} |\n", row.join(" | "));
    }
    table + "\n"
}

fn rates(measured: &Measured<'_>) -> String {
    let mut rows = Vec::new();
    for workload in WORKLOADS {
        let mut add = |suffix, rate: fn(&Medians) -> Option<f64>| {
            rows.push(row(measured, workload, suffix, |it| rate(it).map(grouped)));
        };
        match workload.course {
            Course::TopSpeed | Course::HalfSpeed | Course::Drain | Course::Poll => {
                add("", |it| Some(it.messages_per_second));
            }
            Course::ColdStart { .. } => {
                add("", |it| Some(it.messages_per_second));
                add(": the same amount when warm", |it| it.warm_per_second);
            }
            Course::FillThenDrain => {
                add(": filling", |it| it.in_per_second);
                add(": draining", |it| it.out_per_second);
            }
            Course::Bind | Course::Probe { .. } | Course::Rpc => {}
        }
    }
    table("Messages per second", rows)
}

fn latencies(measured: &Measured<'_>) -> String {
    let shown = WORKLOADS.iter().filter(|it| ["1k", "single", "half-speed"].contains(&it.name));
    let cell =
        |it: &Medians| Some(format!("{}, {}", short(it.confirm_p50_ms), short(it.confirm_p99_ms)));
    table("Confirm latency, ms: p50, p99", shown.map(|it| row(measured, it, "", cell)).collect())
}

fn arrivals(measured: &Measured<'_>) -> String {
    let shown = WORKLOADS.iter().filter(|it| it.course.times_arrivals());
    let cell =
        |it: &Medians| Some(format!("{}, {}", short(it.arrival_p50_ms), short(it.arrival_p99_ms)));
    table(
        "Publish to delivery, ms: p50, p99",
        shown.map(|it| row(measured, it, "", cell)).collect(),
    )
}

fn bindings(measured: &Measured<'_>) -> String {
    let shown = WORKLOADS.iter().filter(|it| it.course == Course::Bind);
    let cell = |it: &Medians| it.bind_total_seconds.map(short);
    table("Seconds", shown.map(|it| row(measured, it, "", cell)).collect())
}

fn cpu(measured: &Measured<'_>) -> String {
    let shown =
        WORKLOADS.iter().filter(|it| it.course != Course::Bind && !it.course.times_arrivals());
    let cell = |it: &Medians| {
        // The CPU time of plain files is not measured.
        (it.cores_busy > 0.0)
            .then(|| format!("{} ({:.1})", short(it.cpu_us_per_message), it.cores_busy))
    };
    let rows = shown.map(|it| row(measured, it, "", cell)).collect();
    table("CPU µs per message, all processes (cores busy)", rows)
}

fn churn_rates(measured: &Measured<'_>) -> String {
    let mut rows = Vec::new();
    for cycle in Cycle::ALL {
        for (infix, clients) in [("", 1), ("_concurrent", CONCURRENT_CLIENTS)] {
            let field = format!("{}{infix}_per_second", cycle.name());
            let cell =
                |&system: &System| churn::figure(measured.reports, system, &field).map(grouped);
            let label = format!("{}, {clients} at a time", cycle.name().replace('_', "-"));
            rows.push((label, System::value_variants().iter().map(cell).collect()));
        }
    }
    table("Cycles per second", rows)
}

fn row(
    measured: &Measured<'_>,
    workload: &Workload,
    suffix: &str,
    cell: impl Fn(&Medians) -> Option<String>,
) -> Row {
    let compared = measured.compared.iter().find(|it| it.workload == workload.name);
    let cells = System::value_variants().iter().map(|system| {
        let medians = compared?.systems.get(system)?;
        if medians.runs == 0 { Some("failed".to_owned()) } else { cell(medians) }
    });
    (format!("{}{suffix}", workload.what), cells.collect())
}

fn table(title: &str, mut rows: Vec<Row>) -> String {
    rows.retain(|(_, cells)| cells.iter().any(Option::is_some));
    if rows.is_empty() {
        return String::new();
    }
    let systems = System::value_variants();
    let has_values = |&column: &usize| rows.iter().any(|(_, cells)| cells[column].is_some());
    let columns: Vec<usize> = (0..systems.len()).filter(has_values).collect();
    let lines = rows.into_iter().map(|(label, cells)| {
        let cells = columns.iter().map(|&column| cells[column].clone().unwrap_or_default());
        [label].into_iter().chain(cells).collect()
    });
    let names = columns.iter().map(|&column| systems[column].name());
    markdown([title].into_iter().chain(names), lines.collect())
}

/// `1234567.8` as `1,234,568`.
fn grouped(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut grouped = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// Two decimals below 10, one below 100, and none from there on.
pub fn short(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::result::{Figures, Outcome, Run};
    use crate::workload::ONE_KIB;

    #[test]
    fn a_table_has_only_measured_rows_and_columns_and_marks_failures() {
        let run =
            |system, outcome| Run::new(ONE_KIB, Duration::ZERO, system, String::new(), outcome);
        let figures = Figures { messages_per_second: 1234.0, ..Figures::default() };
        let runs = [
            run(System::Bellwether, Outcome::Figures(figures)),
            run(System::Nats, Outcome::Failed("no responders".to_owned())),
        ];
        let expected = "| Messages per second | Bellwether | NATS, default |\n|---|--:|--:|\n\
                        | 1 KiB, one queue, window 1,000 | 1,234 | failed |\n\n";
        assert_eq!(rates(&Measured::new(&runs, &[])), expected);
    }

    #[test]
    fn numbers_are_rounded_and_grouped() {
        assert_eq!([7.4, 999.6, 1234567.8].map(grouped), ["7", "1,000", "1,234,568"]);
        assert_eq!([0.456, 45.67, 456.7].map(short), ["0.46", "45.7", "457"]);
    }
}

//! Medians as a table, in Markdown: it reads well in a terminal, and can be put into a page as it is.

use comfy_table::{CellAlignment, Table, presets};

use crate::summary::{Compared, Medians};
use crate::system::System;

const COLUMNS: [&str; 9] = [
    "workload",
    "system",
    "messages a second",
    "Bellwether is … times as good",
    "confirm p50, p99, ms",
    "arrival p50, p99, ms",
    "CPU µs a message",
    "of which servers",
    "cores busy",
];

/// A row for each system and workload.
pub fn table(compared: &[Compared]) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::ASCII_MARKDOWN).set_header(COLUMNS);
    for workload in compared {
        let mut first = workload.what;
        for (system, medians) in &workload.systems {
            table.add_row(row(std::mem::take(&mut first), *system, medians));
        }
    }
    for column in 2..COLUMNS.len() {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

fn row(workload: &str, system: System, medians: &Medians) -> Vec<String> {
    let mut row = vec![workload.to_owned(), system.name().to_owned()];
    if medians.runs == 0 {
        row.push(format!("failed: {}", medians.failed.as_deref().unwrap_or("no run")));
        return row;
    }
    let speed = match (medians.in_per_second, medians.out_per_second) {
        (Some(fill), Some(drain)) => format!("{} in, {} out", grouped(fill), grouped(drain)),
        _ => grouped(medians.messages_per_second),
    };
    let times = medians.bellwether_is.iter().map(|one| match one.at {
        "speed" => format!("{:.1}", one.times),
        at => format!("{:.1} {at}", one.times),
    });
    let times: Vec<String> = times.collect();
    let pair = |p50: f64, p99: f64| format!("{}, {}", short(p50), short(p99));
    row.extend([speed, times.join(", "), pair(medians.confirm_p50_ms, medians.confirm_p99_ms)]);
    if system == System::Files {
        return row;
    }
    row.extend([
        pair(medians.arrival_p50_ms, medians.arrival_p99_ms),
        short(medians.cpu_us_per_message),
        short(medians.servers_cpu_us_per_message),
        format!("{:.1}", medians.cores_busy),
    ]);
    row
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

/// Two digits behind the point below ten, and none from a hundred on.
pub fn short(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_read_well() {
        assert_eq!([7.4, 999.6, 1234567.8].map(grouped), ["7", "1,000", "1,234,568"]);
        assert_eq!([0.456, 45.67, 456.7].map(short), ["0.46", "45.7", "457"]);
    }
}

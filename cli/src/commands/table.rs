//! Output formatting: tables, messages, JSON lines and numbers. Tables and messages are escaped
//! here, so that no command has to.

use std::io::{IsTerminal as _, Write as _};

use comfy_table::{ContentArrangement, presets};
use serde_json::Value;

use super::output::Output;
use crate::escape::{escaped, escaped_lines};
use crate::outcome::Failure;
use crate::suggestions;

pub use bellwether_management::operations::text::{counted, grouped};

/// Minimum terminal width for wrapping. Below it, cells would break into single characters.
const WIDTH_MIN: u16 = 20;

/// A borderless table whose cells are escaped.
pub struct Table(comfy_table::Table);

impl Table {
    /// Creates a table without column headers.
    pub fn plain() -> Table {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        Table(table)
    }

    pub fn add_row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        self.0.add_row(cells.into_iter().map(|cell| escaped(cell.as_ref())));
    }
}

/// Creates a table with these column headers.
pub fn table(columns: &[&str]) -> Table {
    let Table(mut table) = Table::plain();
    table.set_header(columns.iter().map(|column| column.to_uppercase()));
    // Wrap only for a terminal. Piped output keeps one line per row.
    let width = table.width().filter(|_| std::io::stdout().is_terminal());
    table.set_content_arrangement(arrangement(width));
    Table(table)
}

/// Disables wrapping when the width is unknown or too small. Serial consoles, for example, report
/// zero columns.
fn arrangement(width: Option<u16>) -> ContentArrangement {
    match width {
        Some(WIDTH_MIN..) => ContentArrangement::Dynamic,
        Some(_) | None => ContentArrangement::Disabled,
    }
}

/// Prints a table without trailing whitespace.
pub fn print_table(table: &Table) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    for line in table.0.lines() {
        writeln!(out, "{}", line.trim_end().strip_prefix(' ').unwrap_or(line.trim_end()))?;
    }
    Ok(out.flush()?)
}

/// Prints one JSON document on one line.
pub fn print_json(value: &Value) -> Result<(), Failure> {
    let mut out = Output::lock();
    out.json(value)?;
    out.finish()
}

/// Prints a message to standard output.
pub fn print_line(line: &str) -> Result<(), Failure> {
    write_line(&escaped_lines(&suggestions::with_flags(line)))
}

/// Prints a message to standard error.
pub fn print_notice(text: &str) {
    eprintln!("{}", escaped_lines(&suggestions::with_flags(text)));
}

/// Prints a warning to standard error.
pub fn print_warning(text: &str) {
    print_notice(&format!("warning: {text}"));
}

fn write_line(line: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

/// Joins `values` with commas, or returns a dash if there are none.
pub fn listed<T: std::fmt::Display>(values: impl IntoIterator<Item = T>) -> String {
    let listed: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
    if listed.is_empty() { "-".to_owned() } else { listed.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_separated_by_commas() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(grouped(number), text);
        }
    }

    #[test]
    fn only_a_count_of_one_is_singular() {
        let queues = [0, 1, 2_000].map(|number| counted(number, "queue", "queues"));
        assert_eq!(queues, ["0 queues", "1 queue", "2,000 queues"]);
    }

    #[test]
    fn lines_are_not_wrapped_if_the_terminal_width_is_unknown() {
        for width in [None, Some(0), Some(1)] {
            assert!(matches!(arrangement(width), ContentArrangement::Disabled), "{width:?}");
        }
        assert!(matches!(arrangement(Some(80)), ContentArrangement::Dynamic));
    }

    #[test]
    fn an_empty_list_is_a_dash() {
        assert_eq!(listed(Vec::<u32>::new()), "-");
        assert_eq!(listed([1, 2]), "1,2");
    }
}

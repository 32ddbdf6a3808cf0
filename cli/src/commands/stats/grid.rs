//! Grids: tables of figures that fit a terminal by leaving out their least important columns,
//! because wrapped numbers cannot be read. Cells are escaped here.

use std::io::{BufWriter, IsTerminal as _, Write as _};

use ratatui::text::Span;

use crate::escape::escaped;
use crate::outcome::Failure;

/// The spaces between two columns.
const GAP: usize = 2;
/// The width that the first column gets before any other column is considered.
const NAME_WIDTH_MIN: usize = 20;
/// The width that the first column gets before columns of rank [`MINOR`] and above.
const NAME_WIDTH_PREFERRED: usize = 40;
const MINOR: u8 = 7;
/// The maximum width of the other columns on a terminal.
const CELL_WIDTH_MAX: usize = 26;
/// The rank of a column that only `--wide` shows.
pub const WIDE: u8 = u8::MAX;

/// How a column is laid out.
#[derive(Clone, Copy, Debug)]
pub struct Heading {
    title: &'static str,
    right_aligned: bool,
    /// Columns get room in the order of their ranks, lowest first.
    rank: u8,
}

/// A column of a listing of `T`. The first column of a listing names the row.
pub struct Column<T> {
    heading: Heading,
    cell: fn(&T) -> String,
    usual: Option<&'static str>,
}

impl<T> Column<T> {
    pub const fn text(title: &'static str, rank: u8, cell: fn(&T) -> String) -> Column<T> {
        Column { heading: Heading { title, right_aligned: false, rank }, cell, usual: None }
    }

    pub const fn figure(title: &'static str, rank: u8, cell: fn(&T) -> String) -> Column<T> {
        Column { heading: Heading { title, right_aligned: true, rank }, cell, usual: None }
    }

    /// Gives the column room only after all others while every row has the value `usual`.
    pub const fn unless_all(self, usual: &'static str) -> Column<T> {
        Column { usual: Some(usual), ..self }
    }
}

/// The index and the width of each column that is shown.
pub struct Layout(Vec<(usize, usize)>);

/// Escaped cells under their headings.
#[derive(Debug)]
pub struct Grid {
    headings: Vec<Heading>,
    pub rows: Vec<Vec<String>>,
    pub titles: Vec<String>,
}

impl Grid {
    pub fn new<T>(columns: &[Column<T>], items: &[T]) -> Grid {
        let row = |item| columns.iter().map(|column| escaped(&(column.cell)(item))).collect();
        let rows: Vec<Vec<String>> = items.iter().map(row).collect();
        let heading = |(index, column): (usize, &Column<T>)| match column.usual {
            Some(usual) if rows.iter().all(|row| row[index] == usual) => {
                Heading { rank: WIDE - 1, ..column.heading }
            }
            _ => column.heading,
        };
        let headings = columns.iter().enumerate().map(heading).collect();
        let titles = columns.iter().map(|column| column.heading.title.to_owned()).collect();
        Grid { headings, rows, titles }
    }

    /// Marks the column `title` as the sorted one, and gives it room first.
    pub fn mark_sorted(&mut self, title: &str, descending: bool) {
        if let Some(index) = self.headings.iter().position(|heading| heading.title == title) {
            self.headings[index].rank = 0;
            self.titles[index] = format!("{title}{}", if descending { '▼' } else { '▲' });
        }
    }

    /// Chooses the columns and their widths for a terminal that is `available` cells wide.
    pub fn fit(&self, available: usize) -> Layout {
        let name_width = self.natural_width(0);
        let reserved = name_width.min(NAME_WIDTH_MIN).min(available);
        let mut left = available - reserved;
        let mut ranked: Vec<usize> = (1..self.headings.len()).collect();
        ranked.sort_by_key(|index| self.headings[*index].rank);
        let mut shown = Vec::new();
        for index in ranked.into_iter().filter(|index| self.headings[*index].rank != WIDE) {
            let width = self.natural_width(index).min(CELL_WIDTH_MAX);
            let kept = match self.headings[index].rank {
                MINOR.. => name_width.min(NAME_WIDTH_PREFERRED) - reserved,
                _ => 0,
            };
            if GAP + width + kept <= left {
                left -= GAP + width;
                shown.push((index, width));
            }
        }
        shown.push((0, name_width.min(reserved + left)));
        shown.sort_unstable();
        Layout(shown)
    }

    /// Formats `cells`, which are the titles or one of the rows.
    pub fn line(&self, layout: &Layout, cells: &[String]) -> String {
        let mut line = String::new();
        for &(index, width) in &layout.0 {
            let cell = elided(&cells[index], width);
            let padding = " ".repeat(width.saturating_sub(display_width(&cell)));
            line.extend(match self.headings[index].right_aligned {
                true => [padding, cell, " ".repeat(GAP)],
                false => [cell, padding, " ".repeat(GAP)],
            });
        }
        line.trim_end().to_owned()
    }

    /// Prints the grid. Piped output has the same columns whatever their contents, and whole cells.
    pub fn print(&self, wide: bool) -> Result<(), Failure> {
        let layout = match terminal_width().filter(|_| !wide) {
            Some(available) => self.fit(available),
            None => self.unlimited(wide),
        };
        let mut out = BufWriter::new(std::io::stdout().lock());
        for line in self.lines_with_whole_names(&layout) {
            writeln!(out, "{line}")?;
        }
        Ok(out.flush()?)
    }

    fn unlimited(&self, wide: bool) -> Layout {
        let shown = (0..self.headings.len()).filter(|at| wide || self.headings[*at].rank != WIDE);
        Layout(shown.map(|index| (index, self.natural_width(index))).collect())
    }

    /// A name that is too long for its column gets a line of its own, so that it can be copied.
    fn lines_with_whole_names(&self, layout: &Layout) -> Vec<String> {
        let mut lines = vec![self.line(layout, &self.titles)];
        for row in &self.rows {
            let mut row = row.clone();
            if display_width(&row[0]) > layout.0[0].1 {
                lines.push(std::mem::take(&mut row[0]));
            }
            lines.push(self.line(layout, &row));
        }
        lines
    }

    fn natural_width(&self, index: usize) -> usize {
        let rows = self.rows.iter().chain([&self.titles]);
        rows.map(|row| display_width(&row[index])).max().unwrap_or(0)
    }
}

/// `None` for a pipe, and for a serial console, which reports zero columns.
fn terminal_width() -> Option<usize> {
    let size = std::io::stdout().is_terminal().then(ratatui::crossterm::terminal::size)?.ok()?;
    Some(usize::from(size.0)).filter(|width| *width >= NAME_WIDTH_MIN)
}

fn display_width(text: &str) -> usize {
    Span::raw(text).width()
}

/// Shortens `text` to `width` in the middle, because names often differ only at the end.
fn elided(text: &str, width: usize) -> String {
    if display_width(text) <= width {
        return text.to_owned();
    }
    let Some(room) = width.checked_sub(1) else { return String::new() };
    let head: String = within(text.chars(), room - room / 2).into_iter().collect();
    let tail: String = within(text.chars().rev(), room / 2).into_iter().rev().collect();
    format!("{head}…{tail}")
}

/// The leading `characters` that fit in `width`.
fn within(characters: impl Iterator<Item = char>, width: usize) -> Vec<char> {
    let mut used = 0;
    let fits = |character: &char| {
        used += display_width(character.encode_utf8(&mut [0; 4]));
        used <= width
    };
    characters.take_while(fits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: [Column<(&str, &str)>; 5] = [
        Column::text("NAME", 0, |row| row.0.to_owned()),
        Column::figure("SECOND", 2, |_| "2".to_owned()),
        Column::figure("FIRST", 1, |_| "1".to_owned()),
        Column::text("STATE", 0, |row: &(&str, &str)| row.1.to_owned()).unless_all("ok"),
        Column::text("EXTRA", WIDE, |_| "x".to_owned()),
    ];

    fn lines(rows: &[(&'static str, &'static str)], width: usize) -> Vec<String> {
        let grid = Grid::new(&COLUMNS, rows);
        grid.lines_with_whole_names(&grid.fit(width))
    }

    #[test]
    fn the_least_important_columns_are_left_out_first() {
        assert_eq!(
            lines(&[("a", "ok")], 80),
            ["NAME  SECOND  FIRST  STATE", "a          2      1  ok"]
        );
        assert_eq!(lines(&[("a", "ok")], 20)[0], "NAME  SECOND  FIRST");
        assert_eq!(lines(&[("a", "down")], 20)[0], "NAME  FIRST  STATE");
    }

    #[test]
    fn a_long_name_is_printed_whole_on_its_own_line() {
        let name = "a-name-that-is-longer-than-its-column";
        let lines = lines(&[(name, "ok"), ("b", "ok")], 40);
        assert_eq!((lines[1].as_str(), lines[2].trim()), (name, "2      1"));
        assert!(lines[3].starts_with("b ") && lines.iter().all(|line| line.len() <= 40));
    }

    #[test]
    fn cells_are_escaped_and_never_exceed_any_width() {
        let grid = Grid::new(&COLUMNS, &[("注文注文注文注文注文注文\x1b[2J", "a\nb")]);
        assert!(grid.line(&grid.unlimited(true), &grid.rows[0]).contains(r"\u{1b}[2J"));
        for width in 0..70 {
            let line = grid.line(&grid.fit(width), &grid.rows[0]);
            assert!(display_width(&line) <= width && !line.contains(['\x1b', '\n']), "{line}");
        }
        assert_eq!(elided("orders-eu-17", 7), "ord…-17");
    }
}

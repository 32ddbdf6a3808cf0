//! Draws `top`: divides the screen, and draws the tabs, the current table and the help line.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize as _;
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Paragraph, Wrap};

use super::state::{Rows, State, TABS, Tab};
use super::{brokers, header};
use crate::commands::stats::grid::Grid;
use crate::commands::table::grouped;
use crate::escape::escaped;
use crate::suggestions;

/// On a lower terminal, the table takes the room of the charts and the brokers.
const FULL_HEIGHT_MIN: u16 = 16;
/// On a lower terminal, only the table and the help line are left.
const HEADER_HEIGHT_MIN: u16 = 8;
const ATTENTION_LINES_MAX: usize = 3;

pub fn draw(frame: &mut Frame<'_>, state: &mut State) {
    let height = frame.area().height;
    let (has_header, is_full) = (height >= HEADER_HEIGHT_MIN, height >= FULL_HEIGHT_MIN);
    let overview = state.overview.as_deref().ok();
    let mut status = header::attention(state, if is_full { ATTENTION_LINES_MAX } else { 1 });
    if let Some(overview) = overview.filter(|overview| is_full && !overview.brokers.is_empty()) {
        status.insert(0, brokers::summary(&overview.brokers));
    }
    status.extend(overview.filter(|_| is_full).and_then(header::unroutable));
    let [title, charts, attention, _gap, tabs, body, help] = Layout::vertical([
        Constraint::Length(u16::from(has_header)),
        Constraint::Length(if is_full { header::CHART_LINES } else { 0 }),
        Constraint::Length(if has_header { status.len() as u16 } else { 0 }),
        Constraint::Length(u16::from(is_full)),
        Constraint::Length(u16::from(has_header)),
        Constraint::Fill(1),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    frame.render_widget(header::title(state), title);
    header::draw_charts(frame, charts, overview);
    frame.render_widget(Text::from(status), attention);
    let position = draw_body(frame, body, state);
    frame.render_widget(tab_line(state, position), tabs);
    frame.render_widget(help_line(state), help);
}

/// Draws the current tab. Returns the position of the first visible row, if it has any.
fn draw_body(frame: &mut Frame<'_>, area: Rect, state: &mut State) -> Option<String> {
    let message = match (state.tab, &state.overview) {
        (Tab::Issues, _) => return draw_issues(frame, area, state),
        (Tab::Brokers, Ok(overview)) if overview.brokers.is_empty() => {
            "Listing the brokers needs the monitoring or administrator tag.".to_owned()
        }
        (Tab::Brokers, Ok(overview)) => {
            let grid = Grid::new(&brokers::COLUMNS, &overview.brokers);
            let rows = Rows { grid, offset: 0, count: overview.brokers.len() };
            let first = state.clamp_scroll(rows.count, visible_rows(area));
            return draw_rows(frame, area, &rows, first);
        }
        (Tab::Brokers, Err(why)) => format!("Unknown: {why}"),
        (Tab::Queues | Tab::Connections | Tab::Consumers, _) => {
            if let Some(Ok(rows)) = &state.rows {
                state.clamp_scroll(rows.count, visible_rows(area));
            }
            match &state.rows {
                Some(Ok(rows)) => return draw_rows(frame, area, rows, state.pane().scroll),
                Some(Err(why)) => format!("Unknown: {why}"),
                None => "Loading…".to_owned(),
            }
        }
    };
    frame.render_widget(Paragraph::new(escaped(&message)).wrap(Wrap { trim: true }), area);
    None
}

fn visible_rows(area: Rect) -> usize {
    usize::from(area.height.saturating_sub(1))
}

fn draw_rows(frame: &mut Frame<'_>, area: Rect, rows: &Rows, first: usize) -> Option<String> {
    let (grid, width) = (&rows.grid, usize::from(area.width));
    let layout = grid.fit(width);
    let mut lines = vec![Line::from(grid.line(&layout, &grid.titles)).bold()];
    let end = rows.count.min(first + visible_rows(area));
    for position in first..end {
        let row = position.checked_sub(rows.offset).and_then(|index| grid.rows.get(index));
        // A row outside the fetched window is on its way.
        lines.push(row.map_or_else(|| "…".dim().into(), |row| grid.line(&layout, row).into()));
    }
    if rows.count == 0 {
        lines.push("(none)".dim().into());
    }
    frame.render_widget(Text::from(lines), area);
    let [first, count] = [first + 1, rows.count].map(|number| grouped(number as u64));
    (rows.count > 0).then(|| format!("{first} of {count}"))
}

/// Scrolls by issue, because one may take several lines.
fn draw_issues(frame: &mut Frame<'_>, area: Rect, state: &mut State) -> Option<String> {
    let mut issues = state.issues();
    issues.extend(state.health.as_ref().err().map(|why| format!("Health: {why}")));
    let first = state.clamp_scroll(issues.len(), 1);
    let line = |issue: &String| format!("- {}", escaped(&suggestions::with_flags(issue)));
    let text = match issues.is_empty() {
        true => Text::from("(none)".dim()),
        false => issues.iter().skip(first).map(line).collect(),
    };
    frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: false }), area);
    (first > 0).then(|| format!("from {} of {}", first + 1, issues.len()))
}

fn tab_line(state: &State, position: Option<String>) -> Line<'static> {
    let tab = |(index, tab): (usize, &Tab)| {
        let count = match (tab, state.issues().len()) {
            (Tab::Issues, count @ 1..) => format!(" ({count})"),
            _ => String::new(),
        };
        let label = Span::raw(format!(" {} {tab:?}{count} ", index + 1));
        if *tab == state.tab { label.reversed() } else { label }
    };
    let position = position.map(|position| format!(" {position}").dim());
    TABS.iter().enumerate().map(tab).chain(position).collect()
}

fn help_line(state: &State) -> Line<'static> {
    let filter = escaped(&state.pane().filter);
    let keys: &[(&str, &str)] = match (state.editing, state.window()) {
        (true, _) => &[("Enter", "keep"), ("Esc", "clear")],
        (false, None) => &[("q", "quit"), ("Tab", "next tab"), ("↑↓", "scroll")],
        (false, Some(_)) if !filter.is_empty() => {
            &[("q", "quit"), ("Esc", "clear"), ("/", "edit"), ("s", "sort"), ("r", "reverse")]
        }
        (false, Some(_)) => &[
            ("q", "quit"),
            ("Tab", "next tab"),
            ("↑↓ PgUp PgDn", "scroll"),
            ("s", "sort"),
            ("r", "reverse"),
            ("/", "filter"),
        ],
    };
    let cursor = if state.editing { "_" } else { "" };
    let prompt = (state.editing || !filter.is_empty())
        .then(|| format!("Filter: {filter}{cursor}  ").yellow());
    let keys = keys.iter().flat_map(|(key, action)| [key.bold(), format!(" {action}  ").dim()]);
    prompt.into_iter().chain(keys).collect()
}

//! The upper part of `top`: the totals, their charts, and what needs attention.

use bellwether_client::stats::{HISTORY_STEP_MS, HistoryPoint, Overview, Rate, Totals};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize as _};
use ratatui::symbols::bar;
use ratatui::text::Line;
use ratatui::widgets::Sparkline;

use super::state::State;
use crate::commands::stats::figures::{UNKNOWN, rate, size};
use crate::commands::table::{counted, grouped};
use crate::escape::escaped;

/// The width of a chart's name and current value.
const LABEL_WIDTH: u16 = 26;

struct Chart {
    name: &'static str,
    color: Color,
    now: fn(&Totals) -> String,
    then: fn(&HistoryPoint) -> u64,
}

const CHARTS: [Chart; 4] = [
    Chart {
        name: "Published",
        color: Color::Cyan,
        now: |totals| format!("{}/s", rate(totals.rates.publish)),
        then: |point| thousandths(point.rates.publish),
    },
    Chart {
        name: "Delivered",
        color: Color::Blue,
        now: |totals| format!("{}/s", rate(totals.rates.deliver)),
        then: |point| thousandths(point.rates.deliver),
    },
    Chart {
        name: "Acked",
        color: Color::Green,
        now: |totals| format!("{}/s", rate(totals.rates.ack)),
        then: |point| thousandths(point.rates.ack),
    },
    Chart {
        name: "Backlog",
        color: Color::Magenta,
        now: |totals| grouped(totals.ready.saturating_add(totals.unacked)),
        then: |point| point.ready.saturating_add(point.unacked),
    },
];

/// The number of lines that the charts take.
pub const CHART_LINES: u16 = CHARTS.len() as u16;

pub fn title(state: &State) -> Line<'static> {
    let scope = match &state.host {
        Some(host) => format!("vhost {}", escaped(host.as_str())),
        None => "all vhosts".to_owned(),
    };
    let totals = state.overview.as_ref().map(|overview| {
        let at_least = if overview.unanswered.is_empty() { "" } else { "≥" };
        format!(
            ": {}, {}, {at_least}{}, {at_least}{}",
            counted(overview.totals.queues, "queue", "queues"),
            total(Some(&overview.totals), |totals| size(totals.bytes)),
            counted(overview.totals.connections, "connection", "connections"),
            counted(overview.totals.consumers, "consumer", "consumers"),
        )
    });
    Line::from_iter(["Bellwether ".bold(), scope.into(), totals.unwrap_or_default().into()])
}

pub fn draw_charts(frame: &mut Frame<'_>, area: Rect, overview: Option<&Overview>) {
    for (chart, line) in CHARTS.iter().zip(area.rows()) {
        let parts = [Constraint::Length(LABEL_WIDTH), Constraint::Fill(1)];
        let [label, plot] = Layout::horizontal(parts).areas(line);
        let now = total(overview.map(|overview| &overview.totals), chart.now);
        frame.render_widget(
            Line::from_iter([format!("{:<10}", chart.name).into(), format!("{now:>14}").bold()]),
            label,
        );
        let history = overview.map_or(&[][..], |overview| &overview.history);
        let sparkline = Sparkline::default()
            .data(series(history, chart.then, usize::from(plot.width)))
            // A baseline tells zero from a time without a sample.
            .bar_set(bar::Set { empty: bar::ONE_EIGHTH, ..bar::NINE_LEVELS })
            .style(Style::new().fg(chart.color));
        frame.render_widget(sparkline, plot);
    }
}

/// At most `lines_max` lines on what needs attention. The Issues tab has the full text.
pub fn attention(state: &State, lines_max: usize) -> Vec<Line<'static>> {
    let issues = state.issues();
    if issues.is_empty() {
        return vec![match &state.health {
            Ok(_) => "The cluster is healthy.".green().into(),
            Err(why) => format!("Health: {}", escaped(why)).dim().into(),
        }];
    }
    issues
        .iter()
        .take(lines_max)
        .map(|issue| format!("! {}", escaped(issue)).red().into())
        .collect()
}

/// A line on the unroutable messages, while any are being dropped.
pub fn unroutable(overview: &Overview) -> Option<Line<'static>> {
    let worst = &overview.dropping.first()?.name;
    let name = if worst.is_default() { "(default)" } else { worst.as_str() };
    let dropped = rate(overview.totals.unroutable_dropped.rate);
    let text = format!("Unroutable: {dropped}/s dropped, most by exchange {}", escaped(name));
    Some(text.yellow().into())
}

/// A sum over the queues. It is only a lower bound while the figures of some are unknown.
fn total(totals: Option<&Totals>, cell: fn(&Totals) -> String) -> String {
    match totals {
        Some(totals) if totals.queues_unknown == 0 => cell(totals),
        Some(totals) if totals.queues_unknown < totals.queues => format!("≥{}", cell(totals)),
        Some(_) | None => UNKNOWN.to_owned(),
    }
}

/// The last `width` steps of `history`, with `None` where nothing was sampled.
fn series(
    history: &[HistoryPoint],
    value: fn(&HistoryPoint) -> u64,
    width: usize,
) -> Vec<Option<u64>> {
    let mut series = vec![None; width];
    let newest_ms = history.last().map_or(0, |point| point.at_ms);
    for point in history {
        let steps_ago = newest_ms.saturating_sub(point.at_ms) / HISTORY_STEP_MS;
        if let Some(slot) = series.iter_mut().rev().nth(steps_ago as usize) {
            *slot = Some(value(point));
        }
    }
    series
}

fn thousandths(rate: Rate) -> u64 {
    (rate.per_second() * 1_000.0) as u64
}

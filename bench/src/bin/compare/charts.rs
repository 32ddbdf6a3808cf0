//! Charts of medians: throughput by message size and by queue count, and latency at half rate.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::Result;
use bellwether_bench::result::{Latency, Run};
use bellwether_bench::summary::median;
use bellwether_bench::system::System;
use plotters::prelude::*;

const SIZE: (u32, u32) = (760, 440);

/// Points of each system, by the horizontal value.
type Lines = BTreeMap<System, Vec<(f64, f64)>>;

/// A chart's title, axis labels and legend position.
struct Labels {
    title: &'static str,
    x_axis: &'static str,
    y_axis: &'static str,
    /// A corner that no line crosses.
    legend: SeriesLabelPosition,
}

/// Draws every chart that has data into `dir`, and returns the files.
pub fn draw(runs: &[Run], dir: &Path) -> Result<Vec<PathBuf>> {
    let mut drawn = Vec::new();
    let mut put = |name: &str, lines: Lines, text: Labels, x_axis: fn(&f64) -> String| {
        // A line needs two points.
        if lines.values().any(|points| points.len() > 1) {
            let file = dir.join(name);
            draw_chart(&file, &lines, text, x_axis)?;
            drawn.push(file);
        }
        anyhow::Ok(())
    };
    put(
        "payload.svg",
        medians(runs, &["100b", "1k", "64k"], |run| run.rules.payload_bytes),
        Labels {
            title: "Throughput by message size (one producer, one consumer)",
            x_axis: "bytes per message",
            y_axis: "messages per second",
            legend: SeriesLabelPosition::UpperRight,
        },
        |bytes| format!("{bytes:.0}"),
    )?;
    put(
        "queues.svg",
        medians(runs, &["1k", "50-queues", "1024-queues"], |run| run.rules.queues),
        Labels {
            title: "Throughput by number of queues (1 KiB; 1 producer for one queue, else 4)",
            x_axis: "queues",
            y_axis: "messages per second",
            legend: SeriesLabelPosition::UpperRight,
        },
        |queues| format!("{queues:.0}"),
    )?;
    put(
        "latency.svg",
        latencies(runs),
        Labels {
            title: "Confirm latency at half of each system's top rate (1 KiB)",
            x_axis: "slowest share of the messages",
            y_axis: "milliseconds",
            legend: SeriesLabelPosition::LowerRight,
        },
        |slower| format!("1 in {slower:.0}"),
    )?;
    Ok(drawn)
}

/// Each system's median rate in each of `workloads`, at the horizontal position `x_axis`.
fn medians(runs: &[Run], workloads: &[&str], x_axis: fn(&Run) -> usize) -> Lines {
    let mut speeds: BTreeMap<System, BTreeMap<u64, Vec<f64>>> = BTreeMap::new();
    for run in runs {
        if let Some(figures) = run.figures()
            && workloads.contains(&run.workload.as_str())
        {
            let system = speeds.entry(run.system).or_default();
            system.entry(x_axis(run) as u64).or_default().push(figures.messages_per_second);
        }
    }
    let line = |points: BTreeMap<u64, Vec<f64>>| {
        points.into_iter().map(|(at, speeds)| (at as f64, median(speeds))).collect()
    };
    speeds.into_iter().map(|(system, points)| (system, line(points))).collect()
}

/// The median of each latency percentile, plotted at N for "1 in N messages is slower".
fn latencies(runs: &[Run]) -> Lines {
    let mut seen: BTreeMap<System, Vec<Latency>> = BTreeMap::new();
    for run in runs.iter().filter(|run| run.workload == "half-speed") {
        if let Some(figures) = run.figures() {
            seen.entry(run.system).or_default().push(figures.confirm_ms);
        }
    }
    let line = |seen: Vec<Latency>| {
        let points = (0..4).map(|nth| {
            let (quantile, _) = seen[0].percentiles()[nth];
            let values = seen.iter().map(|latency| latency.percentiles()[nth].1);
            ((1.0 / (1.0 - quantile)).round(), median(values))
        });
        points.collect()
    };
    seen.into_iter().map(|(system, seen)| (system, line(seen))).collect()
}

/// Draws one chart. Both axes are logarithmic, because the systems differ widely.
fn draw_chart(file: &Path, lines: &Lines, text: Labels, x_axis: fn(&f64) -> String) -> Result<()> {
    let area = SVGBackend::new(file, SIZE).into_drawing_area();
    area.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&area)
        .caption(text.title, ("sans-serif", 18))
        .margin(14)
        .x_label_area_size(44)
        .y_label_area_size(76)
        .build_cartesian_2d(
            bounds(lines, |point| point.0).log_scale(),
            bounds(lines, |point| point.1).log_scale(),
        )?;
    chart
        .configure_mesh()
        .light_line_style(WHITE)
        .x_desc(text.x_axis)
        .y_desc(text.y_axis)
        .x_label_formatter(&x_axis)
        .y_label_formatter(&|value| value.to_string())
        .label_style(("sans-serif", 13))
        .draw()?;
    for (system, points) in lines {
        let colour = colour(*system);
        chart
            .draw_series(
                LineSeries::new(points.iter().copied(), colour.stroke_width(2)).point_size(4),
            )?
            .label(system.name())
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], colour.stroke_width(3)));
    }
    chart
        .configure_series_labels()
        .position(text.legend)
        .background_style(WHITE.mix(0.85))
        .border_style(BLACK.mix(0.3))
        .label_font(("sans-serif", 13))
        .draw()?;
    Ok(area.present()?)
}

/// The axis range, with a margin on both sides.
fn bounds(lines: &Lines, of: fn(&(f64, f64)) -> f64) -> Range<f64> {
    let values = || lines.values().flatten().map(of).filter(|value| *value > 0.0);
    values().fold(f64::MAX, f64::min) * 0.8..values().fold(0.0, f64::max) * 1.3
}

/// The colours are distinguishable with red-green colour blindness.
fn colour(system: System) -> RGBColor {
    match system {
        System::Bellwether => RGBColor(0, 90, 160),
        System::BellwetherAmqp => RGBColor(85, 180, 235),
        System::RabbitMq => RGBColor(220, 110, 0),
        System::RabbitMqClassic => RGBColor(240, 180, 90),
        System::NatsSyncing => RGBColor(0, 150, 110),
        System::Nats => RGBColor(190, 90, 160),
        System::Files => RGBColor(120, 120, 120),
    }
}

//! The brokers in `top`: a table, and a summary on one line.

use bellwether_client::stats::{BrokerFacts, BrokerStats};
use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};

use crate::commands::stats::figures::{age, or_none, or_unknown, size};
use crate::commands::stats::grid::Column;
use crate::commands::table::grouped;

const UP: &str = "up";

type BrokerColumn = Column<BrokerStats>;

pub const COLUMNS: [BrokerColumn; 10] = [
    BrokerColumn::text("BROKER", 0, |broker| broker.id.to_string()),
    BrokerColumn::text("STATE", 1, |broker| state(broker).to_owned()),
    BrokerColumn::text("ADDRESS", 4, |broker| or_none(broker.live.then_some(&broker.address))),
    BrokerColumn::figure("LEADS", 2, |broker| grouped(broker.leaderships)),
    BrokerColumn::figure("REPLICAS", 5, |broker| grouped(broker.replicas)),
    BrokerColumn::figure("CONNS", 3, |broker| fact(broker, |facts| grouped(facts.connections))),
    BrokerColumn::figure("MEMORY", 3, |broker| {
        fact(broker, |facts| or_unknown(facts.memory_used.map(size)))
    }),
    BrokerColumn::figure("DISK FREE", 3, |broker| fact(broker, |facts| size(facts.disk_free))),
    BrokerColumn::figure("UPTIME", 6, |broker| fact(broker, |facts| age(facts.uptime_ms))),
    BrokerColumn::text("VERSION", 7, |broker| or_none(broker.live.then_some(&broker.version))),
];

/// Each broker's state. Those in trouble come first, because the line may be cut off.
pub fn summary(brokers: &[BrokerStats]) -> Line<'static> {
    let mut brokers: Vec<&BrokerStats> = brokers.iter().collect();
    brokers.sort_by_key(|broker| state(broker) == UP);
    let spans = brokers.into_iter().map(|broker| {
        let color = if state(broker) == UP { Color::Green } else { Color::Red };
        Span::styled(format!("{} {}   ", broker.id, state(broker)), Style::new().fg(color))
    });
    [Span::raw("Brokers    ")].into_iter().chain(spans).collect()
}

fn state(broker: &BrokerStats) -> &'static str {
    match &broker.facts {
        _ if !broker.live => "DOWN",
        None => "NO ANSWER",
        Some(facts) if facts.disk_alarm => "DISK FULL",
        Some(facts) if facts.memory_alarm => "MEMORY FULL",
        Some(_) if broker.condition.slow.is_some() => "SLOW",
        Some(_) if broker.condition.clock_skew_ms.is_some() => "WRONG CLOCK",
        Some(_) if broker.drain.is_some() => "draining",
        Some(_) => UP,
    }
}

fn fact(broker: &BrokerStats, cell: fn(&BrokerFacts) -> String) -> String {
    or_unknown(broker.facts.as_ref().map(cell))
}

//! Metrics of shovels and federation links.

use arc_swap::ArcSwap;
use bellwether_protocol::client::stats::{LinkActivity, LinkState, LinkStats};

use super::queues::Column;
use super::{Family, Kind};

pub type LinkSamples = ArcSwap<Vec<LinkStats>>;

/// One series per link. A figure that is not known is NaN.
pub const LINK_METRICS: &[Column<LinkStats, f64>] = &[
    (
        family(
            "bellwether_link_running",
            Kind::Gauge,
            "1 while the link works, and 0 while it is starting, blocked or down.",
        ),
        |link| u8::from(link.state == LinkState::Running).into(),
    ),
    (
        family(
            "bellwether_link_blocked",
            Kind::Gauge,
            "1 while the link holds messages that its target does not take.",
        ),
        |link| u8::from(link.state == LinkState::Blocked).into(),
    ),
    (
        family(
            "bellwether_link_forwarded_messages_total",
            Kind::Counter,
            "Messages that the link has forwarded.",
        ),
        |link| figure(link, |it| Some(it.forwarded)),
    ),
    (
        family(
            "bellwether_link_pending_messages",
            Kind::Gauge,
            "Messages taken from the source that the target has not confirmed.",
        ),
        |link| figure(link, |it| Some(it.pending)),
    ),
    (
        family(
            "bellwether_link_backlog_messages",
            Kind::Gauge,
            "Ready messages at the source as last seen, or NaN before that.",
        ),
        |link| figure(link, |it| it.backlog),
    ),
    (
        family(
            "bellwether_link_possible_duplicates_total",
            Kind::Counter,
            "Forwarded messages that the target may have stored before.",
        ),
        |link| figure(link, |it| Some(it.possible_duplicates)),
    ),
    (
        family(
            "bellwether_link_unroutable_messages_total",
            Kind::Counter,
            "Forwarded messages that the target exchange dropped, because no binding matched.",
        ),
        |link| figure(link, |it| Some(it.unroutable)),
    ),
];

const LABELS: [&str; 5] = ["virtual_host", "kind", "link", "source", "target"];

/// The labels of a link's series.
#[must_use]
pub fn labels(link: &LinkStats) -> [(&'static str, String); 5] {
    let (source, target) = (link.source.resource(), link.target.resource());
    let values = [link.virtual_host.as_str(), link.kind.name(), &link.name, source, target];
    std::array::from_fn(|at| (LABELS[at], values[at].to_owned()))
}

const fn family(name: &'static str, kind: Kind, help: &'static str) -> Family {
    Family { name, kind, labels: &LABELS, help }
}

fn figure(link: &LinkStats, read: fn(&LinkActivity) -> Option<u64>) -> f64 {
    link.activity.as_ref().and_then(read).map_or(f64::NAN, |count| count as f64)
}

//! Metrics of MQTT sessions and retained messages.

use arc_swap::ArcSwap;
use bellwether_protocol::client::TopicTotals;

use super::queues::Column;
use super::{Family, Kind};

pub type TopicSamples = ArcSwap<Vec<TopicSample>>;

/// The state of one virtual host's topic log.
#[derive(Debug)]
pub struct TopicSample {
    pub totals: TopicTotals,
    pub dropped: u64,
}

/// One series per virtual host.
pub const TOPIC_METRICS: &[Column<TopicSample, u64>] = &[
    (gauge("bellwether_topic_sessions", "MQTT sessions, connected or not."), |host| {
        host.totals.sessions
    }),
    (
        gauge(
            "bellwether_topic_sessions_connected",
            "Sessions whose client is connected to any broker.",
        ),
        |host| host.totals.connected,
    ),
    (gauge("bellwether_topic_subscriptions", "Subscriptions of the sessions."), |host| {
        host.totals.subscriptions
    }),
    (
        gauge(
            "bellwether_topic_pending_messages",
            "Unacknowledged messages, summed over the persistent sessions.",
        ),
        |host| host.totals.pending,
    ),
    (gauge("bellwether_topic_retained_messages", "Retained messages."), |host| {
        host.totals.retained
    }),
    (
        gauge("bellwether_topic_state_bytes", "Memory of the sessions and retained messages."),
        |host| host.totals.bytes,
    ),
    (
        gauge(
            "bellwether_topic_state_limit_bytes",
            "The limit on that memory: mqtt-state-bytes-max, or what other virtual hosts leave.",
        ),
        |host| host.totals.bytes_max,
    ),
    (gauge("bellwether_topic_disk_bytes", "Size of the waiting and retained messages."), |host| {
        host.totals.disk_bytes
    }),
    (
        gauge(
            "bellwether_topic_disk_limit_bytes",
            "The same for that size and mqtt-disk-bytes-max.",
        ),
        |host| host.totals.disk_bytes_max,
    ),
    (
        Family {
            name: "bellwether_topic_state_dropped_messages_total",
            kind: Kind::Counter,
            labels: &["virtual_host"],
            help: "Messages for which a session or the state had no space. The count is part of \
                   the state, so it outlasts failovers and restarts.",
        },
        |host| host.dropped,
    ),
];

/// The labels of a virtual host's series.
#[must_use]
pub fn labels(host: &TopicSample) -> [(&'static str, String); 1] {
    [("virtual_host", host.totals.virtual_host.to_string())]
}

const fn gauge(name: &'static str, help: &'static str) -> Family {
    Family { name, kind: Kind::Gauge, labels: &["virtual_host"], help }
}

//! The list of all metric families, and the generator of docs/reference/metrics.md.

use std::fmt::Write as _;

use super::queues::{
    AGE_METRICS, CURSOR_METRICS, DEDUPLICATION_METRICS, FOLLOWER_METRICS, QUEUE_METRICS,
    STREAM_METRICS, TOTAL_METRICS,
};
use super::{Metric, Metrics, links, memory, partitions, process, topics};

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

impl Kind {
    /// The type's name in the exposition format.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        }
    }
}

/// A metric family: all series that share a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Family {
    pub name: &'static str,
    pub kind: Kind,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

impl Metric<'_> {
    /// The metric's Prometheus type.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Metric::Counter(_) => Kind::Counter,
            Metric::Gauge(_) | Metric::Seconds(_) | Metric::Ratio(_) => Kind::Gauge,
            Metric::Histogram(_) => Kind::Histogram,
        }
    }
}

/// The families of the broker's own counters, gauges and histograms.
fn broker_families() -> Vec<Family> {
    let metrics = Metrics::default();
    let mut families: Vec<Family> = Vec::new();
    for named in metrics.all() {
        if families.last().is_some_and(|last| last.name == named.name) {
            continue;
        }
        let labels = labels_of(named.label.map(|(name, _)| name));
        families.push(Family {
            name: named.name,
            kind: named.metric.kind(),
            labels,
            help: named.help,
        });
    }
    families
}

/// Converts a label name to a static slice.
fn labels_of(label: Option<&'static str>) -> &'static [&'static str] {
    match label {
        None => &[],
        Some("trigger") => &["trigger"],
        Some("request") => &["request"],
        Some("change") => &["change"],
        Some("reason") => &["reason"],
        Some("kind") => &["kind"],
        Some(other) => unreachable!("the label {other} is not in the list of labels"),
    }
}

fn column_families<Row, Value>(columns: &[super::queues::Column<Row, Value>]) -> Vec<Family> {
    columns.iter().map(|(family, _)| *family).collect()
}

/// Every metric family that a broker exposes.
#[must_use]
#[cfg(any(test, feature = "test-support"))]
pub fn families() -> Vec<Family> {
    sections().into_iter().flat_map(|(_, _, families)| families).collect()
}

/// The sections of the reference: title, introduction and metric families.
fn sections() -> Vec<(&'static str, &'static str, Vec<Family>)> {
    let mut process = vec![process::BUILD];
    process.extend(process::FAMILIES);
    vec![
        (
            "Broker",
            "Each broker reports its own activity, unless the description says otherwise. Histograms are in\n\
             seconds and have `_bucket`, `_sum` and `_count` series.",
            broker_families(),
        ),
        (
            "Queue totals",
            "Totals over all queues that the broker leads, regardless of `metrics-queues`. Only the leader counts\n\
             a queue, so the sum over all brokers is the cluster total.",
            column_families(TOTAL_METRICS),
        ),
        (
            "Per-queue metrics",
            "Reported for the queues that the broker leads and whose names match `metrics-queues`. Beyond\n\
             `metrics-queues-max`, it leaves out exclusive and auto-delete queues first, then those without a\n\
             backlog. Only the leader reports a queue, so no series is duplicated. A counter pauses while another\n\
             broker leads and resumes when the leadership returns, so `sum without (instance) (rate(…))` gives the\n\
             queue's rate.",
            column_families(QUEUE_METRICS),
        ),
        (
            "Message ages",
            "Reported for those queues, except streams. A scrape leaves out a queue whose oldest message it could\n\
             not read within 200 ms. A change of leader restarts the hold times.",
            column_families(AGE_METRICS),
        ),
        (
            "Deduplication",
            "Reported for those queues that deduplicate by key. A new leader continues the counters.",
            column_families(DEDUPLICATION_METRICS),
        ),
        (
            "Streams",
            "Reported for the streams among those queues.",
            column_families(STREAM_METRICS),
        ),
        (
            "Cursors",
            "Reported for the streams among those queues, limited to `metrics-queues-max` cursors: those with a\n\
             reader, then those that are least behind.",
            column_families(CURSOR_METRICS),
        ),
        (
            "Partitioned streams",
            "Sums over the partitions among those streams and cursors. `sum without (instance) (…)` gives the\n\
             figure of a whole [partitioned stream](../use/partitioned-streams.md).",
            [column_families(partitions::STREAM_SUMS), column_families(partitions::GROUP_SUMS)]
                .concat(),
        ),
        (
            "Followers",
            "Replication lag of the queues that the broker leads. The `follower` label is the id of the following\n\
             broker.",
            column_families(FOLLOWER_METRICS),
        ),
        (
            "Links",
            "Reported by the broker that runs a [shovel or federation link](../operate/links.md). \
             `link` names the shovel or\nthe upstream. Counters start at zero when the link \
             restarts or moves.",
            column_families(links::LINK_METRICS),
        ),
        (
            "MQTT sessions",
            "Each broker reports the [sessions and retained messages](../operate/sessions.md) of \
             the whole cluster, so take\nthe maximum over the brokers, not the sum.",
            column_families(topics::TOPIC_METRICS),
        ),
        (
            "Tenant limits",
            "Each broker reports the [limits](../operate/tenants.md#limits) of the whole cluster, so \
             take the\nmaximum over the brokers. `kind` is `vhost`, `user` or `queue`. A queue \
             appears only while its\noperator policy's cap refuses publishes, with `QUEUE in VHOST` \
             as `name` and the policy's key as\n`limit`.",
            column_families(super::limits::LIMIT_METRICS),
        ),
        (
            "Memory",
            "Memory use by pool. [Memory](../internals/memory.md#pools) describes each pool and \
             what happens when it is\nfull.",
            memory::POOL_METRICS.iter().map(|(family, _)| *family).chain([memory::LIMIT]).collect(),
        ),
        ("Process", "Build information and the standard Prometheus process metrics.", process),
    ]
}

/// Generates the text of docs/reference/metrics.md.
#[must_use]
pub fn reference() -> String {
    let mut text = String::from(
        "# Metrics\n\n\
         <!-- Generated by `bellwether serve --print-metrics`. Do not edit: change the help strings in the\n\
         broker's metrics module and regenerate. -->\n\n\
         A broker serves these metrics at `/metrics` on its `admin-listen` address, in the Prometheus text\n\
         format. Names and units are stable, and the changelog lists any change. Units are seconds and bytes.\n\
         Metrics that end in `_total` are counters and reset when the process restarts.\n\
         [Runbooks](../runbooks.md) explains how to respond to abnormal values.\n",
    );
    for (title, introduction, families) in sections() {
        write!(text, "\n## {title}\n\n{introduction}\n\n| metric | type | labels | meaning |\n|---|---|---|---|\n")
            .expect("writing to a String cannot fail");
        for Family { name, kind, labels, help } in families {
            let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
            let (kind, labels) = (kind.as_str(), labels.join(", "));
            writeln!(text, "| `{name}` | {kind} | {labels} | {help} |")
                .expect("writing to a String cannot fail");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_names_are_unique_and_state_their_unit() {
        let mut names = std::collections::HashSet::new();
        for Family { name, kind, .. } in families() {
            assert!(names.insert(name), "{name} is defined twice, or its rows are not adjacent");
            assert_eq!(kind == Kind::Counter, name.ends_with("_total"), "{name}");
            assert!(kind != Kind::Histogram || name.ends_with("_seconds"), "{name}");
            let strange = ["_ms", "milliseconds", "micros", "_mb", "kilobytes", "percent"];
            assert!(strange.iter().all(|unit| !name.contains(unit)), "{name} must use a base unit");
        }
    }

    #[test]
    fn documented_metrics_reference_matches_the_code() {
        let written = include_str!("../../../../docs/reference/metrics.md");
        assert!(
            written == reference(),
            "docs/reference/metrics.md is outdated; regenerate it: bellwether serve \
             --print-metrics > docs/reference/metrics.md"
        );
    }
}

//! The figures of the scale trial, and their Markdown table.

use serde::Serialize;

use super::zookeeper::{Size, Traffic};

/// The figures at one number of queues.
#[derive(Debug, Serialize)]
pub struct Step {
    pub queues: u32,
    pub declared_per_second: f64,
    pub tree: Size,
    pub idle: Idle,
    /// Deleting `deletes` queues, until their tombstones are gone.
    pub delete: Traffic,
    pub deletes: u32,
    pub failover: Failover,
    /// From the killed broker's restart until all its replicas are in sync.
    pub rejoin_seconds: f64,
}

/// The cost of a cluster without messages. Broker figures are means.
#[derive(Debug, Serialize)]
pub struct Idle {
    pub requests_per_second: f64,
    pub bytes_per_second: f64,
    pub resident_mib: f64,
    pub cpu_percent: f64,
    /// `None` if the brokers do not report it, or the controller did not plan meanwhile.
    pub planning_ms: Option<f64>,
}

/// The loss of one broker.
#[derive(Debug, Serialize)]
pub struct Failover {
    /// The queues that had a replica on it.
    pub replicas: u64,
    /// Until every queue has a live leader.
    pub led_seconds: f64,
    /// Until the broker has also left every ISR.
    pub recovered_seconds: f64,
    pub traffic: Traffic,
}

const ROWS: [&str; 17] = [
    "Declarations per second",
    "Znodes",
    "ZooKeeper data, MB",
    "Idle: ZooKeeper requests per second",
    "Idle: ZooKeeper bytes per second",
    "Idle: memory per broker, MiB",
    "Idle: CPU per broker, % of a core",
    "Idle: planning round, ms",
    "One delete: ZooKeeper requests",
    "One delete: ZooKeeper kB",
    "Failover: queues affected",
    "Failover: all have a leader, s",
    "Failover: all ISRs updated, s",
    "Failover: ZooKeeper requests",
    "Failover: ZooKeeper transactions",
    "Failover: ZooKeeper MB",
    "Restart: all in sync, s",
];

impl Step {
    /// One cell for each of `ROWS`.
    fn cells(&self) -> [String; ROWS.len()] {
        let Step { tree, idle, delete, failover, .. } = self;
        let per_delete = |total: u64| total as f64 / f64::from(self.deletes);
        [
            format!("{:.0}", self.declared_per_second),
            tree.znodes.to_string(),
            format!("{:.1}", tree.bytes as f64 / 1e6),
            format!("{:.1}", idle.requests_per_second),
            format!("{:.0}", idle.bytes_per_second),
            format!("{:.0}", idle.resident_mib),
            format!("{:.1}", idle.cpu_percent),
            idle.planning_ms.map_or_else(|| "unknown".to_owned(), |ms| format!("{ms:.1}")),
            format!("{:.0}", per_delete(delete.requests)),
            format!("{:.0}", per_delete(delete.bytes) / 1e3),
            failover.replicas.to_string(),
            format!("{:.2}", failover.led_seconds),
            format!("{:.2}", failover.recovered_seconds),
            failover.traffic.requests.to_string(),
            failover.traffic.transactions.to_string(),
            format!("{:.1}", failover.traffic.bytes as f64 / 1e6),
            format!("{:.1}", self.rejoin_seconds),
        ]
    }
}

/// A table with one column per step.
pub fn table(brokers: u32, steps: &[Step]) -> String {
    let heads: Vec<String> = steps.iter().map(|step| format!("{} queues", step.queues)).collect();
    let columns: Vec<_> = steps.iter().map(Step::cells).collect();
    let mut lines = vec![
        format!("| {brokers} brokers | {} |", heads.join(" | ")),
        format!("|---|{}", "--:|".repeat(steps.len())),
    ];
    for (row, name) in ROWS.iter().enumerate() {
        let cells: Vec<&str> = columns.iter().map(|column| column[row].as_str()).collect();
        lines.push(format!("| {name} | {} |", cells.join(" | ")));
    }
    lines.join("\n")
}

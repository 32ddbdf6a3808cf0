//! A partitioned stream as one thing: its partitions' reports, and their sums.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_client::admin::{CursorName, StreamReport};
use bellwether_client::{Client, Partition, PartitionedStream};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::streams;

/// How long the partitions' leaders have to answer. One without a leader must not hide the others.
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);

/// A partitioned stream with the answer of each partition's leader.
pub struct Overview {
    pub stream: PartitionedStream,
    pub reports: Vec<Result<StreamReport, String>>,
}

/// A cursor across the partitions that have answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupTotals {
    pub lag: u64,
    /// The most readers that it has on one partition.
    pub members: u32,
}

impl Overview {
    pub async fn gather(client: &Client, stream: PartitionedStream) -> Overview {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        let mut requests = Vec::new();
        for partition in &stream.partitions {
            requests.push(timeout_at(deadline, client.describe_stream(partition.stream.clone())));
        }
        let answers = futures::future::join_all(requests).await;
        let reports = answers.into_iter().map(|answer| match answer {
            Ok(answer) => answer.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no leader answered within {} s", LEADER_TIMEOUT.as_secs())),
        });
        Overview { stream, reports: reports.collect() }
    }

    #[must_use]
    pub fn messages(&self) -> u64 {
        self.reports.iter().flatten().map(|report| report.end - report.first).sum()
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.reports.iter().flatten().map(|report| report.bytes).sum()
    }

    #[must_use]
    pub fn groups(&self) -> BTreeMap<&CursorName, GroupTotals> {
        let mut groups: BTreeMap<_, GroupTotals> = BTreeMap::new();
        for cursor in self.reports.iter().flatten().flat_map(|report| &report.cursors) {
            let totals = groups.entry(&cursor.name).or_default();
            totals.lag += cursor.lag;
            totals.members = totals.members.max(cursor.readers);
        }
        groups
    }

    #[must_use]
    pub fn to_json(&self) -> Value {
        let partitions = self.stream.partitions.iter().zip(&self.reports).map(|(one, report)| {
            let mut row = report.as_ref().map_or_else(|_| json!({}), streams::to_json);
            row["error"] = json!(report.as_ref().err());
            named(row, one)
        });
        let groups = self.groups().into_iter().map(|(name, GroupTotals { lag, members })| {
            json!({ "name": name.as_str(), "lag": lag, "members": members })
        });
        let mut value = outline(&self.stream);
        value["messages"] = self.messages().into();
        value["bytes"] = self.bytes().into();
        value["partitions"] = partitions.collect();
        value["groups"] = groups.collect();
        value
    }
}

/// What the metadata alone says about a stream.
#[must_use]
pub fn outline(stream: &PartitionedStream) -> Value {
    let partitions: Value = stream.partitions.iter().map(|one| named(json!({}), one)).collect();
    json!({
        "name": stream.name.as_str(),
        "missing_partitions": stream.missing,
        "partitions": partitions,
    })
}

fn named(mut row: Value, partition: &Partition) -> Value {
    row["stream"] = partition.stream.as_str().into();
    row["routing_key"] = partition.key.as_str().into();
    row
}

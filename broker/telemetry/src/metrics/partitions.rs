//! Metrics of partitioned streams: sums over the sampled partitions that this broker leads.

use std::collections::BTreeMap;

use bellwether_protocol::names::{CursorName, ExchangeName, VirtualHost};

use super::queues::{Column, ShardSample};
use super::{Family, Kind};

/// A partitioned stream, with its retained messages and bytes.
pub type StreamSum = ((VirtualHost, ExchangeName), (u64, u64));

/// A group of a partitioned stream, with its lag.
pub type GroupSum = ((VirtualHost, ExchangeName, CursorName), u64);

/// The rows of both tables.
#[derive(Debug, Default)]
pub struct PartitionSums {
    pub streams: Vec<StreamSum>,
    pub groups: Vec<GroupSum>,
}

impl PartitionSums {
    #[must_use]
    pub fn of(sample: &ShardSample) -> PartitionSums {
        let parent_of = |partition| sample.parents.get(&partition).cloned();
        let mut streams: BTreeMap<_, (u64, u64)> = BTreeMap::new();
        for row in &sample.queues {
            if let Some(bytes) = row.stream_bytes
                && let Some(parent) = parent_of((row.virtual_host.clone(), row.queue.clone()))
            {
                let sum = streams.entry((row.virtual_host.clone(), parent)).or_default();
                sum.0 += row.counts.ready + row.counts.delivered;
                sum.1 += bytes;
            }
        }
        let mut groups: BTreeMap<_, u64> = BTreeMap::new();
        for row in &sample.cursors {
            if let Some(parent) = parent_of((row.virtual_host.clone(), row.queue.clone())) {
                let group = (row.virtual_host.clone(), parent, row.cursor.clone());
                *groups.entry(group).or_default() += row.lag;
            }
        }
        PartitionSums { streams: Vec::from_iter(streams), groups: Vec::from_iter(groups) }
    }
}

/// One series per partitioned stream.
pub const STREAM_SUMS: &[Column<StreamSum, u64>] = &[
    (
        Family {
            name: "bellwether_partitioned_stream_messages",
            kind: Kind::Gauge,
            labels: &["virtual_host", "stream"],
            help: "Messages that the partitions retain.",
        },
        |(_, (messages, _))| *messages,
    ),
    (
        Family {
            name: "bellwether_partitioned_stream_bytes",
            kind: Kind::Gauge,
            labels: &["virtual_host", "stream"],
            help: "Bytes that the partitions retain in the leader's journal.",
        },
        |(_, (_, bytes))| *bytes,
    ),
];

/// One series per group of a partitioned stream.
pub const GROUP_SUMS: &[Column<GroupSum, u64>] = &[(
    Family {
        name: "bellwether_partitioned_stream_lag_messages",
        kind: Kind::Gauge,
        labels: &["virtual_host", "stream", "group"],
        help: "Retained messages that the group has not passed.",
    },
    |(_, lag)| *lag,
)];

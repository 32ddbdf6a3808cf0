//! Per-queue and per-follower metrics. They are sampled from the shards at scrape time, and their
//! cardinality is bounded.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_protocol::client::QueueCounts;
use bellwether_protocol::client::stats::DeduplicationStats;
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{CursorName, ExchangeName, QueueName, VirtualHost};
use wildmatch::WildMatch;

use super::{Family, Kind};

/// Selects the queues that get per-queue metrics.
#[derive(Debug)]
pub struct QueueSelection {
    patterns: Vec<WildMatch>,
    /// Maximum number of queues. Those with the highest [`Importance`] are kept.
    pub max: usize,
}

impl QueueSelection {
    /// Selects at most `max` queues that match one of the comma-separated `patterns`.
    #[must_use]
    pub fn new(patterns: &str, max: usize) -> QueueSelection {
        let patterns = patterns.split(',').map(|pattern| WildMatch::new(pattern.trim()));
        QueueSelection { patterns: patterns.collect(), max }
    }

    #[must_use]
    pub fn matches(&self, queue: &QueueName) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(queue.as_str()))
    }
}

/// A queue's traffic while this process has led it. Owned by the queue's shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounters {
    pub published_messages: u64,
    pub published_bytes: u64,
    pub delivered_messages: u64,
    pub delivered_bytes: u64,
    pub redelivered_messages: u64,
    pub acked_messages: u64,
    pub rejected_messages: u64,
    pub requeued_messages: u64,
}

/// Decides which queues keep their series at the limit, the most important first. Alerts need those
/// with a backlog, and temporary queues have no history worth keeping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Importance {
    /// By the number of its digits, so that series do not flap. Two more count without a consumer.
    Backlog(Reverse<u32>),
    Lasting,
    Temporary,
}

impl Importance {
    #[must_use]
    pub fn of(is_temporary: bool, backlog: u64, consumers: u32) -> Importance {
        let unattended = if consumers == 0 { 2 } else { 0 };
        match backlog.checked_ilog10() {
            _ if is_temporary => Importance::Temporary,
            Some(digits) => Importance::Backlog(Reverse(digits + unattended)),
            None => Importance::Lasting,
        }
    }
}

/// Cursors with a lower rank keep their series. Abandoned cursors pile up, and fall ever further
/// behind.
#[must_use]
pub fn cursor_rank(has_reader: bool, lag: u64) -> Option<u64> {
    (!has_reader).then_some(lag)
}

/// A sample of one queue led by this broker.
#[derive(Clone, Debug)]
pub struct QueueSample {
    pub id: QueueId,
    pub virtual_host: VirtualHost,
    pub queue: QueueName,
    pub importance: Importance,
    pub counts: QueueCounts,
    pub counters: QueueCounters,
    pub replicas: u64,
    pub in_sync: u64,
    pub is_paused: bool,
    /// The bytes that a stream retains. `None` for any other queue.
    pub stream_bytes: Option<u64>,
    pub deduplication: Option<DeduplicationStats>,
    /// Filled in after the merge, unless the queue is a stream or its head was not read in time.
    pub ages: Option<QueueAges>,
}

/// For how long a queue's messages have waited.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueueAges {
    pub oldest: Duration,
    pub oldest_is_dead_letter: bool,
    pub longest_hold: Duration,
}

/// A sample of one cursor of a stream led by this broker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CursorSample {
    pub virtual_host: VirtualHost,
    pub queue: QueueName,
    pub cursor: CursorName,
    pub lag: u64,
    pub has_reader: bool,
}

/// Replication lag of one follower, aggregated over the queues led by this broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowerLag {
    pub replicas: u64,
    /// Replicas that have not reported in the current leader's term.
    pub unreported: u64,
    /// Replicas that are behind the leader's log end.
    pub behind: u64,
    /// Total number of records that they lack.
    pub records: u64,
    /// The longest time that any of them has been behind.
    pub behind_for: Duration,
}

impl FollowerLag {
    pub fn add(&mut self, records: Option<u64>, behind_for: Duration) {
        self.replicas += 1;
        self.unreported += u64::from(records.is_none());
        self.behind += u64::from(!behind_for.is_zero());
        self.records += records.unwrap_or_default();
        self.behind_for = self.behind_for.max(behind_for);
    }

    fn merge(&mut self, other: FollowerLag) {
        self.replicas += other.replicas;
        self.unreported += other.unreported;
        self.behind += other.behind;
        self.records += other.records;
        self.behind_for = self.behind_for.max(other.behind_for);
    }
}

/// A sample of the queues led by one shard, or by all shards once merged.
#[derive(Clone, Debug, Default)]
pub struct ShardSample {
    /// The selected queues, limited to the most important.
    pub queues: Vec<QueueSample>,
    /// Their cursors, limited likewise.
    pub cursors: Vec<CursorSample>,
    /// The partitioned stream of each partition among them. Filled in after the merge.
    pub parents: BTreeMap<(VirtualHost, QueueName), ExchangeName>,
    /// The number of queues that match the patterns, including omitted ones.
    pub selected: u64,
    pub ready: u64,
    pub delayed: u64,
    pub unsettled: u64,
    pub dead_letters: u64,
    pub kept: u64,
    pub uncommitted: u64,
    /// Serving queues that currently have no delivery lease.
    pub without_lease: u64,
    /// The most cursors that one stream has.
    pub cursors_fullest: u64,
    pub followers: BTreeMap<BrokerId, FollowerLag>,
}

impl ShardSample {
    /// Merges another shard's sample into this one.
    pub fn merge(&mut self, other: ShardSample) {
        self.queues.extend(other.queues);
        self.cursors.extend(other.cursors);
        self.selected += other.selected;
        self.ready += other.ready;
        self.delayed += other.delayed;
        self.unsettled += other.unsettled;
        self.dead_letters += other.dead_letters;
        self.kept += other.kept;
        self.uncommitted += other.uncommitted;
        self.without_lease += other.without_lease;
        self.cursors_fullest = self.cursors_fullest.max(other.cursors_fullest);
        for (broker, lag) in other.followers {
            self.followers.entry(broker).or_default().merge(lag);
        }
    }

    /// Keeps only the most important queues and cursors. Among equals the first by name stay, so
    /// that series do not flap.
    pub fn keep_first(&mut self, most: usize) {
        let name = |queue: &QueueSample| (queue.virtual_host.clone(), queue.queue.clone());
        self.queues.sort_by_cached_key(|queue| (queue.importance, name(queue)));
        self.queues.truncate(most);
        self.queues.sort_by_cached_key(name);
        let rank = |cursor: &CursorSample| cursor_rank(cursor.has_reader, cursor.lag);
        self.cursors.sort_unstable_by(|one, other| (rank(one), one).cmp(&(rank(other), other)));
        self.cursors.truncate(most);
        self.cursors.sort_unstable();
    }

    /// The number of queues that match the patterns but exceed the limit.
    #[must_use]
    pub fn omitted(&self) -> u64 {
        self.selected.saturating_sub(self.queues.len() as u64)
    }
}

const fn queue_family(name: &'static str, kind: Kind, help: &'static str) -> Family {
    Family { name, kind, labels: &["virtual_host", "queue"], help }
}

const fn follower_family(name: &'static str, help: &'static str) -> Family {
    Family { name, kind: Kind::Gauge, labels: &["follower"], help }
}

const fn total_family(name: &'static str, help: &'static str) -> Family {
    Family { name, kind: Kind::Gauge, labels: &[], help }
}

/// A metric family and the function that reads its value from a row.
pub type Column<Row, Value> = (Family, fn(&Row) -> Value);

/// One series per selected queue. Counters start at zero with the process and pause while another
/// broker leads the queue. That broker's counters advance instead, so sums over brokers are
/// correct.
pub const QUEUE_METRICS: &[Column<QueueSample, u64>] = &[
    (
        queue_family(
            "bellwether_queue_ready_messages",
            Kind::Gauge,
            "Messages waiting for a consumer, including delayed ones.",
        ),
        |queue| queue.counts.ready,
    ),
    (
        queue_family(
            "bellwether_queue_delayed_messages",
            Kind::Gauge,
            "Ready messages that are scheduled, or that wait for a delayed retry.",
        ),
        |queue| queue.counts.delayed,
    ),
    (
        queue_family(
            "bellwether_queue_unsettled_messages",
            Kind::Gauge,
            "Messages delivered to consumers and not yet settled.",
        ),
        |queue| queue.counts.delivered,
    ),
    (
        queue_family(
            "bellwether_queue_dead_letters",
            Kind::Gauge,
            "Dead letters waiting to be transferred to their destination queues.",
        ),
        |queue| queue.counts.dead_letters_waiting,
    ),
    (
        queue_family(
            "bellwether_queue_uncommitted_records",
            Kind::Gauge,
            "Log records above the high watermark, not yet on every in-sync replica.",
        ),
        |queue| queue.counts.log_end.0.saturating_sub(queue.counts.high_watermark.0),
    ),
    (
        queue_family("bellwether_queue_consumers", Kind::Gauge, "Consumers attached to the queue."),
        |queue| u64::from(queue.counts.consumers),
    ),
    (
        queue_family(
            "bellwether_queue_paused",
            Kind::Gauge,
            "1 while an operator has paused the queue's deliveries.",
        ),
        |queue| u64::from(queue.is_paused),
    ),
    (
        queue_family(
            "bellwether_queue_replicas",
            Kind::Gauge,
            "Brokers in the queue's replica set.",
        ),
        |queue| queue.replicas,
    ),
    (
        queue_family(
            "bellwether_queue_in_sync_replicas",
            Kind::Gauge,
            "In-sync replicas (ISR) of the queue, including the leader.",
        ),
        |queue| queue.in_sync,
    ),
    (
        queue_family(
            "bellwether_queue_published_messages_total",
            Kind::Counter,
            "Messages appended to the queue while this broker led it.",
        ),
        |queue| queue.counters.published_messages,
    ),
    (
        queue_family(
            "bellwether_queue_published_bytes_total",
            Kind::Counter,
            "Bytes of messages appended to the queue while this broker led it.",
        ),
        |queue| queue.counters.published_bytes,
    ),
    (
        queue_family(
            "bellwether_queue_delivered_messages_total",
            Kind::Counter,
            "Messages delivered to consumers, including redeliveries.",
        ),
        |queue| queue.counters.delivered_messages,
    ),
    (
        queue_family(
            "bellwether_queue_delivered_bytes_total",
            Kind::Counter,
            "Bytes of messages delivered to consumers.",
        ),
        |queue| queue.counters.delivered_bytes,
    ),
    (
        queue_family(
            "bellwether_queue_acked_messages_total",
            Kind::Counter,
            "Messages acknowledged by consumers.",
        ),
        |queue| queue.counters.acked_messages,
    ),
    (
        queue_family(
            "bellwether_queue_rejected_messages_total",
            Kind::Counter,
            "Messages rejected by consumers.",
        ),
        |queue| queue.counters.rejected_messages,
    ),
    (
        queue_family(
            "bellwether_queue_returned_messages_total",
            Kind::Counter,
            "Messages requeued by consumers.",
        ),
        |queue| queue.counters.requeued_messages,
    ),
];

/// One series per selected queue whose ages are known.
pub const AGE_METRICS: &[Column<QueueSample, u64>] = &[
    (
        queue_family(
            "bellwether_queue_oldest_message_age_seconds",
            Kind::Gauge,
            "Time since the oldest ready, delayed or unsettled message arrived; 0 if there is none.",
        ),
        |queue| queue.ages.map_or(0, |ages| ages.oldest.as_secs()),
    ),
    (
        queue_family(
            "bellwether_queue_oldest_message_is_dead_letter",
            Kind::Gauge,
            "1 if that message has an x-death header, as in a dead-letter queue.",
        ),
        |queue| queue.ages.map_or(0, |ages| ages.oldest_is_dead_letter.into()),
    ),
    (
        queue_family(
            "bellwether_queue_longest_hold_seconds",
            Kind::Gauge,
            "The longest time that a consumer has held a message that is still unsettled.",
        ),
        |queue| queue.ages.map_or(0, |ages| ages.longest_hold.as_secs()),
    ),
];

/// One series per selected stream.
pub const STREAM_METRICS: &[Column<QueueSample, u64>] = &[
    (
        queue_family(
            "bellwether_stream_messages",
            Kind::Gauge,
            "Messages that the stream retains.",
        ),
        |stream| stream.counts.ready + stream.counts.delivered,
    ),
    (
        queue_family(
            "bellwether_stream_bytes",
            Kind::Gauge,
            "Bytes that the stream retains in the leader's journal.",
        ),
        |stream| stream.stream_bytes.unwrap_or_default(),
    ),
];

/// One series per selected queue that deduplicates by key.
pub const DEDUPLICATION_METRICS: &[Column<QueueSample, u64>] = &[
    (
        queue_family(
            "bellwether_queue_deduplication_keys",
            Kind::Gauge,
            "Deduplication keys that the queue remembers.",
        ),
        |queue| queue.deduplication.map_or(0, |it| it.keys),
    ),
    (
        queue_family(
            "bellwether_queue_duplicate_messages_total",
            Kind::Counter,
            "Messages dropped because the queue had their key.",
        ),
        |queue| queue.deduplication.map_or(0, |it| it.duplicates),
    ),
    (
        queue_family(
            "bellwether_queue_forgotten_keys_total",
            Kind::Counter,
            "Deduplication keys that a limit evicted while they still counted.",
        ),
        |queue| queue.deduplication.map_or(0, |it| it.forgotten_early),
    ),
    (
        queue_family(
            "bellwether_queue_deduplication_window_shrunk",
            Kind::Gauge,
            "1 while a limit shortens the deduplication window, so that duplicates can pass.",
        ),
        |queue| queue.deduplication.map_or(0, |it| it.shrunk_window_ms.is_some().into()),
    ),
];

/// One series per cursor of a selected stream.
pub const CURSOR_METRICS: &[Column<CursorSample, u64>] = &[(
    Family {
        name: "bellwether_stream_cursor_lag_messages",
        kind: Kind::Gauge,
        labels: &["virtual_host", "queue", "cursor"],
        help: "Retained messages that the cursor has not passed.",
    },
    |cursor| cursor.lag,
)];

/// One series per broker that follows queues led by this broker.
pub const FOLLOWER_METRICS: &[Column<FollowerLag, f64>] = &[
    (follower_family("bellwether_follower_copies", "Replicas assigned to the follower."), |lag| {
        lag.replicas as f64
    }),
    (
        follower_family(
            "bellwether_follower_copies_unheard",
            "Replicas on the follower that have not reported since the current leader took over.",
        ),
        |lag| lag.unreported as f64,
    ),
    (
        follower_family(
            "bellwether_follower_copies_behind",
            "Replicas on the follower that are behind the leader's log end.",
        ),
        |lag| lag.behind as f64,
    ),
    (
        follower_family(
            "bellwether_follower_lag_records",
            "Records that are not yet durable on the follower, summed over all queues.",
        ),
        |lag| lag.records as f64,
    ),
    (
        follower_family(
            "bellwether_follower_lag_seconds",
            "Time since the slowest replica on the follower was last fully caught up.",
        ),
        |lag| lag.behind_for.as_secs_f64(),
    ),
];

/// Totals over all queues led by this broker, regardless of the selection patterns.
pub const TOTAL_METRICS: &[Column<ShardSample, u64>] = &[
    (
        total_family(
            "bellwether_ready_messages",
            "Messages waiting for a consumer, in all queues led by this broker.",
        ),
        |sample| sample.ready,
    ),
    (
        total_family(
            "bellwether_delayed_messages",
            "Ready messages that are scheduled or wait for a delayed retry, in all queues led by this broker.",
        ),
        |sample| sample.delayed,
    ),
    (
        total_family(
            "bellwether_unsettled_messages",
            "Messages delivered and not yet settled, in all queues led by this broker.",
        ),
        |sample| sample.unsettled,
    ),
    (
        total_family(
            "bellwether_dead_letters",
            "Dead letters waiting to be transferred to their destination queues, in all queues led by this broker.",
        ),
        |sample| sample.dead_letters,
    ),
    (
        total_family(
            "bellwether_kept_messages",
            "Unroutable dead letters, unroutable delayed messages and rebuilt retries that are kept within bounds, in all queues led by this broker.",
        ),
        |sample| sample.kept,
    ),
    (
        total_family(
            "bellwether_uncommitted_records",
            "Log records not yet on every in-sync replica, in all queues led by this broker.",
        ),
        |sample| sample.uncommitted,
    ),
    (
        total_family(
            "bellwether_queues_without_lease",
            "Queues led by this broker that cannot deliver because they have no lease.",
        ),
        |sample| sample.without_lease,
    ),
    (
        total_family(
            "bellwether_stream_cursors_fullest",
            "The most cursors that one stream led by this broker has. The maximum is 50,000.",
        ),
        |sample| sample.cursors_fullest,
    ),
    (
        total_family(
            "bellwether_metrics_queues_shown",
            "Queues that have per-queue metrics in this scrape.",
        ),
        |sample| sample.queues.len() as u64,
    ),
    (
        total_family(
            "bellwether_metrics_queues_left_out",
            "Queues that match metrics-queues but are omitted from this scrape because of metrics-queues-max.",
        ),
        ShardSample::omitted,
    ),
];

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    fn sample(name: &str) -> QueueSample {
        QueueSample {
            virtual_host: VirtualHost::default(),
            queue: QueueName::new(name).unwrap(),
            importance: Importance::Lasting,
            counts: QueueCounts {
                enqueued: 0,
                ready: 0,
                delivered: 0,
                settled: 0,
                purged: 0,
                consumers: 0,
                bytes: 0,
                high_watermark: Offset(0),
                log_end: Offset(0),
                expired: 0,
                undeliverable: 0,
                dropped: 0,
                dead_lettered: 0,
                dead_letters_waiting: 0,
                delayed: 0,
                step_messages: 0,
            },
            counters: QueueCounters::default(),
            replicas: 3,
            in_sync: 3,
            is_paused: false,
            stream_bytes: None,
            deduplication: None,
            id: QueueId(uuid::Uuid::from_u128(1)),
            ages: None,
        }
    }

    #[test]
    fn a_queue_is_selected_by_any_of_the_patterns() {
        let selection = QueueSelection::new("orders.*, bill?", 100);
        let wants = |name: &str| selection.matches(&QueueName::new(name).unwrap());
        assert!(wants("orders.eu") && wants("bills"));
        assert!(!wants("bill") && !wants("my.orders.eu") && !wants("audit"));
    }

    #[test]
    fn exported_queues_do_not_depend_on_sharding_and_the_rest_are_counted() {
        let shard = |names: &[&str]| ShardSample {
            queues: names.iter().map(|name| sample(name)).collect(),
            selected: names.len() as u64,
            ..ShardSample::default()
        };
        for (one, other) in [(["d", "a"], ["c", "b"]), (["a", "b"], ["d", "c"])] {
            let mut all = shard(&one);
            all.merge(shard(&other));
            all.keep_first(3);
            let names: Vec<&str> = all.queues.iter().map(|queue| queue.queue.as_str()).collect();
            assert_eq!((names, all.omitted()), (vec!["a", "b", "c"], 1));
        }
    }

    #[test]
    fn backlogs_and_lasting_queues_keep_their_series_at_the_limit() {
        let queue = |name, is_temporary, backlog, consumers| QueueSample {
            importance: Importance::of(is_temporary, backlog, consumers),
            ..sample(name)
        };
        let queues = vec![
            queue("amq.gen-1", true, 5, 1),
            queue("idle", false, 0, 0),
            queue("mails", false, 5, 0),
            queue("orders", false, 200, 0),
        ];
        let mut all = ShardSample { queues, ..ShardSample::default() };
        for kept in [&["idle", "mails", "orders"][..], &["mails", "orders"], &["orders"]] {
            all.keep_first(kept.len());
            assert_eq!(Vec::from_iter(all.queues.iter().map(|queue| queue.queue.as_str())), kept);
        }
    }

    #[test]
    fn follower_lag_is_that_of_the_slowest_replica() {
        let mut lag = FollowerLag::default();
        lag.add(Some(0), Duration::ZERO);
        lag.add(Some(7), Duration::from_secs(2));
        let mut other = FollowerLag::default();
        other.add(None, Duration::from_secs(1));
        lag.merge(other);
        let expected = FollowerLag {
            replicas: 3,
            unreported: 1,
            behind: 2,
            records: 7,
            behind_for: Duration::from_secs(2),
        };
        assert_eq!(lag, expected);
    }
}

//! Reads the queues led by a shard for the cluster's statistics. Nothing here changes any state.

use std::collections::HashMap;
use std::time::Instant;

use bellwether_journal::ReadResult;
use bellwether_protocol::client::stats::{
    DeduplicationStats, LimitUse, QueueActivity, ReplicaLag, Traffic,
};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log_id;
use tokio::sync::oneshot;

use super::context::ShardContext;
use super::dead_letter_port::BlockedTarget;
pub use super::load::ShardLoad;
use super::log::ReplicatedLog;
use super::queue::LocalQueue;
use super::request::send_reply;
pub use super::service::ConsumerSample;
use super::turn::Shard;
use crate::names::QueueKind;
use bellwether_telemetry::metrics::limits::HostBytes;
use bellwether_telemetry::metrics::queues::QueueCounters;

/// The offsets that [`OldestBatches`] covers at most.
const OLDEST_OFFSETS_MAX: u64 = 4_096;

/// A question about the queues that a shard serves as leader.
pub enum StatisticsQuery {
    /// The caps at which the led queues refuse publishes.
    ReachedCaps(oneshot::Sender<Vec<LimitUse>>),
    /// Samples all of them.
    Queues(oneshot::Sender<Vec<LeaderSample>>),
    /// Samples the given ones.
    SomeQueues(Vec<QueueId>, oneshot::Sender<Vec<LeaderSample>>),
    /// Samples one, with the lag of its followers.
    Queue(QueueId, oneshot::Sender<Option<(LeaderSample, Vec<ReplicaLag>)>>),
    /// Locates the batches of each queue's oldest messages, up to the given number of bytes.
    OldestBatches(Vec<(QueueId, usize)>, oneshot::Sender<Vec<OldestBatches>>),
    /// Samples the native consumers, and the relayed ones that wait for their turn.
    Consumers(oneshot::Sender<Vec<ConsumerSample>>),
    /// Like `Consumers`, for one queue.
    ConsumersOf(QueueId, oneshot::Sender<Vec<ConsumerSample>>),
    /// Lists up to the given number of blocked transfer targets.
    BlockedTargets(usize, oneshot::Sender<Vec<BlockedTarget>>),
    /// Lists the replicas, followers included, that overrun their share of the index memory.
    IndexOverruns(oneshot::Sender<Vec<(VirtualHost, QueueName)>>),
    /// Sums the bytes of their messages by virtual host.
    StoredBytes(oneshot::Sender<HashMap<VirtualHost, HostBytes>>),
    /// Reads the size and the traffic of all replicas, followers included.
    Load(oneshot::Sender<ShardLoad>),
}

/// One queue at its leader.
#[derive(Clone, Debug)]
pub struct LeaderSample {
    pub queue: QueueId,
    pub host: VirtualHost,
    /// When the leader term began. The traffic is counted from then.
    pub term: Instant,
    /// The figures, without the rates and the time of the oldest message.
    pub activity: QueueActivity,
    /// The offset of the oldest message.
    pub oldest: Option<Offset>,
    /// `activity.bytes` is the messages' disk space, because the sizes of their bodies are unknown.
    pub lacks_sizes: bool,
    /// Unix time minus log time.
    pub clock_offset_ms: i64,
}

/// The batches at the front of a queue. A disk read is left to the caller.
pub struct OldestBatches {
    pub queue: QueueId,
    /// The messages to look at, in order. The batches may end earlier.
    pub unsettled: Vec<OffsetRange>,
    pub batches: ReadResult,
}

impl Shard {
    pub(super) fn answer_statistics(&self, query: StatisticsQuery) {
        let (ctx, all) = (&self.context, self.queues.values());
        match query {
            StatisticsQuery::Queues(reply) => {
                send_reply(reply, all.filter_map(|queue| leader_sample(queue, ctx)).collect());
            }
            StatisticsQuery::SomeQueues(ids, reply) => {
                let sample = |id| leader_sample(self.queues.get(id)?, ctx);
                send_reply(reply, ids.iter().filter_map(sample).collect());
            }
            StatisticsQuery::ConsumersOf(id, reply) => {
                let samples = self.queues.get(&id).map(|queue| queue.consumer_samples());
                send_reply(reply, samples.unwrap_or_default());
            }
            StatisticsQuery::Queue(id, reply) => {
                let sample =
                    |queue: &LocalQueue| Some((leader_sample(queue, ctx)?, lags(queue.log(), ctx)));
                send_reply(reply, self.queues.get(&id).and_then(|queue| sample(queue)));
            }
            StatisticsQuery::OldestBatches(ids, reply) => {
                let locate = |(id, bytes)| oldest_batches(self.queues.get(&id)?.log(), bytes, ctx);
                send_reply(reply, ids.into_iter().filter_map(locate).collect());
            }
            StatisticsQuery::BlockedTargets(limit, reply) => {
                let each =
                    all.filter_map(|it| Some(it.service()?.blocked_targets(it.log(), ctx.now)));
                send_reply(reply, each.flatten().take(limit).collect());
            }
            StatisticsQuery::StoredBytes(reply) => {
                let mut sums = HashMap::new();
                for log in all.map(|queue| queue.log()).filter(|log| log.current_term().is_some()) {
                    let host = &log.definition().virtual_host;
                    let used = match is_topic_log_id(log.id()) {
                        true => ctx.environment.metrics.limits.topic_log(host).bytes,
                        // The journal takes the messages of one batch as equal in size.
                        false => live_bytes(log, ctx).max(log.machine().counts().bytes),
                    };
                    let bytes = HostBytes { used, kept: log.machine().kept_stats().bytes };
                    if bytes != HostBytes::default() {
                        *sums.entry(host.clone()).or_default() += bytes;
                    }
                }
                send_reply(reply, sums);
            }
            StatisticsQuery::ReachedCaps(reply) => {
                let led = all.map(|queue| queue.log()).filter(|log| log.current_term().is_some());
                send_reply(reply, led.filter_map(|log| log.cap_in_effect(ctx)).collect());
            }
            StatisticsQuery::Load(reply) => send_reply(reply, self.load()),
            StatisticsQuery::IndexOverruns(reply) => {
                let logs = all.map(|queue| queue.log()).filter(|log| log.overruns_index_memory());
                let names =
                    logs.map(|log| (log.definition().virtual_host.clone(), log.name().clone()));
                send_reply(reply, names.collect());
            }
            StatisticsQuery::Consumers(reply) => {
                send_reply(reply, all.flat_map(|queue| queue.consumer_samples()).collect());
            }
        }
    }
}

fn leader_sample(queue: &LocalQueue, ctx: &ShardContext) -> Option<LeaderSample> {
    let log = queue.log();
    let term = log.current_term().filter(|_| log.knows_consumers())?;
    let (counts, oldest) = (log.machine().counts(), log.machine().oldest());
    let mut activity = QueueActivity::default();
    (activity.ready, activity.unacked) = (counts.ready, counts.delivered);
    activity.delayed = counts.delayed;
    activity.outranked = log.machine().outranked();
    activity.deduplication = deduplication_stats(log);
    let index_bytes = log.machine().index_bytes() + ctx.logs.index_bytes(log.id());
    activity.memory_bytes = Some(index_bytes + activity.deduplication.map_or(0, |keys| keys.bytes));
    activity.dead_letters_waiting = log.machine().pending_dead_letters() - counts.step_messages;
    activity.step_messages = counts.step_messages;
    activity.kept = Some(log.machine().kept_stats()).filter(|kept| kept.messages() > 0);
    activity.dead_letters_dropped = term.dead_letters_dropped();
    activity.consumers = queue.consumer_count();
    activity.longest_hold = queue.service().and_then(|it| it.longest_hold(log, ctx.now));
    // The state machine knows the sizes only if a work queue has a byte limit.
    let is_stream = QueueKind::of(log.id()).is_stream();
    let on_disk = oldest.is_some() && (is_stream || log.definition().limits.max_bytes.is_none());
    activity.bytes = if on_disk { live_bytes(log, ctx) } else { counts.bytes };
    activity.traffic = traffic(log.counters()).since(traffic(term.counters_before()));
    let host = log.definition().virtual_host.clone();
    let lacks_sizes = on_disk && !is_stream;
    Some(LeaderSample {
        queue: log.id(),
        host,
        term: term.since(),
        activity,
        oldest,
        lacks_sizes,
        clock_offset_ms: log.clock_offsets().current().offset_ms,
    })
}

/// The disk space of the queue's messages, without the kept ones.
fn live_bytes(log: &ReplicatedLog, ctx: &ShardContext) -> u64 {
    ctx.logs.live_bytes(log.id()).saturating_sub(log.machine().kept_stats().bytes)
}

pub(super) fn deduplication_stats(log: &ReplicatedLog) -> Option<DeduplicationStats> {
    log.definition().behavior.deduplication.as_ref()?;
    let report = log.machine().key_report();
    let mut stats = DeduplicationStats::default();
    stats.keys = report.keys;
    stats.bytes = report.bytes;
    stats.duplicates = report.duplicates;
    stats.forgotten_early = report.forgotten_early;
    stats.shrunk_window_ms = report.shrunk_window_ms;
    stats.dropped_while_held = report.dropped_while_held;
    Some(stats)
}

fn lags(log: &ReplicatedLog, ctx: &ShardContext) -> Vec<ReplicaLag> {
    let lags = log.replica().lags(ctx.now).map(|lag| {
        let mut follower = ReplicaLag::new(lag.broker);
        follower.records = lag.records;
        follower.behind_ms = u64::try_from(lag.behind_for.as_millis()).unwrap_or(u64::MAX);
        follower
    });
    lags.collect()
}

fn oldest_batches(log: &ReplicatedLog, bytes: usize, ctx: &ShardContext) -> Option<OldestBatches> {
    let oldest = log.machine().oldest().filter(|_| log.knows_consumers())?;
    let window = OffsetRange::new(oldest, oldest.plus(OLDEST_OFFSETS_MAX));
    let unsettled = log.machine().unsettled_in(window);
    let batches = ctx.logs.read_live(log.id(), &unsettled, bytes);
    Some(OldestBatches { queue: log.id(), unsettled, batches })
}

fn traffic(counters: &QueueCounters) -> Traffic {
    let mut traffic = Traffic::default();
    traffic.published = counters.published_messages;
    traffic.delivered = counters.delivered_messages;
    traffic.acked = counters.acked_messages;
    traffic.redelivered = counters.redelivered_messages;
    traffic
}

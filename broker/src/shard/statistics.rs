//! Reads the queues led by a shard for the cluster's statistics. Nothing here changes any state.

use std::time::Instant;

use bellwether_journal::ReadResult;
use bellwether_protocol::client::stats::{QueueActivity, ReplicaLag, Traffic};
use bellwether_protocol::ids::{BrokerId, ConsumerHandle, Offset, OffsetRange, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_queue::ConsumerState;
use tokio::sync::oneshot;

use super::context::ShardContext;
use super::input::ConsumerKey;
use super::leader::Leader;
use super::queue::{LocalQueue, send_reply};
use super::sample::QueueCounters;
use super::turn::Shard;

/// A question about the queues that a shard serves as leader.
pub enum StatisticsQuery {
    /// Samples all of them.
    Queues(oneshot::Sender<Vec<LeaderSample>>),
    /// Samples one, with the lag of its followers.
    Queue(QueueId, oneshot::Sender<Option<(LeaderSample, Vec<ReplicaLag>)>>),
    /// Locates the batch of each queue's oldest message. A disk read is left to the caller.
    OldestBatches(Vec<QueueId>, oneshot::Sender<Vec<(QueueId, ReadResult)>>),
    /// Samples the native consumers, and the relayed ones that wait for their turn.
    Consumers(oneshot::Sender<Vec<ConsumerSample>>),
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
}

/// One consumer at its queue's leader.
#[derive(Clone, Debug)]
pub struct ConsumerSample {
    pub key: ConsumerKey,
    pub queue: (VirtualHost, QueueName),
    /// For a relayed consumer, the broker of its connection and its handle.
    pub relayed_by: Option<(BrokerId, ConsumerHandle)>,
    pub state: ConsumerState,
}

impl Shard {
    pub(super) fn answer_statistics(&self, query: StatisticsQuery) {
        let (ctx, all) = (&self.context, self.queues.values());
        match query {
            StatisticsQuery::Queues(reply) => {
                send_reply(reply, all.filter_map(|queue| queue.leader_sample(ctx)).collect());
            }
            StatisticsQuery::Queue(id, reply) => {
                let sample =
                    |queue: &LocalQueue| Some((queue.leader_sample(ctx)?, queue.lags(ctx)));
                send_reply(reply, self.queues.get(&id).and_then(|queue| sample(queue)));
            }
            StatisticsQuery::OldestBatches(ids, reply) => {
                let locate = |id| Some((id, self.queues.get(&id)?.oldest_batch(ctx)?));
                send_reply(reply, ids.into_iter().filter_map(locate).collect());
            }
            StatisticsQuery::Consumers(reply) => {
                send_reply(reply, all.flat_map(|queue| queue.consumer_samples()).collect());
            }
        }
    }
}

impl LocalQueue {
    fn serving_leader(&self) -> Option<&Leader> {
        self.leader.as_deref().filter(|leader| leader.knows_consumers())
    }

    fn leader_sample(&self, ctx: &ShardContext) -> Option<LeaderSample> {
        let leader = self.serving_leader()?;
        let (counts, oldest) = (self.machine.counts(), self.machine.oldest());
        let mut activity = QueueActivity::default();
        (activity.ready, activity.unacked) = (counts.ready, counts.delivered);
        activity.delayed = counts.delayed;
        activity.dead_letters_waiting = counts.dead_letters_waiting;
        activity.consumers = self.consumers();
        // The state machine knows the sizes only if the queue has a byte limit.
        activity.bytes = match (oldest, self.definition.limits.max_bytes) {
            (Some(_), None) => ctx.logs.live_bytes(self.id),
            (None, _) | (_, Some(_)) => counts.bytes,
        };
        activity.traffic = traffic(&self.counters).since(traffic(&leader.counters_before));
        let host = self.definition.virtual_host.clone();
        Some(LeaderSample { queue: self.id, host, term: leader.since, activity, oldest })
    }

    fn lags(&self, ctx: &ShardContext) -> Vec<ReplicaLag> {
        let lags = self.replica.lags(ctx.now).map(|lag| {
            let mut follower = ReplicaLag::new(lag.broker);
            follower.records = lag.records;
            follower.behind_ms = u64::try_from(lag.behind_for.as_millis()).unwrap_or(u64::MAX);
            follower
        });
        lags.collect()
    }

    fn oldest_batch(&self, ctx: &ShardContext) -> Option<ReadResult> {
        let oldest = self.serving_leader().and(self.machine.oldest())?;
        Some(ctx.logs.read_live(self.id, &[OffsetRange::new(oldest, oldest.plus(1))], 1))
    }

    fn consumer_samples(&self) -> impl Iterator<Item = ConsumerSample> + '_ {
        let consumers = self.serving_leader().into_iter().flat_map(|leader| &leader.consumers);
        consumers.filter_map(|(key, consumer)| {
            let state = self.machine.consumer_state(key.0)?;
            (consumer.relayed.is_none() || state.waits).then(|| ConsumerSample {
                key: *key,
                queue: (self.definition.virtual_host.clone(), self.definition.name.clone()),
                relayed_by: consumer.sink.relayed_by(),
                state,
            })
        })
    }
}

fn traffic(counters: &QueueCounters) -> Traffic {
    let mut traffic = Traffic::default();
    traffic.published = counters.published_messages;
    traffic.delivered = counters.delivered_messages;
    traffic.acked = counters.acked_messages;
    traffic.redelivered = counters.redelivered_messages;
    traffic
}

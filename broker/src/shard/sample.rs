//! Samples a shard's queues for metrics, in one pass per scrape.

use std::time::Instant;

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::client::Settlement;
use bellwether_protocol::ids::BrokerLife;

use super::queue::LocalQueue;
use super::turn::Shard;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::queues::{QueueSample, QueueSelection, ShardSample};

pub(crate) use crate::telemetry::metrics::queues::QueueCounters;

/// The cause of a leader election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ElectionTrigger {
    /// The queue was declared with this broker as its leader.
    #[default]
    Declared,
    /// The previous leader resigned because of a drain, a leadership move or a corrupt log.
    HandedOver,
    /// The previous leader is gone or dead.
    LeaderLost,
    /// The previous leader was an earlier incarnation of this broker.
    Restarted,
}

impl ElectionTrigger {
    pub fn count(self, metrics: &Metrics) {
        let counter = match self {
            ElectionTrigger::Declared => &metrics.elections_declared,
            ElectionTrigger::HandedOver => &metrics.elections_handed_over,
            ElectionTrigger::LeaderLost => &metrics.elections_leader_lost,
            ElectionTrigger::Restarted => &metrics.elections_restarted,
        };
        counter.increment();
    }
}

impl QueueCounters {
    pub(super) fn settled(&mut self, settlement: Settlement, messages: u64) {
        match settlement {
            // A moved message counts as acked here.
            Settlement::Ack | Settlement::Move => self.acked_messages += messages,
            Settlement::Reject => self.rejected_messages += messages,
            Settlement::Return => self.requeued_messages += messages,
        }
    }
}

impl Shard {
    /// Samples all queues led here, without reading any message.
    pub(super) fn sample(&self, wanted: &QueueSelection) -> ShardSample {
        // Measure lag up to the current time, not the start of the turn.
        let now = self.context.environment.clock_and_ids.now();
        let mut sample = ShardSample::default();
        let mut selected = Vec::new();
        let queues = self.queues.values().map(Box::as_ref);
        for queue in queues.filter(|queue: &&LocalQueue| queue.leader.is_some()) {
            queue.add_to(&mut sample, now);
            // An autoscaler must not read held messages as ready (guarantee G13).
            if wanted.matches(&queue.definition.name) && !queue.is_taking_over() {
                selected.push(queue);
            }
        }
        sample.selected = selected.len() as u64;
        // Copy only as many rows as will be exported.
        if selected.len() > wanted.max {
            let name = |queue: &&LocalQueue| {
                (queue.definition.virtual_host.clone(), queue.definition.name.clone())
            };
            selected.sort_by_cached_key(name);
            selected.truncate(wanted.max);
        }
        sample.queues = selected.into_iter().map(|queue| queue.row()).collect();
        sample
    }
}

impl LocalQueue {
    /// Records the election's cause if the proposed state makes this broker leader.
    pub(super) fn note_trigger(&mut self, asked: &QueueState, me: Option<BrokerLife>) {
        if self.leader.is_some() || asked.leader.is_none() || asked.leader != me {
            return;
        }
        let last = self.replica.state().and_then(|(state, _)| state.leader);
        self.trigger = match (last, me) {
            (None, _) => ElectionTrigger::HandedOver,
            (Some(last), Some(me)) if last.broker == me.broker => ElectionTrigger::Restarted,
            (Some(_), _) => ElectionTrigger::LeaderLost,
        };
    }

    fn add_to(&self, sample: &mut ShardSample, now: Instant) {
        let counts = self.machine.counts();
        let log = self.replica.log();
        sample.ready += counts.ready;
        sample.unsettled += counts.delivered;
        sample.dead_letters += counts.dead_letters_waiting;
        sample.uncommitted += log.end.0.saturating_sub(log.high_watermark.0);
        if let Some(leader) = &self.leader {
            sample.without_lease += u64::from(leader.serving && !leader.lease.is_valid(now));
        }
        for lag in self.replica.lags(now) {
            sample.followers.entry(lag.broker).or_default().add(lag.records, lag.behind_for);
        }
    }

    fn row(&self) -> QueueSample {
        let log = self.replica.log();
        let (replicas, in_sync) = self
            .replica
            .state()
            .map_or((0, 0), |(state, _)| (state.replicas.len() as u64, state.isr.len() as u64));
        let mut counts = self.machine.counts();
        counts.consumers = self.consumers();
        counts.high_watermark = log.high_watermark;
        counts.log_end = log.end;
        QueueSample {
            virtual_host: self.definition.virtual_host.clone(),
            queue: self.definition.name.clone(),
            counts,
            counters: self.counters,
            replicas,
            in_sync,
        }
    }
}

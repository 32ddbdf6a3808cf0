//! The log's status and counters for operators, and unclean leader election. A leader with an
//! incomplete ISR also records its commit position in the coordinator, so that the data loss of
//! such an election can be estimated.

use std::time::{Duration, Instant};

use bellwether_coordinator::records::{Committed, QueueState};
use bellwether_protocol::client::{
    DeliveredRun, FollowerHealth, QueueCounts, ReplicaDetail, ReplicaEvidence, ReplicaRole,
    Settlement,
};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerIncarnation, Offset, OffsetRange};
use bellwether_replication::{Event, ForceError, LogContents};
use tokio::sync::oneshot;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use bellwether_telemetry::metrics::Metrics;

/// Minimum interval between two commit records of one queue.
const COMMIT_RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// The cause of a leader election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ElectionTrigger {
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

impl ReplicatedLog {
    pub fn replica_status(&self, ctx: &ShardContext) -> ReplicaDetail {
        let (replica, log) = (&self.replica, self.replica.log());
        let counts = self.machine.counts();
        let others = replica.members(ctx.now).into_iter().map(|health| FollowerHealth {
            member: health.member,
            in_sync: health.in_sync,
            gone: health.failed,
            durable: health.durable,
        });
        let time = self.machine.time_ms();
        let why =
            self.corruption.description().or(replica.stop_reason()).or(replica.disk_trouble());
        ReplicaDetail {
            member: replica.member(),
            role: self.role(),
            why: replica.verification_wait().or(self.with_set_aside_wait(why)),
            starved: replica.lacks_min_isr(ctx.now),
            last_epoch: log.epochs.last(),
            log_start: log.start,
            log_end: log.end,
            durable: log.durable,
            high_watermark: log.high_watermark,
            heard_committed: replica.known_committed(),
            enqueued: counts.enqueued,
            counted: self.machine.applied() >= log.end,
            last_message_ms: (time > 0).then(|| self.clock_offsets().timestamp_ms(time)),
            others: others.collect(),
            epoch_start: log.epochs.starts().last().map(|(_, start)| *start),
            enqueued_below: None,
        }
    }

    /// What this replica gives to the recovery rule.
    pub fn evidence(&mut self, ctx: &ShardContext) -> ReplicaEvidence {
        self.describe_contents(ctx);
        self.replica.evidence_for_operator()
    }

    fn role(&self) -> ReplicaRole {
        let replica = &self.replica;
        if replica.stop_reason().is_some() {
            ReplicaRole::Stopped
        } else if replica.awaits_snapshot() {
            ReplicaRole::Fetches
        } else if replica.serving_epoch().is_some() && self.is_serving() {
            ReplicaRole::Serves
        } else if replica.is_leading() {
            ReplicaRole::Leads
        } else if replica.is_candidate() {
            ReplicaRole::Stands
        } else if replica.followed_leader().is_some() {
            ReplicaRole::Follows
        } else {
            ReplicaRole::Waits
        }
    }

    /// Whether the ISR names this broker, but its replica has stopped or no longer has all of
    /// that member's log. Only another replica or an operator can change that.
    pub fn is_unusable_isr_member(&self) -> bool {
        let replica = &self.replica;
        let me = self.replica.member();
        let Some((state, _)) = replica.state() else { return false };
        let is_usable = state.isr.contains(&me)
            && !replica.awaits_snapshot()
            && !replica.awaits_consent_to_loss()
            && replica.stop_reason().is_none();
        !is_usable && state.isr.iter().any(|member| member.broker == me.broker)
    }

    /// Whether the commit position should be recorded now.
    pub fn should_record_commit(&self, ctx: &ShardContext) -> bool {
        let early = self.commit_recorded_at.is_some_and(|at| ctx.now < at + COMMIT_RECORD_INTERVAL);
        // During a delete the write would change the state's version and make the delete fail.
        !early && !self.is_delete_pending() && self.replica.should_record_committed()
    }

    pub fn commit_recorded_at(&self) -> Option<Instant> {
        self.commit_recorded_at
    }

    pub fn record_commit(&mut self, ctx: &ShardContext) -> Event {
        self.commit_recorded_at = Some(ctx.now);
        Event::RecordCommitted(self.commit_position(ctx))
    }

    pub fn commit_position(&self, ctx: &ShardContext) -> Committed {
        let counts = self.machine.counts();
        Committed {
            end: self.machine.applied(),
            enqueued: counts.enqueued,
            settled: counts.gone(),
            at_ms: ctx.time_ms,
            // Filled in by the replication state machine.
            term: None,
            content: None,
        }
    }

    /// Tells the replication state machine what the log's records are, so that it can count a loss
    /// (G22).
    pub(super) fn describe_contents(&mut self, ctx: &ShardContext) {
        let end = self.replica.log().end;
        let is_own_log = !self.is_being_replaced() && ctx.logs.contains(self.id);
        if !is_own_log || ctx.logs.end(self.id) != end {
            return;
        }
        let committed_messages = self.machine.counts().enqueued;
        let applied = self.machine.applied();
        let messages = match self.replica.contents() {
            // Only an unverified log can be short, so no other is worth a walk through the index.
            _ if self.replica.is_verified() => committed_messages + end.0.saturating_sub(applied.0),
            Some(known) => known.messages,
            None => committed_messages + ctx.logs.messages_from(self.id, applied),
        };
        let content_end = ctx.logs.content_end(self.id);
        self.replica.set_contents(LogContents { end, content_end, messages, committed_messages });
    }

    /// The counts of a queue led here, which has that many `consumers`.
    pub fn describe(&self, ctx: &ShardContext, consumers: u32) -> Result<QueueCounts, ErrorBody> {
        if !self.is_serving() {
            return Err(self.not_leader(ctx));
        }
        if self.is_isolated(ctx) {
            return Err(self.isolated_error(ctx));
        }
        self.check_takeover_is_over()?;
        Ok(self.counts(consumers))
    }

    pub fn counts(&self, consumers: u32) -> QueueCounts {
        let log = self.replica.log();
        let (high_watermark, log_end) = (log.high_watermark, log.end);
        QueueCounts { consumers, high_watermark, log_end, ..self.machine.counts() }
    }

    pub fn served_bytes(&self) -> u64 {
        self.served_bytes
    }

    /// Counts and traces deliveries.
    pub fn count_delivered(&mut self, ctx: &ShardContext, runs: &[DeliveredRun]) {
        self.served_bytes += runs.iter().map(|run| run.messages.len() as u64).sum::<u64>();
        let counters = self.delivery_counters();
        for run in runs {
            let messages = u64::from(run.messages.count());
            counters.delivered_messages += messages;
            counters.delivered_bytes += run.messages.len() as u64;
            counters.redelivered_messages += if run.redelivered { messages } else { 0 };
        }
        if let (Some(traces), Some(term)) = (&ctx.environment.traces, &mut self.term) {
            term.traced.delivered(traces, &self.definition, ctx.now, runs);
        }
    }

    /// Associates this turn's traced settles with the record that ends at `end`.
    pub fn trace_settles_appended(&mut self, end: Offset) {
        if let Some(term) = &mut self.term {
            term.traced.settles_appended(end);
        }
    }

    /// Counts and traces a settle, and returns its number of messages.
    pub fn count_settled(
        &mut self,
        ctx: &ShardContext,
        settlement: Settlement,
        ranges: &[OffsetRange],
    ) -> u64 {
        let messages = ranges.iter().map(|range| range.count()).sum();
        let (counters, metrics) = (self.delivery_counters(), &ctx.environment.metrics);
        let (of_queue, of_broker) = match settlement {
            // A moved message counts as acked here.
            Settlement::Ack | Settlement::Move => {
                (&mut counters.acked_messages, &metrics.settled_messages)
            }
            Settlement::Reject => (&mut counters.rejected_messages, &metrics.settled_messages),
            Settlement::Return => (&mut counters.requeued_messages, &metrics.returned_messages),
        };
        *of_queue += messages;
        of_broker.add(messages);
        if let Some(term) = &mut self.term {
            term.traced.settle(ranges, ctx.now);
        }
        messages
    }

    /// Refuses an unclean leader election while the log or its role is about to change.
    pub fn check_may_force(&self) -> Result<(), ForceError> {
        if self.force_reply.is_some() {
            let what = "another forced election is in progress".to_owned();
            return Err(ForceError::Changed { what });
        }
        if self.is_installing() {
            let what = "a snapshot is replacing that replica's log".to_owned();
            return Err(ForceError::Changed { what });
        }
        Ok(())
    }

    /// Sets the reply channel of the unclean leader election that is about to start.
    pub fn await_force(&mut self, reply: oneshot::Sender<Result<Box<QueueState>, ForceError>>) {
        self.force_reply = Some(reply);
    }

    /// Records the election's cause if the proposed state makes this broker leader.
    pub(super) fn note_trigger(&mut self, asked: &QueueState, me: Option<BrokerIncarnation>) {
        if self.term.is_some() || asked.leader.is_none() || asked.leader != me {
            return;
        }
        let last = self.replica.state().and_then(|(state, _)| state.leader);
        self.trigger = match (last, me) {
            (None, _) => ElectionTrigger::HandedOver,
            (Some(last), Some(me)) if last.broker == me.broker => ElectionTrigger::Restarted,
            (Some(_), _) => ElectionTrigger::LeaderLost,
        };
    }
}

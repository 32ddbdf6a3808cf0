//! Replica status for operators, and unclean leader election. A leader with an incomplete ISR also
//! records its commit position in the coordinator, so that the data loss of such an election can be
//! estimated.

use std::time::Duration;

use bellwether_coordinator::records::Committed;
use bellwether_protocol::client::{CopyHealth, CopyRole, CopyStatus, StoppedCopy};
use bellwether_protocol::ids::QueueId;
use bellwether_replication::{Event, ForceError};

use super::context::ShardContext;
use super::input::ForceLeaderRequest;
use super::queue::{LocalQueue, send_reply};
use super::turn::Shard;

/// Minimum interval between two commit records of one queue.
const COMMIT_RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum commit records per shard every 100 ms. Each is a coordinator write.
const COMMIT_RECORDS_MAX: usize = 4;

impl LocalQueue {
    pub(super) fn replica_status(&self, ctx: &ShardContext) -> CopyStatus {
        let (replica, log) = (&self.replica, self.replica.log());
        let counts = self.machine.counts();
        let others = replica.members(ctx.now).into_iter().map(|health| CopyHealth {
            member: health.member,
            in_sync: health.in_sync,
            gone: health.failed,
            durable: health.durable,
        });
        let time = self.machine.time_ms();
        let why = self.corruption.as_deref().or(replica.stop_reason()).or(replica.disk_trouble());
        CopyStatus {
            member: replica.member(),
            role: self.role(),
            why: why.map(str::to_owned),
            starved: replica.lacks_min_isr(ctx.now),
            last_epoch: log.epochs.last(),
            log_start: log.start,
            log_end: log.end,
            durable: log.durable,
            high_watermark: log.high_watermark,
            heard_committed: replica.known_committed(),
            enqueued: counts.enqueued,
            counted: self.machine.applied() >= log.end,
            last_message_ms: (time > 0).then_some(time),
            others: others.collect(),
            epoch_start: log.epochs.starts().last().map(|(_, start)| *start),
            enqueued_below: None,
        }
    }

    fn role(&self) -> CopyRole {
        let replica = &self.replica;
        if replica.stop_reason().is_some() {
            CopyRole::Stopped
        } else if replica.awaits_snapshot() {
            CopyRole::Fetches
        } else if replica.serving_epoch().is_some()
            && self.leader.as_ref().is_some_and(|l| l.serving)
        {
            CopyRole::Serves
        } else if replica.is_leading() {
            CopyRole::Leads
        } else if replica.is_candidate() {
            CopyRole::Stands
        } else if replica.followed_leader().is_some() {
            CopyRole::Follows
        } else {
            CopyRole::Waits
        }
    }

    /// Whether the commit position should be recorded now.
    fn should_record_commit(&self, ctx: &ShardContext) -> bool {
        let early = self.commit_recorded_at.is_some_and(|at| ctx.now < at + COMMIT_RECORD_INTERVAL);
        // During a delete the write would change the state's version and make the delete fail.
        !early && !self.is_delete_pending() && self.replica.should_record_committed()
    }

    fn record_commit(&mut self, ctx: &mut ShardContext) {
        let counts = self.machine.counts();
        self.commit_recorded_at = Some(ctx.now);
        let committed = Committed {
            end: self.machine.applied(),
            enqueued: counts.enqueued,
            settled: counts.gone(),
            at_ms: ctx.time_ms,
            // Filled in by the replication state machine.
            term: None,
        };
        self.step(ctx, Event::RecordCommitted(committed));
    }
}

impl Shard {
    /// Records commit positions, longest-waiting queue first, so that none starves.
    pub(super) fn record_commits(&mut self) {
        let ctx = &self.context;
        let mut due: Vec<_> = self
            .timers
            .unrecorded_commits()
            .filter_map(|id| self.queues.get(&id))
            .filter(|queue| queue.should_record_commit(ctx))
            .map(|queue| (queue.commit_recorded_at, queue.id))
            .collect();
        due.sort_unstable();
        for (_, id) in due.into_iter().take(COMMIT_RECORDS_MAX) {
            self.with_queue(id, LocalQueue::record_commit);
        }
    }

    pub(super) fn stopped_replicas(&self, limit: usize) -> (u64, Vec<StoppedCopy>) {
        let stopped = self.queues.values().filter(|queue| queue.replica.stop_reason().is_some());
        let mut named: Vec<StoppedCopy> = stopped
            .map(|queue| StoppedCopy {
                virtual_host: queue.definition.virtual_host.clone(),
                queue: queue.definition.name.clone(),
                why: queue.replica.stop_reason().unwrap_or_default().to_owned(),
            })
            .collect();
        named
            .sort_unstable_by(|a, b| (&a.virtual_host, &a.queue).cmp(&(&b.virtual_host, &b.queue)));
        let count = named.len() as u64;
        named.truncate(limit);
        (count, named)
    }

    pub(super) fn force(&mut self, asked: ForceLeaderRequest) {
        let ForceLeaderRequest { queue: id, state, version, gone, order, reply } = asked;
        let Some(queue) = self.queues.get_mut(&id) else {
            return send_reply(reply, Err(no_replica(id)));
        };
        if queue.force_reply.is_some() {
            let what = "another forced election is in progress".to_owned();
            return send_reply(reply, Err(ForceError::Changed { what }));
        }
        if queue.is_installing() {
            let what = "a snapshot is replacing that replica's log".to_owned();
            return send_reply(reply, Err(ForceError::Changed { what }));
        }
        tracing::warn!(queue = %queue.definition.name, queue.id = %id, given_up = ?order.given_up, lost = order.lost, more = order.maybe_more_lost, "unclean leader election: an operator forces the replica on this broker to lead without the in-sync set");
        self.has_unlisted_leader = true;
        queue.step(&mut self.context, Event::State { state, version, synced: true });
        if let Some(incarnation) = gone {
            queue.step(&mut self.context, Event::SessionExpired { incarnation });
        }
        queue.force_reply = Some(reply);
        queue.step(&mut self.context, Event::ForceLeader(order));
    }
}

fn no_replica(queue: QueueId) -> ForceError {
    ForceError::Unusable { why: format!("this broker has no replica of queue {queue}") }
}

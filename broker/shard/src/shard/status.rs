//! Shard-wide work for operators: lists stopped replicas, starts unclean leader elections, and
//! records the commit positions from which their data loss is estimated.

use bellwether_coordinator::coordinator::Version;
use bellwether_protocol::client::StoppedReplica;
use bellwether_protocol::ids::QueueId;
use bellwether_replication::{Event, ForceError};

use super::input::ForceLeaderRequest;
use super::request::send_reply;
use super::turn::Shard;

/// Maximum commit records per shard every 100 ms. Each is a coordinator write.
const COMMIT_RECORDS_MAX: usize = 4;

impl Shard {
    /// Records commit positions, longest-waiting queue first, so that none starves.
    pub(super) fn record_commits(&mut self) {
        let ctx = &self.context;
        let due: Vec<_> = self
            .timers
            .unrecorded_commits()
            .filter_map(|id| self.queues.get(&id))
            .filter(|queue| queue.log().should_record_commit(ctx))
            .map(|queue| queue.log().id())
            .take(COMMIT_RECORDS_MAX)
            .collect();
        for id in due {
            self.with_log(id, |log, ctx| Some(log.record_commit(ctx)));
        }
    }

    /// Ends all confirms, and returns the number of final offsets that are still to be recorded.
    pub(super) fn record_final_offsets(&mut self) -> usize {
        let mut owed = 0;
        self.for_each_queue(|queue, ctx| {
            if queue.log().replica().is_only_replica() {
                queue.hand_over(ctx, Event::HandOver);
            }
            let committed = queue.log().commit_position(ctx);
            queue.step(ctx, Event::ShutDown(committed));
            owed += usize::from(queue.log().replica().owes_final_offset());
        });
        owed
    }

    pub(super) fn stopped_replicas(&self, limit: usize) -> (u64, Vec<StoppedReplica>) {
        let stopped =
            self.queues.values().filter(|queue| queue.log().replica().stop_reason().is_some());
        let mut named: Vec<StoppedReplica> = stopped
            .map(|queue| StoppedReplica {
                virtual_host: queue.log().definition().virtual_host.clone(),
                queue: queue.log().definition().name.clone(),
                why: queue.log().replica().stop_reason().unwrap_or_default().to_owned(),
            })
            .collect();
        named
            .sort_unstable_by(|a, b| (&a.virtual_host, &a.queue).cmp(&(&b.virtual_host, &b.queue)));
        let count = named.len() as u64;
        named.truncate(limit);
        (count, named)
    }

    pub(super) fn unusable_replicas(&self) -> Vec<(QueueId, Version)> {
        let with_version = |id: QueueId| {
            let log = self.queues.get(&id)?.log();
            let (_, version) = log.replica().state()?;
            log.is_unusable_isr_member().then_some((id, version))
        };
        self.timers.unusable().filter_map(with_version).collect()
    }

    pub(super) fn force(&mut self, asked: ForceLeaderRequest) {
        let ForceLeaderRequest { queue: id, state, version, gone, order, reply } = asked;
        let Some(queue) = self.queues.get_mut(&id) else {
            return send_reply(reply, Err(no_replica(id)));
        };
        if let Err(error) = queue.log().check_may_force() {
            return send_reply(reply, Err(error));
        }
        tracing::warn!(
            queue = %queue.log().name(),
            queue.id = %id,
            given_up = ?order.given_up,
            lost = order.lost,
            more = order.maybe_more_lost,
            "unclean leader election: an operator forces the replica on this broker to lead \
             without the in-sync set"
        );
        self.has_unlisted_leader = true;
        queue.step(&mut self.context, Event::State { state, version, synced: true });
        if let Some(incarnation) = gone {
            queue.step(&mut self.context, Event::SessionExpired { incarnation });
        }
        queue.log_mut().await_force(reply);
        queue.step(&mut self.context, Event::ForceLeader(order));
    }
}

fn no_replica(queue: QueueId) -> ForceError {
    ForceError::Unusable { why: format!("this broker has no replica of queue {queue}") }
}

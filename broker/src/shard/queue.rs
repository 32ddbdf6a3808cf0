//! One queue's replica on this broker: its replication and queue state machines, and the I/O state
//! around them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{QueueDefinition, QueueState};
use bellwether_log::{Batch, Record};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, Offset, QueueId};
use bellwether_queue::{LeaderOptions, LinearDelays, Queue};
use bellwether_replication::{Effect, Event, ForceError, Replica};
use tokio::sync::oneshot;

use super::context::ShardContext;
use super::corruption::RetainedCorruptLog;
use super::features::auto_delete::UsageTracker;
use super::features::length_limit::length_limit;
use super::features::priority::has_low_priorities;
use super::guard::Guard;
use super::input::ConsumerKey;
use super::leader::clock::LogClock;
use super::leader::deliver::Consumer;
use super::leader::{HeldSettle, Leader, Waiter, handover_error};
use super::log_bursts::log_in_burst;
use super::sample::{ElectionTrigger, QueueCounters};

/// The reason given for unknown outcomes.
const LEADERSHIP_LOST: &str = "its leadership was lost";

/// One queue's replica.
pub(crate) struct LocalQueue {
    pub id: QueueId,
    pub definition: Arc<QueueDefinition>,
    /// The definition's version. It changes with every declare of a queue that expires.
    pub declared: Version,
    pub replica: Replica,
    pub machine: Queue,
    /// The ticket of the disk read that applying is waiting for.
    pub applying_from_disk: Option<u64>,
    /// Set while this broker leads.
    pub leader: Option<Box<Leader>>,
    /// A snapshot that is being fetched.
    pub incoming: Option<super::follower::snapshot::IncomingSnapshot>,
    /// The ticket of the latest snapshot fetch. Parts of earlier fetches are dropped.
    pub fetch: u64,
    pub fetching: Option<super::ports::FetchGuard>,
    /// Describes the local log's corruption until the log is replaced.
    pub corruption: Option<String>,
    /// Set while a corrupt log stays in use because no other in-sync replica is available.
    pub retained_corrupt: Option<RetainedCorruptLog>,
    /// Traffic counted while this process led the queue.
    pub counters: QueueCounters,
    /// The cause of the pending election, for metrics.
    pub trigger: ElectionTrigger,
    /// When the commit position was last recorded in the coordinator.
    pub commit_recorded_at: Option<Instant>,
    pub clock: LogClock,
    /// The reply channel of a pending unclean leader election.
    pub force_reply: Option<oneshot::Sender<Result<Box<QueueState>, ForceError>>>,
}

impl LocalQueue {
    /// Feeds an event to the replication state machine and executes its effects.
    pub fn step(&mut self, ctx: &mut ShardContext, event: Event) {
        let mut effects = Vec::new();
        self.replica.set_wall_clock(ctx.time_ms);
        self.replica.step(ctx.now, event, &mut effects);
        self.perform(ctx, effects);
        ctx.touch(self.id);
    }

    /// Whether the queue has time-driven work.
    pub fn wants_ticks(&self) -> bool {
        self.replica.wants_ticks()
            || self.is_taking_over()
            || self.waits_to_deliver()
            || self.has_held_delete()
            || self.has_barriers()
    }

    pub fn perform(&mut self, ctx: &mut ShardContext, effects: Vec<Effect>) {
        for effect in effects {
            self.perform_one(ctx, effect);
        }
    }

    /// Appends a record as leader and returns the new log end.
    pub fn append(&mut self, ctx: &mut ShardContext, record: &Record) -> Offset {
        let epoch = self.leader.as_ref().map_or_else(Epoch::default, |leader| leader.epoch);
        let base = ctx.logs.end(self.id);
        let window = self.window_for(ctx, base, record);
        let batch = Batch::encode_with_window(self.id, epoch, base, record, window);
        let end = batch.end();
        ctx.logs.append(batch);
        if let (Record::DeadLetter { .. }, Some(leader)) = (record, &mut self.leader) {
            leader.usage.dead_letters_appended(end);
        }
        self.step(ctx, Event::Appended { end });
        end
    }

    /// Becomes leader, without serving clients yet.
    pub fn begin_leading(&mut self, ctx: &mut ShardContext, epoch: Epoch) {
        log_in_burst!(ctx.log_bursts.became_leader, ctx.now, queue = %self.definition.name, queue.id = %self.id, %epoch, "this broker leads the queue");
        std::mem::take(&mut self.trigger).count(&ctx.environment.metrics);
        ctx.environment.metrics.queues_led.add(1);
        self.clock.start_leading(ctx.now, ctx.time_ms);
        let leader = Leader { counters_before: self.counters, ..Leader::new(epoch, ctx.now) };
        self.leader = Some(Box::new(leader));
    }

    /// Starts serving once the inherited log is committed, and processes the held requests.
    pub fn begin_serving(&mut self, ctx: &mut ShardContext, epoch: Epoch, deliver_from: Instant) {
        let Some(leader) = &mut self.leader else { return };
        leader.serving = true;
        leader.usage = UsageTracker::new(ctx.now);
        if epoch > Epoch(1) || self.definition.used {
            // A client that redeclared the queue at the previous leader may be about to consume.
            leader.usage.declared(ctx.now);
        }
        // Purges from earlier epochs have no waiters here.
        leader.purged.clear();
        leader.deliver_from = deliver_from;
        let held = std::mem::take(&mut leader.held_publishes);
        let options = self.queue_options();
        self.machine.start_leading(epoch, options);
        self.begin_takeover(ctx);
        self.publish_all(ctx, held);
        self.process_held_attaches(ctx);
    }

    /// The queue state machine's options, derived from the definition.
    fn queue_options(&self) -> LeaderOptions {
        let (definition, behavior) = (&self.definition, self.definition.behavior);
        LeaderOptions {
            yields_to_priority: behavior.is_quorum,
            forbids_requeue: behavior.forbids_requeue,
            linear_delays: LinearDelays {
                failed_ms: behavior.failed_delay_ms,
                failed_ms_max: behavior.failed_delay_ms_max,
                returned_ms: behavior.returned_delay_ms,
            },
            low_priorities: has_low_priorities(definition.limits),
            single_active_consumer: definition.single_active_consumer,
            delivery_limit: definition.limits.delivery_limit.unwrap_or(0),
            length_limit: length_limit(definition.limits),
            dead_letters: definition.dead_letters.exchange.is_some(),
            retries: definition.limits.retries,
        }
    }

    /// Applies a new definition, which a policy may change while the queue is served. Returns the
    /// previous one.
    pub fn set_definition(&mut self, definition: Arc<QueueDefinition>) -> Arc<QueueDefinition> {
        let was = std::mem::replace(&mut self.definition, definition);
        let options = self.queue_options();
        self.machine.set_options(options);
        if (&was.dead_letters, was.behavior)
            != (&self.definition.dead_letters, self.definition.behavior)
        {
            self.machine.retry_unroutable();
        }
        was
    }

    /// Processes held requests once the leadership is decided. If it has moved away, held publishes
    /// fail with `NotLeader`.
    pub fn process_held_requests(&mut self, ctx: &mut ShardContext) {
        let Some(leader) = &mut self.leader else { return };
        let held = std::mem::take(&mut leader.held_publishes);
        self.publish_all(ctx, held);
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.deleting) else { return };
        if self.replica.leader_epoch().is_none() {
            return;
        }
        for held in std::mem::take(&mut leader.held_settles) {
            match held {
                HeldSettle::Settle(settle) => self.settle(ctx, settle),
                HeldSettle::Detach(consumer) => self.detach(ctx, consumer),
            }
        }
    }

    /// Stops leading. Uncommitted records are reported with an unknown outcome (guarantee G11).
    pub fn stop_leading(&mut self, ctx: &mut ShardContext) {
        let Some(mut leader) = self.leader.take() else { return };
        log_in_burst!(ctx.log_bursts.lost_leadership, ctx.now, queue = %self.definition.name, queue.id = %self.id, epoch = %leader.epoch, "this broker no longer leads the queue");
        leader.lease.end();
        ctx.waves.committed(self.id, Offset(u64::MAX));
        ctx.environment.leases.remove(self.id);
        ctx.environment.metrics.queues_led.subtract(1);
        ctx.environment.metrics.leaderships_ended.increment();
        self.machine.stop_leading();
        if let Some(traces) = &ctx.environment.traces {
            std::mem::take(&mut leader.traced).abort(traces, &self.definition);
        }
        for waiting in leader.waiting.drain(..) {
            self.report_unknown_outcome(ctx, &leader.consumers, waiting.waiter, LEADERSHIP_LOST);
        }
        for publish in leader.held_publishes.drain(..) {
            let error = self.not_leader(ctx);
            ctx.outcome(&publish.origin, publish.token, Err(error));
        }
        if !leader.barriers.is_empty() {
            leader.barriers.fail(&self.not_leader(ctx));
        }
        for (attach, _) in leader.held_attaches.drain(..) {
            send_reply(attach.reply, Err(self.not_leader(ctx)));
        }
        if let Some(delete) = leader.held_delete.take() {
            send_reply(delete.request.reply, Err(self.not_leader(ctx)));
        }
        let held = leader.held_settles.drain(..).filter_map(|held| match held {
            HeldSettle::Settle(settle) => Some((settle.consumer, settle.number)),
            HeldSettle::Detach(_) => None,
        });
        let moves = leader.moves.drain();
        for (consumer, number) in held.chain(leader.settling.to_confirm.drain(..)).chain(moves) {
            if let Some(consumer) = leader.consumers.get(&consumer) {
                consumer.sink.settle_failed(number, handover_error(&self.definition.name));
            }
        }
        for consumer in leader.consumers.into_values() {
            consumer.sink.closed(self.not_leader(ctx));
        }
    }

    /// Tells a waiter that its outcome is unknown, giving `why` as the reason.
    pub fn report_unknown_outcome(
        &self,
        ctx: &mut ShardContext,
        consumers: &BTreeMap<ConsumerKey, Consumer>,
        who: Waiter,
        why: &str,
    ) {
        ctx.guards.held(Guard::UnknownAfterLeadership);
        let name = &self.definition.name;
        match who {
            Waiter::Publish { origin, token } => {
                let text = format!(
                    "queue {name}: {why} after the message was appended; it may be stored. Send it again with the same sequence number"
                );
                ctx.outcome(&origin, token, Err(ErrorBody::unknown(ErrorCode::Unconfirmed, text)));
            }
            Waiter::Settle { consumer, number } => {
                if let Some(consumer) = consumers.get(&consumer) {
                    let text =
                        format!("queue {name}: {why}; the settle may or may not have been applied");
                    consumer
                        .sink
                        .settle_failed(number, ErrorBody::unknown(ErrorCode::Unsettled, text));
                }
            }
            Waiter::Purge { reply } => {
                let text =
                    format!("queue {name}: {why}; the purge may or may not have been applied");
                send_reply(reply, Err(ErrorBody::unknown(ErrorCode::NotLeader, text)));
            }
        }
    }

    /// The error for a request that this broker cannot serve, with the leader's address if known.
    pub fn not_leader(&self, ctx: &ShardContext) -> ErrorBody {
        let name = &self.definition.name;
        let stopped = self.replica.stop_reason();
        if let Some(why) = stopped.filter(|_| !self.replica.is_stopped_locally()) {
            return ErrorBody::not_done(
                ErrorCode::QueueStopped,
                format!("queue {name} has stopped on this broker: {why}"),
            );
        }
        let leader = self
            .replica
            .state()
            .and_then(|(state, _)| state.leader)
            .filter(|leader| Some(*leader) != ctx.incarnation)
            .and_then(|leader| ctx.address_of(leader.broker));
        let text = match &leader {
            Some(leader) => {
                format!("queue {name} is led by broker {} at {}", leader.broker, leader.address)
            }
            None => match self.corruption.as_deref().or(stopped) {
                Some(why) => format!(
                    "queue {name} has no leader at the moment, and its replica on this broker is out of use: {why}"
                ),
                None => format!("queue {name} has no leader at the moment; try again shortly"),
            },
        };
        ErrorBody { leader, ..ErrorBody::not_done(ErrorCode::NotLeader, text) }
    }

    /// The version of the queue state that this broker last read.
    pub fn state_version(&self) -> Option<Version> {
        self.replica.state().map(|(_, version)| version)
    }

    /// End-of-turn work: appends the turn's settles, applies committed records, streams to
    /// followers and delivers to consumers.
    pub fn finish_turn(&mut self, ctx: &mut ShardContext) {
        self.abandon_retained_log(ctx);
        if self.leader.is_none() {
            return self.apply_committed(ctx);
        }
        self.append_or_hold_settles(ctx);
        self.requeue_overdue(ctx);
        self.apply_committed(ctx);
        ctx.waves.committed(self.id, self.machine.applied());
        self.move_messages(ctx);
        self.process_held_attaches(ctx);
        self.advance_takeover(ctx);
        self.process_held_delete(ctx);
        self.log_consumers(ctx);
        self.expire(ctx);
        self.expire_immediate(ctx);
        self.drop_oldest(ctx);
        self.transfer_dead_letters(ctx);
        self.delete_if_unused(ctx);
        self.stream_to_followers(ctx);
        self.deliver(ctx);
        self.widen_window(ctx);
        self.answer_pulls();
        self.pass_barriers(ctx);
    }

    /// Recomputes the lease after a possible change in the replicas whose grants it needs.
    pub fn renew_lease(&mut self, ctx: &ShardContext) {
        let Some(leader) = &self.leader else { return };
        let members = self.replica.lease_members().filter(|_| !leader.deleting);
        let promises = members.and_then(|members| {
            let promises_of = |incarnation| {
                leader.streams.get(incarnation).and_then(|stream| stream.lease_grants.clone())
            };
            members.iter().map(promises_of).collect()
        });
        match promises {
            Some(promises) => ctx.environment.leases.grant(self.id, &leader.lease, promises),
            None => ctx.environment.leases.suspend(&leader.lease),
        }
    }
}

/// Sends a reply, ignoring a requester that has gone away.
pub(crate) fn send_reply<T>(reply: oneshot::Sender<T>, value: T) {
    if reply.send(value).is_err() {
        tracing::trace!("dropped a reply: the requester is gone");
    }
}

//! Client requests to a queue's leader other than publish and settle (detach, purge, describe), and
//! the append helpers that all requests share.

use std::time::Instant;

use bellwether_log::Record;
use bellwether_protocol::client::QueueCounts;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use bellwether_replication::{Effect, Event};
use tokio::sync::oneshot;

use super::deliver::Consumer;
use super::{CommitWait, Waiter};
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerKey;
use crate::shard::queue::{LocalQueue, send_reply};
use crate::shard::removal_log::Removal;

impl LocalQueue {
    /// Appends a record produced by the queue state machine and reports the append to it.
    pub(crate) fn append_machine_record(
        &mut self,
        ctx: &mut ShardContext,
        record: &Record,
    ) -> Offset {
        let base = ctx.logs.end(self.id);
        let end = self.append(ctx, record);
        self.machine.appended(base, record);
        end
    }

    /// The timestamp for the next record.
    pub(crate) fn next_time(&mut self, ctx: &ShardContext) -> u64 {
        self.clock.advance_to(ctx.now, self.machine.time_ms());
        self.clock.slew_toward(ctx.now, ctx.time_ms);
        self.clock.time_ms(ctx.now)
    }

    pub fn wait_for_commit(
        &mut self,
        ctx: &mut ShardContext,
        end: bellwether_protocol::ids::Offset,
        waiter: Waiter,
    ) {
        if let Some(leader) = &mut self.leader {
            leader.waiting.push_back(CommitWait { end, waiter });
        }
        ctx.touch(self.id);
    }

    pub fn detach(&mut self, ctx: &mut ShardContext, consumer: ConsumerKey) {
        let Some(leader) = &mut self.leader else { return };
        leader.held_attaches.retain(|(attach, _)| attach.consumer != consumer);
        leader.moves.remove_consumer(consumer);
        leader.barriers.remove_pull(consumer);
        if leader.deleting || self.replica.leader_epoch().is_none() {
            return leader.hold_detach(consumer);
        }
        self.recall_unsent(consumer);
        let Some(leader) = &mut self.leader else { return };
        let Some(Consumer { relayed, .. }) = leader.consumers.remove(&consumer) else { return };
        if let Some(takeover) = &mut leader.takeover {
            takeover.on_detach(consumer);
        }
        leader.native_consumers -= usize::from(relayed.is_none());
        if leader.active.remove(consumer, relayed.as_ref()) {
            match relayed {
                Some(_) => leader.usage.relayed_consumer_left(ctx.now),
                None => leader.usage.consumer_detached(ctx.now),
            }
        }
        let now_ms = self.requeue_time_ms(ctx);
        for record in self.machine.detach(consumer.0, now_ms) {
            let record = self.finalize_requeue(ctx, record);
            self.append_machine_record(ctx, &record);
        }
        ctx.touch(self.id);
    }

    pub fn on_outbox_drained(&mut self, ctx: &mut ShardContext, key: ConsumerKey) {
        if let Some(consumer) =
            self.leader.as_mut().and_then(|leader| leader.consumers.get_mut(&key))
        {
            consumer.outbox_full = false;
            ctx.touch(self.id);
        }
        self.send_pending(ctx, key);
    }

    pub fn purge(
        &mut self,
        ctx: &mut ShardContext,
        reply: oneshot::Sender<Result<u64, ErrorBody>>,
    ) {
        if !self.leader.as_ref().is_some_and(|leader| leader.serving && !leader.deleting)
            || self.replica.leader_epoch().is_none()
        {
            return send_reply(reply, Err(self.not_leader(ctx)));
        }
        if self.is_isolated(ctx) {
            return send_reply(reply, Err(self.isolated_error(ctx)));
        }
        if let Err(error) = self.check_takeover_is_over() {
            return send_reply(reply, Err(error));
        }
        let record = self.machine.purge();
        let base = ctx.logs.end(self.id);
        let end = self.append(ctx, &record);
        self.machine.appended(base, &record);
        self.wait_for_commit(ctx, end, Waiter::Purge { reply });
    }

    pub fn describe(&self, ctx: &ShardContext) -> Result<QueueCounts, ErrorBody> {
        if !self.leader.as_ref().is_some_and(|leader| leader.serving) {
            return Err(self.not_leader(ctx));
        }
        if self.is_isolated(ctx) {
            return Err(self.isolated_error(ctx));
        }
        self.check_takeover_is_over()?;
        let log = self.replica.log();
        Ok(QueueCounts {
            consumers: self.consumers(),
            high_watermark: log.high_watermark,
            log_end: log.end,
            ..self.machine.counts()
        })
    }

    /// The number of consumers, without relayed ones that pull or are cancelled.
    pub fn consumers(&self) -> u32 {
        self.leader.as_ref().map_or(0, |leader| leader.active.count())
    }

    /// Whether the leadership belongs on another broker and can move there now.
    pub fn may_move_leadership(&self, now: Instant) -> bool {
        !self.is_delete_pending() && self.replica.leadership_move_target(now).is_some()
    }

    pub fn move_leadership(&mut self, ctx: &mut ShardContext) {
        self.prepare_handover(ctx);
        self.step(ctx, Event::MoveLeadership);
    }

    /// Removes the replica after the queue's tombstone was read.
    pub fn on_deleted(&mut self, ctx: &mut ShardContext) {
        let error = ErrorBody::not_done(
            ErrorCode::NoSuchQueue,
            format!("queue {} was deleted", self.definition.name),
        );
        if let Some(leader) = &mut self.leader {
            ctx.environment.metrics.queues_deleted.increment();
            for consumer in std::mem::take(&mut leader.consumers).into_values() {
                consumer.sink.closed(error.clone());
            }
        }
        self.note_removed(ctx, Removal::QueueDeleted, self.machine.retained());
        self.stop_leading(ctx);
        // Tell peers that this replica has stopped. Drop the effects that would report a fault or
        // write to the coordinator, where the queue no longer exists.
        let counted_as_stopped = self.replica.stop_reason().is_some();
        let mut effects = Vec::new();
        let why = "it was deleted".to_owned();
        self.replica.step(ctx.now, Event::InvariantViolated { why }, &mut effects);
        effects.retain(|effect| !matches!(effect, Effect::Stopped { .. } | Effect::Cas { .. }));
        self.perform(ctx, effects);
        if counted_as_stopped {
            ctx.environment.metrics.queues_stopped.subtract(1);
        }
        ctx.logs.remove(self.id);
    }
}

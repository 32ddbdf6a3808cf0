//! The path of a settle through a work queue: applied at once, or after a wait in its consumer's
//! line.

use bellwether_protocol::client::Settlement;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::QueueName;

use super::WorkQueue;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::{ConsumerKey, ConsumerSettle};
use crate::shard::log::ReplicatedLog;
use crate::shard::work_queue::waiting::{Obstacle, obstacle};

impl WorkQueue {
    pub(super) fn settle(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        settle: ConsumerSettle,
    ) {
        let key = settle.consumer;
        if let Err(error) = self.consumers.check_not_revoked(&settle) {
            return self.consumers.fail_settle((key, settle.number), error);
        }
        match obstacle(log, ctx, &self.settles, &self.moves, &settle) {
            None if !self.waiting.has_line(key) => return self.apply_settle(log, ctx, settle),
            Some(Obstacle::Leadership) => ctx.guards.held(Guard::SettleHeldDuringLeaderTransfer),
            None | Some(_) => {}
        }
        if !self.consumers.is_staying(key) {
            return;
        }
        if self.waiting.push(log, ctx, settle) {
            return ctx.touch(log.id());
        }
        // The consumer claims its messages again.
        self.consumers.close(key, handover_error(log.name()));
        self.usage.consumers_redirected(ctx.now);
        self.detach(log, ctx, key);
    }

    /// Applies the waiting settles that need not wait any longer.
    pub(super) fn serve_lines(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        if self.waiting.is_empty() || !log.may_append() {
            return;
        }
        self.waiting.begin_pass(ctx.now);
        self.moves.open_batch(log, ctx, self.dead_letters.is_reading());
        let mut has_applied = false;
        while let Some(settle) = self.waiting.next_ready(log, ctx, &self.settles, &self.moves) {
            self.apply_settle(log, ctx, settle);
            has_applied = true;
        }
        self.moves.close_batch(log, ctx, &mut self.settles);
        if has_applied {
            self.settles.append(log, ctx);
        }
    }

    /// Applies the waiting acks and requeues of a departing consumer. The messages of its waiting
    /// moves, rejects and steps are requeued with the rest. It must be removed in the same step,
    /// because a cumulative confirm would cover those too (G3).
    pub(super) fn finish_line(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
    ) {
        let waiting = self.waiting.remove_consumer(key);
        if self.consumers.check_link_may_settle(log, key).is_err() {
            return;
        }
        for settle in waiting.iter().filter(|settle| settle.step.is_none()) {
            if matches!(settle.settlement, Settlement::Ack | Settlement::Return) {
                self.settles.add(log, ctx, &mut self.consumers, settle);
            }
        }
    }

    /// Fails every waiting settle. The caller closes all consumers.
    pub(super) fn refuse_lines(&mut self, queue: &QueueName) {
        for settle in std::mem::take(&mut self.waiting).into_ids() {
            self.consumers.fail_settle(settle, handover_error(queue));
        }
    }

    fn apply_settle(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        mut settle: ConsumerSettle,
    ) {
        if let Err(error) = self.consumers.check_link_may_settle(log, settle.consumer) {
            self.consumers.close(settle.consumer, error);
            return self.detach(log, ctx, settle.consumer);
        }
        let WorkQueue { consumers, settles, moves, .. } = self;
        if let Some(step) = settle.step.take() {
            // A step can append the settles before it. Their confirms would cover an earlier move
            // that has no record yet (G3).
            moves.close_used_batch(log, ctx, settles);
            settles.add_step(log, ctx, consumers, &settle, step.messages);
        } else if settle.settlement == Settlement::Move {
            moves.add(log, ctx, consumers, &settle);
        } else {
            settles.add(log, ctx, consumers, &settle);
        }
    }
}

/// The error for a settle that was not applied because the leadership moved. The consumer can claim
/// and settle the messages at the new leader.
pub(super) fn handover_error(queue: &QueueName) -> ErrorBody {
    let text = format!("queue {queue} is being handed over or deleted");
    ErrorBody::not_done(ErrorCode::NotLeader, text)
}

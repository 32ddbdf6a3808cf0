//! Routes a work queue's requests to its features. A request that concerns several of them, such as
//! a detach, is spelled out here.

use std::time::Instant;

use bellwether_protocol::client::{BacklogRequest, BacklogResponse, BackupStep, Flow, RelayCounts};
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::WorkQueue;
use crate::names::QueueKind;
use crate::shard::context::ShardContext;
use crate::shard::input::{Closing, ConsumerKey};
use crate::shard::log::{Fault, ReplicatedLog, Waiter};
use crate::shard::request::{Reply, Request, send_reply};
use crate::shard::work_queue::consumers::Departure;
use crate::shard::work_queue::dead_letter::DeadLetters;
use crate::shard::work_queue::requeue::{append_outcomes, requeue_time_ms, without_removal};
use crate::shard::work_queue::{chosen, groups, schedule};

impl WorkQueue {
    pub(super) fn route(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        request: Request,
    ) -> Result<(), Fault> {
        match request {
            Request::Attach(mut attach, relayed) => {
                // Ages are compared as of the start of the leader term, whenever they arrive.
                if let Some(age_ms) = attach.history.as_mut().and_then(|one| one.age_ms.as_mut()) {
                    *age_ms = age_ms.saturating_sub(log.led_for_ms(ctx.now));
                }
                self.attach_handler().attach(log, ctx, attach, relayed);
            }
            Request::AttachReader(..) => request.refuse(|| not_a_stream(log)),
            Request::Regulate { consumer, flow, reply } => {
                self.regulate(log, ctx, consumer, flow, reply)?;
            }
            Request::Counts { touch, committed, reply } => {
                self.request_counts(log, ctx, touch, committed, reply);
            }
            Request::Detach(consumer) => self.detach(log, ctx, consumer),
            Request::Close { consumer, closing } => self.close(log, ctx, consumer, &closing),
            Request::Settle(settle) => self.settle(log, ctx, settle),
            Request::Pull { consumer, messages, waits } => {
                self.pull(log, ctx, consumer, messages, waits);
            }
            Request::Extend(extend) => self.consumers.extend(log, ctx, extend),
            Request::Release(release) => self.consumers.release_unseen(log, ctx, release),
            Request::Take(take) => self.consumers.take_by_offset(log, ctx, take),
            Request::Drained(consumer) => self.consumers.on_outbox_drained(log, ctx, consumer)?,
            Request::TransferFinished(result) => {
                self.dead_letters.on_transfer_finished(log, ctx, result);
            }
            Request::Purge(reply) => purge(log, ctx, reply),
            Request::Backlog(request, reply) => {
                answer_backlog(log, ctx, &mut self.dead_letters, *request, reply);
            }
            Request::Backup(input) => {
                let is_quiet = matches!(input.step, BackupStep::Pause(_))
                    && self.consumers.drain_links(log, ctx.now)
                    && self.dead_letters.is_quiet(log);
                // The backup would otherwise save what a link has just moved in both queues.
                if is_quiet && log.may_append() {
                    self.settles.append(log, ctx);
                }
                log.answer_backup(ctx, *input, is_quiet);
            }
        }
        Ok(())
    }

    /// Detaches a consumer. If it is relayed, its broker has not said what its client received.
    pub(super) fn detach(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
    ) {
        let is_blameless = self.consumers.is_relayed(key);
        self.remove_consumer(log, ctx, key, is_blameless);
    }

    /// With `is_blameless`, the client is not known to have failed, so no message leaves the queue
    /// for its delivery limit (guarantee G5).
    fn remove_consumer(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        is_blameless: bool,
    ) {
        self.held_attaches.remove(key);
        self.barriers.remove_pull(key);
        // The stop of a queue's leader must not count as a failed attempt.
        if !log.may_append() || ctx.draining {
            return self.hold_detach(key);
        }
        self.finish_line(log, ctx, key);
        let Some(departure) = self.consumers.remove(log, key) else { return };
        log.uncount_return(key);
        self.note_departure(ctx.now, departure);
        let now_ms = requeue_time_ms(log, ctx);
        let mut records = log.machine_mut().detach(key.0, now_ms);
        if is_blameless {
            records = records.into_iter().map(without_removal).collect();
        }
        append_outcomes(log, ctx, records);
        ctx.touch(log.id());
    }

    /// Holds a detach behind the consumer's waiting settles until the leadership is decided, at most
    /// once per consumer.
    pub fn hold_detach(&mut self, key: ConsumerKey) {
        if self.consumers.mark_detaching(key) {
            self.held_detaches.push(key);
        }
    }

    /// Detaches a relayed consumer whose client received only some messages. The others become
    /// ready in the same step, so they cannot overtake the requeued ones (guarantee G5).
    fn close(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        closing: &Closing,
    ) {
        // Otherwise the detach is held, behind settles that still need their messages.
        if log.may_append() {
            self.finish_line(log, ctx, key);
            self.consumers.recall_unsent(log, key);
            log.machine_mut().recall_except(key.0, &closing.delivered);
        }
        self.remove_consumer(log, ctx, key, closing.is_shutdown);
    }

    /// Changes a relayed consumer's flow control. This appends nothing, so it need not wait for a
    /// leadership move or a delete to be decided.
    fn regulate(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        flow: Flow,
        reply: Reply<()>,
    ) -> Result<(), Fault> {
        let Some(departure) = self.consumers.regulate(log, key, flow) else {
            send_reply(reply, self.held_attaches.regulate(key, flow));
            return Ok(());
        };
        self.note_departure(ctx.now, departure);
        if flow.cancelled {
            // A consumer that closes waits for the commit of its acks.
            self.settles.end_poll_delay();
            ctx.touch(log.id());
        }
        if flow.drains {
            self.consumers.start_drain(key, reply);
        } else {
            send_reply(reply, Ok(()));
        }
        self.consumers.send_pending(log, ctx, key)
    }

    /// A relayed pull that does not wait for new messages first passes a commit barrier.
    fn pull(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        messages: u32,
        waits: bool,
    ) {
        if self.consumers.is_relayed_pull(key) {
            self.usage.restart(ctx.now);
            if self.barriers.remove_pull(key) {
                self.consumers.skip_pull(key);
            }
            if !waits {
                self.consumers.note_get(key);
                self.settles.note_get(ctx.now);
                return self.barriers.push_pull(ctx.now, key, messages);
            }
        }
        self.consumers.start_pull(log, ctx, key, messages, waits);
    }

    fn request_counts(
        &mut self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        touch: bool,
        committed: bool,
        reply: Reply<RelayCounts>,
    ) {
        if log.is_isolated(ctx) {
            return send_reply(reply, Err(log.isolated_error(ctx)));
        }
        // A new ephemeral queue serves after at most one local sync, which is sooner than any retry.
        let serves_soon = log.is_serving() || QueueKind::of(log.id()).is_ephemeral();
        if !log.may_append() || !serves_soon {
            return send_reply(reply, Err(log.not_leader(ctx)));
        }
        if touch {
            self.usage.restart(ctx.now);
        }
        self.barriers.push_counts(log, ctx.now, committed, reply);
    }

    fn note_departure(&mut self, now: Instant, departure: Departure) {
        match departure {
            Departure::Native => self.usage.consumer_detached(now),
            Departure::Relayed => self.usage.relayed_consumer_left(now),
            Departure::Uncounted => {}
        }
    }
}

fn not_a_stream(log: &ReplicatedLog) -> ErrorBody {
    let text = format!("queue {} is not a stream; consume from it instead", log.name());
    ErrorBody::not_done(ErrorCode::InvalidOption, text)
}

fn answer_backlog(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    dead_letters: &mut DeadLetters,
    request: BacklogRequest,
    reply: Reply<BacklogResponse>,
) {
    if let Err(error) = log.check_leads(ctx) {
        return send_reply(reply, Err(error));
    }
    let answer = match request {
        BacklogRequest::ChangeScheduled { id, cancel, ranges, .. } => {
            return schedule::change(log, ctx, (id, cancel, &ranges), reply);
        }
        BacklogRequest::RemoveMessages { basis, ranges, dry_run, .. } => {
            return chosen::remove(log, ctx, (basis, &ranges), dry_run, reply);
        }
        BacklogRequest::RedriveKept { max, .. } => {
            return dead_letters.redrive_kept(log, ctx, max, reply);
        }
        BacklogRequest::ListScheduled { limit: 1.., .. }
        | BacklogRequest::DescribeGroups { .. }
            if !log.machine().is_indexed() =>
        {
            let text = format!(
                "queue {} is reading its backlog after a restart; try again shortly",
                log.name()
            );
            Err(ErrorBody::not_done(ErrorCode::NotLeader, text))
        }
        BacklogRequest::ListScheduled { after, limit, .. } => Ok(schedule::list(log, after, limit)),
        BacklogRequest::DescribeGroups { limit, .. } => groups::describe(log, limit),
        BacklogRequest::StoreOffsets { .. }
        | BacklogRequest::DescribeStream { .. }
        | BacklogRequest::DescribeCursors { .. }
        | BacklogRequest::SetCursor { .. } => Err(not_a_stream(log)),
    };
    send_reply(reply, answer);
}

fn purge(log: &mut ReplicatedLog, ctx: &mut ShardContext, reply: Reply<u64>) {
    if let Err(error) = log.check_leads(ctx).and_then(|()| log.check_takeover_is_over()) {
        return send_reply(reply, Err(error));
    }
    let record = log.machine_mut().purge();
    let end = log.append_removal(ctx, &record);
    log.wait_for_commit(ctx, end, Waiter::Purge { reply });
}

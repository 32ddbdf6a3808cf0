//! The work queue's service: owns the features of one leader term, routes requests to them and runs
//! them in a fixed order.

use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::Batch;
use bellwether_protocol::client::{Flow, Lifetime, RelayCounts};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Epoch, OffsetRange};
use bellwether_protocol::names::QueueName;

use super::attach::{AttachHandler, HeldAttaches};
use super::auto_delete::{UsageTracker, Users};
use super::barrier::Barriers;
use super::consumer_log::ConsumerLog;
use super::consumers::{Consumers, Departure};
use super::dead_letter::DeadLetters;
use super::expiry::ExpiryTimers;
use super::held_settles::{HeldSettle, HeldSettles, handover_error};
use super::length_limit::{drop_oldest, drops_head};
use super::message_move::PendingMoves;
use super::options::leader_options;
use super::requeue::{append_outcomes, requeue_time_ms};
use super::settle::Settles;
use super::takeover::Takeover;
use crate::names::QueueKind;
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::{ConsumerKey, ConsumerSettle};
use crate::shard::log::{DeleteRequest, Fault, ReplicatedLog, SettleId, UnknownSettle, Waiter};
use crate::shard::request::{Reply, Request, send_reply};
use crate::shard::service::{ConsumerSample, Service};

/// A work queue's state on its leader.
pub(crate) struct WorkQueue {
    consumers: Consumers,
    held_attaches: HeldAttaches,
    takeover: Takeover,
    settles: Settles,
    held_settles: HeldSettles,
    moves: PendingMoves,
    barriers: Barriers,
    expiry: ExpiryTimers,
    dead_letters: DeadLetters,
    usage: UsageTracker,
}

impl Service for WorkQueue {
    fn start_serving(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        let (epoch, options) = (log.term().epoch(), leader_options(log.definition()));
        self.usage = UsageTracker::new(ctx.now);
        if epoch > Epoch(1) || log.definition().used {
            // A client that redeclared the queue at the previous leader may be about to consume.
            self.usage.declared(ctx.now);
        }
        log.machine_mut().start_leading(epoch, options);
        self.takeover.begin(log, ctx);
        log.process_held_publishes(ctx);
        self.attach_handler().process_held(log, ctx);
    }

    fn resume(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        log.process_held_publishes(ctx);
        if !log.may_append() {
            return;
        }
        for held in self.held_settles.take() {
            match held {
                HeldSettle::Settle(settle) => self.settle(log, ctx, settle),
                HeldSettle::Detach(consumer) => self.detach(log, ctx, consumer),
            }
        }
    }

    /// Appends the open settles, whose outcome would be unknown afterwards, and a seal. If the
    /// handover fails, the next `Consumers` record lifts the seal.
    fn prepare_handover(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        self.settles.append(log, ctx);
        let Some(attached) = self.consumer_log().loggable(log, ctx) else { return };
        self.consumers.recall_all_unsent(log);
        if let Some(record) = log.machine_mut().seal(attached) {
            log.append(ctx, &record);
        }
    }

    fn stop(
        mut self: Box<Self>,
        queue: &QueueName,
        unknown: Vec<UnknownSettle>,
        error: &ErrorBody,
    ) {
        unknown.into_iter().for_each(|(settle, error)| self.consumers.fail_settle(settle, error));
        self.refuse_held(queue, error);
        let WorkQueue { mut consumers, settles, moves, .. } = *self;
        for settle in settles.into_unappended().into_iter().chain(moves.into_waiting()) {
            consumers.fail_settle(settle, handover_error(queue));
        }
        consumers.close_all(error);
    }

    fn on_definition(
        &mut self,
        log: &mut ReplicatedLog,
        now: Instant,
        (was, was_declared): (&QueueDefinition, Version),
    ) {
        let is = log.definition();
        let reroutes = (&was.dead_letters, was.behavior) != (&is.dead_letters, is.behavior);
        let options = leader_options(is);
        log.machine_mut().set_options(options);
        if reroutes {
            log.machine_mut().retry_unroutable();
        }
        self.usage.on_definition(log, now, (was, was_declared));
    }

    fn handle(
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
            Request::Regulate { consumer, flow, reply } => {
                self.regulate(log, ctx, consumer, flow, reply)?;
            }
            Request::Counts { touch, committed, reply } => {
                self.request_counts(log, ctx, touch, committed, reply);
            }
            Request::Detach(consumer) => self.detach(log, ctx, consumer),
            Request::Close { consumer, delivered } => self.close(log, ctx, consumer, &delivered),
            Request::Settle(settle) => self.settle(log, ctx, settle),
            Request::Pull { consumer, messages, waits } => {
                self.pull(log, ctx, consumer, messages, waits);
            }
            Request::Extend(extend) => self.consumers.extend(log, ctx, extend),
            Request::Take(take) => self.consumers.take_by_offset(log, ctx, take),
            Request::Drained(consumer) => self.consumers.on_outbox_drained(log, ctx, consumer)?,
            Request::ConsumersAwaited { epoch, broker, answered } => {
                if epoch == log.term().epoch() {
                    self.takeover.on_relay_answer(broker, answered);
                }
            }
            Request::TransferFinished(result) => {
                self.dead_letters.on_transfer_finished(log, ctx, result);
            }
            Request::Purge(reply) => purge(log, ctx, reply),
        }
        Ok(())
    }

    fn confirm_settles(&mut self, settles: Vec<SettleId>) {
        self.consumers.confirm_settles(settles);
    }

    fn append_pending(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        // A waiting read must see the settles that came before it.
        match self.barriers.is_empty() {
            true => self.settles.append_or_hold(log, ctx),
            false => self.settles.append(log, ctx),
        }
        self.consumers.requeue_overdue(log, ctx);
    }

    fn process_waiting(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        // A queue runs one transfer at a time, and dead letters are being read for the next.
        if !self.dead_letters.is_reading() {
            self.moves.process(log, ctx, &mut self.consumers, &mut self.settles);
        }
        self.attach_handler().process_held(log, ctx);
        if self.takeover.advance(log, ctx, &mut self.usage) {
            self.attach_handler().process_held(log, ctx);
            self.resume(log, ctx);
        }
    }

    fn maintain(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        self.consumer_log().update(log, ctx);
        self.expiry.expire(log, ctx);
        // A message with a TTL of 0 expires if no consumer has capacity for it.
        if log.machine().has_immediate() && self.consumers.deliver_before_removal(log, ctx)? {
            log.machine_mut().expire_immediate();
            self.expiry.expire(log, ctx);
        }
        if drops_head(log.definition()) && self.consumers.deliver_before_removal(log, ctx)? {
            drop_oldest(log, ctx);
        }
        self.dead_letters.transfer(log, ctx)?;
        self.usage.delete_if_unused(log, ctx, self.users());
        Ok(())
    }

    fn deliver(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        self.consumers.deliver(log, ctx)?;
        widen_window(log, ctx);
        self.consumers.answer_pulls(log);
        self.barriers.pass(log, ctx, &mut self.consumers, &self.dead_letters)
    }

    /// Deliveries and attaches may wait for the lease or their start time. A consumer of an empty
    /// queue needs no ticks.
    fn wants_ticks(&self, log: &ReplicatedLog) -> bool {
        let waits_to_deliver = !self.held_attaches.is_empty()
            || !self.consumers.is_empty() && log.machine().wants_dispatch();
        log.is_taking_over() || log.is_serving() && waits_to_deliver || !self.barriers.is_empty()
    }

    fn next_deadline(&self, log: &ReplicatedLog) -> Option<Instant> {
        let deadlines = [
            self.expiry.next_at(log),
            self.dead_letters.next_at(log),
            self.usage.due_at(log, self.users()),
            Consumers::overdue_at(log),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn redeem_ticket(&mut self, purpose: &ReadPurpose) -> bool {
        match *purpose {
            ReadPurpose::Deliver { consumer, ticket } => {
                self.consumers.redeem_ticket(consumer, ticket)
            }
            ReadPurpose::Transfer { ticket } => self.dead_letters.redeem_ticket(ticket),
            ReadPurpose::Apply { .. }
            | ReadPurpose::Stream { .. }
            | ReadPurpose::Browse
            | ReadPurpose::Verify => false,
        }
    }

    fn suspend_read(&mut self, purpose: &ReadPurpose) {
        if let ReadPurpose::Deliver { consumer, ticket } = *purpose {
            self.consumers.suspend_read(consumer, ticket);
        }
    }

    fn on_read(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        purpose: &ReadPurpose,
        batches: Option<&[Batch]>,
    ) -> Result<(), Fault> {
        match *purpose {
            ReadPurpose::Deliver { consumer, .. } => {
                if let Some(batches) = batches {
                    self.consumers.send_from_batches(log, ctx, consumer, batches)?;
                }
                self.consumers.send_pending(log, ctx, consumer)
            }
            ReadPurpose::Transfer { .. } => {
                self.dead_letters.on_read(log, ctx, batches.unwrap_or_default())
            }
            ReadPurpose::Apply { .. }
            | ReadPurpose::Stream { .. }
            | ReadPurpose::Browse
            | ReadPurpose::Verify => Ok(()),
        }
    }

    /// Restarts the reconnect grace period, so that the queue is not deleted as unused.
    fn on_isolated(&mut self, log: &ReplicatedLog, now: Instant) {
        if log.definition().lifetime != Lifetime::default() {
            self.usage.consumers_redirected(now);
        }
    }

    fn has_clients(&self) -> bool {
        !self.held_attaches.is_empty()
            || !self.barriers.is_empty()
            || self.held_settles.has_settles()
            || self.consumers.staying().next().is_some()
    }

    /// The consumers claim their unsettled messages wherever they attach next.
    fn redirect_clients(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        unknown: Vec<UnknownSettle>,
        error: &ErrorBody,
    ) {
        self.refuse_held(log.name(), error);
        unknown.into_iter().for_each(|(settle, error)| self.consumers.fail_settle(settle, error));
        for key in self.consumers.staying().collect::<Vec<_>>() {
            self.consumers.close(key, error.clone());
            self.detach(log, ctx, key);
            self.usage.consumers_redirected(ctx.now);
        }
    }

    fn prepare_delete(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        request: DeleteRequest,
    ) {
        self.settles.append(log, ctx);
        let (now, users) = (ctx.now, self.users());
        log.prepare_delete(ctx, request, |log, request| {
            self.usage.check_deletable(log, now, users, request)
        });
    }

    fn on_deleted(&mut self, error: &ErrorBody) {
        self.consumers.close_all(error);
    }

    fn consumer_count(&self) -> u32 {
        self.consumers.count()
    }

    fn consumer_samples(&self, log: &ReplicatedLog) -> Vec<ConsumerSample> {
        self.consumers.samples(log)
    }
}

impl WorkQueue {
    pub(super) fn new(log: &ReplicatedLog) -> WorkQueue {
        WorkQueue {
            consumers: Consumers::default(),
            held_attaches: HeldAttaches::default(),
            takeover: Takeover::default(),
            settles: Settles::default(),
            held_settles: HeldSettles::default(),
            moves: PendingMoves::default(),
            barriers: Barriers::default(),
            expiry: ExpiryTimers::default(),
            dead_letters: DeadLetters::default(),
            usage: UsageTracker::new(log.term().since()),
        }
    }

    fn settle(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext, settle: ConsumerSettle) {
        let key = settle.consumer;
        if !log.may_append() {
            ctx.guards.held(Guard::SettleHeldDuringMove);
            let WorkQueue { held_settles, consumers, usage, .. } = self;
            return held_settles.hold(consumers, usage, ctx.now, settle, log.name());
        }
        if let Err(error) = self.consumers.check_not_revoked(&settle) {
            return self.consumers.fail_settle((key, settle.number), error);
        }
        if !self.moves.must_defer(&settle) {
            return self.settles.add(log, ctx, &mut self.consumers, &settle);
        }
        if self.moves.defer(log, settle) {
            return ctx.touch(log.id());
        }
        if self.consumers.contains(key) {
            self.consumers.close(key, handover_error(log.name()));
            self.usage.consumers_redirected(ctx.now);
        }
        self.detach(log, ctx, key);
    }

    fn detach(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext, key: ConsumerKey) {
        self.held_attaches.remove(key);
        self.moves.remove_consumer(key);
        self.barriers.remove_pull(key);
        if !log.may_append() {
            return self.held_settles.hold_detach(&mut self.consumers, key);
        }
        let Some(departure) = self.consumers.remove(log, key) else { return };
        self.takeover.on_detach(key);
        self.note_departure(ctx.now, departure);
        let now_ms = requeue_time_ms(log, ctx);
        let records = log.machine_mut().detach(key.0, now_ms);
        append_outcomes(log, ctx, records);
        ctx.touch(log.id());
    }

    /// Detaches a relayed consumer whose client received only `delivered`. The other messages become
    /// ready in the same step, so they cannot overtake the requeued ones (guarantee G5).
    fn close(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        delivered: &[OffsetRange],
    ) {
        // Otherwise the detach is held, behind settles that still need their messages.
        if log.may_append() {
            self.consumers.recall_unsent(log, key);
            log.machine_mut().recall_except(key.0, delivered);
        }
        self.detach(log, ctx, key);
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
        send_reply(reply, Ok(()));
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
        // A new ephemeral queue serves after one local sync, which is sooner than any retry.
        let serves_soon = log.is_serving() || QueueKind::of(log.id()).is_ephemeral();
        if !log.may_append() || !serves_soon {
            return send_reply(reply, Err(log.not_leader(ctx)));
        }
        if touch {
            self.usage.restart(ctx.now);
        }
        self.barriers.push_counts(log, ctx.now, committed, reply);
    }

    fn refuse_held(&mut self, queue: &QueueName, error: &ErrorBody) {
        self.barriers.fail(error);
        self.held_attaches.refuse(error);
        self.held_settles.refuse(&self.consumers, queue);
    }

    fn note_departure(&mut self, now: Instant, departure: Departure) {
        match departure {
            Departure::Native => self.usage.consumer_detached(now),
            Departure::Relayed => self.usage.relayed_consumer_left(now),
            Departure::Uncounted => {}
        }
    }

    fn users(&self) -> Users {
        Users {
            consumers: self.consumers.count(),
            has_held_attaches: !self.held_attaches.is_empty(),
        }
    }

    fn attach_handler(&mut self) -> AttachHandler<'_> {
        let WorkQueue { held_attaches: held, consumers, takeover, usage, .. } = self;
        AttachHandler { held, consumers, takeover, usage }
    }

    fn consumer_log(&self) -> ConsumerLog<'_> {
        let WorkQueue { held_attaches: held, consumers, takeover, usage, .. } = self;
        ConsumerLog { consumers, held, takeover, usage }
    }
}

#[cfg(test)]
impl WorkQueue {
    pub fn expect_consumers(&mut self, now: Instant) {
        self.usage.consumers_redirected(now);
    }

    pub fn hold_detach(&mut self, key: ConsumerKey) {
        self.held_settles.hold_detach(&mut self.consumers, key);
    }

    pub fn pulling_count(&self) -> usize {
        self.consumers.pulling_count()
    }

    pub fn has_barriers(&self) -> bool {
        !self.barriers.is_empty()
    }
}

fn purge(log: &mut ReplicatedLog, ctx: &mut ShardContext, reply: Reply<u64>) {
    if !log.is_serving() || !log.may_append() {
        return send_reply(reply, Err(log.not_leader(ctx)));
    }
    if log.is_isolated(ctx) {
        return send_reply(reply, Err(log.isolated_error(ctx)));
    }
    if let Err(error) = log.check_takeover_is_over() {
        return send_reply(reply, Err(error));
    }
    let record = log.machine_mut().purge();
    let end = log.append(ctx, &record);
    log.wait_for_commit(ctx, end, Waiter::Purge { reply });
}

/// Appends and streams a record if the delivery window is too narrow for the consumers, which
/// happens when one attaches to a backlog.
fn widen_window(log: &mut ReplicatedLog, ctx: &mut ShardContext) {
    let Some(record) = log.machine_mut().widen_window() else { return };
    if log.may_append() && !log.is_delete_pending() {
        log.append(ctx, &record);
        log.stream_to_followers(ctx);
    }
}

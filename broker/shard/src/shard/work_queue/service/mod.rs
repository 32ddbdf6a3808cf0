//! The work queue's service: owns the features of one leader term, and runs them in a fixed
//! order.

mod requests;
mod settling;

use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::Batch;
use bellwether_protocol::client::{HeldRun, Lifetime};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};
use bellwether_protocol::names::QueueName;
use bellwether_protocol::unroutable::Unroutable;

use self::settling::handover_error;
use super::attach::{AttachHandler, HeldAttaches};
use super::auto_delete::{UsageTracker, Users};
use super::backlog_sizes::BacklogReader;
use super::barrier::Barriers;
use super::consumers::Consumers;
use super::dead_letter::{DeadLetters, recall_after_unclean_election};
use super::expiry::ExpiryTimers;
use super::length_limit::{drop_oldest, drops_head};
use super::message_move::Moves;
use super::options::leader_options;
use super::schedule::Releases;
use super::settle::Settles;
use super::waiting::WaitingSettles;
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::BlockedTarget;
use crate::shard::input::ConsumerKey;
use crate::shard::log::{
    DeleteRequest, Fault, Presence, ReplicatedLog, SettleId, TakeoverEnd, UnknownSettle,
};
use crate::shard::request::Request;
use crate::shard::service::{ConsumerSample, Service};

/// A work queue's state on its leader.
pub struct WorkQueue {
    consumers: Consumers,
    held_attaches: HeldAttaches,
    settles: Settles,
    waiting: WaitingSettles,
    /// The consumers that left while a handover or a delete was undecided. If the leadership stays
    /// here, their messages must still be requeued.
    held_detaches: Vec<ConsumerKey>,
    moves: Moves,
    barriers: Barriers,
    expiry: ExpiryTimers,
    releases: Releases,
    dead_letters: DeadLetters,
    usage: UsageTracker,
    backlog: BacklogReader,
    /// When to check a removal again that waits for the first dispatch or the routing gate.
    removal_at: Option<Instant>,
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
        let behavior = &log.definition().behavior;
        // A policy may have removed the exchange since the messages were kept.
        let has_exchange = log.definition().dead_letters.exchange.is_some();
        let keeps_failures = behavior.unroutable == Unroutable::KeepFailures;
        if keeps_failures || behavior.deduplication.is_some() || !has_exchange {
            log.machine_mut().presume_kept();
        }
        log.inherit_restored_dead_letters();
        if let Some(start) = log.forced_epoch_start(ctx) {
            log.machine_mut().mark_held_back(start);
        }
        recall_after_unclean_election(log, ctx);
        log.process_held_publishes(ctx);
        self.attach_handler().process_held(log, ctx);
    }

    fn on_takeover_ended(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        end: TakeoverEnd,
    ) {
        match end {
            TakeoverEnd::AllReturned => self.usage.restart(ctx.now),
            // An auto-delete cannot be undone, so it waits longer for consumers that were given up.
            TakeoverEnd::GaveUp => self.usage.consumers_redirected(ctx.now),
        }
        log.machine_mut().restore_active();
        self.attach_handler().process_held(log, ctx);
        self.resume(log, ctx);
    }

    fn resume(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        // A settle frees its key for the publishes that follow it (G26).
        let settles_go_first =
            log.may_append() && log.definition().behavior.deduplication.is_some();
        if !settles_go_first {
            log.process_held_publishes(ctx);
        }
        if !log.may_append() {
            return;
        }
        self.serve_lines(log, ctx);
        for consumer in std::mem::take(&mut self.held_detaches) {
            self.detach(log, ctx, consumer);
        }
        if settles_go_first {
            log.process_held_publishes(ctx);
        }
    }

    /// Appends the open settles, whose outcome would be unknown afterwards, and a seal. If the
    /// handover fails, the next `Consumers` record lifts the seal.
    fn prepare_handover(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        self.settles.append(log, ctx);
        let Some(attached) = log.loggable_consumers(self.presence(log, ctx.now)) else {
            return;
        };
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
        self.refuse_held(error);
        for settle in std::mem::take(&mut self.settles).into_unappended() {
            self.consumers.fail_settle(settle, handover_error(queue));
        }
        self.refuse_lines(queue);
        self.consumers.close_all(error);
    }

    fn on_definition(
        &mut self,
        log: &mut ReplicatedLog,
        now: Instant,
        (was, was_declared): (&QueueDefinition, Version),
    ) {
        let is = log.definition();
        let reroutes = (&was.dead_letters, &was.behavior) != (&is.dead_letters, &is.behavior);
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
        self.route(log, ctx, request)
    }

    fn confirm_settles(&mut self, settles: Vec<SettleId>) {
        self.consumers.confirm_settles(settles);
    }

    fn append_pending(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        let is_awaited = self.barriers.awaits_settles(log);
        self.settles.append_or_hold(log, ctx, is_awaited);
        self.consumers.requeue_overdue(log, ctx);
    }

    fn process_waiting(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        self.serve_lines(log, ctx);
        self.attach_handler().process_held(log, ctx);
    }

    fn maintain(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        log.log_consumers(ctx, self.presence(log, ctx.now));
        self.expiry.expire(log, ctx);
        // A message with a TTL of 0 expires if no consumer has capacity for it.
        if log.machine().has_immediate() && self.consumers.deliver_before_removal(log, ctx)? {
            log.machine_mut().expire_immediate();
            self.expiry.expire(log, ctx);
        }
        self.backlog.advance(log, ctx)?;
        let waits_until = ctx.removals_wait_until();
        if drops_head(log.definition())
            && waits_until.is_none()
            && self.consumers.deliver_before_removal(log, ctx)?
        {
            drop_oldest(log, ctx);
        }
        let may_remove = log.machine().has_immediate() || drops_head(log.definition());
        let removal_at = Some(log.term().deliver_from()).max(waits_until);
        self.removal_at = removal_at.filter(|at| may_remove && ctx.now < *at);
        self.dead_letters.transfer(log, ctx)?;
        self.releases.release_due(log, ctx);
        self.usage.delete_if_unused(log, ctx, self.users());
        Ok(())
    }

    fn deliver(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        self.consumers.deliver(log, ctx)?;
        widen_window(log, ctx);
        self.consumers.answer_pulls(log);
        self.consumers.answer_drains(log, ctx);
        self.barriers.pass(log, ctx, &mut self.consumers, &self.dead_letters)
    }

    /// Deliveries and attaches may wait for the lease or their start time. A consumer of an empty
    /// queue needs no ticks.
    fn wants_ticks(&self, log: &ReplicatedLog) -> bool {
        let waits_to_deliver = !self.held_attaches.is_empty()
            || self.consumers.has_drains()
            || !self.consumers.is_empty() && log.machine().wants_dispatch();
        log.is_serving() && waits_to_deliver || !self.barriers.is_empty()
    }

    fn next_deadline(&self, log: &ReplicatedLog) -> Option<Instant> {
        let deadlines = [
            self.expiry.next_at(log),
            self.releases.next_at(),
            self.removal_at,
            self.settles.next_at(),
            self.waiting.next_at(log),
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
            ReadPurpose::Measure { ticket } => self.backlog.redeem_ticket(ticket),
            ReadPurpose::Apply { .. }
            | ReadPurpose::Index { .. }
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
            ReadPurpose::Measure { .. } => self.backlog.on_read(log, batches.unwrap_or_default()),
            ReadPurpose::Apply { .. }
            | ReadPurpose::Index { .. }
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
            || !self.waiting.is_empty()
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
        self.refuse_held(error);
        // Otherwise each detach below applies the acks in its consumer's line.
        if !log.may_append() {
            self.refuse_lines(log.name());
        }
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

    fn blocked_targets(&self, log: &ReplicatedLog, now: Instant) -> Vec<BlockedTarget> {
        self.dead_letters.blocked_targets(log, now)
    }

    fn held_runs(&self, log: &ReplicatedLog, now: Instant, within: OffsetRange) -> Vec<HeldRun> {
        self.consumers.held_runs(log, now, within)
    }

    fn longest_hold(&self, log: &ReplicatedLog, now: Instant) -> Option<(Offset, u64)> {
        self.consumers.longest_hold(log, now)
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
            settles: Settles::default(),
            waiting: WaitingSettles::default(),
            held_detaches: Vec::new(),
            moves: Moves::default(),
            barriers: Barriers::default(),
            expiry: ExpiryTimers::default(),
            releases: Releases::default(),
            dead_letters: DeadLetters::default(),
            usage: UsageTracker::new(log.term().since()),
            removal_at: None,
            backlog: BacklogReader::default(),
        }
    }

    fn refuse_held(&mut self, error: &ErrorBody) {
        self.barriers.fail(error);
        self.dead_letters.refuse_redrive(error);
        self.held_attaches.refuse(error);
    }

    fn users(&self) -> Users {
        Users {
            consumers: self.consumers.count(),
            has_held_attaches: !self.held_attaches.is_empty(),
        }
    }

    fn presence(&self, log: &ReplicatedLog, now: Instant) -> Presence {
        let (held, returning) = self.held_attaches.natives();
        Presence {
            natives: self.consumers.natives() + held,
            returning,
            has_relayed: self.consumers.has_relayed() || self.held_attaches.has_relayed(),
            // The successor must not auto-delete the queue under a consumer that this leader awaits.
            expects_more: log.definition().lifetime.auto_delete
                && self.usage.expects_consumers(now),
        }
    }

    fn attach_handler(&mut self) -> AttachHandler<'_> {
        let WorkQueue { held_attaches: held, consumers, usage, .. } = self;
        AttachHandler { held, consumers, usage }
    }
}

#[cfg(test)]
impl WorkQueue {
    pub fn expect_consumers(&mut self, now: Instant) {
        self.usage.consumers_redirected(now);
    }

    pub fn pulling_count(&self) -> usize {
        self.consumers.pulling_count()
    }

    pub fn has_barriers(&self) -> bool {
        !self.barriers.is_empty()
    }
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

//! One queue's replica on this broker: a replicated log and, while this broker leads, the service
//! of the queue's kind. A stream's follower may have readers instead. This file only passes events
//! between them.

use std::sync::Arc;
use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_journal::ReadError;
use bellwether_log::Batch;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
use bellwether_protocol::peer::{ReadGrant, ReaderReport};
use bellwether_protocol::stream::ReadTerms;
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_queue::Queue;
use bellwether_replication::{Effect, Event, Replica};

use super::background_io::ReadPurpose;
use super::context::ShardContext;
use super::guard::Guard;
use super::input::AttachConsumer;
use super::log::{DeleteRequest, Fault, FollowUp, ReplicatedLog};
use super::relayed::Relayed;
use super::removal_log::Removal;
use super::request::{Request, send_reply};
use super::salvage::{SalvageStatus, SalvageStep};
use super::service::{ConsumerSample, KindBehavior, Service};
use super::stream::{FollowerReads, STREAM, TOPIC_LOG, answer_report};
use super::work_queue::{DELAY_QUEUE, WORK_QUEUE};
use crate::names::QueueKind;

/// How the queue's kind uses the log.
fn behavior_of(definition: &QueueDefinition) -> &'static KindBehavior {
    match QueueKind::of(definition.queue) {
        _ if definition.behavior.is_delay_queue => &DELAY_QUEUE,
        // A reply queue has no log, so it never gets here.
        QueueKind::Durable | QueueKind::Ephemeral | QueueKind::Reply => &WORK_QUEUE,
        QueueKind::Stream if is_topic_log_id(definition.queue) => &TOPIC_LOG,
        QueueKind::Stream => &STREAM,
    }
}

/// One queue's replica. *Invariant:* it has a service exactly while its log has a term.
pub(crate) struct LocalQueue {
    log: ReplicatedLog,
    service: Option<Box<dyn Service>>,
    /// Set while a stream has readers here without being led here.
    follower_reads: Option<Box<FollowerReads>>,
}

impl LocalQueue {
    pub fn new(
        ctx: &ShardContext,
        definition: Arc<QueueDefinition>,
        replica: Replica,
        machine: Queue,
    ) -> LocalQueue {
        let rules = behavior_of(&definition).publish_rules;
        let log = ReplicatedLog::new(ctx, definition, rules, replica, machine);
        LocalQueue { log, service: None, follower_reads: None }
    }

    pub fn log(&self) -> &ReplicatedLog {
        &self.log
    }

    pub fn log_mut(&mut self) -> &mut ReplicatedLog {
        &mut self.log
    }

    /// The service, while this broker leads.
    pub fn service(&self) -> Option<&dyn Service> {
        self.service.as_deref()
    }

    #[cfg(test)]
    pub fn service_as<T: Service>(&self) -> &T {
        let service: &dyn std::any::Any = self.service().unwrap();
        service.downcast_ref().unwrap()
    }

    #[cfg(test)]
    pub fn service_as_mut<T: Service>(&mut self) -> (&mut T, &mut ReplicatedLog) {
        let service: &mut dyn std::any::Any = self.service.as_deref_mut().unwrap();
        (service.downcast_mut().unwrap(), &mut self.log)
    }

    pub fn consumer_count(&self) -> u32 {
        self.service().map_or(0, Service::consumer_count)
    }

    /// The consumers that this replica serves, for the statistics.
    pub fn consumer_samples(&self) -> Vec<ConsumerSample> {
        match (self.service(), &self.follower_reads) {
            (Some(service), _) if self.log.knows_consumers() => service.consumer_samples(&self.log),
            (_, Some(reads)) => reads.consumer_samples(&self.log),
            (_, None) => Vec::new(),
        }
    }

    /// When its service or its readers next need a turn.
    pub fn next_deadline(&self) -> Option<Instant> {
        match self.service() {
            Some(service) => service.next_deadline(&self.log),
            None => self.follower_reads.as_ref()?.next_deadline(),
        }
    }

    /// Whether the queue needs a turn on every tick.
    pub fn wants_ticks(&self) -> bool {
        self.log.replica().wants_ticks()
            || self.log.has_held_delete()
            || self.log.is_taking_over()
            || self.service().is_some_and(|service| service.wants_ticks(&self.log))
    }

    /// Feeds an event, if there is one, to the replication state machine and executes its effects.
    pub fn step(&mut self, ctx: &mut ShardContext, event: impl Into<Option<Event>>) {
        let Some(event) = event.into() else { return };
        let effects = self.log.step(ctx, event);
        self.perform(ctx, effects);
        if let Some(reads) = &mut self.follower_reads {
            reads.review(&mut self.log, ctx);
        }
        ctx.touch(self.log.id());
    }

    pub fn handle(&mut self, ctx: &mut ShardContext, request: Request) {
        if let Some(reads) = &mut self.follower_reads {
            return reads.handle(&mut self.log, ctx, request);
        }
        let Some(service) = &mut self.service else {
            return request.refuse(|| self.log.not_leader(ctx));
        };
        let handled = service.handle(&mut self.log, ctx, request);
        self.stop_on_fault(ctx, handled);
    }

    /// Whether this is a stream that is not led here.
    pub fn follows_stream(&self) -> bool {
        self.service.is_none() && QueueKind::of(self.log.id()).is_stream()
    }

    /// Attaches a reader without a cursor to a stream that is not led here.
    pub fn attach_to_follower(
        &mut self,
        ctx: &ShardContext,
        request: AttachConsumer,
        relayed: Option<Relayed>,
        terms: ReadTerms,
    ) {
        self.follower_reads.get_or_insert_default().add(&self.log, ctx, request, relayed, terms);
    }

    pub fn on_reader_report(
        &mut self,
        ctx: &mut ShardContext,
        from: BrokerIncarnation,
        report: ReaderReport,
    ) {
        match &mut self.service {
            Some(service) => service.on_reader_report(&mut self.log, ctx, from, report),
            None => answer_report(ctx, from, &report, None),
        }
    }

    pub fn on_readers_answer(
        &mut self,
        ctx: &mut ShardContext,
        from: BrokerIncarnation,
        number: u64,
        grant: Option<ReadGrant>,
    ) {
        let Some(reads) = &mut self.follower_reads else { return };
        let committed = reads.on_answer(&mut self.log, ctx, from, number, grant);
        self.step(ctx, committed);
    }

    /// Sends the readers of a follower to the leader.
    pub fn close_follower_reads(&mut self, ctx: &mut ShardContext) {
        if let Some(mut reads) = self.follower_reads.take() {
            reads.close(&mut self.log, ctx);
        }
    }

    /// Applies a new definition, which a policy may change while the queue is served.
    pub fn set_definition(
        &mut self,
        now: Instant,
        definition: Arc<QueueDefinition>,
        declared: Version,
    ) {
        let (was, was_declared) = self.log.set_definition(definition, declared);
        if let Some(service) = &mut self.service {
            service.on_definition(&mut self.log, now, (&was, was_declared));
        }
    }

    /// Handles a new or corrected cluster time, or the end of the wait for it.
    pub fn on_clock_changed(&mut self, ctx: &mut ShardContext) {
        self.log.synchronize_clock(ctx);
        if self.service.is_some() {
            self.serve_after_replay(ctx);
            ctx.touch(self.log.id());
        }
    }

    /// End-of-turn work: appends the turn's settles, applies committed records, streams to
    /// followers and delivers to consumers.
    pub fn finish_turn(&mut self, ctx: &mut ShardContext) {
        if self.log.may_abandon_retained_log(ctx) {
            // The report that showed another replica to be available may also have committed
            // records.
            self.apply_committed(ctx);
            let abandoned = self.log.abandon_retained_log(ctx);
            self.step(ctx, abandoned);
        }
        if let Some(service) = &mut self.service {
            if self.log.has_restore_lapsed(ctx.now) {
                service.end_restore(&mut self.log, ctx);
            }
            self.log.end_lapsed_pauses(ctx);
            self.log.append_clock_offset(ctx);
            service.append_pending(&mut self.log, ctx);
        }
        if let Some(end) = self.log.end_without_sync(ctx) {
            let durable = self.log.on_durable(ctx, end);
            let effects = self.log.step(ctx, durable);
            self.perform(ctx, effects);
        }
        self.apply_committed(ctx);
        let indexed = self.log.continue_indexing(ctx);
        self.stop_on_fault(ctx, indexed);
        self.log.confirm_routed(ctx);
        self.serve(ctx, |service, log, ctx| {
            ctx.waves.committed(log.id(), log.machine().applied());
            service.process_waiting(log, ctx);
            if let Some(end) = log.advance_takeover(ctx) {
                service.on_takeover_ended(log, ctx, end);
            }
            if let Some(request) = log.take_unblocked_delete(ctx) {
                service.prepare_delete(log, ctx, request);
            }
            service.maintain(log, ctx)?;
            log.stream_to_followers(ctx);
            service.deliver(log, ctx)
        });
        if let Some(reads) = &mut self.follower_reads {
            let served = reads.finish_turn(&mut self.log, ctx);
            self.stop_on_fault(ctx, served);
            self.follower_reads.take_if(|reads| reads.is_unused());
        }
        ctx.has_more_work |= self.log.end_without_sync(ctx).is_some();
    }

    /// Handles a finished disk read. During a read the log may be truncated or replaced, or the
    /// leadership may leave and return, so the same offsets may hold other records. Each waiter
    /// therefore keeps its read's ticket, and a result whose ticket nobody holds is dropped (G1).
    pub fn read_done(&mut self, ctx: &mut ShardContext, purpose: &ReadPurpose, batches: &[Batch]) {
        if !self.redeem_ticket(purpose) {
            return ctx.guards.held(Guard::LateReadDropped);
        }
        match *purpose {
            ReadPurpose::Apply { .. } => {
                let applied = self.log.apply(ctx, batches);
                self.stop_on_fault(ctx, applied);
                self.serve_after_replay(ctx);
            }
            ReadPurpose::Index { .. } => {
                let indexed = self.log.index(batches);
                self.stop_on_fault(ctx, indexed);
            }
            ReadPurpose::Stream { to, .. } => _ = self.log.send_batches(ctx, to, batches),
            ReadPurpose::Deliver { .. }
            | ReadPurpose::Transfer { .. }
            | ReadPurpose::Measure { .. } => {
                if let Some(reads) = &mut self.follower_reads {
                    let sent = reads.on_read(&mut self.log, ctx, purpose, batches);
                    return self.stop_on_fault(ctx, sent);
                }
                self.serve(ctx, |service, log, ctx| {
                    service.on_read(log, ctx, purpose, Some(batches))
                });
            }
            ReadPurpose::Browse | ReadPurpose::Verify => {}
        }
    }

    /// Handles a failed disk read. If the corrupt log stays in use, the read is retried later.
    pub fn read_failed(&mut self, ctx: &mut ShardContext, purpose: ReadPurpose, error: &ReadError) {
        if error.is_transient() {
            tracing::warn!(queue = %self.log.name(), %error, "no file descriptor for a read; retrying");
            return ctx.schedule_read_retry(self.log.id(), purpose);
        }
        self.close_follower_reads(ctx);
        if let ReadError::Io { .. } = error {
            let why = format!("its log on this broker cannot be read: {error}");
            return self.step(ctx, Event::InvariantViolated { why });
        }
        self.on_log_corrupt(ctx, &error.to_string());
        if self.log.is_retained_corrupt() {
            self.step(ctx, self.log.on_stream_read_blocked(&purpose));
            if let Some(service) = &mut self.service {
                service.suspend_read(&purpose);
            }
            ctx.schedule_read_retry(self.log.id(), purpose);
        }
    }

    /// Retries a read that hit corruption. The messages may have been settled or purged since. The
    /// log's own reads are retried at the end of the turn.
    pub fn retry_read(&mut self, ctx: &mut ShardContext, purpose: &ReadPurpose) {
        ctx.guards.held(Guard::UnreadableRecordsRetried);
        if self.redeem_ticket(purpose) {
            self.serve(ctx, |service, log, ctx| service.on_read(log, ctx, purpose, None));
        }
    }

    /// Handles corruption in synced data. The log is fetched again as soon as another in-sync
    /// replica is known to be available.
    pub fn on_log_corrupt(&mut self, ctx: &mut ShardContext, what: &str) {
        self.log.defer_corruption(what);
        let Some(corrupt) = self.log.report_corruption(ctx) else { return };
        self.step(ctx, corrupt);
        let abandoned = self.log.retain_or_abandon(ctx, what);
        self.step(ctx, abandoned);
    }

    pub fn on_snapshot_installed(&mut self, ctx: &mut ShardContext, end: Offset) {
        let Some((installed, corruption)) = self.log.snapshot_installed(ctx, end) else { return };
        self.step(ctx, installed);
        if let Some(what) = corruption {
            self.on_log_corrupt(ctx, &what);
        }
    }

    /// Takes one step of a salvage, and returns the replica's condition afterwards.
    pub fn salvage(
        &mut self,
        ctx: &mut ShardContext,
        step: SalvageStep,
    ) -> Result<SalvageStatus, ErrorBody> {
        let event = self.log.salvage(ctx, step)?;
        self.step(ctx, event);
        Ok(self.log.salvage_status(ctx))
    }

    /// Tells the service if the leader is isolated.
    pub fn note_isolation(&mut self, ctx: &ShardContext) {
        if let Some(service) = self.service.as_mut().filter(|_| self.log.is_isolated(ctx)) {
            service.on_isolated(&self.log, ctx.now);
        }
    }

    /// Fails all waiting requests and closes all consumers if the leader is isolated.
    pub fn redirect_clients_if_isolated(&mut self, ctx: &mut ShardContext) {
        let (Some(service), log) = (&mut self.service, &mut self.log) else { return };
        // During a delete the coordinator decides the outcome. Check for clients first: this runs
        // on every tick for thousands of queues, most of which have none left.
        let has_clients = log.has_waiting_requests() || service.has_clients();
        if log.is_deleting() || !has_clients || !log.is_isolated(ctx) {
            return;
        }
        let error = log.isolated_error(ctx);
        let unknown = log.fail_waiting_requests(ctx, &error);
        service.redirect_clients(log, ctx, unknown, &error);
    }

    /// Whether the leadership belongs on another broker and can move there now.
    pub fn may_move_leadership(&self, now: Instant) -> bool {
        !self.log.is_delete_pending() && self.log.replica().leadership_move_target(now).is_some()
    }

    /// Starts a planned handover with `event`.
    pub fn hand_over(&mut self, ctx: &mut ShardContext, event: Event) {
        if let Some(service) = &mut self.service {
            service.prepare_handover(&mut self.log, ctx);
        }
        self.step(ctx, event);
    }

    /// Stops the leader if the queue may be deleted.
    pub fn prepare_delete(&mut self, ctx: &mut ShardContext, request: DeleteRequest) {
        match &mut self.service {
            Some(service) => service.prepare_delete(&mut self.log, ctx, request),
            None => send_reply(request.reply, Err(self.log.not_leader(ctx))),
        }
    }

    /// Resumes if the coordinator rejected the delete that was permitted in `epoch`.
    pub fn delete_decided(&mut self, ctx: &mut ShardContext, epoch: Epoch, deleted: bool) {
        if !deleted && self.log.cancel_delete(ctx, epoch) {
            self.resume(ctx);
        }
        // If the delete succeeded, the refresh finds the tombstone, which removes the replica.
        ctx.refresh_metadata(self.log.id());
    }

    /// Removes the replica after the queue's tombstone was read.
    pub fn on_deleted(&mut self, ctx: &mut ShardContext) {
        if let Some(service) = &mut self.service {
            ctx.environment.metrics.queues_deleted.increment();
            let text = format!("queue {} was deleted", self.log.name());
            service.on_deleted(&ErrorBody::not_done(ErrorCode::NoSuchQueue, text));
        }
        self.close_follower_reads(ctx);
        self.log.note_removed(ctx, Removal::QueueDeleted, self.log.machine().retained());
        self.stop_leading(ctx);
        let effects = self.log.stop_deleted(ctx);
        self.perform(ctx, effects);
        ctx.logs.remove(self.log.id());
    }

    /// Processes the requests that were held while the leadership was undecided.
    pub fn resume(&mut self, ctx: &mut ShardContext) {
        if let Some(service) = &mut self.service {
            service.resume(&mut self.log, ctx);
        }
    }

    /// Ends the term, if there is one.
    pub fn stop_leading(&mut self, ctx: &mut ShardContext) {
        let Some(service) = self.service.take() else { return };
        let unknown = self.log.end_term(ctx);
        service.stop(self.log.name(), unknown, &self.log.not_leader(ctx));
    }

    fn perform(&mut self, ctx: &mut ShardContext, effects: Vec<Effect>) {
        for effect in effects {
            match self.log.perform(ctx, effect) {
                None => {}
                Some(FollowUp::Step(event)) => self.step(ctx, event),
                Some(FollowUp::Lead) => {
                    self.close_follower_reads(ctx);
                    self.service =
                        Some((behavior_of(self.log.definition()).new_service)(&self.log));
                }
                Some(FollowUp::Serve { deliver_from }) => {
                    self.log.serve_when_applied(deliver_from);
                    self.serve_after_replay(ctx);
                }
                Some(FollowUp::StopLeading) => self.stop_leading(ctx),
                Some(FollowUp::Resume) => self.resume(ctx),
            }
        }
    }

    fn apply_committed(&mut self, ctx: &mut ShardContext) {
        let applied = self.log.apply_committed(ctx);
        self.stop_on_fault(ctx, applied);
        let Some(service) = &mut self.service else { return };
        let settles = self.log.confirm_committed(ctx);
        if !settles.is_empty() {
            service.confirm_settles(settles);
        }
    }

    fn serve_after_replay(&mut self, ctx: &mut ShardContext) {
        self.apply_committed(ctx);
        if let Some(service) = &mut self.service
            && self.log.begin_serving(ctx)
        {
            self.log.begin_takeover(ctx, behavior_of(self.log.definition()).unlogged_wait);
            service.start_serving(&mut self.log, ctx);
        }
    }

    fn redeem_ticket(&mut self, purpose: &ReadPurpose) -> bool {
        self.log.redeem_ticket(purpose)
            || self.service.as_mut().is_some_and(|service| service.redeem_ticket(purpose))
            || self.follower_reads.as_mut().is_some_and(|reads| reads.redeem_ticket(purpose))
    }

    /// Runs `act` on the service, if there is one.
    fn serve(
        &mut self,
        ctx: &mut ShardContext,
        act: impl FnOnce(&mut dyn Service, &mut ReplicatedLog, &mut ShardContext) -> Result<(), Fault>,
    ) {
        let Some(service) = self.service.as_deref_mut() else { return };
        let acted = act(service, &mut self.log, ctx);
        self.stop_on_fault(ctx, acted);
    }

    fn stop_on_fault(&mut self, ctx: &mut ShardContext, result: Result<(), Fault>) {
        self.step(ctx, result.err().map(Event::from));
    }
}

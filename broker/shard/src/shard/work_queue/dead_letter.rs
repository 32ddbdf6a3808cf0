//! Transfers on the source queue: the leader sends dead letters, moved messages and the messages of
//! steps in small batches, and removes them once their target queues have them.
//!
//! One *current* transfer goes to all its targets. What a target does not store at once joins that
//! target's *backlog*, so that the next transfer can start. Each step is a log record, so a new
//! leader resumes with the same sequence numbers and targets.

mod backlogs;
mod fallback;
mod kept;
mod reader;
mod release;
mod routing;
mod stalls;

use std::time::{Duration, Instant};

use bellwether_log::{Batch, Record, Transfer};
use bellwether_protocol::client::BacklogResponse;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{QueueId, Seq};
use bellwether_queue::merged;

use self::backlogs::BacklogSender;
use self::kept::KeptMessages;
use self::reader::{Reader, bytes_max};
use self::routing::Routing;
use self::stalls::Stalls;
use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::{BlockedTarget, Obstacle, TransferResult, Unfinished};
use crate::shard::log::{Fault, ReplicatedLog};
use crate::shard::request::Reply;
use bellwether_telemetry::memory::Pool;

/// How long a silent target may hold up the current transfer before it gets a backlog.
const SILENT_TARGET_WAIT: Duration = Duration::from_millis(250);
/// The initial and maximum backoff when the current transfer cannot be submitted or completed.
const TRANSFER_BACKOFF_MIN: Duration = Duration::from_millis(10);
const TRANSFER_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Keeps the doubled backoff from overflowing.
const BACKOFF_DOUBLINGS_MAX: u32 = 10;
/// How often a leader that may not transfer checks again.
const PAUSE: Duration = Duration::from_millis(100);

/// A leader's in-memory state for transfers.
#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    routing: Routing,
    /// Reads the current transfer, or the dead letters for the next.
    reader: Reader,
    /// The first sequence number of the submitted transfer.
    sent: Option<Seq>,
    /// When to retry the current transfer.
    retry_at: Option<Instant>,
    /// The number of retries since the last completed transfer.
    retries: u32,
    /// Replaces all other deadlines while the leader may not transfer.
    paused_until: Option<Instant>,
    backlogs: BacklogSender,
    /// Whether the last redeemed ticket was that of `backlogs`.
    is_backlog_read: bool,
    stalls: Stalls,
    kept: KeptMessages,
}

impl DeadLetters {
    /// Clears the ticket of a pending disk read, and returns whether there was one.
    pub fn redeem_ticket(&mut self, ticket: u64) -> bool {
        self.is_backlog_read = self.backlogs.redeem_ticket(ticket);
        self.is_backlog_read || self.reader.redeem_ticket(ticket)
    }

    /// Whether the current or the next transfer is being read from disk.
    pub fn is_reading(&self) -> bool {
        self.reader.is_reading()
    }

    /// Whether dead letters are on their way, so that a short wait may see them arrive.
    pub fn is_advancing(&self, log: &ReplicatedLog) -> bool {
        let waits_until = self.paused_until.or(self.retry_at);
        let has_unroutable = log.machine().unroutable_count() > log.machine().kept_count();
        log.has_pending_dead_letters()
            && waits_until.is_none()
            && !self.routing.is_waiting()
            && !has_unroutable
            && log.machine().backlog_targets().len() == 0
    }

    /// Whether no request awaits its result.
    pub fn is_quiet(&self, log: &ReplicatedLog) -> bool {
        let current = log.machine().current_transfer();
        current.is_none_or(|transfer| self.sent != Some(transfer.first)) && self.backlogs.is_quiet()
    }

    /// When a retry or a reroute is next due.
    pub fn next_at(&self, log: &ReplicatedLog) -> Option<Instant> {
        if !log.is_open() {
            return None;
        }
        let backlog_at = self.backlogs.next_at().filter(|_| !log.is_paused());
        let due = [self.retry_at, self.routing.next_at(), backlog_at, self.kept.next_at()];
        let earliest = due.into_iter().flatten().min();
        self.paused_until.or(earliest)
    }

    pub fn blocked_targets(&self, log: &ReplicatedLog, now: Instant) -> Vec<BlockedTarget> {
        self.stalls.blocked(log, now)
    }

    /// Returns up to `max` of the oldest kept messages to the queue.
    pub fn redrive_kept(
        &mut self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        max: u64,
        reply: Reply<BacklogResponse>,
    ) {
        self.kept.request_redrive(log, ctx, max, reply);
    }

    pub fn refuse_redrive(&mut self, error: &ErrorBody) {
        self.kept.refuse_redrive(error);
    }

    /// Starts or continues the current transfer and the backlogs, if possible.
    pub fn transfer(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
    ) -> Result<(), Fault> {
        self.kept.handle_timers(log, ctx.now);
        if !log.machine().has_dead_letters() {
            self.kept.advance(log, ctx);
            self.paused_until = None;
            self.retry_at = None;
            self.routing = Routing::default();
            return Ok(());
        }
        if !may_transfer(log, ctx) {
            self.paused_until = Some(ctx.now + PAUSE);
            return Ok(());
        }
        self.paused_until = None;
        self.routing.retry(log, ctx);
        if self.retry_at.is_some_and(|at| at <= ctx.now) {
            self.retry_at = None;
        }
        if !self.is_reading() {
            self.kept.advance(log, ctx);
        }
        if !self.is_reading() && self.retry_at.is_none() {
            self.advance_current(log, ctx)?;
        }
        if log.is_paused() {
            return Ok(());
        }
        self.backlogs.send(log, ctx)
    }

    /// Submits the logged transfer. If there is none, logs the next.
    fn advance_current(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
    ) -> Result<(), Fault> {
        match log.machine().current_transfer() {
            Some(transfer) if self.sent == Some(transfer.first) => {}
            _ if ctx.environment.metrics.memory.is_full(Pool::DeadLetters) => {
                self.back_off(ctx.now)
            }
            Some(transfer) => self.submit(log, ctx, transfer)?,
            None if self.routing.is_waiting() => {}
            None => {
                let letters = log.machine().next_dead_letters();
                let ranges: Vec<_> = letters.iter().map(|letter| letter.run).collect();
                if !ranges.is_empty()
                    && let Some(batches) = self.reader.read(log, ctx, &ranges, bytes_max(log))?
                {
                    self.routing.route(log, ctx, &letters, &batches)?;
                }
            }
        }
        Ok(())
    }

    fn submit(
        &mut self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        transfer: &Transfer,
    ) -> Result<(), Fault> {
        let parts = std::slice::from_ref(transfer);
        let Some(mut request) = self.reader.request(log, ctx, parts)? else { return Ok(()) };
        // A target that got these messages first would take its backlog for duplicates (G7).
        // During a pause, all messages join the backlogs.
        let must_wait = |id: &QueueId| log.is_paused() || log.machine().backlog_len(*id) > 0;
        request.behind = targets_of(transfer).filter(must_wait).collect();
        if may_defer(log) {
            request.timeout = SILENT_TARGET_WAIT;
        }
        let is_submitted = ctx.environment.dead_letters.submit(request);
        if is_submitted {
            self.sent = Some(transfer.first);
        } else {
            self.back_off(ctx.now);
        }
        Ok(())
    }

    /// Continues after the disk read whose ticket was redeemed last.
    pub fn on_read(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        batches: &[Batch],
    ) -> Result<(), Fault> {
        ctx.touch(log.id());
        if self.is_backlog_read {
            self.backlogs.on_read(batches);
            return Ok(());
        }
        match log.machine().current_transfer() {
            Some(transfer) if self.sent == Some(transfer.first) => {}
            Some(_) => self.reader.add(batches),
            None if may_transfer(log, ctx) => {
                let letters = log.machine().next_dead_letters();
                self.routing.route(log, ctx, &letters, batches)?;
            }
            None => {}
        }
        Ok(())
    }

    /// Handles the result of a request.
    pub fn on_transfer_finished(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        result: TransferResult,
    ) {
        if log.term().epoch() != result.epoch {
            return;
        }
        ctx.touch(log.id());
        if let Some(target) = result.backlog {
            return self.backlogs.on_finished(log, ctx, &mut self.stalls, target, &result);
        }
        let Some(transfer) = log.machine().current_transfer() else { return };
        if transfer.first != result.first {
            return;
        }
        for target in targets_of(transfer) {
            match result.obstacle_of(target) {
                Some(Obstacle::Failed(error)) => {
                    self.stalls.record(target, ctx.now, &error.message);
                    self.stalls.warn_if_blocked(log, ctx, target);
                }
                Some(Obstacle::Behind) => {}
                Some(Obstacle::Deleted) | None => self.stalls.clear(target),
            }
        }
        match completion(transfer, &result, may_defer(log)) {
            Some(record) if log.may_append() => {
                self.retries = 0;
                log.append(ctx, &record);
            }
            // The transfer is sent again. Its targets deduplicate the messages that they have.
            Some(_) | None => {
                self.sent = None;
                self.back_off(ctx.now);
            }
        }
    }

    fn back_off(&mut self, now: Instant) {
        let pause = TRANSFER_BACKOFF_MIN * 2_u32.pow(self.retries.min(BACKOFF_DOUBLINGS_MAX));
        self.retry_at = Some(now + pause.min(TRANSFER_BACKOFF_MAX));
        self.retries = self.retries.saturating_add(1);
    }
}

/// Recalls an inherited transfer if this leader was forced. It may never have been committed, and a
/// target that has had later ones would take it for a duplicate (G7).
pub(super) fn recall_after_unclean_election(log: &mut ReplicatedLog, ctx: &mut ShardContext) {
    if log.replica().last_forced_epoch() != log.term().epoch() || !log.may_append() {
        return;
    }
    let Some(transfer) = log.machine().current_transfer() else { return };
    let reroute = merged(transfer.runs.iter().map(|letter| letter.run).collect());
    log.append(ctx, &Record::CompleteTransfer { reroute });
}

fn may_transfer(log: &ReplicatedLog, ctx: &ShardContext) -> bool {
    log.is_serving() && log.may_append() && !log.is_routing_paused() && !log.is_isolated(ctx)
}

/// Whether messages may join a backlog. Otherwise the current transfer waits for all its targets.
fn may_defer(log: &ReplicatedLog) -> bool {
    log.machine().has_backlog_capacity()
}

fn targets_of(transfer: &Transfer) -> impl Iterator<Item = QueueId> + '_ {
    transfer.routes.iter().flatten().copied()
}

/// The record that completes the current transfer, unless that has to wait for a target.
fn completion(transfer: &Transfer, result: &TransferResult, may_defer: bool) -> Option<Record> {
    if result.unfinished.iter().any(|unfinished| unfinished.obstacle != Obstacle::Deleted) {
        let targets = result.unfinished.iter().map(Unfinished::progress).collect();
        return may_defer.then_some(Record::TransferProgress { completes: true, targets });
    }
    let is_gone = |route: &[QueueId]| {
        !route.is_empty() && route.iter().all(|target| result.obstacle_of(*target).is_some())
    };
    let orphans = transfer.runs.iter().filter(|letter| is_gone(transfer.route_of(letter)));
    Some(Record::CompleteTransfer { reroute: merged(orphans.map(|letter| letter.run).collect()) })
}

//! Kept messages on the leader: drops the oldest ones beyond their bounds, and returns them to the
//! queue for an operator. `routing.rs` finds them.
//!
//! Both are transfers. One without a route drops its messages, and a move to the queue itself
//! returns them exactly once (G7).

use std::time::{Duration, Instant};

use bellwether_journal::Headroom;
use bellwether_log::{Record, TransferRun};
use bellwether_protocol::client::{BacklogResponse, Overflow};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;
use bellwether_queue::KeptBounds;

use crate::shard::context::ShardContext;
use crate::shard::log::{ReplicatedLog, Waiter};
use crate::shard::removal_log::Removal;
use crate::shard::request::{Reply, send_reply};
use bellwether_telemetry::memory::Pool;

/// How often an idle queue checks its kept messages against their bounds.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a redrive waits for its transfer to start. Shorter than a client's request timeout.
const REDRIVE_WAIT_MAX: Duration = Duration::from_secs(5);
/// Maximum bytes of the batches that one redrive reads.
const REDRIVE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The same for a drop. Only a new leader that finds the drop unfinished reads its batches.
const DROP_BYTES_MAX: usize = 32 * 1024 * 1024;
/// What a queue keeps while the broker is short of memory for indexes.
const SCARCE_MEMORY_MESSAGES_MAX: u64 = 1_000;

/// A request that waits until no transfer is in progress, and the queue has room.
#[derive(Debug)]
struct Redrive {
    max: u64,
    reply: Reply<BacklogResponse>,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct KeptMessages {
    check_at: Option<Instant>,
    redrive: Option<Redrive>,
    /// The queue's part of what its virtual host keeps beyond `max-bytes`.
    surplus_bytes: u64,
    /// The last measurement that has added to it.
    measurement: u64,
}

impl KeptMessages {
    pub fn next_at(&self) -> Option<Instant> {
        self.check_at.into_iter().chain(self.redrive.as_ref().map(|it| it.until)).min()
    }

    /// Returns up to `max` of the oldest kept messages to the queue, and replies at the commit.
    pub fn request_redrive(
        &mut self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        max: u64,
        reply: Reply<BacklogResponse>,
    ) {
        if let Err(error) = self.check_redrive(log) {
            return send_reply(reply, Err(error));
        }
        if log.machine().kept_stats().messages() == 0 {
            return send_reply(reply, Ok(BacklogResponse::Changed { messages: 0 }));
        }
        self.redrive = Some(Redrive { max, reply, until: ctx.now + REDRIVE_WAIT_MAX });
        ctx.touch(log.id());
    }

    pub fn refuse_redrive(&mut self, error: &ErrorBody) {
        if let Some(redrive) = self.redrive.take() {
            send_reply(redrive.reply, Err(error.clone()));
        }
    }

    /// Runs in every turn, also while the leader may not transfer.
    pub fn handle_timers(&mut self, log: &ReplicatedLog, now: Instant) {
        self.check_at.take_if(|at| *at <= now);
        if log.machine().kept_count() > 0 {
            self.check_at.get_or_insert(now + CHECK_INTERVAL);
        }
        if self.redrive.as_ref().is_some_and(|redrive| redrive.until <= now) {
            let text = format!(
                "queue {} cannot take more kept messages back now, because it is full or a backup \
                 is running, and still keeps {}; consume from it, raise its length limit or wait, \
                 then try again",
                log.name(),
                log.machine().kept_stats().messages()
            );
            self.refuse_redrive(&ErrorBody::not_done(ErrorCode::InUse, text));
        }
    }

    /// Starts a drop or a redrive, if one is due and no transfer is in progress.
    pub fn advance(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        let has_work = log.machine().kept_count() > 0 || self.redrive.is_some();
        if !has_work || !log.machine().can_move() || log.is_paused() {
            return;
        }
        // Earlier redriven messages must arrive first, so that a full queue holds up one batch only.
        let may_redrive = !log.machine().has_moves_waiting_for(log.id());
        let waiting = self.redrive.as_ref().filter(|_| may_redrive);
        if let Some(runs) = waiting.and_then(|redrive| within_room(log, redrive.max))
            && let Some(redrive) = self.redrive.take()
        {
            return start_redrive(log, ctx, redrive, runs);
        }
        let bounds = self.bounds(log, ctx);
        let now_ms = log.next_time(ctx);
        let excess = log.machine().excess_kept(bounds, now_ms);
        let excess = within_budget(log, ctx, excess, DROP_BYTES_MAX);
        if excess.is_empty() {
            // These were counted as duplicates when they arrived.
            let replaced =
                within_budget(log, ctx, log.machine().replaced_retries(), DROP_BYTES_MAX);
            return drop_runs(log, ctx, replaced);
        }
        let bytes = excess.iter().map(|part| log.machine().kept_bytes_in(part.run)).sum();
        self.surplus_bytes = self.surplus_bytes.saturating_sub(bytes);
        log.note_removed(ctx, Removal::KeptBeyondBounds, count(&excess));
        drop_runs(log, ctx, excess);
    }

    fn check_redrive(&self, log: &ReplicatedLog) -> Result<(), ErrorBody> {
        let name = log.name();
        let (code, text) = if log.definition().behavior.is_delay_queue {
            let text = format!(
                "the messages in {name} have no queue to return to; bind a queue to their exchange, \
                 and they arrive there by themselves"
            );
            (ErrorCode::InvalidOption, text)
        } else if self.redrive.is_some() {
            (ErrorCode::InUse, format!("another client is redriving queue {name}; try again later"))
        } else {
            return Ok(());
        };
        Err(ErrorBody::not_done(code, text))
    }

    /// Kept messages are dropped wherever their space could cost a publisher anything.
    fn bounds(&mut self, log: &ReplicatedLog, ctx: &ShardContext) -> KeptBounds {
        let is_disk_low = ctx.logs.is_space_scarce() || !ctx.logs.has_space_for(0, Headroom::Ample);
        if is_disk_low || has_full_replica(log, ctx) || log.overruns_index_memory() {
            return KeptBounds::NOTHING;
        }
        let mut bounds = KeptBounds::DEFAULT;
        if is_index_memory_scarce(ctx) {
            bounds.messages = SCARCE_MEMORY_MESSAGES_MAX;
        }
        if let Some(cap) = log.definition().behavior.operator_cap {
            bounds.messages = bounds.messages.min(cap.messages.unwrap_or(u64::MAX));
            bounds.bytes = bounds.bytes.min(cap.bytes.unwrap_or(u64::MAX));
        }
        let limits = &ctx.environment.metrics.limits;
        let Some(surplus) = limits.kept_surplus(&log.definition().virtual_host) else {
            self.surplus_bytes = 0;
            return bounds;
        };
        if std::mem::replace(&mut self.measurement, surplus.measurement) != surplus.measurement {
            let own_bytes = log.machine().kept_stats().bytes;
            self.surplus_bytes = own_bytes.min(self.surplus_bytes + surplus.part_of(own_bytes));
        }
        KeptBounds { surplus_bytes: self.surplus_bytes, ..bounds }
    }
}

/// Whether three quarters of the pool are in use. A full pool refuses publishes to other queues too.
fn is_index_memory_scarce(ctx: &ShardContext) -> bool {
    let memory = &ctx.environment.metrics.memory;
    let held = memory.held(Pool::Queues).get();
    memory.limit_of(Pool::Queues).is_some_and(|limit| held >= limit / 4 * 3)
}

fn has_full_replica(log: &ReplicatedLog, ctx: &ShardContext) -> bool {
    let Some((state, _)) = log.replica().state() else { return false };
    let mut full = ctx.brokers.brokers.iter().filter(|record| record.disk_full);
    full.any(|record| state.replicas.contains(&record.incarnation.broker))
}

/// Up to `max` of the oldest kept messages that fit the queue's length limits. `None` if the first
/// does not fit.
fn within_room(log: &ReplicatedLog, max: u64) -> Option<Vec<TransferRun>> {
    let (machine, limits) = (log.machine(), log.definition().limits);
    if max == 0 || machine.kept_stats().messages() == 0 {
        return Some(Vec::new());
    }
    let counts = machine.counts();
    // Each uncommitted message takes one offset.
    let uncommitted = match machine.has_uncommitted_messages() {
        true => counts.log_end.0 - counts.high_watermark.0,
        false => 0,
    };
    let room =
        limits.max_length.unwrap_or(u64::MAX).saturating_sub(machine.waiting() + uncommitted);
    let mut free_bytes =
        limits.max_bytes.unwrap_or(u64::MAX).saturating_sub(machine.waiting_bytes());
    let mut runs = Vec::new();
    for part in machine.kept_to_move(max.min(room)) {
        let mut end = part.run.first;
        while end < part.run.end {
            let bytes = machine.kept_limit_bytes(end);
            // A queue that refuses publishes accepts the message that crosses its limit.
            let needed = if limits.overflow == Overflow::RejectPublish { 1 } else { bytes };
            if free_bytes < needed {
                break;
            }
            free_bytes = free_bytes.saturating_sub(bytes);
            end = end.plus(1);
        }
        if end > part.run.first {
            runs.push(TransferRun { run: OffsetRange::new(part.run.first, end), ..part });
        }
        if end < part.run.end {
            break;
        }
    }
    (!runs.is_empty()).then_some(runs)
}

fn start_redrive(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    redrive: Redrive,
    runs: Vec<TransferRun>,
) {
    let runs = within_budget(log, ctx, runs, REDRIVE_BYTES_MAX);
    let messages = count(&runs);
    if messages == 0 {
        return send_reply(redrive.reply, Ok(BacklogResponse::Changed { messages }));
    }
    let record = log.transfer_record(ctx, vec![vec![log.id()]], runs);
    let end = log.append(ctx, &record);
    log.wait_for_commit(ctx, end, Waiter::Change { messages, reply: redrive.reply });
}

/// The transfer has no target to wait for, so it is completed at once.
fn drop_runs(log: &mut ReplicatedLog, ctx: &mut ShardContext, runs: Vec<TransferRun>) {
    if runs.is_empty() {
        return;
    }
    let record = log.transfer_record(ctx, vec![Vec::new()], runs);
    log.append(ctx, &record);
    log.append(ctx, &Record::CompleteTransfer { reroute: Vec::new() });
}

/// The front of `runs` whose batches take at most `bytes_max`, or that lies in the first batch.
fn within_budget(
    log: &ReplicatedLog,
    ctx: &ShardContext,
    mut runs: Vec<TransferRun>,
    bytes_max: usize,
) -> Vec<TransferRun> {
    let ranges: Vec<_> = runs.iter().map(|part| part.run).collect();
    let end = ctx.logs.end_within_budget(log.id(), &ranges, bytes_max);
    runs.retain(|part| part.run.first < end);
    if let Some(last) = runs.last_mut() {
        last.run.end = last.run.end.min(end);
    }
    runs
}

fn count(runs: &[TransferRun]) -> u64 {
    runs.iter().map(|part| part.run.count()).sum()
}

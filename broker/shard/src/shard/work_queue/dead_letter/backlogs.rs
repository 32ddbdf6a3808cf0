//! Sends each target its backlog, independently of the other targets and of the current transfer.
//!
//! A target has one request in flight. It starts at the front of the committed backlog, so the
//! target gets its messages in order whichever leader sends them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bellwether_log::{Batch, Record, TargetProgress, Transfer};
use bellwether_protocol::ids::{Offset, QueueId, Seq};
use bellwether_queue::TRANSFER_MESSAGES_MAX;

use super::reader::{Reader, bytes_max, ranges_of};
use super::stalls::Stalls;
use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::{Obstacle, TransferRequest, TransferResult, Unfinished};
use crate::shard::log::{Fault, ReplicatedLog};
use bellwether_telemetry::memory::Pool;

/// Maximum requests that one queue starts in one turn.
const REQUESTS_PER_TURN_MAX: usize = 16;
/// The messages in a target's first request. A target that stores nothing is offered just one.
const FIRST_WINDOW: u64 = 16;
/// The factor by which the window grows when the target stores all of it.
const WINDOW_GROWTH: u64 = 8;
/// The delay when this broker has no capacity for another request.
const BUSY_DELAY: Duration = Duration::from_millis(20);

/// A request in flight.
#[derive(Debug)]
struct Sent {
    first: Seq,
    end: Seq,
    bytes: u64,
    at: Instant,
}

/// *Invariant:* each target in `windows` is in exactly one of `due`, `reading`, `sent` and
/// `committing`.
#[derive(Debug, Default)]
pub(super) struct BacklogSender {
    /// The maximum messages in each target's next request.
    windows: BTreeMap<QueueId, u64>,
    due: BTreeSet<(Instant, QueueId)>,
    reading: Option<(QueueId, Vec<Transfer>)>,
    sent: BTreeMap<QueueId, Sent>,
    /// Targets whose progress is logged but not committed, each with the end of that record.
    committing: VecDeque<(Offset, QueueId)>,
    reader: Reader,
}

impl BacklogSender {
    pub fn redeem_ticket(&mut self, ticket: u64) -> bool {
        self.reader.redeem_ticket(ticket)
    }

    pub fn on_read(&mut self, batches: &[Batch]) {
        self.reader.add(batches);
    }

    pub fn is_quiet(&self) -> bool {
        self.sent.is_empty()
    }

    /// When the next request is due. The end of a read causes a turn by itself.
    pub fn next_at(&self) -> Option<Instant> {
        if self.reading.is_some() {
            return None;
        }
        self.due.first().map(|(at, _)| *at)
    }

    /// Starts the requests that are due.
    pub fn send(&mut self, log: &ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        self.follow_log(log, ctx.now);
        for _ in 0..REQUESTS_PER_TURN_MAX {
            if self.reader.is_reading() {
                return Ok(());
            }
            let Some((target, parts)) = self.reading.take().or_else(|| self.take_due(log, ctx))
            else {
                return Ok(());
            };
            let Some(request) = self.reader.request(log, ctx, &parts)? else {
                self.reading = Some((target, parts));
                return Ok(());
            };
            self.submit(ctx, target, request);
        }
        ctx.has_more_work = true;
        ctx.touch(log.id());
        Ok(())
    }

    /// Makes the targets due whose backlog is new, or whose progress is committed.
    fn follow_log(&mut self, log: &ReplicatedLog, now: Instant) {
        let machine = log.machine();
        let committed = self.committing.partition_point(|(end, _)| *end <= machine.applied());
        for (_, target) in self.committing.drain(..committed) {
            if machine.backlog_len(target) == 0 {
                self.windows.remove(&target);
            } else {
                self.due.insert((now, target));
            }
        }
        // Only the progress that is logged here ends a backlog, so equal counts mean equal sets.
        if machine.backlog_targets().len() != self.windows.len() {
            for target in machine.backlog_targets() {
                if let Entry::Vacant(window) = self.windows.entry(target) {
                    window.insert(FIRST_WINDOW);
                    self.due.insert((now, target));
                }
            }
        }
    }

    /// The next target that is due, with the front of its backlog.
    fn take_due(
        &mut self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
    ) -> Option<(QueueId, Vec<Transfer>)> {
        // Silent targets must leave memory for the transfers of the others.
        let memory = &ctx.environment.metrics.memory;
        let limit = memory.limit_of(Pool::DeadLetters).unwrap_or(u64::MAX);
        let is_busy = memory.held(Pool::DeadLetters).get() > limit / 2;
        while self.due.first()?.0 <= ctx.now {
            let (_, target) = self.due.pop_first()?;
            if !is_busy {
                return Some((target, front(log, ctx, target, self.windows[&target])));
            }
            self.due.insert((ctx.now + BUSY_DELAY, target));
        }
        None
    }

    fn submit(&mut self, ctx: &ShardContext, target: QueueId, request: TransferRequest) {
        let sent = Sent {
            first: request.first(),
            end: request.parts.last().map_or(Seq(0), |last| Seq(last.first.0 + last.count())),
            bytes: request.batches.iter().map(|batch| batch.bytes().len() as u64).sum(),
            at: ctx.now,
        };
        let request = TransferRequest { backlog: Some(target), ..request };
        let is_submitted = ctx.environment.dead_letters.submit(request);
        if is_submitted {
            self.sent.insert(target, sent);
        } else {
            self.due.insert((ctx.now + BUSY_DELAY, target));
        }
    }

    /// Logs how far the target got, or schedules a retry.
    pub fn on_finished(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        stalls: &mut Stalls,
        target: QueueId,
        result: &TransferResult,
    ) {
        if self.sent.get(&target).is_none_or(|sent| sent.first != result.first) {
            return;
        }
        let Some(sent) = self.sent.remove(&target) else { return };
        let Some(window) = self.windows.get_mut(&target) else { return };
        let progress = match result.unfinished.first() {
            None => {
                *window = (*window * WINDOW_GROWTH).min(TRANSFER_MESSAGES_MAX);
                TargetProgress { target, next: sent.end, is_deleted: false }
            }
            Some(Unfinished { next, obstacle: Obstacle::Failed(error), .. })
                if *next <= sent.first =>
            {
                *window = 1;
                stalls.record(target, sent.at, &error.message);
                stalls.warn_if_blocked(log, ctx, target);
                self.due.insert((stalls.retry_at(ctx, target, sent.bytes), target));
                return;
            }
            Some(unfinished) => {
                *window = window.div_ceil(2);
                unfinished.progress()
            }
        };
        stalls.clear(target);
        if log.may_append() {
            let record = Record::TransferProgress { completes: false, targets: vec![progress] };
            let end = log.append(ctx, &record);
            self.committing.push_back((end, target));
        } else {
            // If this leader resumes, it resends the messages and the target deduplicates them.
            self.due.insert((ctx.now, target));
        }
    }
}

/// At most `window` messages from the front of a backlog, whose batches fit into one request.
fn front(log: &ReplicatedLog, ctx: &ShardContext, target: QueueId, window: u64) -> Vec<Transfer> {
    let parts = log.machine().backlog_front(target, window);
    let ranges = ranges_of(&parts);
    let count: u64 = parts.iter().map(Transfer::count).sum();
    // Twice the size of a transfer, so that a backlog can shrink while transfers add to it.
    let fitting = ctx.logs.end_within_budget(log.id(), &ranges, 2 * bytes_max(log));
    let is_too_large = ranges.last().is_some_and(|last| fitting < last.end);
    if is_too_large && count > 1 { front(log, ctx, target, count / 2) } else { parts }
}

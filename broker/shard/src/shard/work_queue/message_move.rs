//! Moving messages to another queue with a `Move` settle. Moves use dead-letter transfers: the
//! target and sequence numbers are logged before sending. Each message therefore arrives exactly
//! once despite leader failures, and the client may disconnect once that record is committed.
//!
//! A reject that would drop its message waits here too, while the routing gate is closed: the
//! leader may have missed a new dead-letter exchange (G29).

use std::collections::{BTreeSet, VecDeque};

use bellwether_log::{RemovalReason, TransferRun};
use bellwether_protocol::client::{MOVE_MESSAGES_MAX, Settlement};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_queue::TRANSFER_MESSAGES_MAX;

use super::consumers::Consumers;
use super::settle::Settles;
use crate::shard::context::ShardContext;
use crate::shard::input::{ConsumerKey, ConsumerSettle};
use crate::shard::log::{ReplicatedLog, SettleId, Waiter};

/// Maximum settles waiting, since a queue runs one transfer at a time. A consumer that sends more
/// is detached and must claim again. Rejecting one settle would not work, because settle confirms
/// are cumulative.
const WAITING_MAX: usize = 4096;

/// Maximum offset ranges across all waiting settles (16 MB).
const WAITING_RANGES_MAX: usize = 1_000_000;

/// Target size of the batches held in memory for one move; at least one batch. A single settle may
/// cover up to [`SETTLE_BYTES_MAX`].
pub(crate) const MOVE_BYTES_MAX: usize = 4 * 1024 * 1024;
const SETTLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum move settles processed per turn, including rejected ones.
const SETTLES_MAX: usize = 8;

// A settle is moved atomically, so it must fit into one transfer.
const _: () = assert!(MOVE_MESSAGES_MAX <= TRANSFER_MESSAGES_MAX);

/// Waiting moves and rejects, and later settles of the same consumers. The consumers hold the messages
/// until the settle is processed.
#[derive(Default)]
pub(super) struct PendingMoves {
    waiting: VecDeque<ConsumerSettle>,
    /// The total number of ranges in `waiting`.
    ranges: usize,
    /// The consumers with a settle in `waiting`.
    consumers: BTreeSet<ConsumerKey>,
    /// The last transfer was a move, so waiting dead letters go next.
    moved_last: bool,
}

impl PendingMoves {
    /// Takes the oldest settle that need not wait. A move waits while its target lacks earlier
    /// moved messages, or a whole queue could end up in the backlog of a full target.
    fn pop(
        &mut self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        may_move: bool,
    ) -> Option<ConsumerSettle> {
        let mut blocked = BTreeSet::new();
        let at = self.waiting.iter().position(|settle| {
            let awaits_target = settle.to.is_some_and(|to| log.machine().has_moves_waiting_for(to));
            let awaits_transfer = settle.settlement == Settlement::Move && !may_move;
            if awaits_target || awaits_transfer || awaits_policies(log, ctx, settle) {
                blocked.insert(settle.consumer);
            }
            !blocked.contains(&settle.consumer)
        })?;
        let settle = self.waiting.remove(at)?;
        self.ranges -= settle.ranges.len();
        if !self.waiting.iter().any(|other| other.consumer == settle.consumer) {
            self.consumers.remove(&settle.consumer);
        }
        Some(settle)
    }

    /// Returns a settle to the front of the queue.
    fn put_back(&mut self, settle: ConsumerSettle) {
        self.consumers.insert(settle.consumer);
        self.ranges += settle.ranges.len();
        self.waiting.push_front(settle);
    }

    /// Takes the settles of a departing consumer.
    pub fn remove_consumer(&mut self, key: ConsumerKey) -> Vec<ConsumerSettle> {
        if !self.consumers.remove(&key) {
            return Vec::new();
        }
        let (removed, others): (Vec<_>, Vec<_>) =
            self.waiting.drain(..).partition(|settle| settle.consumer == key);
        self.waiting = others.into();
        self.ranges = self.waiting.iter().map(|settle| settle.ranges.len()).sum();
        removed
    }

    /// The settles that were never processed.
    pub fn into_waiting(self) -> impl Iterator<Item = SettleId> {
        self.waiting.into_iter().map(|settle| (settle.consumer, settle.number))
    }

    /// Whether a settle of this consumer waits.
    pub fn has_waiting(&self, key: ConsumerKey) -> bool {
        self.consumers.contains(&key)
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether a settle must wait, by itself or behind another of the same consumer.
    pub fn must_defer(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        settle: &ConsumerSettle,
    ) -> bool {
        settle.settlement == Settlement::Move
            || awaits_policies(log, ctx, settle)
            || self.consumers.contains(&settle.consumer)
    }

    /// Adds a settle to the waiting ones. Returns `false` if too many wait.
    #[must_use]
    pub fn defer(&mut self, log: &mut ReplicatedLog, settle: ConsumerSettle) -> bool {
        if self.waiting.len() >= WAITING_MAX || self.ranges >= WAITING_RANGES_MAX {
            return false;
        }
        log.machine_mut().pause_ack_timer(settle.consumer.0, &settle.ranges);
        self.consumers.insert(settle.consumer);
        self.ranges += settle.ranges.len();
        self.waiting.push_back(settle);
        true
    }

    /// Processes the settles that need not wait, with as many moves as fit into one transfer. With
    /// `is_reading`, dead letters are being read for the next transfer.
    pub fn process(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        consumers: &mut Consumers,
        settles: &mut Settles,
        is_reading: bool,
    ) {
        if self.waiting.is_empty() || !log.is_serving() || !log.may_append() {
            return;
        }
        if log.is_isolated(ctx) || log.is_paused() {
            return;
        }
        let may_move = log.machine().can_move() && !is_reading;
        if may_move && std::mem::take(&mut self.moved_last) && log.machine().has_dead_letters() {
            ctx.touch(log.id());
            ctx.has_more_work = true;
            return;
        }
        let waiting_before = self.waiting.len();
        let mut batch = MoveBatch::default();
        while let Some(settle) = self.pop(log, ctx, may_move) {
            let moves = settle.settlement == Settlement::Move;
            if moves && !batch.has_capacity_for(&settle) {
                self.put_back(settle);
                if batch.letters.is_empty() {
                    // No transfer will start whose completion would resume this, so request another
                    // turn.
                    ctx.touch(log.id());
                    ctx.has_more_work = true;
                }
                break;
            }
            match moves {
                true => batch.settle(log, ctx, consumers, &settle),
                false => settles.add(log, ctx, consumers, &settle),
            }
            let now_ms = log.led_for_ms(ctx.now);
            log.machine_mut().restart_ack_timer(settle.consumer.0, &settle.ranges, now_ms);
        }
        if self.waiting.len() == waiting_before {
            return;
        }
        self.moved_last |= !batch.letters.is_empty();
        let to_confirm = batch.append(log, ctx);
        // Append the settles that followed a move. Confirms are cumulative, so none is sent until
        // all are committed.
        settles.append(log, ctx);
        let end = ctx.logs.end(log.id());
        for settle in to_confirm {
            log.wait_for_commit(ctx, end, Waiter::Settle(settle));
        }
    }
}

/// The moves collected for one transfer.
#[derive(Default)]
struct MoveBatch {
    messages: u64,
    /// Its batches exceed [`MOVE_BYTES_MAX`].
    is_large: bool,
    letters: Vec<TransferRun>,
    routes: Vec<Vec<QueueId>>,
    to_confirm: Vec<SettleId>,
    /// The number of settles processed, including rejected ones, which also cost time.
    tried: usize,
}

impl MoveBatch {
    /// Whether `settle` may be processed in this turn. The first one always may.
    fn has_capacity_for(&self, settle: &ConsumerSettle) -> bool {
        let messages = self.messages.saturating_add(count(&settle.ranges));
        let is_full = messages > TRANSFER_MESSAGES_MAX || self.is_large;
        self.tried < SETTLES_MAX && !(is_full && self.messages > 0)
    }

    fn settle(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        consumers: &mut Consumers,
        settle: &ConsumerSettle,
    ) {
        let ConsumerSettle { consumer: key, number, epoch, to, .. } = *settle;
        let (id, ranges) = (log.id(), settle.ranges.as_slice());
        self.tried += 1;
        if !consumers.contains(key) {
            return;
        }
        let end = ranges.last().map_or(Offset(0), |last| last.end);
        // This looks up each batch, which is bounded by the message limit checked first.
        let fits_into =
            |ctx: &ShardContext, max| ctx.logs.end_within_budget(id, ranges, max) >= end;
        let settled = check_move(ranges, to.filter(|to| *to != id)).and_then(|to| {
            consumers.check_delivered(ctx, key, ranges)?;
            if !fits_into(ctx, SETTLE_BYTES_MAX) {
                return Err(too_large());
            }
            Ok((to, log.machine_mut().settle(key.0, epoch, ranges)?))
        });
        match settled {
            Ok((to, held)) => {
                let messages = log.count_settled(ctx, Settlement::Move, &held);
                self.is_large |= !fits_into(ctx, MOVE_BYTES_MAX);
                self.add(to, held);
                self.to_confirm.push((key, number));
                consumers.release(log, key, messages);
            }
            Err(error) => consumers.fail_settle((key, number), error),
        }
    }

    /// Appends the transfer record for the moves and returns the settles to confirm.
    fn append(mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Vec<SettleId> {
        if !self.letters.is_empty() {
            self.letters.sort_unstable_by_key(|letter| letter.run.first);
            let record = log.transfer_record(ctx, self.routes, self.letters);
            let end = log.append(ctx, &record);
            log.trace_settles_appended(end);
        }
        self.to_confirm
    }

    fn add(&mut self, to: QueueId, ranges: Vec<OffsetRange>) {
        let known = self.routes.iter().position(|route| route[..] == [to]);
        let route = known.unwrap_or_else(|| {
            self.routes.push(vec![to]);
            self.routes.len() - 1
        });
        self.messages += count(&ranges);
        let letter = |run| TransferRun { run, why: RemovalReason::Moved, route: route as u32 };
        self.letters.extend(ranges.into_iter().map(letter));
    }
}

fn awaits_policies(log: &ReplicatedLog, ctx: &ShardContext, settle: &ConsumerSettle) -> bool {
    settle.settlement == Settlement::Reject
        && ctx.limits_may_be_outdated()
        && log.definition().dead_letters.exchange.is_none()
}

/// The number of messages in `ranges`. Saturates, because clients may send any ranges.
fn count(ranges: &[OffsetRange]) -> u64 {
    ranges.iter().fold(0, |sum, range| sum.saturating_add(range.count()))
}

fn too_large() -> ErrorBody {
    let text = format!(
        "the messages to move with one settle span more than {SETTLE_BYTES_MAX} bytes of the log; \
         split them over several settles"
    );
    ErrorBody::not_done(ErrorCode::InvalidOption, text)
}

/// Validates a move and returns its target queue.
fn check_move(ranges: &[OffsetRange], to: Option<QueueId>) -> Result<QueueId, ErrorBody> {
    let messages = count(ranges);
    if messages > MOVE_MESSAGES_MAX {
        let text = format!(
            "one settle can move at most {MOVE_MESSAGES_MAX} messages, not {messages}; split them over several settles"
        );
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    to.ok_or_else(|| {
        let text = "a settle that moves messages must name another queue as the target";
        ErrorBody::not_done(ErrorCode::InvalidOption, text)
    })
}

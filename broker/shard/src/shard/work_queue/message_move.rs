//! Moving messages to another queue with a `Move` settle. Moves use dead-letter transfers: the
//! target and sequence numbers are logged before sending. Each message therefore arrives exactly
//! once despite leader failures, and the client may disconnect once that record is committed.

use bellwether_log::{RemovalReason, TransferRun};
use bellwether_protocol::client::{MOVE_MESSAGES_MAX, Settlement};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_queue::TRANSFER_MESSAGES_MAX;

use super::consumers::Consumers;
use super::settle::Settles;
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerSettle;
use crate::shard::log::{ReplicatedLog, SettleId, Waiter};

/// Target size of the batches held in memory for one move; at least one batch. A single settle may
/// cover up to [`SETTLE_BYTES_MAX`].
pub(crate) const MOVE_BYTES_MAX: usize = 4 * 1024 * 1024;
const SETTLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum move settles processed per turn, including rejected ones.
const SETTLES_MAX: usize = 8;

// A settle is moved atomically, so it must fit into one transfer.
const _: () = assert!(MOVE_MESSAGES_MAX <= TRANSFER_MESSAGES_MAX);

/// The moves of a queue. It runs one transfer at a time, so moves wait in their consumers' lines,
/// and each pass over those fills at most one batch.
#[derive(Default)]
pub(super) struct Moves {
    /// Open only during a pass in which a transfer may start.
    batch: Option<MoveBatch>,
    /// The last transfer was a move, so waiting dead letters go next.
    moved_last: bool,
}

impl Moves {
    /// Opens a batch if a transfer may start. With `is_reading`, dead letters are being read for
    /// the next one.
    pub fn open_batch(&mut self, log: &ReplicatedLog, ctx: &mut ShardContext, is_reading: bool) {
        let may_transfer = log.is_serving() && !log.is_isolated(ctx) && !log.is_paused();
        if !may_transfer || is_reading || !log.machine().can_move() {
            return;
        }
        if std::mem::take(&mut self.moved_last) && log.machine().has_dead_letters() {
            return request_turn(log, ctx);
        }
        self.batch = Some(MoveBatch::default());
    }

    /// Whether this move can join the open batch. It waits while its target lacks earlier moved
    /// messages, or a whole queue could end up in the backlog of a full target.
    pub fn accepts(&self, log: &ReplicatedLog, settle: &ConsumerSettle) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.has_capacity_for(settle))
            && !settle.to.is_some_and(|to| log.machine().has_moves_waiting_for(to))
    }

    /// Validates a move, and adds it to the batch.
    ///
    /// # Panics
    /// Unless [`Moves::accepts`] it.
    pub fn add(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        consumers: &mut Consumers,
        settle: &ConsumerSettle,
    ) {
        let batch = self.batch.as_mut().expect("a move is applied only while a batch is open");
        batch.settle(log, ctx, consumers, settle);
    }

    /// Closes the batch if it has a move to confirm.
    pub fn close_used_batch(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        settles: &mut Settles,
    ) {
        if self.batch.as_ref().is_some_and(|batch| !batch.to_confirm.is_empty()) {
            self.close_batch(log, ctx, settles);
        }
    }

    /// Appends the batch's transfer, and the settles around its moves. Confirms are cumulative, so
    /// none is sent until all of them are committed (G3).
    pub fn close_batch(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        settles: &mut Settles,
    ) {
        let Some(batch) = self.batch.take().filter(|batch| batch.tried > 0) else { return };
        if batch.letters.is_empty() {
            // No transfer starts whose completion would resume the other moves.
            request_turn(log, ctx);
        } else {
            self.moved_last = true;
        }
        let to_confirm = batch.append(log, ctx);
        settles.append(log, ctx);
        let end = ctx.logs.end(log.id());
        for settle in to_confirm {
            log.wait_for_commit(ctx, end, Waiter::Settle(settle));
        }
    }
}

fn request_turn(log: &ReplicatedLog, ctx: &mut ShardContext) {
    ctx.touch(log.id());
    ctx.has_more_work = true;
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

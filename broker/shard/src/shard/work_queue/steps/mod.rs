//! Pipeline steps on the leader (guarantee G31). An accepted step joins the turn's settles, whose
//! steps become one record (`batch.rs`). The transfers then send its messages.
//!
//! A step that meets an obstacle waits here (`obstacles.rs`), and so do its consumer's later settles,
//! because confirms are cumulative. The consumer holds the messages meanwhile. At its deadline the
//! step fails, and its messages are released without counting as a failed delivery.

mod batch;
mod obstacles;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bellwether_protocol::client::RequeueCause;
use bellwether_protocol::error::{ErrorBody, ErrorCode};

pub(super) use self::batch::StepBatch;
use self::obstacles::obstacle;
use super::consumers::Consumers;
use super::message_move::PendingMoves;
use super::settle::Settles;
use crate::shard::context::ShardContext;
use crate::shard::input::{ConsumerKey, ConsumerSettle};
use crate::shard::log::{ReplicatedLog, SettleId};
use crate::shard::step::StepMessages;
use bellwether_telemetry::memory::Pool;

/// Maximum offset ranges of the waiting settles, which then take at most about 30 MB. A consumer that
/// sends more is detached and must claim again.
const WAITING_RANGES_MAX: usize = 1 << 17;
/// Maximum bytes of the waiting steps of one queue, beside its first. Further steps are dropped.
const WAITING_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The same while the broker's memory for publishes is used up.
const SCARCE_WAITING_BYTES_MAX: u64 = 1024 * 1024;
/// How long a dropped step waits before it fails. Its worker gets the message again at once, and would
/// otherwise spin.
const DROPPED_STEP_DELAY: Duration = Duration::from_secs(1);
/// How often waiting steps are checked. Not every obstacle causes a turn when it ends.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The other features that decide whether a settle may go on.
pub(super) struct Neighbours<'a> {
    pub moves: &'a PendingMoves,
    pub settles: &'a Settles,
}

struct Waiting {
    settle: ConsumerSettle,
    since: Instant,
}

/// The steps that wait, and the later settles of their consumers.
///
/// *Invariant:* each key of `waiting` is once in `turns` or in `blocked`, and has a settle.
#[derive(Default)]
pub(super) struct WaitingSteps {
    waiting: BTreeMap<ConsumerKey, VecDeque<Waiting>>,
    /// The consumers that this pass has yet to serve. They take turns, so that none starves.
    turns: VecDeque<ConsumerKey>,
    /// The consumers whose first settle has met an obstacle in this pass.
    blocked: VecDeque<ConsumerKey>,
    ranges: usize,
    bytes: u64,
    check_at: Option<Instant>,
}

impl WaitingSteps {
    pub fn next_at(&self) -> Option<Instant> {
        self.check_at.filter(|_| !self.waiting.is_empty())
    }

    /// Whether a settle that has just arrived must wait, by itself or behind a step.
    pub fn must_defer(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        others: &Neighbours<'_>,
        settle: &ConsumerSettle,
    ) -> bool {
        let is_blocked = || {
            others.moves.has_waiting(settle.consumer)
                || messages_of(settle)
                    .is_none_or(|it| obstacle(log, ctx, others.settles, it).is_some())
        };
        self.waiting.contains_key(&settle.consumer) || settle.step.is_some() && is_blocked()
    }

    /// Adds a settle to the waiting ones. Returns `false` if too many wait.
    #[must_use]
    pub fn defer(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &ShardContext,
        mut settle: ConsumerSettle,
    ) -> bool {
        if self.ranges >= WAITING_RANGES_MAX {
            return false;
        }
        let is_scarce = ctx.environment.metrics.memory.is_full(Pool::Publishes);
        let bytes_max = if is_scarce { SCARCE_WAITING_BYTES_MAX } else { WAITING_BYTES_MAX };
        if let Some(step) = settle.step.as_mut().filter(|_| self.bytes >= bytes_max) {
            step.messages = Err("the broker has no memory for more waiting steps".to_owned());
        }
        log.machine_mut().pause_ack_timer(settle.consumer.0, &settle.ranges);
        self.ranges += settle.ranges.len();
        self.bytes += messages_of(&settle).map_or(0, StepMessages::bytes);
        let own = self.waiting.entry(settle.consumer).or_default();
        if own.is_empty() {
            self.turns.push_back(settle.consumer);
        }
        own.push_back(Waiting { settle, since: ctx.now });
        true
    }

    /// Starts a pass over the waiting consumers. Returns whether there are any.
    pub fn begin_pass(&mut self, now: Instant) -> bool {
        self.blocked.append(&mut self.turns);
        std::mem::swap(&mut self.blocked, &mut self.turns);
        self.check_at = Some(now + CHECK_INTERVAL);
        !self.waiting.is_empty()
    }

    /// Takes the next settle that need not wait any longer. A step that has waited too long has the
    /// reason in place of its messages.
    pub fn next_ready(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &ShardContext,
        others: &Neighbours<'_>,
    ) -> Option<ConsumerSettle> {
        loop {
            let key = self.turns.pop_front()?;
            let own = self.waiting.get_mut(&key)?;
            let Some(verdict) = judge(log, ctx, others, own.front()?) else {
                self.blocked.push_back(key);
                continue;
            };
            let Waiting { mut settle, .. } = own.pop_front()?;
            match own.is_empty() {
                true => _ = self.waiting.remove(&key),
                false => self.turns.push_back(key),
            }
            self.uncount(&settle);
            if let (Err(why), Some(step)) = (verdict, &mut settle.step) {
                step.messages = Err(why);
            }
            let now_ms = log.led_for_ms(ctx.now);
            log.machine_mut().restart_ack_timer(key.0, &settle.ranges, now_ms);
            return Some(settle);
        }
    }

    /// Takes the settles of a departing consumer, without its steps. Their messages are requeued with
    /// the rest.
    pub fn remove_consumer(&mut self, key: ConsumerKey) -> Vec<ConsumerSettle> {
        let Some(own) = self.waiting.remove(&key) else { return Vec::new() };
        self.turns.retain(|other| *other != key);
        self.blocked.retain(|other| *other != key);
        for Waiting { settle, .. } in &own {
            self.uncount(settle);
        }
        own.into_iter().map(|it| it.settle).filter(|settle| settle.step.is_none()).collect()
    }

    /// The settles that were never processed.
    pub fn into_waiting(self) -> impl Iterator<Item = SettleId> {
        self.waiting.into_values().flatten().map(|it| (it.settle.consumer, it.settle.number))
    }

    fn uncount(&mut self, settle: &ConsumerSettle) {
        self.ranges -= settle.ranges.len();
        self.bytes -= messages_of(settle).map_or(0, StepMessages::bytes);
    }
}

/// Fails a step as not done, and makes its messages ready again. The worker is not at fault, so
/// neither the delivery limit nor a retry delay applies.
pub(super) fn release(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    consumers: &mut Consumers,
    settle: &ConsumerSettle,
    why: &str,
) {
    let ConsumerSettle { consumer: key, number, epoch, .. } = *settle;
    let released = consumers.check_delivered(ctx, key, &settle.ranges).and_then(|()| {
        log.machine_mut().release(key.0, epoch, RequeueCause::Failed, &settle.ranges)
    });
    let ranges = match released {
        Ok(ranges) => ranges,
        Err(error) => return consumers.fail_settle((key, number), error),
    };
    let text = format!("the step was not done, and its message will be delivered again: {why}");
    consumers.fail_settle((key, number), ErrorBody::not_done(ErrorCode::QueueFull, text));
    consumers.release(log, key, ranges.iter().map(|range| range.count()).sum());
    ctx.touch(log.id());
}

/// Whether a consumer's first waiting settle goes on or fails. `None` if it keeps waiting.
fn judge(
    log: &ReplicatedLog,
    ctx: &ShardContext,
    others: &Neighbours<'_>,
    Waiting { settle, since }: &Waiting,
) -> Option<Result<(), String>> {
    let Some(step) = &settle.step else { return Some(Ok(())) };
    let waited = ctx.now.saturating_duration_since(*since);
    let messages = match &step.messages {
        Ok(messages) => messages,
        Err(why) => {
            return (waited >= step.timeout.min(DROPPED_STEP_DELAY)).then(|| Err(why.clone()));
        }
    };
    let is_overdue = waited >= step.timeout;
    if others.moves.has_waiting(settle.consumer) {
        return is_overdue.then(|| Err("an earlier move of its consumer still waits".to_owned()));
    }
    match obstacle(log, ctx, others.settles, messages) {
        None => Some(Ok(())),
        Some(obstacle) => is_overdue.then(|| Err(obstacle.describe(log))),
    }
}

fn messages_of(settle: &ConsumerSettle) -> Option<&StepMessages> {
    settle.step.as_ref()?.messages.as_ref().ok()
}

//! Waiting settles: one line per consumer, for the settles that the leader cannot apply yet.
//!
//! Confirms are cumulative, so a consumer's settles take effect in their order (G3). A settle that
//! meets an obstacle (`obstacles.rs`) therefore holds up its consumer's later ones, and nobody
//! else's. The consumer holds the messages meanwhile, and their ack timers stand still.
//!
//! Only a step has a deadline. It then fails, which no later confirm contradicts (G31).

mod obstacles;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bellwether_telemetry::memory::Pool;

pub(super) use self::obstacles::{Obstacle, obstacle};
use super::message_move::Moves;
use super::settle::Settles;
use crate::shard::context::ShardContext;
use crate::shard::input::{ConsumerKey, ConsumerSettle};
use crate::shard::log::{ReplicatedLog, SettleId};
use crate::shard::step::StepMessages;

/// Maximum memory of one queue's waiting settles, apart from the messages of steps. A consumer that
/// sends more is closed and claims its messages again. Refusing one settle would not work, because
/// confirms are cumulative.
pub(crate) const SETTLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum bytes of the messages of one queue's waiting steps, beside its first. Further steps are
/// dropped.
const STEP_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The same while the broker's memory for publishes is used up.
const SCARCE_STEP_BYTES_MAX: u64 = 1024 * 1024;
/// How long a dropped step waits before it fails. Its worker gets the message again at once, and
/// would otherwise spin.
const DROPPED_STEP_DELAY: Duration = Duration::from_secs(1);
/// How often the lines are checked. Not every obstacle causes a turn when it ends.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The lines of all consumers. A *pass* serves them until each is empty or has met an obstacle.
///
/// *Invariant:* each key of `lines` is once in `turns` or in `blocked`, and has a settle.
#[derive(Default)]
pub(super) struct WaitingSettles {
    lines: BTreeMap<ConsumerKey, Line>,
    /// The consumers that this pass has yet to serve. They take turns, so that none starves.
    turns: VecDeque<ConsumerKey>,
    /// The consumers whose first settle has met an obstacle in this pass.
    blocked: VecDeque<ConsumerKey>,
    settle_bytes: usize,
    step_bytes: u64,
    check_at: Option<Instant>,
}

#[derive(Default)]
struct Line {
    settles: VecDeque<Waiting>,
    /// How many of them are steps.
    steps: usize,
}

struct Waiting {
    settle: ConsumerSettle,
    since: Instant,
}

impl WaitingSettles {
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Whether a settle of this consumer waits.
    pub fn has_line(&self, key: ConsumerKey) -> bool {
        self.lines.contains_key(&key)
    }

    /// When to check the lines again. A leadership that stays here resumes the service by itself.
    pub fn next_at(&self, log: &ReplicatedLog) -> Option<Instant> {
        self.check_at.filter(|_| !self.is_empty() && log.may_append())
    }

    /// Adds a settle to its consumer's line. Returns `false` if too many wait.
    #[must_use]
    pub fn push(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &ShardContext,
        mut settle: ConsumerSettle,
    ) -> bool {
        if self.settle_bytes >= SETTLE_BYTES_MAX {
            return false;
        }
        let is_scarce = ctx.environment.metrics.memory.is_full(Pool::Publishes);
        let bytes_max = if is_scarce { SCARCE_STEP_BYTES_MAX } else { STEP_BYTES_MAX };
        if let Some(step) = settle.step.as_mut().filter(|_| self.step_bytes >= bytes_max) {
            step.messages = Err("the broker has no memory for more waiting steps".to_owned());
        }
        log.machine_mut().pause_ack_timer(settle.consumer.0, &settle.ranges);
        self.settle_bytes += settle_bytes(&settle);
        self.step_bytes += step_bytes(&settle);
        let line = self.lines.entry(settle.consumer).or_default();
        if line.settles.is_empty() {
            self.turns.push_back(settle.consumer);
        }
        line.steps += usize::from(settle.step.is_some());
        line.settles.push_back(Waiting { settle, since: ctx.now });
        true
    }

    /// Starts a pass, with the consumers that the last one has blocked.
    pub fn begin_pass(&mut self, now: Instant) {
        self.blocked.append(&mut self.turns);
        std::mem::swap(&mut self.blocked, &mut self.turns);
        self.check_at = Some(now + CHECK_INTERVAL);
    }

    /// Takes the next settle of the pass that need not wait any longer. A step that has waited too
    /// long has the reason in place of its messages.
    pub fn next_ready(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &ShardContext,
        settles: &Settles,
        moves: &Moves,
    ) -> Option<ConsumerSettle> {
        loop {
            let key = self.turns.pop_front()?;
            let line = self.lines.get_mut(&key)?;
            let (at, failure) = match obstacle(log, ctx, settles, moves, &line.settles[0].settle) {
                None => (0, None),
                Some(obstacle) => {
                    let Some(at) = line.overdue_step(ctx.now) else {
                        self.blocked.push_back(key);
                        continue;
                    };
                    (at, Some(obstacle.describe(log)))
                }
            };
            let mut settle = line.settles.remove(at)?.settle;
            line.steps -= usize::from(settle.step.is_some());
            match line.settles.is_empty() {
                true => _ = self.lines.remove(&key),
                false => self.turns.push_back(key),
            }
            self.uncount(&settle);
            if let (Some(why), Some(step)) = (failure, &mut settle.step)
                && step.messages.is_ok()
            {
                step.messages = Err(why);
            }
            let now_ms = log.led_for_ms(ctx.now);
            log.machine_mut().restart_ack_timer(key.0, &settle.ranges, now_ms);
            return Some(settle);
        }
    }

    /// Takes the settles of a departing consumer.
    pub fn remove_consumer(&mut self, key: ConsumerKey) -> Vec<ConsumerSettle> {
        let Some(line) = self.lines.remove(&key) else { return Vec::new() };
        self.turns.retain(|other| *other != key);
        self.blocked.retain(|other| *other != key);
        let settles = Vec::from_iter(line.settles.into_iter().map(|waiting| waiting.settle));
        settles.iter().for_each(|settle| self.uncount(settle));
        settles
    }

    /// The settles that were never applied.
    pub fn into_ids(self) -> impl Iterator<Item = SettleId> {
        let all = self.lines.into_values().flat_map(|line| line.settles);
        all.map(|Waiting { settle, .. }| (settle.consumer, settle.number))
    }

    fn uncount(&mut self, settle: &ConsumerSettle) {
        self.settle_bytes -= settle_bytes(settle);
        self.step_bytes -= step_bytes(settle);
    }
}

impl Line {
    /// The position of the first step, if it has reached its deadline.
    fn overdue_step(&self, now: Instant) -> Option<usize> {
        if self.steps == 0 {
            return None;
        }
        let mut each = self.settles.iter().enumerate();
        let (at, since, step) =
            each.find_map(|(at, it)| Some((at, it.since, it.settle.step.as_ref()?)))?;
        let timeout = match step.messages {
            Ok(_) => step.timeout,
            Err(_) => step.timeout.min(DROPPED_STEP_DELAY),
        };
        (now.saturating_duration_since(since) >= timeout).then_some(at)
    }
}

fn settle_bytes(settle: &ConsumerSettle) -> usize {
    let annotations = settle.annotations.as_ref().map_or(0, |encoded| encoded.len());
    size_of::<Waiting>() + size_of_val(settle.ranges.as_slice()) + annotations
}

fn step_bytes(settle: &ConsumerSettle) -> u64 {
    let messages = settle.step.as_ref().and_then(|step| step.messages.as_ref().ok());
    messages.map_or(0, StepMessages::bytes)
}

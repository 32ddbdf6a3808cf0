//! Settles on the leader: acks, rejects, requeues and steps. The settles of one turn become one
//! record of each kind, and are confirmed once it is committed (G3).
//!
//! If a new leader neither has an earlier settle nor accepts it again, the outcome is unknown: a
//! later unclean election could bring its record back.

use std::collections::BTreeMap;
use std::time::Instant;

use bellwether_log::{Record, SettleKind};
use bellwether_protocol::client::{RequeueCause, Settlement};
use bellwether_protocol::groups::GroupBy;
use bellwether_protocol::headers::find_header;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_queue::merged;
use bytes::Bytes;

use super::ack_delay::AckDelay;
use super::consumers::Consumers;
use super::length_limit::has_length_limit;
use super::requeue::{append_outcomes, requeue_time_ms};
use super::steps::{self, StepBatch};
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerSettle;
use crate::shard::log::{ReplicatedLog, SettleId, Waiter};
use crate::shard::step::StepMessages;

/// The settles that are accepted but not appended yet.
#[derive(Default)]
pub(super) struct Settles {
    batch: SettleBatch,
    steps: StepBatch,
    /// The end of the last record of settles.
    end: Offset,
    delay: AckDelay,
}

/// The settled ranges, by kind of settlement.
#[derive(Default)]
struct SettleBatch {
    acks: Vec<OffsetRange>,
    rejects: Vec<OffsetRange>,
    /// By cause, and by the delay that their consumer has chosen.
    requeues: BTreeMap<(RequeueCause, Option<u64>), Vec<OffsetRange>>,
    /// The settles to confirm on commit.
    to_confirm: Vec<SettleId>,
    /// Whether any is from a consumer that is not known to poll on without its confirm.
    may_be_awaited: bool,
}

impl SettleBatch {
    fn add(&mut self, settle: &ConsumerSettle, ranges: Vec<OffsetRange>) {
        match settle.settlement {
            Settlement::Ack => self.acks.extend(ranges),
            Settlement::Reject => self.rejects.extend(ranges),
            Settlement::Return => {
                self.requeues
                    .entry((settle.cause, settle.retry_after_ms))
                    .or_default()
                    .extend(ranges);
            }
            // Moves are appended as transfer records instead.
            Settlement::Move => {}
        }
    }
}

impl Settles {
    /// Validates an ack, reject or requeue, and adds it to the batch.
    pub fn add(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        consumers: &mut Consumers,
        settle: &ConsumerSettle,
    ) {
        let (key, id) = (settle.consumer, (settle.consumer, settle.number));
        if !consumers.contains(key) {
            return;
        }
        let is_uncounted =
            settle.settlement == Settlement::Return && log.machine().is_uncounted(settle.cause);
        let checked = consumers.check_delivered(ctx, key, &settle.ranges);
        let settled = checked.and_then(|()| match is_uncounted {
            true => log.machine_mut().release(key.0, settle.epoch, settle.cause, &settle.ranges),
            false => log.machine_mut().settle(key.0, settle.epoch, &settle.ranges),
        });
        if let (Ok(ranges), Some(annotations)) = (&settled, &settle.annotations) {
            annotate(log, ctx, ranges, annotations);
        }
        let messages = match settled {
            Err(error) => return consumers.fail_settle(id, error),
            // There is no record, but the confirm must keep its place among the others.
            Ok(ranges) if is_uncounted => ranges.iter().map(|range| range.count()).sum(),
            Ok(ranges) => {
                let messages = log.count_settled(ctx, settle.settlement, &ranges);
                if settle.settlement != Settlement::Return {
                    log.machine_mut().release_keys(&ranges);
                }
                self.batch.add(settle, ranges);
                messages
            }
        };
        self.batch.to_confirm.push(id);
        self.batch.may_be_awaited |= !consumers.note_settle(key, settle.number);
        consumers.release(log, key, messages);
        ctx.touch(log.id());
    }

    /// Like [`Settles::add`] for the ack of a step, with its messages or the reason why it fails.
    pub fn add_step(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        consumers: &mut Consumers,
        settle: &ConsumerSettle,
        messages: Result<StepMessages, String>,
    ) {
        let (key, id) = (settle.consumer, (settle.consumer, settle.number));
        if !consumers.contains(key) {
            return;
        }
        let messages = match messages {
            Ok(messages) => messages,
            Err(why) => return steps::release(log, ctx, consumers, settle, &why),
        };
        // Only the one holder of a message gets past this, so at most one step for it counts (G31).
        let checked = consumers.check_delivered(ctx, key, &settle.ranges);
        let acked = match checked
            .and_then(|()| log.machine_mut().settle(key.0, settle.epoch, &settle.ranges))
        {
            Ok(acked) => acked,
            Err(error) => return consumers.fail_settle(id, error),
        };
        let count = log.count_settled(ctx, Settlement::Ack, &acked);
        log.machine_mut().release_keys(&acked);
        // All of the batch, because a settle that is still in it may be reported as not done (G11).
        if !self.steps.has_room_for(&acked, &messages) {
            self.append(log, ctx);
        }
        self.steps.add(log, ctx, acked, messages);
        self.batch.to_confirm.push(id);
        self.batch.may_be_awaited = true;
        consumers.release(log, key, count);
        ctx.touch(log.id());
    }

    /// The steps that are accepted but not appended yet.
    pub fn steps(&self) -> &StepBatch {
        &self.steps
    }

    /// Appends the batch, unless it has only acks that can share a later record. This is the one
    /// place that decides it. An ack frees its prefetch at once, whereas a requeued message, the
    /// next one of a group and a read that `is_awaited` by its client all need the commit.
    pub fn append_or_hold(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        is_awaited: bool,
    ) {
        let has_published = self.delay.note_turn(ctx.now, log.counters().published_messages);
        let SettleBatch { acks, rejects, requeues, .. } = &self.batch;
        let has_steps = !self.steps.is_empty();
        let are_acks = (!acks.is_empty() || has_steps) && rejects.is_empty() && requeues.is_empty();
        let is_urgent = is_awaited || !are_acks || log.definition().behavior.group_by.is_some();
        if is_urgent || log.replica().leader_epoch().is_none() {
            return self.append(log, ctx);
        }
        if ctx.waves.is_holding() {
            return ctx.waves.hold_acks(log.id());
        }
        let is_record_in_flight = self.end > log.replica().log().high_watermark;
        if !is_record_in_flight && (has_published || has_steps || !self.try_delay(log, ctx.now)) {
            self.append(log, ctx);
        }
    }

    /// Returns whether the acks wait for the next publish, or for more acks of polling clients.
    fn try_delay(&mut self, log: &ReplicatedLog, now: Instant) -> bool {
        // At a length limit, a publisher may need the space.
        let polling_goes_on = !self.batch.may_be_awaited
            && log.machine().ready() > 0
            && !has_length_limit(log.definition());
        self.delay.try_delay(log.machine().retained())
            || polling_goes_on && self.delay.try_delay_polled(now, self.batch.to_confirm.len())
    }

    /// Records a relayed pull that does not wait for new messages.
    pub fn note_get(&mut self, now: Instant) {
        self.delay.note_get(now);
    }

    /// Keeps the present acks from waiting for those of further gets.
    pub fn end_poll_delay(&mut self) {
        self.batch.may_be_awaited |= !self.batch.to_confirm.is_empty();
    }

    /// When the delayed acks must be appended.
    pub fn next_at(&self) -> Option<Instant> {
        self.delay.deadline().filter(|_| !self.batch.acks.is_empty())
    }

    /// Appends the batch as one record per kind of settlement, across all consumers and frames.
    pub fn append(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        if self.batch.to_confirm.is_empty() {
            return;
        }
        let batch = std::mem::take(&mut self.batch);
        self.steps.append(log, ctx);
        let acks = settle_record(SettleKind::Ack, batch.acks);
        let rejects = match batch.rejects.is_empty() {
            true => None,
            false => {
                let rejects = merged(batch.rejects);
                let dies = log.machine_mut().reject(rejects.clone());
                dies.or_else(|| settle_record(SettleKind::Reject, rejects))
            }
        };
        let mut requeues = Vec::new();
        for ((cause, delay_ms), ranges) in batch.requeues {
            let now_ms = requeue_time_ms(log, ctx);
            requeues.extend(log.machine_mut().requeue_because(
                cause,
                delay_ms,
                merged(ranges),
                now_ms,
            ));
        }
        self.end = append_outcomes(log, ctx, acks.into_iter().chain(rejects).chain(requeues));
        log.trace_settles_appended(self.end);
        for settle in batch.to_confirm {
            log.wait_for_commit(ctx, self.end, Waiter::Settle(settle));
        }
    }

    /// The settles that were never appended.
    pub fn into_unappended(self) -> Vec<SettleId> {
        self.batch.to_confirm
    }
}

/// Appends the annotations ahead of their settle. A limit must not keep a message from being
/// settled, so the message then goes without them.
fn annotate(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    ranges: &[OffsetRange],
    annotations: &Bytes,
) {
    let all = ranges.iter().map(|range| range.count()).sum();
    let (left_out, reason) = if changes_group(log, annotations) {
        (all, "they would change the message's group")
    } else {
        let (record, left_out) = log.machine().annotate(ranges, annotations);
        if let Some(record) = record {
            log.append(ctx, &record);
        }
        (left_out, "the message or the queue has too many annotations")
    };
    ctx.environment.metrics.annotations_dropped.add(left_out);
    if left_out > 0 && ctx.annotation_warning.record(ctx.now).is_some() {
        tracing::warn!(queue = %log.name(), reason, "a consumer's annotations were not stored");
    }
}

/// A backup saves the annotated message, so its restore would join another group (guarantee G14).
fn changes_group(log: &ReplicatedLog, annotations: &Bytes) -> bool {
    let Some(GroupBy::Header(name)) = &log.definition().behavior.group_by else { return false };
    find_header(annotations, name).is_some()
}

fn settle_record(kind: SettleKind, ranges: Vec<OffsetRange>) -> Option<Record> {
    (!ranges.is_empty()).then(|| Record::Settle { kind, ranges: merged(ranges) })
}

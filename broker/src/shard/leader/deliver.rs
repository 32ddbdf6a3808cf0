//! Delivery to consumers: the queue state machine assigns committed messages, and this module reads
//! them from memory or disk and sends them under the lease.

use std::sync::Arc;

use bellwether_journal::ReadResult;
use bellwether_log::Batch;
use bellwether_protocol::client::DeliveredRun;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_queue::Effect;
use bellwether_replication::Event;

use super::batch_slicer::{BatchSlicer, split_by_key};
use super::pull::{Pulls, ms_since};
use super::relayed::Relayed;
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::features::expiry::subtract_ranges;
use crate::shard::features::revocations::Revocations;
use crate::shard::guard::Guard;
use crate::shard::input::{ConsumerKey, ConsumerSink, ReadPermit};
use crate::shard::queue::LocalQueue;
use crate::telemetry::memory::Pool;

/// Maximum bytes read at once for one consumer.
const DELIVER_BYTES_MAX: usize = 1024 * 1024;

/// The read limit while the outbox memory pool is full. Every consumer is still served, in small
/// pieces.
const DELIVER_BYTES_LOW_MEMORY: usize = 16 * 1024;

/// In a queue that loses messages at its limit, a consumer that cannot be sent anything at the moment
/// is still assigned messages, within its prefetch, until this many are unsent. A full outbox or a
/// disk read then drops nothing, and a stalled consumer cannot defeat the length limit.
const UNSENT_MESSAGES_MAX: u64 = 4096;

/// A run of messages that the state machine assigned to a consumer.
struct Delivery {
    range: OffsetRange,
    redelivered: bool,
    returns: u32,
}

/// A consumer attached to this leader.
pub(crate) struct Consumer {
    pub sink: Arc<dyn ConsumerSink>,
    /// Nothing more is sent until its outbox drains (backpressure).
    pub outbox_full: bool,
    /// It will be detached once it is known whether this broker stays leader.
    pub detaching: bool,
    /// Runs assigned but not yet sent, in order. Later runs wait while the first is being read.
    pending: std::collections::VecDeque<Delivery>,
    /// The ticket of its pending disk read.
    reading: Option<(u64, Option<ReadPermit>)>,
    /// The highest committed settle number.
    pub settled: u64,
    pub confirm_pending: bool,
    prefetch_bytes: u64,
    held_messages: u64,
    held_bytes: u64,
    /// Set for a pull consumer, which receives only what it requests.
    pub pulls: Option<Pulls>,
    pub revocations: Revocations,
    pub relayed: Option<Relayed>,
}

impl Consumer {
    pub fn new(sink: Arc<dyn ConsumerSink>, prefetch_bytes: u64) -> Consumer {
        Consumer {
            sink,
            outbox_full: false,
            detaching: false,
            pending: std::collections::VecDeque::new(),
            reading: None,
            settled: 0,
            confirm_pending: false,
            prefetch_bytes,
            held_messages: 0,
            held_bytes: 0,
            pulls: None,
            revocations: Revocations::default(),
            relayed: None,
        }
    }

    /// Counts messages claimed from the previous leader against the byte prefetch.
    pub fn add_claimed(&mut self, messages: u64, bytes: u64) {
        self.held_messages += messages;
        self.held_bytes += bytes;
    }

    /// Releases the bytes of settled messages, estimated from the average size of those held.
    pub fn release(&mut self, messages: u64) {
        let messages = messages.min(self.held_messages);
        if let Some(bytes) = (self.held_bytes * messages).checked_div(self.held_messages) {
            self.held_bytes -= bytes;
            self.held_messages -= messages;
        }
    }

    /// Stops counting the held messages against the byte prefetch.
    pub fn reset_held_bytes(&mut self) {
        (self.held_messages, self.held_bytes) = (0, 0);
    }

    /// Whether any assigned messages have not been sent yet.
    pub fn has_pending_deliveries(&self) -> bool {
        !self.pending.is_empty() || self.reading.is_some()
    }

    /// Drops the assigned runs that have not been sent, and any disk read for them, and returns
    /// them.
    pub fn take_unsent(&mut self) -> Vec<OffsetRange> {
        self.reading = None;
        self.pending.drain(..).map(|delivery| delivery.range).collect()
    }

    /// Lets the connection's other consumers read while this read waits for its retry.
    pub fn suspend_read(&mut self, ticket: u64) {
        if let Some((_, permit)) = self.reading.as_mut().filter(|(awaited, _)| *awaited == ticket) {
            *permit = None;
        }
    }

    /// Ends the disk read with this ticket. Returns whether the consumer was waiting for it.
    pub fn finish_read(&mut self, ticket: u64) -> bool {
        self.reading.take_if(|(awaited, _)| *awaited == ticket).is_some()
    }

    /// Whether nothing can be sent until its outbox drains or its byte window grows.
    pub fn is_blocked(&self) -> bool {
        self.outbox_full || self.window_bytes() == 0
    }

    /// The unused part of a relayed consumer's byte window. Other consumers have no window.
    fn window_bytes(&self) -> usize {
        let left = self.relayed.as_ref().map_or(u64::MAX, Relayed::bytes_left);
        usize::try_from(left).unwrap_or(usize::MAX)
    }

    /// Whether it may be assigned more. Bytes are checked before each run, so at most one run
    /// exceeds the prefetch.
    fn has_capacity(&self, loses_overflow: bool) -> bool {
        let is_idle = !self.is_blocked() && self.pending.is_empty() && self.reading.is_none();
        let unsent = || self.pending.iter().map(|delivery| delivery.range.count()).sum::<u64>();
        (is_idle || loses_overflow && self.pulls.is_none() && unsent() < UNSENT_MESSAGES_MAX)
            && (self.prefetch_bytes == 0 || self.held_bytes < self.prefetch_bytes)
    }
}

impl Consumer {
    /// Removes from each pending run the ranges that `expired` returns for it.
    fn drop_expired(&mut self, mut expired: impl FnMut(OffsetRange) -> Vec<OffsetRange>) {
        let runs = std::mem::take(&mut self.pending).into_iter();
        let left = runs.flat_map(|Delivery { range, redelivered, returns }| {
            let left = subtract_ranges(range, &expired(range)).into_iter();
            left.map(move |range| Delivery { range, redelivered, returns })
        });
        self.pending = left.collect();
    }

    /// The leading pending runs with ascending offsets, which one read can serve. Empty if fewer
    /// than two runs are pending.
    fn ranges_to_read(&self) -> Vec<OffsetRange> {
        if self.pending.len() < 2 {
            return Vec::new();
        }
        let mut behind = Offset(0);
        let ascends = |range: &OffsetRange| {
            let ascends = range.first >= behind;
            behind = range.end;
            ascends
        };
        self.pending.iter().map(|next| next.range).take_while(ascends).collect()
    }

    /// Slices the next pending runs out of `batches`. With `low_memory`, takes only a small part of
    /// one batch.
    fn slice_pending(
        &mut self,
        batches: &[Batch],
        low_memory: bool,
    ) -> Result<Vec<DeliveredRun>, String> {
        let mut runs: Vec<DeliveredRun> = Vec::with_capacity(batches.len());
        let mut behind = Offset(0);
        for batch in batches {
            let mut slicer = BatchSlicer::new(batch);
            let mut left = if low_memory { low_memory_message_count(batch) } else { u64::MAX };
            while let Some(next) =
                self.pending.front_mut().filter(|next| next.range.first >= behind)
            {
                let mut range = next.range;
                let limit = range.first.max(batch.base()).0.saturating_add(left);
                range.end = range.end.min(Offset(limit));
                let Some(run) = slicer.slice(range, next.redelivered, next.returns)? else { break };
                behind = run.first.plus(u64::from(run.messages.count()));
                left -= behind.0 - run.first.0;
                next.range.first = behind;
                if next.range.count() == 0 {
                    self.pending.pop_front();
                }
                runs.extend(split_by_key(run));
            }
            // The rest of this batch must be delivered before any later batch.
            if low_memory && !runs.is_empty() {
                break;
            }
        }
        Ok(runs)
    }

    /// Rejects a request whose ascending `ranges` include messages not yet sent to this consumer.
    /// If those were settled or reassigned before being read, they could vanish from the log, and
    /// the failed read would stop each successive leader.
    pub(crate) fn check_delivered(
        &self,
        ctx: &mut ShardContext,
        ranges: &[OffsetRange],
    ) -> Result<(), ErrorBody> {
        let names = |Delivery { range: run, .. }: &Delivery| {
            let next = ranges.partition_point(|range| range.end <= run.first);
            ranges.get(next).is_some_and(|range| range.first < run.end)
        };
        if !self.pending.iter().any(names) {
            return Ok(());
        }
        ctx.guards.held(Guard::UndeliveredRefused);
        let text = "not all of these messages have been delivered to this consumer yet; settle or extend only messages that were received";
        Err(ErrorBody::not_done(ErrorCode::Stale, text))
    }
}

impl LocalQueue {
    /// Delivers as much as possible under the current lease.
    pub(crate) fn deliver(&mut self, ctx: &mut ShardContext) {
        let now = ctx.now;
        let Some(leader) = &mut self.leader else { return };
        if !leader.serving || leader.deleting || !self.machine.wants_dispatch() {
            return;
        }
        let waits = !leader.may_dispatch(now);
        if waits || !leader.lease.is_valid(now) {
            return ctx.guards.held(match waits {
                true => Guard::DeliveryWaitsForClaims,
                false => Guard::DeliveryWithoutLease,
            });
        }
        let mut effects = Vec::new();
        while self.machine.wants_dispatch() {
            self.machine.dispatch(&mut effects);
            if effects.is_empty() {
                return;
            }
            // Queue all runs before sending any, so that each batch is read once.
            for effect in &effects {
                let Effect::Deliver { consumer, run, redelivered, returns } = *effect else {
                    continue;
                };
                let Some(leader) = self.leader.as_deref_mut() else { return };
                let key = ConsumerKey(consumer);
                let Some(consumer) = leader.consumers.get_mut(&key) else { continue };
                consumer.pending.push_back(Delivery { range: run, redelivered, returns });
                if consumer.pulls.is_some() {
                    leader.pulling.insert(key);
                }
            }
            for effect in effects.drain(..) {
                if let Effect::Deliver { consumer, .. } = effect {
                    self.send_pending(ctx, ConsumerKey(consumer));
                }
            }
            if self.leader.is_none() {
                return;
            }
        }
    }

    /// Delivers ahead of a removal that must spare what the consumers have capacity for. Returns
    /// `false` if the removal must wait, because such a delivery is not possible yet.
    pub(crate) fn deliver_before_removal(&mut self, ctx: &mut ShardContext) -> bool {
        self.deliver(ctx);
        self.leader.as_ref().is_some_and(|leader| leader.may_dispatch(ctx.now))
            && !self.machine.wants_dispatch()
            && !self.machine.is_dispatch_deferred()
    }

    /// Pauses or resumes dispatch to this consumer according to its capacity.
    pub(crate) fn update_flow_control(&mut self, key: ConsumerKey) {
        let Some(consumer) = self.leader.as_ref().and_then(|leader| leader.consumers.get(&key))
        else {
            return;
        };
        if consumer.has_capacity(self.loses_overflow()) {
            self.machine.resume(key.0);
        } else {
            self.machine.pause(key.0);
        }
    }

    /// Whether deliveries or attaches are waiting for the lease or their start time. A consumer of
    /// an empty queue needs no ticks.
    pub(crate) fn waits_to_deliver(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| {
            leader.serving
                && (!leader.held_attaches.is_empty()
                    || !leader.consumers.is_empty() && self.machine.wants_dispatch())
        })
    }

    /// Reads the consumer's pending runs and passes them to its connection.
    pub(crate) fn send_pending(&mut self, ctx: &mut ShardContext, key: ConsumerKey) {
        self.read_and_send(ctx, key);
        self.update_flow_control(key);
    }

    fn read_and_send(&mut self, ctx: &mut ShardContext, key: ConsumerKey) {
        let limit = self.read_bytes_max(DELIVER_BYTES_MAX);
        loop {
            let Some(leader) = &mut self.leader else { return };
            let Some(consumer) = leader.consumers.get_mut(&key) else { return };
            // A run may exceed the outbox's capacity. The rest waits here as offsets, which take no
            // memory.
            if consumer.pending.is_empty() || consumer.reading.is_some() || consumer.is_blocked() {
                return;
            }
            // Pending messages may have expired while they waited.
            if self.machine.has_expired_in_flight() {
                consumer.drop_expired(|run| self.machine.revoke_expired(key.0, run));
            }
            let Some(Delivery { range, .. }) = consumer.pending.front() else { return };
            let (first, many) = ([*range], consumer.ranges_to_read());
            let ranges = if many.is_empty() { &first[..] } else { &many };
            let limit = if is_outbox_memory_full(ctx) {
                limit.min(DELIVER_BYTES_LOW_MEMORY)
            } else {
                limit
            };
            let limit = limit.min(consumer.window_bytes());
            if !consumer.sink.has_capacity() {
                consumer.outbox_full = true;
                return;
            }
            match ctx.logs.read_live(self.id, ranges, limit) {
                ReadResult::Ready(batches) => self.send_from_batches(ctx, key, &batches),
                ReadResult::OnDisk(request) => {
                    let Some(permit) = consumer.sink.reserve_read(request.bytes()) else {
                        consumer.outbox_full = true;
                        return;
                    };
                    let ticket = ctx.next_ticket();
                    consumer.reading = Some((ticket, Some(permit)));
                    return ctx.read_on_disk(
                        self.id,
                        ReadPurpose::Deliver { consumer: key, ticket },
                        request,
                    );
                }
                ReadResult::Gone => {
                    let why = format!("unsettled messages {first:?} are missing from the log");
                    return self.step(ctx, Event::InvariantViolated { why });
                }
            }
        }
    }

    pub(crate) fn deliver_read(
        &mut self,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        batches: &[Batch],
    ) {
        self.send_from_batches(ctx, key, batches);
        self.send_pending(ctx, key);
    }

    /// Sends the pending runs that `batches` contain. Sends less while the outbox pool is full,
    /// because batches can be large and every consumer may get one at once.
    fn send_from_batches(&mut self, ctx: &mut ShardContext, key: ConsumerKey, batches: &[Batch]) {
        let Some(leader) = self.leader.as_deref_mut() else { return };
        let (epoch, since) = (leader.epoch, leader.since);
        let lease = leader.lease.clone();
        let Some(consumer) = leader.consumers.get_mut(&key) else { return };
        let Some(Delivery { range: next, .. }) = consumer.pending.front() else { return };
        let next = *next;
        let runs = match consumer.slice_pending(batches, is_outbox_memory_full(ctx)) {
            Ok(runs) if runs.is_empty() => {
                let why = format!(
                    "unsettled messages {next:?} are not at their indexed position in the log"
                );
                return self.step(ctx, Event::InvariantViolated { why });
            }
            Ok(runs) => runs,
            Err(why) => return self.step(ctx, Event::InvariantViolated { why }),
        };
        let messages = runs.iter().map(|run| u64::from(run.messages.count())).sum::<u64>();
        let bytes = runs.iter().map(|run| run.messages.len() as u64).sum::<u64>();
        self.counters.delivered_messages += messages;
        self.counters.delivered_bytes += bytes;
        let again = runs.iter().filter(|run| run.redelivered);
        self.counters.redelivered_messages +=
            again.map(|run| u64::from(run.messages.count())).sum::<u64>();
        consumer.held_messages += messages;
        consumer.held_bytes += bytes;
        if let Some(pulls) = &mut consumer.pulls {
            pulls.total += messages;
        }
        if let Some(relayed) = &mut consumer.relayed {
            relayed.add_sent(bytes);
        }
        let now_ms = ms_since(since, ctx.now);
        for run in &runs {
            let end = run.first.plus(u64::from(run.messages.count()));
            self.machine.start_ack_timer(key.0, OffsetRange::new(run.first, end), now_ms);
        }
        if let Some(traces) = &ctx.environment.traces {
            leader.traced.delivered(traces, &self.definition, ctx.now, &runs);
        }
        if !consumer.sink.deliver(epoch, lease, runs) {
            consumer.outbox_full = true;
        }
    }
}

/// Whether the memory pool for all client outboxes is full.
fn is_outbox_memory_full(ctx: &ShardContext) -> bool {
    ctx.environment.metrics.memory.is_full(Pool::Outboxes)
}

/// How many of the batch's messages make up about `DELIVER_BYTES_LOW_MEMORY`; at least one.
fn low_memory_message_count(batch: &Batch) -> u64 {
    let messages = batch.end().0 - batch.base().0;
    (messages * DELIVER_BYTES_LOW_MEMORY as u64 / batch.bytes().len().max(1) as u64).max(1)
}

//! One attached consumer: the messages assigned to it but not sent, and its flow control.

use std::sync::Arc;

use bellwether_log::Batch;
use bellwether_protocol::client::DeliveredRun;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_queue::{ClockOffsets, HoldTimes};

use super::pull::Pulls;
use super::revocations::Revocations;
use crate::shard::batch_slicer::{BatchSlicer, split_by_key};
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::{ConsumerKey, ConsumerSink, ReadPermit};
use crate::shard::relayed::Relayed;
use crate::shard::work_queue::expiry::subtract_ranges;

/// The read limit while the outbox memory pool is full. Every consumer is still served, in small
/// pieces.
pub(super) const DELIVER_BYTES_LOW_MEMORY: usize = 16 * 1024;

/// In a queue that loses messages at its limit, a consumer that cannot be sent anything now is
/// still assigned messages, within its prefetch, until this many are unsent. A full outbox or a
/// disk read then drops nothing, and a stalled consumer cannot defeat the length limit.
const UNSENT_MESSAGES_MAX: u64 = 4096;

/// A run of messages that the state machine assigned to a consumer.
pub(super) struct Delivery {
    pub range: OffsetRange,
    pub redelivered: bool,
    pub returns: u32,
}

/// A consumer attached to this leader.
pub(super) struct Consumer {
    pub sink: Arc<dyn ConsumerSink>,
    /// Nothing more is sent until its outbox drains (backpressure).
    pub outbox_full: bool,
    /// It will be detached once it is known whether this broker stays leader.
    pub detaching: bool,
    /// Runs assigned but not yet sent, in order. Later runs wait while the first is being read.
    pub pending: std::collections::VecDeque<Delivery>,
    /// The ticket of its pending disk read.
    pub reading: Option<(u64, Option<ReadPermit>)>,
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
    pub hold_times: HoldTimes,
}

impl Consumer {
    pub fn new(key: ConsumerKey, sink: Arc<dyn ConsumerSink>, prefetch_bytes: u64) -> Consumer {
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
            hold_times: HoldTimes::new(key.0),
        }
    }

    /// Counts sent or claimed messages against the byte prefetch.
    pub fn add_held(&mut self, messages: u64, bytes: u64) {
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

    /// The number of assigned messages that have not been sent.
    pub fn unsent(&self) -> u64 {
        self.pending.iter().map(|delivery| delivery.range.count()).sum()
    }

    /// How many more messages it may be sent, if it uses credit.
    pub fn credit(&self) -> Option<u64> {
        self.relayed.as_ref()?.credit()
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
    pub fn window_bytes(&self) -> usize {
        let left = self.relayed.as_ref().map_or(u64::MAX, Relayed::bytes_left);
        usize::try_from(left).unwrap_or(usize::MAX)
    }

    /// Whether it may be assigned more. Bytes are checked before each run, so at most one run
    /// exceeds the prefetch.
    pub fn has_capacity(&self, loses_overflow: bool) -> bool {
        let is_idle = !self.is_blocked() && self.pending.is_empty() && self.reading.is_none();
        (is_idle || loses_overflow && self.pulls.is_none() && self.unsent() < UNSENT_MESSAGES_MAX)
            && (self.prefetch_bytes == 0 || self.held_bytes < self.prefetch_bytes)
    }

    /// Removes from each pending run the ranges that `expired` returns for it.
    pub fn drop_expired(&mut self, mut expired: impl FnMut(OffsetRange) -> Vec<OffsetRange>) {
        let runs = std::mem::take(&mut self.pending).into_iter();
        let left = runs.flat_map(|Delivery { range, redelivered, returns }| {
            let left = subtract_ranges(range, &expired(range)).into_iter();
            left.map(move |range| Delivery { range, redelivered, returns })
        });
        self.pending = left.collect();
    }

    /// The leading pending runs with ascending offsets, which one read can serve. Empty if fewer
    /// than two runs are pending.
    pub fn ranges_to_read(&self) -> Vec<OffsetRange> {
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
    pub fn slice_pending(
        &mut self,
        batches: &[Batch],
        clock: &ClockOffsets,
        low_memory: bool,
    ) -> Result<Vec<DeliveredRun>, String> {
        let mut runs: Vec<DeliveredRun> = Vec::with_capacity(batches.len());
        let mut behind = Offset(0);
        for batch in batches {
            let mut slicer = BatchSlicer::new(batch, clock);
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
    pub fn check_delivered(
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
        let text = "not all of these messages have been delivered to this consumer yet; settle or \
                    extend only messages that were received";
        Err(ErrorBody::not_done(ErrorCode::Stale, text))
    }
}

/// How many of the batch's messages make up about `DELIVER_BYTES_LOW_MEMORY`; at least one.
fn low_memory_message_count(batch: &Batch) -> u64 {
    let messages = batch.end().0 - batch.base().0;
    (messages * DELIVER_BYTES_LOW_MEMORY as u64 / batch.bytes().len().max(1) as u64).max(1)
}

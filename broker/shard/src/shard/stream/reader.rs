//! One reader of a stream: its position, its unsettled messages and its flow control.

use std::sync::Arc;

use bellwether_journal::ReadResult;
use bellwether_log::{Batch, Cursor};
use bellwether_protocol::client::{
    DeliveredRun, Flow, GAP_ROUTING_KEY, PLACEHOLDER_EXCHANGE, Settlement,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};
use bellwether_protocol::names::CursorName;
use bellwether_protocol::partitions::{GroupMember, ReaderRole};
use bellwether_protocol::stream::{ReadProgress, ReadTerms};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_queue::{ClockOffsets, ConsumerState, OffsetSet};

use super::gaps::Gaps;
use super::group::Candidate;
use super::selection::Selection;
use crate::shard::background_io::ReadPurpose;
use crate::shard::batch_slicer::{BatchSlicer, message_bytes, split_by_key};
use crate::shard::context::ShardContext;
use crate::shard::input::{
    AttachConsumer, ConsumerKey, ConsumerSettle, ConsumerSink, Lease, ReadPermit,
};
use crate::shard::log::{Fault, ReplicatedLog};
use crate::shard::relayed::{Relayed, not_relayed_error};
use crate::shard::request::{Reply, send_reply};
use crate::shard::service::ConsumerSample;
use bellwether_telemetry::memory::Pool;

/// Maximum bytes that one reader reads in a turn.
const READ_BYTES_MAX: usize = 1024 * 1024;

/// Maximum messages that one read of a filtering reader examines.
const SCAN_MESSAGES_MAX: u64 = 8 * 1024;

/// The limits of a read while the outbox memory pool is full.
const READ_BYTES_LOW_MEMORY: usize = 16 * 1024;
const READ_MESSAGES_LOW_MEMORY: u64 = 16;

/// The epoch in which a replica delivers, and its lease for that.
#[derive(Clone)]
pub(super) struct DeliveryTerm {
    pub epoch: Epoch,
    pub lease: Lease,
}

pub(super) struct Reader {
    term: DeliveryTerm,
    key: ConsumerKey,
    id: u64,
    sink: Arc<dyn ConsumerSink>,
    relayed: Option<Relayed>,
    prefetch: u32,
    prefetch_bytes: u64,
    selection: Selection,
    cursor: Option<CursorName>,
    member: Option<GroupMember>,
    /// The last role that a member was told.
    role: Option<ReaderRole>,
    /// Nothing is sent until the log is applied up to here. `None` for a standby.
    active_from: Option<Offset>,
    /// The stream offset of the next message to send or skip.
    next: Offset,
    /// A log offset at or before that message, with no other message in between.
    next_in_log: Option<Offset>,
    unsettled: OffsetSet,
    unsettled_bytes: u64,
    gaps: Gaps,
    /// The number of the last settle, until a cursor record covers it.
    unconfirmed: Option<u64>,
    /// Nothing more is sent until its outbox drains.
    outbox_full: bool,
    /// The ticket of its pending disk read.
    reading: Option<(u64, Option<ReadPermit>)>,
    drain: Option<Drain>,
}

/// A request to be told when the reader has been sent all that it can get.
struct Drain {
    reply: Reply<()>,
    /// A stream offset after every message that was confirmed before the request, once one is known.
    end: Option<Offset>,
}

impl Reader {
    /// A standby at `next`, which holds nothing.
    pub fn new(
        attach: &AttachConsumer,
        relayed: Option<Relayed>,
        terms: ReadTerms,
        next: Offset,
        term: DeliveryTerm,
    ) -> Reader {
        Reader {
            term,
            key: attach.consumer,
            id: terms.reader,
            sink: Arc::clone(&attach.sink),
            relayed,
            prefetch: attach.prefetch,
            prefetch_bytes: attach.prefetch_bytes,
            selection: Selection::new(terms.filter, attach.sink.selector()),
            member: terms.member.filter(|_| terms.cursor.is_some()),
            role: None,
            cursor: terms.cursor,
            active_from: None,
            next,
            next_in_log: None,
            unsettled: OffsetSet::default(),
            unsettled_bytes: 0,
            gaps: Gaps::default(),
            unconfirmed: None,
            outbox_full: false,
            reading: None,
            drain: None,
        }
    }

    /// Continues from an earlier attachment, whose `claimed` messages are still unsettled.
    pub fn resume(
        &mut self,
        progress: ReadProgress,
        claimed: &[OffsetRange],
        cursor: Option<&Cursor>,
    ) {
        self.next = progress.next;
        self.gaps.resume(progress, claimed, cursor);
        self.unsettled.extend(claimed.iter().copied());
    }

    /// Starts sending from `next`, once the log is applied up to `from`. It skips what is finished
    /// according to `cursor`.
    pub fn activate(&mut self, next: Offset, from: Offset, cursor: &Cursor) {
        self.gaps.inherit(cursor);
        (self.next, self.active_from) = (next, Some(from));
    }

    /// Tells a member that it is active, once the record that says so is committed.
    pub fn announce_activation(&mut self, log: &ReplicatedLog) {
        let is_untold = self.member.is_some() && self.role.is_none();
        if is_untold && self.active_from.is_some_and(|from| from <= log.machine().applied()) {
            self.role = Some(ReaderRole::Active);
            self.sink.role_changed(ReaderRole::Active);
        }
    }

    /// Stops sending, and asks the member to leave.
    pub fn step_down(&mut self) {
        self.role = Some(ReaderRole::SteppingDown);
        self.reading = None;
        self.sink.role_changed(ReaderRole::SteppingDown);
    }

    pub fn is_stepping_down(&self) -> bool {
        self.role == Some(ReaderRole::SteppingDown)
    }

    /// Whether it only holds its cursor, for a client that reads and stores offsets by itself.
    pub fn chooses_offset(&self) -> bool {
        self.member.is_some_and(|member| member.chooses_offset)
    }

    /// An active member that chooses its offset is counted through its other attachment.
    pub fn counts_as_consumer(&self) -> bool {
        let reads_elsewhere = self.chooses_offset() && self.is_active();
        !self.is_cancelled() && !reads_elsewhere
    }

    pub fn candidate(&self) -> Candidate {
        Candidate { id: self.id, rank: self.member.map(|member| member.rank) }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn sink(&self) -> &dyn ConsumerSink {
        &*self.sink
    }

    pub fn cursor(&self) -> Option<&CursorName> {
        self.cursor.as_ref()
    }

    pub fn next(&self) -> Offset {
        self.next
    }

    pub fn requeued(&self) -> Option<Offset> {
        self.gaps.first_requeued()
    }

    pub fn is_active(&self) -> bool {
        self.active_from.is_some()
    }

    pub fn is_relayed(&self) -> bool {
        self.relayed.is_some()
    }

    pub fn is_cancelled(&self) -> bool {
        self.relayed.is_some_and(|relayed| relayed.is_passive())
    }

    /// Whether it will neither receive nor settle another message.
    pub fn is_done(&self) -> bool {
        self.is_cancelled() && self.unsettled.is_empty()
    }

    /// A number that changes whenever it settles or skips a message.
    pub fn passed(&self) -> u64 {
        self.next.0.wrapping_sub(self.unsettled.len())
    }

    /// Adds the messages that it has finished with to its cursor (guarantee G17).
    pub fn advance(&self, cursor: &mut Cursor) {
        if !self.chooses_offset() {
            self.gaps.advance(cursor, &self.unsettled, self.next);
        }
    }

    pub fn take_unconfirmed(&mut self) -> Option<u64> {
        self.unconfirmed.take()
    }

    /// Its state for the statistics, unless its own broker reports it.
    pub fn sample(&self, log: &ReplicatedLog) -> Option<ConsumerSample> {
        let (held, prefetch) = (self.unsettled.len(), self.prefetch.into());
        let waits = !self.is_active();
        (self.relayed.is_none() || waits).then(|| ConsumerSample {
            key: self.key,
            queue: (log.definition().virtual_host.clone(), log.name().clone()),
            relayed_by: self.sink.relayed_by(),
            state: ConsumerState { held, prefetch, priority: 0, waits },
        })
    }

    pub fn regulate(&mut self, flow: Flow) -> Result<(), ErrorBody> {
        self.relayed.as_mut().map(|relayed| relayed.regulate(flow)).ok_or_else(not_relayed_error)
    }

    pub fn start_drain(&mut self, reply: Reply<()>) {
        self.drain = Some(Drain { reply, end: None });
    }

    pub fn has_unplaced_drain(&self) -> bool {
        self.drain.as_ref().is_some_and(|drain| drain.end.is_none())
    }

    /// Makes the drain end with the applied messages, which must include all that were confirmed
    /// before it started.
    pub fn place_drain(&mut self, log: &ReplicatedLog) {
        if let Some(drain) = &mut self.drain {
            drain.end.get_or_insert(log.machine().stream_offsets().end);
        }
    }

    /// Answers the drain if it is complete.
    pub fn answer_drain(&mut self) {
        let Some(Drain { end, .. }) = self.drain else { return };
        let is_exhausted = end.is_some_and(|end| self.next >= end || !self.is_active());
        let is_complete = is_exhausted || self.prefetch_left() == 0;
        if let Some(drain) = self.drain.take_if(|_| is_complete) {
            send_reply(drain.reply, Ok(()));
        }
    }

    pub fn on_outbox_drained(&mut self) {
        self.outbox_full = false;
    }

    /// Frees the prefetch of settled messages. A requeued one is not sent again, but is left for
    /// the cursor's next reader.
    pub fn settle(&mut self, log: &mut ReplicatedLog, ctx: &ShardContext, settle: &ConsumerSettle) {
        if settle.epoch != self.term.epoch
            || settle.settlement == Settlement::Move
            || !settle.ranges.iter().all(|range| self.unsettled.contains(*range))
        {
            let text = "the reader does not hold all of these messages; nothing was settled";
            return self
                .sink
                .settle_failed(settle.number, ErrorBody::not_done(ErrorCode::Stale, text));
        }
        let held = self.unsettled.len();
        settle.ranges.iter().for_each(|range| _ = self.unsettled.remove(*range));
        // The messages count as equal in size.
        self.unsettled_bytes =
            (self.unsettled_bytes * self.unsettled.len()).checked_div(held).unwrap_or(0);
        if settle.settlement == Settlement::Return {
            self.gaps.requeue(&settle.ranges);
        }
        log.count_settled(ctx, settle.settlement, &settle.ranges);
        match self.cursor {
            Some(_) => self.unconfirmed = Some(settle.number),
            None => self.sink.settled(settle.number),
        }
    }

    /// Sends the next messages if they are in memory, or starts reading them.
    pub fn deliver(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
    ) -> Result<(), Fault> {
        if !self.wants_messages(log) {
            return Ok(());
        }
        self.skip_trimmed(log, ctx);
        self.skip_finished();
        if !self.sink.has_capacity() {
            self.outbox_full = true;
            return Ok(());
        }
        let machine = log.machine();
        let from = self.next_in_log.unwrap_or_else(|| machine.to_log_offset(self.next));
        let max = if self.selection.is_everything() { self.credit(ctx) } else { SCAN_MESSAGES_MAX };
        let max = max.min(self.gaps.until_skip(self.next));
        let ranges = machine.retained_in(OffsetRange::new(from, machine.applied()), max);
        let Some(first) = ranges.first() else { return Ok(()) };
        self.next_in_log = Some(first.first);
        let is_short = is_memory_low(ctx) || self.sink.is_short_of_memory();
        let limit = if is_short { READ_BYTES_LOW_MEMORY } else { READ_BYTES_MAX };
        let limit = log.read_bytes_max(limit).min(self.bytes_left().try_into().unwrap_or(limit));
        match ctx.logs.read_live(log.id(), &ranges, limit) {
            ReadResult::Ready(batches) if !self.sink.permit_cached(message_bytes(&batches)) => {
                self.outbox_full = true;
            }
            ReadResult::Ready(batches) => {
                self.send(log, ctx, &batches)?;
                // The other readers and queues have their turn first.
                if self.wants_messages(log) {
                    ctx.touch(log.id());
                    ctx.has_more_work = true;
                }
            }
            ReadResult::OnDisk(request) => match self.sink.reserve_read(request.bytes()) {
                None => self.outbox_full = true,
                permit => {
                    let ticket = ctx.next_ticket();
                    self.reading = Some((ticket, permit));
                    let purpose = ReadPurpose::Deliver { consumer: self.key, ticket };
                    ctx.read_on_disk(log.id(), purpose, request);
                }
            },
            ReadResult::Gone => {
                return Err(Fault(format!("retained messages {first:?} are missing from the log")));
            }
        }
        Ok(())
    }

    /// Ends the disk read with this ticket. Returns whether the reader was waiting for it.
    pub fn redeem_ticket(&mut self, ticket: u64) -> bool {
        self.reading.take_if(|(awaited, _)| *awaited == ticket).is_some()
    }

    /// Lets the connection's other consumers read while this read waits for its retry.
    pub fn suspend_read(&mut self, ticket: u64) {
        if let Some((_, permit)) = self.reading.as_mut().filter(|(awaited, _)| *awaited == ticket) {
            *permit = None;
        }
    }

    /// Sends from `batches`, which hold consecutive messages from the next one on.
    pub fn send(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &ShardContext,
        batches: &[Batch],
    ) -> Result<(), Fault> {
        let Some(mut from) = self.next_in_log else { return Ok(()) };
        if !batches.first().is_some_and(|first| first.base() <= from && from < first.end()) {
            return Err(Fault(format!("the message at {from} is not at its indexed position")));
        }
        let (mut runs, mut credit) = (Vec::new(), self.credit(ctx));
        // Timestamps change when a clock is corrected, but a topic log's readers must all see the
        // same times (G20). They get the log time.
        let log_time = ClockOffsets::default();
        let clock = if is_topic_log_id(log.id()) { &log_time } else { log.clock_offsets() };
        let credit_before = credit;
        self.selection.begin_read();
        for batch in batches {
            let first = from.max(batch.base());
            let count =
                OffsetRange::new(first, batch.end()).count().min(self.gaps.until_skip(self.next));
            if count == 0 || self.selection.is_out_of_work() {
                break;
            }
            let range = OffsetRange::new(first, first.plus(count));
            let mut slicer = BatchSlicer::new(batch, clock);
            let slice = slicer.slice(range, false, 0).map_err(Fault)?;
            let Some(run) = slice.filter(|_| credit > 0) else { break };
            // A topic log's readers need to know where records are lost.
            let is_lost =
                run.exchange.as_str() == PLACEHOLDER_EXCHANGE && !is_topic_log_id(log.id());
            let passed = match is_lost {
                true if run.routing_key.as_str() == GAP_ROUTING_KEY => count,
                // The reader must get the earlier messages before it learns of the loss.
                true if !runs.is_empty() => break,
                true => self.report_lost(count),
                false => {
                    self.select(DeliveredRun { first: self.next, ..run }, &mut credit, &mut runs)
                }
            };
            (self.next, from) = (self.next.plus(passed), range.first.plus(passed));
        }
        self.next_in_log = Some(from);
        self.skip_finished();
        if runs.is_empty() {
            return Ok(());
        }
        if let Some(marker) = log.marker(ctx) {
            for run in &mut runs {
                marker.mark(log.machine().to_log_offset(run.first), &mut run.messages);
            }
        }
        let bytes = runs.iter().map(|run| run.messages.len() as u64).sum();
        self.unsettled_bytes += bytes;
        if let Some(relayed) = &mut self.relayed {
            relayed.add_sent(credit_before - credit, bytes);
        }
        log.count_delivered(ctx, &runs);
        self.outbox_full = !self.sink.deliver(self.term.epoch, self.term.lease.clone(), runs);
        Ok(())
    }

    /// Adds the messages of `run` that the filter selects to `runs`, while `credit` lasts. Returns
    /// how many it has selected or skipped.
    fn select(
        &mut self,
        mut run: DeliveredRun,
        credit: &mut u64,
        runs: &mut Vec<DeliveredRun>,
    ) -> u64 {
        let (start, whole_bytes) = (run.first, run.messages.len());
        let stretches = self.selection.stretches(&run.messages, *credit);
        for (is_selected, count) in stretches {
            if *credit == 0 {
                break;
            }
            let count = if is_selected { u64::from(count).min(*credit) } else { count.into() };
            let first = run.first;
            // A split walks over its messages, and nothing follows the last stretch.
            let is_last = count == u64::from(run.messages.count());
            let messages =
                if is_last { run.messages.clone() } else { run.messages.split_to(count as u32) };
            run.first = first.plus(count);
            if is_selected {
                *credit -= count;
                self.unsettled.insert(OffsetRange::new(first, run.first));
                // A slow client would otherwise pin the whole batch while it is charged for a part.
                let messages =
                    if messages.len() < whole_bytes / 8 { messages.detached() } else { messages };
                let (exchange, routing_key) = (run.exchange.clone(), run.routing_key.clone());
                runs.extend(split_by_key(DeliveredRun {
                    first,
                    messages,
                    exchange,
                    routing_key,
                    ..run
                }));
            }
        }
        run.first.0 - start.0
    }

    /// Reports the next `count` messages as missed, because a salvage found them lost.
    fn report_lost(&self, count: u64) -> u64 {
        if self.relayed.is_none() {
            self.sink.revoked(vec![OffsetRange::new(self.next, self.next.plus(count))]);
        }
        count
    }

    /// Moves a reader that retention has overtaken to the oldest message, and reports the gap.
    fn skip_trimmed(&mut self, log: &ReplicatedLog, ctx: &mut ShardContext) {
        let first = log.machine().stream_offsets().first;
        if self.next >= first {
            return;
        }
        let missed = OffsetRange::new(self.next, first);
        (self.next, self.next_in_log) = (first, None);
        ctx.environment.metrics.stream_messages_missed.add(missed.count());
        if ctx.overtaken_warning.record(ctx.now).is_some() {
            tracing::warn!(
                queue = %log.name(),
                cursor = ?self.cursor,
                from = %missed.first,
                messages = missed.count(),
                "retention removed messages of a stream before a reader received them"
            );
        }
        if self.relayed.is_none() {
            self.sink.revoked(vec![missed]);
        }
    }

    fn skip_finished(&mut self) {
        let next = self.gaps.skip(self.next);
        if next > self.next {
            self.next = next;
            self.next_in_log = None;
        }
    }

    fn wants_messages(&self, log: &ReplicatedLog) -> bool {
        self.next < log.machine().stream_offsets().end
            && self.active_from.is_some_and(|from| from <= log.machine().applied())
            && !self.outbox_full
            && self.reading.is_none()
            && self.prefetch_left() > 0
            && self.bytes_left() > 0
    }

    fn prefetch_left(&self) -> u64 {
        if self.chooses_offset() || self.is_stepping_down() {
            return 0;
        }
        let prefetch = self.relayed.map_or(self.prefetch, |relayed| relayed.prefetch());
        let credit = self.relayed.as_ref().and_then(Relayed::credit).unwrap_or(u64::MAX);
        u64::from(prefetch).saturating_sub(self.unsettled.len()).min(credit)
    }

    /// How many messages one read may send.
    fn credit(&self, ctx: &ShardContext) -> u64 {
        self.prefetch_left().min(if is_memory_low(ctx) {
            READ_MESSAGES_LOW_MEMORY
        } else {
            u64::MAX
        })
    }

    /// The unused part of the byte limit. One batch may exceed it.
    fn bytes_left(&self) -> u64 {
        match &self.relayed {
            Some(relayed) => relayed.bytes_left(),
            None if self.prefetch_bytes == 0 => u64::MAX,
            None => self.prefetch_bytes.saturating_sub(self.unsettled_bytes),
        }
    }
}

fn is_memory_low(ctx: &ShardContext) -> bool {
    ctx.environment.metrics.memory.is_full(Pool::Outboxes)
}

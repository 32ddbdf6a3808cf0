//! A log's use of its clock: keeps it in step with the cluster time, and appends the `Clock` records.

use bellwether_log::{ClockOffset, Record, TransferRun};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::{MessageBlock, Schedule};
use bellwether_queue::ClockOffsets;

use super::ReplicatedLog;
use crate::cluster_time::Timeline;
use crate::shard::context::ShardContext;

/// How far the log's last time may be behind when a retry delay starts. A leader that cannot add
/// the downtime ends the delay that much late.
const RETRY_BASE_AGE_MS_MAX: u64 = 60_000;

impl ReplicatedLog {
    /// The log time, which the next record gets.
    pub fn next_time(&mut self, ctx: &ShardContext) -> u64 {
        self.observe_time(ctx);
        self.clock.time_ms(ctx.now)
    }

    /// The record that starts a transfer. Its sequence numbers also follow the wall clock, because
    /// the log time of a replica that is forced to lead can be far behind. The targets would then
    /// discard new messages as duplicates.
    pub fn transfer_record(
        &mut self,
        ctx: &ShardContext,
        routes: Vec<Vec<QueueId>>,
        runs: Vec<TransferRun>,
    ) -> Record {
        let time_ms = self.next_time(ctx);
        let offset_ms = self.clock_offsets().history().map(|one| one.offset_ms).fold(0, i64::min);
        let mut record = self.machine.transfer_record(
            time_ms.max(ctx.time_ms.saturating_sub_signed(offset_ms)),
            routes,
            runs,
        );
        if let Record::Transfer(transfer) = &mut record {
            transfer.time_ms = time_ms;
        }
        record
    }

    /// Converts between log time and Unix time.
    pub fn clock_offsets(&self) -> &ClockOffsets {
        if self.is_serving() { self.clock.offsets() } else { self.machine.clock_offsets() }
    }

    /// Adapts the clock to a new or corrected cluster time.
    pub fn synchronize_clock(&mut self, ctx: &ShardContext) {
        self.observe_time(ctx);
        if let Some(agreed) = ctx.clock.agreed() {
            self.clock.synchronize(ctx.now, agreed);
        }
    }

    /// Appends the offset if it has changed.
    pub fn append_clock_offset(&mut self, ctx: &mut ShardContext) {
        if self.clock.unlogged().is_some()
            && self.may_append()
            && let Some(offset) = self.clock.unlogged().take()
        {
            self.append(ctx, &Record::Clock(offset));
        }
    }

    pub(super) fn observe_time(&mut self, ctx: &ShardContext) {
        self.clock.observe(ctx.now, &self.machine, ctx.clock.agreed());
    }

    /// The log time of new messages. No later jump of the clock ages them.
    pub fn enqueue_time(&mut self, ctx: &mut ShardContext) -> u64 {
        self.fix_clock(ctx);
        self.next_time(ctx)
    }

    /// Prepares for a record that holds the end of a retry delay or of a kept message's time, but
    /// not its start.
    pub(super) fn prepare_retry_delay(&mut self, ctx: &mut ShardContext) {
        let from_ms = self.next_time(ctx);
        if from_ms - self.machine.time_ms() > RETRY_BASE_AGE_MS_MAX {
            let unchanged = ClockOffset { from_ms, ..self.clock.offsets().current() };
            self.clock.unlogged().get_or_insert(unchanged);
        }
        self.fix_clock(ctx);
    }

    /// Refuses absolute due times while only this broker's clock could tell how far off they are
    /// (G15). The first `stored` messages are duplicates.
    pub(super) fn check_due_times(
        &self,
        ctx: &ShardContext,
        messages: &MessageBlock,
        stored: u32,
    ) -> Result<(), ErrorBody> {
        let is_absolute = |schedule| matches!(schedule, Some(Schedule::At(_)));
        if ctx.clock.agreed().is_some() || !messages.schedules().any(is_absolute) {
            return Ok(());
        }
        let text = format!(
            "queue {} accepts no due times until a majority of the brokers agree on the time; \
             start the other brokers, correct their clocks, or use a delay",
            self.name()
        );
        Err(match stored {
            0 => ErrorBody::not_done(ErrorCode::NotEnoughReplicas, text),
            _ => ErrorBody::unknown(ErrorCode::NotEnoughReplicas, text),
        })
    }

    fn fix_clock(&mut self, ctx: &mut ShardContext) {
        if self.clock.is_floating() {
            self.clock.fix_provisionally(ctx.now, Timeline::new(ctx.now, ctx.time_ms));
        }
        self.append_clock_offset(ctx);
    }
}

//! Appending on the leader: gives a record its offset, time and delivery window, and passes it to
//! the journal. The window limits which messages the next leader marks as redelivered; the queue
//! state machine sizes and enforces it.

use bellwether_log::{Batch, DeliveryWindow, Record};
use bellwether_protocol::ids::{Epoch, Offset};

use super::ReplicatedLog;
use crate::names::QueueKind;
use crate::shard::context::ShardContext;

impl ReplicatedLog {
    /// Appends a record, reports the append to the state machine, and returns the new log end.
    pub fn append(&mut self, ctx: &mut ShardContext, record: &Record) -> Offset {
        if let Record::DelayedRequeue { .. } | Record::Keep { .. } = record {
            self.prepare_retry_delay(ctx);
        }
        let base = ctx.logs.end(self.id);
        let end = self.append_batch(ctx, record);
        self.machine.appended(base, record);
        if let Record::Enqueue(enqueue) = record {
            self.index_memory.charge_admitted(enqueue, end);
        }
        end
    }

    pub(super) fn append_epoch_start(&mut self, ctx: &mut ShardContext) {
        let Some(leader) = ctx.incarnation else { return };
        // Only a new log gets its time here. Any other may end with records that are not applied
        // yet, and a later time could age their messages (G15).
        let agreed = ctx.clock.agreed().filter(|_| ctx.logs.end(self.id) == Offset(0));
        let time_ms = agreed.map_or(self.machine.time_ms(), |agreed| agreed.time_ms(ctx.now));
        self.append_batch(ctx, &Record::EpochStart { leader, time_ms });
    }

    /// Whether this queue's leaders write `Consumers` records. An ephemeral queue has only one
    /// leader.
    pub fn logs_consumers(&self) -> bool {
        self.machine.logged_consumers().is_some() || QueueKind::of(self.id).is_replicated()
    }

    /// Whether dead letters are waiting, including uncommitted ones that the last consumer rejected
    /// as it left. Kept messages do not count.
    pub fn has_pending_dead_letters(&self) -> bool {
        let end = self.term.as_ref().map(|term| term.dead_letters_end);
        self.machine.pending_dead_letters() > 0
            || self.machine.has_step_messages()
            || Some(self.machine.applied()) < end
    }

    fn append_batch(&mut self, ctx: &mut ShardContext, record: &Record) -> Offset {
        let epoch = self.term.as_ref().map_or_else(Epoch::default, |term| term.epoch());
        let base = ctx.logs.end(self.id);
        let window = self.window_for(ctx, base, record);
        let batch = Batch::encode_with_window(self.id, epoch, base, record, window);
        let end = batch.end();
        match QueueKind::of(self.id).is_ephemeral() {
            true => ctx.logs.append_deferred(batch),
            false => ctx.logs.append(batch),
        }
        if let (Record::DeadLetter { .. }, Some(term)) = (record, &mut self.term) {
            term.dead_letters_end = end;
        }
        self.replica.record_appended(ctx.now, end);
        ctx.touch(self.id);
        end
    }

    /// The end of the records that may commit before their sync, if there are any. A restart deletes
    /// an ephemeral queue, so a sync protects nothing (G1).
    pub fn end_without_sync(&self, ctx: &ShardContext) -> Option<Offset> {
        let log = self.replica.log();
        let is_allowed = QueueKind::of(self.id).is_ephemeral()
            && log.durable < log.end
            && self.replica.leader_epoch().is_some()
            && ctx.logs.may_run_ahead();
        is_allowed.then_some(log.end)
    }

    /// Where the log continues after the last unclean election, if there was one.
    pub fn forced_epoch_start(&self, ctx: &ShardContext) -> Option<Offset> {
        let forced = Some(self.replica.last_forced_epoch()).filter(|epoch| epoch.0 > 0)?;
        let starts = ctx.logs.epochs(self.id).starts();
        starts.iter().find(|(epoch, _)| *epoch >= forced).map(|(_, start)| *start)
    }

    /// The window for `record`, which is about to be appended at `base`.
    fn window_for(&mut self, ctx: &ShardContext, base: Offset, record: &Record) -> DeliveryWindow {
        if base == Offset(0) && self.logs_consumers() {
            return DeliveryWindow::NEW_QUEUE;
        }
        // An unclean election may have lost the batches that allowed a delivery (guarantee G5).
        if let Record::EpochStart { .. } = record
            && Some(self.replica.last_forced_epoch()) > ctx.logs.epochs(self.id).last()
        {
            return DeliveryWindow::UNBOUNDED;
        }
        self.machine.stamp_window(base, record, self.led_for_ms(ctx.now))
    }
}

//! Stamps the delivery window on the leader's batches. The window limits which messages the next
//! leader marks as redelivered; the queue state machine sizes and enforces it.

use bellwether_log::{DeliveryWindow, Record};
use bellwether_protocol::ids::Offset;

use crate::shard::context::ShardContext;
use crate::shard::queue::LocalQueue;

impl LocalQueue {
    /// The window for `record`, which is about to be appended at `base`.
    pub(crate) fn window_for(
        &mut self,
        ctx: &ShardContext,
        base: Offset,
        record: &Record,
    ) -> DeliveryWindow {
        if base == Offset(0) && self.logs_consumers(ctx) {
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

    /// Appends and streams a record if the window is too narrow for the consumers, which happens
    /// when one attaches to a backlog.
    pub(crate) fn widen_window(&mut self, ctx: &mut ShardContext) {
        let Some(record) = self.machine.widen_window() else { return };
        if self.replica.leader_epoch().is_some() && !self.is_delete_pending() {
            self.append_machine_record(ctx, &record);
            self.stream_to_followers(ctx);
        }
    }
}

//! Handles completed disk reads. During a read the log may be truncated or replaced, or the
//! leadership may leave and return, so the same offsets may hold other records. Each waiter
//! therefore keeps its read's ticket, and a result whose ticket nobody holds is dropped (guarantee
//! G1).

use bellwether_log::Batch;

use super::background_io::ReadPurpose;
use super::context::ShardContext;
use super::guard::Guard;
use super::queue::LocalQueue;

impl LocalQueue {
    pub(super) fn read_done(
        &mut self,
        ctx: &mut ShardContext,
        purpose: &ReadPurpose,
        batches: &[Batch],
    ) {
        if !self.redeem_ticket(purpose) {
            return ctx.guards.held(Guard::LateReadDropped);
        }
        match *purpose {
            ReadPurpose::Apply { .. } => self.apply_read(ctx, batches),
            ReadPurpose::Stream { to, .. } => _ = self.send_batches(ctx, to, batches),
            ReadPurpose::Deliver { consumer, .. } => self.deliver_read(ctx, consumer, batches),
            ReadPurpose::Transfer { .. } => self.on_transfer_read(ctx, batches),
            ReadPurpose::Browse | ReadPurpose::Verify => {}
        }
        ctx.touch(self.id);
    }

    /// Schedules the retry of a read that hit corruption in a retained log.
    pub(super) fn schedule_read_retry(&mut self, ctx: &mut ShardContext, purpose: ReadPurpose) {
        self.on_stream_read_blocked(ctx, &purpose);
        if let (ReadPurpose::Deliver { consumer, ticket }, Some(leader)) =
            (&purpose, &mut self.leader)
            && let Some(consumer) = leader.consumers.get_mut(consumer)
        {
            consumer.suspend_read(*ticket);
        }
        ctx.schedule_read_retry(self.id, purpose);
    }

    /// Retries a read that hit corruption. The messages may have been settled or purged since.
    pub(super) fn retry_read(&mut self, ctx: &mut ShardContext, purpose: &ReadPurpose) {
        ctx.guards.held(Guard::DamagedTriedAgain);
        if self.redeem_ticket(purpose) {
            match *purpose {
                ReadPurpose::Deliver { consumer, .. } => self.send_pending(ctx, consumer),
                ReadPurpose::Transfer { .. } => self.on_transfer_read(ctx, &[]),
                // The other reads are retried at the end of the turn.
                _ => {}
            }
        }
        ctx.touch(self.id);
    }

    /// Clears the read's ticket and returns whether anything was still waiting for it.
    fn redeem_ticket(&mut self, purpose: &ReadPurpose) -> bool {
        let leader = self.leader.as_mut();
        let (kept, ticket) = match purpose {
            ReadPurpose::Apply { ticket } => (Some(&mut self.applying_from_disk), ticket),
            ReadPurpose::Stream { to, ticket, .. } => {
                let stream = leader.and_then(|leader| leader.streams.get_mut(to));
                (stream.map(|stream| &mut stream.reading), ticket)
            }
            ReadPurpose::Deliver { consumer, ticket } => {
                let consumer = leader.and_then(|leader| leader.consumers.get_mut(consumer));
                return consumer.is_some_and(|consumer| consumer.finish_read(*ticket));
            }
            ReadPurpose::Transfer { ticket } => {
                (leader.map(|leader| leader.transfer.read_ticket()), ticket)
            }
            ReadPurpose::Browse | ReadPurpose::Verify => return true,
        };
        kept.is_some_and(|kept| kept.take_if(|kept| kept == ticket).is_some())
    }
}

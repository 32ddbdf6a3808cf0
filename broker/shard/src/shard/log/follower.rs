//! Appending on a follower, and the validation of what peers report.
//!
//! Peer data is validated first. A batch must continue the log, belong to the queue, have no epoch
//! later than its leader's, and hold the valid messages and ordered ranges that it declares. Each
//! epoch must begin with an epoch start. Committed, durable and end offsets must fall on batch
//! boundaries.

use bellwether_log::{Batch, InvalidBatch};
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
use bellwether_protocol::peer::AppendRun;
use bellwether_replication::{Admit, Event};

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;

impl ReplicatedLog {
    /// Appends the batches that the leader streamed, if they continue the local log.
    #[must_use]
    pub fn handle_append(
        &mut self,
        ctx: &mut ShardContext,
        from: BrokerIncarnation,
        run: AppendRun,
    ) -> Option<Event> {
        if self.is_installing() {
            ctx.guards.held(Guard::SnapshotInstallBlocksWrites);
            return None;
        }
        let mut bytes = run.batches;
        let mut starts: Vec<(Epoch, Offset)> = Vec::new();
        while !bytes.is_empty() && !self.is_paused_in(run.epoch) {
            let batch = match Batch::decode(&mut bytes) {
                Ok(batch) => batch,
                Err(error) => {
                    // The checksum was valid when the leader wrote the batch. Discard it and fetch
                    // it again.
                    tracing::error!(peer = %from, queue = %self.definition.name, %error, "a streamed batch is damaged");
                    return Some(Event::NotLeading { from, epoch: run.epoch, seen: run.epoch });
                }
            };
            match self.replica.admit(ctx.now, from, run.epoch, batch.base()) {
                Admit::From(end) if batch.end() <= end => {}
                Admit::From(end) => {
                    if let Some(fetch) = self.prefer_snapshot(ctx, run.high_watermark) {
                        return Some(fetch);
                    }
                    if !self.admit_by_space(ctx, run.epoch, &batch) {
                        break;
                    }
                    let (epoch, base) = (batch.epoch(), batch.base());
                    let epochs = ctx.logs.epochs(self.id);
                    if let Err(invalid) = batch.validate_append(self.id, run.epoch, end, epochs) {
                        ctx.guards.held(Guard::InvalidBatchStopsReplica);
                        return Some(invalid_batch_event(from, base, &invalid));
                    }
                    let end = batch.end();
                    // The cache counts only the batch, not the read buffer that it arrived in.
                    ctx.logs.append(batch.detached());
                    starts.clear();
                    starts.push((epoch, base));
                    self.replica.record_replicated(&starts, end);
                }
                Admit::Drop | Admit::Gap => return None,
            }
        }
        let (epoch, high_watermark) = (run.epoch, run.high_watermark);
        Some(Event::Committed { from, epoch, high_watermark })
    }

    /// Handles a follower's durable offset. Batches are streamed and applied whole, so an offset
    /// inside a batch is invalid and must not advance the high watermark.
    pub fn check_durable_report(
        &self,
        ctx: &mut ShardContext,
        from: BrokerIncarnation,
        epoch: Epoch,
        end: Offset,
    ) -> Event {
        let leads = self.term.as_ref().is_some_and(|term| term.epoch() == epoch);
        if leads && end < ctx.logs.end(self.id) && !ctx.logs.is_batch_boundary(self.id, end) {
            tracing::error!(
                peer = %from, queue = %self.definition.name, %end,
                "a follower reported a durable offset inside a batch; ignoring the follower until \
                 it subscribes again"
            );
            ctx.guards.held(Guard::MidBatchReportIgnored);
            return Event::Unsubscribe { from, epoch };
        }
        Event::Durable { from, epoch, end }
    }
}

/// Stops the replica after an invalid batch. Fetching again would return the same batch.
fn invalid_batch_event(leader: BrokerIncarnation, base: Offset, invalid: &InvalidBatch) -> Event {
    let why = format!(
        "its leader, broker {}, streamed an invalid batch at {base}: {invalid}. The batch was \
         discarded, and this replica is stopped until this broker is restarted; first find out \
         what software that broker runs",
        leader.broker
    );
    Event::InvariantViolated { why }
}

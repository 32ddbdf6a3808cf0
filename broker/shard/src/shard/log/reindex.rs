//! Rebuilds the state machine's index of due times and groups after a restart or a snapshot, on
//! every replica. Each turn reads one part of the log, so other queues keep running.

use bellwether_journal::ReadResult;
use bellwether_log::{Batch, Record};

use super::{Fault, ReplicatedLog};
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;

/// Maximum bytes of records read and indexed in one turn.
const INDEX_BYTES_MAX: usize = 512 * 1024;

impl ReplicatedLog {
    /// Indexes the next messages, or starts reading them. Does nothing if the index is complete.
    pub fn continue_indexing(&mut self, ctx: &mut ShardContext) -> Result<(), Fault> {
        if self.machine.is_indexed()
            || self.indexing_from_disk.is_some()
            || self.replica.stop_reason().is_some()
            || self.is_being_replaced()
        {
            return Ok(());
        }
        let ranges = self.machine.unindexed();
        match ctx.logs.read_live(self.id, &ranges, self.read_bytes_max(INDEX_BYTES_MAX)) {
            ReadResult::Ready(batches) => {
                ctx.touch(self.id);
                ctx.has_more_work = true;
                self.index(&batches)
            }
            ReadResult::OnDisk(request) => {
                let ticket = *self.indexing_from_disk.insert(ctx.next_ticket());
                ctx.read_on_disk(self.id, ReadPurpose::Index { ticket }, request);
                Ok(())
            }
            // Compaction also removes messages that were settled after the checkpoint. A restarted
            // replica counts them as unsettled until it has applied the rest of its log.
            ReadResult::Gone if self.machine.applied() < ctx.logs.end(self.id) => Ok(()),
            ReadResult::Gone => Err(Fault(format!(
                "unsettled messages {:?} are missing from the log",
                ranges.first()
            ))),
        }
    }

    /// Indexes the messages in `batches`.
    pub fn index(&mut self, batches: &[Batch]) -> Result<(), Fault> {
        for batch in batches {
            let record = batch.record().map_err(|error| Fault(error.to_string()))?;
            let Record::Enqueue(enqueue) = record else {
                return Err(Fault(format!("the record at {} holds no messages", batch.base())));
            };
            self.machine.rebuild_index(batch.base(), &enqueue);
        }
        Ok(())
    }
}

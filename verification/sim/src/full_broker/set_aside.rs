//! Set-aside files in the simulation: reports what a replica gives up and what it has saved, and plays
//! the operator who takes the files away.

use std::collections::BTreeSet;

use bellwether_log::Batch;
use bellwether_protocol::ids::Offset;
use bellwether_shard::shard::input::{LeftoverStep, ShardInput};
use bellwether_shard::shard::set_aside::file;
use tokio::sync::oneshot;

use super::process::FullBroker;
use crate::client_protocol::{MessageId, messages_of};
use crate::disk::{Disk, Write};
use crate::ports::{Fact, Output};
use crate::set_aside_rule::Destruction;

impl FullBroker {
    /// Applies a write that may take records from the shadow disk, and reports those.
    pub(super) fn record_destructive(&mut self, disk: &mut Disk, write: &Write) {
        let mut batches: Vec<Batch> = disk.synced().batches.values().cloned().collect();
        disk.record_durable(write);
        let after = disk.synced();
        batches.retain(|batch| {
            let shared = after.epochs.end_of(batch.epoch(), after.end);
            shared.is_none_or(|(epoch, end)| epoch != batch.epoch() || end < batch.end())
        });
        let saved = self.take_set_aside_files();
        let is_discarded = std::mem::take(&mut self.store_mut().is_discard_ordered);
        if !batches.is_empty() && !is_discarded {
            self.asked.emit(Output::Fact(Fact::Destroys(Destruction { batches, saved })));
        }
    }

    /// A disk that stays small may never have space for the file, so the operator discards it.
    pub(super) fn discard_if_stuck(&mut self) {
        if self.store().is_limited() && !self.shard.waiting_replicas().is_empty() {
            self.store_mut().is_discard_ordered = true;
            let discard = LeftoverStep::DiscardWaiting(self.queue, oneshot::channel().0);
            self.mailbox.push_back(ShardInput::Leftovers(discard));
        }
    }

    /// Reads the files as a power cut would leave them, and removes them.
    fn take_set_aside_files(&self) -> BTreeSet<(Offset, MessageId)> {
        let disk = self.shard.logs().disk();
        let mut saved = BTreeSet::new();
        for listed in file::list(&*disk).expect("the directory is readable") {
            let crashed = self.store().disk.image(listed.bytes);
            let reader = file::Reader::open(&crashed, &listed.file).expect("the name is synced");
            let mut position = 0;
            while let Some(batch) = reader.batch_at(position).expect("the file is synced") {
                saved.extend(messages_of(&batch));
                position += batch.bytes().len() as u64;
            }
            disk.remove(&listed.file).expect("the file was listed");
        }
        saved
    }
}

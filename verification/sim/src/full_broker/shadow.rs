//! The shadow disk: a mirror of what the journal reported durable, which the checker can read even
//! if the real disk is lost, corrupt or unreachable. It is the same [`Disk`] that fault injection
//! uses. After a restart, the journal must hold everything in it.

use std::collections::BTreeMap;

use bellwether_journal::{LogCondition, Logs, ReadResult};
use bellwether_log::Batch;
use bellwether_protocol::ids::{Offset, QueueId, StoreId};

use super::process::FullBroker;
use crate::disk::{Disk, Image, Write};

/// Bytes per read.
const READ_BYTES: usize = 1024 * 1024;

/// The batches from `from` to `end`, from the cache or the disk.
pub(super) fn read(logs: &Logs, queue: QueueId, from: Offset, end: Offset) -> Vec<Batch> {
    let mut batches: Vec<Batch> = Vec::new();
    let mut next = from;
    while next < end {
        let some = match logs.read(queue, next, READ_BYTES) {
            ReadResult::Ready(some) => some,
            ReadResult::OnDisk(request) => request.run().expect("the log is readable"),
            ReadResult::Gone => break,
        };
        let Some(last) = some.last() else { break };
        next = last.end();
        batches.extend(some);
    }
    batches.retain(|batch| batch.end() <= end);
    batches
}

impl FullBroker {
    /// The log as this process sees it, including unsynced writes.
    pub(crate) fn log(&self) -> Image {
        let logs = self.shard.logs();
        if !logs.contains(self.queue) || logs.condition(self.queue) != Some(&LogCondition::Ok) {
            return Image::default();
        }
        image_of(logs, self.queue, logs.end(self.queue))
    }

    /// Mirrors newly durable batches and truncations to the shadow disk.
    pub(super) fn note_durable(&mut self, disk: &mut Disk) {
        let logs = self.shard.logs();
        if !logs.contains(self.queue) {
            if self.shadowed.take().is_some() {
                // The next store id is not known yet, so use one that no state names.
                self.record_destructive(disk, &Write::Drop(StoreId(uuid::Uuid::nil())));
            }
            return;
        }
        let is_used = logs.condition(self.queue) == Some(&LogCondition::Ok);
        // The corruption was only reported to the shard, so the data is intact while the log is in
        // use.
        disk.keep_corrupt(is_used);
        if !is_used {
            return;
        }
        let (store, durable) = (logs.store(self.queue), logs.durable(self.queue));
        let installs = self.shard.installs(self.queue);
        let installed = std::mem::replace(&mut self.installing, installs) && !installs;
        if installed {
            self.check_retained_messages();
        }
        if self.shadowed != Some(store) || installed {
            // A snapshot replaced the log, or a new log was created.
            self.shadowed = Some(store);
            let image = Box::new(image_of(logs, self.queue, durable));
            return self.record_destructive(disk, &Write::Replace(image, store));
        }
        if !disk.holds() {
            return;
        }
        let known = disk.synced().end;
        if durable < known {
            self.record_destructive(disk, &Write::Truncate(durable));
        } else if durable > known {
            for batch in read(logs, self.queue, known, durable) {
                disk.record_durable(&Write::Append(batch));
            }
        }
    }

    /// Describes any data that the journal had reported durable but did not recover. This does not
    /// apply to a discarded log, or after a crash during a snapshot install.
    pub(super) fn lost_by_the_journal(&self, disk: &Disk) -> Option<String> {
        let known = disk.synced();
        if !disk.holds() || self.shadowed.is_none() || known.end == Offset(0) {
            return None;
        }
        let logs = self.shard.logs();
        if !logs.contains(self.queue) {
            return Some(format!("the log is gone; it was durable up to {}", known.end));
        }
        if let Some(LogCondition::Corrupt(what)) = logs.condition(self.queue) {
            return Some(format!("the log was recovered as corrupt: {what}"));
        }
        let (start, end) = (logs.start(self.queue), logs.end(self.queue));
        if end < known.end {
            return Some(format!("the log ends at {end}; it was durable up to {}", known.end));
        }
        let here = read(logs, self.queue, start.max(known.start), known.end);
        let other = here.iter().find(|batch| known.batches.get(&batch.base()) != Some(*batch));
        other.map(|batch| {
            let was = known.batches.get(&batch.base());
            format!("{batch:?} is in the log where {was:?} was durable")
        })
    }
}

fn image_of(logs: &Logs, queue: QueueId, end: Offset) -> Image {
    let start = logs.start(queue);
    let mut epochs = logs.epochs(queue).clone();
    epochs.truncate(end);
    Image {
        start,
        end,
        batches: read(logs, queue, start, end)
            .into_iter()
            .map(|batch| (batch.base(), batch))
            .collect(),
        live: BTreeMap::new(),
        epochs,
        checkpoint: None,
    }
}

//! Log maintenance in a plain broker: sync completions, snapshots, checkpoints and compaction.

use std::collections::BTreeMap;

use bellwether_log::Batch;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
use bellwether_queue::Queue;
use bellwether_replication::Event;

use crate::disk::{Checkpoint, Disk, Image, Write};
use crate::ports::Output;
use crate::process::Process;

impl Process {
    pub(crate) fn synced(&mut self, disk: &mut Disk) {
        self.disk_answered();
        for write in disk.end_sync() {
            // Ignore a snapshot that belongs to a replica that has been removed since.
            if let Write::Replace(image, store) = write
                && self.installing
                && store == self.replica.member().store
            {
                self.snapshot_installed(disk, *image);
            }
        }
        let end = disk.durable().min(self.log.end);
        self.step(disk, Event::LocalDurable { end });
    }

    pub(crate) fn give_snapshot(&mut self, to: BrokerIncarnation, epoch: Epoch, fetch: u64) {
        let image = (self.replica.leader_epoch() == Some(epoch)).then(|| {
            let at = self.machine.applied();
            let checkpoint = self.checkpoint();
            let starts = self.log.epochs.starts().iter().filter(|(_, start)| *start < at);
            let epochs = bellwether_log::EpochHistory::new(starts.copied().collect());
            Box::new(Image {
                start: at,
                end: at,
                batches: BTreeMap::new(),
                live: self.live_below(at).into_iter().map(|batch| (batch.base(), batch)).collect(),
                epochs: epochs.expect("a prefix of an epoch history is valid"),
                checkpoint: Some(checkpoint),
            })
        });
        self.out.push(Output::GiveSnapshot { to, epoch, fetch, image });
    }

    pub(crate) fn snapshot(&mut self, disk: &mut Disk, epoch: Epoch, image: Option<Box<Image>>) {
        let wanted = self.replica.snapshot_epoch() == Some(epoch);
        let below = self.replica.log().high_watermark;
        match image.filter(|image| wanted && image.end >= below) {
            // The snapshot replaces the log only once it is durable.
            Some(image) => {
                self.installing = true;
                disk.write(Write::Replace(image, self.replica.member().store));
            }
            None => self.step(disk, Event::SnapshotFailed { epoch }),
        }
    }

    fn snapshot_installed(&mut self, disk: &mut Disk, image: Image) {
        self.installing = false;
        let checkpoint = image.checkpoint.as_ref().expect("a snapshot has a state");
        self.machine = Queue::restore(&checkpoint.state).expect("this build wrote it");
        let (at, epochs) = (image.end, image.epochs.starts().to_vec());
        self.log = image;
        self.step(disk, Event::SnapshotInstalled { at, epochs });
    }

    fn checkpoint(&self) -> Checkpoint {
        let at = self.machine.applied();
        let high_watermark = self.replica.log().high_watermark.max(at);
        Checkpoint { at, high_watermark, state: self.machine.checkpoint() }
    }

    pub(crate) fn clean(&mut self, disk: &mut Disk) {
        let start = self.machine.applied();
        let unusable =
            !self.hosts() || self.replica.stop_reason().is_some() || self.replica.awaits_snapshot();
        if unusable || start <= self.log.start {
            return;
        }
        let live = self.live_below(start);
        self.write(disk, Write::Checkpoint(self.checkpoint()));
        self.write(disk, Write::Clean { start, live });
        self.replica.set_log_start(start);
    }

    /// The batches below `at` that hold unsettled messages.
    fn live_below(&self, at: Offset) -> Vec<Batch> {
        let all =
            self.log.live.values().chain(self.log.batches.range(..at).map(|(_, batch)| batch));
        all.filter(|batch| !self.machine.unsettled_in(batch.offsets()).is_empty())
            .cloned()
            .collect()
    }
}

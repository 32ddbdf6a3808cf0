//! A simulated disk that can lose power. A write is visible to its process at once, and durable
//! only after a sync.

use std::collections::{BTreeMap, VecDeque};

use bellwether_log::{Batch, EpochHistory};
use bellwether_protocol::ids::{Offset, StoreId};

use crate::random::Random;

/// A queue's log and state, in memory or on disk.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// Batches below this offset are dropped, except for those in `live`.
    pub start: Offset,
    pub end: Offset,
    /// Keyed by base offset.
    pub batches: BTreeMap<Offset, Batch>,
    /// Batches below `start` that hold unsettled messages.
    pub live: BTreeMap<Offset, Batch>,
    pub epochs: EpochHistory,
    pub checkpoint: Option<Checkpoint>,
}

/// The state of everything below `at`.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    pub at: Offset,
    pub high_watermark: Offset,
    pub state: Vec<u8>,
}

/// One entry of the journal.
#[derive(Clone, Debug)]
pub enum Write {
    Append(Batch),
    Truncate(Offset),
    Checkpoint(Checkpoint),
    /// Drops the batches below `start`, except for `live`.
    Clean {
        start: Offset,
        live: Vec<Batch>,
    },
    /// Replaces the log with a snapshot, under this store id.
    Replace(Box<Image>, StoreId),
    /// Drops the log. The next log uses this store id.
    Drop(StoreId),
}

impl Image {
    pub fn apply(&mut self, write: &Write) {
        match write {
            Write::Append(batch) => {
                assert_eq!(batch.base(), self.end, "the batch does not start at the log's end");
                self.epochs.append(batch.epoch(), batch.base());
                self.end = batch.end();
                self.batches.insert(batch.base(), batch.clone());
            }
            Write::Truncate(to) => {
                self.batches.split_off(to);
                self.epochs.truncate(*to);
                self.end = *to;
            }
            Write::Checkpoint(checkpoint) => self.checkpoint = Some(checkpoint.clone()),
            Write::Clean { start, live } => {
                self.batches = self.batches.split_off(start);
                self.start = *start;
                self.live = live.iter().map(|batch| (batch.base(), batch.clone())).collect();
            }
            Write::Replace(image, _) => *self = Image::clone(image),
            Write::Drop(_) => *self = Image::default(),
        }
    }

    /// The batch that holds `offset`.
    #[must_use]
    pub fn batch_with(&self, offset: Offset) -> Option<&Batch> {
        let batches = if offset < self.start { &self.live } else { &self.batches };
        let (_, batch) = batches.range(..=offset).next_back()?;
        (batch.end() > offset).then_some(batch)
    }
}

/// The free space on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FreeSpace {
    /// Unlimited.
    Enough,
    /// Enough for mandatory writes. Publishes are refused before they are appended.
    Little,
    /// The disk is full: appended writes wait, and no sync covers them.
    None,
}

/// What a power loss destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The number of lost writes.
    pub writes: u64,
    /// Whether the first lost write reached the disk in part.
    pub torn: bool,
}

/// A data directory.
#[derive(Clone, Debug)]
pub struct Disk {
    /// The store id under which the log takes part in replication.
    store: StoreId,
    /// The synced data is corrupt and unusable.
    known_corrupt: bool,
    /// The synced data is corrupt, but that is not detected before the next start.
    silently_corrupt: bool,
    /// The corrupt log stays in use until another replica is known to be available.
    kept: bool,
    free_space: FreeSpace,
    synced: Image,
    written: VecDeque<Write>,
    /// Writes that the sync under way covers.
    syncing: Option<usize>,
}

impl Disk {
    #[must_use]
    pub fn new(store: StoreId) -> Disk {
        let synced = Image::default();
        Disk {
            store,
            known_corrupt: false,
            silently_corrupt: false,
            kept: false,
            free_space: FreeSpace::Enough,
            synced,
            written: VecDeque::new(),
            syncing: None,
        }
    }

    /// Corrupts the synced data, and a read detects it.
    pub fn corrupt_log(&mut self) {
        self.known_corrupt = true;
    }

    /// Corrupts the synced data, undetected until the next start.
    pub fn corrupt_undetected(&mut self) {
        self.silently_corrupt = true;
    }

    /// Whether the data is corrupt, detected or not. Even a log that is kept may be discarded at
    /// any time.
    #[must_use]
    pub fn is_corrupt(&self) -> bool {
        self.known_corrupt || self.silently_corrupt
    }

    /// Sets whether a corrupt log stays in use.
    pub fn keep_corrupt(&mut self, kept: bool) {
        self.kept = self.known_corrupt && kept;
    }

    /// Whether the synced data is available to the broker.
    #[must_use]
    pub fn holds(&self) -> bool {
        !self.is_corrupt() || self.kept
    }

    /// Verifies the log, as a starting broker does. Returns whether it found corruption.
    ///
    /// # Panics
    /// If a batch with a flipped bit decodes.
    pub fn verify_at_start(&mut self, random: &mut Random) -> bool {
        let found = std::mem::take(&mut self.silently_corrupt) && !self.known_corrupt;
        if found {
            let batches: Vec<&Batch> = self.synced.batches.values().collect();
            if let Some(batch) = random.pick(&batches) {
                let mut bytes = batch.bytes().to_vec();
                let bit = random.between(0, bytes.len() as u64 * 8 - 1) as usize;
                bytes[bit / 8] ^= 1 << (bit % 8);
                expect_refused(bytes, "a bit flip was not detected");
            }
            self.known_corrupt = true;
        }
        found
    }

    /// Simulates another program filling the disk or freeing space.
    pub fn set_free_space(&mut self, free_space: FreeSpace) {
        self.free_space = free_space;
    }

    /// Whether publishes are to be refused.
    #[must_use]
    pub fn is_low(&self) -> bool {
        self.free_space > FreeSpace::Enough
    }

    /// Whether the disk holds a log, even a corrupt one.
    #[must_use]
    pub fn has_log(&self) -> bool {
        self.known_corrupt || self.synced.end > Offset(0)
    }

    #[must_use]
    pub fn is_known_corrupt(&self) -> bool {
        self.known_corrupt
    }

    /// The log's store id, or `None` until a corrupt log has been rebuilt.
    #[must_use]
    pub fn store(&self) -> Option<StoreId> {
        (!self.known_corrupt || self.kept).then_some(self.store)
    }

    /// The store id of the log that is being written, even if that id is not durable yet.
    #[must_use]
    pub fn coming_store(&self) -> Option<StoreId> {
        let written = self.written.iter().rev().find_map(|write| match write {
            Write::Replace(_, store) | Write::Drop(store) => Some(*store),
            Write::Append(_) | Write::Truncate(_) | Write::Checkpoint(_) | Write::Clean { .. } => {
                None
            }
        });
        written.or_else(|| self.store())
    }

    pub fn write(&mut self, write: Write) {
        self.written.push_back(write);
    }

    /// Records a write as durable without a sync. A full broker's journal has its own disk, and
    /// this one mirrors what the journal reported durable.
    pub fn record_durable(&mut self, write: &Write) {
        self.reached(write);
    }

    /// The free space.
    #[must_use]
    pub fn free_space(&self) -> FreeSpace {
        self.free_space
    }

    /// Starts a sync of all writes, unless one is running, nothing is unsynced or the disk is full.
    pub fn begin_sync(&mut self) -> bool {
        let begins =
            self.syncing.is_none() && !self.written.is_empty() && self.free_space < FreeSpace::None;
        if begins {
            self.syncing = Some(self.written.len());
        }
        begins
    }

    /// Completes the running sync and returns the writes that it covered.
    pub fn end_sync(&mut self) -> Vec<Write> {
        let covered = self.syncing.take().unwrap_or(0);
        let done: Vec<Write> = self.written.drain(..covered).collect();
        for write in &done {
            self.reached(write);
        }
        done
    }

    /// The durable end of the log that the process sees. It stops at an unsynced truncation,
    /// because the data written after that differs from what was synced at those offsets.
    #[must_use]
    pub fn durable(&self) -> Offset {
        let cuts = self.written.iter().filter_map(|write| match write {
            Write::Truncate(to) => Some(*to),
            Write::Drop(_) => Some(Offset(0)),
            Write::Append(_) | Write::Checkpoint(_) | Write::Clean { .. } | Write::Replace(..) => {
                None
            }
        });
        cuts.fold(self.synced.end, Offset::min)
    }

    /// The data that is certain to survive a power loss now.
    #[must_use]
    pub fn synced(&self) -> &Image {
        &self.synced
    }

    /// A checksum of all durable bytes.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        let Image { batches, live, checkpoint, .. } = &self.synced;
        let batches = live.values().chain(batches.values()).map(|batch| &batch.bytes()[..]);
        let states = checkpoint.iter().map(|kept| &kept.state[..]);
        batches.chain(states).fold(0, crc32c::crc32c_append)
    }

    /// Crashes the disk. A random prefix of the unsynced writes survives, and the next may be torn.
    ///
    /// # Panics
    /// If a torn batch decodes.
    pub fn crash(&mut self, random: &mut Random) -> Loss {
        let survive = random.between(0, self.written.len() as u64) as usize;
        let written = std::mem::take(&mut self.written);
        for write in written.iter().take(survive) {
            self.reached(write);
        }
        self.syncing = None;
        let torn = match written.get(survive) {
            Some(Write::Append(batch)) => {
                // The tail keeps the previous contents: zeros, or older data.
                let mut bytes = batch.bytes().to_vec();
                let from = random.between(1, bytes.len() as u64 - 1) as usize;
                let filled = if random.chance(50) { 0 } else { 0xa5 };
                bytes[from..].iter_mut().for_each(|byte| *byte = filled);
                if bytes != batch.bytes()[..] {
                    expect_refused(bytes, "a torn write was not detected");
                }
                true
            }
            _ => false,
        };
        Loss { writes: (written.len() - survive) as u64, torn }
    }

    fn reached(&mut self, write: &Write) {
        self.synced.apply(write);
        if let Write::Replace(_, store) | Write::Drop(store) = write {
            (self.store, self.known_corrupt, self.silently_corrupt) = (*store, false, false);
            self.kept = false;
        }
    }
}

/// Asserts that corrupt bytes do not decode as a batch, which the journal relies on.
fn expect_refused(bytes: Vec<u8>, why: &str) {
    if let Ok(batch) = Batch::decode(&mut bytes::Bytes::from(bytes)) {
        panic!("{why}: {batch:?}");
    }
}

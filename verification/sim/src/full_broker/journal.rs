//! A full broker's data directory and journal: the production format on an in-memory disk, whose
//! syncs complete on the simulator's schedule.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bellwether_journal::disk::crash::CrashDisk;
use bellwether_journal::{DataDir, Journal, JournalConfig, Logs, RecoveredLog, SteppedJournal};
use bellwether_protocol::ids::{BrokerId, StoreId};
use bellwether_shard::shard::log_check::{ReplayCheck, check_logs};

use super::ports::Requests;
use crate::disk::FreeSpace;
use crate::random::Random;

/// A broker's disk contents, which outlive its process.
#[derive(Clone, Debug)]
pub struct Store {
    pub(super) id: StoreId,
    pub(super) disk: CrashDisk,
    /// The operator has given up the messages that the replica cannot set aside.
    pub(super) is_discard_ordered: bool,
    /// The capacity that remains when all faults have ended.
    limit: Option<u64>,
}

/// The free space below which publishes are refused.
const LOW_BYTES: u64 = 192 * 1024;

/// Limits so small that a history fills and frees many segments, and misses the cache.
fn config() -> JournalConfig {
    const KIB: u64 = 1024;
    JournalConfig {
        segment_bytes: 96 * KIB,
        dead_bytes_max: 32 * KIB,
        cache_bytes: 8 * KIB,
        // Another value would change the cache misses, and so the history of each pinned seed.
        cached_batch_overhead: 128,
        waiting_bytes_max: 48 * KIB,
        checkpoint_bytes: 12 * KIB,
        checkpoint_batches: 100,
        disk_low_bytes: LOW_BYTES,
        disk_warn_bytes: 0,
        ..JournalConfig::new("/store")
    }
}

impl Store {
    /// An empty data directory with this identity.
    pub(crate) fn empty(broker: BrokerId, id: StoreId) -> Store {
        let disk = CrashDisk::default();
        DataDir::initialize(&disk, broker, id).expect("an empty disk can be initialized");
        Store { id, disk, is_discard_ordered: false, limit: None }
    }

    /// Opens the journal, as a starting process does.
    pub(super) fn open(
        &self,
        broker: BrokerId,
        now: Instant,
        asked: Arc<Requests>,
    ) -> (Logs, Vec<RecoveredLog>, SteppedJournal) {
        let disk = Arc::new(self.disk.clone());
        let (mut journal, mut recovered) =
            Journal::open_on(disk, config(), broker).expect("the journal opens after a crash");
        check_logs(&mut journal, &mut recovered, ReplayCheck::KnownLosses).expect("reads succeed");
        assert_eq!(journal.data_dir().id(), self.id, "the store id changed");
        let notify = move |_| asked.woken.store(true, Relaxed);
        let started = journal.start_stepped(1, |_| 0, notify, now);
        let (mut logs, steps) = started.expect("there is space for a segment");
        (logs.pop().expect("one shard"), recovered, steps)
    }

    /// Simulates another program filling the disk or freeing space. The journal keeps its reserve.
    pub(super) fn set_free_space(&self, free_space: FreeSpace) {
        let capacity = match free_space {
            FreeSpace::Enough => None,
            FreeSpace::Little => Some(self.disk.used() + LOW_BYTES - 1),
            FreeSpace::None => Some(self.disk.used()),
        };
        self.disk.set_capacity(capacity.into_iter().chain(self.limit).min());
    }

    /// Limits the disk to what is in use, and returns the limit. It leaves what a journal with
    /// `retained` bytes of messages needs in order to accept publishes: the current segment, two spares,
    /// and one for what compaction leaves.
    pub(crate) fn limit_for_good(&mut self, retained: u64) -> u64 {
        let needed = 4 * config().segment_bytes + LOW_BYTES + 2 * retained;
        *self.limit.get_or_insert(self.disk.used().max(needed))
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// A checksum of all bytes in the store.
    pub(crate) fn checksum(&self) -> u32 {
        self.disk.checksum()
    }

    /// The next sync fails.
    pub(super) fn fail_next_sync(&self) {
        self.disk.fail_next_sync();
    }

    /// The store after a crash: all synced data, and a random part of the rest, torn anywhere.
    pub(crate) fn crashed(&self, random: &mut Random) -> Store {
        let store = Store { disk: self.disk.image(random.number()), ..*self };
        store.set_free_space(FreeSpace::Enough);
        store
    }
}

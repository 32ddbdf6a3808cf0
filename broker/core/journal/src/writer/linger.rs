//! The group commit delay for settles. A publish that just misses a settle's sync has to wait for
//! two, and pipelined acks would each take a sync of their own.
//!
//! The delay only costs time if nothing follows, as when a worker waits for its ack's commit. So
//! settles linger only if more work arrived while the last group of settles was being synced.

use std::time::Duration;

use crate::shared::{Shared, Work};

/// One step of the delay. About one confirm round trip on fast disks.
const LINGER_STEP: Duration = Duration::from_micros(500);
/// The delay goes on for at most this many steps, while each brings more settles.
const LINGER_STEPS_MAX: usize = 4;

#[derive(Default)]
pub struct SettleLinger {
    enabled: bool,
}

impl SettleLinger {
    /// Waits briefly for more work if `work` holds only settles, and adds it.
    pub fn wait(&self, shared: &Shared, work: &mut Vec<Work>) {
        let mut seen = 0;
        for _ in 0..LINGER_STEPS_MAX {
            if !self.enabled || seen == work.len() || !work.iter().all(Work::can_wait) {
                return;
            }
            seen = work.len();
            shared.wait_for_urgent_work(LINGER_STEP);
            work.append(&mut shared.take_work(Duration::ZERO).0);
        }
    }

    /// Call it after the sync of a group that held only settles.
    pub fn settles_synced(&mut self, shared: &Shared) {
        self.enabled = shared.has_work();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bellwether_log::RecordKind::{self, Enqueue, Settle};
    use bellwether_protocol::ids::StoreId;
    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;
    use crate::JournalConfig;
    use crate::format::{EntryHeader, Stamp, entry};
    use crate::shared::Entry;

    fn entries(record: RecordKind) -> Work {
        let header = EntryHeader { record_kind: record as u8, ..entry() };
        Work::Entries { shard: 0, entries: vec![Entry { header, payload: Bytes::new() }] }
    }

    fn inbox_with(next: Option<RecordKind>) -> Arc<Shared> {
        let (store, config) = (StoreId(Uuid::nil()), JournalConfig::new(""));
        let shared = Shared::new(1, Box::new(|_| {}), store, Stamp(1), &config, Arc::default());
        next.into_iter().for_each(|record| shared.send(entries(record)));
        shared
    }

    /// The size of a group that starts with `first` while `next` arrives.
    fn group_size(linger: &SettleLinger, first: RecordKind, next: RecordKind) -> usize {
        let mut work = vec![entries(first)];
        linger.wait(&inbox_with(Some(next)), &mut work);
        work.len()
    }

    #[test]
    fn settles_linger_only_if_work_arrived_during_their_last_sync() {
        let mut linger = SettleLinger::default();
        for (arrived, size) in [(Some(Enqueue), 2), (None, 1), (Some(Settle), 2)] {
            linger.settles_synced(&inbox_with(arrived));
            assert_eq!(group_size(&linger, Settle, Enqueue), size);
            assert_eq!(group_size(&linger, Settle, Settle), size);
            assert_eq!(group_size(&linger, Enqueue, Enqueue), 1, "publishes never wait");
        }
    }
}

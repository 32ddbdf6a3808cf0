//! The group commit delay for settles. A consumer's settle and the next publish tend to arrive
//! almost together, and a publish that just misses the settle's sync has to wait for two.
//!
//! The delay only costs time if no publish follows, as when a worker drains a backlog or waits for
//! its ack before it publishes. So it starts once a publish has waited behind settles, and ends
//! when it expires without one.

use std::time::Duration;

use crate::shared::{Shared, Work};

/// The longest delay. About one confirm round trip on fast disks.
const LINGER_MAX: Duration = Duration::from_micros(500);

#[derive(Default)]
pub struct SettleLinger {
    enabled: bool,
}

impl SettleLinger {
    /// Waits briefly for more work if `work` holds only settles, and adds it.
    pub fn wait(&mut self, shared: &Shared, work: &mut Vec<Work>) {
        if self.enabled && work.iter().all(Work::can_wait) {
            self.enabled = shared.wait_for_urgent_work(LINGER_MAX);
            work.append(&mut shared.take_work(Duration::ZERO).0);
        }
    }

    /// Call it after the sync of a group that held only settles.
    pub fn settles_synced(&mut self, shared: &Shared) {
        self.enabled |= shared.wait_for_urgent_work(Duration::ZERO);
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
    fn group_size(linger: &mut SettleLinger, first: RecordKind, next: Option<RecordKind>) -> usize {
        let mut work = vec![entries(first)];
        linger.wait(&inbox_with(next), &mut work);
        work.len()
    }

    #[test]
    fn settles_linger_from_a_delayed_publish_until_none_follows() {
        let mut linger = SettleLinger::default();
        linger.settles_synced(&inbox_with(Some(Settle)));
        assert_eq!(group_size(&mut linger, Settle, Some(Enqueue)), 1);

        linger.settles_synced(&inbox_with(Some(Enqueue)));
        assert_eq!(group_size(&mut linger, Enqueue, Some(Enqueue)), 1, "publishes never wait");
        assert_eq!(group_size(&mut linger, Settle, Some(Enqueue)), 2);
        assert_eq!(group_size(&mut linger, Settle, Some(Enqueue)), 2);

        assert_eq!(group_size(&mut linger, Settle, None), 1);
        assert_eq!(group_size(&mut linger, Settle, Some(Enqueue)), 1);
    }
}

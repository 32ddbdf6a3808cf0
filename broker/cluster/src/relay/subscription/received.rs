//! The message ids that one client connection has received, from any queue. They decide whether its
//! publishes are retries (guarantee G26).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::deduplication::ReceivedIds;
use bellwether_protocol::message::MessageBlock;
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use bellwether_telemetry::metrics::Metrics;
use bytes::Bytes;

/// A full record takes about 80 KiB.
const IDS_MAX: usize = 14_000;

/// How much earlier than this broker a queue's leader may have read a policy.
const CATALOG_LAG_MAX: Duration = Duration::from_secs(10);

pub(super) struct Received {
    ids: ReceivedIds,
    charge: Option<MemoryCharge>,
    /// The last delivery while no queue of the virtual host was known to check ids.
    unrecorded_at: Option<Instant>,
}

impl Default for Received {
    fn default() -> Received {
        Received { ids: ReceivedIds::new(IDS_MAX), charge: None, unrecorded_at: None }
    }
}

impl Received {
    pub fn add(&mut self, messages: &MessageBlock, metrics: &Arc<Metrics>) {
        self.ids.add(messages);
        self.account(metrics);
    }

    pub fn add_one(&mut self, headers: &Bytes, metrics: &Arc<Metrics>) {
        self.ids.add_one(headers);
        self.account(metrics);
    }

    fn account(&mut self, metrics: &Arc<Metrics>) {
        let charge =
            self.charge.get_or_insert_with(|| MemoryCharge::new(metrics, Pool::Outboxes, 0));
        // An idle connection keeps its record, so records must leave room for deliveries.
        let memory = &metrics.memory;
        let half = memory.limit_of(Pool::Outboxes).map_or(u64::MAX, |limit| limit / 2);
        if self.ids.memory_bytes() > charge.bytes() && memory.held(Pool::Outboxes).get() > half {
            self.ids.become_unsure();
        }
        charge.set(self.ids.memory_bytes());
    }

    pub fn note_unrecorded(&mut self, now: Instant) {
        self.unrecorded_at = Some(now);
    }

    /// `checked_since` tells since when this broker knows of a queue that checks ids. Shortly
    /// before, that queue may already have stored the key of a message that was delivered without a
    /// record.
    pub fn may_include(
        &mut self,
        headers: &Bytes,
        checked_since: impl FnOnce() -> Option<Instant>,
    ) -> bool {
        if let Some(at) = self.unrecorded_at.take()
            && checked_since().is_none_or(|since| since <= at + CATALOG_LAG_MAX)
        {
            self.ids.become_unsure();
            self.charge = None;
        }
        self.ids.may_include(headers)
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::headers::{HeaderValue, Headers};

    use super::*;

    #[test]
    fn only_a_delivery_just_before_the_policy_makes_the_record_unsure() {
        let id = Headers([("x-message-id".to_owned(), HeaderValue::UInt(1))].into());
        let delivered = Instant::now();
        for (seconds_later, is_unsure) in [(9, true), (11, false)] {
            let mut received = Received::default();
            received.note_unrecorded(delivered);
            let since = || Some(delivered + Duration::from_secs(seconds_later));
            assert_eq!(received.may_include(&id.encode().unwrap(), since), is_unsure);
        }
    }
}

//! The deduplication marks that one client connection has received, with their memory (G26).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bellwether_protocol::deduplication::ReceivedMarks;
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use bellwether_telemetry::metrics::Metrics;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::Shared;

/// A mark outlasts its message by at least this many others. They take up to 1.4 MiB.
const SPARE_MARKS: usize = 10_000;

/// The same while the `outboxes` pool is half full.
const SPARE_MARKS_LOW_MEMORY: usize = 100;

/// A subscription and one of its delivery ids. The default is never held.
#[derive(Clone, Default)]
pub(super) struct DeliveryRef {
    pub subscription: Weak<Shared>,
    pub id: u64,
}

impl DeliveryRef {
    fn is_held(&self) -> bool {
        let Some(subscription) = self.subscription.upgrade() else { return false };
        subscription.read(|state| state.offsets_of(self.id..self.id + 1).next().is_some())
    }
}

#[derive(Default)]
pub(super) struct ConnectionMarks {
    /// Spares most connections a lock for each publish.
    has_any: AtomicBool,
    record: Mutex<Record>,
}

#[derive(Default)]
struct Record {
    marks: ReceivedMarks<DeliveryRef>,
    charge: Option<MemoryCharge>,
}

impl ConnectionMarks {
    /// The caller must not have locked a subscription.
    pub fn add(&self, headers: &Bytes, delivery: &DeliveryRef, metrics: &Arc<Metrics>) {
        let Record { marks, charge } = &mut *self.lock();
        marks.add(headers, delivery);
        if marks.memory_bytes() == 0 {
            return;
        }
        self.has_any.store(true, Ordering::Release);
        // An idle connection keeps its record, so records must leave room for deliveries.
        let memory = &metrics.memory;
        let half = memory.limit_of(Pool::Outboxes).map_or(u64::MAX, |limit| limit / 2);
        let is_memory_low = memory.held(Pool::Outboxes).get() > half;
        let spare = if is_memory_low { SPARE_MARKS_LOW_MEMORY } else { SPARE_MARKS };
        if marks.is_due_for_pruning(spare) {
            marks.prune(spare, DeliveryRef::is_held);
        }
        let charge = charge.get_or_insert_with(|| MemoryCharge::new(metrics, Pool::Outboxes, 0));
        charge.set(marks.memory_bytes());
    }

    pub fn recall(&self, headers: &[u8]) -> Option<Bytes> {
        if !self.has_any.load(Ordering::Acquire) {
            return None;
        }
        self.lock().marks.recall(headers, DeliveryRef::is_held)
    }

    fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock()
    }
}

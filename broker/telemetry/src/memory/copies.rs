//! Copies of publishes. A publish holds its messages once, but each queue gets a copy of its own,
//! in a batch or in a forward. A copy is counted from its dispatch until the leader's outcome, so
//! it also stands for the copies on that queue's other replicas.
//!
//! *Invariant:* the copies of a publish are no larger than the publish, plus what it has got from a
//! budget that all fanouts share. So a fanout advances by at least one queue at a time. A publish's
//! own copy waits only for copies that leaders have been sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use super::intake::{
    LARGE_MESSAGE_BYTES, SENT_COPIES_PERCENT, SMALL_MESSAGE_BYTES_MAX, is_at_reserve_with,
};
use super::{MemoryRetry, Pool};
use crate::metrics::{Gauge, Metrics};

/// The bytes of a broker's copies.
#[derive(Debug, Default)]
pub struct CopyTotals {
    /// The copies within the size of their publishes.
    pub(super) own: Gauge,
    /// The large ones among `own`.
    pub(super) large: Gauge,
    /// The copies from the shared budget.
    shared: Gauge,
    waits: Gauge,
    stored: Gauge,
    awaited_fanouts: Gauge,
    is_stopping: AtomicBool,
}

impl CopyTotals {
    /// How often a copy has been made to wait.
    #[must_use]
    pub fn waits(&self) -> u64 {
        self.waits.get()
    }

    /// How many copies of fanouts have been [stored](CopyCharge::stored).
    #[must_use]
    pub fn stored(&self) -> u64 {
        self.stored.get()
    }

    /// Leaves the fanouts that begin from now on out of [`CopyTotals::awaited_fanouts`].
    pub fn begin_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// The unfinished fanouts that a stopping broker waits for.
    #[must_use]
    pub fn awaited_fanouts(&self) -> u64 {
        self.awaited_fanouts.get()
    }
}

/// The copies of one publish.
#[derive(Debug)]
pub struct Copies {
    metrics: Arc<Metrics>,
    publish_bytes: u64,
    /// Only the publisher's task changes it.
    own: Gauge,
    is_fanout: bool,
    is_awaited: bool,
}

/// One copy, which is counted until this is dropped.
#[derive(Debug)]
pub struct CopyCharge(Option<Charged>);

#[derive(Debug)]
struct Charged {
    of: Arc<Copies>,
    bytes: u64,
    is_own: bool,
}

impl Copies {
    /// `None` if all copies together are too small to count.
    #[must_use]
    pub fn of(metrics: &Arc<Metrics>, publish_bytes: u64, queues: usize) -> Option<Arc<Copies>> {
        if publish_bytes.saturating_mul(queues as u64) <= SMALL_MESSAGE_BYTES_MAX {
            return None;
        }
        let (totals, is_fanout) = (&metrics.memory.copies, queues > 1);
        let is_awaited = is_fanout && !totals.is_stopping.load(Ordering::Relaxed);
        if is_awaited {
            totals.awaited_fanouts.add(1);
        }
        let (metrics, own) = (Arc::clone(metrics), Gauge::default());
        Some(Arc::new(Copies { metrics, publish_bytes, own, is_fanout, is_awaited }))
    }

    /// Counts a copy of `bytes`. `None` if it must wait.
    #[inline]
    #[must_use]
    pub fn take(copies: Option<&Arc<Copies>>, bytes: u64) -> Option<CopyCharge> {
        let Some(copies) = copies else { return Some(CopyCharge(None)) };
        let own = copies.own.get();
        let is_own = own == 0 || own + bytes <= copies.publish_bytes;
        let fits = if is_own { copies.fits_own(bytes) } else { copies.fits_shared_budget(bytes) };
        if !fits {
            copies.metrics.memory.copies.waits.add(1);
            return None;
        }
        let charged = Charged { of: Arc::clone(copies), bytes, is_own };
        charged.count(Gauge::add);
        Some(CopyCharge(Some(charged)))
    }

    /// When to ask again for a copy that must wait, unless an outcome of its publisher comes first.
    pub fn retry_at(&self, retry: &mut MemoryRetry, now: Instant) -> Instant {
        retry.next(&self.metrics.memory, now)
    }

    /// The publishes that have waited for a queue would otherwise all be copied when it is back. A
    /// message that fills the share alone always goes alone, because its leader may get one from
    /// every broker.
    fn fits_own(&self, bytes: u64) -> bool {
        let memory = &self.metrics.memory;
        let (all, large) = (memory.copies.own.get(), memory.copies.large.get());
        let of_its_size =
            if bytes > LARGE_MESSAGE_BYTES { large } else { all.saturating_sub(large) };
        let Some(limit) = memory.total_limit() else { return true };
        let share = limit / 100 * SENT_COPIES_PERCENT;
        of_its_size < share || bytes < share && !is_at_reserve_with(&self.metrics, all + bytes)
    }

    /// Large copies leave a quarter of the budget to smaller ones.
    fn fits_shared_budget(&self, bytes: u64) -> bool {
        let memory = &self.metrics.memory;
        memory.limit_of(Pool::Journal).is_none_or(|budget| {
            memory.copies.shared.get() + bytes + (8 * bytes).min(budget / 4) <= budget
        })
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        if self.is_awaited {
            self.metrics.memory.copies.awaited_fanouts.subtract(1);
        }
    }
}

impl CopyCharge {
    /// Notes that the queue has stored the copy.
    pub fn stored(self) {
        if let Some(charged) = self.0.as_ref().filter(|charged| charged.of.is_fanout) {
            charged.of.metrics.memory.copies.stored.add(1);
        }
    }
}

impl Charged {
    fn count(&self, change: fn(&Gauge, u64)) {
        let totals = &self.of.metrics.memory.copies;
        if !self.is_own {
            return change(&totals.shared, self.bytes);
        }
        change(&self.of.own, self.bytes);
        change(&totals.own, self.bytes);
        if self.bytes > LARGE_MESSAGE_BYTES {
            change(&totals.large, self.bytes);
        }
    }
}

impl Drop for CopyCharge {
    fn drop(&mut self) {
        if let Some(charged) = &self.0 {
            charged.count(Gauge::subtract);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MIB, PoolLimits};
    use super::*;

    /// Its fanouts share 10 MiB.
    fn broker() -> Arc<Metrics> {
        let metrics = Arc::<Metrics>::default();
        metrics.memory.set_limits(PoolLimits::split(100 * MIB, MIB, MIB));
        metrics
    }

    fn take_all(metrics: &Arc<Metrics>, bytes: u64, queues: usize) -> Vec<CopyCharge> {
        let copies = Copies::of(metrics, bytes, queues);
        (0..queues).map_while(|_| Copies::take(copies.as_ref(), bytes)).collect()
    }

    #[test]
    fn fanouts_share_one_budget_and_each_keeps_a_copy_of_its_own() {
        let metrics = broker();
        let first = take_all(&metrics, MIB, 100);
        assert_eq!(first.len(), 1 + 7);
        assert_eq!(take_all(&metrics, MIB, 100).len(), 1);
        assert_eq!(take_all(&metrics, 1024, 1_000).len(), 1_000, "small copies have room");
        drop(first);
        assert_eq!(take_all(&metrics, MIB, 100).len(), 1 + 7);
        let CopyTotals { own, large, shared, .. } = &metrics.memory.copies;
        assert_eq!([own, large, shared].map(Gauge::get), [0; 3]);
    }

    #[test]
    fn a_stop_awaits_only_the_fanouts_that_began_before_it() {
        let metrics = broker();
        let totals = &metrics.memory.copies;
        let (early, _single) = (take_all(&metrics, MIB, 2), take_all(&metrics, MIB, 1));
        totals.begin_stop();
        let _late = take_all(&metrics, MIB, 2);
        assert_eq!(totals.awaited_fanouts(), 1);
        early.into_iter().for_each(CopyCharge::stored);
        assert_eq!((totals.awaited_fanouts(), totals.stored()), (0, 2));
    }

    #[test]
    fn publishes_that_fill_the_broker_are_sent_a_few_at_a_time() {
        let metrics = broker();
        let send = |bytes| Vec::from_iter((0..20).flat_map(|_| take_all(&metrics, bytes, 1)));
        metrics.publish_bytes_in_flight.set(40 * MIB);
        assert_eq!(send(MIB).len(), 20);
        assert_eq!(send(16 * MIB).len(), 1);
        metrics.publish_bytes_in_flight.set(75 * MIB);
        let large = send(MIB);
        assert_eq!((large.len(), send(MIB / 8).len()), (10, 20));
    }

    #[test]
    fn a_message_beyond_the_budget_goes_to_one_queue_at_a_time() {
        let copies = Copies::of(&broker(), 16 * MIB, 1_000);
        for _ in 0..1_000 {
            let _sent = Copies::take(copies.as_ref(), 16 * MIB).unwrap();
            assert!(Copies::take(copies.as_ref(), 16 * MIB).is_none());
        }
    }
}

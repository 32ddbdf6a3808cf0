//! Delivery permits: the broker-wide bound on messages that are being read for clients or wait for
//! them. A consumer needs a permit before each read, and waits in line while there is none.
//!
//! *Invariant:* the outbox pool and the reads in progress stay below a ceiling, which one delivery
//! per shard may cross. Small deliveries have a higher ceiling and their own line, so that readers
//! of large messages do not hold them up.

use std::collections::VecDeque;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{KIB, Memory, Pool};
use crate::metrics::Gauge;

/// The largest delivery that counts as small.
const SMALL_BYTES_MAX: u64 = 64 * KIB;

/// The least that a called consumer is expected to take: one slice of a batch.
const EXPECTED_BYTES_MIN: u64 = 16 * KIB;

/// How often free memory is looked for while anyone waits. Releasing memory then costs no wake-up.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// A consumer that can wait for a permit.
pub trait PermitWaiter: Send + Sync {
    fn place(&self) -> &PlaceInLine;
    /// Makes the consumer ask for a permit again. Must not block.
    fn resume(&self);
}

/// Where a consumer stands. Being called reserves nothing, so a consumer need not come back.
#[derive(Debug, Default)]
pub struct PlaceInLine {
    is_waiting: AtomicBool,
    is_called: AtomicBool,
}

/// The classes of deliveries, each with a ceiling and a line of its own.
#[derive(Clone, Copy, Debug)]
pub enum DeliverySize {
    Large,
    Small,
}

/// The state of the permits, apart from the outbox pool itself.
#[derive(Debug, Default)]
pub struct Permits {
    /// Bytes of permitted disk reads that have not finished.
    pub reading: Gauge,
    /// The part of the outbox pool that waits for relay connections.
    pub relayed: Gauge,
    lines: [Line; 2],
    joined: Notify,
    /// Someone has waited since the last check for stalled clients.
    has_waited: AtomicBool,
}

/// A waiting consumer, and the bytes that it asked for.
type Entry = (Weak<dyn PermitWaiter>, u64);

/// Holds each consumer at most once.
#[derive(Debug, Default)]
struct Line {
    entries: Mutex<VecDeque<Entry>>,
    /// The number of entries, readable without the lock.
    length: Gauge,
}

impl Memory {
    /// Whether `bytes` may be read for `consumer` now. If not, it is resumed in its turn. `weak`
    /// refers to the same consumer.
    pub fn permit_delivery<W: PermitWaiter + 'static>(
        &self,
        (consumer, weak): (&W, &Weak<W>),
        bytes: u64,
    ) -> bool {
        let (size, place) = (DeliverySize::of(bytes), consumer.place());
        let line = &self.permits.lines[size as usize];
        let is_called = place.is_called.load(Ordering::Acquire)
            && place.is_called.swap(false, Ordering::AcqRel);
        if (is_called || line.length.get() == 0) && self.headroom(size) > 0 {
            return true;
        }
        if !place.is_waiting.swap(true, Ordering::AcqRel) {
            line.join((Weak::<W>::clone(weak), bytes), is_called);
            self.permits.joined.notify_one();
        }
        false
    }

    /// The room for deliveries from other brokers. What this broker relays to others does not
    /// count, or two brokers could wait for each other.
    #[must_use]
    pub fn headroom_for_relayed(&self, size: DeliverySize) -> u64 {
        let held = self.held(Pool::Outboxes).get().saturating_sub(self.permits.relayed.get());
        self.ceiling(size).saturating_sub(held)
    }

    /// Notes that a delivery waits for memory, here or at another broker.
    pub fn note_waiting_delivery(&self) {
        self.permits.has_waited.store(true, Ordering::Relaxed);
    }

    /// Calls waiting consumers as memory becomes free. Never returns.
    pub(super) async fn grant_permits(&self) {
        loop {
            self.permits.joined.notified().await;
            while self.waiting_consumers() > 0 {
                self.note_waiting_delivery();
                tokio::time::sleep(RETRY_INTERVAL).await;
                self.call_waiting_consumers();
            }
        }
    }

    /// Resumes as many consumers as the free memory can serve.
    pub fn call_waiting_consumers(&self) {
        for size in DeliverySize::ALL {
            let mut headroom = self.headroom(size);
            while headroom > 0
                && let Some((consumer, bytes)) = self.permits.lines[size as usize].pop()
            {
                let Some(consumer) = consumer.upgrade() else { continue };
                headroom = headroom.saturating_sub(bytes.max(EXPECTED_BYTES_MIN));
                consumer.place().is_called.store(true, Ordering::Release);
                consumer.place().is_waiting.store(false, Ordering::Release);
                consumer.resume();
            }
        }
    }

    pub(super) fn waiting_consumers(&self) -> u64 {
        self.permits.lines.iter().map(|line| line.length.get()).sum()
    }

    /// Whether unread output has kept a delivery waiting since the last call.
    pub(super) fn take_delivery_pressure(&self) -> bool {
        self.permits.has_waited.swap(false, Ordering::Relaxed)
            && self.held(Pool::Outboxes).get() >= self.ceiling(DeliverySize::Large)
    }

    fn headroom(&self, size: DeliverySize) -> u64 {
        let used = self.held(Pool::Outboxes).get() + self.permits.reading.get();
        self.ceiling(size).saturating_sub(used)
    }

    /// Reply queues and idle write buffers may fill the pool to its limit for good, so both
    /// ceilings lie above it. They leave room for a full cache and for the consumers themselves.
    fn ceiling(&self, size: DeliverySize) -> u64 {
        self.limit_of(Pool::Outboxes).map_or(u64::MAX, |limit| match size {
            DeliverySize::Large => limit / 3 * 4,
            DeliverySize::Small => limit / 3 * 5,
        })
    }
}

impl DeliverySize {
    /// Each is at the index of its number.
    pub const ALL: [DeliverySize; 2] = [DeliverySize::Large, DeliverySize::Small];

    #[must_use]
    pub fn of(bytes: u64) -> DeliverySize {
        if bytes <= SMALL_BYTES_MAX { DeliverySize::Small } else { DeliverySize::Large }
    }
}

impl Line {
    fn join(&self, entry: Entry, at_front: bool) {
        let mut entries = self.lock();
        if entries.len() == entries.capacity() {
            entries.retain(|(consumer, _)| consumer.strong_count() > 0);
        }
        match at_front {
            true => entries.push_front(entry),
            false => entries.push_back(entry),
        }
        self.length.set(entries.len() as u64);
    }

    fn pop(&self) -> Option<Entry> {
        let mut entries = self.lock();
        let first = entries.pop_front();
        self.length.set(entries.len() as u64);
        first
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Entry>> {
        self.entries.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{MIB, PoolLimits};
    use super::*;

    #[derive(Default)]
    struct Consumer(PlaceInLine, Gauge);

    impl PermitWaiter for Consumer {
        fn place(&self) -> &PlaceInLine {
            &self.0
        }

        fn resume(&self) {
            self.1.add(1);
        }
    }

    /// The ceilings are 20 and 25 MiB.
    fn holding(bytes: u64) -> Memory {
        let memory = Memory::default();
        memory.set_limits(PoolLimits::split(100 * MIB, MIB, MIB));
        memory.held(Pool::Outboxes).set(bytes);
        memory
    }

    fn asks(memory: &Memory, consumer: &Arc<Consumer>, bytes: u64) -> bool {
        memory.permit_delivery((&**consumer, &Arc::downgrade(consumer)), bytes)
    }

    #[test]
    fn small_deliveries_pass_waiting_large_ones_up_to_their_own_ceiling() {
        let (memory, large, small) = (holding(20 * MIB), Arc::default(), Arc::default());
        assert!(!asks(&memory, &large, MIB));
        assert!(asks(&memory, &small, 100));
        memory.permits.reading.set(5 * MIB);
        assert!(!asks(&memory, &small, 100));
    }

    #[test]
    fn consumers_are_called_in_order_and_keep_their_place() {
        let memory = holding(20 * MIB);
        let all: [Arc<Consumer>; 3] = Default::default();
        let call = || {
            memory.call_waiting_consumers();
            all.each_ref().map(|one| one.1.get())
        };
        assert!(!asks(&memory, &Arc::default(), MIB), "this one leaves while it waits");
        assert!([0, 1, 0].iter().all(|at| !asks(&memory, &all[*at], MIB)));
        assert_eq!(call(), [0, 0, 0]);
        memory.held(Pool::Outboxes).set(19 * MIB);
        assert!(!asks(&memory, &all[2], MIB), "a newcomer must not overtake");
        assert_eq!(call(), [1, 0, 0]);
        memory.permits.reading.set(MIB);
        assert!(!asks(&memory, &all[0], MIB));
        memory.permits.reading.set(0);
        assert_eq!(call(), [2, 0, 0]);
        assert!(asks(&memory, &all[0], MIB));
        assert_eq!([call(), call(), call()], [[2, 1, 0], [2, 1, 1], [2, 1, 1]]);
    }

    #[test]
    fn deliveries_for_other_brokers_take_no_room_from_theirs() {
        let memory = holding(20 * MIB);
        assert_eq!(memory.headroom_for_relayed(DeliverySize::Large), 0);
        memory.permits.relayed.set(20 * MIB);
        assert!(memory.headroom_for_relayed(DeliverySize::Large) > 19 * MIB);
    }
}

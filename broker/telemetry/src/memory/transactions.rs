//! Open transactions. Waiting frees none of their memory, so when they have filled their pool, the
//! largest one ends.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{MemoryCharge, Pool, SMALL_MESSAGE_BYTES_MAX};
use crate::metrics::{Gauge, Metrics};

type Waker = Arc<dyn Fn() + Send + Sync>;

/// The transactions of a broker that are not small.
#[derive(Debug, Default)]
pub struct OpenTransactions(Mutex<Vec<Weak<Listed>>>);

struct Listed {
    bytes: Gauge,
    must_end: AtomicBool,
    wake: Waker,
}

/// The memory of one transaction, which is released on drop.
pub struct TransactionMemory {
    charge: MemoryCharge,
    listed: Option<Arc<Listed>>,
}

impl TransactionMemory {
    #[must_use]
    pub fn new(metrics: &Arc<Metrics>) -> TransactionMemory {
        TransactionMemory { charge: MemoryCharge::new(metrics, Pool::Connections, 0), listed: None }
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.charge.bytes()
    }

    /// Whether a smaller transaction has been given this one's memory.
    #[must_use]
    pub fn must_end(&self) -> bool {
        self.listed.as_ref().is_some_and(|listed| listed.must_end.load(Ordering::Relaxed))
    }

    /// Grows to `bytes`, unless there is no room and this is the largest transaction. The waker
    /// must make the owner check [`TransactionMemory::must_end`], and not block.
    pub fn grow(&mut self, bytes: u64, waker: impl FnOnce() -> Waker) -> bool {
        if bytes > SMALL_MESSAGE_BYTES_MAX {
            if self.must_end() || !self.make_room(bytes) {
                return false;
            }
            let open = &self.charge.metrics().memory.transactions;
            self.listed.get_or_insert_with(|| open.list(waker())).bytes.set(bytes);
        }
        self.charge.set(bytes);
        true
    }

    /// Releases `bytes`, because one of several transactions that are counted together has ended.
    /// The others need not end, unless they are chosen again.
    pub fn release(&mut self, bytes: u64) {
        let left = self.bytes() - bytes;
        self.charge.set(left);
        self.listed.take_if(|_| left <= SMALL_MESSAGE_BYTES_MAX);
        if let Some(listed) = &self.listed {
            listed.bytes.set(left);
            listed.must_end.store(false, Ordering::Relaxed);
        }
    }

    /// In a full pool, a transaction of `bytes` must fit once more into one and a half times the
    /// pool. Larger transactions end until it does.
    fn make_room(&self, bytes: u64) -> bool {
        let memory = &self.charge.metrics().memory;
        let Some(limit) = memory.limit_of(Pool::Connections) else { return true };
        let mut held = memory.held(Pool::Connections).get();
        let fits = |held: u64| held < limit || held + bytes <= limit / 2 * 3;
        if fits(held) {
            return true;
        }
        let mut larger = memory.transactions.larger_than(bytes);
        let mut ending = Vec::new();
        while !fits(held) {
            let Some((size, largest)) = larger.pop() else { return false };
            held = held.saturating_sub(size);
            ending.push(largest);
        }
        for one in ending {
            one.must_end.store(true, Ordering::Relaxed);
            (one.wake)();
        }
        true
    }
}

impl OpenTransactions {
    fn list(&self, wake: Waker) -> Arc<Listed> {
        let listed = Arc::new(Listed { bytes: Gauge::default(), must_end: false.into(), wake });
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|one| one.strong_count() > 0);
        }
        all.push(Arc::downgrade(&listed));
        listed
    }

    /// The transactions that are larger or already ending, in the reverse order of their ends.
    fn larger_than(&self, bytes: u64) -> Vec<(u64, Arc<Listed>)> {
        let open: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let ranked =
            open.into_iter().map(|it| (it.must_end.load(Ordering::Relaxed), it.bytes.get(), it));
        let mut larger: Vec<_> = ranked.filter(|(ends, size, _)| *ends || *size > bytes).collect();
        larger.sort_by_key(|(ends, size, _)| (*ends, *size));
        larger.into_iter().map(|(_, size, one)| (size, one)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MIB, PoolLimits};
    use super::*;

    /// Its pool has 20 MiB.
    fn broker() -> Arc<Metrics> {
        let metrics = Arc::<Metrics>::default();
        metrics.memory.set_limits(PoolLimits::split(100 * MIB, MIB, MIB));
        metrics
    }

    #[test]
    fn only_the_largest_transaction_ends_and_only_if_another_needs_its_memory() {
        let (metrics, wakes) = (broker(), Arc::new(Gauge::default()));
        let grow = |one: &mut TransactionMemory, bytes| {
            let wakes = Arc::clone(&wakes);
            one.grow(bytes, || Arc::new(move || wakes.add(1)))
        };
        let [mut idle, mut other, mut busy] = [(); 3].map(|()| TransactionMemory::new(&metrics));
        assert!(grow(&mut other, 8 * MIB) && grow(&mut idle, 15 * MIB));
        assert!(!grow(&mut idle, 16 * MIB), "the largest is refused");
        assert!(grow(&mut busy, 3 * MIB));
        assert_eq!((idle.must_end(), wakes.get()), (false, 0));
        assert!(grow(&mut busy, 5 * MIB) && grow(&mut busy, 6 * MIB));
        assert_eq!([&idle, &other, &busy].map(TransactionMemory::must_end), [true, false, false]);
        assert!(wakes.get() > 0);
        drop((idle, other, busy));
        assert_eq!(metrics.memory.total(), 0);
    }

    #[test]
    fn no_transaction_ends_in_vain_and_a_small_one_always_has_room() {
        let metrics = broker();
        let grow = |one: &mut TransactionMemory, bytes| one.grow(bytes, || Arc::new(|| ()));
        let [mut first, mut second] = [(); 2].map(|()| TransactionMemory::new(&metrics));
        assert!(grow(&mut first, 2 * MIB));
        let _buffers = MemoryCharge::new(&metrics, Pool::Connections, 40 * MIB);
        assert!(grow(&mut second, 2) && !grow(&mut second, MIB));
        assert!(!first.must_end());
    }
}

//! The cache of recent batches: a contiguous tail of each log. All logs share one byte budget, and
//! the oldest batch is evicted first.

use std::collections::VecDeque;

use bellwether_log::Batch;
use bellwether_protocol::ids::{Offset, QueueId};
use rustc_hash::FxHashMap;

/// Number of batches at the end of a log to check before a binary search.
const RECENT_BATCHES: usize = 8;

pub struct Cache {
    bytes_max: u64,
    /// The part of `bytes_max` that may be used now.
    budget: u64,
    /// Memory overhead of a cached batch in bytes.
    overhead: u64,
    bytes: u64,
    /// The tail of each log, up to its end.
    tails: FxHashMap<QueueId, VecDeque<Batch>>,
    /// Insertion order. An entry is stale if its batch is not the first of its tail.
    order: VecDeque<(QueueId, Offset)>,
    /// Batches dropped by truncation since `order` was last cleared of their entries.
    truncated: usize,
}

impl Cache {
    pub fn new(bytes_max: u64, overhead: u64) -> Cache {
        Cache {
            bytes_max,
            budget: bytes_max,
            overhead,
            bytes: 0,
            tails: FxHashMap::default(),
            order: VecDeque::new(),
            truncated: 0,
        }
    }

    /// Memory cost of all cached batches.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Leaves `percent` of the cache's size unused. Returns whether that lowers its budget.
    pub fn yield_percent(&mut self, percent: u64) -> bool {
        let budget = self.bytes_max - self.bytes_max / 100 * percent.min(100);
        budget < std::mem::replace(&mut self.budget, budget)
    }

    /// Adds a batch after the last one of its log.
    pub fn push(&mut self, batch: Batch) {
        let queue = batch.queue();
        self.order.push_back((queue, batch.base()));
        self.bytes += cost(&batch, self.overhead);
        self.tails.entry(queue).or_default().push_back(batch);
    }

    /// Evicts the oldest batches while over budget. Stops at the first batch that is not yet on
    /// disk.
    pub fn trim(&mut self, on_disk: impl Fn(QueueId, Offset) -> bool) {
        while self.bytes > self.budget {
            let Some(&(queue, base)) = self.order.front() else { return };
            if let Some(tail) = self.tails.get_mut(&queue)
                && tail.front().is_some_and(|first| first.base() == base)
            {
                if !on_disk(queue, base) {
                    return;
                }
                self.bytes -= tail.pop_front().map_or(0, |batch| cost(&batch, self.overhead));
                if tail.is_empty() {
                    self.tails.remove(&queue);
                } else if tail.len() < tail.capacity() / 4 {
                    tail.shrink_to(tail.len() * 2);
                }
            }
            self.order.pop_front();
        }
    }

    /// Drops the batches that begin at or after `end`.
    pub fn truncate(&mut self, queue: QueueId, end: Offset) {
        let Some(tail) = self.tails.get_mut(&queue) else { return };
        while tail.back().is_some_and(|last| last.base() >= end) {
            self.bytes -= tail.pop_back().map_or(0, |batch| cost(&batch, self.overhead));
            self.truncated += 1;
        }
        if tail.is_empty() {
            self.tails.remove(&queue);
        }
        // Eviction removes stale entries too, but short-lived logs never fill the cache.
        if self.truncated > self.order.len() / 2 {
            self.truncated = 0;
            self.order.retain(|(queue, base)| {
                let tail = self.tails.get(queue);
                tail.is_some_and(|tail| tail.binary_search_by_key(base, Batch::base).is_ok())
            });
        }
    }

    /// Drops all batches of a log.
    pub fn remove(&mut self, queue: QueueId) {
        self.truncate(queue, Offset(0));
    }

    /// The first cached offset. Everything from there to the log end is cached.
    pub fn first(&self, queue: QueueId) -> Option<Offset> {
        Some(self.tails.get(&queue)?.front()?.base())
    }

    /// The batches from the one that holds `from` on. Empty if `from` is not cached.
    pub fn batches_from(&self, queue: QueueId, from: Offset) -> impl Iterator<Item = &Batch> {
        let tail =
            self.tails.get(&queue).filter(|tail| tail.front().is_some_and(|b| b.base() <= from));
        tail.into_iter().flat_map(move |tail| tail.range(batches_below(tail, from)..))
    }
}

/// The number of batches that end at or below `offset`. That is usually all but the last few, so
/// those are checked first: a binary search would touch cold memory.
fn batches_below(tail: &VecDeque<Batch>, offset: Offset) -> usize {
    let is_below = |batch: &Batch| batch.end() <= offset;
    match tail.iter().rev().take(RECENT_BATCHES).position(is_below) {
        Some(above) => tail.len() - above,
        None => tail.partition_point(is_below),
    }
}

fn cost(batch: &Batch, overhead: u64) -> u64 {
    overhead + batch.bytes().len() as u64
}

#[cfg(test)]
mod tests {
    use bellwether_log::Record;
    use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Incarnation};

    use super::*;

    fn queue(number: u128) -> QueueId {
        QueueId(uuid::Uuid::from_u128(number))
    }

    fn first_batch(queue: QueueId) -> Batch {
        let leader = BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) };
        Batch::encode(queue, Epoch(1), Offset(0), &Record::EpochStart { leader, time_ms: 0 })
    }

    #[test]
    fn cost_covers_the_lists_at_their_average_capacity() {
        let mut cache = Cache::new(0, crate::JournalConfig::new("/store").cached_batch_overhead);
        let batch = first_batch(queue(0));
        let slots = size_of::<Batch>() + size_of::<(QueueId, Offset)>();
        let used = batch.bytes().len() + slots * 3 / 2;
        cache.push(batch);
        assert!(cache.bytes() >= used as u64, "{} of {used} bytes are counted", cache.bytes());
    }

    #[test]
    fn a_cache_that_yields_evicts_only_what_is_on_disk_and_grows_again() {
        let mut cache = Cache::new(1_000_000, 100_000);
        (0..9).for_each(|number| cache.push(first_batch(queue(number))));
        assert!(cache.yield_percent(75));
        cache.trim(|one, _| one != queue(3));
        assert_eq!(cache.tails.len(), 6);
        cache.trim(|_, _| true);
        assert_eq!(cache.tails.len(), 2);
        assert!(!cache.yield_percent(0));
        (9..16).for_each(|number| cache.push(first_batch(queue(number))));
        cache.trim(|_, _| true);
        assert_eq!(cache.tails.len(), 9);
    }

    #[test]
    fn removed_logs_leave_no_entries_and_the_others_are_still_evicted() {
        let mut cache = Cache::new(0, 1);
        cache.push(first_batch(queue(0)));
        for number in 1..1_000 {
            cache.push(first_batch(queue(number)));
            cache.remove(queue(number));
            assert!(cache.order.len() <= 2);
        }
        cache.trim(|_, _| true);
        assert_eq!((cache.bytes(), cache.first(queue(0))), (0, None));
    }
}

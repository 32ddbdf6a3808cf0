//! The index from a queue's name to the connections that consume it, so that a listing of one
//! queue's consumers wakes no other connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_protocol::names::QueueName;
use parking_lot::Mutex;

/// The number of consumers by queue and connection id. The consumer limits bound its size.
#[derive(Clone, Default)]
pub(super) struct ConsumerIndex(Arc<Mutex<BTreeMap<(QueueName, u64), u32>>>);

/// Keeps a consumer in the index until it is dropped.
pub(super) struct IndexEntry {
    index: ConsumerIndex,
    key: (QueueName, u64),
}

impl ConsumerIndex {
    pub fn add(&self, queue: &QueueName, connection: u64) -> IndexEntry {
        let key = (queue.clone(), connection);
        *self.0.lock().entry(key.clone()).or_default() += 1;
        IndexEntry { index: self.clone(), key }
    }

    /// The ids of the connections that consume a queue of this name, in ascending order, each with
    /// the number of those consumers.
    pub fn connections(&self, queue: &QueueName) -> Vec<(u64, u32)> {
        let all = (queue.clone(), 0)..=(queue.clone(), u64::MAX);
        self.0.lock().range(all).map(|((_, id), count)| (*id, *count)).collect()
    }
}

impl IndexEntry {
    pub fn queue(&self) -> &QueueName {
        &self.key.0
    }
}

impl Drop for IndexEntry {
    fn drop(&mut self) {
        let mut counts = self.index.0.lock();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.remove(&self.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_indexed_until_its_last_consumer_of_the_queue_ends() {
        let index = ConsumerIndex::default();
        let [orders, other] = ["orders", "other"].map(|name| QueueName::new(name).unwrap());
        let _elsewhere = index.add(&other, 1);
        let [first, second] = [(); 2].map(|()| index.add(&orders, 2));
        assert_eq!(index.connections(&orders), [(2, 2)]);
        drop(first);
        assert_eq!(index.connections(&orders), [(2, 1)]);
        drop(second);
        assert_eq!(index.connections(&orders), []);
    }
}

//! The queues for whose space this broker's publishes wait. Only consumers can end that wait, so
//! what they publish to other queues must not wait for those publishes in turn.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use bellwether_protocol::ids::QueueId;
use parking_lot::Mutex;

use crate::metrics::{Gauge, Metrics};

#[derive(Debug, Default)]
pub struct FullQueues {
    /// The number of publishers that wait for each queue.
    waiting: Mutex<HashMap<QueueId, usize>>,
    /// The number of queues, readable without the lock.
    count: Gauge,
}

/// Lists a queue as full until this is dropped.
#[derive(Debug)]
pub struct SpaceWait {
    metrics: Arc<Metrics>,
    queue: QueueId,
}

impl FullQueues {
    #[inline]
    #[must_use]
    pub fn includes_any(&self, queues: &[QueueId]) -> bool {
        !self.is_empty() && {
            let waiting = self.waiting.lock();
            queues.iter().any(|queue| waiting.contains_key(queue))
        }
    }

    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count.get() == 0
    }
}

impl SpaceWait {
    #[must_use]
    pub fn begin(metrics: &Arc<Metrics>, queue: QueueId) -> SpaceWait {
        let full = &metrics.memory.full_queues;
        let mut waiting = full.waiting.lock();
        *waiting.entry(queue).or_default() += 1;
        full.count.set(waiting.len() as u64);
        SpaceWait { metrics: Arc::clone(metrics), queue }
    }
}

impl Drop for SpaceWait {
    fn drop(&mut self) {
        let full = &self.metrics.memory.full_queues;
        let mut waiting = full.waiting.lock();
        if let Entry::Occupied(mut publishers) = waiting.entry(self.queue) {
            *publishers.get_mut() -= 1;
            if *publishers.get() == 0 {
                publishers.remove();
            }
        }
        full.count.set(waiting.len() as u64);
    }
}

//! The queues whose deletion the cache saw most recently. A queue that the cache merely lacks may
//! have just been declared, and an ephemeral queue leaves no tombstone to tell the difference.

use std::collections::{HashSet, VecDeque};

use bellwether_protocol::ids::QueueId;

/// Maximum queues remembered, which take less than 1 MB.
const QUEUES_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(crate) struct RecentDeletes {
    /// Oldest first.
    order: VecDeque<QueueId>,
    queues: HashSet<QueueId>,
}

impl RecentDeletes {
    pub fn record(&mut self, queue: QueueId) {
        if !self.queues.insert(queue) {
            return;
        }
        if self.order.len() == QUEUES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.queues.remove(&oldest);
        }
        self.order.push_back(queue);
    }

    pub fn contains(&self, queue: QueueId) -> bool {
        self.queues.contains(&queue)
    }
}

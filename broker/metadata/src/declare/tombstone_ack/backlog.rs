//! The tombstones that this broker may have to acknowledge, oldest first and each once.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use bellwether_protocol::ids::QueueId;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    order: VecDeque<(Instant, QueueId)>,
    queues: HashSet<QueueId>,
}

impl Backlog {
    /// Adds tombstones. One that is already waiting keeps its place.
    pub fn extend(&mut self, queues: impl IntoIterator<Item = QueueId>, now: Instant) {
        let new = queues.into_iter().filter(|queue| self.queues.insert(*queue));
        self.order.extend(new.map(|queue| (now, queue)));
    }

    /// When the oldest tombstone was added.
    pub fn oldest(&self) -> Option<Instant> {
        self.order.front().map(|(at, _)| *at)
    }

    /// Removes the oldest tombstone if it has waited for `delay`.
    pub fn pop_due(&mut self, delay: Duration, now: Instant) -> Option<QueueId> {
        self.oldest().filter(|at| *at + delay <= now)?;
        let (_, queue) = self.order.pop_front()?;
        self.queues.remove(&queue);
        Some(queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgements_of_other_brokers_do_not_postpone_a_turn() {
        let [one, two] = [1, 2].map(|number| QueueId(uuid::Uuid::from_u128(number)));
        let mut backlog = Backlog::default();
        let start = Instant::now();
        let delay = Duration::from_secs(2);
        backlog.extend([one], start);
        backlog.extend([two, one], start + delay / 2);
        assert_eq!(backlog.pop_due(delay, start + delay / 2), None);
        assert_eq!(backlog.pop_due(delay, start + delay), Some(one));
        assert_eq!(backlog.pop_due(delay, start + delay), None);
        backlog.extend([one], start + delay);
        assert_eq!(backlog.pop_due(delay, start + delay * 2), Some(two));
        assert_eq!(backlog.pop_due(delay, start + delay * 2), Some(one));
        assert_eq!(backlog.oldest(), None);
    }
}

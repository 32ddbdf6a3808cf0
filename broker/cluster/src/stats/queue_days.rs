//! The last day of the cluster's queues. Every broker records it, so that a queue's history
//! outlives its leader and follows it to any other broker.

use std::collections::BTreeMap;
use std::ops::Bound;

use bellwether_protocol::client::stats::HistoryPoint;
use bellwether_protocol::ids::QueueId;

use super::day_history::{DAY_MS, KEYS_MAX, append, is_zero};
use super::history::moved;

/// The queues in one page of a copy. Each takes up to 10 KiB.
const PAGE_QUEUES: usize = 100;

pub(super) type Histories = Vec<(QueueId, Vec<HistoryPoint>)>;

/// A history starts at the first minute in which its queue was not empty and idle.
#[derive(Default)]
pub(super) struct QueueDays(BTreeMap<QueueId, Vec<HistoryPoint>>);

impl QueueDays {
    /// Adds the minute that ends at `at_ms`. A queue that no leader has reported gets a gap,
    /// because a zero would show a dip that did not happen.
    pub fn push(&mut self, at_ms: u64, minutes: Histories) {
        for (queue, minute) in minutes {
            if let Some(points) = self.entry(queue) {
                append(points, moved(minute.last(), at_ms));
            }
        }
        let is_worth_keeping =
            |point: &HistoryPoint| !is_zero(point) && at_ms.saturating_sub(point.at_ms) <= DAY_MS;
        self.0.retain(|_, points| points.iter().any(is_worth_keeping));
    }

    /// Adds what another broker has recorded before this one began to.
    pub fn backfill(&mut self, page: Histories) {
        for (queue, theirs) in page {
            if let Some(own) = self.entry(queue) {
                *own = joined(theirs, own);
            }
        }
    }

    pub fn retain(&mut self, is_kept: impl Fn(QueueId) -> bool) {
        self.0.retain(|queue, _| is_kept(*queue));
    }

    pub fn of(&self, queue: QueueId) -> Vec<HistoryPoint> {
        self.0.get(&queue).cloned().unwrap_or_default()
    }

    /// The queues that have a history, sorted.
    pub fn queues(&self) -> Vec<QueueId> {
        self.0.keys().copied().collect()
    }

    /// Empty after the last queue.
    pub fn page(&self, after: Option<QueueId>) -> Histories {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let page = self.0.range((start, Bound::Unbounded)).take(PAGE_QUEUES);
        page.map(|(queue, points)| (*queue, points.clone())).collect()
    }

    fn entry(&mut self, queue: QueueId) -> Option<&mut Vec<HistoryPoint>> {
        let fits = self.0.len() < KEYS_MAX || self.0.contains_key(&queue);
        if fits { Some(self.0.entry(queue).or_default()) } else { None }
    }
}

/// `later`, preceded by the points of `earlier` that are older than all of it.
pub(super) fn joined(mut earlier: Vec<HistoryPoint>, later: &[HistoryPoint]) -> Vec<HistoryPoint> {
    earlier.retain(|point| later.first().is_none_or(|first| point.at_ms < first.at_ms));
    earlier.extend_from_slice(later);
    earlier
}

#[cfg(test)]
mod tests {
    use super::super::day_history::MINUTE_MS;
    use super::super::history::zero;
    use super::*;

    fn id(number: usize) -> QueueId {
        QueueId(uuid::Uuid::from_u128(number as u128))
    }

    /// A minute in which the first `queues` queues each hold `ready` messages.
    fn minute(queues: usize, ready: u64) -> Histories {
        let mut point = zero(0);
        point.ready = ready;
        (0..queues).map(|number| (id(number), vec![point])).collect()
    }

    fn lengths(days: &QueueDays, queue: usize) -> Vec<(u64, u64)> {
        days.of(id(queue)).iter().map(|point| (point.at_ms / MINUTE_MS, point.ready)).collect()
    }

    #[test]
    fn a_minute_without_a_leader_is_a_gap_and_a_day_without_messages_frees_the_history() {
        let mut days = QueueDays::default();
        days.push(MINUTE_MS, minute(1, 7));
        days.push(2 * MINUTE_MS, Vec::new());
        days.push(3 * MINUTE_MS, minute(1, 0));
        assert_eq!(lengths(&days, 0), [(1, 7), (3, 0)]);
        days.push(DAY_MS + 2 * MINUTE_MS, Vec::new());
        assert!(days.queues().is_empty());
    }

    #[test]
    fn a_restarted_broker_copies_every_page_before_its_own_points() {
        let mut other = QueueDays::default();
        other.push(MINUTE_MS, minute(KEYS_MAX + 1, 1));
        other.push(2 * MINUTE_MS, minute(1, 2));
        let mut restarted = QueueDays::default();
        restarted.push(2 * MINUTE_MS, minute(1, 2));
        let mut page = other.page(None);
        while let Some(last) = page.last().map(|(queue, _)| *queue) {
            restarted.backfill(page);
            page = other.page(Some(last));
        }
        assert_eq!(restarted.queues().len(), KEYS_MAX);
        assert_eq!(lengths(&restarted, 0), [(1, 1), (2, 2)]);
    }
}

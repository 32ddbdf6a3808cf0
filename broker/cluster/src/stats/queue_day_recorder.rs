//! Fills [`QueueDays`](super::queue_days::QueueDays): each minute from the leaders, and at a start
//! from the other brokers' records.

use bellwether_protocol::client::stats::{ReportRequest, StatsRequest, StatsResponse};
use bellwether_protocol::ids::{BrokerId, QueueId};
use futures::future::join_all;

use super::Statistics;
use super::day_history::KEYS_MAX;
use super::queue_days::Histories;

impl Statistics {
    pub(super) async fn record_queue_minutes(&self, at_ms: u64) {
        let brokers = self.sources.catalog.members().into_keys();
        let asked = brokers.map(|id| self.queue_histories_of(id, ReportRequest::QueueMinutes));
        let minutes: Histories = join_all(asked).await.into_iter().flatten().collect();
        let mut days = self.queue_days.lock();
        days.retain(|queue| self.can_change_leader(queue));
        days.push(at_ms, minutes);
    }

    /// The last minute of the queues that this broker leads. Those that have a history come first.
    pub(super) fn queue_minutes(&self) -> Histories {
        let recorded = self.queue_days.lock().queues();
        let active = self.tracker().active_queues();
        let is_new = |queue: &QueueId| {
            recorded.binary_search(queue).is_err() && self.can_change_leader(*queue)
        };
        let new: Vec<QueueId> =
            active.into_iter().filter(is_new).take(KEYS_MAX - recorded.len()).collect();
        let tracker = self.tracker();
        let minute = |queue: QueueId| Some((queue, vec![tracker.queue_minute(queue)?]));
        recorded.into_iter().chain(new).filter_map(minute).collect()
    }

    pub(super) async fn copy_queue_days(&self, from: BrokerId) {
        let mut after = None;
        loop {
            let page = self.queue_histories_of(from, ReportRequest::QueueDays { after }).await;
            let last = page.last().map(|(queue, _)| *queue);
            if last <= after {
                return;
            }
            after = last;
            self.queue_days.lock().backfill(page);
        }
    }

    /// False for a deleted queue, and for an exclusive one, which ends with its broker.
    fn can_change_leader(&self, queue: QueueId) -> bool {
        let record = self.sources.catalog.inventory().queue_record(queue);
        record.is_some_and(|record| record.declared.owner.is_none())
    }

    /// Empty if the broker is dead or silent.
    async fn queue_histories_of(&self, id: BrokerId, request: ReportRequest) -> Histories {
        match self.ask(id, StatsRequest::Report(request)).await {
            Some(StatsResponse::QueueHistories(queues)) => queues,
            _ => Vec::new(),
        }
    }
}

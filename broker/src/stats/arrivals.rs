//! Finds when each queue's oldest message arrived. Only its batch records that, so the batch is
//! read when somebody asks, and its time is remembered until the oldest message is in a later one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_journal::ReadResult;
use bellwether_log::Record;
use bellwether_protocol::ids::{Offset, QueueId};
use rustc_hash::FxHashMap;
use tokio::time::timeout;
use tracing::debug;

use super::Statistics;
use crate::shard::statistics::{LeaderSample, StatisticsQuery};

/// Batches located for one report. The other queues follow in later reports.
const BATCHES_MAX: usize = 4_096;

/// No further batch is read after this long.
const READ_TIME_MAX: Duration = Duration::from_millis(50);

/// How long a report waits for the times.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// A queue, the end of the batch with its oldest message, and that batch's time.
type Arrival = (QueueId, Offset, u64);

impl Statistics {
    /// Tells the tracker the times that it lacks for these samples, as far as the limits allow.
    pub(super) async fn find_arrivals(&self, samples: &[LeaderSample]) {
        let wanted: FxHashMap<QueueId, &LeaderSample> = {
            let tracker = self.tracker();
            let lacks =
                |one: &&LeaderSample| one.oldest.is_some() && tracker.arrival(one).is_none();
            samples.iter().filter(lacks).take(BATCHES_MAX).map(|one| (one.queue, one)).collect()
        };
        if wanted.is_empty() {
            return;
        }
        let read = self.read_arrivals(wanted.keys().copied().collect());
        let Ok(Some(arrivals)) = timeout(WAIT_MAX, read).await else {
            return debug!("the times of the oldest messages could not be read in time");
        };
        let mut tracker = self.tracker();
        for (queue, end, at_ms) in arrivals {
            tracker.set_arrival(wanted[&queue], end, at_ms);
        }
    }

    async fn read_arrivals(&self, queues: Vec<QueueId>) -> Option<Vec<Arrival>> {
        let permit = Arc::clone(&self.disk).acquire_owned().await.ok()?;
        let shards = &self.sources.shards;
        let mut by_shard = vec![Vec::new(); shards.shards()];
        for queue in queues {
            by_shard[shards.shard_of(queue)].push(queue);
        }
        let mut batches = Vec::new();
        for (shard, queues) in by_shard.into_iter().enumerate().filter(|(_, all)| !all.is_empty()) {
            let query = |reply| StatisticsQuery::OldestBatches(queues, reply);
            batches.extend(self.ask_shard(shard, query).await?);
        }
        let read = tokio::task::spawn_blocking(move || {
            let (_permit, deadline) = (permit, Instant::now() + READ_TIME_MAX);
            batches.into_iter().take_while(|_| Instant::now() < deadline).filter_map(read).collect()
        });
        read.await.ok()
    }
}

/// Reads one batch. Corruption is left for a delivery or the scrub to handle.
fn read((queue, located): (QueueId, ReadResult)) -> Option<Arrival> {
    let batches = match located {
        ReadResult::Ready(batches) => batches,
        ReadResult::OnDisk(request) => request
            .run()
            .inspect_err(
                |error| debug!(queue.id = %queue, %error, "cannot read the oldest message"),
            )
            .ok()?,
        ReadResult::Gone => return None,
    };
    let batch = batches.first()?;
    let Ok(Record::Enqueue(enqueue)) = batch.record() else { return None };
    Some((queue, batch.end(), enqueue.time_ms))
}

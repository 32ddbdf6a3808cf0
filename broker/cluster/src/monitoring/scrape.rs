//! Handles `/metrics` scrapes: combines the broker's counters with queue metrics that are sampled
//! from the shards on demand.

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bellwether_shard::shard::Shards;
use bellwether_shard::shard::input::ShardInput;
use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::metrics::queues::{QueueSelection, ShardSample};
use tokio::sync::{Mutex, oneshot};

use super::prometheus::render;
use crate::config::TelemetryConfig;
use crate::metadata::Catalog;
use crate::stats::Statistics;

/// How long a sample is reused, so that concurrent scrapers cost the shards no more than one.
const SAMPLE_CACHE_TTL: Duration = Duration::from_secs(1);
/// Deadline for the shards' replies. Well below Prometheus's default scrape timeout of 10 s.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers scrapes. Until the shards are attached, the queue metrics are omitted.
pub struct Scraper {
    metrics: Arc<Metrics>,
    selection: Arc<QueueSelection>,
    shards: OnceLock<Shards>,
    catalog: OnceLock<Catalog>,
    statistics: OnceLock<Weak<Statistics>>,
    last: Mutex<Option<(Instant, Arc<ShardSample>)>>,
}

impl Scraper {
    #[must_use]
    pub fn new(metrics: Arc<Metrics>, watch: &TelemetryConfig) -> Scraper {
        Scraper {
            metrics,
            selection: Arc::new(QueueSelection::new(&watch.queues, watch.queues_max)),
            shards: OnceLock::new(),
            catalog: OnceLock::new(),
            statistics: OnceLock::new(),
            last: Mutex::new(None),
        }
    }

    pub(super) fn is_memory_full(&self) -> bool {
        self.metrics.has_memory_alarm()
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.metrics.disk_full.get() > 0
    }

    /// Starts sampling `shards`. Only the first call has an effect.
    pub fn attach(&self, shards: Shards) {
        self.shards.get_or_init(|| shards);
    }

    /// Starts reporting partitioned streams. Only the first call has an effect.
    pub fn attach_catalog(&self, catalog: Catalog) {
        self.catalog.get_or_init(|| catalog);
    }

    /// Starts reporting the ages of messages. Only the first call has an effect.
    pub fn attach_statistics(&self, statistics: &Arc<Statistics>) {
        self.statistics.get_or_init(|| Arc::downgrade(statistics));
    }

    /// Renders the response to a scrape.
    pub async fn page(&self) -> String {
        let sample = self.sample().await;
        render(&self.metrics, sample.as_deref())
    }

    /// The merged sample of all shards. `None` if any shard misses the deadline, because a partial
    /// sample would look as if queues had disappeared.
    async fn sample(&self) -> Option<Arc<ShardSample>> {
        let shards = self.shards.get()?;
        let mut last = self.last.lock().await;
        if let Some((at, sample)) = &*last
            && at.elapsed() < SAMPLE_CACHE_TTL
        {
            return Some(sample.clone());
        }
        let asked = tokio::time::timeout(SAMPLE_TIMEOUT, self.query_shards(shards)).await;
        let Some(sample) = asked.ok().flatten() else {
            self.metrics.scrapes_without_queues.increment();
            tracing::debug!("the shards did not answer a scrape in time");
            return None;
        };
        let sample = Arc::new(sample);
        *last = Some((Instant::now(), sample.clone()));
        Some(sample)
    }

    async fn query_shards(&self, shards: &Shards) -> Option<ShardSample> {
        let mut answers = Vec::with_capacity(shards.count());
        for shard in shards.all() {
            let (reply, answer) = oneshot::channel();
            shard.send(ShardInput::Sample { wanted: self.selection.clone(), reply }).await;
            answers.push(answer);
        }
        let mut all = ShardSample::default();
        for answer in answers {
            all.merge(answer.await.ok()?);
        }
        all.keep_first(self.selection.max);
        for row in all.queues.iter().filter(|row| row.stream_bytes.is_some()) {
            if let Some(catalog) = self.catalog.get()
                && let Some(parent) = catalog.partitioned_stream_of(&row.virtual_host, &row.queue)
            {
                all.parents.insert((row.virtual_host.clone(), row.queue.clone()), parent);
            }
        }
        if let Some(statistics) = self.statistics.get().and_then(Weak::upgrade) {
            let queues = all.queues.iter().filter(|row| row.stream_bytes.is_none());
            let ids: Vec<_> = queues.map(|row| row.id).collect();
            let ages = statistics.ages(&ids).await;
            for row in &mut all.queues {
                row.ages = ages.get(&row.id).copied();
            }
        }
        Some(all)
    }
}

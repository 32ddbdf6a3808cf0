//! Samples a shard's queues for metrics, in one pass per scrape.

use std::time::Instant;

use super::log::ReplicatedLog;
use super::queue::LocalQueue;
use super::statistics::deduplication_stats;
use super::turn::Shard;
use crate::names::QueueKind;
use bellwether_telemetry::metrics::queues::{
    CursorSample, Importance, QueueSample, QueueSelection, ShardSample, cursor_rank,
};

impl Shard {
    /// Samples all queues led here, without reading any message.
    pub(super) fn sample(&self, wanted: &QueueSelection) -> ShardSample {
        // Measure lag up to the current time, not the start of the turn.
        let now = self.context.environment.clock_and_ids.now();
        let mut sample = ShardSample::default();
        let mut selected = Vec::new();
        let queues = self.queues.values().map(Box::as_ref);
        for queue in queues.filter(|queue: &&LocalQueue| queue.service().is_some()) {
            add_to(&mut sample, queue.log(), now);
            // An autoscaler must not read held messages as ready (guarantee G13).
            if wanted.matches(&queue.log().definition().name) && !queue.log().is_taking_over() {
                selected.push(queue);
            }
        }
        sample.selected = selected.len() as u64;
        // Copy only as many rows as will be exported.
        if selected.len() > wanted.max {
            selected.sort_by_cached_key(|queue| {
                let definition = queue.log().definition();
                (importance(queue), definition.virtual_host.clone(), definition.name.clone())
            });
            selected.truncate(wanted.max);
        }
        sample.cursors =
            selected.iter().flat_map(|queue| cursor_rows(queue.log(), wanted.max)).collect();
        let rows = selected.into_iter().map(|queue| {
            let id = queue.log().id();
            row(queue, QueueKind::of(id).is_stream().then(|| self.context.logs.live_bytes(id)))
        });
        sample.queues = rows.collect();
        sample.keep_first(wanted.max);
        sample
    }
}

fn add_to(sample: &mut ShardSample, log: &ReplicatedLog, now: Instant) {
    let (counts, state) = (log.machine().counts(), log.replica().log());
    sample.cursors_fullest = sample.cursors_fullest.max(log.machine().cursors().len() as u64);
    sample.ready += counts.ready;
    sample.delayed += counts.delayed;
    sample.unsettled += counts.delivered;
    sample.dead_letters += log.machine().pending_dead_letters() - counts.step_messages;
    sample.kept += log.machine().kept_count();
    sample.uncommitted += state.end.0.saturating_sub(state.high_watermark.0);
    sample.without_lease += u64::from(log.is_serving() && !log.term().lease().is_valid(now));
    for lag in log.replica().lags(now) {
        sample.followers.entry(lag.broker).or_default().add(lag.records, lag.behind_for);
    }
}

fn cursor_rows(log: &ReplicatedLog, most: usize) -> impl Iterator<Item = CursorSample> {
    let mut cursors = Vec::from_iter(log.machine().cursors());
    if cursors.len() > most {
        cursors.select_nth_unstable_by_key(most, |(name, cursor)| {
            (cursor_rank(cursor.is_held, log.machine().lag(cursor)), *name)
        });
        cursors.truncate(most);
    }
    cursors.into_iter().map(|(name, cursor)| CursorSample {
        virtual_host: log.definition().virtual_host.clone(),
        queue: log.name().clone(),
        cursor: name.clone(),
        lag: log.machine().lag(cursor),
        has_reader: cursor.is_held,
    })
}

fn importance(queue: &LocalQueue) -> Importance {
    let (log, counts) = (queue.log(), queue.log().machine().counts());
    let is_temporary =
        QueueKind::of(log.id()).is_ephemeral() || log.definition().lifetime.auto_delete;
    // A stream's retained messages wait for nobody.
    let is_stream = QueueKind::of(log.id()).is_stream();
    let backlog = if is_stream { 0 } else { counts.ready + log.machine().pending_dead_letters() };
    Importance::of(is_temporary, backlog, queue.consumer_count())
}

fn row(queue: &LocalQueue, stream_bytes: Option<u64>) -> QueueSample {
    let log = queue.log();
    let state = log.replica().state().map(|(state, _)| state);
    let mut counts = log.counts(queue.consumer_count());
    counts.dead_letters_waiting = log.machine().pending_dead_letters() - counts.step_messages;
    QueueSample {
        virtual_host: log.definition().virtual_host.clone(),
        queue: log.name().clone(),
        importance: importance(queue),
        counts,
        counters: *log.counters(),
        replicas: state.map_or(0, |state| state.replicas.len() as u64),
        in_sync: state.map_or(0, |state| state.isr.len() as u64),
        is_paused: log.definition().paused,
        stream_bytes,
        deduplication: deduplication_stats(log),
        id: log.id(),
        ages: None,
    }
}

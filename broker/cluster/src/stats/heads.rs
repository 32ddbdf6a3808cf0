//! Reads the heads of queues, for two figures that only the batches record: when the oldest message
//! arrived, and how much of the stored bytes are bodies. A head is read when somebody asks, and is
//! remembered until the oldest message is in a later batch or a short queue changes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_journal::ReadResult;
use bellwether_log::Record;
use bellwether_protocol::headers::find_header;
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_shard::shard::statistics::{LeaderSample, OldestBatches, StatisticsQuery};
use bellwether_telemetry::metrics::queues::QueueAges;
use rustc_hash::FxHashMap;
use tokio::time::timeout;
use tracing::debug;

use super::{Statistics, now_ms};

/// Heads located for one report. The other queues follow in later reports.
const HEADS_MAX: usize = 4_096;

/// The bytes read of one queue, and of all queues in a report. Each has at least one batch read.
const HEAD_BYTES_MAX: usize = 256 * 1024;
const REPORT_BYTES_MAX: usize = 2 * 1024 * 1024;

/// No further head is read after this long.
const READ_TIME_MAX: Duration = Duration::from_millis(50);

/// How long a report waits for the heads.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// What was read at the front of a queue.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Head {
    /// The end of the batch with the oldest message, and that batch's log time.
    pub arrival: (Offset, u64),
    /// The oldest message has an `x-death` header.
    is_dead_letter: bool,
    /// The unsettled messages that were read, the size of their bodies, and their disk space.
    messages: u64,
    body_bytes: u64,
    stored_bytes: u64,
    /// The queue's contents at the time.
    contents: Contents,
}

/// A queue's oldest offset, number of messages and disk space.
type Contents = (Option<Offset>, u64, u64);

fn contents(sample: &LeaderSample) -> Contents {
    (sample.oldest, sample.activity.messages(), sample.activity.bytes)
}

impl Head {
    /// When the sample's oldest message arrived, if it is still in the first batch.
    pub fn oldest_at_ms(&self, sample: &LeaderSample) -> Option<u64> {
        let unix_ms = self.arrival.1.saturating_add_signed(sample.clock_offset_ms);
        (sample.oldest? < self.arrival.0).then_some(unix_ms)
    }

    /// The size of the sample's bodies: exact if all of them were read, and otherwise in proportion.
    pub fn body_bytes(&self, sample: &LeaderSample) -> u64 {
        if self.has_all_messages() && self.contents == contents(sample) {
            return self.body_bytes;
        }
        let product = u128::from(sample.activity.bytes) * u128::from(self.body_bytes);
        (product / u128::from(self.stored_bytes.max(1))) as u64
    }

    pub fn is_outdated(&self, sample: &LeaderSample) -> bool {
        let is_short = self.has_all_messages() || sample.activity.bytes <= HEAD_BYTES_MAX as u64;
        self.oldest_at_ms(sample).is_none()
            || sample.lacks_sizes && is_short && self.contents != contents(sample)
    }

    fn has_all_messages(&self) -> bool {
        self.messages == self.contents.1
    }
}

impl Statistics {
    /// The ages in those of `queues` that this broker leads and whose heads it can read in time.
    pub async fn ages(&self, queues: &[QueueId]) -> FxHashMap<QueueId, QueueAges> {
        let samples = self.sample_queues(queues).await;
        self.read_heads(&samples).await;
        let (tracker, now_ms) = (self.tracker(), now_ms());
        let ages_of = |sample: &LeaderSample| {
            if sample.oldest.is_none() {
                return Some(QueueAges::default());
            }
            let head = tracker.head(sample)?;
            let held_ms = sample.activity.longest_hold.map_or(0, |(_, ms)| ms);
            Some(QueueAges {
                oldest: Duration::from_millis(now_ms.saturating_sub(head.oldest_at_ms(sample)?)),
                oldest_is_dead_letter: head.is_dead_letter,
                longest_hold: Duration::from_millis(held_ms),
            })
        };
        samples.iter().filter_map(|sample| Some((sample.queue, ages_of(sample)?))).collect()
    }

    /// Gives the tracker the heads that it lacks for these samples, as far as the limits allow.
    pub(super) async fn read_heads(&self, samples: &[LeaderSample]) {
        let wanted: FxHashMap<QueueId, &LeaderSample> = {
            let tracker = self.tracker();
            let lacks = |one: &&LeaderSample| {
                one.oldest.is_some() && tracker.head(one).is_none_or(|head| head.is_outdated(one))
            };
            samples.iter().filter(lacks).take(HEADS_MAX).map(|one| (one.queue, one)).collect()
        };
        let Some(share) = REPORT_BYTES_MAX.checked_div(wanted.len()) else { return };
        let bytes =
            |one: &LeaderSample| if one.lacks_sizes { share.min(HEAD_BYTES_MAX) } else { 1 };
        let read =
            self.locate_and_read(wanted.values().map(|one| (one.queue, bytes(one))).collect());
        let Ok(Some(heads)) = timeout(WAIT_MAX, read).await else {
            return debug!("the oldest messages could not be read in time");
        };
        let mut tracker = self.tracker();
        for (queue, head) in heads {
            tracker.set_head(wanted[&queue], Head { contents: contents(wanted[&queue]), ..head });
        }
    }

    async fn locate_and_read(&self, queues: Vec<(QueueId, usize)>) -> Option<Vec<(QueueId, Head)>> {
        let permit = Arc::clone(&self.disk).acquire_owned().await.ok()?;
        let shards = &self.sources.shards;
        let mut by_shard = vec![Vec::new(); shards.shards()];
        for (queue, bytes) in queues {
            by_shard[shards.shard_of(queue)].push((queue, bytes));
        }
        let mut located = Vec::new();
        for (shard, queues) in by_shard.into_iter().enumerate().filter(|(_, all)| !all.is_empty()) {
            let query = |reply| StatisticsQuery::OldestBatches(queues, reply);
            located.extend(self.ask_shard(shard, query).await?);
        }
        let read = tokio::task::spawn_blocking(move || {
            let (_permit, deadline) = (permit, Instant::now() + READ_TIME_MAX);
            located.into_iter().take_while(|_| Instant::now() < deadline).filter_map(read).collect()
        });
        read.await.ok()
    }
}

/// Reads one head. Corruption is left for a delivery or the scrub to handle.
fn read(OldestBatches { queue, unsettled, batches }: OldestBatches) -> Option<(QueueId, Head)> {
    let batches = match batches {
        ReadResult::Ready(batches) => batches,
        ReadResult::OnDisk(request) => request
            .run()
            .inspect_err(
                |error| debug!(queue.id = %queue, %error, "cannot read the oldest messages"),
            )
            .ok()?,
        ReadResult::Gone => return None,
    };
    let mut head: Option<Head> = None;
    for batch in &batches {
        let Ok(Record::Enqueue(enqueue)) = batch.record() else { continue };
        let arrival = (batch.end(), enqueue.time_ms);
        let head = head.get_or_insert(Head { arrival, ..Head::default() });
        let messages = (batch.base().0..).map(Offset).zip(enqueue.messages.iter());
        let mut count = 0;
        for (_, message) in messages.filter(|(offset, _)| contains(&unsettled, *offset)) {
            if head.messages + count == 0 {
                head.is_dead_letter = message.headers.as_ref().is_some_and(has_death);
            }
            count += 1;
            head.body_bytes += message.body.len() as u64;
        }
        head.messages += count;
        head.stored_bytes += batch.bytes().len() as u64 * count / u64::from(batch.count().max(1));
    }
    Some((queue, head?))
}

fn has_death(encoded: &bytes::Bytes) -> bool {
    find_header(encoded, "x-death").is_some()
}

fn contains(ascending: &[OffsetRange], offset: Offset) -> bool {
    let at = ascending.partition_point(|range| range.end <= offset);
    ascending.get(at).is_some_and(|range| range.first <= offset)
}

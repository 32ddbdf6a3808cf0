//! Tells quiet publishers from busy ones while a shard forms waves.
//!
//! The queue alone does not tell: a producer that rotates over a thousand queues leaves each nearly
//! idle. Nor does the producer: hundreds of slow ones make a busy queue.

use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use rustc_hash::{FxBuildHasher, FxHashMap};

use super::input::QueuePublish;

/// The time over which publishes are counted. It also bounds the number of counters.
const PERIOD: Duration = Duration::from_millis(100);

/// Recent publishes, by the hash of their queue and of their producer. A collision only makes a quiet
/// publish wait.
#[derive(Default)]
pub(super) struct Activity {
    period_end: Option<Instant>,
    /// The counts of the current period and of the previous one.
    counts: FxHashMap<u64, [u32; 2]>,
}

impl Activity {
    /// Counts a publish. Returns the most publishes that its queue or its producer has had in the
    /// current period or the previous one.
    pub fn record(&mut self, now: Instant, publish: &QueuePublish) -> u32 {
        if let Some(end) = self.period_end.take_if(|end| now >= *end) {
            self.counts.retain(|_, counts| {
                *counts = [0, counts[0]];
                counts[1] > 0 && now < end + PERIOD
            });
        }
        self.period_end.get_or_insert(now + PERIOD);
        let mut count = |key| {
            let counts = self.counts.entry(key).or_default();
            counts[0] += 1;
            counts[0].max(counts[1])
        };
        let producer = publish.producer.as_ref().map(|name| count(FxBuildHasher.hash_one(name)));
        count(FxBuildHasher.hash_one(publish.queue)).max(producer.unwrap_or(0))
    }
}

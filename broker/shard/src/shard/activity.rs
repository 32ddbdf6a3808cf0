//! Tells quiet publishers from busy ones, which a shard holds for its waves.
//!
//! The queue alone does not tell: a producer that rotates over a thousand queues leaves each nearly
//! idle. Nor does the producer: hundreds of slow ones make a busy queue.

use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use rustc_hash::{FxBuildHasher, FxHashMap};

use super::input::QueuePublish;

/// The time over which publishes are counted. It also bounds the number of counters.
const PERIOD: Duration = Duration::from_millis(100);

/// How long a busy queue or producer stays busy. A producer with a full window is silent until its
/// wave commits, and must not count as quiet when it resumes.
const BUSY_FOR: Duration = Duration::from_secs(1);

/// Recent publishes, by the hash of their queue and of their producer. A collision only makes a quiet
/// publish wait.
#[derive(Default)]
pub(super) struct Activity {
    period_end: Option<Instant>,
    counters: FxHashMap<u64, Counter>,
}

struct Counter {
    /// The publishes of the current period.
    publishes: u32,
    busy_until: Instant,
}

impl Activity {
    /// Counts a publish, and returns whether its queue or its producer is busy: whether it has
    /// recently had more than `quiet_publishes` in one period.
    pub fn record(&mut self, now: Instant, publish: &QueuePublish, quiet_publishes: u32) -> bool {
        if self.period_end.take_if(|end| now >= *end).is_some() {
            self.counters.retain(|_, counter| {
                counter.publishes = 0;
                now < counter.busy_until
            });
        }
        self.period_end.get_or_insert(now + PERIOD);
        let mut is_busy = |key| {
            let counter =
                self.counters.entry(key).or_insert(Counter { publishes: 0, busy_until: now });
            counter.publishes += 1;
            if counter.publishes > quiet_publishes {
                counter.busy_until = now + BUSY_FOR;
            }
            now < counter.busy_until
        };
        let producer = publish.producer.as_ref().map(|name| is_busy(FxBuildHasher.hash_one(name)));
        is_busy(FxBuildHasher.hash_one(publish.queue)) || producer == Some(true)
    }
}

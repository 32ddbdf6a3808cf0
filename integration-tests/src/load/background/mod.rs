//! Background workloads: requests, moves, policy changes, scheduled and grouped messages,
//! streams, and reply, auto-delete and expiring queues. Each is seeded and runs until it is stopped.

mod aging_stream;
mod auto_delete;
mod held;
mod moves;
mod policies;
mod reply_queues;
mod requests;
mod stream;
mod untouched;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use aging_stream::STREAM_AGE;
pub use held::{GROUP_HEADER, HeldBy, Pipeline};
pub use stream::STREAM_BYTES;

use super::{ConsumerSpec, ProducerSpec};
use crate::checker::{QueueIndex, Violation};
use crate::driver::{Driver, Reach};
use crate::recorder::Recorder;

/// The retry delay after a refused or unanswered operation.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Once all faults have ended, every operation must succeed within this time (G10).
const DONE_WITHIN: Duration = Duration::from_mins(1);

/// A background workload. Queues are given by their indexes in the load's list.
#[derive(Clone, Debug)]
pub enum Workload {
    /// Sends requests to a queue whose consumers reply.
    Asks { queue: usize, per_second: u32 },
    /// Redrives dead letters to their source queues, and moves other messages to the dead-letter
    /// queue.
    Moves { letters: usize, from: Vec<usize> },
    /// Changes the limit policy of `queue`, which has a dead-letter queue and no consumers, and the
    /// ordering policy of the `in_use` queues.
    Rules { queue: usize, in_use: Vec<usize> },
    /// Browses a queue that has no consumer until the end.
    Untouched { queue: usize },
    /// Publishes and consumes scheduled or grouped messages.
    Held(HeldBy),
    /// Passes messages through three stages in steps, and kills their workers.
    Pipeline(Pipeline),
    /// Publishes to this stream and reads it.
    Stream(String),
    /// Publishes to this stream, which has an age limit, and watches its retention.
    AgingStream(String),
    /// Creates reply queues, one after another.
    ReplyQueues { name: String, producer: ProducerSpec },
    /// Declares auto-delete and expiring queues, one after another.
    Passing { name: String, replicas: u8, producer: ProducerSpec, consumer: ConsumerSpec },
}

/// Runs one background workload.
pub(super) struct Runner {
    driver: Driver,
    /// A separate connection for the workload's producer.
    other: Driver,
    reach: Reach,
    recorder: Arc<Recorder>,
    random: StdRng,
    /// The queues of the load.
    queues: Vec<(String, QueueIndex)>,
    stop: CancellationToken,
}

impl Runner {
    pub async fn new(
        reach: &Reach,
        recorder: Arc<Recorder>,
        queues: Vec<(String, QueueIndex)>,
        seed: u64,
        stop: CancellationToken,
    ) -> Result<Runner> {
        let driver = Driver::connect(reach, "errand").await?;
        let other = Driver::connect(reach, "errand").await?;
        let random = StdRng::seed_from_u64(seed);
        Ok(Runner { driver, other, reach: reach.clone(), recorder, random, queues, stop })
    }

    pub async fn run(self, workload: Workload) -> Result<()> {
        match workload {
            Workload::Asks { queue, per_second } => self.run_requests(queue, per_second).await,
            Workload::Moves { letters, from } => self.run_moves(letters, &from).await,
            Workload::Rules { queue, in_use } => self.run_policy_changes(queue, &in_use).await,
            Workload::Untouched { queue } => self.watch_untouched(queue).await,
            Workload::Held(held) => self.run_held(&held).await,
            Workload::Pipeline(pipeline) => self.run_pipeline(&pipeline).await,
            Workload::Stream(stream) => self.run_stream(stream).await,
            Workload::AgingStream(stream) => self.run_aging_stream(stream).await,
            Workload::ReplyQueues { name, producer } => {
                self.use_reply_queues(&name, &producer).await
            }
            Workload::Passing { name, replicas, producer, consumer } => {
                self.run_auto_delete(&name, replicas, &producer, &consumer).await
            }
        }
    }

    /// Sleeps for a random time in the range. Returns `false` if the workload was stopped.
    async fn pause(&mut self, milliseconds: std::ops::RangeInclusive<u64>) -> bool {
        let time = Duration::from_millis(self.random.random_range(milliseconds));
        tokio::select! {
            () = tokio::time::sleep(time) => true,
            () = self.stop.cancelled() => false,
        }
    }

    /// Retries until the operation succeeds. Reports a violation and returns `false` if it keeps
    /// failing after all faults have ended.
    async fn retry_until_done<F, E>(
        &self,
        queue: &str,
        what: &str,
        mut attempt: impl FnMut() -> F,
    ) -> bool
    where
        F: Future<Output = Result<(), E>>,
        E: std::fmt::Display,
    {
        let mut timeout = RecoveryTimeout::new(self.stop.clone(), DONE_WITHIN);
        loop {
            let Err(error) = attempt().await else { return true };
            self.recorder.note(&format!("{queue}: {what} failed: {error}"));
            if timeout.is_over() {
                let what = format!("{what} keeps failing: {error}");
                self.recorder.broken(Violation::Stuck { queue: queue.to_owned(), what });
                return false;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// A timeout that starts only once the load is stopped, which is when all faults are healed.
pub(super) struct RecoveryTimeout {
    stop: CancellationToken,
    lasts: Duration,
    since: Option<Instant>,
}

impl RecoveryTimeout {
    pub fn new(stop: CancellationToken, lasts: Duration) -> RecoveryTimeout {
        RecoveryTimeout { stop, lasts, since: None }
    }

    pub fn is_over(&mut self) -> bool {
        self.stop.is_cancelled()
            && self.since.get_or_insert_with(Instant::now).elapsed() > self.lasts
    }
}

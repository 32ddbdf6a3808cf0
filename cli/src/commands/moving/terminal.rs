//! A move on the command line: its progress bar, its `--rate` and its signals.

use std::time::Duration;

use bellwether_client::{Described, QueryError, QueueName};
use bellwether_management::operations::free_capacity::refuses_overflow;
use bellwether_management::operations::moving::{BATCH_MAX, Supervisor};
use indicatif::ProgressBar;
use tokio::time::Instant;

use crate::commands::table::counted;
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;

pub(super) struct Terminal {
    pub signals: Signals,
    pub bar: ProgressBar,
    /// Messages per second.
    rate: Option<u32>,
    began: Instant,
    /// Whether a signal arrived during the last batch.
    is_interrupted: bool,
}

impl Terminal {
    pub fn new(signals: Signals, rate: Option<u32>) -> Terminal {
        let bar = progress::bar(&progress::multi_bar(), "moved", None);
        Terminal { signals, bar, rate, began: Instant::now(), is_interrupted: false }
    }
}

impl Supervisor for Terminal {
    type Error = Failure;

    async fn ask<T>(
        &mut self,
        _queue: &QueueName,
        question: impl Future<Output = Result<T, QueryError>>,
    ) -> Result<T, Failure> {
        self.signals.interruptible(async { Ok(question.await?) }).await
    }

    /// The first signal lets the request finish, so that its outcome is known. The second abandons
    /// it.
    async fn commit<T>(&mut self, request: impl Future<Output = T>) -> Result<T, Failure> {
        let second_signal = async {
            self.signals.next().await;
            self.is_interrupted = true;
            self.signals.next().await;
        };
        tokio::select! {
            result = request => Ok(result),
            () = second_signal => Err(Failure::Unknown(
                "stopped by a signal before the last messages were confirmed".to_owned(),
            )),
        }
    }

    async fn after_batch(&mut self, moved: u64) -> Result<(), Failure> {
        self.bar.inc(moved);
        if self.is_interrupted {
            return Err(Failure::Interrupted);
        }
        let Some(rate) = self.rate else { return Ok(()) };
        let due_after = Duration::from_secs_f64(self.bar.position() as f64 / f64::from(rate));
        let pause = async {
            tokio::time::sleep_until(self.began + due_after).await;
            Ok(())
        };
        self.signals.interruptible(pause).await
    }

    /// A tenth of `--rate` keeps the rate smooth.
    fn batch_size(&self) -> usize {
        self.rate.map_or(BATCH_MAX, |rate| (rate as usize / 10).clamp(1, BATCH_MAX))
    }

    fn full(destination: &Described) -> Failure {
        let other_way = match refuses_overflow(destination) {
            true => "",
            false => ", or pass --displace to let it drop its oldest messages",
        };
        Failure::NotDone(format!(
            "queue {} is full (with {}), so the remaining messages for it were left in place. \
             Consume from it or raise its limit and run the command again{other_way}",
            destination.queue.name,
            counted(destination.counts.ready, "message", "messages")
        ))
    }

    fn stopped(why: String) -> Failure {
        Failure::NotDone(why)
    }
}

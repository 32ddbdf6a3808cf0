//! The pipeline workload: three stages pass each message on in steps, while their workers are
//! killed. Every queue must store each message once, and the grouped queues in order.
//!
//! ```text
//! producer -> stage 1 -> stage 2 (short, so often full) -> stage 3 -> results
//!                           \-> exchange -> audit
//! ```

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bellwether_client::{
    Delivery, GroupBy, HandlerError, Message, Overflow, QueueLimits, QueueOptions, Step,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::history::{History, group_of};
use super::{CONSUMERS_PER_QUEUE, GROUP_HEADER, HeldBy, REQUEUE_PROBABILITY, consume};
use crate::driver::{Driver, Reach};
use crate::load::background::{RETRY_DELAY, Runner};

/// Indexes into [`Pipeline::queues`]. The stages come first.
const STAGES: usize = 3;
const SHORT_STAGE: usize = 1;
const AUDIT: usize = 4;

/// A starved machine passes about 15 messages a second through the grouped stages, and must drain
/// them within a minute.
const BACKLOG_MAX: usize = 100;
const SHORT_LENGTH: u64 = 10;
const WORKERS_PER_STAGE: usize = 2;
const HANDLERS: u32 = 4;
/// How long a worker runs until it is killed.
const LIFE_MS: RangeInclusive<u64> = 500..=3_500;
const WORK_MS: RangeInclusive<u64> = 0..=10;

/// The topology of a pipeline.
#[derive(Clone, Debug)]
pub struct Pipeline {
    /// The name of its exchange, and the prefix of its queues' names.
    pub name: String,
}

impl Pipeline {
    /// Its queues. No message reaches one before it has left those that feed it.
    #[must_use]
    pub fn queues(&self) -> Vec<String> {
        ["1", "2", "3", "results", "audit"].map(|part| format!("{}-{part}", self.name)).to_vec()
    }

    pub async fn declare(&self, driver: &Driver, replicas: u8) -> Result<()> {
        let queues = self.queues();
        for (at, queue) in queues.iter().enumerate() {
            let limits = match at {
                SHORT_STAGE => QueueLimits {
                    max_length: Some(SHORT_LENGTH),
                    overflow: Overflow::RejectPublish,
                    ..QueueLimits::default()
                },
                _ => QueueLimits::default(),
            };
            let group_by = (at != AUDIT).then(|| GroupBy::Header(GROUP_HEADER.to_owned()));
            let options = QueueOptions { replicas, limits, group_by, ..QueueOptions::default() };
            driver.client().declare_with(queue, options).await?;
        }
        driver.declare_fanout(&self.name).await?;
        driver.bind(&self.name, &queues[AUDIT], "").await
    }
}

impl Runner {
    pub(in crate::load::background) async fn run_pipeline(
        mut self,
        pipeline: &Pipeline,
    ) -> Result<()> {
        let queues = pipeline.queues();
        let history = |(at, queue): (usize, &String)| {
            Arc::new(History::new(queue, at != AUDIT, Arc::clone(&self.recorder)))
        };
        let histories: Vec<_> = queues.iter().enumerate().map(history).collect();
        let drained = CancellationToken::new();
        // The workers have threads of their own, which a failed run must end too.
        let stop_workers = drained.clone().drop_guard();
        let mut tasks = JoinSet::new();
        for (at, history) in histories.iter().enumerate().take(STAGES) {
            for _ in 0..WORKERS_PER_STAGE {
                let worker = StageWorker {
                    reach: self.reach.clone(),
                    history: Arc::clone(history),
                    next: queues[at + 1].clone(),
                    audit: (at == SHORT_STAGE).then(|| pipeline.name.clone()),
                    random: Mutex::new(StdRng::seed_from_u64(self.random.random())),
                };
                let drained = drained.clone();
                tasks.spawn_blocking(move || worker.run(&drained));
            }
        }
        for history in &histories[STAGES..] {
            for _ in 0..CONSUMERS_PER_QUEUE {
                let random = StdRng::seed_from_u64(self.random.random());
                let consume = consume(self.reach.clone(), Arc::clone(history), random);
                let consuming = drained.clone().run_until_cancelled_owned(consume);
                tasks.spawn(async move {
                    consuming.await;
                    anyhow::Ok(())
                });
            }
        }
        let first = HeldBy::Group { queue: queues[0].clone() };
        self.publish_held(&first, &histories, BACKLOG_MAX).await?;
        let is_drained = self.wait_until_empty(&queues).await;
        drop(stop_workers);
        tasks.join_all().await.into_iter().collect::<Result<()>>()?;
        histories.iter().for_each(|history| history.finish(is_drained));
        Ok(())
    }
}

/// One worker of a stage, through all its restarts.
struct StageWorker {
    reach: Reach,
    history: Arc<History>,
    next: String,
    /// The exchange that gets a second message from each step.
    audit: Option<String>,
    random: Mutex<StdRng>,
}

impl StageWorker {
    /// Each incarnation has a runtime of its own. Dropping that closes the connections between any
    /// two writes and sends nothing more, as `SIGKILL` does.
    fn run(&self, drained: &CancellationToken) -> Result<()> {
        while !drained.is_cancelled() {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(drained.run_until_cancelled(async {
                if let Err(error) = self.work_until_killed().await {
                    self.history.note(&format!("a worker failed: {error:#}"));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }));
        }
        Ok(())
    }

    async fn work_until_killed(&self) -> Result<()> {
        let driver = Driver::connect(&self.reach, "worker").await?;
        let consumer = driver.client().consumer(self.history.queue()).prefetch(HANDLERS);
        let worker = consumer.start().await?.worker().concurrency(HANDLERS as usize);
        let worker = worker.on_settle_error(|offset, error| {
            self.history.note(&format!("the step of offset {offset} failed: {error}"));
        });
        let working = worker.run_steps(|delivery| self.handle(delivery));
        match tokio::time::timeout(self.draw(LIFE_MS), working).await {
            Ok(ended) => ended.map(drop)?,
            Err(_) => self.history.note("a worker is killed"),
        }
        Ok(())
    }

    async fn handle(&self, delivery: Arc<Delivery>) -> Result<Step, HandlerError> {
        // The history has reported an invalid body.
        let Some(id) = self.history.delivered(&delivery) else { return Ok(Step::ack()) };
        tokio::time::sleep(self.draw(WORK_MS)).await;
        if self.random.lock().random_bool(REQUEUE_PROBABILITY) {
            return Err("the work has failed".into());
        }
        let result = Message::new(delivery.body().clone())
            .with_header(GROUP_HEADER, group_of(id).to_string())?;
        let mut step = Step::ack().publish_to_queue(&self.next, result.clone());
        if let Some(exchange) = &self.audit {
            step = step.publish(exchange, "", result);
        }
        self.history.ack(id);
        Ok(step)
    }

    fn draw(&self, milliseconds: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.random.lock().random_range(milliseconds))
    }
}

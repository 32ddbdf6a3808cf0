//! Producers and consumers that keep a cluster busy and report everything to a [`Recorder`].

mod amqp;
mod background;
mod consume;
mod mqtt;
mod pace;
mod partitions;
mod produce;
mod raw_consumer;
mod redeclared;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_client::QueryError;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use amqp::AmqpSpec;
pub use background::{GROUP_HEADER, HeldBy, Pipeline, STREAM_AGE, STREAM_BYTES, Workload};
pub use consume::ConsumerSpec;
pub use mqtt::MqttSpec;
pub use partitions::{PARTITIONS, PartitionsSpec};
pub use produce::ProducerSpec;
pub use redeclared::RedeclareSpec;

use background::Runner;
use redeclared::{Incarnation, Redeclarer};

use crate::checker::{Consumers, Counts, QueueIndex, RemovalPolicy, Verdict, Violation};
use crate::driver::{Driver, Reach};
use crate::eventually::eventually;
use crate::recorder::Recorder;

/// Once all faults have ended, a queue that does not drain within this time is stuck (G10).
const DRAINED_WITHIN: Duration = Duration::from_secs(90);

/// A queue under load.
#[derive(Clone, Debug)]
pub struct QueueSpec {
    pub name: String,
    pub consumers: Vec<ConsumerSpec>,
    /// Raw-protocol consumers that hold messages and track their attachments (G6). They support
    /// neither logins nor TLS, so ordinary consumers replace them where those are needed.
    pub raw_consumers: Vec<ConsumerSpec>,
    /// Whether the queue has a single active consumer.
    pub single_active: bool,
    /// Whether the consumers start only after the producers have stopped, so that a backlog builds.
    pub rests: bool,
    pub removal_policy: Removal,
}

/// How messages can leave a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Removal {
    /// Only by a settle.
    #[default]
    Settled,
    /// Also as dead letters, to the queue with this index in the list.
    Letter(usize),
    /// Also by expiry or a length limit, which the queue counts.
    Removed,
}

impl QueueSpec {
    /// A queue whose consumers run from the start.
    #[must_use]
    pub fn new(name: &str, consumers: Vec<ConsumerSpec>) -> QueueSpec {
        let (name, raw_consumers, removal_policy) =
            (name.to_owned(), Vec::new(), Removal::default());
        QueueSpec {
            name,
            consumers,
            raw_consumers,
            single_active: false,
            rests: false,
            removal_policy,
        }
    }
}

/// A running load.
pub struct Load {
    recorder: Arc<Recorder>,
    driver: Driver,
    reach: Reach,
    queues: Vec<(QueueSpec, QueueIndex)>,
    /// Queues that are deleted and redeclared. Each task returns its last incarnation.
    redeclared: JoinSet<Result<Option<Incarnation>>>,
    producers: JoinSet<Result<()>>,
    consumers: JoinSet<Result<()>>,
    background: JoinSet<Result<()>>,
    stop_background: CancellationToken,
    stop_producers: CancellationToken,
    stop_consumers: CancellationToken,
}

impl Load {
    /// Starts the listed consumers and then the producers, each on its own connection. Each
    /// producer comes with the indexes of the queues that its messages reach.
    pub async fn start(
        reach: &Reach,
        recorder: Arc<Recorder>,
        queues: &[QueueSpec],
        producers: Vec<(ProducerSpec, Vec<usize>)>,
    ) -> Result<Load> {
        let mut load = Load {
            driver: Driver::connect(reach, "load").await?,
            recorder,
            reach: reach.clone(),
            queues: Vec::new(),
            redeclared: JoinSet::new(),
            producers: JoinSet::new(),
            consumers: JoinSet::new(),
            background: JoinSet::new(),
            stop_background: CancellationToken::new(),
            stop_producers: CancellationToken::new(),
            stop_consumers: CancellationToken::new(),
        };
        for spec in queues {
            load.start_queue(spec).await?;
        }
        for (at, spec) in queues.iter().enumerate() {
            let what = match spec.removal_policy {
                Removal::Settled => continue,
                Removal::Letter(letters) => {
                    let letters = load.queues[letters].1;
                    // Dead letters are rare, so a pause between them is not a gap.
                    load.recorder.rests(letters);
                    RemovalPolicy::To(letters)
                }
                Removal::Removed => RemovalPolicy::DropAndCount,
            };
            load.recorder.removal_policy(load.queues[at].1, what);
        }
        for (spec, routes) in producers {
            load.start_producer(spec, &routes).await?;
        }
        Ok(load)
    }

    /// Adds a queue that is deleted and redeclared until the producers stop.
    pub async fn and_redeclared_queue(mut self, spec: RedeclareSpec) -> Result<Load> {
        let (recorder, stop) = (Arc::clone(&self.recorder), self.stop_producers.clone());
        self.redeclared.spawn(Redeclarer::new(spec, &self.reach, recorder, stop).await?.run());
        Ok(self)
    }

    /// Adds a background workload, which runs until the load stops.
    pub async fn and(mut self, workload: Workload, seed: u64) -> Result<Load> {
        let (recorder, stop) = (Arc::clone(&self.recorder), self.stop_background.clone());
        let queues = self.queues.iter().map(|(spec, queue)| (spec.name.clone(), *queue)).collect();
        let runner = Runner::new(&self.reach, recorder, queues, seed, stop).await?;
        self.background.spawn(runner.run(workload));
        Ok(self)
    }

    /// The history so far.
    #[must_use]
    pub fn recorder(&self) -> &Arc<Recorder> {
        &self.recorder
    }

    /// Stops the producers, waits until every queue is drained, and checks the history.
    pub async fn finish(self) -> Result<Verdict> {
        let recorder = Arc::clone(&self.recorder);
        recorder.finish(&self.drain().await?)
    }

    /// Like [`Load::finish`] without the check. Returns the leaders' counts for
    /// [`Recorder::finish`].
    pub async fn drain(mut self) -> Result<Vec<(QueueIndex, Counts)>> {
        self.recorder.note("the background workloads stop");
        self.stop_background.cancel();
        // The producers must still run, because their messages show the effect of a policy.
        join(&mut self.background).await.context("a background workload failed")?;
        self.recorder.note("the producers stop");
        self.stop_producers.cancel();
        join(&mut self.producers).await.context("a producer failed")?;
        let mut incarnations = self.last_incarnations().await?;
        self.recorder.note("draining");
        for (spec, queue) in self.queues.clone() {
            if spec.rests {
                self.start_consumers(&spec, queue).await?;
            }
        }
        let counts = self.all_drained().await;
        self.stop_consumers.cancel();
        join(&mut self.consumers).await.context("a consumer failed")?;
        for incarnation in &mut incarnations {
            incarnation.stop_consuming().await.context("a consumer failed")?;
        }
        Ok(counts)
    }

    /// Collects the last incarnations. Those that still exist are drained and checked with the
    /// other queues.
    async fn last_incarnations(&mut self) -> Result<Vec<Incarnation>> {
        let mut incarnations = Vec::new();
        while let Some(ended) = self.redeclared.join_next().await {
            let Some(mut incarnation) = ended?.context("the deletion workload failed")? else {
                continue;
            };
            incarnation.stop_publishing().await.context("a producer failed")?;
            let seen = self.driver.client().describe(&incarnation.name).await;
            if incarnation.may_be_gone && matches!(seen, Err(QueryError::NoSuchQueue { .. })) {
                self.recorder.deleted(incarnation.queue);
            } else {
                self.queues
                    .push((QueueSpec::new(&incarnation.name, Vec::new()), incarnation.queue));
            }
            incarnations.push(incarnation);
        }
        Ok(incarnations)
    }

    async fn start_queue(&mut self, spec: &QueueSpec) -> Result<()> {
        let consumers = spec.consumers.len() + spec.raw_consumers.len();
        let among = if consumers > 1 { Consumers::Several } else { Consumers::One };
        let queue = self.recorder.queue(&spec.name, among);
        self.queues.push((spec.clone(), queue));
        if spec.single_active {
            self.recorder.single_active(queue);
        }
        if spec.rests {
            self.recorder.rests(queue);
            return Ok(());
        }
        self.start_consumers(spec, queue).await
    }

    async fn start_consumers(&mut self, spec: &QueueSpec, queue: QueueIndex) -> Result<()> {
        let raw_consumers =
            spec.raw_consumers.iter().map(|raw_consumer| (raw_consumer, self.reach.is_plain()));
        for (consumer, is_raw) in
            spec.consumers.iter().map(|consumer| (consumer, false)).chain(raw_consumers)
        {
            let driver = Driver::connect(&self.reach, "consumer").await?;
            let (recorder, stop) = (Arc::clone(&self.recorder), self.stop_consumers.clone());
            let (name, consumer) = (spec.name.clone(), consumer.clone());
            self.consumers.spawn(async move {
                match is_raw {
                    true => raw_consumer::run(driver, recorder, queue, &name, consumer, stop).await,
                    false => consume::run(driver, recorder, queue, &name, consumer, stop).await,
                }
            });
        }
        Ok(())
    }

    async fn start_producer(&mut self, spec: ProducerSpec, routes: &[usize]) -> Result<()> {
        let routes: Vec<QueueIndex> = routes.iter().map(|&route| self.queues[route].1).collect();
        let producer = self.recorder.producer(&routes);
        let driver = Driver::connect(&self.reach, "producer").await?;
        let (recorder, stop) = (Arc::clone(&self.recorder), self.stop_producers.clone());
        self.producers
            .spawn(async move { produce::run(driver, recorder, producer, spec, stop).await });
        Ok(())
    }

    /// Returns the counts once all queues are drained. A message can move to a queue that was
    /// already drained, so this repeats until the counts stop changing.
    async fn all_drained(&self) -> Vec<(QueueIndex, Counts)> {
        let mut before = Vec::new();
        loop {
            let mut counts = Vec::new();
            for (QueueSpec { name, .. }, queue) in self.queues.clone() {
                match self.drained(&name).await {
                    Ok(count) => counts.push((queue, count)),
                    Err(error) => {
                        let out = self.recorder.outstanding(queue);
                        let what =
                            format!("not drained, with {out} messages outstanding: {error:#}");
                        self.recorder.broken(Violation::Stuck { queue: name, what });
                    }
                }
            }
            if counts == before || counts.len() < self.queues.len() {
                return counts;
            }
            before = counts;
        }
    }

    /// Waits until the leader counts no ready, delivered or waiting messages.
    async fn drained(&self, queue: &str) -> Result<Counts> {
        eventually(&format!("{queue} to drain"), DRAINED_WITHIN, async || {
            let seen = self.driver.describe(queue).await?;
            let counts = seen.counts;
            anyhow::ensure!(
                counts.ready + counts.delivered + counts.dead_letters_waiting == 0,
                "{counts:?}, led by {:?}",
                seen.leader
            );
            Ok(counts)
        })
        .await
    }
}

async fn join(tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

//! Producers and consumers that keep a cluster busy and report everything to a [`Recorder`].

mod amqp;
mod consume;
mod errands;
mod lives;
mod pace;
mod produce;
mod witness;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_client::QueryError;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use amqp::AmqpSpec;
pub use consume::ConsumerSpec;
pub use errands::Errand;
pub use lives::LivesSpec;
pub use produce::ProducerSpec;

use errands::Runner;
use lives::{Life, Lives};

use crate::checker::{Consumers, Counts, GivesUp, QueueIndex, Verdict, Violation};
use crate::driver::{Driver, Reach};
use crate::eventually::eventually;
use crate::recorder::Recorder;

/// When all faults have ended, a queue that has not drained after so long is stuck (promise G10).
const DRAINED_WITHIN: Duration = Duration::from_secs(90);

/// A queue under load.
#[derive(Clone, Debug)]
pub struct QueueSpec {
    pub name: String,
    pub consumers: Vec<ConsumerSpec>,
    /// Consumers that hold on to what they get, and know exactly what they have. Where they cannot log in or speak TLS, ordinary ones take their
    /// places.
    pub witnesses: Vec<ConsumerSpec>,
    /// It serves one consumer at a time.
    pub serves_one: bool,
    /// Nobody consumes from it until the producers have stopped: its messages wait.
    pub rests: bool,
    pub gives_up: Fate,
}

/// How messages of a queue may end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fate {
    /// By a settle alone.
    #[default]
    Settled,
    /// Also as dead letters in the queue of this place in the list.
    Letter(usize),
    /// Also removed by the queue, which counts them.
    Removed,
}

impl QueueSpec {
    /// With these consumers from the beginning.
    #[must_use]
    pub fn new(name: &str, consumers: Vec<ConsumerSpec>) -> QueueSpec {
        let (name, witnesses, gives_up) = (name.to_owned(), Vec::new(), Fate::default());
        QueueSpec { name, consumers, witnesses, serves_one: false, rests: false, gives_up }
    }
}

/// A running load.
pub struct Load {
    recorder: Arc<Recorder>,
    driver: Driver,
    reach: Reach,
    queues: Vec<(QueueSpec, QueueIndex)>,
    /// Queues that are deleted and declared anew: each ends with its last life.
    lives: JoinSet<Result<Option<Life>>>,
    producers: JoinSet<Result<()>>,
    consumers: JoinSet<Result<()>>,
    errands: JoinSet<Result<()>>,
    stop_errands: CancellationToken,
    stop_producers: CancellationToken,
    stop_consumers: CancellationToken,
}

impl Load {
    /// Starts a consumer for each that is listed, then the producers. Each has a connection of its own. `route` says to
    /// which of the queues (counted from zero) a producer's messages go.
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
            lives: JoinSet::new(),
            producers: JoinSet::new(),
            consumers: JoinSet::new(),
            errands: JoinSet::new(),
            stop_errands: CancellationToken::new(),
            stop_producers: CancellationToken::new(),
            stop_consumers: CancellationToken::new(),
        };
        for spec in queues {
            load.start_queue(spec).await?;
        }
        for (at, spec) in queues.iter().enumerate() {
            let what = match spec.gives_up {
                Fate::Settled => continue,
                Fate::Letter(letters) => {
                    let letters = load.queues[letters].1;
                    // They are few: that none comes for a while is no gap.
                    load.recorder.rests(letters);
                    GivesUp::To(letters)
                }
                Fate::Removed => GivesUp::AndCounts,
            };
            load.recorder.gives_up(load.queues[at].1, what);
        }
        for (spec, routes) in producers {
            load.start_producer(spec, &routes).await?;
        }
        Ok(load)
    }

    /// Has one more queue deleted and declared anew, over and over, until the producers stop.
    pub async fn and_lives(mut self, spec: LivesSpec) -> Result<Load> {
        let (recorder, stop) = (Arc::clone(&self.recorder), self.stop_producers.clone());
        self.lives.spawn(Lives::new(spec, &self.reach, recorder, stop).await?.run());
        Ok(self)
    }

    /// Has something else done beside, until everything stops.
    pub async fn and(mut self, errand: Errand, seed: u64) -> Result<Load> {
        let (recorder, stop) = (Arc::clone(&self.recorder), self.stop_errands.clone());
        let queues = self.queues.iter().map(|(spec, queue)| (spec.name.clone(), *queue)).collect();
        let runner = Runner::new(&self.reach, recorder, queues, seed, stop).await?;
        self.errands.spawn(runner.run(errand));
        Ok(self)
    }

    /// The history so far.
    #[must_use]
    pub fn recorder(&self) -> &Arc<Recorder> {
        &self.recorder
    }

    /// Ends the producers, waits until every queue is drained, and judges.
    pub async fn finish(self) -> Result<Verdict> {
        let recorder = Arc::clone(&self.recorder);
        recorder.finish(&self.drain().await?)
    }

    /// The same without the judgement: says what the leaders count, for [`Recorder::finish`].
    pub async fn drain(mut self) -> Result<Vec<(QueueIndex, Counts)>> {
        self.recorder.note("errands end");
        self.stop_errands.cancel();
        // While there are producers: what a policy does shows by what they publish.
        join(&mut self.errands).await.context("an errand failed")?;
        self.recorder.note("the producers stop");
        self.stop_producers.cancel();
        join(&mut self.producers).await.context("a producer failed")?;
        let mut incarnations = self.last_lives().await?;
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
            incarnation.stops_consuming().await.context("a consumer failed")?;
        }
        Ok(counts)
    }

    /// Those that are there are drained and judged with the other queues.
    async fn last_lives(&mut self) -> Result<Vec<Life>> {
        let mut incarnations = Vec::new();
        while let Some(ended) = self.lives.join_next().await {
            let Some(mut incarnation) = ended?.context("a queue that comes and goes")? else {
                continue;
            };
            incarnation.stops_publishing().await.context("a producer failed")?;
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
        let consumers = spec.consumers.len() + spec.witnesses.len();
        let among = if consumers > 1 { Consumers::Several } else { Consumers::One };
        let queue = self.recorder.queue(&spec.name, among);
        self.queues.push((spec.clone(), queue));
        if spec.serves_one {
            self.recorder.serves_one(queue);
        }
        if spec.rests {
            self.recorder.rests(queue);
            return Ok(());
        }
        self.start_consumers(spec, queue).await
    }

    async fn start_consumers(&mut self, spec: &QueueSpec, queue: QueueIndex) -> Result<()> {
        let witnesses = spec.witnesses.iter().map(|witness| (witness, self.reach.is_plain()));
        for (consumer, is_witness) in
            spec.consumers.iter().map(|consumer| (consumer, false)).chain(witnesses)
        {
            let driver = Driver::connect(&self.reach, "consumer").await?;
            let (recorder, stop) = (Arc::clone(&self.recorder), self.stop_consumers.clone());
            let (name, consumer) = (spec.name.clone(), consumer.clone());
            self.consumers.spawn(async move {
                match is_witness {
                    true => witness::run(driver, recorder, queue, &name, consumer, stop).await,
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

    /// What the queues count when all of them are drained. What leaves one may come to another that was drained already: so all are looked at again until
    /// nothing has changed.
    async fn all_drained(&self) -> Vec<(QueueIndex, Counts)> {
        let mut before = Vec::new();
        loop {
            let mut counts = Vec::new();
            for (QueueSpec { name, .. }, queue) in self.queues.clone() {
                match self.drained(&name).await {
                    Ok(count) => counts.push((queue, count)),
                    Err(error) => {
                        let out = self.recorder.outstanding(queue);
                        let what = format!("not drained, with {out} messages out: {error:#}");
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

    /// Waits until nothing is left in the queue and its leader's counts stand still.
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

//! A queue that is deleted and declared anew, over and over, under load and whatever faults there are (promise G8). Each life of it has producers and
//! consumers of its own, and is bound by a routing key of its own: a publish that is carried out late, by a broker that was frozen, say, reaches no later
//! life. So what shows up there of an earlier one was kept.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bellwether_client::{DeleteError, Outcome, QueueId, QueueOptions};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::errands::Patience;
use super::{ConsumerSpec, ProducerSpec, consume, join, produce};
use crate::checker::{Consumers, ProducerIndex, QueueIndex, Violation};
use crate::driver::{Driver, Reach};
use crate::recorder::Recorder;

/// What is refused, or not answered, is tried again after this.
const AGAIN_AFTER: Duration = Duration::from_millis(200);
/// A broker that has just come back may not know a queue yet. One that is not found for so long is not there.
const FOUND_WITHIN: Duration = Duration::from_secs(15);
/// When all faults have ended it can be declared and deleted within this (promise G10).
const DECIDED_WITHIN: Duration = Duration::from_secs(60);

/// What is deleted and declared anew.
#[derive(Clone, Debug)]
pub struct LivesSpec {
    pub queue: String,
    pub replicas: u8,
    /// A direct exchange that is there.
    pub exchange: String,
    /// How it publishes. Name and key are those of each life, and begin with the names given here.
    pub producer: ProducerSpec,
    pub consumer: ConsumerSpec,
    /// How long a life lasts, in milliseconds. Longer than any broker is frozen: a bind that it carries out late, when it goes on, would
    /// strike a later life.
    pub lasts_ms: RangeInclusive<u64>,
    pub seed: u64,
}

/// One life of the queue, and who works with it.
pub(super) struct Life {
    pub name: String,
    pub queue: QueueIndex,
    /// By a delete of which nobody knows what became.
    pub may_be_gone: bool,
    id: QueueId,
    producers: JoinSet<Result<()>>,
    consumers: JoinSet<Result<()>>,
    stop_producers: CancellationToken,
    stop_consumers: CancellationToken,
}

impl Life {
    /// Waits until everything that it published has its answer.
    pub async fn stops_publishing(&mut self) -> Result<()> {
        self.stop_producers.cancel();
        join(&mut self.producers).await
    }

    pub async fn stops_consuming(&mut self) -> Result<()> {
        self.stop_consumers.cancel();
        join(&mut self.consumers).await
    }
}

/// How a life of the queue ended, as far as is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// A delete was done.
    Deleted,
    /// It was not found after a delete of which nobody knows what became: by that one, or not at all.
    Gone,
}

pub(super) struct Lives {
    spec: LivesSpec,
    driver: Driver,
    recorder: Arc<Recorder>,
    random: StdRng,
    /// Lives so far.
    count: u64,
    ended: BTreeMap<QueueId, End>,
    /// Nobody knows what became of a delete. It names the queue by its name, and may yet be carried out: on a later life.
    undecided: bool,
    stop: CancellationToken,
}

impl Lives {
    pub async fn new(
        spec: LivesSpec,
        reach: &Reach,
        recorder: Arc<Recorder>,
        stop: CancellationToken,
    ) -> Result<Lives> {
        let driver = Driver::connect(reach, "lives").await?;
        let random = StdRng::seed_from_u64(spec.seed);
        let (count, ended, undecided) = (0, BTreeMap::new(), false);
        Ok(Lives { spec, driver, recorder, random, count, ended, undecided, stop })
    }

    /// One life after the other until it is stopped. The last goes on, for others to end; none: the queue could not be declared, which has been
    /// reported.
    pub async fn run(mut self) -> Result<Option<Life>> {
        loop {
            let Some(mut incarnation) = self.begin().await else { return Ok(None) };
            let lasts = Duration::from_millis(self.random.random_range(self.spec.lasts_ms.clone()));
            tokio::select! {
                () = tokio::time::sleep(lasts) => {}
                () = self.stop.cancelled() => return Ok(Some(incarnation)),
            }
            // As often with nothing on its way as in the midst of it.
            if self.random.random_bool(0.5) {
                incarnation.stops_publishing().await?;
            }
            let Some(end) = self.delete().await else { return Ok(Some(incarnation)) };
            incarnation.stops_publishing().await?;
            incarnation.stops_consuming().await?;
            self.recorder.deleted(incarnation.queue);
            self.ended.insert(incarnation.id, end);
        }
    }

    async fn begin(&mut self) -> Option<Life> {
        self.count += 1;
        let key = format!("{}-{}", self.spec.producer.key, self.count);
        let id = self.declare(&key).await?;
        self.recorder.note(&format!("{} begins life {} as {id}", self.spec.queue, self.count));
        let queue = self.recorder.life(&self.spec.queue, Consumers::One);
        let mut incarnation = Life {
            name: self.spec.queue.clone(),
            queue,
            may_be_gone: self.undecided,
            id,
            producers: JoinSet::new(),
            consumers: JoinSet::new(),
            stop_producers: CancellationToken::new(),
            stop_consumers: CancellationToken::new(),
        };
        let seed = self.spec.consumer.seed.wrapping_add(self.count);
        let consumer = ConsumerSpec { seed, ..self.spec.consumer.clone() };
        let (recorder, stop) = (Arc::clone(&self.recorder), incarnation.stop_consumers.clone());
        let (driver, name) = (self.driver.clone(), self.spec.queue.clone());
        incarnation.consumers.spawn(async move {
            consume::run(driver, recorder, queue, &name, consumer, stop).await
        });
        let producer = ProducerSpec {
            name: format!("{}-{}", self.spec.producer.name, self.count),
            exchange: self.spec.exchange.clone(),
            key,
            // A broker that does not know the binding yet would confirm and drop it.
            mandatory: true,
            ..self.spec.producer.clone()
        };
        let index = self.recorder.passing_producer(&[queue]);
        let (recorder, stop) = (Arc::clone(&self.recorder), incarnation.stop_producers.clone());
        incarnation.producers.spawn(publish(self.driver.clone(), recorder, index, producer, stop));
        Some(incarnation)
    }

    /// Declares the queue and binds it. None: that could not be done for too long after everything was healed.
    async fn declare(&mut self, key: &str) -> Option<QueueId> {
        let mut timeout = Patience::new(self.stop.clone(), DECIDED_WITHIN);
        let mut found = None;
        loop {
            let options = QueueOptions { replicas: self.spec.replicas, ..QueueOptions::default() };
            let declared = self.driver.client().declare_with(&self.spec.queue, options).await;
            let id = match declared {
                Ok(declared) => declared.queue.id,
                Err(error) => {
                    self.again("declared", &error, &mut timeout).await?;
                    continue;
                }
            };
            if found.is_some_and(|found| found != id) {
                self.is_missing("another queue of its name was declared a moment ago");
            }
            match self.ended.get(&id) {
                None => {}
                Some(End::Deleted) => {
                    let what = format!("{id}, of which a delete was done, is found in its place");
                    self.recorder
                        .broken(Violation::CameBack { queue: self.spec.queue.clone(), what });
                    self.delete().await?;
                    continue;
                }
                Some(End::Gone) => {
                    // It was there after all, at a broker that did not know it.
                    let end = self.delete().await?;
                    self.ended.insert(id, end);
                    continue;
                }
            }
            found = Some(id);
            match self.driver.client().bind(&self.spec.exchange, &self.spec.queue, key).await {
                Ok(()) => return Some(id),
                // Should it not be there, it is found by the next declare, or another is.
                Err(error) => self.again("bound", &error, &mut timeout).await?,
            }
        }
    }

    /// Deletes it, however often that has to be asked. None: that could not be done for too long after everything was healed.
    async fn delete(&mut self) -> Option<End> {
        let mut timeout = Patience::new(self.stop.clone(), DECIDED_WITHIN);
        let mut missing_since = None;
        loop {
            let error = match self.driver.client().delete(&self.spec.queue).await {
                Ok(()) => return Some(End::Deleted),
                Err(error) => error,
            };
            self.undecided |= error.outcome() == Outcome::Unknown;
            match error {
                DeleteError::NotFound { .. } => {
                    let since = *missing_since.get_or_insert_with(Instant::now);
                    if self.undecided {
                        return Some(End::Gone);
                    }
                    if since.elapsed() > FOUND_WITHIN {
                        self.is_missing("no broker finds it");
                        return Some(End::Gone);
                    }
                }
                _ => missing_since = None,
            }
            self.again("deleted", &error, &mut timeout).await?;
        }
    }

    /// Unless a delete of which nobody knows what became has struck it.
    fn is_missing(&self, what: &str) {
        let queue = self.spec.queue.clone();
        if self.undecided {
            return self.recorder.note(&format!("{queue} is gone, by a delete in doubt: {what}"));
        }
        let what = format!("nobody has deleted it, and {what}");
        self.recorder.broken(Violation::Missing { queue, what });
    }

    async fn again(
        &self,
        what: &str,
        error: &(dyn std::error::Error + Sync),
        timeout: &mut Patience,
    ) -> Option<()> {
        self.recorder.note(&format!("{} is not {what}: {error}", self.spec.queue));
        if timeout.is_over() {
            let (queue, what) = (self.spec.queue.clone(), format!("it cannot be {what}: {error}"));
            self.recorder.broken(Violation::Stuck { queue, what });
            return None;
        }
        tokio::time::sleep(AGAIN_AFTER).await;
        Some(())
    }
}

/// Also when nobody lets it begin for a while.
pub(super) async fn publish(
    driver: Driver,
    recorder: Arc<Recorder>,
    producer: ProducerIndex,
    spec: ProducerSpec,
    stop: CancellationToken,
) -> Result<()> {
    while !stop.is_cancelled() {
        let (driver, recorder, spec) = (driver.clone(), Arc::clone(&recorder), spec.clone());
        let name = spec.name.clone();
        let told = Arc::clone(&recorder);
        match produce::run(driver, recorder, producer, spec, stop.clone()).await {
            Ok(()) => return Ok(()),
            Err(error) => told.note(&format!("producer {name} could not begin: {error:#}")),
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
    Ok(())
}

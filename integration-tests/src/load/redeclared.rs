//! The deletion workload: repeatedly deletes and redeclares a queue under load and faults (G8).
//!
//! Each incarnation has its own producer, consumer and routing key, so a late publish, for example
//! from a frozen broker, cannot reach a later one. Any older message that appears has therefore
//! survived the delete.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bellwether_client::admin::QueueId;
use bellwether_client::{DeleteError, Outcome, QueueOptions};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::background::RecoveryTimeout;
use super::{ConsumerSpec, ProducerSpec, consume, join, produce};
use crate::checker::{Consumers, ProducerIndex, QueueIndex, Violation};
use crate::driver::{Driver, Reach};
use crate::recorder::Recorder;

/// The retry delay after a refused or unanswered operation.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A queue counts as missing after this time, because a restarted broker may not know it at first.
const FOUND_WITHIN: Duration = Duration::from_secs(15);
/// Once all faults have ended, a declare or delete must succeed within this time (G10).
const DECIDED_WITHIN: Duration = Duration::from_mins(1);

/// A queue to delete and redeclare repeatedly.
#[derive(Clone, Debug)]
pub struct RedeclareSpec {
    pub queue: String,
    pub replicas: u8,
    /// An existing direct exchange.
    pub exchange: String,
    /// The producer. Its name and key are prefixes, to which each incarnation adds its number.
    pub producer: ProducerSpec,
    pub consumer: ConsumerSpec,
    /// How long an incarnation lasts, in milliseconds. This must exceed any broker freeze, or a
    /// bind that runs late would affect a later incarnation.
    pub lasts_ms: RangeInclusive<u64>,
    pub seed: u64,
}

/// One incarnation of the queue, with its producer and consumer.
pub(super) struct Incarnation {
    pub name: String,
    pub queue: QueueIndex,
    /// Whether a delete with an unknown outcome may have removed the queue.
    pub may_be_gone: bool,
    id: QueueId,
    producers: JoinSet<Result<()>>,
    consumers: JoinSet<Result<()>>,
    stop_producers: CancellationToken,
    stop_consumers: CancellationToken,
}

impl Incarnation {
    /// Stops the producer, and waits until every publish has an outcome.
    pub async fn stop_publishing(&mut self) -> Result<()> {
        self.stop_producers.cancel();
        join(&mut self.producers).await
    }

    pub async fn stop_consuming(&mut self) -> Result<()> {
        self.stop_consumers.cancel();
        join(&mut self.consumers).await
    }
}

/// How an incarnation ended, as far as is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// A delete succeeded.
    Deleted,
    /// The queue was not found after a delete with an unknown outcome. It may still exist.
    Gone,
}

pub(super) struct Redeclarer {
    spec: RedeclareSpec,
    driver: Driver,
    recorder: Arc<Recorder>,
    random: StdRng,
    /// The number of incarnations so far.
    count: u64,
    ended: BTreeMap<QueueId, End>,
    /// Whether a delete had an unknown outcome. It addresses the queue by name, so it may still
    /// delete a later incarnation.
    delete_in_doubt: bool,
    stop: CancellationToken,
}

impl Redeclarer {
    pub async fn new(
        spec: RedeclareSpec,
        reach: &Reach,
        recorder: Arc<Recorder>,
        stop: CancellationToken,
    ) -> Result<Redeclarer> {
        let driver = Driver::connect(reach, "lives").await?;
        let random = StdRng::seed_from_u64(spec.seed);
        let (count, ended, delete_in_doubt) = (0, BTreeMap::new(), false);
        Ok(Redeclarer { spec, driver, recorder, random, count, ended, delete_in_doubt, stop })
    }

    /// Runs incarnations until stopped, and returns the last one for the caller to drain. Returns
    /// `None` after reporting that the queue could not be declared.
    pub async fn run(mut self) -> Result<Option<Incarnation>> {
        loop {
            let Some(mut incarnation) = self.begin().await else { return Ok(None) };
            let lasts = Duration::from_millis(self.random.random_range(self.spec.lasts_ms.clone()));
            tokio::select! {
                () = tokio::time::sleep(lasts) => {}
                () = self.stop.cancelled() => return Ok(Some(incarnation)),
            }
            // Half of the deletes happen with publishes in flight.
            if self.random.random_bool(0.5) {
                incarnation.stop_publishing().await?;
            }
            let Some(end) = self.delete().await else { return Ok(Some(incarnation)) };
            incarnation.stop_publishing().await?;
            incarnation.stop_consuming().await?;
            self.recorder.deleted(incarnation.queue);
            self.ended.insert(incarnation.id, end);
        }
    }

    async fn begin(&mut self) -> Option<Incarnation> {
        self.count += 1;
        let key = format!("{}-{}", self.spec.producer.key, self.count);
        let id = self.declare(&key).await?;
        self.recorder
            .note(&format!("{} begins incarnation {} as {id}", self.spec.queue, self.count));
        let queue = self.recorder.transient_queue(&self.spec.queue, Consumers::One);
        let mut incarnation = Incarnation {
            name: self.spec.queue.clone(),
            queue,
            may_be_gone: self.delete_in_doubt,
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
            // Otherwise a broker that does not know the binding yet would confirm and drop the
            // message.
            mandatory: true,
            ..self.spec.producer.clone()
        };
        let index = self.recorder.transient_producer(&[queue]);
        let (recorder, stop) = (Arc::clone(&self.recorder), incarnation.stop_producers.clone());
        incarnation.producers.spawn(publish(self.driver.clone(), recorder, index, producer, stop));
        Some(incarnation)
    }

    /// Declares and binds the queue. Returns `None` if that keeps failing after all faults are
    /// healed.
    async fn declare(&mut self, key: &str) -> Option<QueueId> {
        let mut timeout = RecoveryTimeout::new(self.stop.clone(), DECIDED_WITHIN);
        let mut found = None;
        loop {
            let options = QueueOptions { replicas: self.spec.replicas, ..QueueOptions::default() };
            let declared = self.driver.client().declare_with(&self.spec.queue, options).await;
            let id = match declared {
                Ok(declared) => declared.queue.id,
                Err(error) => {
                    self.wait_to_retry("declared", &error, &mut timeout).await?;
                    continue;
                }
            };
            if found.is_some_and(|found| found != id) {
                self.report_missing("another queue of its name was declared a moment ago");
            }
            match self.ended.get(&id) {
                None => {}
                Some(End::Deleted) => {
                    let what = format!("the declare returned {id}, whose delete had succeeded");
                    self.recorder
                        .broken(Violation::CameBack { queue: self.spec.queue.clone(), what });
                    self.delete().await?;
                    continue;
                }
                Some(End::Gone) => {
                    // The queue still existed, but the broker that was asked did not know it.
                    let end = self.delete().await?;
                    self.ended.insert(id, end);
                    continue;
                }
            }
            found = Some(id);
            match self.driver.client().bind(&self.spec.exchange, &self.spec.queue, key).await {
                Ok(()) => return Some(id),
                // If the queue is missing, the next declare finds it or returns another id.
                Err(error) => self.wait_to_retry("bound", &error, &mut timeout).await?,
            }
        }
    }

    /// Deletes the queue, with retries. Returns `None` if that keeps failing after all faults are
    /// healed.
    async fn delete(&mut self) -> Option<End> {
        let mut timeout = RecoveryTimeout::new(self.stop.clone(), DECIDED_WITHIN);
        let mut missing_since = None;
        loop {
            let error = match self.driver.client().delete(&self.spec.queue).await {
                Ok(()) => return Some(End::Deleted),
                Err(error) => error,
            };
            self.delete_in_doubt |= error.outcome() == Outcome::Unknown;
            match error {
                DeleteError::NotFound { .. } => {
                    let since = *missing_since.get_or_insert_with(Instant::now);
                    if self.delete_in_doubt {
                        return Some(End::Gone);
                    }
                    if since.elapsed() > FOUND_WITHIN {
                        self.report_missing("no broker finds it");
                        return Some(End::Gone);
                    }
                }
                _ => missing_since = None,
            }
            self.wait_to_retry("deleted", &error, &mut timeout).await?;
        }
    }

    /// Reports a missing queue, unless a delete with an unknown outcome may have removed it.
    fn report_missing(&self, what: &str) {
        let queue = self.spec.queue.clone();
        if self.delete_in_doubt {
            return self
                .recorder
                .note(&format!("{queue} is gone after a delete with an unknown outcome: {what}"));
        }
        let what = format!("no client deleted the queue, but {what}");
        self.recorder.broken(Violation::Missing { queue, what });
    }

    async fn wait_to_retry(
        &self,
        what: &str,
        error: &(dyn std::error::Error + Sync),
        timeout: &mut RecoveryTimeout,
    ) -> Option<()> {
        self.recorder.note(&format!("{} could not be {what}: {error}", self.spec.queue));
        if timeout.is_over() {
            let (queue, what) =
                (self.spec.queue.clone(), format!("the queue cannot be {what}: {error}"));
            self.recorder.broken(Violation::Stuck { queue, what });
            return None;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Some(())
    }
}

/// Runs a producer, and retries while it cannot start.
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
            Err(error) => told.note(&format!("producer {name} could not start: {error:#}")),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

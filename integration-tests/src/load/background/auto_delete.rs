//! The auto-delete and expiry workload. Each queue has a unique name, must survive failovers while
//! in use, and must be deleted afterwards.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bellwether_client::{DeleteError, Lifetime, QueryError, QueueOptions};
use futures::{FutureExt, TryFutureExt};
use rand::RngExt;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{DONE_WITHIN, RETRY_DELAY, RecoveryTimeout, Runner};
use crate::checker::{AutoDeletion, Consumers, QueueIndex, Violation};
use crate::load::{ConsumerSpec, ProducerSpec, raw_consumer, redeclared};

/// How long each queue is used, in milliseconds.
const USED_MS: std::ops::RangeInclusive<u64> = 1_000..=8_000;
/// The idle time after which an expiring queue is deleted.
const EXPIRES_AFTER: Duration = Duration::from_secs(6);
/// A queue counts as missing after this time, because a restarted broker may not know it at first.
const FOUND_WITHIN: Duration = Duration::from_secs(15);

impl Runner {
    pub(super) async fn run_auto_delete(
        mut self,
        name: &str,
        replicas: u8,
        producer: &ProducerSpec,
        consumer: &ConsumerSpec,
    ) -> Result<()> {
        for incarnation in 1.. {
            if self.stop.is_cancelled() {
                break;
            }
            let name = format!("{name}-{incarnation}");
            let deletion = match self.random.random_bool(0.5) {
                true => AutoDeletion::AfterLastConsumer,
                false => AutoDeletion::Unused(EXPIRES_AFTER),
            };
            let Some(queue) = self.declare_queue(&name, replicas, deletion).await else { break };
            let producer = ProducerSpec {
                name: format!("{}-{incarnation}", producer.name),
                key: name.clone(),
                ..producer.clone()
            };
            // A consumer that leaves deletes an auto-delete queue, even if it reattaches at once.
            let leaves_after =
                if deletion == AutoDeletion::AfterLastConsumer { 0 } else { consumer.leaves_after };
            let seed = consumer.seed.wrapping_add(incarnation);
            let consumer = ConsumerSpec { leaves_after, seed, ..consumer.clone() };
            if !self.use_queue(&name, queue, producer, consumer).await?
                || !self.await_deletion(&name, queue, deletion).await
            {
                break;
            }
            self.recorder.deleted(queue);
        }
        Ok(())
    }

    async fn declare_queue(
        &self,
        name: &str,
        replicas: u8,
        deletion: AutoDeletion,
    ) -> Option<QueueIndex> {
        let lifetime = match deletion {
            AutoDeletion::AfterLastConsumer => Lifetime { expires_ms: None, auto_delete: true },
            AutoDeletion::Unused(after) => {
                Lifetime { expires_ms: Some(after.as_millis() as u64), auto_delete: false }
            }
        };
        let options = QueueOptions { replicas, lifetime, ..QueueOptions::default() };
        let client = self.driver.client();
        let declare = || client.declare_with(name, options.clone()).map_ok(drop);
        let sent = self.recorder.elapsed();
        if !self.retry_until_done(name, "declaring it", declare).await {
            return None;
        }
        let queue = self.recorder.transient_queue(name, Consumers::Several);
        self.recorder.set_auto_deletion(queue, deletion, sent);
        Some(queue)
    }

    /// Publishes and consumes for a while, then waits until every confirmed message is settled or
    /// the queue is gone. Returns `false` if neither happens.
    async fn use_queue(
        &mut self,
        name: &str,
        queue: QueueIndex,
        producer: ProducerSpec,
        consumer: ConsumerSpec,
    ) -> Result<bool> {
        let index = self.recorder.transient_producer(&[queue]);
        let (over, leaves) = (self.stop.child_token(), CancellationToken::new());
        let recorder = Arc::clone(&self.recorder);
        let publishes =
            redeclared::publish(self.other.clone(), recorder, index, producer, over.clone());
        let publishes = tokio::spawn(publishes);
        let (driver, recorder) = (self.driver.clone(), Arc::clone(&self.recorder));
        let (of, left) = (name.to_owned(), leaves.clone());
        let consumes = tokio::spawn(async move {
            raw_consumer::run(driver, recorder, queue, &of, consumer, left).await
        });
        self.pause(USED_MS).await;
        over.cancel();
        publishes.await??;
        let mut timeout = RecoveryTimeout::new(self.stop.clone(), DONE_WITHIN);
        let mut is_done = true;
        // Even a drained queue must still exist, unless its deletion was allowed.
        while !self.is_gone(name, queue).await && self.recorder.outstanding(queue) > 0 {
            if timeout.is_over() {
                // The final check reports any lost messages.
                let what = "confirmed messages are not delivered".to_owned();
                self.recorder.broken(Violation::Stuck { queue: name.to_owned(), what });
                is_done = false;
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        leaves.cancel();
        consumes.await??;
        self.recorder.mark_abandoned(queue);
        Ok(is_done)
    }

    /// Whether the queue is gone. Reports a violation if it should exist and does not reappear.
    async fn is_gone(&self, name: &str, queue: QueueIndex) -> bool {
        let since = Instant::now();
        while matches!(
            self.driver.client().describe(name).await,
            Err(QueryError::NoSuchQueue { .. })
        ) {
            if !self.recorder.must_exist(queue) || since.elapsed() > FOUND_WITHIN {
                self.recorder.gone(queue);
                return true;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        false
    }

    /// Waits for the unused queue to be deleted. After a failover, an auto-delete queue may wait a
    /// minute for consumers, so at the end of a run this deletes it instead.
    async fn await_deletion(&self, name: &str, queue: QueueIndex, deletion: AutoDeletion) -> bool {
        let mut timeout = RecoveryTimeout::new(self.stop.clone(), DONE_WITHIN);
        while !self.is_gone(name, queue).await {
            if self.stop.is_cancelled() && deletion == AutoDeletion::AfterLastConsumer {
                let client = self.driver.client();
                let delete = || {
                    client.delete(name).map(|deleted| match deleted {
                        Err(DeleteError::NotFound { .. }) => Ok(()),
                        deleted => deleted,
                    })
                };
                return self.retry_until_done(name, "deleting it", delete).await;
            }
            if timeout.is_over() {
                let what = "the queue is unused but was not deleted".to_owned();
                self.recorder.broken(Violation::Stuck { queue: name.to_owned(), what });
                return false;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        true
    }
}

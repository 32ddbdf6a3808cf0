//! Queues that go by themselves. Each has a name of its own. While somebody uses it, it has to stay, whatever becomes of its leaders; and then it has to go.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bellwether_client::{DeleteError, Lifetime, QueryError, QueueOptions};
use futures::{FutureExt, TryFutureExt};
use rand::Rng;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{AGAIN_AFTER, DONE_WITHIN, Patience, Runner};
use crate::checker::{Consumers, Goes, QueueIndex, Violation};
use crate::load::{ConsumerSpec, ProducerSpec, lives, witness};

/// How long one is used, in milliseconds.
const USED_MS: std::ops::RangeInclusive<u64> = 1_000..=8_000;
/// One that expires does so when it was not used for so long.
const EXPIRES_AFTER: Duration = Duration::from_secs(6);
/// A broker that has just come back may not know a queue yet. One that is not found for so long is not there.
const FOUND_WITHIN: Duration = Duration::from_secs(15);

impl Runner {
    pub(super) async fn pass(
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
            let goes = match self.random.random_bool(0.5) {
                true => Goes::WithItsLastConsumer,
                false => Goes::Unused(EXPIRES_AFTER),
            };
            let Some(queue) = self.declares(&name, replicas, goes).await else { break };
            let producer = ProducerSpec {
                name: format!("{}-{incarnation}", producer.name),
                key: name.clone(),
                ..producer.clone()
            };
            // Who leaves, and comes back at once, takes the queue along that goes with its last consumer.
            let leaves_after =
                if goes == Goes::WithItsLastConsumer { 0 } else { consumer.leaves_after };
            let seed = consumer.seed.wrapping_add(incarnation);
            let consumer = ConsumerSpec { leaves_after, seed, ..consumer.clone() };
            if !self.is_used(&name, queue, producer, consumer).await?
                || !self.goes(&name, queue, goes).await
            {
                break;
            }
            self.recorder.deleted(queue);
        }
        Ok(())
    }

    async fn declares(&self, name: &str, replicas: u8, goes: Goes) -> Option<QueueIndex> {
        let lifetime = match goes {
            Goes::WithItsLastConsumer => Lifetime { expires_ms: None, auto_delete: true },
            Goes::Unused(after) => {
                Lifetime { expires_ms: Some(after.as_millis() as u64), auto_delete: false }
            }
        };
        let options = QueueOptions { replicas, lifetime, ..QueueOptions::default() };
        let client = self.driver.client();
        let declare = || client.declare_with(name, options.clone()).map_ok(drop);
        let sent = self.recorder.elapsed();
        if !self.insist(name, "declaring it", declare).await {
            return None;
        }
        let queue = self.recorder.life(name, Consumers::Several);
        self.recorder.goes(queue, goes, sent);
        Some(queue)
    }

    /// Publishes and consumes for a while, and until everything that was confirmed is settled; or until the queue is gone. `false`: neither of them came.
    async fn is_used(
        &mut self,
        name: &str,
        queue: QueueIndex,
        producer: ProducerSpec,
        consumer: ConsumerSpec,
    ) -> Result<bool> {
        let index = self.recorder.passing_producer(&[queue]);
        let (over, leaves) = (self.stop.child_token(), CancellationToken::new());
        let recorder = Arc::clone(&self.recorder);
        let publishes = lives::publish(self.other.clone(), recorder, index, producer, over.clone());
        let publishes = tokio::spawn(publishes);
        let (driver, recorder) = (self.driver.clone(), Arc::clone(&self.recorder));
        let (of, left) = (name.to_owned(), leaves.clone());
        let consumes = tokio::spawn(async move {
            witness::run(driver, recorder, queue, &of, consumer, left).await
        });
        self.rest(USED_MS).await;
        over.cancel();
        publishes.await??;
        let mut timeout = Patience::new(self.stop.clone(), DONE_WITHIN);
        let mut is_done = true;
        // When it is drained it still has to be there, or have gone when it might.
        while !self.is_gone(name, queue).await && self.recorder.outstanding(queue) > 0 {
            if timeout.is_over() {
                // What of it is lost is said at the end.
                let what = "its messages do not come".to_owned();
                self.recorder.broken(Violation::Stuck { queue: name.to_owned(), what });
                is_done = false;
                break;
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
        leaves.cancel();
        consumes.await??;
        self.recorder.nobody_returns(queue);
        Ok(is_done)
    }

    /// Whether it is not there. That it should be is said when it does not turn up.
    async fn is_gone(&self, name: &str, queue: QueueIndex) -> bool {
        let since = Instant::now();
        while matches!(
            self.driver.client().describe(name).await,
            Err(QueryError::NoSuchQueue { .. })
        ) {
            if !self.recorder.is_to_stay(queue) || since.elapsed() > FOUND_WITHIN {
                self.recorder.gone(queue);
                return true;
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
        false
    }

    /// Nobody uses it any more. One that goes with its last consumer may wait for a minute for others, after its leader was lost: at the end of a run nobody waits
    /// for that.
    async fn goes(&self, name: &str, queue: QueueIndex, goes: Goes) -> bool {
        let mut timeout = Patience::new(self.stop.clone(), DONE_WITHIN);
        while !self.is_gone(name, queue).await {
            if self.stop.is_cancelled() && goes == Goes::WithItsLastConsumer {
                let client = self.driver.client();
                let delete = || {
                    client.delete(name).map(|deleted| match deleted {
                        Err(DeleteError::NotFound { .. }) => Ok(()),
                        deleted => deleted,
                    })
                };
                return self.insist(name, "deleting it", delete).await;
            }
            if timeout.is_over() {
                let what = "nobody uses it, and it is still there".to_owned();
                self.recorder.broken(Violation::Stuck { queue: name.to_owned(), what });
                return false;
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
        true
    }
}

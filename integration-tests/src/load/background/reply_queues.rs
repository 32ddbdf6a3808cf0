//! The reply-queue workload. Such a queue delivers in order and at most once, and is deleted
//! with its connection.

use std::sync::Arc;

use anyhow::Result;

use super::{RETRY_DELAY, Runner};
use crate::checker::{Consumers, RemovalPolicy};
use crate::load::{ConsumerSpec, ProducerSpec, consume, redeclared};

/// How long each queue is used, in milliseconds, unless its connection fails.
const LASTS_MS: std::ops::RangeInclusive<u64> = 500..=8_000;

impl Runner {
    pub(super) async fn use_reply_queues(mut self, name: &str, spec: &ProducerSpec) -> Result<()> {
        for incarnation in 1.. {
            if self.stop.is_cancelled() {
                break;
            }
            let inbox = match self.driver.reply_queue().await {
                Ok(inbox) => inbox,
                Err(failure) => {
                    self.recorder.note(&format!("could not create a reply queue: {}", failure.why));
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            let queue =
                self.recorder.transient_queue(&format!("{name}-{incarnation}"), Consumers::One);
            self.recorder.removal_policy(queue, RemovalPolicy::Exclusive);
            let producer = self.recorder.transient_producer(&[queue]);
            let spec = ProducerSpec {
                name: format!("{}-{incarnation}", spec.name),
                key: inbox.queue().to_owned(),
                ..spec.clone()
            };
            let over = self.stop.child_token();
            let recorder = Arc::clone(&self.recorder);
            let publishes =
                redeclared::publish(self.other.clone(), recorder, producer, spec, over.clone());
            let publishes = tokio::spawn(publishes);
            let recorder = Arc::clone(&self.recorder);
            let takes =
                consume::serve(inbox, recorder, queue, ConsumerSpec::default(), over.clone());
            tokio::pin!(takes);
            tokio::select! {
                // The connection was lost, and the queue with it.
                taken = &mut takes => taken?,
                _ = self.pause(LASTS_MS) => {
                    over.cancel();
                    takes.await?;
                }
            }
            over.cancel();
            publishes.await??;
            self.recorder.deleted(queue);
        }
        Ok(())
    }
}

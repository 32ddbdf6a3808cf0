//! Endpoints: the producers and consumers that a closing client finishes before it closes its
//! connections.

use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout_at};

use crate::error::FlushError;

pub(crate) trait ProducerEndpoint: Send + Sync + Debug {
    /// Stops accepting messages. Later sends fail with `reason`.
    fn close(&self, reason: &str);

    /// Resolves when every message sent so far is confirmed or has failed.
    fn resolved(&self) -> BoxFuture<'_, ()>;

    /// Takes the failures that neither a receipt nor a flush has returned.
    fn take_unseen(&self) -> Option<FlushError>;
}

pub(crate) trait ConsumerEndpoint: Send + Sync {
    /// Hands the application no more messages. It may still settle those that it has.
    fn stop(&self);

    /// Resolves when no settle is pending and the consumer is detached.
    fn finish(&self) -> BoxFuture<'_, ()>;

    /// Ends the consumer at once, and fails its pending settles.
    fn abandon(&self);

    /// Takes the settles that have failed since the consumer began to close.
    fn take_unconfirmed(&self) -> Option<FlushError>;
}

/// Bounded by how many the application holds: dropped ones are pruned when another is added.
#[derive(Clone, Debug, Default)]
pub(super) struct Endpoints {
    producers: Vec<Arc<dyn ProducerEndpoint>>,
    consumers: Vec<Weak<dyn ConsumerEndpoint>>,
    /// The unseen failures of the pruned producers.
    unseen: Option<FlushError>,
    /// The settles that closing consumers could not confirm.
    unconfirmed_settles: Option<FlushError>,
    /// Whether a close has returned both.
    pub is_reported: bool,
}

impl Endpoints {
    pub(super) fn add_producer(&mut self, producer: Arc<dyn ProducerEndpoint>) {
        for ended in self.producers.extract_if(.., |known| Arc::strong_count(known) == 1) {
            self.unseen = sum(self.unseen.take(), ended.take_unseen());
        }
        self.producers.push(producer);
    }

    pub(super) fn add_consumer(&mut self, consumer: Weak<dyn ConsumerEndpoint>) {
        self.consumers.retain(|known| known.strong_count() > 0);
        self.consumers.push(consumer);
    }

    /// Closes them all. Each message has its own deadline, and all consumers share `deadline`.
    /// Returns the consumers, some of which may not have finished.
    pub(super) async fn close(self, deadline: Duration) -> Vec<Arc<dyn ConsumerEndpoint>> {
        let until = Instant::now() + deadline;
        let consumers: Vec<_> = self.consumers.iter().filter_map(Weak::upgrade).collect();
        // First, or a worker would start jobs whose results can no longer be published.
        for consumer in &consumers {
            consumer.stop();
        }
        for producer in &self.producers {
            producer.close("the client was closed");
        }
        // Before the consumers detach, because a handler may ack once its result is confirmed.
        join_all(self.producers.iter().map(|producer| producer.resolved())).await;
        let finished = join_all(consumers.iter().map(|consumer| consumer.finish()));
        if timeout_at(until, finished).await.is_err() {
            tracing::warn!("client closed with unconfirmed settles");
        }
        consumers
    }

    /// Keeps the unconfirmed settles of a consumer that has ended, for [`Endpoints::report`].
    pub(super) fn collect_unconfirmed(&mut self, consumer: &dyn ConsumerEndpoint) {
        let earlier = self.unconfirmed_settles.take();
        self.unconfirmed_settles = sum(earlier, consumer.take_unconfirmed());
    }

    /// The result of a close. Closes that overlap all get the same.
    pub(super) fn report(&mut self) -> Result<(), FlushError> {
        let unseen = self.producers.drain(..).map(|producer| producer.take_unseen());
        let publishes = unseen.fold(self.unseen.take(), sum);
        self.unseen = sum(publishes, self.unconfirmed_settles.take());
        self.is_reported = true;
        self.unseen.clone().map_or(Ok(()), Err)
    }
}

fn sum(earlier: Option<FlushError>, later: Option<FlushError>) -> Option<FlushError> {
    match (earlier, later) {
        (Some(earlier), Some(later)) => {
            Some(FlushError { failed: earlier.failed + later.failed, first: earlier.first })
        }
        (earlier, later) => earlier.or(later),
    }
}

//! The time limit of one handler: the application's own, or the queue's consumer timeout.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{Request, Response};
use bellwether_protocol::names::QueueName;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Target};
use crate::runtime::FOREVER;

/// How long a handler runs before the queue's timeout is looked up. Quick ones cost no request.
const FIRST_LOOKUP: Duration = Duration::from_secs(1);
/// How long the answer is used. A policy that changes later also ends a handler that hangs already.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// Tells when a handler has run for too long. This is not part of the supported API.
#[derive(Debug)]
pub struct HandlerLimit {
    own: Option<Duration>,
    cluster: Arc<Cluster>,
    queue: QueueName,
    known: Mutex<Option<Lookup>>,
}

#[derive(Clone, Copy, Debug)]
struct Lookup {
    at: Instant,
    timeout: Option<Duration>,
}

impl HandlerLimit {
    pub(super) fn new(own: Option<Duration>, cluster: Arc<Cluster>, queue: QueueName) -> Self {
        HandlerLimit { own, cluster, queue, known: Mutex::default() }
    }

    /// Resolves to the limit once that much time has passed since the first poll.
    pub async fn reached(&self) -> Duration {
        let began = Instant::now();
        match self.own {
            Some(limit) if limit.is_zero() || limit >= FOREVER => pending().await,
            Some(limit) => {
                sleep(limit).await;
                limit
            }
            None => {
                sleep(FIRST_LOOKUP).await;
                // Boxed, because every running handler carries this future.
                Box::pin(self.queue_timeout_reached(began)).await
            }
        }
    }

    async fn queue_timeout_reached(&self, began: Instant) -> Duration {
        loop {
            let limit = self.queue_timeout().await.unwrap_or(FOREVER);
            let left = limit.saturating_sub(began.elapsed());
            if left.is_zero() {
                return limit;
            }
            sleep(left.min(LOOKUP_INTERVAL)).await;
        }
    }

    async fn queue_timeout(&self) -> Option<Duration> {
        let mut known = self.known.lock().await;
        if let Some(lookup) = known.filter(|lookup| lookup.at.elapsed() < LOOKUP_INTERVAL) {
            return lookup.timeout;
        }
        let describe = Request::DescribeQueue { queue: self.queue.clone() };
        let answer = self.cluster.call(describe, Target::Anywhere).await;
        let timeout = match answer.map(|found| found.response) {
            Ok(Response::Queue { summary, .. }) => {
                summary.consumer_timeout_ms.map(Duration::from_millis)
            }
            other => {
                tracing::debug!(answer = ?other, "could not look up the consumer timeout");
                known.and_then(|lookup| lookup.timeout)
            }
        };
        *known = Some(Lookup { at: Instant::now(), timeout });
        timeout
    }
}

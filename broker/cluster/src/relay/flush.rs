//! Makes other brokers write their deferred changes of server-named queues, so that a catch-up with
//! the coordinator finds them.

use std::time::Duration;

use bellwether_protocol::client::{RelayRequest, Request};
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_shard::names::ephemeral;
use futures::future::join_all;
use tracing::debug;

use super::Relay;

/// How long a silent broker may delay a lookup.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl Relay {
    /// Flushes the other live brokers that own these ephemeral queues. Returns whether all of them
    /// have written their changes.
    pub async fn flush_owners(&self, queues: &[QueueId]) -> bool {
        self.flush(|other| queues.iter().any(|id| ephemeral::broker(*id) == other.broker)).await
    }

    /// Flushes every other live broker.
    pub async fn flush_others(&self) {
        self.flush(|_| true).await;
    }

    async fn flush(&self, is_wanted: impl Fn(&BrokerIncarnation) -> bool) -> bool {
        let flush = |other: BrokerIncarnation| async move {
            let call = self.ask(other, Request::Relay(RelayRequest::Flush));
            let answer = tokio::time::timeout(FLUSH_TIMEOUT, call).await;
            let is_flushed = matches!(answer, Ok(Ok(_)));
            if !is_flushed {
                debug!(
                    broker = %other.broker, ?answer,
                    "a broker did not flush; its newest server-named queues may appear missing"
                );
            }
            is_flushed
        };
        let mut others = self.inner.leaders.cluster.other_brokers();
        others.retain(is_wanted);
        join_all(others.into_iter().map(flush)).await.into_iter().all(|is_flushed| is_flushed)
    }
}

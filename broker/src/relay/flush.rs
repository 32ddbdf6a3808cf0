//! Makes other brokers write their deferred changes of server-named queues, so that a catch-up with
//! the coordinator finds them.

use std::time::Duration;

use bellwether_protocol::client::{RelayRequest, Request};
use bellwether_protocol::ids::{BrokerLife, QueueId};
use bellwether_protocol::names::VirtualHost;
use futures::future::join_all;
use tracing::debug;

use super::Relay;
use crate::names::ephemeral;

/// How long a silent broker may delay a lookup.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl Relay {
    /// Flushes the broker that owns this ephemeral queue, if it is another live broker.
    pub async fn flush_owner(&self, queue: QueueId) {
        self.flush(|other| other.broker == ephemeral::broker(queue)).await;
    }

    /// Flushes every other live broker.
    pub async fn flush_others(&self) {
        self.flush(|_| true).await;
    }

    async fn flush(&self, is_wanted: impl Fn(&BrokerLife) -> bool) {
        let flush = |other: BrokerLife| async move {
            let link = self.inner.links.to(other, &VirtualHost::default());
            let call = link.call(Request::Relay(RelayRequest::Flush));
            let answer = tokio::time::timeout(FLUSH_TIMEOUT, call).await;
            if !matches!(answer, Ok(Ok(_))) {
                debug!(broker = %other.broker, ?answer, "a broker did not flush; its newest server-named queues may appear missing");
            }
        };
        let mut others = self.inner.leaders.cluster.other_brokers();
        others.retain(is_wanted);
        join_all(others.into_iter().map(flush)).await;
    }
}

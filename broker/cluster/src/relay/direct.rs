//! Requests to one given broker, as opposed to a queue's leader.

use std::time::Duration;

use bellwether_protocol::client::{RelayRequest, Request, Response};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use bellwether_protocol::names::VirtualHost;
use futures::future::join_all;
use tracing::debug;

use super::Relay;
use super::connection::Closure;

/// The start of a connection's client name. The id of the broker that opened it follows.
pub(super) const CLIENT_NAME_PREFIX: &str = "relay of broker ";

/// The broker that opened a relay connection, from the client name in its `Hello`.
#[must_use]
pub fn dialing_broker(client_name: &str) -> Option<BrokerId> {
    client_name.strip_prefix(CLIENT_NAME_PREFIX)?.parse().ok().map(BrokerId)
}

impl Relay {
    /// Sends a request that is safe to repeat. The caller sets the time limit.
    ///
    /// # Errors
    /// The broker cannot be reached, or refuses the request.
    pub async fn ask(
        &self,
        broker: BrokerIncarnation,
        request: Request,
    ) -> Result<Response, ErrorBody> {
        let connection = || self.inner.connections.to(broker, &VirtualHost::default());
        let first = connection();
        match first.call(request.clone()).await {
            // An idle connection may close just as it is used.
            Err(_) if first.closure() == Some(Closure::Broken) => connection().call(request).await,
            answer => answer,
        }
    }

    /// Sends a request to each of `brokers`. Returns those that have done it within `limit`.
    pub(super) async fn ask_each(
        &self,
        brokers: &[BrokerIncarnation],
        request: &RelayRequest,
        limit: Duration,
    ) -> Vec<BrokerIncarnation> {
        let ask = |other: BrokerIncarnation| async move {
            let call = self.ask(other, Request::Relay(request.clone()));
            let answer = tokio::time::timeout(limit, call).await;
            let is_done = matches!(answer, Ok(Ok(_)));
            if !is_done {
                debug!(broker = %other.broker, ?request, ?answer, "going on without a broker");
            }
            is_done.then_some(other)
        };
        join_all(brokers.iter().copied().map(ask)).await.into_iter().flatten().collect()
    }
}

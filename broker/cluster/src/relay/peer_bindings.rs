//! Compares bindings with the peers while the coordinator is down. An outage can begin before every
//! broker has read the last declaration. Nobody can catch up then, and holding all publishes for
//! that would stop the cluster, so only what depends on the difference is refused (G29).

use bellwether_protocol::client::{Binding, RelayRequest, Request};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerLife;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use futures::future::join_all;
use tokio::time::timeout;

use super::Relay;
use super::route_lease::PEER_TIMEOUT;

impl Relay {
    /// # Errors
    /// Another broker says that it lacks the binding.
    pub async fn check_peers_have(
        &self,
        host: &VirtualHost,
        binding: &Binding,
    ) -> Result<(), ErrorBody> {
        let mut errors =
            self.ask_for_binding(host, binding).await.into_iter().filter_map(Result::err);
        let Some(stale) = errors.find(|error| error.code == ErrorCode::Stale) else {
            return Ok(());
        };
        let text = format!(
            "{}, and the coordinator is unreachable; bind again when it is back",
            stale.message
        );
        Err(ErrorBody::unknown(ErrorCode::CoordinatorUnavailable, text))
    }

    /// Whether another broker knows the queue that `key` names.
    pub async fn peer_knows_queue(&self, host: &VirtualHost, key: &RoutingKey) -> bool {
        let Ok(queue) = QueueName::new(key) else { return false };
        let binding = Binding::of_queue(ExchangeName::default(), queue, key.clone());
        self.ask_for_binding(host, &binding).await.iter().any(Result::is_ok)
    }

    /// The answers of the brokers that are not silent.
    async fn ask_for_binding(
        &self,
        host: &VirtualHost,
        binding: &Binding,
    ) -> Vec<Result<(), ErrorBody>> {
        let ask = |peer: BrokerLife| async move {
            let connection = self.inner.connections.to(peer, host);
            let request = Request::Relay(RelayRequest::CheckBinding(Box::new(binding.clone())));
            let answer = timeout(PEER_TIMEOUT, connection.call(request)).await.ok()?;
            Some(answer.map(drop))
        };
        let others = self.inner.leaders.cluster.other_brokers();
        join_all(others.into_iter().map(ask)).await.into_iter().flatten().collect()
    }
}

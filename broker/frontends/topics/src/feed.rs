//! The binding that feeds a topic log. Until the first subscription needs it, publishes to
//! `amq.topic` do not wait for the log.

use std::sync::atomic::{AtomicBool, Ordering};

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::VirtualHost;

use bellwether_frontends_common::Service;
use bellwether_frontends_common::topology::Topology;

#[derive(Default)]
pub(super) struct Feed {
    /// Whether the other brokers were asked to load it.
    is_propagated: AtomicBool,
    turn: tokio::sync::Mutex<()>,
}

impl Feed {
    /// Returns once every broker routes to the log.
    pub async fn ensure(&self, service: &Service, host: &VirtualHost) -> Result<(), ErrorBody> {
        if self.is_in_place(service, host) {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        // The previous holder of the lock may have done the work.
        if self.is_in_place(service, host) {
            return Ok(());
        }
        Box::pin(self.bind(service, host)).await
    }

    pub fn is_in_place(&self, service: &Service, host: &VirtualHost) -> bool {
        service.topology.is_topic_log_bound(host) && self.is_propagated.load(Ordering::Acquire)
    }

    async fn bind(&self, service: &Service, host: &VirtualHost) -> Result<(), ErrorBody> {
        self.is_propagated.store(false, Ordering::Release);
        // MQTT and STOMP sessions answer at once if the coordinator is unreachable.
        let topology = Topology::new(service.declarations.clone(), Some(service.relay.clone()));
        topology.bind_topic_log(host).await?;
        self.is_propagated.store(true, Ordering::Release);
        Ok(())
    }
}

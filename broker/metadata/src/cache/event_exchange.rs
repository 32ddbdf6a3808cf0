//! The event exchange's bindings. It exists only in the default virtual host.

use std::sync::{Arc, LazyLock};

use bellwether_amqp::EVENT_EXCHANGE;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::headers::Headers;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, RoutingKey, VirtualHost};

use super::routing::routed_once;
use super::{Catalog, Shared};
use crate::events::Events;

pub static EVENT_ADDRESS: LazyLock<(VirtualHost, ExchangeName)> = LazyLock::new(|| {
    (VirtualHost::default(), ExchangeName::new(EVENT_EXCHANGE.0).expect("the name is valid"))
});

impl Catalog {
    #[must_use]
    pub fn events(&self) -> &Arc<Events> {
        &self.shared.events
    }

    /// The queues that an event goes to.
    ///
    /// # Errors
    /// The exchange was deleted.
    pub fn route_event(
        &self,
        key: &RoutingKey,
        headers: &Headers,
    ) -> Result<Vec<QueueId>, ErrorBody> {
        let (host, exchange) = &*EVENT_ADDRESS;
        let keys = std::slice::from_ref(key);
        let targets =
            self.tree().routing.route_dead_letter(host, exchange, keys, routed_once(headers));
        Ok(targets?.queues)
    }
}

impl Shared {
    pub(super) fn note_event_bindings(&self) {
        let (host, exchange) = &*EVENT_ADDRESS;
        self.events.set_wanted(self.tree().routing.binding_count(host, exchange) > 0);
    }
}

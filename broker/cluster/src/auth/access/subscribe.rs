//! The permission for an MQTT or STOMP subscription that has no queue of its own.

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::{Operation, ResourceKind, Rights};

impl Rights {
    /// Checks that the user may read from an exchange with this binding key.
    ///
    /// # Errors
    /// `AccessRefused`, naming the missing permission.
    pub fn may_subscribe(
        &self,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<(), ErrorBody> {
        self.may_read_named(ResourceKind::Exchange, exchange.as_str())?;
        self.check_topic(Operation::Read, exchange, key)
    }
}

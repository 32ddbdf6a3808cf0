//! Topic permissions: the routing keys with which a user may publish to an exchange or bind to it.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::{Operation, Rights};

impl Rights {
    /// Whether the permission to publish to an exchange may differ between routing keys.
    #[must_use]
    pub fn depends_on_key(&self, exchange: &ExchangeName) -> bool {
        exchange.is_default()
            || self.user.as_ref().is_some_and(|user| user.topics(&self.host, exchange).is_some())
    }

    pub(super) fn check_topic(
        &self,
        operation: Operation,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<(), ErrorBody> {
        let Some(user) = &self.user else { return Ok(()) };
        let Some(keys) = user.topics(&self.host, exchange) else { return Ok(()) };
        if operation.of(keys).is_some_and(|pattern| pattern.permits(key.as_str())) {
            return Ok(());
        }
        let text = format!(
            "user {} may not {} topic {:?} of exchange {exchange} in virtual host {}; an \
             administrator can change its topic permissions in the HTTP API",
            user.name,
            operation.name(),
            key.as_str(),
            self.host,
        );
        Err(ErrorBody::not_done(ErrorCode::AccessRefused, text))
    }
}

//! Who may listen to the event exchange, which reveals every virtual host's users and clients.

use bellwether_metadata::EVENT_ADDRESS;
use bellwether_protocol::client::UserTag;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::ExchangeName;

use super::Rights;

impl Rights {
    pub(super) fn check_event_binding(&self, source: &ExchangeName) -> Result<(), ErrorBody> {
        let (host, exchange) = &*EVENT_ADDRESS;
        let is_open = || self.catalog.as_ref().is_some_and(|it| it.0.broker_config().open_events);
        if source != exchange || self.host != *host || is_open() {
            return Ok(());
        }
        self.require_tag(
            &[UserTag::Administrator, UserTag::Monitoring],
            "bind to the event exchange unless the setting open-events is on",
        )
    }
}

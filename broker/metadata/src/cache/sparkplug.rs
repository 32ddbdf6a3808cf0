//! `mqtt-sparkplug`, the one setting that changes routes. All brokers follow its cluster-wide value,
//! because they would otherwise give one topic two routing keys.

use bellwether_config::MQTT_SPARKPLUG;
use bellwether_coordinator::records::SettingsRecord;
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::Catalog;
use super::tree::{Changes, Tree};

impl Tree {
    /// Without a cluster-wide value, the last one stays, and is stored again if it is `true`.
    pub(super) fn apply_routing_setting(
        &mut self,
        settings: Option<&SettingsRecord>,
        changes: &mut Changes,
    ) {
        let value = settings.and_then(|record| record.settings.get(MQTT_SPARKPLUG)?.parse().ok());
        self.has_routing_setting = value.is_some();
        if let Some(escapes) = value.filter(|it| *it != self.routing.escapes_sparkplug) {
            tracing::info!(value = escapes, "applying the cluster's mqtt-sparkplug");
            self.routing.escapes_sparkplug = escapes;
            self.users.recheck_topic_permissions();
            self.bump_routing_version(changes);
            // The shards get it with the live brokers.
            changes.brokers = true;
        }
    }
}

impl Catalog {
    pub fn escapes_sparkplug(&self) -> bool {
        self.shared.tree().routing.escapes_sparkplug
    }

    /// Whether setting `key` to `value` changes routes. Fails if it would leave them undefined.
    pub fn check_route_change(&self, key: &str, value: Option<&str>) -> Result<bool, ErrorBody> {
        if key == MQTT_SPARKPLUG && value.is_none() && self.escapes_sparkplug() {
            let text = "mqtt-sparkplug cannot be unset while it is on; set it to false";
            return Err(ErrorBody::not_done(ErrorCode::SettingRefused, text));
        }
        Ok(key == MQTT_SPARKPLUG)
    }
}

//! Makes a broker's `mqtt-sparkplug` the cluster's.

use std::time::Duration;

use bellwether_config::MQTT_SPARKPLUG;

use super::Declarations;

impl Declarations {
    /// Stores this broker's value for the cluster while that has none, so that all brokers follow
    /// it, also when this one is down. Runs until it is dropped.
    pub async fn keep_sharing_routing_setting(self) {
        let (catalog, on) = (self.catalog(), || Some("true".to_owned()));
        loop {
            let is_on =
                catalog.escapes_sparkplug() || catalog.broker_config().protocols.mqtt_sparkplug;
            let is_due = is_on && catalog.is_up_to_date() && !catalog.tree().has_routing_setting;
            if is_due && let Err(error) = self.change_setting(MQTT_SPARKPLUG.to_owned(), on()).await
            {
                tracing::warn!(
                    error = error.message,
                    "could not store mqtt-sparkplug for the cluster"
                );
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

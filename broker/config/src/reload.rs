//! Configuration reload: which settings may change while the broker runs, and the channel through
//! which the process that started the broker replaces them.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use crate::BrokerConfig;

/// A setting whose cluster-wide value overrides a broker's own. An operator must be able to
/// lift the rack floor in one command (G27).
pub const MIN_RACKS: &str = "min-racks";

/// The configuration of a running broker.
pub struct LiveConfig {
    /// The configuration in effect. Only the settings in [`RELOADABLE`] may change, and the sender
    /// validates them.
    pub config: watch::Receiver<Arc<BrokerConfig>>,
    /// Receives the cluster-wide settings.
    pub settings: Arc<dyn ClusterSettings>,
    /// Incremented about once a second while every shard responds.
    pub liveness: watch::Sender<u64>,
}

/// Receiver of the configuration layer stored in the coordinator. Implemented by the owner of the
/// other layers.
pub trait ClusterSettings: Send + Sync {
    /// Validates a cluster-wide value for `key`. `None` asks about unsetting a key that is not set;
    /// a key that is set may always be unset.
    ///
    /// # Errors
    /// A message that says what is wrong and what is allowed.
    fn validate(&self, key: &str, value: Option<&str>) -> Result<(), String>;

    /// Applies the current cluster-wide settings. Called after the first read and whenever they
    /// change.
    fn apply(&self, settings: BTreeMap<String, String>);
}

/// For a broker that uses only its local configuration.
pub struct NoClusterSettings;

impl ClusterSettings for NoClusterSettings {
    fn validate(&self, key: &str, _value: Option<&str>) -> Result<(), String> {
        Err(format!(
            "{key} cannot be set for the whole cluster: this broker does not use cluster-wide settings"
        ))
    }

    fn apply(&self, _settings: BTreeMap<String, String>) {}
}

/// When a changed setting takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakesEffect {
    /// As soon as it is changed.
    Immediately,
    /// Only for new connections. Existing ones keep the value they were given.
    OnNewConnections,
}

/// A setting that can change while the broker runs.
pub struct ReloadableSetting {
    /// Its key in the configuration file.
    pub key: &'static str,
    pub takes_effect: TakesEffect,
    /// Copies the setting from the second configuration into the first.
    pub copy_from: fn(&mut BrokerConfig, &BrokerConfig),
}

macro_rules! reloadable {
    ($($key:literal $effect:ident $($field:ident).+;)*) => {
        &[$(ReloadableSetting {
            key: $key,
            takes_effect: TakesEffect::$effect,
            copy_from: |config, from| config.$($field).+.clone_from(&from.$($field).+),
        }),*]
    };
}

/// The settings of [`BrokerConfig`] that can change while the broker runs. All others need a
/// restart, because they are agreed with other brokers (`promise`), registered with the ensemble
/// (`session-timeout-ms`, the addresses) or fixed by the data on disk.
pub const RELOADABLE: &[ReloadableSetting] = reloadable! {
    "cluster-name" Immediately cluster_name;
    "balance" Immediately balance;
    "default-replicas" Immediately replication.default_replicas;
    "min-racks" Immediately replication.min_racks;
    "link-hosts" Immediately link_hosts;
    "recall-header-keys" Immediately recall_header_keys;
    "open-events" Immediately open_events;
    "websocket-allowed-origins" OnNewConnections protocols.allowed_origins;
    "mqtt-sparkplug" Immediately protocols.mqtt_sparkplug;
    "mqtt-session-expiry-max" Immediately protocols.session_expiry_max;
    "mqtt-session-messages-max" Immediately protocols.sessions.messages_max;
    "mqtt-session-bytes-max" Immediately protocols.sessions.bytes_max;
    "mqtt-state-bytes-max" Immediately protocols.sessions.state_bytes_max;
    "mqtt-disk-bytes-max" Immediately protocols.sessions.disk_bytes_max;
    "lag-limit" Immediately timing.lag_limit;
    "leader-settle" Immediately timing.leader_settle;
    "slow-broker-threshold" Immediately timing.slow_broker_threshold;
    "slow-broker-probation" Immediately timing.slow_broker_probation;
    "drain-timeout" Immediately timing.drain_timeout;
    "replace-after" Immediately timing.replace_after;
    "heartbeat" OnNewConnections timing.heartbeat;
    "handshake-timeout" OnNewConnections timing.handshake_timeout;
    "dead-bytes-max" Immediately storage.dead_bytes_max;
    "disk-free-min" Immediately storage.disk_free_min;
    "snapshot-bytes-per-second" Immediately storage.snapshot_bytes_per_second;
    "scrub-bytes-per-second" Immediately storage.scrub_bytes_per_second;
    "scrub-period" Immediately storage.scrub_period;
    "message-bytes-max" OnNewConnections limits.message_bytes_max;
    "frame-bytes-max" OnNewConnections limits.frame_bytes_max;
    "handshake-bytes-max" OnNewConnections limits.handshake_bytes_max;
    "connections-max" Immediately limits.connections_max;
    "connections-per-address-max" Immediately limits.bounds.connections_per_address_max;
    "handshakes-max" Immediately limits.bounds.handshakes_max;
    "handshakes-per-address-max" Immediately limits.bounds.handshakes_per_address_max;
    "producers-per-connection-max" OnNewConnections limits.producers_per_connection_max;
    "consumers-per-connection-max" OnNewConnections limits.consumers_per_connection_max;
    "requests-in-flight-max" OnNewConnections limits.requests_in_flight_max;
    "prefetch-max" OnNewConnections limits.prefetch_max;
    "producer-credit-messages" OnNewConnections limits.producer_credit_messages;
    "producer-credit-bytes" OnNewConnections limits.producer_credit_bytes;
    "publish-bytes-in-flight-max" OnNewConnections limits.publish_bytes_in_flight_max;
    "outbox-bytes-max" OnNewConnections limits.outbox_bytes_max;
    "queues-max" Immediately limits.quotas.queues_max;
    "deleted-queues-max" Immediately limits.quotas.deleted_queues_max;
    "exchanges-max" Immediately limits.quotas.exchanges_max;
    "bindings-max" Immediately limits.quotas.bindings_max;
    "bindings-per-queue-max" Immediately limits.quotas.bindings_per_queue_max;
};

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use bellwether_protocol::ids::BrokerId;

    use super::*;
    use crate::Addresses;

    #[test]
    fn reloading_a_setting_changes_only_that_setting() {
        let addresses = Addresses { client: "h:1".into(), peer: "h:2".into() };
        let running = BrokerConfig::new(BrokerId(1), PathBuf::from("data"), addresses);
        let mut wanted = running.clone();
        wanted.timing.replace_after = None;
        wanted.timing.lease = Duration::from_millis(31);
        wanted.limits.prefetch_max = 7;
        let mut taken = running.clone();
        let replace_after = RELOADABLE.iter().find(|one| one.key == "replace-after").unwrap();
        (replace_after.copy_from)(&mut taken, &wanted);
        assert_eq!(taken.timing.replace_after, None);
        taken.timing.replace_after = running.timing.replace_after;
        assert_eq!(taken, running);
    }

    #[test]
    fn lease_grant_and_session_timeout_cannot_be_reloaded() {
        for fixed in ["promise", "session-timeout-ms", "id", "data", "segment-bytes"] {
            assert!(RELOADABLE.iter().all(|one| one.key != fixed), "{fixed}");
        }
    }
}

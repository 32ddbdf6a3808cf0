//! The replication settings in the cache, and the rack floor (G27) as the cache sees it.
//!
//! The cluster-wide `min-racks` is read with the tree, before any queue. No replica therefore acts
//! without it, as it could if the value came through the broker's configuration.

use std::collections::BTreeSet;

use bellwether_config::reload::MIN_RACKS;
use bellwether_coordinator::records::{
    QueueDefinition, QueueState, ReplicationSettings, SettingsRecord,
};
use bellwether_protocol::ids::BrokerId;
use tracing::info;

use super::{Changes, Tree};

/// The two sources of the settings.
#[derive(Debug, Default)]
pub(super) struct ReplicationLayers {
    configured: ReplicationSettings,
    cluster_min_racks: Option<u8>,
}

impl Tree {
    /// The settings in effect.
    pub fn replication_settings(&self) -> ReplicationSettings {
        self.policies.replication
    }

    /// Whether a live broker has yet to be restarted with a rack and the floor.
    pub fn is_in_rack_rollout(&self) -> bool {
        self.replication_layers.cluster_min_racks.is_none()
            && self.brokers.values().any(|it| it.rack.is_none() && !it.has_rack_floor)
    }

    /// Applies the settings of this broker's configuration.
    pub fn configure_replication(&mut self, settings: ReplicationSettings, changes: &mut Changes) {
        self.replication_layers.configured = settings;
        self.apply_replication_layers(changes);
    }

    pub(super) fn apply_settings(&mut self, record: Option<SettingsRecord>, changes: &mut Changes) {
        let min_racks = record.and_then(|record| record.settings.get(MIN_RACKS)?.parse().ok());
        self.replication_layers.cluster_min_racks = min_racks;
        self.apply_replication_layers(changes);
    }

    /// The brokers of the ISR that are live.
    pub fn live_in_sync<'a>(&'a self, state: &'a QueueState) -> impl Iterator<Item = BrokerId> {
        let brokers = state.isr.iter().map(|member| member.broker);
        brokers.filter(|broker| self.broker_by_id(*broker).is_some())
    }

    /// Whether the rack floor keeps the queue from confirming.
    pub fn lacks_second_rack(&self, definition: &QueueDefinition, state: &QueueState) -> bool {
        definition.needs_two_racks() && !self.racks.span_two(self.live_in_sync(state))
    }

    /// Whether the queue has too few live in-sync replicas to confirm, or has them in too few
    /// racks.
    pub fn is_below_floor(&self, definition: &QueueDefinition, state: &QueueState) -> bool {
        self.live_in_sync(state).count() < usize::from(state.min_isr)
            || self.lacks_second_rack(definition, state)
    }

    fn apply_replication_layers(&mut self, changes: &mut Changes) {
        let ReplicationLayers { configured, cluster_min_racks } = self.replication_layers;
        let min_racks = cluster_min_racks.unwrap_or(configured.min_racks);
        let settings = ReplicationSettings { min_racks, ..configured };
        if self.is_standalone || settings == self.policies.replication {
            return;
        }
        info!(settings.default_replicas, min_racks, "applying the replication settings");
        self.policies.replication = settings;
        let declared = self.queues.values().filter_map(|entry| entry.as_declared.as_ref());
        let hosts: BTreeSet<_> =
            declared.map(|definition| definition.virtual_host.clone()).collect();
        for host in &hosts {
            self.apply_policies(host, changes);
        }
    }
}

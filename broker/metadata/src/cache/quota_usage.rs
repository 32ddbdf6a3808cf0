//! Quota usage: the cached queues, exchanges and bindings, counted against their limits.

use bellwether_config::Quotas;
use bellwether_protocol::client::{Component, QuotaKind, QuotaUsage, limit};
use bellwether_protocol::names::VirtualHost;

use super::Catalog;

/// The kind of object being declared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObjectKind {
    Queue,
    /// Counts as a queue, but leaves no tombstone.
    EphemeralQueue,
    Exchange,
    Binding,
}

impl Catalog {
    /// Usage and limit of each cluster-wide quota, according to this broker's cache. Excludes
    /// per-queue quotas.
    #[must_use]
    pub fn quota_usage(&self) -> Vec<QuotaUsage> {
        let mut all = self.usage_for(ObjectKind::Queue);
        all.extend(self.usage_for(ObjectKind::Exchange));
        all.extend(self.usage_for(ObjectKind::Binding));
        all
    }

    /// One of the limits in [`limit::OF_VIRTUAL_HOST`], if it is set.
    #[must_use]
    pub fn virtual_host_limit(&self, host: &VirtualHost, name: &str) -> Option<u64> {
        let tree = self.shared.tree();
        let stored = tree.parameters.get(host)?.of(Component::VirtualHostLimits).next()?;
        stored.value[name].as_u64()
    }

    /// The usage of a virtual host's `max-queues`, if it is set.
    pub(crate) fn queues_of(&self, host: &VirtualHost) -> Option<QuotaUsage> {
        let most = self.virtual_host_limit(host, limit::QUEUES)?;
        Some(QuotaUsage { of: QuotaKind::Queues, used: self.queue_count(host), most })
    }

    /// The queues of a virtual host, including the broker's own.
    #[must_use]
    pub fn queue_count(&self, host: &VirtualHost) -> u64 {
        self.shared.tree().names.get(host).map_or(0, |names| names.len() as u64)
    }

    /// Each limit of each virtual host: the virtual host, the limit's name and its value.
    #[must_use]
    pub fn virtual_host_limits(&self) -> Vec<(VirtualHost, &'static str, u64)> {
        let mut all = Vec::new();
        for (host, record) in &self.shared.tree().parameters {
            let Some(stored) = record.of(Component::VirtualHostLimits).next() else { continue };
            for &name in limit::OF_VIRTUAL_HOST {
                all.extend(stored.value[name].as_u64().map(|max| (host.clone(), name, max)));
            }
        }
        all
    }

    pub(crate) fn quotas(&self) -> Quotas {
        self.shared.settings.borrow().limits.quotas.clone()
    }

    /// The quotas that a declaration of this kind counts against.
    pub(crate) fn usage_for(&self, what: ObjectKind) -> Vec<QuotaUsage> {
        let (quotas, tree) = (self.quotas(), self.shared.tree());
        let number =
            |of, used: usize, most: usize| QuotaUsage { of, used: used as u64, most: most as u64 };
        match what {
            ObjectKind::Queue => vec![
                number(QuotaKind::Queues, tree.queues.len(), quotas.queues_max),
                // Every queue eventually leaves a tombstone, so the tombstone quota also blocks new
                // queues.
                number(QuotaKind::DeletedQueues, tree.tombstones.len(), quotas.deleted_queues_max),
            ],
            ObjectKind::EphemeralQueue => {
                vec![number(QuotaKind::Queues, tree.queues.len(), quotas.queues_max)]
            }
            ObjectKind::Exchange => {
                vec![number(QuotaKind::Exchanges, tree.exchanges.len(), quotas.exchanges_max)]
            }
            ObjectKind::Binding => {
                vec![number(QuotaKind::Bindings, tree.bindings_count(), quotas.bindings_max)]
            }
        }
    }
}

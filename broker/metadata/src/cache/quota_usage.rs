//! Quota usage: the cached queues, exchanges and bindings, counted against their limits.

use bellwether_config::Quotas;
use bellwether_protocol::client::{Component, Number, NumberOf, limit};
use bellwether_protocol::names::VirtualHost;

use super::Catalog;
use super::effective::is_internal;

/// The names of the broker's own queues begin with this.
const INTERNAL_PREFIX: &str = "amq.bellwether.";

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
    pub fn quota_usage(&self) -> Vec<Number> {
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
    pub(crate) fn queues_of(&self, host: &VirtualHost) -> Option<Number> {
        let most = self.virtual_host_limit(host, limit::QUEUES)?;
        let tree = self.shared.tree();
        let counted = tree.names.get(host).into_iter().flatten().filter(|(name, id)| {
            !name.as_str().starts_with(INTERNAL_PREFIX)
                || tree.as_declared(**id).is_none_or(|declared| !is_internal(declared))
        });
        Some(Number { of: NumberOf::Queues, used: counted.count() as u64, most })
    }

    pub(crate) fn quotas(&self) -> Quotas {
        self.shared.settings.borrow().limits.quotas.clone()
    }

    /// The quotas that a declaration of this kind counts against.
    pub(crate) fn usage_for(&self, what: ObjectKind) -> Vec<Number> {
        let (quotas, tree) = (self.quotas(), self.shared.tree());
        let number =
            |of, used: usize, most: usize| Number { of, used: used as u64, most: most as u64 };
        match what {
            ObjectKind::Queue => vec![
                number(NumberOf::Queues, tree.queues.len(), quotas.queues_max),
                // Every queue eventually leaves a tombstone, so the tombstone quota also blocks new
                // queues.
                number(NumberOf::DeletedQueues, tree.tombstones.len(), quotas.deleted_queues_max),
            ],
            ObjectKind::EphemeralQueue => {
                vec![number(NumberOf::Queues, tree.queues.len(), quotas.queues_max)]
            }
            ObjectKind::Exchange => {
                vec![number(NumberOf::Exchanges, tree.exchanges.len(), quotas.exchanges_max)]
            }
            ObjectKind::Binding => {
                vec![number(NumberOf::Bindings, tree.bindings_count(), quotas.bindings_max)]
            }
        }
    }
}

//! Lookups of single objects in the metadata cache. They never wait for the coordinator, so they
//! also work while it is unreachable.

use std::sync::Arc;

use bellwether_coordinator::records::{AmqpDeclaration, BrokerRecord, QueueDefinition};
use bellwether_protocol::client::{Binding, ExchangeKind, ExchangeOptions};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};

use super::Catalog;

impl Catalog {
    /// The queues in the cache, followed by those that had a local log at startup.
    #[must_use]
    pub fn known_queues(&self) -> Vec<QueueId> {
        self.shared.tree().queues.keys().chain(&self.shared.config.local_queues).copied().collect()
    }

    /// Whether this is the default virtual host, one that was added or is being deleted, or one
    /// that a queue, an exchange, a policy or a user's permissions name.
    #[must_use]
    pub fn virtual_host_exists(&self, host: &VirtualHost) -> bool {
        let tree = self.shared.tree();
        *host == VirtualHost::default()
            || tree.virtual_hosts.contains_key(host)
            || tree.names.contains_key(host)
            || tree.routing.exchanges(host).next().is_some()
            || tree.policies.has_any(host)
            || tree.users.deletions.is_running(host)
            || tree.users.with_permissions(host).next().is_some()
    }

    /// The named queue's definition as declared. Omits an ephemeral queue that this broker is
    /// deleting, because its name is about to be free.
    #[must_use]
    pub fn find_queue(&self, host: &VirtualHost, name: &QueueName) -> Option<Arc<QueueDefinition>> {
        let definition = {
            let tree = self.shared.tree();
            Arc::clone(tree.as_declared(tree.routing.queue(host, name)?)?)
        };
        (!self.shared.ephemeral_deletes.contains(definition.queue)).then_some(definition)
    }

    /// A queue's definition with its policy applied.
    #[must_use]
    pub fn effective_queue(&self, id: QueueId) -> Option<Arc<QueueDefinition>> {
        self.shared.tree().queues.get(&id)?.definition.clone()
    }

    /// The named exchange as declared. The default exchange always exists.
    #[must_use]
    pub fn find_exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
    ) -> Option<(ExchangeOptions, Option<AmqpDeclaration>)> {
        if name.is_default() {
            return Some((ExchangeKind::Direct.into(), None));
        }
        let tree = self.shared.tree();
        let (record, _) = tree.exchanges.get(&(host.clone(), name.clone()))?;
        Some((record.options.clone(), record.amqp.clone()))
    }

    /// Whether the binding exists, together with its source and its destination.
    #[must_use]
    pub fn has_binding(&self, host: &VirtualHost, binding: &Binding) -> bool {
        self.shared.tree().has_binding(host, binding)
    }

    /// The registrations of the live brokers.
    #[must_use]
    pub fn live_brokers(&self) -> Vec<Arc<BrokerRecord>> {
        self.shared.tree().brokers.values().cloned().collect()
    }
}

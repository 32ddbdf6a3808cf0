//! Lookups of single objects in the metadata cache. They never wait for the coordinator, so they
//! also work while it is unreachable.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_coordinator::records::{
    AmqpDeclaration, BrokerRecord, ParametersRecord, QueueDefinition,
};
use bellwether_protocol::client::{Binding, ExchangeKind, ExchangeOptions};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::names::shell_quote::{quote_for_shell, vhost_flag};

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
            || tree.parameters.contains_key(host)
            || tree.users.deletions.is_running(host)
            || tree.users.with_permissions(host).next().is_some()
    }

    /// Whether the deletion of the virtual host has begun.
    #[must_use]
    pub fn is_deleting_virtual_host(&self, host: &VirtualHost) -> bool {
        self.shared.tree().users.deletions.is_running(host)
    }

    /// The named queue's definition as declared. Omits an ephemeral queue that this broker is
    /// deleting, because its name is about to be free.
    #[must_use]
    pub fn find_queue(&self, host: &VirtualHost, name: &QueueName) -> Option<Arc<QueueDefinition>> {
        let definition = {
            let tree = self.shared.tree();
            Arc::clone(tree.as_declared(tree.routing.queue(host, name)?)?)
        };
        (!self.shared.deletes.is_deleting_ephemeral(definition.queue)).then_some(definition)
    }

    /// A queue's definition with its policy applied.
    #[must_use]
    pub fn effective_queue(&self, id: QueueId) -> Option<Arc<QueueDefinition>> {
        self.shared.tree().queues.get(&id)?.definition.clone()
    }

    /// `classic`, `quorum` or `stream`: the type that RabbitMQ would report for the queue.
    #[must_use]
    pub fn queue_type_name(&self, declared: &QueueDefinition) -> String {
        self.shared.tree().policies.queue_type(declared).to_owned()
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

    /// How a stored exchange routes.
    #[must_use]
    pub fn exchange_kind(&self, host: &VirtualHost, name: &ExchangeName) -> Option<ExchangeKind> {
        self.tree().routing.options(host, name).map(|options| options.kind)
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

    /// The client addresses of the live brokers.
    #[must_use]
    pub fn addresses(&self) -> Vec<BrokerAddress> {
        self.shared.tree().brokers.values().map(|record| record.address()).collect()
    }

    /// Looks up a queue by name.
    #[must_use]
    pub fn queue_named(&self, host: &VirtualHost, name: &QueueName) -> Option<QueueId> {
        self.shared.tree().routing.queue(host, name)
    }

    /// Like [`Catalog::queue_named`], with the error for a missing queue.
    pub(crate) fn resolve_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
    ) -> Result<QueueId, ErrorBody> {
        self.queue_named(host, name)
            .ok_or_else(|| self.not_found_or_unavailable(no_such_queue(host, name)))
    }

    /// Looks up the destination queue of a move.
    ///
    /// # Errors
    /// There is no such queue, or it is the topic log, which only its exchange may feed.
    pub fn move_destination(
        &self,
        host: &VirtualHost,
        name: &QueueName,
    ) -> Result<QueueId, ErrorBody> {
        self.queue_named(host, name)
            .filter(|queue| !is_topic_log_id(*queue))
            .ok_or_else(|| self.not_found_or_unavailable(no_such_queue(host, name)))
    }

    /// Whether the cache has evidence that the queue was deleted, beyond lacking it.
    pub fn knows_deleted(&self, queue: QueueId) -> bool {
        let tree = self.shared.tree();
        tree.recent_deletes.contains(queue) || tree.tombstones.contains_key(&queue)
    }

    /// The queue's name, if it is in the cache.
    #[must_use]
    pub fn queue_name(&self, queue: QueueId) -> Option<QueueName> {
        let tree = self.shared.tree();
        tree.queue(queue).map(|(definition, ..)| definition.name.clone())
    }

    /// Like [`Catalog::queue_name`], with the virtual host.
    #[must_use]
    pub fn qualified_queue_name(&self, queue: QueueId) -> Option<(VirtualHost, QueueName)> {
        let tree = self.shared.tree();
        let (definition, ..) = tree.queue(queue)?;
        Some((definition.virtual_host.clone(), definition.name.clone()))
    }

    /// Returns a not-found error unchanged only if the cache is fully loaded and the session is
    /// connected. Otherwise makes it retryable, because clients treat not-found as final and the
    /// cache may be stale.
    pub(crate) fn not_found_or_unavailable(&self, error: ErrorBody) -> ErrorBody {
        if self.is_complete() && self.shared.connected().is_some() {
            return error;
        }
        let text = format!(
            "{}; this broker's metadata may be out of date and the coordinator cannot be reached: \
             try again",
            error.message
        );
        ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text)
    }

    /// The number of live brokers.
    #[must_use]
    pub fn live_broker_count(&self) -> usize {
        self.tree().brokers.len()
    }

    /// The queue's name for logging, or an empty string if it no longer exists.
    #[must_use]
    pub fn name_of(&self, queue: QueueId) -> String {
        let tree = self.tree();
        tree.queue(queue).map_or_else(String::new, |(definition, ..)| definition.name.to_string())
    }

    /// The command `bellwether queue VERB` for this queue, quoted for a shell. If the queue no
    /// longer exists, the command that lists the queues.
    #[must_use]
    pub fn queue_command(&self, verb: &str, queue: QueueId) -> String {
        let tree = self.tree();
        let Some((definition, ..)) = tree.queue(queue) else {
            return "bellwether queue list".to_owned();
        };
        let host = vhost_flag(&definition.virtual_host);
        format!("bellwether queue {verb}{host} {}", quote_for_shell(definition.name.as_str()))
    }

    /// Whether an exchange exists. The default exchange always does.
    #[must_use]
    pub fn has_exchange(&self, host: &VirtualHost, name: &ExchangeName) -> bool {
        name.is_default() || self.tree().exchanges.contains_key(&(host.clone(), name.clone()))
    }

    /// This broker, the live ones and the expected ones, each with its newest registration.
    #[must_use]
    pub fn members(&self) -> BTreeMap<BrokerId, Option<Arc<BrokerRecord>>> {
        let tree = self.tree();
        let ids = tree.brokers.keys().map(|live| live.broker).chain(tree.absent());
        ids.chain([self.me()]).map(|id| (id, tree.broker_by_id(id).cloned())).collect()
    }

    pub fn parameters(&self, host: &VirtualHost) -> Arc<ParametersRecord> {
        self.tree().parameters.get(host).cloned().unwrap_or_default()
    }
}

pub(crate) fn no_such_queue(host: &VirtualHost, name: &QueueName) -> ErrorBody {
    let text = format!(
        "there is no queue {name} in virtual host {host}; run `bellwether queue list{}` to see \
         the queues",
        vhost_flag(host)
    );
    ErrorBody::not_done(ErrorCode::NoSuchQueue, text)
}

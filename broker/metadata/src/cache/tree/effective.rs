//! Effective queue definitions and exchange options: the declared ones with policies applied.

use std::sync::Arc;

use bellwether_coordinator::records::{ParametersRecord, QueueDefinition};
use bellwether_protocol::client::{Component, VirtualHostOptions};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{PolicyName, VirtualHost};

use super::{Changes, Tree};
use crate::cache::exchange_types::hash_of;
use crate::cache::policies::Affected;

impl Tree {
    /// Reapplies a virtual host's policies to its queues and exchanges.
    pub(super) fn apply_policies(&mut self, host: &VirtualHost, changes: &mut Changes) {
        self.apply_policies_to(host, &Affected::All, changes);
    }

    /// This is the only update that iterates over all queues.
    pub(super) fn apply_policies_to(
        &mut self,
        host: &VirtualHost,
        affected: &Affected,
        changes: &mut Changes,
    ) {
        let is_affected = |of: &VirtualHost, name: &str| of == host && affected.includes(name);
        let mut rerouted = false;
        for (id, entry) in &mut self.queues {
            let declared = entry.as_declared.as_ref();
            let Some(declared) =
                declared.filter(|it| is_affected(&it.virtual_host, it.name.as_str()))
            else {
                continue;
            };
            let (definition, policy) = self.policies.queue(declared);
            entry.policy = policy;
            if entry.definition.as_ref() != Some(&definition) {
                self.by_message_id.update(&definition);
                entry.definition = Some(definition);
                changes.queues.insert(*id);
                // Cached routes include a run limit that depends on the queue's limits.
                rerouted = true;
            }
        }
        let known = self.exchanges.iter().filter(|((of, name), _)| is_affected(of, name.as_str()));
        for ((_, name), (record, _)) in known {
            let (options, _) = self.policies.exchange(host, name, &record.options);
            if self.routing.options(host, name) != Some(&options) {
                self.routing.set_exchange(host, name.clone(), options, hash_of(record));
                rerouted = true;
            }
        }
        if rerouted {
            self.bump_routing_version(changes);
        }
    }

    /// Applies a virtual host's document. Its default queue type decides which policies apply.
    pub(super) fn apply_virtual_host(
        &mut self,
        host: VirtualHost,
        options: Option<VirtualHostOptions>,
        changes: &mut Changes,
    ) {
        let queue_type = options.as_ref().and_then(|options| options.default_queue_type.clone());
        if self.policies.set_default_queue_type(&host, queue_type) {
            self.apply_policies(&host, changes);
        }
        match options {
            Some(options) => self.virtual_hosts.insert(host, options),
            None => self.virtual_hosts.remove(&host),
        };
    }

    /// Applies a virtual host's parameters. Shovels store their progress there, so most changes
    /// leave the operator policies as they are.
    pub(super) fn apply_parameters(
        &mut self,
        host: VirtualHost,
        record: ParametersRecord,
        changes: &mut Changes,
    ) {
        let before = self.parameters.remove(&host).unwrap_or_default();
        if self.policies.set_byte_limit(&host, &record)
            || before.of(Component::OperatorPolicy).ne(record.of(Component::OperatorPolicy))
        {
            self.policies.replace_operator_policies(&host, &record);
            self.apply_policies(&host, changes);
        }
        if !record.parameters.is_empty() {
            self.parameters.insert(host, Arc::new(record));
        }
    }

    /// The policy that applies to a queue.
    pub fn policy_of(&self, id: QueueId) -> Option<&PolicyName> {
        self.queues.get(&id)?.policy.as_ref()
    }

    /// A queue's definition without its policy applied.
    pub fn as_declared(&self, id: QueueId) -> Option<&Arc<QueueDefinition>> {
        self.queues.get(&id)?.as_declared.as_ref()
    }
}

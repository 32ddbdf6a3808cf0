//! Bindings in the cache: the bindings documents of queues, and their entries in the routing table.

use std::collections::{BTreeSet, HashSet};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{self, BindingsRecord};
use bellwether_protocol::client::{Binding, Destination};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, VirtualHost};
use bellwether_routing::Target;

use super::{Changes, Tree};

impl Tree {
    /// A queue's bindings document and its version.
    pub fn queue_bindings(&self, id: QueueId) -> Option<&(BindingsRecord, Version)> {
        self.bindings.get(&id)
    }

    /// The exchanges to which a queue is bound.
    pub fn binding_sources(&self, id: QueueId) -> BTreeSet<ExchangeName> {
        let bindings = self.bindings.get(&id).into_iter().flat_map(|(record, _)| &record.bindings);
        bindings.map(|binding| binding.exchange.clone()).collect()
    }

    /// Whether the binding exists, together with its source and its destination.
    pub fn has_binding(&self, host: &VirtualHost, binding: &Binding) -> bool {
        let is_stored = match &binding.destination {
            Destination::Queue(name) => {
                let bound = self.routing.queue(host, name).and_then(|id| self.bound.get(&id));
                bound.is_some_and(|(_, bound)| bound.contains(binding))
            }
            Destination::Exchange(name) => {
                let is_same = |stored: &records::Binding| {
                    (&stored.exchange, &stored.routing_key, &stored.arguments)
                        == (&binding.exchange, &binding.routing_key, &binding.arguments)
                };
                let record = self.exchanges.get(&(host.clone(), name.clone()));
                record.is_some_and(|(record, _)| record.bindings.iter().any(is_same))
            }
        };
        is_stored && self.routing.options(host, &binding.exchange).is_some()
    }

    pub(super) fn apply_bindings(
        &mut self,
        id: QueueId,
        record: Option<(BindingsRecord, Version)>,
        changes: &mut Changes,
    ) {
        if self.bindings.get(&id) == record.as_ref() {
            return;
        }
        self.drop_bindings(id);
        if let Some((record, version)) = record {
            self.bindings_count += record.bindings.len();
            self.bindings.insert(id, (record, version));
        }
        self.bind(id);
        self.bump_routing_version(changes);
    }

    pub(super) fn drop_bindings(&mut self, id: QueueId) {
        if let Some((before, _)) = self.bindings.remove(&id) {
            self.bindings_count -= before.bindings.len();
        }
    }

    /// Total number of bindings in the cluster.
    pub fn bindings_count(&self) -> usize {
        self.bindings_count
    }

    /// Updates the routing table with a queue's current bindings, if the queue owns its name.
    pub(super) fn bind(&mut self, id: QueueId) {
        let Some((host, bound)) = self.effective_bindings(id) else { return self.unbind(id) };
        let before = match self.bound.remove(&id) {
            Some((before_in, before)) if before_in == host => before,
            Some(elsewhere) => {
                self.bound.insert(id, elsewhere);
                self.unbind(id);
                HashSet::new()
            }
            None => HashSet::new(),
        };
        self.reroute(&host, &Target::Queue(id), before, &bound);
        self.bound.insert(id, (host, bound));
    }

    fn effective_bindings(&self, id: QueueId) -> Option<(VirtualHost, HashSet<Binding>)> {
        let definition = self.queues.get(&id)?.definition.as_ref()?;
        let (record, _) = self.bindings.get(&id)?;
        let (host, name) = (&definition.virtual_host, &definition.name);
        let is_its_own = self.names.get(host)?.get(name)? == &id;
        let to = |binding| with_destination(Destination::Queue(name.clone()), binding);
        is_its_own.then(|| (host.clone(), record.bindings.iter().map(to).collect()))
    }

    /// Applies only the difference between two binding sets. Usually one of thousands has changed.
    pub(super) fn reroute(
        &mut self,
        host: &VirtualHost,
        target: &Target,
        before: HashSet<Binding>,
        now: &HashSet<Binding>,
    ) {
        for gone in before.iter().filter(|binding| !now.contains(binding)) {
            self.routing.unbind(host, gone);
        }
        for new in now.iter().filter(|binding| !before.contains(binding)) {
            self.routing.bind(host, new.clone(), target.clone());
        }
    }

    pub(super) fn unbind(&mut self, id: QueueId) {
        let Some((host, bound)) = self.bound.remove(&id) else { return };
        for binding in &bound {
            self.routing.unbind(&host, binding);
        }
    }
}

pub(super) fn with_destination(destination: Destination, binding: &records::Binding) -> Binding {
    Binding {
        exchange: binding.exchange.clone(),
        destination,
        routing_key: binding.routing_key.clone(),
        arguments: binding.arguments.clone(),
    }
}

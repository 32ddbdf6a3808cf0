//! Bindings in the cache: the bindings documents of queues, and their entries in the routing table.

use std::collections::{BTreeSet, HashSet};

use bellwether_coordinator::coordinator::{Document, Path, Version};
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::records;
use bellwether_protocol::client::{Binding, Destination};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use bellwether_routing::Target;

use super::{Changes, Page, QueueBindings, Tree};

impl Tree {
    /// A queue's bindings, if any of its pages is cached.
    pub fn queue_bindings(&self, id: QueueId) -> Option<&QueueBindings> {
        self.bindings.get(&id)
    }

    /// Whether `path` is a page of bindings that is cached at `version` or later.
    pub fn has_bindings_page(&self, path: &Path, version: Version) -> bool {
        let Some(PathKind::Bindings(id, number)) = paths::parse(path) else { return false };
        let page = self.bindings.get(&id).and_then(|stored| stored.page(number));
        page.is_some_and(|page| page.version >= version)
    }

    /// Whether the cached page is newer than `read`.
    pub(super) fn has_newer_page(&self, id: QueueId, number: u8, read: &Document) -> bool {
        let page = self.bindings.get(&id).and_then(|stored| stored.page(number));
        page.is_some_and(|page| page.version > read.version)
    }

    /// The exchanges to which a queue is bound.
    pub fn binding_sources(&self, id: QueueId) -> BTreeSet<ExchangeName> {
        let bindings = self.bindings.get(&id).into_iter().flat_map(QueueBindings::iter);
        bindings.map(|binding| binding.exchange.clone()).collect()
    }

    /// The paths of the documents that hold bindings whose source is `exchange`.
    pub fn binding_documents(&self, host: &VirtualHost, exchange: &ExchangeName) -> BTreeSet<Path> {
        let mut found = BTreeSet::new();
        for target in self.binding_targets(host, exchange) {
            match target {
                Target::Queue(id) => {
                    let stored = self.bindings.get(id).into_iter();
                    let pages = stored.flat_map(|stored| stored.pages_with_source(exchange));
                    found.extend(pages.map(|number| paths::bindings_page(*id, number)));
                }
                Target::Exchange(name) => found.extend([paths::exchange(host, name)]),
            }
        }
        found
    }

    /// The queues and exchanges that are bound to `exchange`.
    pub fn binding_targets(&self, host: &VirtualHost, exchange: &ExchangeName) -> HashSet<&Target> {
        self.routing.bindings_from(host, exchange).map(|(_, target)| target).collect()
    }

    /// The bindings to `destination`, unordered.
    pub fn bindings_to(&self, host: &VirtualHost, destination: &Destination) -> Vec<Binding> {
        let complete = |stored| with_destination(destination.clone(), stored);
        match destination {
            Destination::Queue(name) => {
                let id = self.routing.queue(host, name).filter(|id| self.bound.contains_key(id));
                let stored = id.and_then(|id| self.bindings.get(&id));
                stored.into_iter().flat_map(QueueBindings::iter).map(complete).collect()
            }
            Destination::Exchange(name) => {
                let stored = self.exchanges.get(&(host.clone(), name.clone()));
                stored.into_iter().flat_map(|(record, _)| &record.bindings).map(complete).collect()
            }
        }
    }

    /// Whether the binding exists, together with its source and its destination.
    pub fn has_binding(&self, host: &VirtualHost, binding: &Binding) -> bool {
        let wanted = without_destination(binding);
        let is_stored = match &binding.destination {
            Destination::Queue(name) => {
                let id = self.routing.queue(host, name).filter(|id| self.bound.contains_key(id));
                id.and_then(|id| self.bindings.get(&id)?.page_of(&wanted)).is_some()
            }
            Destination::Exchange(name) => {
                let record = self.exchanges.get(&(host.clone(), name.clone()));
                record.is_some_and(|(record, _)| record.bindings.contains(&wanted))
            }
        };
        is_stored && self.routing.options(host, &binding.exchange).is_some()
    }

    pub(super) fn apply_bindings(
        &mut self,
        (id, number): (QueueId, u8),
        page: Option<Page>,
        changes: &mut Changes,
    ) {
        let (stored, exists) = (self.bindings.entry(id).or_default(), page.is_some());
        let existed = stored.page(number).is_some();
        let difference = stored.replace(number, page);
        let is_gone = stored.pages().next().is_none();
        self.count_page_path(id, number, (existed, exists));
        self.bindings_count += difference.added.len();
        self.bindings_count -= difference.removed.len();
        if let Some((host, name)) = self.bound.get(&id) {
            for binding in &difference.removed {
                self.routing.unbind(host, &to_queue(name, binding));
            }
            for binding in &difference.added {
                self.routing.bind(host, to_queue(name, binding), Target::Queue(id));
            }
        }
        if is_gone {
            self.bindings.remove(&id);
        }
        self.bind(id);
        if !difference.added.is_empty() || !difference.removed.is_empty() {
            self.bump_routing_version(changes);
        }
    }

    /// Forgets the pages of a queue that is no longer in the routing table.
    pub(super) fn drop_bindings(&mut self, id: QueueId) {
        let Some(stored) = self.bindings.remove(&id) else { return };
        self.bindings_count -= stored.count();
        for (number, _) in stored.pages() {
            self.count_page_path(id, number, (true, false));
        }
    }

    /// Total number of bindings in the cluster.
    pub fn bindings_count(&self) -> usize {
        self.bindings_count
    }

    /// Puts a queue's bindings into the routing table if the queue owns its name, and takes them
    /// out otherwise.
    pub(super) fn bind(&mut self, id: QueueId) {
        let name = self.owned_name(id).filter(|_| self.bindings.contains_key(&id));
        if name.as_ref() == self.bound.get(&id) {
            return;
        }
        self.unbind(id);
        let Some((host, name)) = name else { return };
        for binding in self.bindings.get(&id).into_iter().flat_map(QueueBindings::iter) {
            self.routing.bind(&host, to_queue(&name, binding), Target::Queue(id));
        }
        self.bound.insert(id, (host, name));
    }

    fn owned_name(&self, id: QueueId) -> Option<(VirtualHost, QueueName)> {
        let definition = self.queues.get(&id)?.definition.as_ref()?;
        let (host, name) = (&definition.virtual_host, &definition.name);
        (self.names.get(host)?.get(name)? == &id).then(|| (host.clone(), name.clone()))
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
        let Some((host, name)) = self.bound.remove(&id) else { return };
        for binding in self.bindings.get(&id).into_iter().flat_map(QueueBindings::iter) {
            self.routing.unbind(&host, &to_queue(&name, binding));
        }
    }
}

/// A binding as it is stored with its destination.
pub(crate) fn without_destination(binding: &Binding) -> records::Binding {
    records::Binding {
        exchange: binding.exchange.clone(),
        routing_key: binding.routing_key.clone(),
        arguments: binding.arguments.clone(),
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

fn to_queue(name: &QueueName, binding: &records::Binding) -> Binding {
    with_destination(Destination::Queue(name.clone()), binding)
}

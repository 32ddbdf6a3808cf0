//! Binding identity: which stored bindings an AMQP bind or unbind stands for.
//!
//! A binding is identified by its ends, its key and its arguments. Releases up to 0.1.4 stored only
//! the arguments that route. Their *legacy* bindings, and the unbinds that removed them, must keep
//! working.

use bellwether_amqp::routing_arguments;
use bellwether_protocol::client::Binding;
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::names::QueueKind;

use super::Catalog;
use super::tree::Tree;

impl Catalog {
    /// What an AMQP unbind removes besides `binding` itself:
    ///
    /// - The legacy binding that a bind with these arguments has left behind.
    /// - If it states no arguments and matches nothing, the only binding with its ends and key.
    #[must_use]
    pub fn implied_by_unbind(&self, host: &VirtualHost, binding: &Binding) -> Option<Binding> {
        let tree = self.tree();
        if !binding.arguments.is_empty() {
            let legacy = as_legacy(&tree, host, binding);
            let is_left = legacy != *binding
                && !is_ephemeral(&tree, host, binding)
                && tree.has_legacy_binding(host, &legacy);
            return is_left.then_some(legacy);
        }
        if tree.has_binding(host, binding) {
            return None;
        }
        // Bindings sort by their arguments last.
        let later = tree.routing.bindings_after(host, Some(&binding.exchange), Some(binding));
        let mut alike = later.take_while(|other| {
            other.destination == binding.destination && other.routing_key == binding.routing_key
        });
        let first = alike.next()?;
        let is_meant = alike.next().is_none() && as_legacy(&tree, host, first) == *binding;
        is_meant.then(|| first.clone())
    }
}

fn as_legacy(tree: &Tree, host: &VirtualHost, binding: &Binding) -> Binding {
    let mut legacy = binding.clone();
    if let Some(kind) = tree.routing.exchange(host, &binding.exchange) {
        legacy.arguments = routing_arguments(kind, &binding.arguments);
    }
    legacy
}

/// Only its own broker binds and unbinds an ephemeral queue, so it has no legacy bindings.
fn is_ephemeral(tree: &Tree, host: &VirtualHost, binding: &Binding) -> bool {
    let queue = binding.destination.queue().and_then(|name| tree.routing.queue(host, name));
    queue.is_some_and(|id| QueueKind::of(id).is_ephemeral())
}

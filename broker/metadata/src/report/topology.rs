//! Reads exchanges and bindings from the metadata cache in sorted runs. A run's cost does not depend
//! on the size of its virtual host.

use std::ops::Bound;

use bellwether_amqp::STANDARD_EXCHANGES;
use bellwether_coordinator::records::ExchangeRecord;
use bellwether_protocol::client::{
    Binding, Destination, ExchangeKind, ExchangeOptions, ExchangeSummary, TopologyQuery,
};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};

use crate::cache::Catalog;
use crate::cache::tree::Tree;

impl Catalog {
    /// All exchanges of a virtual host, the default exchange first.
    #[must_use]
    pub fn exchanges(&self, host: &VirtualHost) -> Vec<ExchangeSummary> {
        let names = self.exchange_names(host, &TopologyQuery::default(), None, usize::MAX);
        names.iter().filter_map(|name| self.exchange_summary(host, name)).collect()
    }

    /// Up to `count` sorted names that follow `after`. Of `query`, `exchange` and `implicit` apply.
    #[must_use]
    pub fn exchange_names(
        &self,
        host: &VirtualHost,
        query: &TopologyQuery,
        after: Option<&ExchangeName>,
        count: usize,
    ) -> Vec<ExchangeName> {
        let only = query.exchange.as_ref();
        let is_selected = |name: &ExchangeName| only.is_none_or(|only| only == name);
        let follows = |name: &ExchangeName| Some(name) > after;
        let standard = STANDARD_EXCHANGES.iter().filter(|_| query.implicit).map(|(name, ..)| *name);
        let mut names: Vec<_> = (standard.chain([""]))
            .map(|name| ExchangeName::new(name).expect("the standard names are valid"))
            .filter(|name| is_selected(name) && follows(name))
            .collect();
        let first = (host.clone(), only.or(after).cloned().unwrap_or_default());
        let tree = self.tree();
        let keys = tree.exchanges.range(first..).map(|(key, _)| key);
        let stored = keys.take_while(|(of, name)| of == host && is_selected(name));
        names.extend(stored.map(|(_, name)| name.clone()).filter(follows).take(count));
        drop(tree);
        names.sort();
        names.dedup();
        names.truncate(count);
        names
    }

    /// The summary of an exchange, which may be a standard one that is not stored yet.
    #[must_use]
    pub fn exchange_summary(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
    ) -> Option<ExchangeSummary> {
        let tree = self.tree();
        let Some((ExchangeRecord { options, .. }, _)) =
            tree.exchanges.get(&(host.clone(), name.clone()))
        else {
            return unstored_exchange(name);
        };
        let (effective, policy) = tree.policies.exchange(host, name, options);
        Some(ExchangeSummary {
            name: name.clone(),
            options: options.clone(),
            bindings: tree.routing.binding_count(host, name) as u64,
            policy,
            given_alternate: effective.alternate.filter(|_| options.alternate.is_none()),
        })
    }

    /// The sorted bindings of a virtual host, or only those whose destination is `end`.
    #[must_use]
    pub fn bindings(&self, host: &VirtualHost, end: Option<&Destination>) -> Vec<Binding> {
        let mut query = TopologyQuery::default();
        query.destination = end.cloned();
        self.bindings_after(host, &query, None, usize::MAX)
    }

    /// Up to `count` sorted bindings that follow `after`. Of `query`, the ends and `implicit` apply.
    #[must_use]
    pub fn bindings_after(
        &self,
        host: &VirtualHost,
        query: &TopologyQuery,
        after: Option<&Binding>,
        count: usize,
    ) -> Vec<Binding> {
        let source = query.exchange.as_ref();
        let tree = self.tree();
        let implicit = implicit_bindings(&tree, host, query, after).into_iter().flatten();
        let Some(destination) = &query.destination else {
            let stored = tree.routing.bindings_after(host, source, after).cloned();
            return implicit.chain(stored).take(count).collect();
        };
        // The size of a destination's documents bounds the number of its bindings.
        let mut bindings = tree.bindings_to(host, destination);
        bindings.extend(implicit);
        drop(tree);
        bindings.retain(|one| Some(one) > after && source.is_none_or(|name| one.exchange == *name));
        bindings.sort_unstable();
        bindings.dedup();
        bindings.truncate(count);
        bindings
    }
}

fn unstored_exchange(name: &ExchangeName) -> Option<ExchangeSummary> {
    let mut known = STANDARD_EXCHANGES.into_iter().chain([("", ExchangeKind::Direct, false)]);
    let (_, kind, internal) = known.find(|(known, ..)| *known == name.as_str())?;
    Some(ExchangeSummary {
        name: name.clone(),
        options: ExchangeOptions { internal, ..kind.into() },
        bindings: 0,
        policy: None,
        given_alternate: None,
    })
}

/// The selected bindings of the default exchange. Its name is empty, so they precede all others.
fn implicit_bindings(
    tree: &Tree,
    host: &VirtualHost,
    query: &TopologyQuery,
    after: Option<&Binding>,
) -> Option<impl Iterator<Item = Binding>> {
    let is_selected =
        query.implicit && query.exchange.as_ref().is_none_or(ExchangeName::is_default);
    let is_passed = after.is_some_and(|binding| !binding.exchange.is_default());
    if !is_selected || is_passed {
        return None;
    }
    let range = match (&query.destination, after) {
        (Some(only), _) => (Bound::Included(only.queue()?), Bound::Included(only.queue()?)),
        (None, Some(after)) => (Bound::Excluded(after.destination.queue()?), Bound::Unbounded),
        (None, None) => (Bound::Unbounded, Bound::Unbounded),
    };
    Some(tree.names.get(host)?.range::<QueueName, _>(range).map(|(queue, _)| {
        let key = RoutingKey::new(queue).expect("a queue's name is a valid routing key");
        Binding::of_queue(ExchangeName::default(), queue.clone(), key)
    }))
}

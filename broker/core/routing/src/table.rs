//! The routing table: the queues, exchanges and bindings of each virtual host. A lookup sees one
//! consistent version of it.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::slice;

use bellwether_protocol::client::{Binding, ExchangeKind, ExchangeOptions};
use bellwether_protocol::federation::Downstream;
use bellwether_protocol::hash_exchange::HashExchange;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};

use crate::exchange::Exchange;
use crate::walk::{sort_and_dedup, walk};
use crate::{Message, Route, RouteError, Target, Targets, queue_named};

/// Exchanges, queues and bindings of every virtual host.
#[derive(Clone, Debug, Default)]
pub struct RoutingTable {
    hosts: HashMap<VirtualHost, Host>,
    /// Whether the keys of MQTT topics have escaped Sparkplug namespaces.
    pub escapes_sparkplug: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Host {
    pub queues: HashMap<QueueName, QueueId>,
    pub exchanges: HashMap<ExchangeName, Exchange>,
    /// The exchanges that have bindings, sorted for listings.
    sources: BTreeSet<ExchangeName>,
}

impl RoutingTable {
    /// Routes messages published to `exchange` with the routing key `key`.
    ///
    /// # Errors
    /// [`RouteError`] if the exchange is unknown or internal, or if the default exchange is given
    /// an unknown queue.
    pub fn route(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<Route, RouteError> {
        if exchange.is_default() {
            return self.to_queue_named(host, key).map(Route::To);
        }
        let (host, start) = self.start(host, exchange)?;
        let targets =
            walk(host, (exchange, start), slice::from_ref(key), self.escapes_sparkplug, None)?;
        Ok(targets.map_or(Route::ByHeaders, Route::To))
    }

    /// Routes one message, using its headers.
    ///
    /// # Errors
    /// As for [`RoutingTable::route`].
    pub fn route_by_headers<'a>(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        key: &RoutingKey,
        message: impl Into<Message<'a>>,
    ) -> Result<Targets, RouteError> {
        if exchange.is_default() {
            return self.to_queue_named(host, key);
        }
        let (host, start) = self.start(host, exchange)?;
        let targets = walk(
            host,
            (exchange, start),
            slice::from_ref(key),
            self.escapes_sparkplug,
            Some(message.into()),
        )?;
        Ok(targets.unwrap_or_default())
    }

    /// Routes one message that has several routing keys, as AMQP's `CC` and `BCC` headers give it.
    /// The default exchange skips keys that name no queue.
    ///
    /// # Errors
    /// [`RouteError`] if the exchange is unknown or internal.
    pub fn route_keys<'a>(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        keys: &[RoutingKey],
        message: impl Into<Message<'a>>,
    ) -> Result<Targets, RouteError> {
        if exchange.is_default() {
            let named = keys.iter().filter_map(|key| self.queue(host, &queue_named(key)?));
            let mut queues: Vec<_> = named.collect();
            sort_and_dedup(&mut queues);
            return Ok(Targets { queues, stamp: 0 });
        }
        let (host, start) = self.start(host, exchange)?;
        Ok(walk(host, (exchange, start), keys, self.escapes_sparkplug, Some(message.into()))?
            .unwrap_or_default())
    }

    /// Routes one dead letter. Internal exchanges accept it, because it is not a client's publish.
    ///
    /// # Errors
    /// [`RouteError`] if the exchange is unknown.
    pub fn route_dead_letter<'a>(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        keys: &[RoutingKey],
        message: impl Into<Message<'a>>,
    ) -> Result<Targets, RouteError> {
        let known = self.hosts.get(host).and_then(|host| {
            let start = host.exchanges.get(exchange)?;
            start.options().filter(|options| options.internal).map(|_| (host, start))
        });
        match known {
            Some((host, start)) => {
                let targets = walk(
                    host,
                    (exchange, start),
                    keys,
                    self.escapes_sparkplug,
                    Some(message.into()),
                )?;
                Ok(targets.unwrap_or_default())
            }
            None => self.route_keys(host, exchange, keys, message),
        }
    }

    fn to_queue_named(&self, host: &VirtualHost, key: &RoutingKey) -> Result<Targets, RouteError> {
        let queue = queue_named(key).and_then(|name| self.queue(host, &name));
        queue.map(|queue| Targets { queues: vec![queue], stamp: 0 }).ok_or_else(|| {
            RouteError::NoSuchQueue { virtual_host: host.clone(), queue: key.clone() }
        })
    }

    fn start(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
    ) -> Result<(&Host, &Exchange), RouteError> {
        let known = self.hosts.get(host).and_then(|host| {
            let known = host.exchanges.get(exchange)?;
            Some((host, known, known.options()?))
        });
        let (virtual_host, exchange) = (|| host.clone(), || exchange.clone());
        match known {
            Some((host, known, options)) if !options.internal => Ok((host, known)),
            Some(_) => {
                Err(RouteError::Internal { virtual_host: virtual_host(), exchange: exchange() })
            }
            None => Err(RouteError::NoSuchExchange {
                virtual_host: virtual_host(),
                exchange: exchange(),
            }),
        }
    }

    /// The id of the named queue.
    #[must_use]
    pub fn queue(&self, host: &VirtualHost, name: &QueueName) -> Option<QueueId> {
        self.hosts.get(host)?.queues.get(name).copied()
    }

    /// The kind of the named exchange, if it exists.
    #[must_use]
    pub fn exchange(&self, host: &VirtualHost, name: &ExchangeName) -> Option<ExchangeKind> {
        if name.is_default() {
            return Some(ExchangeKind::Direct);
        }
        Some(self.hosts.get(host)?.exchanges.get(name)?.options()?.kind)
    }

    /// The options of the named exchange, if it exists.
    #[must_use]
    pub fn options(&self, host: &VirtualHost, name: &ExchangeName) -> Option<&ExchangeOptions> {
        self.hosts.get(host)?.exchanges.get(name)?.options()
    }

    /// Whether a message for the exchange `from` may pass the exchange `to`, with any key.
    #[must_use]
    pub fn leads_to(&self, host: &VirtualHost, from: &ExchangeName, to: &str) -> bool {
        let mut visited = BTreeSet::new();
        let mut to_visit = Vec::new();
        let mut at = from;
        while at.as_str() != to {
            let exchange = self.hosts.get(host).and_then(|host| host.exchanges.get(at));
            let successors = exchange.into_iter().flat_map(Exchange::successors);
            to_visit.extend(successors.filter(|name| visited.insert(*name)));
            let Some(next) = to_visit.pop() else { return false };
            at = next;
        }
        true
    }

    /// The bindings whose source is `exchange`, sorted.
    pub fn bindings_from(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
    ) -> impl Iterator<Item = (&Binding, &Target)> {
        let exchange = self.hosts.get(host).and_then(|host| host.exchanges.get(exchange));
        exchange.into_iter().flat_map(Exchange::bindings)
    }

    /// The queues of a virtual host, unordered.
    pub fn queues(&self, host: &VirtualHost) -> impl Iterator<Item = (&QueueName, QueueId)> {
        let queues = self.hosts.get(host).into_iter().flat_map(|host| &host.queues);
        queues.map(|(name, id)| (name, *id))
    }

    /// The exchanges of a virtual host with their binding counts, unordered. Omits the default
    /// exchange.
    pub fn exchanges(
        &self,
        host: &VirtualHost,
    ) -> impl Iterator<Item = (&ExchangeName, &ExchangeOptions, usize)> {
        let exchanges = self.hosts.get(host).into_iter().flat_map(|host| &host.exchanges);
        exchanges.filter_map(|(name, known)| Some((name, known.options()?, known.bindings().len())))
    }

    /// The bindings of a virtual host, unordered.
    pub fn bindings(&self, host: &VirtualHost) -> impl Iterator<Item = &Binding> {
        let exchanges = self.hosts.get(host).into_iter().flat_map(|host| host.exchanges.values());
        exchanges.flat_map(|exchange| exchange.bindings().keys())
    }

    /// The sorted bindings that follow `after`, of a virtual host or of one `source` in it.
    pub fn bindings_after<'a>(
        &'a self,
        host: &VirtualHost,
        source: Option<&'a ExchangeName>,
        after: Option<&'a Binding>,
    ) -> impl Iterator<Item = &'a Binding> {
        let first = source.or(after.map(|binding| &binding.exchange));
        let names = (
            first.map_or(Bound::Unbounded, Bound::Included),
            source.map_or(Bound::Unbounded, Bound::Included),
        );
        let later = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let exchanges = self.hosts.get(host).into_iter().flat_map(move |host| {
            host.sources.range::<ExchangeName, _>(names).map(|name| &host.exchanges[name])
        });
        exchanges.flat_map(move |one| one.bindings().range(later)).map(|(binding, _)| binding)
    }

    /// The number of bindings whose source is `exchange`.
    #[must_use]
    pub fn binding_count(&self, host: &VirtualHost, exchange: &ExchangeName) -> usize {
        let exchange = self.hosts.get(host).and_then(|host| host.exchanges.get(exchange));
        exchange.map_or(0, |exchange| exchange.bindings().len())
    }

    /// Maps `name` to `queue`.
    pub fn add_queue(&mut self, host: &VirtualHost, name: QueueName, queue: QueueId) {
        self.host(host).queues.insert(name, queue);
    }

    /// Removes a queue name. Its bindings are removed separately, by [`RoutingTable::unbind`].
    pub fn remove_queue(&mut self, host: &VirtualHost, name: &QueueName) {
        self.change(host, |host| {
            host.queues.remove(name);
        });
    }

    /// Adds an exchange, or replaces its options. A `hash` routes instead of the options' kind.
    pub fn set_exchange(
        &mut self,
        host: &VirtualHost,
        name: ExchangeName,
        options: ExchangeOptions,
        hash: Option<HashExchange>,
    ) {
        let exchange = self.host(host).exchanges.entry(name.clone()).or_default();
        exchange.set_options(&name, Some(options), hash);
    }

    /// Removes an exchange. Its bindings are removed separately, by [`RoutingTable::unbind`].
    pub fn remove_exchange(&mut self, host: &VirtualHost, name: &ExchangeName) {
        self.change_exchange(host, name, |exchange| {
            exchange.set_options(name, None, None);
            exchange.set_delay_queue(None);
            exchange.set_cache_queue(None);
            exchange.set_downstream(None);
        });
    }

    /// Makes an existing exchange a delayed one whose messages wait in `queue`, or an ordinary one.
    pub fn set_delay_queue(
        &mut self,
        host: &VirtualHost,
        name: &ExchangeName,
        queue: Option<QueueName>,
    ) {
        self.change_exchange(host, name, |exchange| exchange.set_delay_queue(queue));
    }

    /// Makes an existing exchange a deduplicating one whose keys are in `queue`, or an ordinary one.
    pub fn set_cache_queue(
        &mut self,
        host: &VirtualHost,
        name: &ExchangeName,
        queue: Option<QueueName>,
    ) {
        self.change_exchange(host, name, |exchange| exchange.set_cache_queue(queue));
    }

    /// Makes an existing fanout exchange route only what `downstream` wants, or everything.
    pub fn set_downstream(
        &mut self,
        host: &VirtualHost,
        name: &ExchangeName,
        downstream: Option<Downstream>,
    ) {
        self.change_exchange(host, name, |exchange| exchange.set_downstream(downstream));
    }

    /// Adds a binding to `target`.
    pub fn bind(&mut self, host: &VirtualHost, binding: Binding, target: Target) {
        let host = self.host(host);
        host.sources.insert(binding.exchange.clone());
        let exchange = host.exchanges.entry(binding.exchange.clone()).or_default();
        exchange.bind(binding, target);
    }

    /// Removes a binding.
    pub fn unbind(&mut self, host: &VirtualHost, binding: &Binding) {
        self.change_exchange(host, &binding.exchange, |exchange| exchange.unbind(binding));
    }

    fn host(&mut self, host: &VirtualHost) -> &mut Host {
        self.hosts.entry(host.clone()).or_default()
    }

    fn change_exchange(
        &mut self,
        host: &VirtualHost,
        name: &ExchangeName,
        change: impl FnOnce(&mut Exchange),
    ) {
        self.change(host, |host| {
            let Some(exchange) = host.exchanges.get_mut(name) else { return };
            change(exchange);
            if exchange.bindings().is_empty() {
                host.sources.remove(name);
            }
            if exchange.is_unused() {
                host.exchanges.remove(name);
            }
        });
    }

    /// Applies `change` to a virtual host, and removes the host if it is then empty.
    fn change(&mut self, name: &VirtualHost, change: impl FnOnce(&mut Host)) {
        if let Some(host) = self.hosts.get_mut(name) {
            change(host);
            if host.queues.is_empty() && host.exchanges.is_empty() {
                self.hosts.remove(name);
            }
        }
    }

    /// Whether the table has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }
}

//! One exchange: its options, its bindings, and a lookup index that depends on the exchange kind.

use std::collections::{BTreeMap, HashMap, HashSet};

use bellwether_protocol::client::{Binding, ExchangeKind, ExchangeOptions};
use bellwether_protocol::delayed_exchange::{DELAY_HEADER, delay_ms};
use bellwether_protocol::federation::Downstream;
use bellwether_protocol::hash_exchange::HashExchange;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bellwether_protocol::sparkplug;

use crate::hashing::HashIndex;
use crate::headers::HeadersIndex;
use crate::target_counts::TargetCounts;
use crate::topic::TopicTrie;
use crate::{Message, Target, stamp};

/// *Invariants:* `index` matches the kind in `options` and holds exactly `bindings`. `stamp` covers
/// the options and all bindings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exchange {
    /// `None` if bindings are known but the exchange is not yet declared or already deleted.
    options: Option<ExchangeOptions>,
    /// Sorted, so that a listing can continue after any binding.
    bindings: BTreeMap<Binding, Target>,
    index: Index,
    /// Set for a delayed exchange.
    delay_queue: Option<QueueName>,
    /// Set for a deduplicating exchange: the queue that holds its keys.
    cache_queue: Option<QueueName>,
    /// Set for an `x-federation-upstream` exchange.
    downstream: Option<Box<Downstream>>,
    stamp: u64,
}

#[derive(Clone, Debug, Default)]
enum Index {
    #[default]
    None,
    Direct(HashMap<RoutingKey, TargetCounts>),
    /// Binding count per target. A hash map, because thousands may be added and removed.
    Fanout(HashMap<Target, usize>),
    Topic(TopicTrie),
    Headers(HeadersIndex),
    Hash(HashIndex),
}

impl Exchange {
    pub fn options(&self) -> Option<&ExchangeOptions> {
        self.options.as_ref()
    }

    pub fn bindings(&self) -> &BTreeMap<Binding, Target> {
        &self.bindings
    }

    /// The exchanges that are bound to this one, and its alternate exchange.
    pub fn successors(&self) -> impl Iterator<Item = &ExchangeName> {
        // Bindings of exchanges sort after those of queues.
        let bound = self.bindings.values().rev().map_while(|target| match target {
            Target::Exchange(name) => Some(name),
            Target::Queue(_) => None,
        });
        bound.chain(self.options().and_then(|options| options.alternate.as_ref()))
    }

    /// A hash of the exchange and its bindings. See [`crate::Targets::stamp`].
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    pub fn is_unused(&self) -> bool {
        self.options.is_none() && self.bindings.is_empty()
    }

    fn hash(&self) -> Option<&HashExchange> {
        match &self.index {
            Index::Hash(index) => Some(index.kind()),
            _ => None,
        }
    }

    pub fn set_options(
        &mut self,
        name: &ExchangeName,
        options: Option<ExchangeOptions>,
        hash: Option<HashExchange>,
    ) {
        let before = self.options.as_ref().map(|was| stamp::of_exchange(name, was, self.hash()));
        let after = options.as_ref().map(|is| stamp::of_exchange(name, is, hash.as_ref()));
        self.stamp ^= before.unwrap_or(0) ^ after.unwrap_or(0);
        let kind = options.as_ref().map(|options| options.kind);
        if (self.options.as_ref().map(|was| was.kind), self.hash()) != (kind, hash.as_ref()) {
            self.index =
                hash.map_or(Index::of(kind), |hash| Index::Hash(HashIndex::new(name, hash)));
            for (binding, target) in &self.bindings {
                self.index.bind(binding, target.clone());
            }
        }
        self.options = options;
    }

    pub fn set_delay_queue(&mut self, queue: Option<QueueName>) {
        let names = [&self.delay_queue, &queue].into_iter().flatten();
        self.stamp ^= names.fold(0, |all, name| all ^ stamp::of_delay_queue(name));
        self.delay_queue = queue;
    }

    pub fn set_cache_queue(&mut self, queue: Option<QueueName>) {
        let names = [&self.cache_queue, &queue].into_iter().flatten();
        self.stamp ^= names.fold(0, |all, name| all ^ stamp::of_cache_queue(name));
        self.cache_queue = queue;
    }

    pub fn set_downstream(&mut self, downstream: Option<Downstream>) {
        let both = [self.downstream.as_deref(), downstream.as_ref()].into_iter().flatten();
        self.stamp ^= both.fold(0, |all, one| all ^ stamp::of_downstream(one));
        self.downstream = downstream.map(Box::new);
    }

    /// The queue in which this message must wait before this exchange routes it.
    pub fn delay_queue_for(&self, message: Message<'_>) -> Option<&QueueName> {
        let queue = self.delay_queue.as_ref()?;
        delay_ms(message.headers.0.get(DELAY_HEADER)?).map(|_| queue)
    }

    /// The queue that must check this message before the exchange's bindings apply.
    pub fn cache_queue_for(&self, message: Message<'_>) -> Option<&QueueName> {
        self.cache_queue.as_ref().filter(|_| !message.skips_caches && !self.bindings.is_empty())
    }

    pub fn bind(&mut self, binding: Binding, target: Target) {
        self.unbind(&binding);
        self.stamp ^= stamp::of_binding(&binding, &target);
        self.index.bind(&binding, target.clone());
        self.bindings.insert(binding, target);
    }

    pub fn unbind(&mut self, binding: &Binding) {
        if let Some(target) = self.bindings.remove(binding) {
            self.stamp ^= stamp::of_binding(binding, &target);
            self.index.unbind(binding, &target);
        }
    }

    /// Whether routing depends on more than the routing key.
    pub fn needs_message(&self) -> bool {
        match &self.index {
            _ if self.delay_queue.is_some() || self.downstream.is_some() => true,
            _ if self.cache_queue.is_some() => true,
            Index::Headers(_) => true,
            Index::Hash(index) => index.needs_message(),
            Index::None | Index::Direct(_) | Index::Fanout(_) | Index::Topic(_) => false,
        }
    }

    /// Calls `found` for every target that matches one of `keys`, possibly more than once. A hash
    /// exchange looks only at the first key.
    pub fn matches_any<'a>(
        &'a self,
        keys: &[RoutingKey],
        message: Message<'_>,
        mut found: impl FnMut(&'a Target),
    ) {
        match (keys, &self.index) {
            ([key], _)
            | ([key, ..], Index::None | Index::Fanout(_) | Index::Headers(_) | Index::Hash(_)) => {
                self.matches(key, message, found);
            }
            _ => {
                // Without this set, the result could hold every target once for each key.
                let mut seen = HashSet::new();
                for key in keys {
                    self.matches(key, message, |target| {
                        if seen.insert(target) {
                            found(target);
                        }
                    });
                }
            }
        }
    }

    /// Calls `found` for the bindings that name a key's Sparkplug namespace in its other spelling,
    /// so that a change of `mqtt-sparkplug` strands no queue. Without the setting, an escaped key is
    /// an ordinary one, which must not get around a topic permission.
    pub fn matches_other_namespace<'a>(
        &'a self,
        keys: &[RoutingKey],
        escapes_sparkplug: bool,
        mut found: impl FnMut(&'a Target),
    ) {
        let respell = |key: &RoutingKey| {
            let dotted = sparkplug::unescaped(key.as_str(), '.').filter(|_| escapes_sparkplug);
            dotted.or_else(|| sparkplug::escaped(key.as_str(), '.'))
        };
        for key in keys.iter().filter_map(respell) {
            match &self.index {
                Index::Topic(topics) => topics.matches_with_first_word(&key, &mut found),
                Index::Direct(by_key) => {
                    let targets = RoutingKey::new(&key).ok().and_then(|key| by_key.get(&key));
                    targets.into_iter().flat_map(TargetCounts::iter).for_each(&mut found);
                }
                Index::None | Index::Fanout(_) | Index::Headers(_) | Index::Hash(_) => {}
            }
        }
    }

    fn matches<'a>(
        &'a self,
        key: &RoutingKey,
        message: Message<'_>,
        found: impl FnMut(&'a Target),
    ) {
        match &self.index {
            Index::None => {}
            Index::Direct(by_key) => {
                by_key.get(key).into_iter().flat_map(TargetCounts::iter).for_each(found);
            }
            Index::Fanout(_)
                if self.downstream.as_ref().is_some_and(|it| !it.wants(message.headers)) => {}
            Index::Fanout(targets) => targets.keys().for_each(found),
            Index::Topic(topics) => topics.matches(key, found),
            Index::Headers(index) => _ = index.matches(message.headers, found),
            Index::Hash(index) => index.choose(key, message).into_iter().for_each(found),
        }
    }
}

impl Index {
    fn of(kind: Option<ExchangeKind>) -> Index {
        match kind {
            None => Index::None,
            Some(ExchangeKind::Direct) => Index::Direct(HashMap::new()),
            Some(ExchangeKind::Fanout) => Index::Fanout(HashMap::new()),
            Some(ExchangeKind::Topic) => Index::Topic(TopicTrie::default()),
            Some(ExchangeKind::Headers) => Index::Headers(HeadersIndex::default()),
        }
    }

    fn bind(&mut self, binding: &Binding, target: Target) {
        match self {
            Index::None => {}
            Index::Direct(by_key) => {
                by_key.entry(binding.routing_key.clone()).or_default().add(target);
            }
            Index::Fanout(targets) => *targets.entry(target).or_default() += 1,
            Index::Topic(topics) => topics.bind(&binding.routing_key, target),
            Index::Headers(index) => index.bind(&binding.arguments, target),
            Index::Hash(index) => index.bind(binding, target),
        }
    }

    fn unbind(&mut self, binding: &Binding, target: &Target) {
        match self {
            Index::None => {}
            Index::Direct(by_key) => {
                let Some(targets) = by_key.get_mut(&binding.routing_key) else { return };
                targets.remove(target);
                if targets.is_empty() {
                    by_key.remove(&binding.routing_key);
                }
            }
            Index::Fanout(targets) => {
                let Some(count) = targets.get_mut(target) else { return };
                *count -= 1;
                if *count == 0 {
                    targets.remove(target);
                }
            }
            Index::Topic(topics) => topics.unbind(&binding.routing_key, target),
            Index::Headers(index) => index.unbind(&binding.arguments, target),
            Index::Hash(index) => index.unbind(binding, target),
        }
    }
}

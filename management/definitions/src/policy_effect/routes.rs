//! Where dead letters would go, as far as that is known without reading the messages.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::{Binding, Client, Destination, ExchangeKind, ExchangeOptions, QueryError};

use super::Additions;
use super::drops::DeadLetterRoute;
use crate::document::RESERVED_PREFIX;

/// A virtual host's exchanges and bindings after a change.
#[derive(Default)]
pub(super) struct Routes {
    exchanges: BTreeMap<String, ExchangeOptions>,
    by_source: BTreeMap<String, Vec<Binding>>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Targets {
    /// The queues that may get some of the dead letters. They need not exist.
    pub queues: BTreeSet<String>,
    /// Whether every dead letter reaches one of them, whatever its own key and headers.
    pub is_certain: bool,
}

impl Routes {
    pub async fn read(client: &Client, additions: &Additions) -> Result<Routes, QueryError> {
        let mut routes = Routes::default();
        for exchange in client.exchanges().await? {
            routes.exchanges.insert(exchange.name.to_string(), exchange.in_force());
        }
        routes.exchanges.extend(additions.exchanges.clone());
        for binding in client.bindings(None).await?.into_iter().chain(additions.bindings.clone()) {
            routes.by_source.entry(binding.exchange.to_string()).or_default().push(binding);
        }
        Ok(routes)
    }

    /// The standard exchanges are not listed before their first use.
    pub fn has_exchange(&self, name: &str) -> bool {
        name.is_empty() || name.starts_with(RESERVED_PREFIX) || self.exchanges.contains_key(name)
    }

    pub fn targets(&self, route: &DeadLetterRoute) -> Targets {
        let key = route.routing_key.as_deref();
        if route.exchange.is_empty() {
            let queues = key.into_iter().map(str::to_owned).collect();
            return Targets { queues, is_certain: key.is_some() };
        }
        let mut targets = Targets::default();
        let mut seen = BTreeSet::new();
        // Each exchange to visit, and whether every dead letter gets there.
        let mut pending = vec![(route.exchange.as_str(), true)];
        while let Some((name, gets_all)) = pending.pop() {
            let Some(options) = self.exchanges.get(name) else { continue };
            if !seen.insert((name, gets_all)) {
                continue;
            }
            let mut passes_all = false;
            for binding in self.by_source.get(name).into_iter().flatten() {
                let matches = matches(options.kind, binding.routing_key.as_str(), key);
                if matches == Some(false) {
                    continue;
                }
                passes_all |= matches.is_some();
                let is_certain = gets_all && matches.is_some();
                match &binding.destination {
                    Destination::Exchange(next) => pending.push((next.as_str(), is_certain)),
                    Destination::Queue(queue) => {
                        targets.queues.insert(queue.to_string());
                        targets.is_certain |= is_certain;
                    }
                }
            }
            if let Some(alternate) = options.alternate.as_ref().filter(|_| !passes_all) {
                pending.push((alternate.as_str(), gets_all));
            }
        }
        targets
    }
}

/// Whether a binding takes the dead letters. `None` if that depends on each message.
fn matches(kind: ExchangeKind, binding_key: &str, key: Option<&str>) -> Option<bool> {
    match kind {
        ExchangeKind::Fanout => Some(true),
        ExchangeKind::Topic if binding_key == "#" => Some(true),
        ExchangeKind::Topic => key.map(|key| matches_topic(binding_key, key)),
        ExchangeKind::Direct => key.map(|key| key == binding_key),
        _ => None,
    }
}

fn matches_topic(pattern: &str, key: &str) -> bool {
    let words = if key.is_empty() { Vec::new() } else { Vec::from_iter(key.split('.')) };
    // The numbers of words that the pattern so far can have matched.
    let mut ends = BTreeSet::from([0]);
    for part in pattern.split('.').filter(|_| !pattern.is_empty()) {
        let fits = |at: &usize| words.get(*at).is_some_and(|word| part == "*" || part == *word);
        ends = match ends.first().copied() {
            Some(first) if part == "#" => (first..=words.len()).collect(),
            _ => ends.into_iter().filter(fits).map(|at| at + 1).collect(),
        };
    }
    ends.contains(&words.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(kind: ExchangeKind, binding_key: &str, key: Option<&str>) -> (usize, bool) {
        let binding = Binding::of_queue(
            "dlx".parse().unwrap(),
            "dead".parse().unwrap(),
            binding_key.parse().unwrap(),
        );
        let routes = Routes {
            exchanges: [("dlx".to_owned(), kind.into())].into(),
            by_source: [("dlx".to_owned(), vec![binding])].into(),
        };
        let (exchange, routing_key) = ("dlx".to_owned(), key.map(str::to_owned));
        let found =
            routes.targets(&DeadLetterRoute { exchange, routing_key, waits_for_route: false });
        (found.queues.len(), found.is_certain)
    }

    #[test]
    fn a_route_is_certain_only_if_no_message_can_miss_it() {
        for (kind, binding_key, key, expected) in [
            (ExchangeKind::Fanout, "a", None, (1, true)),
            (ExchangeKind::Direct, "a", None, (1, false)),
            (ExchangeKind::Direct, "a", Some("a"), (1, true)),
            (ExchangeKind::Direct, "a", Some("b"), (0, false)),
            (ExchangeKind::Topic, "#", None, (1, true)),
            (ExchangeKind::Topic, "a.#.*", Some("a.b"), (1, true)),
            (ExchangeKind::Topic, "a.#.*", Some("a"), (0, false)),
            (ExchangeKind::Headers, "a", Some("a"), (1, false)),
        ] {
            assert_eq!(targets(kind, binding_key, key), expected, "{kind:?} {binding_key} {key:?}");
        }
    }
}

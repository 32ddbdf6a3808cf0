//! Messages whose keys have an escaped [Sparkplug namespace](sparkplug). The state machine knows
//! nothing of it. Such a message reaches the log with an [`Address`] that has its real topic, and
//! the escaped key for the subscriptions that are binding patterns.

use bellwether_protocol::names::RoutingKey;
use bellwether_protocol::sparkplug;

use crate::{Address, Content};

impl Content {
    /// The key that bindings and permissions see. It may be too long to send.
    #[must_use]
    pub fn published_key(&self) -> RoutingKey {
        let whole = self.whole_key();
        let is_escaped = sparkplug::unescaped(self.routing_key.as_str(), '.').is_some();
        let escaped = sparkplug::escaped(whole.as_str(), '.').filter(|_| is_escaped);
        escaped.and_then(|key| RoutingKey::for_matching(&key).ok()).unwrap_or(whole)
    }

    /// The address that this message needs in place of its own, if a key has a namespace.
    #[must_use]
    pub fn sparkplug_address(&self) -> Option<Address> {
        if self.long_topic().is_some() || self.exchange.is_default() {
            return None;
        }
        let key = self.routing_key.as_str();
        // An MQTT topic such as `spBv1/0/a` only shares its key with a Sparkplug topic.
        let is_lookalike = sparkplug::other_spelling(key).is_some()
            && self.has_exact_topic()
            && self.topic_header().is_none_or(|topic| sparkplug::escaped(&topic, '/').is_none());
        if is_lookalike {
            return None;
        }
        let escaped = sparkplug::escaped(key, '.').filter(|_| !self.has_exact_topic());
        let escaped = escaped.as_deref().unwrap_or(key);
        let topic = sparkplug::unescaped(&escaped.replace('.', "/"), '/').map(|implied| {
            let named = self.topic_header().filter(|named| has_escaped_key(named, key));
            named.unwrap_or(implied)
        });
        let given = self.extra_keys().iter().map(String::as_str);
        // A topic displaces the routing key, which binding patterns must still see.
        let kept = topic.is_some().then_some(key).into_iter().chain(given.clone());
        // Any further dot of a key may stand for a dot of a filter.
        let respelled = std::iter::once(key).chain(given).filter_map(sparkplug::other_spelling);
        let extra_keys: Vec<_> = kept.map(str::to_owned).chain(respelled).collect();
        (extra_keys.len() > self.extra_keys().len()).then_some(Address { topic, extra_keys })
    }

    /// Whether the levels of its topic are only inferred from a key with a namespace.
    #[must_use]
    pub fn has_inferred_sparkplug_topic(&self) -> bool {
        self.extra_keys().first().is_some_and(|key| key == self.routing_key.as_str())
            && self.long_topic().is_some()
            && self.topic_header().is_none()
    }
}

fn has_escaped_key(topic: &str, key: &str) -> bool {
    sparkplug::escaped(topic, '/').is_some_and(|topic| topic.replace('/', ".") == key)
}
